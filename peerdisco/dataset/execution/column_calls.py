"""Execution of a function that computes one column, while the other columns stay in Arrow."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.collect import columns
from peerdisco.dataflow.columns.selecting import take_rows
from peerdisco.dataflow.snapshot_records import take_chunk
from peerdisco.dataflow.values.models import without_models
from peerdisco.dataflow.values.tensors import copy_for_table
from peerdisco.dataset.execution.row_places import RowPlaces
from peerdisco.dataset.execution.watching import Watch
from peerdisco.dataset.plan.programs import Operator
from peerdisco.dataset.plan.python_steps import ColumnFunction, Read, Reject, convert_valid_rows
from peerdisco.dataset.sql.engine import batch_rows
from peerdisco.dataset.tables.rows import (
    OBJECTS_MAX,
    Chunk,
    chunk_to_table,
    column_values,
    convert_to_schema,
)
from peerdisco.dataset.tables.schemas import narrow_schema
from peerdisco.errors import BadQuery
from peerdisco.program.per_process import resolve_per_process

type Arguments = tuple[Any, ...]


class ColumnCalls:
    """Applies a `ColumnFunction` within one task.

    Args:
        schema: The columns of the tables that the step receives.
        reject: Reports a row for which the function has failed.
    """

    def __init__(
        self, node: Operator, schema: pa.Schema, watch: Watch, places: RowPlaces, reject: Reject
    ) -> None:
        assert isinstance(node.step, ColumnFunction)
        self._node = node
        self._step = node.step
        self._schema = schema
        self._watch = watch
        self._places = places
        self._reject = reject
        self._first_row = 0
        """The number by which `RowPlaces` knows the first row of the current table."""

    def apply(self, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
        """Yield the tables with the new column, and without the rows that are bad records."""
        pending: deque[pa.Table] = deque()

        def read(table: pa.Table) -> Iterator[Arguments]:
            pending.append(table)
            parts = (table.slice(start, OBJECTS_MAX) for start in range(0, len(table), OBJECTS_MAX))
            return chain.from_iterable(map(self._list_arguments, parts))

        self._places.reading_ahead.add(self._node)
        rows: Iterator[Arguments] = chain.from_iterable(map(read, filter(len, tables)))
        if not self._places.is_parallel:
            rows = self._watch.count_rows(rows)
        count = 1  # Start small, so `take` can stop early.
        for first in rows:
            table = pending.popleft()
            results = self._call_each(table, chain([first], islice(rows, len(table) - 1)))
            while chunk := take_chunk(results, count, copy_for_table):
                extended = self._extend(table, *columns(chunk))
                yield extended
                count = min(2 * count, batch_rows(extended), OBJECTS_MAX)
            if not isinstance(self._node.inputs[0].step, Read):  # A source numbers each table anew.
                self._first_row += len(table)

    def _list_arguments(self, table: pa.Table) -> Iterator[Arguments]:
        names = self._step.find_inputs(table.schema)
        return zip(*(column_values(table, name) for name in names), strict=True)

    def _call_each(self, table: pa.Table, rows: Iterable[Arguments]) -> Iterator[tuple[int, Any]]:
        """Yield the index and the result of each row for which the function succeeds."""
        function: Callable[..., Any] = resolve_per_process(self._watch.wrap())
        is_watched = self._places.is_parallel
        for index, arguments in enumerate(rows):
            try:
                if is_watched:
                    self._places.row = self._first_row + index
                yield index, function(*arguments)
            except Exception as error:
                self._reject_row(error, table, index)

    def _reject_row(self, error: Exception, table: pa.Table, index: int) -> None:
        self._places.row = self._first_row + index
        self._reject(error, table.select(self._step.find_inputs(table.schema)).slice(index, 1))

    def _extend(self, table: pa.Table, indexes: Iterable[int], values: Iterable[Any]) -> pa.Table:
        """Return the rows of `table` with the given indexes, and their values as the new column."""
        kept = list(indexes)
        misfits = set()

        def reject(error: Exception, _value: Any, position: int) -> None:
            self._reject_row(error, table, kept[position])
            misfits.add(position)

        column = self._convert(without_models(list(values)), reject)
        if misfits:
            kept = [index for position, index in enumerate(kept) if position not in misfits]
        is_range = bool(kept) and kept[-1] - kept[0] + 1 == len(kept)
        rows = (
            table.slice(kept[0], len(kept))
            if is_range
            else take_rows(table, pa.array(kept, "int64"))
        )
        schema = narrow_schema(self._step.extend(rows.schema, column.type), self._node.wanted)
        by_name = dict(zip(rows.column_names, rows.columns, strict=True)) | {
            self._step.name: column
        }
        arrays = [by_name.get(name, pa.nulls(len(rows))) for name in schema.names]
        return pa.Table.from_arrays(arrays, schema=schema)

    def _convert(self, values: list[Any], reject: Callable[[Exception, Any, int], None]) -> Any:
        name = self._step.name
        schema = None if self._step.type is None else pa.schema({name: self._step.type})

        def convert(some: list[Any]) -> pa.Table:
            chunk = Chunk({name: some}, len(some))
            try:
                if schema is None:
                    return chunk_to_table(chunk, self._schema)
                return convert_to_schema(chunk, None, schema)
            except BadQuery as error:
                raise BadQuery(str(error).replace("in schema=", "in type=")) from None

        if schema is None:
            return convert(values)[name]
        return convert_valid_rows(values, convert, schema, reject)[name]
