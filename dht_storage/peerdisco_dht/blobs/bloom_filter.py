"""A Bloom filter for blob IDs (Bloom, 1970). This module is pure.

It takes two bytes per ID and has no false negatives. About one lookup in 400 is a false positive.
"""

import struct

from peerdisco_dht.blobs.identity import HASH_BYTES

BITS_PER_ID = 16
BITS_MIN = 1 << 12
PROBES = struct.Struct("<4Q")
"""Splits a digest into four numbers that each select a bit, so no further hashing is needed."""


class BloomFilter:
    """A compact set of 32-byte blob digests that may report false positives.

    Args:
        expected: The approximate number of distinct digests that will be added.
        seed: Filters with different seeds have different false positives.
    """

    def __init__(self, expected: int = 0, seed: int = 0) -> None:
        bits = max(BITS_MIN, expected * BITS_PER_ID)
        self._modulus = bits + 2 * (seed % 512) + 1
        self._bits = bytearray(self._modulus // 8 + 1)

    def add(self, digest: bytes) -> None:
        for word in PROBES.unpack(digest[:HASH_BYTES]):
            bit = word % self._modulus
            self._bits[bit >> 3] |= 1 << (bit & 7)

    def __contains__(self, digest: bytes) -> bool:
        return all(
            self._bits[bit >> 3] >> (bit & 7) & 1
            for word in PROBES.unpack(digest[:HASH_BYTES])
            for bit in (word % self._modulus,)
        )
