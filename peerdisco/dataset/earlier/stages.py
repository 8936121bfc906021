"""Adapters that run the dataset stages of 0.4.0 clients on the current executor.

In 0.4.0, each broadcast and each sort ran as a separate job.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.columns.columns import Columns, uncopied
from peerdisco.dataflow.columns.tables import as_table
from peerdisco.dataset.earlier.csv import PARSERS
from peerdisco.dataset.execution.evaluation import Evaluation
from peerdisco.dataset.execution.inference import Bindings
from peerdisco.dataset.execution.sending import Sender, as_part
from peerdisco.dataset.execution.session import Session
from peerdisco.dataset.execution.spool import Spools, deserialize_table
from peerdisco.dataset.execution.tasks import SPOOL_FRACTION, DatasetTask
from peerdisco.dataset.plan.exchanges import Exchange, Result
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.programs import Operator, Program
from peerdisco.dataset.plan.python_steps import Settle
from peerdisco.dataset.plan.sql_steps import KEY, Step
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.tables.rows import unpickle_rows
from peerdisco.functions.findings import findings
from peerdisco.functions.task import values_with


@dataclass(frozen=True)
class Broadcast(Step):
    """A plan step that holds a table sent with the job, serialized as an Arrow IPC stream."""

    schema: pa.Schema
    data: bytes


@dataclass(frozen=True, eq=False)
class DatasetStage:
    """The task function of a dataset stage that a 0.4.0 client has submitted.

    Attributes:
        nodes: The stage's operators, including its incoming exchanges.
        outputs: The stage's outgoing exchanges, or the operator that produces the result.
        shuffled: The exchanges that end in the next stage if it is a shuffle, otherwise None.
    """

    graph: Sequence[Operator]
    nodes: Sequence[Operator]
    inputs: Mapping[str, Operator]
    outputs: Sequence[Operator]
    shuffled: Sequence[Operator] | None
    is_written: bool
    session: Callable[[int, int], Session]

    def __call__(self, interface: Any, _state: None, _label: int, records: Any) -> None:
        session = self.session(interface.memory_bytes, interface.grown_bytes)
        program = self._program()
        finish = as_part if self.is_written else lambda table: table
        is_last = isinstance(program.operators[-1].step, Result)
        with closing(Spools(int(interface.buffer_bytes * SPOOL_FRACTION))) as spools:
            sender = Sender(program, interface, session, spools, finish if is_last else None)
            bindings = Bindings(session.engine, program.graph, values_with, findings)
            task = DatasetTask(program, records, sender, spools, session, bindings)
            task.run(0, (0, 1), partial(_WithTables, bindings, session))

    def _program(self) -> Program:
        converted: dict[Operator, Operator] = {}
        for node in self.graph:
            step = node.step
            if isinstance(step, Exchange) and node not in self.nodes:
                step = replace(step, arrival=1 if node in (self.shuffled or ()) else 2)
            converted[node] = replace(
                node, step=step, inputs=tuple(converted[child] for child in node.inputs)
            )
        operators = [converted[node] for node in self.nodes if not isinstance(node.step, Exchange)]
        for node in map(converted.__getitem__, self.outputs):
            is_sent = isinstance(node.step, Exchange)
            operators.append(node if is_sent else Operator(Result("result", None), (node,)))
        inputs = {name: converted[node] for name, node in self.inputs.items()}
        return Program(
            0, list(converted.values()), inputs, operators, (), self.shuffled is not None
        )


class _WithTables(Evaluation):
    def _broadcast(self, node: Operator) -> pa.Table | None:
        step = node.step
        if not isinstance(step, Broadcast):
            return None
        return self._session.get_or_compute(str(id(step)), partial(deserialize_table, step.data))


def _objects(entries: Iterator[pa.RecordBatch]) -> Iterator[Any]:
    return unpickle_rows(decoding.tables(entries))


def _by_sort_key(batch: pa.RecordBatch, _params: object) -> Iterator[Columns]:
    yield uncopied(as_table(batch), [KEY], "")


def _without_sort_key(records: Any, _params: object) -> Iterator[Columns]:
    for part in records.tables():
        yield uncopied(as_part(part.table.drop_columns(KEY)), (), "")


CHANGED: Mapping[str, object] = {
    "Broadcast": Broadcast,
    "DatasetStage": DatasetStage,
    "Exchange": Exchange,
    "Join": Join,
    "Node": Operator,
    "Write": Settle,
    "objects": _objects,
    "by_sort_key": _by_sort_key,
    "without_sort_key": _without_sort_key,
    **PARSERS,
}
"""Replacements for the 0.4.0 classes and functions that have changed, keyed by old name."""
