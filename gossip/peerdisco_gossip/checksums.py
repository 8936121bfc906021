"""Push-pull: how two nodes find and repair the differences between their member lists.

Gossip over UDP can miss a node, so each node regularly compares its member list with another node's
over TCP. Sending whole lists would be wasteful, because they nearly always agree. Instead, members
are grouped into 32 buckets by the first character of their ID. A bucket's checksum is the XOR of
its members' fingerprints, so `MemberTable` can update it cheaply whenever a member changes.

Suppose that B has missed the news that member "k7..." has left:

    A -> B   32 checksums                     Core.begin_push_pull
    B -> A   "bucket k differs"               Core.answer_push_pull
    A -> B   A's rows in bucket k             Core.continue_push_pull
    B -> A   B's rows in bucket k             Core.answer_push_pull

Each side merges the other's rows like any other claims (`merger.py`). B accepts that "k7..." has
left, and A ignores B's older row. If no bucket differs, the exchange ends after the second message,
and has cost about 250 bytes regardless of the cluster size. A joining node skips the checksums, and
swaps whole lists in one round trip.

This module is pure.
"""

import functools
from hashlib import blake2b

import cbor2

from peerdisco_gossip.limits import ALL_CHECKSUMS_BYTES, BUCKETS, CHECKSUM_BYTES

type HashedFields = tuple[str, int, int, int, str, int, tuple[tuple[str, tuple[int, bytes]], ...]]
"""The fields of a member's row, except `back_in_s` and `absent_s`, which change with time."""

_FINGERPRINTS_CACHED_MAX = 4096


@functools.lru_cache(_FINGERPRINTS_CACHED_MAX)
def fingerprint(fields: HashedFields) -> int:
    """Return a 64-bit hash of a member's ID, state, address and metadata."""
    return int.from_bytes(blake2b(cbor2.dumps(fields), digest_size=CHECKSUM_BYTES).digest(), "big")


def find_differing_buckets(ours: bytes, theirs: bytes) -> str:
    """Compare two nodes' checksums of their member lists, and return which parts differ.

    Members are grouped by the first character of their ID, with one checksum for each group. The
    result is a string of the first characters whose checksums differ. If `theirs` has the wrong
    length, it contains all characters.
    """
    if len(theirs) != ALL_CHECKSUMS_BYTES:
        return BUCKETS
    differing = ""
    for index, bucket in enumerate(BUCKETS):
        start = index * CHECKSUM_BYTES
        end = start + CHECKSUM_BYTES
        if ours[start:end] != theirs[start:end]:
            differing += bucket
    return differing
