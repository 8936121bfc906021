"""The cluster's gossip keys, and the subkeys that encrypt packets (see `seal.py`).

For every start, each sender derives a subkey from the cluster's key, its id and a random salt
(HKDF). So a counter can be the nonce, and no nonce is used twice, not even after a restored disk
image. Only a virtual machine that is resumed twice from the same memory snapshot would repeat some.

To rotate keys, install the new key second everywhere, then first everywhere, then remove the old
one.
"""

from __future__ import annotations

import base64
import functools
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

KEY_BYTES: Final = 32
SALT_BYTES: Final = 8
ID_BYTES: Final = 20
KEYS_MAX: Final = 8
_IDS_CACHED_MAX: Final = 16_384


def id_to_bytes(node_id: str) -> bytes:
    """The 20 bytes of a printed node id; raises ValueError if it is invalid."""
    raw = base64.b32decode(node_id.upper())
    if len(raw) != ID_BYTES or node_id != id_from_bytes(raw):
        raise ValueError(f"invalid node id {node_id!r}")
    return raw


@functools.lru_cache(_IDS_CACHED_MAX)  # every packet carries a node id
def id_from_bytes(raw: bytes) -> str:
    """The printed form of a node id: 32 lower-case base32 characters."""
    return base64.b32encode(raw).decode("ascii").lower()


@dataclass(frozen=True, slots=True)
class GossipKey:
    """One cluster-wide key.

    Attributes:
        secret: 32 bytes, never printed.
        check: One byte derived from the secret. Packets carry it, so that a receiver with several
            keys knows which to try.
    """

    secret: bytes
    check: int

    def __repr__(self) -> str:
        return f"GossipKey(check={self.check})"


def _derive(secret: bytes, info: bytes, length: int) -> bytes:
    hkdf = HKDF(algorithm=hashes.SHA256(), length=length, salt=b"peerdisco gossip", info=info)
    return hkdf.derive(secret)


class KeyRing:
    """Up to eight keys. The first one encrypts, any of them decrypts."""

    def __init__(self, secrets: Sequence[bytes]) -> None:
        self._keys: tuple[GossipKey, ...] = ()
        self._by_check: dict[int, tuple[GossipKey, ...]] = {}
        self.replace(secrets)

    def replace(self, secrets: Sequence[bytes]) -> None:
        """Replace all keys; raises ValueError, and changes nothing, if they are invalid."""
        if not 1 <= len(secrets) <= KEYS_MAX:
            raise ValueError(f"invalid key ring: expected 1 to {KEYS_MAX} keys")
        if any(len(secret) != KEY_BYTES for secret in secrets):
            raise ValueError(f"invalid gossip key: expected {KEY_BYTES} bytes")
        self._keys = tuple(
            GossipKey(bytes(secret), _derive(secret, b"check", 1)[0]) for secret in secrets
        )
        self._by_check = {
            key.check: tuple(each for each in self._keys if each.check == key.check)
            for key in self._keys
        }

    @property
    def first(self) -> GossipKey:
        return self._keys[0]

    def matching(self, check: int) -> tuple[GossipKey, ...]:
        """The keys that may have encrypted a packet with this check byte."""
        return self._by_check.get(check, ())


def sub_key(key: GossipKey, sender: bytes, salt: bytes) -> AESGCM:
    """Derive the cipher that a sender uses until its next restart."""
    assert len(sender) == ID_BYTES
    assert len(salt) == SALT_BYTES
    return AESGCM(_derive(key.secret, b"sender" + sender + salt, KEY_BYTES))
