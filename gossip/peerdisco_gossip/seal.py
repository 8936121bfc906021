"""Packet encryption: confidentiality, authenticated senders, and protection against replay.

A packet is `version | key check | sender | boot salt | counter | AES-GCM(payload)`. The part in
clear is the associated data, and the counter is the nonce under the sender's subkey. Packets that
do not authenticate leave no state, and the state of others is bounded.

The packet does not name its receiver, so a recorded packet can be replayed once to a node that did
not receive it or has restarted since. See the README for what that means, and for what an insider
with the cluster's key can do.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from peerdisco_common.bounded import BoundedDict
from peerdisco_gossip.keys import (
    SALT_BYTES,
    GossipKey,
    KeyRing,
    id_from_bytes,
    id_to_bytes,
    sub_key,
)
from peerdisco_gossip.limits import (
    ACCEPTED_BYTES_MAX,
    HEADER_BYTES,
    PACKET_BYTES_MAX,
    TAG_BYTES,
)

VERSION: Final = 1
WINDOW_PACKETS: Final = 1024
"""A packet that arrives after this many later ones is still accepted."""

SENDERS_MAX: Final = 16_384
"""How many (sender, salt) pairs are remembered; the least recently active is evicted first."""

_HEADER: Final = struct.Struct(">BB20s8sQ")
_NONCE: Final = struct.Struct(">IQ")
_WINDOW_MASK: Final = (1 << WINDOW_PACKETS) - 1

assert _HEADER.size == HEADER_BYTES


@dataclass(slots=True)
class ReplayWindow:
    """The counters of one sender that were seen. Bit i of `seen` is counter `highest - i`."""

    highest: int = -1
    seen: int = 0

    def accept(self, counter: int) -> bool:
        """Remember a counter; returns False if it was seen before or is too old."""
        ahead = counter - self.highest
        if ahead > 0:
            shifted = self.seen << ahead if ahead < WINDOW_PACKETS else 0
            self.seen = (shifted | 1) & _WINDOW_MASK
            self.highest = counter
            return True
        bit = 1 << -ahead if -ahead < WINDOW_PACKETS else 0
        if not bit or self.seen & bit:
            return False
        self.seen |= bit
        return True


@dataclass(slots=True)
class _SenderState:
    """One start of a sender that has authenticated a packet, with the key that it uses."""

    key: GossipKey
    cipher: AESGCM
    window: ReplayWindow = field(default_factory=ReplayWindow)


class Seal:
    """Encrypts this node's packets, and decrypts those of all nodes.

    Args:
        ring: The cluster's keys; they may change while in use.
        salt: Eight random bytes, new for every start.
    """

    def __init__(self, ring: KeyRing, me: str, salt: bytes) -> None:
        assert len(salt) == SALT_BYTES
        self._ring = ring
        self._me = id_to_bytes(me)
        self._salt = salt
        self._counter = 0
        self._mine: tuple[GossipKey, AESGCM] | None = None
        self._senders: BoundedDict[bytes, _SenderState] = BoundedDict(SENDERS_MAX)
        self.stats: dict[str, int] = {"malformed": 0, "forged": 0, "replayed": 0, "opened": 0}

    def seal(self, payload: bytes) -> bytes:
        """Encrypt a payload into a packet of at most `PACKET_BYTES_MAX` bytes."""
        assert len(payload) <= PACKET_BYTES_MAX - HEADER_BYTES - TAG_BYTES
        key = self._ring.first
        if self._mine is None or self._mine[0] is not key:
            self._mine = (key, sub_key(key, self._me, self._salt))
        counter = self._counter
        self._counter += 1
        header = _HEADER.pack(VERSION, key.check, self._me, self._salt, counter)
        return header + self._mine[1].encrypt(_NONCE.pack(0, counter), payload, header)

    def open(self, packet: bytes) -> tuple[str, bytes] | None:
        """Decrypt a packet into sender and payload; None if it is not authentic or is a replay."""
        if not HEADER_BYTES + TAG_BYTES <= len(packet) <= ACCEPTED_BYTES_MAX:
            return self._refuse("malformed")
        version, check, sender, salt, counter = _HEADER.unpack_from(packet)
        if version != VERSION:
            return self._refuse("malformed")
        boot = sender + salt
        known = self._senders.get(boot)
        header, sealed = packet[:HEADER_BYTES], packet[HEADER_BYTES:]
        for key in self._ring.matching(check):
            is_usual = known is not None and known.key is key
            cipher = known.cipher if known and is_usual else sub_key(key, sender, salt)
            try:
                payload = cipher.decrypt(_NONCE.pack(0, counter), sealed, header)
            except InvalidTag:
                continue
            if not self._remember(boot, key, cipher).window.accept(counter):
                return self._refuse("replayed")
            self.stats["opened"] += 1
            return id_from_bytes(sender), payload
        return self._refuse("forged")

    def _remember(self, boot: bytes, key: GossipKey, cipher: AESGCM) -> _SenderState:
        """Create or update the state of a sender that has just authenticated a packet."""
        known = self._senders.use(boot)
        if known is None:
            known = self._senders[boot] = _SenderState(key, cipher)
        else:
            known.key, known.cipher = key, cipher
        return known

    def _refuse(self, reason: str) -> tuple[str, bytes] | None:
        self.stats[reason] += 1
        return None
