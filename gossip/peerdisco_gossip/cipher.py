"""`PacketCipher`: encrypts and authenticates UDP packets, and rejects replayed ones.

A packet is `version | key check | sender | boot salt | counter | AES-GCM(payload)`. The header is
sent in the clear, but is authenticated as associated data. The counter is the nonce under the
sender's subkey (`keys.py`). A packet that fails authentication leaves no state behind, so an
outsider cannot fill this node's memory.

A packet does not name its receiver. A recorded packet can therefore be replayed once to a node that
never received it or has restarted since. The README explains the consequences, and what an insider
with the cluster key can do.
"""

import struct
from typing import Final

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from peerdisco_common.bounded import BoundedDict
from peerdisco_gossip.keys import (
    SALT_BYTES,
    GossipKey,
    KeyRing,
    derive_sender_cipher,
    id_from_bytes,
    id_to_bytes,
)
from peerdisco_gossip.limits import (
    ACCEPTED_BYTES_MAX,
    HEADER_BYTES,
    PACKET_BYTES_MAX,
    TAG_BYTES,
)

VERSION: Final = 1
WINDOW_PACKETS: Final = 1024
"""A delayed packet is accepted if it is fewer than this many packets behind the newest one."""

SENDERS_MAX: Final = 16_384
"""How many (sender, salt) pairs are remembered; the least recently active is evicted first."""

_HEADER: Final = struct.Struct(">BB20s8sQ")
_NONCE: Final = struct.Struct(">IQ")
_WINDOW_MASK: Final = (1 << WINDOW_PACKETS) - 1

assert _HEADER.size == HEADER_BYTES


class ReplayWindow(msgspec.Struct):
    """A sliding window of the packet counters received from one sender, used to reject replays.

    Bit i of `seen` is set if the counter `highest - i` has been received.
    """

    highest: int = -1
    seen: int = 0

    def accept(self, counter: int) -> bool:
        """Record a packet's counter. Returns False if it is a repeat or is too old to tell."""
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


class _SenderState(msgspec.Struct):
    """The cached cipher and replay protection for the packets from one sender.

    The state applies only until that sender restarts.
    """

    key: GossipKey
    cipher: AESGCM
    window: ReplayWindow = msgspec.field(default_factory=ReplayWindow)


class PacketCipher:
    """Encrypts this node's UDP packets, and decrypts and authenticates those of other nodes.

    Args:
        ring: The cluster's keys, which may be replaced while the cipher is in use.
        salt: Eight random bytes. They must be new for every start, or nonces would be reused.
    """

    def __init__(self, ring: KeyRing, me: str, salt: bytes) -> None:
        assert len(salt) == SALT_BYTES
        self._ring = ring
        self._me = id_to_bytes(me)
        self._salt = salt
        self._counter = 0
        self._own_cipher: tuple[GossipKey, AESGCM] | None = None
        self._senders: BoundedDict[bytes, _SenderState] = BoundedDict(SENDERS_MAX)
        self.stats: dict[str, int] = {"malformed": 0, "forged": 0, "replayed": 0, "opened": 0}

    def encrypt(self, payload: bytes) -> bytes:
        """Encrypt a payload into a packet of at most `PACKET_BYTES_MAX` bytes."""
        assert len(payload) <= PACKET_BYTES_MAX - HEADER_BYTES - TAG_BYTES
        key = self._ring.first
        if self._own_cipher is None or self._own_cipher[0] is not key:
            self._own_cipher = (key, derive_sender_cipher(key, self._me, self._salt))
        counter = self._counter
        self._counter += 1
        header = _HEADER.pack(VERSION, key.check, self._me, self._salt, counter)
        return header + self._own_cipher[1].encrypt(_NONCE.pack(0, counter), payload, header)

    def decrypt(self, packet: bytes) -> tuple[str, bytes] | None:
        """Decrypt a packet, and return the sender's node ID and the payload.

        Returns None if the packet is malformed, forged or replayed.
        """
        if not HEADER_BYTES + TAG_BYTES <= len(packet) <= ACCEPTED_BYTES_MAX:
            return self._refuse("malformed")
        version, check, sender, salt, counter = _HEADER.unpack_from(packet)
        if version != VERSION:
            return self._refuse("malformed")
        sender_and_salt = sender + salt
        state = self._senders.get(sender_and_salt)
        header = packet[:HEADER_BYTES]
        ciphertext = packet[HEADER_BYTES:]
        for key in self._ring.matching(check):
            is_cached = state is not None and state.key is key
            cipher = (
                state.cipher if state and is_cached else derive_sender_cipher(key, sender, salt)
            )
            try:
                payload = cipher.decrypt(_NONCE.pack(0, counter), ciphertext, header)
            except InvalidTag:
                continue
            # The counter is trusted only after authentication. Otherwise a forged high counter
            # could push the sender's real packets out of the window.
            if not self._remember(sender_and_salt, key, cipher).window.accept(counter):
                return self._refuse("replayed")
            self.stats["opened"] += 1
            return id_from_bytes(sender), payload
        return self._refuse("forged")

    def _remember(self, sender_and_salt: bytes, key: GossipKey, cipher: AESGCM) -> _SenderState:
        """Cache the cipher for decrypting a sender's packets, and return that sender's state.

        The state also contains the window of packet counters that is used to reject replays.
        """
        state = self._senders.use(sender_and_salt)
        if state is None:
            state = self._senders[sender_and_salt] = _SenderState(key, cipher)
        else:
            state.key = key
            state.cipher = cipher
        return state

    def _refuse(self, reason: str) -> tuple[str, bytes] | None:
        self.stats[reason] += 1
        return None
