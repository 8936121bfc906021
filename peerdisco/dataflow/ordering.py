"""The reduce side: records in sorted order, or with equal records adjacent.

Distinct records and their counts are sorted as columns, and expanded only afterwards. Input beyond
the memory limit goes through an external merge sort.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, compress, islice, pairwise, repeat
from operator import itemgetter
from typing import Any

from peerdisco.dataflow.batches import read_batches
from peerdisco.dataflow.collect import entry_bytes
from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.files import Files
from peerdisco.dataflow.record_stream import Batch, RecordWriter
from peerdisco.dataflow.runs import REPETITIONS_MIN, expand, new_counts, sorted_columns, sorted_runs
from peerdisco.nan_keys import has_nan, nan_last
from peerdisco.native import Counts

Row = tuple[Any, Any, int]
SortKey = Callable[[Row], Any]

_key, _value, _count = itemgetter(0), itemgetter(1), itemgetter(2)
_ORDERED = frozenset([str, bytes, int, bool])
"""Types of which any two values have an order, so that no check is needed."""

_BATCH_ROWS = 4096
_BATCH_BYTES = 8 << 20

HEAVY_RECORDS, HEAVY_MAX = 1 << 16, 16
"""A record is heavy if it occurs so often, and at most so many of a run are."""

RUNS_MAX = 64
"""The maximum number of files per merge: each takes a descriptor and memory for a batch."""


def sorted_records(
    batches: Iterable[Batch], files: Files, directory: str, memory_bytes_max: int
) -> Iterator[tuple[Any, Any]]:
    """All records in ascending order of their keys; equal keys are in no particular order.

    NaN comes last. Raises BadRecord if the keys have no order, and OSError. An iterator that is not
    exhausted leaves files in the directory.
    """
    held = _SortBuffer()
    runs: list[str] = []
    for batch in batches:
        held.add(batch)
        if held.bytes > memory_bytes_max:
            runs.append(f"{directory}/run-{len(runs)}")
            _write_run([held.sorted()], files, runs[-1])
            held = _SortBuffer(held.has_nan)
    last = held.sorted()
    if not runs:
        return expand(last)
    key = _key_nan_last if held.has_nan else _key
    spilled = [_read_run(files, path) for path in _merge_surplus(runs, files, key)]
    return _expand_lazily(_merge([*spilled, _rows(last)], key))


def _key_nan_last(row: Row) -> Any:
    return nan_last(row[0])


class _SortBuffer:
    """The records in memory, as columns.

    Attributes:
        bytes: An estimate of their size.
        has_nan: Whether NaN was among the keys that this buffer or an earlier one has sorted.
    """

    def __init__(self, had_nan: bool = False) -> None:
        self.has_nan = had_nan
        self.bytes = 0
        self._columns: tuple[list[Any], list[Any], list[int]] = ([], [], [])
        self._is_counted = False

    def add(self, batch: Batch) -> None:
        """Take more records."""
        keys, values, counts = self._columns
        keys += batch.keys
        values += batch.values
        counts += repeat(1, len(batch.keys)) if batch.counts is None else batch.counts
        self._is_counted = self._is_counted or batch.counts is not None
        self.bytes += len(batch.keys) * entry_bytes(batch.keys, batch.values) if batch.keys else 0

    def sorted(self) -> Batch:
        """All of it, sorted by key."""
        keys, values, counts = self._columns
        is_ordered = set(map(type, keys)) <= _ORDERED
        try:
            if not is_ordered and has_nan(keys):
                self.has_nan = True
                order = list(map(nan_last, keys))
                order, keys, values, counts = sorted_columns(order, keys, values, counts)
            else:
                keys, values, counts = sorted_columns(keys, values, counts)
                order = keys
        except TypeError as error:
            raise BadRecord(f"sort=True needs comparable keys: {error}") from error
        if not is_ordered:
            for one, other in pairwise(order):
                _check_order(one, other)
        return Batch(keys, values, counts if self._is_counted else None)


def _rows(batch: Batch) -> Iterator[Row]:
    counts = repeat(1, len(batch.keys)) if batch.counts is None else batch.counts
    return zip(batch.keys, batch.values, counts, strict=True)


def _expand_lazily(rows: Iterable[Row]) -> Iterator[tuple[Any, Any]]:
    return chain.from_iterable(repeat((key, value), count) for key, value, count in rows)


def _merge(runs: Iterable[Iterable[Row]], key: SortKey) -> Iterator[Row]:
    last: Row | None = None
    for row in heapq.merge(*runs, key=key):
        if last is not None:
            _check_order(key(last), key(row))
        yield row
        last = row


def _check_order(before: Any, after: Any) -> None:
    """Raise BadRecord if two adjacent sorted keys are not ordered.

    Sorting puts such keys anywhere, and may then separate other keys that are equal.
    """
    try:
        # A class may sort by a `<` of its own, and have inherited the rest.
        if before <= after or (after <= before and not after < before):
            return
    except TypeError:
        return  # It defines only `<`, which the sort has used.
    raise BadRecord(
        "sort=True needs keys with a total order, which sets and objects with NaN lack: neither "
        f"{before!r:.100} nor {after!r:.100} comes first"
    )


def _merge_surplus(runs: list[str], files: Files, key: SortKey) -> list[str]:
    """Merge runs until RUNS_MAX are left, and no more than that: each merge rewrites its rows."""
    merged: list[str] = []
    while (surplus := len(merged) + len(runs) - RUNS_MAX) > 0:
        if not runs:
            runs, merged = merged, []
        size = min(surplus + 1, RUNS_MAX)
        part, runs = runs[:size], runs[size:]
        merged.append(f"{part[0]}+")
        rows = _merge((_read_run(files, path) for path in part), key)
        _write_run(_batches(rows), files, merged[-1])
    return merged + runs


def _batches(rows: Iterator[Row]) -> Iterator[Batch]:
    """Batch merged rows by their estimated size: 4096 large ones might not fit into memory."""
    size = 1
    while part := list(islice(rows, size)):
        batch = Batch(list(map(_key, part)), list(map(_value, part)), list(map(_count, part)))
        yield batch
        size = max(1, min(_BATCH_ROWS, _BATCH_BYTES // entry_bytes(batch.keys, batch.values)))


def _write_run(batches: Iterable[Batch], files: Files, path: str) -> None:
    with files.open_write(path) as file:
        writer = RecordWriter(file)
        for batch in batches:
            writer.write(batch)
        writer.close()


def _read_run(files: Files, path: str) -> Iterator[Row]:
    """The rows of a run, which is read once and removed then."""
    try:
        with files.open_read(path) as file:
            for batch in read_batches(file, trusted=True):
                yield from _rows(batch)
    finally:
        files.remove(path)


def gathered_records(batches: Iterable[Batch], memory_bytes_max: int) -> Iterator[Any]:
    """All records for a reduce without `sort=True`; frequent ones are adjacent and ascending.

    A function that sorts them then has little to do, and a list of them holds each distinct record
    once. Records that rarely repeat pass through unchanged. A new run starts whenever the distinct
    records exceed the memory limit.
    """
    return chain.from_iterable(_gathered_runs(batches, memory_bytes_max))


def _gathered_runs(batches: Iterable[Batch], memory_bytes_max: int) -> Iterator[Iterator[Any]]:
    held, size = new_counts(), 0
    for batch in batches:
        keys, values, counts = batch
        is_worth = counts is not None and batch.records >= REPETITIONS_MIN * len(keys)
        before = len(held)
        if is_worth and held.add(list(keys), list(values), list(counts or ())):
            size += (len(held) - before) * entry_bytes(keys, values)
        else:
            yield expand(batch)
        if size > memory_bytes_max:
            yield from (expand(_keep_heavy(run, held)) for run in list(sorted_runs(held)))
            size = 0
    yield from map(expand, sorted_runs(held))


def _keep_heavy(run: Batch, held: Counts) -> Batch:
    """The run without the repetitions of its heaviest records, which stay for the last run.

    `sorted` copies the shorter of two runs that it merges, so only one of them should be long.
    """
    counts, least = list(run.counts or ()), max(HEAVY_RECORDS, run.records // HEAVY_MAX)
    for place in compress(range(len(counts)), map(least.__le__, counts)):
        if held.add([run.keys[place]], [run.values[place]], [counts[place] - 1]):
            counts[place] = 1
    return Batch(run.keys, run.values, counts)
