"""Tokens of tags: who may read and who may write, by Disco's matrix. Pure.

| | no write token set | write token set |
|---|---|---|
| write | anybody | holders of the write token |
| read, no read token set | anybody | anybody |
| read, read token set | holders of the read token | holders of the read or the write token |

So a read token alone does not protect a tag from writers, not even from one who changes that token.
The empty token is a token, and differs from having none. The token that is given with the write
that creates a tag becomes both of its tokens.

A head holds a salted hash of each token, which checks callers, and the token encrypted with a key
that is in no register, so that callers who may know it can read it back. The hash is a fast one:
whoever can read a node's disk can read its blobs too, and a slow one would stop the loop of the
tag's proposer. Choose tokens that cannot be guessed.
"""

from __future__ import annotations

import enum
import hmac
from dataclasses import dataclass
from hashlib import blake2b
from typing import Protocol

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
    """Which of a tag's two tokens."""

    READ = "read"
    WRITE = "write"


@dataclass(frozen=True, slots=True)
class Caller:
    """The caller of an operation on a tag.

    Attributes:
        token: Proves the caller's rights; None for none.
        name: The owner of a new tag, and the author in its history, for display. It is not
            verified.
    """

    token: str | None = None
    name: str = ""


ANONYMOUS = Caller()


class Secret(Message, frozen=True, array_like=True):
    """A token as it is stored.

    Attributes:
        salt: Random and unique.
        digest: Verifies the tokens of callers.
        encrypted: The encrypted token; empty if an older release has set it.
    """

    salt: bytes
    digest: bytes
    encrypted: bytes = b""


class Claim(Message, frozen=True, array_like=True):
    """The caller, as an action presents it to the tag's proposer.

    Attributes:
        secret: The token as it would be stored, in actions that can create a tag.
    """

    token: str | None = None
    secret: Secret | None = None
    name: str = ""


NO_CLAIM = Claim()


class Protected(Protocol):
    """What has tokens: the head of a tag."""

    @property
    def read_token(self) -> Secret | None:
        """The token that readers need."""

    @property
    def write_token(self) -> Secret | None:
        """The token that writers need; it allows reading too."""


def keep(token: str, salt: bytes, key: bytes) -> Secret:
    """Hash and encrypt a token for storage; without a key it cannot be read back."""
    encrypted = AESGCM(key).encrypt(salt[:NONCE_BYTES], _bytes(token), None) if key else b""
    return Secret(salt, _digest(token, salt), encrypted)


def reveal(secret: Secret, given: str | None, key: bytes) -> str | None:
    """Return the token: `given` if that matches, else decrypted; None if it cannot be decrypted.

    Decryption fails after a new cluster secret, which changes the key.
    """
    if _opens(secret, given):
        return given
    try:
        data = AESGCM(key).decrypt(secret.salt[:NONCE_BYTES], secret.encrypted, None)
    except (InvalidTag, ValueError):
        return None
    return data.decode("utf-8", "surrogatepass")


def check_caller(caller: Caller) -> None:
    """Raises Limit for a token or a name that is too long."""
    if caller.token is not None and len(caller.token.encode()) > TOKEN_BYTES_MAX:
        raise Limit(f"tag token too long: at most {TOKEN_BYTES_MAX} bytes are allowed")
    if len(caller.name) > OWNER_CHARACTERS_MAX:
        raise Limit(f"owner name too long: at most {OWNER_CHARACTERS_MAX} characters are allowed")


def may_write(tag: Protected, token: str | None) -> bool:
    """Whether the token allows changing the tag, deleting it, and changing its tokens."""
    return tag.write_token is None or _opens(tag.write_token, token)


def may_read(tag: Protected, token: str | None) -> bool:
    """Whether the token allows reading the tag."""
    if tag.read_token is None or _opens(tag.read_token, token):
        return True
    return tag.write_token is not None and _opens(tag.write_token, token)


def _opens(secret: Secret, token: str | None) -> bool:
    return token is not None and hmac.compare_digest(secret.digest, _digest(token, secret.salt))


def _digest(token: str, salt: bytes) -> bytes:
    return blake2b(
        _bytes(token), digest_size=DIGEST_BYTES, salt=salt[:SALT_BYTES], person=b"tag token"
    ).digest()


def _bytes(token: str) -> bytes:
    """Encode a token, which may contain half of a surrogate pair."""
    return token.encode("utf-8", "surrogatepass")
