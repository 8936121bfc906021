"""The map side for tables: splits each table by the partitions of its rows, and stores the parts.

`hashing.py` assigns rows to partitions, and `stored.py` encodes the parts.
"""

from collections.abc import Container, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

import numpy as np
import pyarrow as pa

from peerdisco.dataflow.collect import CHUNK_BYTES
from peerdisco.dataflow.columns.categories import KeyCategories, is_ordered
from peerdisco.dataflow.columns.columns import Columns, uncopied
from peerdisco.dataflow.columns.hashing import group_rows, partitions_of
from peerdisco.dataflow.columns.pieces import PieceCutter, spread_null_keys
from peerdisco.dataflow.columns.ranges import key_table, table_labels
from peerdisco.dataflow.columns.selecting import take_rows
from peerdisco.dataflow.columns.stored import encode_table
from peerdisco.dataflow.errors import BadRecord, shown
from peerdisco.dataflow.record_stream import TABLES_MAGIC, Framed
from peerdisco.dataflow.segments import Segment, SegmentWriter
from peerdisco.spec.limits import check_outputs
from peerdisco.spec.shuffle.sides import Side
from peerdisco.spec.writing.column_orders import ORDERS_MAX, order_of

PART_BYTES = 1 << 17
"""Tables are buffered until each partition would get about this many bytes."""
GATHERED_BYTES_MAX = 64 << 20
"""The most bytes of tables that are buffered, however many partitions there are."""
TABLE_BYTES = 1 << 12
"""The memory overhead of a table."""
SHAPES_MAX = 32
"""The most table schemas per name that are sent, without rows, to every label."""

type _Shape = tuple[Any, ...]


@dataclass(frozen=True, slots=True)
class RowTarget:
    """Describes how the rows of a table are assigned to partition labels.

    Attributes:
        label: The label of all rows if there are fewer than 2 partitions.
        salt: A different salt redistributes the rows of one partition.
        bounds: The bounds of the partitions, if these are ranges of keys (`ranges.py`).
        is_sparse: Whether only `label` receives an empty table with the schema, not all labels.
        side: The input of a join to which the rows belong, if any.
    """

    partitions: int = 0
    label: int = 0
    salt: int = 0
    bounds: Any = field(default=None, compare=False)
    is_sparse: bool = False
    side: Side | None = None

    def labels(self) -> Sequence[int]:
        return (
            range(self.partitions) if self.partitions > 1 and not self.is_sparse else (self.label,)
        )


