"""The map side of jobs with a combiner, with Disco's semantics.

Pure: it does no I/O and reads no clock.

`combiner(key, value, buffer, done, params)` sees every record after partitioning, with one
dictionary per label as its buffer. Only what it returns or yields is stored. After the last record
it is called once more per label, with `(None, None, buffer, True, params)`. The combiner is
responsible for emptying its buffer and for the memory that it takes.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any

from peerdisco import native
from peerdisco.dataflow.collect import (
    LabelledRecords,
    Labels,
    Pairs,
    columns,
    entry_bytes,
    split,
    with_record,
)
from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.record_stream import Batch
from peerdisco.dataflow.runs import expand, new_counts, sorted_columns
from peerdisco.dataflow.segments import Segment, SegmentWriter
from peerdisco.dataflow.snapshot_records import snapshot
from peerdisco.dataflow.sums import add_up

type Combiner = Callable[[Any, Any, dict[Any, Any], bool, Any], Iterable[tuple[Any, Any]] | None]


class CombiningCollector:
    """Collects the records of a task that has a combiner.

    With `relabels`, each record that the combiner returns is partitioned by its own key. `check` is
    called with each chunk's last record and its buffer. `watch` wraps the combiner's results.
    """

    def __init__(
        self,
        segments: SegmentWriter,
        labels: Labels,
        memory_bytes_max: int,
        combiner: Combiner,
        params: Any,
        *,
        relabels: bool = False,
        check: Callable[[Any, Any, dict[Any, Any]], None] = lambda *_: None,
        watch: Callable[[Iterable[Any]], Iterable[Any]] = iter,
    ) -> None:
        self._check = check
        self._watch = watch
        self._relabels = relabels
        self._labels = labels
        self._combiner = combiner
        self._params = params
        self._buffers: dict[int, dict[Any, Any]] = {}
        self._combined = LabelledRecords(segments, memory_bytes_max, "a record from the combiner")

    def add(self, pairs: Pairs) -> int:
        keys, values = columns(pairs)
        combine = _combine if native.loops is None else native.loops.combine
        labels = self._labels(keys)
        combine(self._combiner, self._buffers, labels, keys, values, self._params, self._store)
        self._check(keys[-1], values[-1], self._buffers[labels[-1]])
        size = entry_bytes(keys, values)
        self._combined.account(size)
        return size

    def finish(self) -> list[Segment]:
        """Flush the combiner's buffers, write the remaining records, and return the segments."""
        for label in sorted(self._buffers):
            records = self._combiner(None, None, self._buffers[label], True, self._params)
            if records is not None:
                self._store(label, records)
        return self._combined.finish()

    def _store(self, label: int, records: Iterable[tuple[Any, Any]]) -> None:
        copies = list(map(snapshot, self._watch(records)))
        if not self._relabels:
            self._combined.add(label, copies)
        elif copies:
            keys, values = columns(copies)
            batches: dict[int, list[Batch]] = {}
            split(Batch(keys, values, None), self._labels(keys), batches)
            for key_label, (batch,) in batches.items():
                self._combined.add(key_label, list(expand(batch)))


def _combine(
    combiner: Combiner,
    buffers: dict[int, dict[Any, Any]],
    labels: Sequence[int],
    keys: list[Any],
    values: list[Any],
    params: Any,
    store: Callable[[int, Any], None],
) -> None:
    for label, key, value in zip(labels, keys, values, strict=True):
        buffer = buffers.get(label)
        if buffer is None:
            buffer = buffers[label] = {}
        if (records := combiner(key, value, buffer, False, params)) is not None:
            store(label, records)


class SummingCollector:
    """Collects the records of a task whose combiner only sums the values of each key.

    Integers are summed without running Python code per record. Sums are spilled at the memory
    limit.
    """

    def __init__(self, segments: SegmentWriter, labels: Labels, memory_bytes_max: int) -> None:
        self._labels = labels
        self._memory_bytes_max = memory_bytes_max
        self._integers = new_counts()
        self._sums: dict[Any, Any] = {}
        self._segments = segments

    def add(self, pairs: Pairs) -> int:
        keys, values = columns(pairs)
        # Float sums depend on the order of adding, so any non-integer ends the use of `_integers`.
        if self._sums or not self._integers.add(keys, [None] * len(keys), values):
            self._move_integers()
            add_up(self._sums, zip(keys, values, strict=True))
        size = entry_bytes(keys, values)
        if (len(self._integers) + len(self._sums)) * size > self._memory_bytes_max:
            self._store()
            self._segments.spill({})
        return size

    def finish(self) -> list[Segment]:
        self._store()
        return self._segments.finish({})

    def _move_integers(self) -> None:
        for keys, _, sums in self._integers.drain():
            add_up(self._sums, zip(keys, sums, strict=True))

    def _store(self) -> None:
        """Pass all sums to the segment writer, as sorted runs if the keys have an order."""
        keys, sums = self._drain()
        with suppress(Exception):  # keys without an order may raise anything, as a Decimal's nan
            keys, sums = sorted_columns(keys, sums)
        batches: dict[int, list[Batch]] = {}
        if keys:
            split(Batch(keys, sums, None), self._labels(keys), batches)
        try:
            self._segments.hold(batches)
        except BadRecord as error:
            raise with_record(error, "a sum", zip(keys, sums, strict=True)) from error

    def _drain(self) -> tuple[list[Any], list[Any]]:
        kinds = self._integers.drain()
        if len(kinds) == 1 and not self._sums:  # no key occurs twice
            keys, _, integers = kinds[0]
            return keys, integers
        sums = self._sums
        self._sums = {}
        for keys, _, integers in kinds:
            add_up(sums, zip(keys, integers, strict=True))
        return list(sums), list(sums.values())
