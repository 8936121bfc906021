"""The reduce side of a job: sorts records, or brings equal records together.

Distinct records and their counts are sorted as columns, and expanded only afterwards. Input beyond
the memory limit goes through an external merge sort.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, compress, islice, pairwise, repeat
from operator import le
from sys import getsizeof
from typing import Any

from peerdisco import native
from peerdisco.dataflow.batches import read_batches
from peerdisco.dataflow.collect import entry_bytes
from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.files import Files
from peerdisco.dataflow.nan_keys import has_nan, nan_last
from peerdisco.dataflow.record_stream import Batch, BatchEncoder, RecordWriter, slice_batch
from peerdisco.dataflow.runs import REPETITIONS_MIN, expand, new_counts, sorted_columns, sorted_runs
from peerdisco.dataflow.snapshot_records import PLAIN
from peerdisco.native import Counts
from peerdisco.spec.reports.timing import Phase

type SortKey = Callable[[Any], Any] | None

_ORDERED = frozenset([str, bytes, int, bool])
"""Types of which any two values have an order, so that no check is needed."""

_BATCH_ROWS = 2048
_SAMPLE = 16
_ROW_BYTES = 96
"""The memory overhead of a record in the sort: list slots, and the allocator's padding."""

RUN_LEVEL = -4
"""The compression level of runs, which are read once and on this node."""

HEAVY_RECORDS, HEAVY_MAX = 1 << 16, 16
"""How often a record must occur to count as heavy, and the most heavy records of a run."""

RUNS_MAX = 64
"""The maximum number of files per merge: each takes a descriptor and memory for a batch."""


def sorted_records(
    batches: Iterable[Batch], files: Files, directory: str, memory_bytes_max: int
) -> Iterator[tuple[Any, Any]]:
    """Iterate over all records in ascending key order. Equal keys are in no particular order.

    NaN comes last. Raises BadRecord if the keys have no order, and OSError. An iterator that is not
    exhausted leaves files in the directory.
    """
    buffer = _SortBuffer()
    runs: list[str] = []
    with Phase.SORTING:
        for batch in batches:
            buffer.add(batch)
            if buffer.bytes > memory_bytes_max:
                runs.append(f"{directory}/run-{len(runs)}")
                _write_run(buffer.pieces(), files, runs[-1])
                buffer = _SortBuffer(buffer.has_nan)
        ordered = buffer.pieces()
        if runs:
            key = nan_last if buffer.has_nan else None
            spilled = [_read_run(files, path) for path in _merge_surplus(runs, files, key)]
            ordered = _merge([*spilled, ordered], key)
    return chain.from_iterable(map(expand, _as_sorting(ordered)))


def _as_sorting(batches: Iterator[Batch]) -> Iterator[Batch]:
    """Yield batches, and count the time to produce each one as time spent sorting."""
    while True:
        with Phase.SORTING:
            batch = next(batches, None)
        if batch is None:
            return
        yield batch


def sorted_batch(batch: Batch) -> Batch:
    """Sort a batch stably by key, with NaN last. Raises BadRecord."""
    buffer = _SortBuffer()
    buffer.extend(batch)
    return buffer.sorted()


class _SortBuffer:
    """The records in memory, as columns.

    Attributes:
        bytes: The estimated size of the records that were passed to `add`.
        has_nan: Whether NaN was among the keys that this buffer or an earlier one has sorted.
    """

    def __init__(self, had_nan: bool = False) -> None:
        self.has_nan = had_nan
        self.bytes = 0
        self._keys: list[Any] = []
        self._values: list[Any] = []
        self._counts: list[int] | None = None

    def add(self, batch: Batch) -> None:
        self.extend(batch)
        self.bytes += len(batch.keys) * _record_bytes(batch) if batch.keys else 0

    def extend(self, batch: Batch) -> None:
        if batch.counts is not None and self._counts is None:
            self._counts = [1] * len(self._keys)
        if self._counts is not None:
            self._counts += repeat(1, len(batch.keys)) if batch.counts is None else batch.counts
        self._keys += batch.keys
        self._values += batch.values

    def sorted(self) -> Batch:
        columns = [self._keys, self._values] + ([] if self._counts is None else [self._counts])
        # The compiled sort takes only keys with a total order, but any single one.
        result = native.loops.sort(*columns) if native.loops and len(self._keys) > 1 else None
        keys, values, *counts = result or self._checked_sort(columns)
        return Batch(keys, values, counts[0] if counts else None)

    def pieces(self) -> Iterator[Batch]:
        """Iterate over the sorted records in small batches.

        Sorted records are scattered in memory. Each batch is gathered only when it is needed, so
        that its records are fetched into the processor's cache only once.
        """
        loops = native.loops
        if loops is None or (order := loops.order(self._keys)) is None:
            return _pieces(self.sorted())
        columns = (self._keys, self._values, self._counts)
        step = 4 * _BATCH_ROWS
        starts = range(0, len(order), step)
        return (Batch(*loops.pick(columns, order[start : start + step])) for start in starts)

    def _checked_sort(self, columns: list[list[Any]]) -> Sequence[list[Any]]:
        is_ordered = set(map(type, self._keys)) <= _ORDERED
        try:
            if not is_ordered and has_nan(self._keys):
                self.has_nan = True
                order, *result = sorted_columns(list(map(nan_last, self._keys)), *columns)
            else:
                result = list(sorted_columns(*columns))
                order = result[0]
        except TypeError as error:
            raise _not_comparable(error) from error
        if not is_ordered and not _is_ascending(order):
            for key, following in pairwise(order):
                _check_order(key, following)
        return result


