"""`ResultIndex`: where the value of each remembered key is. Pure.

An entry takes 28 bytes in one of many byte strings, a fifth of what a dictionary would need, and
the garbage collector has no objects to walk through.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import NamedTuple

from peerdisco.spec.remembered import ENTRY, HEAD, KEY_BYTES

STEP_ENTRIES = 10_000
BUCKETS = 1 << 14
"""More would miss the processor's caches while they are filled; fewer take long to search."""
_ENTRY = struct.Struct(f"<{KEY_BYTES}sIII")


class Place(NamedTuple):
    """A range of a run."""

    run: str
    offset: int
    size: int


class ResultIndex:
    """The keys of the runs that are listed.

    Attributes:
        sizes: The size of each run.
    """

    def __init__(self) -> None:
        self._buckets = [bytearray() for _ in range(BUCKETS)]
        self._runs: dict[int, str] = {}
        self._added = 0
        self.sizes: dict[str, int] = {}

    def add(self, run: str, index: bytes, *, may_replace: bool) -> Iterator[None]:
        """Add the keys of a run, in steps. With `may_replace`, known keys take no further room."""
        self._added = number = self._added + 1
        self._runs[number] = run
        buckets, pack, offset = self._buckets, _ENTRY.pack, HEAD.size + len(index)
        for start in range(0, len(index), step := STEP_ENTRIES * ENTRY.size):
            for key, value_bytes, argument_bytes in ENTRY.iter_unpack(index[start : start + step]):
                bucket = buckets[(key[0] << 8 | key[1]) % BUCKETS]
                if may_replace and (at := bucket.rfind(key)) >= 0:
                    _ENTRY.pack_into(bucket, at, key, number, offset, value_bytes)
                else:
                    bucket += pack(key, number, offset, value_bytes)
                offset += value_bytes + argument_bytes
            yield
        self.sizes[run] = offset

    def keep(self, runs: tuple[str, ...]) -> None:
        """Forget all other runs."""
        self.sizes = {run: self.sizes[run] for run in runs if run in self.sizes}
        self._runs = {number: run for number, run in self._runs.items() if run in self.sizes}

    def find(self, key: bytes) -> Place | None:
        bucket = self._buckets[(key[0] << 8 | key[1]) % BUCKETS]
        end = len(bucket)
        while (end := bucket.rfind(key, 0, end)) >= 0:
            _, number, offset, size = _ENTRY.unpack_from(bucket, end)
            if number in self._runs:
                return Place(self._runs[number], offset, size)
        return None
