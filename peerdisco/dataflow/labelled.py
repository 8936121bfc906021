"""Records whose labels are known when they come: one segment per label, spilled when memory ends.

`collect.py` is for records whose labels follow from their keys.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import chain
from typing import Any, TypeVar

from peerdisco.dataflow.collect import columns
from peerdisco.dataflow.errors import BadRecord, shown
from peerdisco.dataflow.record_stream import Batch
from peerdisco.dataflow.segments import HELD_RECORDS, Segment, SegmentWriter

T = TypeVar("T")


class LabelledRecords:
    """Keeps the records of each label in the order in which they came.

    `source` is who made them, in the words of an error.
    """

    def __init__(self, segments: SegmentWriter, memory_bytes_max: int, source: str) -> None:
        self._segments = segments
        self._memory_bytes_max = memory_bytes_max
        self._source = source
        self._records: dict[int, list[tuple[Any, Any]]] = {}
        self._new: dict[int, int] = {}
        self._label_bytes: dict[int, int] = {}
        self._bytes = 0

    def add(self, label: int, records: list[tuple[Any, Any]]) -> None:
        """Take records; `weigh` must follow before there are many."""
        self._records.setdefault(label, []).extend(records)
        self._new[label] = self._new.get(label, 0) + len(records)

    def weigh(self, record_bytes: int) -> None:
        """Say how much memory each new record takes. Raises BadRecord and OSError."""
        new, self._new = self._new, {}
        for label, count in new.items():
            self._label_bytes[label] = self._label_bytes.get(label, 0) + count * record_bytes
            self._bytes += count * record_bytes
        if self._bytes + self._segments.held_bytes > self._memory_bytes_max:
            self._store(self._segments.spill, list(self._records))
        elif full := [label for label in new if len(self._records[label]) >= HELD_RECORDS]:
            self._store(self._segments.hold, full)

    def finish(self) -> list[Segment]:
        """Write what is left and merge."""
        return self._store(self._segments.finish, list(self._records))

    def _store(self, write: Callable[[dict[int, list[Batch]]], T], labels: list[int]) -> T:
        records = {label: self._records.pop(label) for label in labels}
        self._bytes -= sum(self._label_bytes.pop(label, 0) for label in labels)
        try:
            return write(
                {label: [Batch(*columns(some), None)] for label, some in records.items() if some}
            )
        except BadRecord as error:
            raise self.blamed(error, chain.from_iterable(records.values())) from error

    def blamed(self, error: BadRecord, records: Iterable[tuple[Any, Any]]) -> BadRecord:
        """The error with the record that it is about, if that is one of these."""
        return blamed(error, self._source, records)


def blamed(error: BadRecord, source: str, records: Iterable[tuple[Any, Any]]) -> BadRecord:
    """The error with the record that it is about and who made it, if that is one of these."""
    for record in records:
        if error.part is not None and any(part is error.part for part in record):
            return BadRecord(f"{source}, {shown(record)}: {error}", error.part)
    return error
