"""A compact in-memory index from memoization keys to the locations of their results.

Each entry takes 28 bytes in one of many byte arrays. That is a fifth of what a dictionary would
need, and it gives the garbage collector no objects to traverse.
"""

import struct
from collections.abc import Iterator
from typing import NamedTuple

from peerdisco.spec.calls.remembered import ENTRY, HEAD, KEY_BYTES

STEP_ENTRIES = 10_000
BUCKETS = 1 << 14
"""The number of hash buckets. More would cause CPU cache misses, and fewer would slow lookups."""
_ENTRY = struct.Struct(f"<{KEY_BYTES}sIII")


class Place(NamedTuple):
    """The location of a memoized result, as a byte range in a result file.

    `run` is the name of that file.
    """

    run: str
    offset: int
    size: int


class ResultIndex:
    """Maps memoization keys to byte ranges in the files that store the results.

    Attributes:
        sizes: The size of each indexed file in bytes, keyed by its name.
    """

    def __init__(self) -> None:
        self._buckets = [bytearray() for _ in range(BUCKETS)]
        self._runs: dict[int, str] = {}
        self._added = 0
        self.sizes: dict[str, int] = {}

    def add(self, run: str, index: bytes, *, may_replace: bool) -> Iterator[None]:
        """Index the keys of a result file, yielding periodically so that other work can run.

        With `may_replace`, an existing entry for a key is overwritten instead of duplicated.
        """
        self._added += 1
        number = self._added
        self._runs[number] = run
        buckets = self._buckets
        pack = _ENTRY.pack
        offset = HEAD.size + len(index)
        step = STEP_ENTRIES * ENTRY.size
        for start in range(0, len(index), step):
            for key, value_bytes, argument_bytes in ENTRY.iter_unpack(index[start : start + step]):
                bucket = buckets[(key[0] << 8 | key[1]) % BUCKETS]
                position = bucket.rfind(key) if may_replace else -1
                if position >= 0:
                    _ENTRY.pack_into(bucket, position, key, number, offset, value_bytes)
                else:
                    bucket += pack(key, number, offset, value_bytes)
                offset += value_bytes + argument_bytes
            yield
        self.sizes[run] = offset

    def keep(self, runs: tuple[str, ...]) -> None:
        """Remove all result files from the index except for those in `runs`."""
        self.sizes = {run: self.sizes[run] for run in runs if run in self.sizes}
        self._runs = {number: run for number, run in self._runs.items() if run in self.sizes}

    def find(self, key: bytes) -> Place | None:
        """Return the location of a key's result, or None if no indexed file contains it."""
        bucket = self._buckets[(key[0] << 8 | key[1]) % BUCKETS]
        end = len(bucket)
        while (end := bucket.rfind(key, 0, end)) >= 0:
            _, number, offset, size = _ENTRY.unpack_from(bucket, end)
            if number in self._runs:
                return Place(self._runs[number], offset, size)
        return None
