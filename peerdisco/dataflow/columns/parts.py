"""Splits the input of a reduce task into parts, keeping rows with equal keys together.

Parts are much smaller than the memory limit requires, because grouping and joining are about twice
as fast if the hash tables fit in the CPU cache. Parts are encoded only if they are spilled.
"""

from collections.abc import Iterable, Iterator

from peerdisco.dataflow.columns.collect import TABLE_BYTES, RowTarget, TableCollector
from peerdisco.dataflow.columns.columns import Columns
from peerdisco.dataflow.columns.stored import encode_table
from peerdisco.dataflow.record_stream import Framed
from peerdisco.dataflow.segments import Segment, SegmentWriter

STORED_BYTES = 4 << 20
"""The target size of a part, in stored bytes."""
PARTS_MAX = 128
"""Parts get larger rather than exceed this number, unless memory needs more of them."""
HELD_SHARE = 3 / 4
"""The share of the memory for rows that wait; the rest is for the work on a part."""


class PartCollector(TableCollector):
    """Splits a reduce task's tables into at least `needed` parts.

    `stored_bytes` is the total stored size of the tables. Large inputs are split into more parts.
    """

    def __init__(
        self, segments: SegmentWriter, memory_bytes_max: int, stored_bytes: int, needed: int
    ) -> None:
        count = max(needed, min(PARTS_MAX, stored_bytes // STORED_BYTES))
        super().__init__(segments, memory_bytes_max, RowTarget(count, salt=1))
        self._held: dict[int, list[Columns]] = {}
        self._held_bytes = 0

    def parts(self) -> Iterator[list[Columns] | Segment]:
        """Yield each non-empty part, as a list of tables or as a segment on disk.

        If all parts are empty, one empty part is yielded.
        """
        self._flush()
        if self._segments.spills:
            stored = self._segments.finish(self._encoded())
            yield from [segment for segment in stored if segment.records] or stored[:1]
        else:
            held = [self._held[label] for label in sorted(self._held)]
            yield from [tables for tables in held if any(tables)] or held[:1]

    def _keep(self, part: Columns, labels: Iterable[int]) -> None:
        for label in labels:
            self._held.setdefault(label, []).append(part)
        self._held_bytes += TABLE_BYTES + part.table.nbytes
        if self._held_bytes > self._memory_bytes_max * HELD_SHARE:
            self._segments.spill(self._encoded())

    def _encoded(self) -> dict[int, Iterator[Framed]]:
        """Remove the buffered tables, and return iterators that encode them on demand."""
        held = self._held
        self._held = {}
        self._held_bytes = 0
        return {label: map(encode_table, tables) for label, tables in held.items()}