class TableCollector:
    """Collects and partitions the tables that a task yields as `Columns`.

    Every label receives each table's schema, even if it receives no rows, so that all reduce tasks
    see the same columns, types and categories.

    Attributes:
        orders: The first order of the columns of each table, as in `column_orders.py`.
    """

    def __init__(
        self,
        segments: SegmentWriter,
        memory_bytes_max: int,
        target: RowTarget,
        categories: KeyCategories | None = None,
    ) -> None:
        self._segments = segments
        segments.magic = TABLES_MAGIC
        self._memory_bytes_max = memory_bytes_max
        self._categories = categories
        self._gathered: list[Columns] = []
        self._gathered_bytes = 0
        self._gathered_shape: _Shape = ()
        self._frames: dict[int, list[Framed]] = {}
        self._frames_bytes = 0
        self._shapes: dict[tuple[RowTarget, str], list[_Shape]] = {}
        self._without_rows: dict[tuple[RowTarget, str], Columns] = {}
        self._cutter = PieceCutter()
        self.orders: dict[str, int] = {}
        self.aim(target)

    def aim(self, target: RowTarget) -> None:
        """Set how the rows of the following tables are partitioned.

        Raises OverLimit if there are too many partitions.
        """
        check_outputs(target.partitions)
        if self._gathered and target != self._target:
            self._partition_buffer()
        self._target: RowTarget = target
        self._gathered_max = min(
            GATHERED_BYTES_MAX, max(CHUNK_BYTES, PART_BYTES * target.partitions)
        )

    def add(self, pairs: Sequence[Any]) -> int:
        for columns in pairs:
            if not isinstance(columns, Columns):
                raise BadRecord(
                    f"a task must yield either Columns or pairs, not both; got {shown(columns)} "
                    "after Columns"
                )
            if self._target.partitions > 1 and not columns.keys:
                raise BadRecord(
                    f"{columns!r} needs the names of its key columns, as its rows go to "
                    f"{self._target.partitions} partitions: Columns(table, keys=[...])"
                )
            self._gather(self._restore_categories(columns))
        return CHUNK_BYTES

    def finish(self) -> list[Segment]:
        self._flush()
        return self._segments.finish(self._frames)

    def _flush(self) -> None:
        self._partition_buffer()
        for (target, name), empty in self._without_rows.items():
            # An empty table would add nothing to one with rows but types that pandas guessed.
            if (target, name) not in self._shapes:
                self.aim(target)
                self._announce(empty, ())

    def _restore_categories(self, columns: Columns) -> Columns:
        return (
            _with_table(columns, self._categories.widened(columns.table))
            if self._categories
            else columns
        )

    def _gather(self, columns: Columns) -> None:
        if (shape := _shape(columns)) != self._gathered_shape:
            self._partition_buffer()
            self._gathered_shape = shape
        table = columns.table
        size = columns.table.nbytes
        if not table.num_rows:
            self._without_rows.setdefault((self._target, columns.name), columns)
        step = max(1, table.num_rows * self._gathered_max // max(1, size))
        for start in range(0, table.num_rows, step):
            piece = table if step >= table.num_rows else table.slice(start, step)
            piece_bytes = size if piece is table else piece.nbytes  # `nbytes` is slow
            self._gathered_bytes += max(TABLE_BYTES, piece_bytes)
            is_full = self._gathered_bytes >= self._gathered_max
            self._gathered.append(
                _with_table(columns, piece if is_full else _compact(piece, piece_bytes))
            )
            if is_full:
                self._partition_buffer()

    def _partition_buffer(self) -> None:
        """Partition the buffered tables."""
        if not self._gathered:
            return
        first = self._gathered[0]
        table = pa.concat_tables([columns.table for columns in self._gathered]).combine_chunks()
        parts = self._parts(first.keys, table)
        if (side := self._target.side) and side.label:
            mean_rows = len(table) / self._target.partitions
            row_bytes = self._gathered_bytes // len(table)
            parts = self._cutter.cut(side, first.keys, list(parts), mean_rows, row_bytes)
        self._gathered = []
        self._gathered_bytes = 0
        written = set()
        for label, part in parts:
            self._keep(_with_table(first, part), [label])
            written.add(label)
        shapes = self._shapes.setdefault((self._target, first.name), [])
        if len(shapes) < SHAPES_MAX and (shape := _shape(first)) not in shapes:
            shapes.append(shape)
            if len(self.orders) < ORDERS_MAX:
                self.orders.setdefault(*order_of(first.name, first.keys, table.column_names))
            self._announce(_with_table(first, table.slice(0, 0)), written)

    def _announce(self, empty: Columns, written: Container[int]) -> None:
        """Send an empty table to each partition without rows, to tell it the columns."""
        self._keep(empty, (label for label in self._target.labels() if label not in written))

    def _parts(self, keys: Sequence[str], table: pa.Table) -> Iterator[tuple[int, Any]]:
        """Split a table by partition, keeping the order of its rows."""
        count = self._target.partitions
        if count < 2:
            yield self._target.label, table
            return
        if self._target.bounds is None:
            labels = partitions_of(table, keys, count, self._target.salt)
        else:
            labels = table_labels(self._target.bounds, key_table(table, keys))
        if self._target.side and self._target.side.spreads_nulls:
            spread_null_keys(labels, table, keys, count)
        order, ends = group_rows(labels, count)
        table = take_rows(table, order)
        for label, (start, end) in enumerate(pairwise([0, *ends])):
            if start < end:
                yield label, table.slice(start, end - start)

    def _keep(self, part: Columns, labels: Iterable[int]) -> None:
        frame = encode_table(part)
        for label in labels:
            self._frames.setdefault(label, []).append(frame)
            self._frames_bytes += len(frame.data)
            if self._frames_bytes > self._memory_bytes_max:
                self._segments.spill(self._frames)
                self._frames = {}
                self._frames_bytes = 0


def _compact(table: pa.Table, size: int) -> pa.Table:
    """Copy rows into their own buffers, since a small slice may keep a large table alive."""
    if table.get_total_buffer_size() <= TABLE_BYTES + 2 * size:
        return table
    return take_rows(table, np.arange(table.num_rows))


def _with_table(columns: Columns, table: pa.Table) -> Columns:
    return uncopied(table, columns.keys, columns.name, columns.join)


def _shape(columns: Columns) -> _Shape:
    """Return a value that is equal for tables that can be concatenated as they are."""
    schema = columns.table.schema
    ordered = (
        columns.table[column_field.name] for column_field in schema if is_ordered(column_field.type)
    )
    categories = [column.chunk(0).dictionary for column in ordered if column.num_chunks]
    return (
        columns.name,
        columns.join,
        columns.keys,
        schema,
        [column_field.metadata for column_field in schema],
        categories,
    )
