"""The cluster's gossip keys, and the subkeys that encrypt packets (see `cipher.py`).

AES-GCM is secure only if no nonce is used twice with the same key. So each time a node starts, it
derives its own subkey with HKDF from the cluster key, its node ID and a random salt. A simple
counter can then serve as the nonce, even after a disk image was restored. Only a virtual machine
that is resumed twice from the same memory snapshot would repeat nonces.

To rotate keys, first add the new key in second place on every node. Then move it to first place on
every node, and finally remove the old key.
"""

import base64
import functools
from collections.abc import Sequence
from typing import Final

import msgspec
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

KEY_BYTES: Final = 32
SALT_BYTES: Final = 8
ID_BYTES: Final = 20
KEYS_MAX: Final = 8
_IDS_CACHED_MAX: Final = 16_384


def id_to_bytes(node_id: str) -> bytes:
    """Convert a base32 node ID to its 20 raw bytes. Raises ValueError if the ID is invalid."""
    raw = base64.b32decode(node_id.upper())
    if len(raw) != ID_BYTES or node_id != id_from_bytes(raw):
        raise ValueError(f"invalid node id {node_id!r}")
    return raw


@functools.lru_cache(_IDS_CACHED_MAX)  # every packet carries a node id
def id_from_bytes(raw: bytes) -> str:
    """Convert the raw bytes of a node ID to its usual form of 32 lowercase base32 characters."""
    return base64.b32encode(raw).decode("ascii").lower()


class GossipKey(msgspec.Struct, frozen=True):
    """A secret key that all nodes of the cluster share to encrypt UDP packets.

    Attributes:
        secret: The 32 key bytes, which `repr` omits.
        check: One byte derived from the secret. Every packet carries it, so that a receiver with
            several keys knows which key to try.
    """

    secret: bytes
    check: int

    def __repr__(self) -> str:
        return f"GossipKey(check={self.check})"


def _derive(secret: bytes, info: bytes, length: int) -> bytes:
    hkdf = HKDF(algorithm=hashes.SHA256(), length=length, salt=b"peerdisco gossip", info=info)
    return hkdf.derive(secret)


class KeyRing:
    """The cluster's keys for UDP packets, of which there are several during a key rotation.

    The first key encrypts outgoing packets. Any of the keys, at most eight, can decrypt.
    """

    def __init__(self, secrets: Sequence[bytes]) -> None:
        self._keys: tuple[GossipKey, ...] = ()
        self._by_check: dict[int, tuple[GossipKey, ...]] = {}
        self.replace(secrets)

    def replace(self, secrets: Sequence[bytes]) -> None:
        """Replace all keys. If `secrets` is invalid, raise ValueError and keep the old keys."""
        if not 1 <= len(secrets) <= KEYS_MAX:
            raise ValueError(f"invalid key ring: expected 1 to {KEYS_MAX} keys")
        if any(len(secret) != KEY_BYTES for secret in secrets):
            raise ValueError(f"invalid gossip key: expected {KEY_BYTES} bytes")
        self._keys = tuple(
            GossipKey(bytes(secret), _derive(secret, b"check", 1)[0]) for secret in secrets
        )
        self._by_check = {
            key.check: tuple(candidate for candidate in self._keys if candidate.check == key.check)
            for key in self._keys
        }

    @property
    def first(self) -> GossipKey:
        return self._keys[0]

    def matching(self, check: int) -> tuple[GossipKey, ...]:
        """Return the keys that may decrypt a packet, given the one-byte key hint in its header."""
        return self._by_check.get(check, ())


def derive_sender_cipher(key: GossipKey, sender: bytes, salt: bytes) -> AESGCM:
    """Derive the AES-GCM cipher for the packets of one sender.

    The sender uses this cipher until it restarts.

    `sender` is the node's raw ID, and `salt` is the random value that it chose at startup.
    """
    assert len(sender) == ID_BYTES
    assert len(salt) == SALT_BYTES
    return AESGCM(_derive(key.secret, b"sender" + sender + salt, KEY_BYTES))