def _record_bytes(batch: Batch) -> int:
    """Estimate the memory that one record needs during a sort.

    For plain values, this estimate is tighter than that of `entry_bytes`.
    """
    step = max(1, len(batch.keys) // _SAMPLE)
    parts = [*batch.keys[::step], *batch.values[::step]]
    if not PLAIN.issuperset(map(type, parts)):
        return entry_bytes(batch.keys, batch.values)
    return _ROW_BYTES + 2 * sum(map(getsizeof, parts)) // len(parts)


def _not_comparable(error: TypeError) -> BadRecord:
    return BadRecord(f"sorting needs comparable keys: {error}")


def _is_ascending(keys: list[Any]) -> bool:
    try:
        return all(map(le, keys, islice(keys, 1, None)))
    except TypeError:
        return False


def _merge(runs: Iterable[Iterator[Batch]], key: SortKey) -> Iterator[Batch]:
    """Merge sorted runs a batch at a time, which avoids running Python code per record.

    No record that is still unread comes before the lowest of the last keys of the runs' batches. So
    all up to that key can be sorted and returned.
    """
    heads = [(batch, 0, run) for run in runs if (batch := next(run, None)) is not None]
    previous: Sequence[Any] = ()
    while heads:
        buffer = _SortBuffer()
        following = []
        last_keys = [
            batch.keys[-1] if key is None else key(batch.keys[-1]) for batch, _, _ in heads
        ]
        try:
            limit = min(last_keys)
            ends = [bisect_right(batch.keys, limit, start, key=key) for batch, start, _ in heads]
        except TypeError as error:
            raise _not_comparable(error) from error
        lowest = next(place for place, last in enumerate(last_keys) if last is limit)
        # Always finish one batch, or keys with an inconsistent order could loop forever.
        ends[lowest] = len(heads[lowest][0].keys)
        for (batch, start, run), end in zip(heads, ends, strict=True):
            buffer.extend(slice_batch(batch, start, end))
            if end < len(batch.keys):
                following.append((batch, end, run))
            elif (next_batch := next(run, None)) is not None:
                following.append((next_batch, 0, run))
        merged = buffer.sorted()
        heads = following
        for before in previous:
            _check_order(nan_last(before), nan_last(merged.keys[0]))
        previous = merged.keys[-1:]
        yield merged


def _pieces(batch: Batch) -> Iterator[Batch]:
    starts = range(0, len(batch.keys), _BATCH_ROWS)
    return (slice_batch(batch, start, start + _BATCH_ROWS) for start in starts)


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
        "sorting needs keys with a total order, but sets and objects with NaN have none: neither "
        f"{before!r:.100} nor {after!r:.100} comes first"
    )


def _merge_surplus(runs: list[str], files: Files, key: SortKey) -> list[str]:
    """Merge sorted runs until at most RUNS_MAX remain.

    As few runs as possible are merged, because each merge rewrites their rows.
    """
    merged: list[str] = []
    while (surplus := len(merged) + len(runs) - RUNS_MAX) > 0:
        if not runs:
            runs = merged
            merged = []
        size = min(surplus + 1, RUNS_MAX)
        part = runs[:size]
        runs = runs[size:]
        merged.append(f"{part[0]}+")
        _write_run(_merge([_read_run(files, path) for path in part], key), files, merged[-1])
    return merged + runs


def _write_run(batches: Iterable[Batch], files: Files, path: str) -> None:
    with files.open_write(path) as file:
        writer = RecordWriter(file)
        encoder = BatchEncoder(RUN_LEVEL)
        for batch in batches:
            for piece in _pieces(batch):  # a merge holds one piece of each run
                for frame in encoder.encode(piece):
                    writer.write(frame)
        writer.close()


def _read_run(files: Files, path: str) -> Iterator[Batch]:
    """Yield the batches of a spilled run, and then remove its file."""
    try:
        with files.open_read(path) as file:
            yield from read_batches(file, trusted=True)
    finally:
        files.remove(path)


def gathered_records(batches: Iterable[Batch], memory_bytes_max: int) -> Iterator[Any]:
    """Iterate over the input of an unsorted reduce, grouping records that repeat often.

    Such records are adjacent, and in ascending order.

    A function that sorts them then has little to do, and a list of them holds each distinct record
    once. Records that rarely repeat pass through unchanged. A new run starts whenever the distinct
    records exceed the memory limit.
    """
    return chain.from_iterable(_gathered_runs(batches, memory_bytes_max))


def _gathered_runs(batches: Iterable[Batch], memory_bytes_max: int) -> Iterator[Iterator[Any]]:
    counted = new_counts()
    size = 0
    for batch in batches:
        keys, values, counts = batch
        is_worth = counts is not None and batch.records >= REPETITIONS_MIN * len(keys)
        before = len(counted)
        if is_worth and counted.add(list(keys), list(values), list(counts or ())):
            size += (len(counted) - before) * entry_bytes(keys, values)
        else:
            yield expand(batch)
        if size > memory_bytes_max:
            yield from (expand(_keep_heavy(run, counted)) for run in list(sorted_runs(counted)))
            size = 0
    yield from map(expand, sorted_runs(counted))


def _keep_heavy(run: Batch, held: Counts) -> Batch:
    """Move the repetitions of a run's most frequent records into `held`.

    They are emitted later, as part of the last run.

    `sorted` copies the shorter of two runs that it merges, so only one of them should be long.
    """
    counts = list(run.counts or ())
    least = max(HEAVY_RECORDS, run.records // HEAVY_MAX)
    for place in compress(range(len(counts)), map(least.__le__, counts)):
        if held.add([run.keys[place]], [run.values[place]], [counts[place] - 1]):
            counts[place] = 1
    return Batch(run.keys, run.values, counts)
