"""The small side of a join: what its tasks contribute, and what later tasks make of that.

A task contributes its rows in place of sending them; if they are too many, the hashes of their
keys; and if even those are, only that the limit is passed. All later tasks see the same sums, so
they decide alike. A task that contributes otherwise when it runs again has them all run again.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, groupby
from operator import attrgetter

import msgspec
import numpy as np
import pyarrow as pa

from peerdisco.dataset.execution.keys import hashes_of
from peerdisco.dataset.execution.spool import deserialized, serialized
from peerdisco.dataset.plan.exchanges import LargeSide, Limits, SmallSide
from peerdisco.dataset.tables.rows import beginning
from peerdisco.functions.contributions import contribute, contributions, room, total

SPARED_BYTES = 1 << 20
"""The room that contributions leave for a task's other side results."""
BITS_PER_BYTE, BITS_MIN, BITS_MAX = 4, 1 << 16, 1 << 27
"""The size of a `KeyFilter`, for each contributed byte and in all. A hash has four bytes."""
TRIAL_ROWS, DROPPED_SHARE_MIN = 1 << 17, 0.1
"""A task stops thinning if, after so many rows, it has dropped less than this share."""


def is_broadcast(limits: Limits) -> bool:
    """Whether a side that earlier stages have measured is broadcast."""
    return limits.rows is not None and total(limits.rows_name) <= limits.rows


def thins(limits: Limits) -> bool:
    """Whether all keys of a side that earlier stages have measured are contributed."""
    return limits.keys is not None and total(limits.keys_name) <= limits.keys


def contributing(side: SmallSide, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    """Contribute what the limits allow, and yield the tables that must be sent instead.

    While its own stage runs, a task sees the sums of those that have finished, and so may know that
    a limit is passed already.
    """
    limits, tables = side.limits, iter(tables)
    most = min(limits.rows or 0, limits.task) if is_broadcast(limits) else 0
    held, size = beginning(tables, most)
    if not held:
        return
    if is_broadcast(limits) and size <= most and _fits(data := _encoded(held)):
        contribute(limits.rows_name, size, data, sum(map(len, held)))
        contribute(limits.keys_name, len(data), b"")  # thinning would fetch these rows for the keys
    else:
        _pass_limit(limits.rows_name, limits.rows)
        yield from _contributing_keys(side, chain(held, tables))


def _contributing_keys(side: SmallSide, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    limits, hashes = side.limits, bytearray()
    is_within, most = thins(limits), min(limits.keys or 0, limits.task)
    for table in tables:
        if is_within:
            hashes += hashes_of(table, side.keys).tobytes()
            is_within = len(hashes) <= most
        yield table
    if is_within and _fits(hashes):
        contribute(limits.keys_name, len(hashes), bytes(hashes))
    else:
        _pass_limit(limits.keys_name, limits.keys)


def _pass_limit(name: str, limit: int | None) -> None:
    """A task that withholds its data keeps the sum beyond the limit, whatever others do later."""
    if limit is not None:
        contribute(name, limit + 1, b"")


def _fits(data: bytes | bytearray) -> bool:
    return len(data) + SPARED_BYTES <= room()


def _encoded(tables: Iterable[pa.Table]) -> bytes:
    """Tables whose types are being learnt may differ in them."""
    runs = (pa.concat_tables(run) for _, run in groupby(tables, attrgetter("schema")))
    return msgspec.msgpack.encode([serialized(one.combine_chunks()) for one in runs])


def contributed_tables(limits: Limits) -> Iterator[pa.Table]:
    """The rows that the tasks of a small side have contributed."""
    for data in filter(None, contributions(limits.rows_name)):
        yield from map(deserialized, msgspec.msgpack.decode(data, type=list[bytes]))


class KeyFilter:
    """A Bloom filter with one hash function, of all keys that a large side can meet."""

    def __init__(self, large: LargeSide) -> None:
        self._keys, limits = large.keys, large.limits
        wanted = max(BITS_MIN, min(BITS_PER_BYTE * total(limits.keys_name), BITS_MAX))
        self._mask = np.uint32((1 << (wanted - 1).bit_length()) - 1)
        self._bytes = np.zeros(int(self._mask) // 8 + 1, np.uint8)
        of_rows = (hashes_of(table, large.other_keys) for table in contributed_tables(limits))
        sent = (np.frombuffer(data, np.uint32) for data in contributions(limits.keys_name))
        for hashes in chain(of_rows, sent):
            np.bitwise_or.at(self._bytes, *self._places(hashes))

    def _places(self, hashes: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        return (hashes & self._mask) >> 3, np.uint8(1) << (hashes & 7).astype(np.uint8)

    def thinned(self, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
        """Drop most rows that have no partner, and none that has one."""
        given = kept = 0
        for table in (tables := iter(tables)):
            places, bits = self._places(hashes_of(table, self._keys))
            thinned = table.filter(self._bytes.take(places) & bits != 0)
            yield thinned
            given, kept = given + len(table), kept + len(thinned)
            if given >= TRIAL_ROWS and given - kept < DROPPED_SHARE_MIN * given:
                break
        yield from tables
