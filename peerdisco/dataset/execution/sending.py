"""The output side of a dataset task: sending tables to the next stage or to the result."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import starmap
from typing import Any

import numpy as np
import pyarrow as pa
from msgspec.structs import replace

from peerdisco.dataflow.columns.columns import uncopied
from peerdisco.dataflow.columns.frames import NULLABLE
from peerdisco.dataflow.columns.selecting import take_rows
from peerdisco.dataflow.columns.tables import as_table
from peerdisco.dataset.execution.dividing import cut_tables
from peerdisco.dataset.execution.folders import Layout
from peerdisco.dataset.execution.keys import add_shuffle_keys, drop_null_keys
from peerdisco.dataset.execution.ranges import Ranger
from peerdisco.dataset.execution.row_counts import add_to_counter
from peerdisco.dataset.execution.session import Session
from peerdisco.dataset.execution.small_sides import (
    KeyFilter,
    contribute_small_side,
    has_runtime_filter,
    is_broadcast,
)
from peerdisco.dataset.execution.spool import Spools
from peerdisco.dataset.execution.transfers import write_behind
from peerdisco.dataset.execution.window_totals import publish_parts
from peerdisco.dataset.plan.dividing import Divide
from peerdisco.dataset.plan.exchanges import Exchange, LargeSide, Ranges, SmallSide
from peerdisco.dataset.plan.programs import Program
from peerdisco.dataset.plan.repartitioning import RoundRobin
from peerdisco.dataset.plan.totals import Totals
from peerdisco.dataset.tables.schemas import conformed, empty_table, unify_schemas, visible_schema
from peerdisco.functions.task import task_facts
from peerdisco.spec.reports.counters import DECODED_BYTES, ROWS_DIVIDED
from peerdisco.spec.running_task import RUNNING
from peerdisco.spec.shuffle.sides import Divisible

type Tables = Iterable[pa.Table]


class Sender:
    """Partitions and writes the output tables of one task.

    In the last stage, `finish` converts each table to its final form. In earlier stages, `finish`
    is None.
    """

    def __init__(
        self,
        program: Program,
        interface: Any,
        session: Session,
        spools: Spools,
        finish: Callable[[pa.Table], pa.Table] | None,
        layout: Layout | None = None,
    ) -> None:
        self._program = program
        self._interface = interface
        self._session = session
        self._finish = finish
        self._layout = layout
        self._spools = spools
        self.overlaps = layout is None and RUNNING.may_start_threads and interface.has_gpu
        """Whether a second thread moves the tables; see `transfers.py`."""
        self._rangers: dict[str, Ranger] = {}
        self._undivided: dict[Divide, int] = {}
        """The number of rows that wait for `divide`, by their exchange."""

    def send(self, step: Exchange, tables: Tables, without_rows: Callable[[], pa.Table]) -> None:
        """Send the rows that this task has computed to an exchange."""
        tables = filter(len, tables)
        # No empty table is needed: the large side triggers the join.
        if isinstance(step, SmallSide):
            keys = self._program.marked
            marked = [(key, kind) for join, key, kind in keys if join == step.limits.name]
            tasks = self._interface.stage_tasks
            self.carry(step, contribute_small_side(step, tables, marked, tasks))
            return
        if isinstance(step, Totals):
            empty = without_rows()
            carried = self._carry_each(step, tables)
            publish_parts(self._session.engine, step, empty.schema, carried)
            deque(carried, 0)  # DuckDB need not read any rows for a constant result.
        if isinstance(step, Ranges):
            tables = self._ranger(step).sample(tables)
        # Send an empty table, so that some task runs the following steps.
        if not self.carry(step, tables):
            self.carry(step, [without_rows()])

    def _ranger(self, step: Ranges) -> Ranger:
        ranger = Ranger(step, self._session.engine, self._interface.stage_tasks)
        return self._rangers.setdefault(step.name, ranger)

    def _carry_each(self, step: Exchange, tables: Tables) -> Iterator[pa.Table]:
        for table in tables:
            self.carry(step, [table])
            yield table

    def carry(self, step: Exchange, tables: Tables) -> bool:
        """Forward tables to the next stage, and return True if there was at least one table."""
        if isinstance(step, Divide) and step.arrival == self._program.number + 1:
            self._undivided.setdefault(step, 0)
            for table in tables:
                self._spools.add(step, table)
                self._undivided[step] += len(table)
            return True
        is_measured = isinstance(step, LargeSide) and step.measured < self._program.number
        is_partitioned = self._program.shuffles and step.arrival == self._program.number + 1
        if isinstance(step, LargeSide) and is_measured:
            if is_broadcast(step.limits):
                is_partitioned = False
            elif has_runtime_filter(step.limits):
                build = partial(KeyFilter, step, self._interface.buffer_bytes)
                tables = self._session.get_or_compute(step.name, build).apply(tables)
        pieces: Iterable[tuple[int | None, pa.Table]]
        if isinstance(step, Ranges) and is_partitioned:
            ranger = self._ranger(step)
            find = partial(ranger.compute_boundaries, self._interface.partitions)
            pieces = ranger.split(tables, self._session.get_or_compute(step.name, find))
        elif isinstance(step, RoundRobin) and is_partitioned:
            pieces = _deal_out(tables, step.tasks)
        else:
            label = self._label(step, is_partitioned)
            pieces = ((label, table) for table in tables)
        has_any = False

        def count_pieces() -> Iterator[tuple[Exchange, int | None, pa.Table]]:
            nonlocal has_any
            for label, table in pieces:
                has_any = True
                if self._program.shuffles:
                    add_to_counter(DECODED_BYTES, table.nbytes)
                yield step, label, table

        if self.overlaps:
            write_behind(self._write, count_pieces())
        else:
            deque(starmap(self._write, count_pieces()), 0)
        return has_any

    def divide(self) -> None:
        """Write the rows for parallel steps, now that their number is known.

        Each label becomes one task of the next stage.
        """
        first = 0
        for step, rows in self._undivided.items():
            sizes = step.list_task_sizes(rows, self._interface.stage_tasks)
            for number, table in cut_tables(self._spools.read(step), sizes):
                self._write(step, first + number, table)
            if not rows:
                self._write(step, first, empty_table(unify_schemas([])))
            add_to_counter(ROWS_DIVIDED, rows)
            first += len(sizes)

    def _label(self, step: Exchange, is_partitioned: bool) -> int | None:
        """Return the single partition that receives all rows, or None to partition rows by key."""
        is_partitioned |= step.keeps_order and self._program.shuffles
        if is_partitioned and (step.keys is not None or step.keeps_order):
            return None if step.keys else 0
        # Any task may take these rows.
        return task_facts().taskid % self._interface.partitions if self._program.shuffles else 0

    def _write(self, step: Exchange, label: int | None, table: pa.Table) -> None:
        if self._finish is not None:
            for part in self._in_folders(table):
                self._interface.output(0).add(uncopied(as_table(self._finish(part)), (), ""))
        elif label is not None:
            self._interface.output(label).add(uncopied(as_table(table), (), step.name, step.name))
        else:
            side = self._interface.sides.get(step.name)
            width = table.num_columns
            table, keys = add_shuffle_keys(table, step.keys)
            # Nested keys are replaced by their hashes, which cannot prove that a key repeats.
            if side and table.num_columns > width and side.divisible is not Divisible.ALL:
                side = replace(side, divisible=Divisible.NONE)
            table = drop_null_keys(table, keys) if step.drops_nulls else table
            columns = uncopied(as_table(table), keys, step.name, step.name)
            self._interface.side_output(side).add(columns)

    def _in_folders(self, table: pa.Table) -> Tables:
        """Split a table by partition folder, and yield one table for each folder.

        The task's output is switched to each folder before that folder's rows are yielded.
        """
        if self._layout is None:
            yield table
            return
        for folder, note, part in self._layout.parts(table):
            self._interface.enter(folder, note)
            yield part


def _deal_out(tables: Tables, count: int) -> Iterator[tuple[int, pa.Table]]:
    """Assign rows to `count` partitions round-robin.

    This separates neighbouring rows, which may all be slow to process.
    """
    turn = task_facts().taskid  # Otherwise the first partition would get a row from every task.
    for table in tables:
        if not len(table):
            yield 0, table
        for first in range(min(count, len(table))):
            yield (turn + first) % count, take_rows(table, np.arange(first, len(table), count))
        turn += len(table)


def as_result(table: pa.Table) -> pa.Table:
    """Remove the internal columns from a table before it is stored as a query result."""
    return conformed(table, visible_schema(table.schema))


def as_part(table: pa.Table) -> pa.Table:
    """Prepare a table to be written as a part file of the output.

    Integer columns are always marked as nullable. Otherwise, if only some parts contained nulls,
    their schemas would differ and all parts would have to be rewritten.
    """
    task_facts().exact_formats.add("csv")
    schema = pa.schema(
        field.with_metadata({NULLABLE: b""}) if pa.types.is_integer(field.type) else field
        for field in visible_schema(table.schema)
    )
    columns = map(_with_item_names, conformed(table, schema).columns, schema.types)
    return pa.Table.from_arrays(list(columns), schema=schema)


def _with_item_names(column: pa.ChunkedArray, data_type: pa.DataType) -> pa.ChunkedArray:
    """Rename the item fields of a column's list types to match `data_type`.

    With the names that DuckDB gives them, the output files would have different schemas.
    """
    if all(chunk.type.equals(data_type, check_metadata=True) for chunk in column.chunks):
        return column
    return pa.chunked_array([chunk.view(data_type) for chunk in column.chunks], data_type)
