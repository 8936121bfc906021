"""Pure rules for the access tokens of tags, which follow Disco's permissions.

| | no write token set | write token set |
|---|---|---|
| write | anybody | holders of the write token |
| read, no read token set | anybody | anybody |
| read, read token set | holders of the read token | holders of the read or the write token |

So a read token alone does not protect a tag from writers, who may even change that token. The empty
string is a valid token, and differs from having none. A token that is given when a tag is created
becomes both its read token and its write token.

A tag stores a salted hash of each token, to verify callers. It also stores the token encrypted with
a key that is in no register, so that authorized callers can read it back. The hash is a fast one,
because a slow one would block the event loop, and whoever can read a node's disk can read its blobs
anyway. Tokens should therefore be hard to guess.
"""

import enum
import hmac
from hashlib import blake2b
from typing import Protocol

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from peerdisco_common.codec import Message
from peerdisco_dht.errors import Limit

TOKEN_BYTES_MAX = 1024
SALT_BYTES = 16
NONCE_BYTES = 12
DIGEST_BYTES = 32
OWNER_CHARACTERS_MAX = 255


class TokenKind(enum.StrEnum):
    """Selects a tag's read token or its write token."""

    READ = "read"
    WRITE = "write"


class Caller(msgspec.Struct, frozen=True):
    """The identity and credentials of whoever requests an operation on a tag.

    Attributes:
        token: The access token that the caller presents, or None.
        name: The name to show as a new tag's owner and in its history. It is not verified.
    """

    token: str | None = None
    name: str = ""


ANONYMOUS = Caller()


class Secret(Message, frozen=True, array_like=True):
    """The stored form of a tag's access token.

    Attributes:
        salt: Random bytes that are unique to this token.
        digest: The salted hash, against which callers' tokens are verified.
        encrypted: The encrypted token, or empty if an older release stored it.
    """

    salt: bytes
    digest: bytes
    encrypted: bytes = b""


class Claim(Message, frozen=True, array_like=True):
    """The caller's name and access token, as included in a write to a tag.

    They are sent to the node that commits the write.

    Attributes:
        secret: The stored form of `token`, which protects the tag if this write creates it.
    """

    token: str | None = None
    secret: Secret | None = None
    name: str = ""


NO_CLAIM = Claim()


class Protected(Protocol):
    """An object that is protected by a read token and a write token, such as a tag."""

    @property
    def read_token(self) -> Secret | None:
        """The token that readers need."""

    @property
    def write_token(self) -> Secret | None:
        """The token that writers need; it allows reading too."""


def keep(token: str, salt: bytes, key: bytes) -> Secret:
    """Hash and encrypt a token for storage. If `key` is empty, the token is only hashed."""
    encrypted = AESGCM(key).encrypt(salt[:NONCE_BYTES], _encode_token(token), None) if key else b""
    return Secret(salt, _hash_token(token, salt), encrypted)


def reveal(secret: Secret, given: str | None, key: bytes) -> str | None:
    """Return the plain text of a stored token, or None if it cannot be decrypted with `key`.

    If the caller's own token, `given`, matches the stored hash, no decryption is needed. Decryption
    fails after the cluster's secret has been replaced, because that changes the key.
    """
    if _matches(secret, given):
        return given
    try:
        data = AESGCM(key).decrypt(secret.salt[:NONCE_BYTES], secret.encrypted, None)
    except InvalidTag, ValueError:
        return None
    return data.decode("utf-8", "surrogatepass")


def check_caller(caller: Caller) -> None:
    """Raise Limit if the caller's token or name is too long."""
    if caller.token is not None and len(caller.token.encode()) > TOKEN_BYTES_MAX:
        raise Limit(f"tag token too long: at most {TOKEN_BYTES_MAX} bytes are allowed")
    if len(caller.name) > OWNER_CHARACTERS_MAX:
        raise Limit(f"owner name too long: at most {OWNER_CHARACTERS_MAX} characters are allowed")


def may_write(tag: Protected, token: str | None) -> bool:
    """Return True if `token` permits changing or deleting the tag, or changing its tokens."""
    return tag.write_token is None or _matches(tag.write_token, token)


def may_read(tag: Protected, token: str | None) -> bool:
    """Return True if `token` permits reading the tag. The write token permits reading too."""
    if tag.read_token is None or _matches(tag.read_token, token):
        return True
    return tag.write_token is not None and _matches(tag.write_token, token)


def _matches(secret: Secret, token: str | None) -> bool:
    return token is not None and hmac.compare_digest(secret.digest, _hash_token(token, secret.salt))


def _hash_token(token: str, salt: bytes) -> bytes:
    return blake2b(
        _encode_token(token), digest_size=DIGEST_BYTES, salt=salt[:SALT_BYTES], person=b"tag token"
    ).digest()


def _encode_token(token: str) -> bytes:
    """Encode a token as UTF-8, allowing unpaired surrogates."""
    return token.encode("utf-8", "surrogatepass")
