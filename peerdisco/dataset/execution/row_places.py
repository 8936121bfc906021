"""Finds the file and the line from which a task's current row has come, for errors.

A place is exact while rows pass through row functions one by one. After a step that reads ahead,
such as SQL, only the file is known, and only if the task has a single file.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import count
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.texts.decoding import origin_of
from peerdisco.dataset.execution.dividing import ArrivedPlaces, add_places, add_places_in_file
from peerdisco.dataset.execution.source_files import SourceFiles
from peerdisco.dataset.plan.dividing import Divide
from peerdisco.dataset.plan.programs import Operator
from peerdisco.dataset.plan.python_steps import BatchFunction, ColumnFunction, Read, RowFunction
from peerdisco.dataset.plan.stages.parallel import get_parallel
from peerdisco.dataset.tables.rows import iter_rows
from peerdisco.functions.bad_records import are_allowed
from peerdisco.functions.task import task_facts
from peerdisco.worker.inputs.position import Place
from peerdisco.worker.inputs.reduce_input import ReduceInput


class RowPlaces:
    """Follows the rows of one task. `readers` counts the operators that read each operator.

    Attributes:
        row: The index of the current row within the source's current table, or among all rows that
            have arrived for a parallel step.
        is_parallel: Whether the task runs a parallel step, or sends rows to one.
        reading_ahead: The functions that pass on whole tables instead of single rows.
    """

    def __init__(
        self,
        running: Sequence[Operator],
        sent: Sequence[Operator],
        readers: Mapping[Operator, int],
        files: SourceFiles,
        records: ReduceInput,
    ) -> None:
        inputs = task_facts().inputs
        divided = [node.inputs[0] for node in sent if isinstance(node.step, Divide)]
        self.row = 0
        self.is_parallel = bool(divided) or any(map(get_parallel, running))
        self.reading_ahead: set[Operator] = set()
        self.arrived = ArrivedPlaces()
        self._readers = readers
        self._records = records
        self._only_input = inputs[0] if files.name and len(inputs) == 1 else ""
        self._arrivals = count()
        self._recorded: dict[Operator, list[Place]] = {
            node: [] for node in divided if readers[node] == 1
        }

    def describe_input(self) -> str:
        """Name what the task reads, for a message about a row whose exact place is unknown."""
        return self._only_input or self.arrived.only_file or "the steps before it"

    def converter(self, node: Operator) -> Callable[[pa.Table], Iterator[Any]]:
        """Return the function that converts an operator's tables to rows, and follows the rows."""
        if isinstance(node.step, Divide):
            return lambda table: self.number(iter_rows(table))
        return self._iterate_source if isinstance(node.step, Read) else iter_rows

    def _iterate_source(self, table: pa.Table) -> Iterator[Any]:
        for self.row, row in enumerate(iter_rows(table)):
            yield row

    def number(self, rows: Iterable[Any]) -> Iterator[Any]:
        """Follow rows that have arrived for a parallel step."""
        for row in rows:
            self.row = next(self._arrivals)
            yield row

    def begin_batch(self, node: Operator, first: int) -> None:
        """Note the index of the first row that a batch function is about to receive."""
        if isinstance(node.inputs[0].step, Divide):
            self.row = first

    def of_input(self, node: Operator) -> Place:
        """Return the place of the row that an operator is processing."""
        origin = self._find_origin(node)
        if origin is None:
            return self._of_task() if self.is_parallel else self._records.place_at(None)
        if isinstance(origin.step, Divide):
            return self._records.source_files.pinned or self.arrived.locate(self.row)
        return self._records.place_at(self.row)

    def of_output(self, node: Operator) -> Place:
        """Return the place of the row that an operator has just produced."""
        return self.of_input(node) if self._readers[node] == 1 else self._of_task()

    def _of_task(self) -> Place:
        return Place(origin_of(self._only_input)[0] or self.arrived.only_file)

    def _find_origin(self, node: Operator) -> Operator | None:
        """Return the source or the division whose current row an operator is processing."""
        if isinstance(node.step, BatchFunction) and isinstance(node.inputs[0].step, Divide):
            return node.inputs[0]
        while (
            isinstance(node.step, RowFunction | ColumnFunction)
            and self._readers[node.inputs[0]] == 1
        ):
            node = node.inputs[0]
            if node in self.reading_ahead:
                return None
        step = node.step
        is_source = isinstance(step, Read) and (step.gives_rows or not step.draws)
        return node if is_source or isinstance(step, Divide) else None

    @contextmanager
    def blaming(self, node: Operator) -> Iterator[None]:
        """Make reports name an operator's current row. After an error, that row stays named."""
        outer = self._records.source_files.pinned
        if self.is_parallel:
            self._records.pin(outer or self.of_input(node))
        self._records.point_at(self.row if self._find_origin(node) else None)
        yield
        self._records.point_at(None)
        self._records.pin(outer)

    def record(self, node: Operator, rows: Iterable[Any]) -> Iterable[Any]:
        """Keep the places of the rows that an operator converts to tables for a parallel step."""

        def keep_place(row: Any) -> Any:
            self._recorded[node].append(self.of_output(node.inputs[0]))
            return row

        return map(keep_place, rows) if node in self._recorded else rows

    def add_to_tables(self, node: Operator, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
        """Append places to the tables that an operator sends to a parallel step."""
        step = node.step
        has_all_rows = isinstance(step, Read) and not (
            step.draws or (step.declared and are_allowed())
        )
        recorded = self._recorded.get(node, [])
        for table in filter(len, tables):
            if has_all_rows and self._readers[node] == 1:
                yield add_places_in_file(table, self._records.place_at)
            elif len(recorded) == len(table):
                yield add_places(table, recorded)
            else:
                yield add_places_in_file(table, lambda _: self._of_task())
            recorded.clear()
