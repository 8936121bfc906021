"""The size limits of packets, metadata and counters in the gossip protocol.

A packet fits into the 1280 bytes that every IPv6 path and common VPN tunnels can carry, so it is
never fragmented. `cipher.py` describes the header, and `outbox.py` fills the payload.
"""

from typing import Final

PACKET_BYTES_MAX: Final = 1280 - 40 - 8
"""The maximum size of an outgoing encrypted packet, excluding the IPv6 and UDP headers."""

ACCEPTED_BYTES_MAX: Final = 1400
"""The maximum size of an incoming packet. The first release sends packets of this size."""

HEADER_BYTES: Final = 1 + 1 + 20 + 8 + 8
"""The size of a packet's header: version, key check, sender, boot salt and counter."""

TAG_BYTES: Final = 16

PAYLOAD_BYTES_MAX: Final = PACKET_BYTES_MAX - HEADER_BYTES - TAG_BYTES - 1
"""The maximum size of a packet's payload, excluding the byte for the channel number."""

BODY_BYTES_MAX: Final = 180
"""The space in a gossip packet that is reserved for its body. Updates fill the rest."""

UPDATE_OVERHEAD_BYTES: Final = 3
"""CBOR's length prefix of one update inside a packet."""

EXCHANGE_BYTES_MAX: Final = 16 * 1024 * 1024
"""A push-pull request or response longer than this is refused without being decoded."""

BUCKETS: Final = "abcdefghijklmnopqrstuvwxyz234567"
"""Member lists are compared in buckets. A member's bucket is the first character of its ID."""

CHECKSUM_BYTES: Final = 8
ALL_CHECKSUMS_BYTES: Final = CHECKSUM_BYTES * len(BUCKETS)


METADATA_KEY_BYTES_MAX: Final = 32
METADATA_VALUE_BYTES_MAX: Final = 512
METADATA_KEYS_MAX: Final = 16
"""Metadata is for a few small values; anything larger is fetched over TCP."""

INCARNATION_JUMP_MAX: Final = 1 << 16
"""A claim that raises a member's incarnation by more than this is refused.

No node refutes that often. Without the limit, one forged packet could exhaust a node's
incarnation numbers.
"""

COUNT_MAX: Final = (1 << 32) - 1
"""The largest generation, incarnation, version and sequence number on the wire."""
