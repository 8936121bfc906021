"""`Sender`: writes the tables of exchanges to a task's labels, and the result to its output."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.columns.columns import uncopied
from peerdisco.dataflow.columns.frames import NULLABLE
from peerdisco.dataflow.columns.tables import as_table
from peerdisco.dataset.execution import ranges
from peerdisco.dataset.execution.folders import Layout
from peerdisco.dataset.execution.keys import keyed, without_null_keys
from peerdisco.dataset.execution.session import Session
from peerdisco.dataset.execution.small_sides import KeyFilter, contributing, is_broadcast, thins
from peerdisco.dataset.plan.exchanges import Exchange, LargeSide, Ranges, SmallSide
from peerdisco.dataset.plan.programs import Program
from peerdisco.dataset.tables.schemas import conformed, visible
from peerdisco.functions.task import Task

Tables = Iterable[pa.Table]


class Sender:
    """The outputs of one task; `finish` makes a result of a table, and is None before the end."""

    def __init__(
        self,
        program: Program,
        interface: Any,
        session: Session,
        finish: Callable[[pa.Table], pa.Table] | None,
        layout: Layout | None = None,
    ) -> None:
        self._program, self._interface, self._session = program, interface, session
        self._finish, self._layout = finish, layout

    def send(self, step: Exchange, tables: Tables, without_rows: Callable[[], pa.Table]) -> None:
        """Send the rows that this task has made for an exchange."""
        tables = filter(len, tables)
        if isinstance(step, SmallSide):  # the large side has the join run
            self.carry(step, contributing(step, tables))
            return
        if isinstance(step, Ranges):
            tables = ranges.sampling(step, tables)
        if not self.carry(step, tables):  # so that some task runs the steps after it
            self.carry(step, [without_rows()])

    def carry(self, step: Exchange, tables: Tables) -> bool:
        """Pass tables on to the next stage; return whether there were any."""
        is_measured = isinstance(step, LargeSide) and step.measured < self._program.number
        is_partitioned = self._program.shuffles and step.arrival == self._program.number + 1
        if isinstance(step, LargeSide) and is_measured:
            if is_broadcast(step.limits):
                is_partitioned = False
            elif thins(step.limits):
                keys = self._session.of_contributions(step.name, partial(KeyFilter, step))
                tables = keys.thinned(tables)
        pieces: Iterable[tuple[int | None, pa.Table]]
        if isinstance(step, Ranges) and is_partitioned:
            find = partial(ranges.bounds_of, step, self._interface.partitions)
            pieces = ranges.cut(tables, self._session.of_contributions(step.name, find))
        else:
            label = self._label(step, is_partitioned)
            pieces = ((label, table) for table in tables)
        has_any = False
        for label, table in pieces:
            self._write(step, label, table)
            has_any = True
        return has_any

    def _label(self, step: Exchange, is_partitioned: bool) -> int | None:
        """The label of all rows; None if their keys choose it."""
        is_partitioned |= step.keeps_order and self._program.shuffles
        if is_partitioned and (step.keys is not None or step.keeps_order):
            return None if step.keys else 0
        assert Task.unasked is not None
        # Any task may take these rows.
        return Task.unasked.taskid % self._interface.partitions if self._program.shuffles else 0

    def _write(self, step: Exchange, label: int | None, table: pa.Table) -> None:
        if self._finish is not None:
            for part in self._in_folders(table):
                self._interface.output(0).add(uncopied(as_table(self._finish(part)), (), ""))
        elif label is not None:
            self._interface.output(label).add(uncopied(as_table(table), (), step.name, step.name))
        else:
            table, keys = keyed(table, step.keys)
            table = without_null_keys(table, keys) if step.drops_nulls else table
            columns = uncopied(as_table(table), keys, step.name, step.name)
            self._interface.partitioned_output(sparse=True).add(columns)

    def _in_folders(self, table: pa.Table) -> Tables:
        """Yield the rows for each folder of the output, having entered that."""
        if self._layout is None:
            yield table
            return
        for folder, note, part in self._layout.parts(table):
            self._interface.enter(folder, note)
            yield part


def as_result(table: pa.Table) -> pa.Table:
    """The table that all readers of a query's result get."""
    return conformed(table, visible(table.schema))


def as_part(table: pa.Table) -> pa.Table:
    """The table for a part of an output.

    Integers are marked as nullable in all parts: if only some had nulls, all were rewritten.
    """
    assert Task.unasked is not None
    Task.unasked.exact_formats.add("csv")
    schema = pa.schema(
        one.with_metadata({NULLABLE: b""}) if pa.types.is_integer(one.type) else one
        for one in visible(table.schema)
    )
    return pa.Table.from_arrays(conformed(table, schema).columns, schema=schema)
