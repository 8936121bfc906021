"""The map side for tables: each is cut by the partitions of its rows, and stored as it is.

Next: `hashing.py`, which says where a row goes, and `stored.py`.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any

from peerdisco.dataflow.collect import CHUNK_BYTES
from peerdisco.dataflow.columns.categories import KeyCategories, is_ordered
from peerdisco.dataflow.columns.columns import Columns, uncopied
from peerdisco.dataflow.columns.hashing import grouped, np, partitions_of
from peerdisco.dataflow.columns.ranges import key_table, table_labels
from peerdisco.dataflow.columns.stored import encoded
from peerdisco.dataflow.columns.tables import pa
from peerdisco.dataflow.errors import BadRecord, shown
from peerdisco.dataflow.record_stream import TABLES_MAGIC, Framed
from peerdisco.dataflow.segments import Segment, SegmentWriter
from peerdisco.spec.column_orders import ORDERS_MAX, order_of
from peerdisco.spec.limits import check_outputs

PART_BYTES = 1 << 17
"""Tables are buffered until each partition would get about this many bytes."""
GATHERED_BYTES_MAX = 64 << 20
"""The most bytes of tables that are buffered, however many partitions there are."""
TABLE_BYTES = 1 << 12
"""The memory overhead of a table."""
SHAPES_MAX = 32
"""The most table schemas per name that are sent, without rows, to every label."""

_Shape = tuple[Any, ...]


@dataclass(frozen=True, slots=True)
class RowTarget:
    """The labels to which the rows of a table go.

    Attributes:
        label: The label of all rows if there are fewer than 2 partitions.
        salt: A different salt redistributes the rows of one partition.
        bounds: The bounds of the partitions, if these are ranges of keys (`ranges.py`).
        is_sparse: Whether only `label` gets a table for which it has no rows, and not every one.
    """

    partitions: int = 0
    label: int = 0
    salt: int = 0
    bounds: Any = field(default=None, compare=False)
    is_sparse: bool = False

    def labels(self) -> Sequence[int]:
        return (
            range(self.partitions) if self.partitions > 1 and not self.is_sparse else (self.label,)
        )


class TableCollector:
    """The collector of tasks that yield Columns.

    Every label gets every table, even without rows, so that each reduce knows the columns, and
    gives them the same types and categories.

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
        self.orders: dict[str, int] = {}
        self.aim(target)

    def aim(self, target: RowTarget) -> None:
        """Set the target for the rows of the following tables. Raises OverLimit."""
        check_outputs(target.partitions)
        if self._gathered and target != self._target:
            self._cut()
        self._target: RowTarget = target
        self._gathered_max = min(
            GATHERED_BYTES_MAX, max(CHUNK_BYTES, PART_BYTES * target.partitions)
        )

    def add(self, pairs: Sequence[Any]) -> int:
        for one in pairs:
            if not isinstance(one, Columns):
                raise BadRecord(
                    f"a task yields either Columns or pairs; got {shown(one)} after Columns"
                )
            if self._target.partitions > 1 and not one.keys:
                raise BadRecord(
                    f"{one!r} needs the names of its key columns, as its rows go to "
                    f"{self._target.partitions} partitions: Columns(table, keys=[...])"
                )
            self._gather(self._widened(one))
        return CHUNK_BYTES

    def finish(self) -> list[Segment]:
        self._flush()
        return self._segments.finish(self._frames)

    def _flush(self) -> None:
        self._cut()
        for (target, name), empty in self._without_rows.items():
            # An empty table would add nothing to one with rows but types that pandas guessed.
            if (target, name) not in self._shapes:
                self.aim(target)
                self._announce(empty, ())

    def _widened(self, one: Columns) -> Columns:
        return _with(one, self._categories.widened(one.table)) if self._categories else one

    def _gather(self, one: Columns) -> None:
        if (shape := _shape(one)) != self._gathered_shape:
            self._cut()
            self._gathered_shape = shape
        table, size = one.table, one.table.nbytes
        if not table.num_rows:
            self._without_rows.setdefault((self._target, one.name), one)
        step = max(1, table.num_rows * self._gathered_max // max(1, size))
        for start in range(0, table.num_rows, step):
            piece = table if step >= table.num_rows else table.slice(start, step)
            piece_bytes = size if piece is table else piece.nbytes  # `nbytes` is slow
            self._gathered_bytes += max(TABLE_BYTES, piece_bytes)
            is_full = self._gathered_bytes >= self._gathered_max
            self._gathered.append(_with(one, piece if is_full else _compact(piece, piece_bytes)))
            if is_full:
                self._cut()

    def _cut(self) -> None:
        """Partition the buffered tables."""
        if not self._gathered:
            return
        first = self._gathered[0]
        table = pa.concat_tables([one.table for one in self._gathered]).combine_chunks()
        self._gathered, self._gathered_bytes = [], 0
        written = set()
        for label, part in self._parts(first.keys, table):
            self._keep(_with(first, part), [label])
            written.add(label)
        shapes = self._shapes.setdefault((self._target, first.name), [])
        if len(shapes) < SHAPES_MAX and (shape := _shape(first)) not in shapes:
            shapes.append(shape)
            if len(self.orders) < ORDERS_MAX:
                self.orders.setdefault(*order_of(first.name, first.keys, table.column_names))
            self._announce(_with(first, table.slice(0, 0)), written)

    def _announce(self, empty: Columns, written: Container[int]) -> None:
        """Send an empty table to each label that got no rows, so that it knows the columns."""
        self._keep(empty, (label for label in self._target.labels() if label not in written))

    def _parts(self, keys: Sequence[str], table: Any) -> Iterator[tuple[int, Any]]:
        """Split a table by label, keeping the order of its rows."""
        count = self._target.partitions
        if count < 2:
            yield self._target.label, table
            return
        if self._target.bounds is None:
            labels = partitions_of(table, keys, count, self._target.salt)
        else:
            labels = table_labels(self._target.bounds, key_table(table, keys))
        order, ends = grouped(labels, count)
        table = table.take(order)
        for label, (start, end) in enumerate(pairwise([0, *ends])):
            if start < end:
                yield label, table.slice(start, end - start)

    def _keep(self, part: Columns, labels: Iterable[int]) -> None:
        frame = encoded(part)
        for label in labels:
            self._frames.setdefault(label, []).append(frame)
            self._frames_bytes += len(frame.data)
            if self._frames_bytes > self._memory_bytes_max:
                self._segments.spill(self._frames)
                self._frames, self._frames_bytes = {}, 0


def _compact(table: Any, size: int) -> Any:
    """Copy rows into their own buffers, since a small slice may keep a large table alive."""
    if table.get_total_buffer_size() <= TABLE_BYTES + 2 * size:
        return table
    return table.take(np.arange(table.num_rows))


def _with(columns: Columns, table: Any) -> Columns:
    return uncopied(table, columns.keys, columns.name, columns.join)


def _shape(one: Columns) -> _Shape:
    """Return a value that is equal for tables that can be concatenated as they are."""
    schema = one.table.schema
    ordered = (one.table[each.name] for each in schema if is_ordered(each.type))
    categories = [column.chunk(0).dictionary for column in ordered if column.num_chunks]
    return one.name, one.join, one.keys, schema, [each.metadata for each in schema], categories
