"""How two nodes find the differences between their views without sending them. Pure.

A push-pull begins with one checksum per bucket, that is, per first character of an id: the
exclusive or of the fingerprints of its members (`members.py` maintains them). Equal checksums mean
equal views, so two nodes that agree about a thousand members exchange a quarter of a kilobyte. For
the other buckets both sides send their rows, and merge them (`ledger.py`).
"""

from __future__ import annotations

import functools
from hashlib import blake2b

import cbor2

from peerdisco_gossip.limits import BUCKETS, SUM_BYTES, SUMS_BYTES

Facts = tuple[str, int, int, int, str, int, tuple[tuple[str, tuple[int, bytes]], ...]]
"""A member's row without `back_in_s` and `absent_s`, which change with time."""

_FINGERPRINTS_CACHED_MAX = 4096


@functools.lru_cache(_FINGERPRINTS_CACHED_MAX)
def fingerprint(facts: Facts) -> int:
    """Hash what is known of a member into a number, for the checksum of its bucket."""
    return int.from_bytes(blake2b(cbor2.dumps(facts), digest_size=SUM_BYTES).digest(), "big")


def differing(mine: bytes, theirs: bytes) -> str:
    """The buckets with unequal checksums; all of them if `theirs` is incomplete."""
    if len(theirs) != SUMS_BYTES:
        return BUCKETS
    return "".join(
        bucket
        for number, bucket in enumerate(BUCKETS)
        if mine[(at := number * SUM_BYTES) : at + SUM_BYTES] != theirs[at : at + SUM_BYTES]
    )
