"""All sizes of this package.

A packet fits into the 1280 bytes that every IPv6 path and the tunnels of common VPNs carry, so it
is never fragmented. `seal.py` explains the header, `broadcast.py` what fills the payload.
"""

from __future__ import annotations

from typing import Final

PACKET_BYTES_MAX: Final = 1280 - 40 - 8
"""Longest encrypted packet that is sent, without the headers of IPv6 and UDP."""

ACCEPTED_BYTES_MAX: Final = 1400
"""Longest packet that is accepted: the first release sends packets this long."""

HEADER_BYTES: Final = 1 + 1 + 20 + 8 + 8
"""The size of a packet's header: version, key check, sender, boot salt and counter."""

TAG_BYTES: Final = 16

PAYLOAD_BYTES_MAX: Final = PACKET_BYTES_MAX - HEADER_BYTES - TAG_BYTES - 1
"""Longest payload of a packet; one more byte holds the channel's number."""

BODY_BYTES_MAX: Final = 180
"""Longest body of a gossip packet; the rest is for updates."""

UPDATE_OVERHEAD_BYTES: Final = 3
"""CBOR's length prefix of one update inside a packet."""

EXCHANGE_BYTES_MAX: Final = 16 * 1024 * 1024
"""A push-pull request or response longer than this is refused without being decoded."""

BUCKETS: Final = "abcdefghijklmnopqrstuvwxyz234567"
"""Rosters are compared in parts: members whose ids begin with the same character are a bucket."""

SUM_BYTES: Final = 8
SUMS_BYTES: Final = SUM_BYTES * len(BUCKETS)
"""Size of the checksums of all buckets."""

METADATA_KEY_BYTES_MAX: Final = 32
METADATA_VALUE_BYTES_MAX: Final = 512
METADATA_KEYS_MAX: Final = 16
"""Metadata is for a few small values; anything larger is fetched over TCP."""

INCARNATION_JUMP_MAX: Final = 1 << 16
"""A claim further ahead of the known incarnation is refused. No node refutes that often, and
without the limit one forged packet could use up a node's incarnations."""

COUNT_MAX: Final = (1 << 32) - 1
"""Largest generation, incarnation, version and sequence number on the wire."""
