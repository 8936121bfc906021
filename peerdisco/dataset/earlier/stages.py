"""The stages of 0.4.0 as programs of today. Their broadcasts and sorts were jobs of their own."""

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
from peerdisco.dataset.execution.sending import Sender, as_part
from peerdisco.dataset.execution.session import Session
from peerdisco.dataset.execution.spool import Spools, deserialized
from peerdisco.dataset.execution.tasks import HELD_SHARE, DatasetTask
from peerdisco.dataset.plan.exchanges import Exchange, Result
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.programs import Operator, Program
from peerdisco.dataset.plan.python_steps import Settle
from peerdisco.dataset.plan.sql_steps import KEY, Step
from peerdisco.dataset.sources import decoding
from peerdisco.dataset.tables.rows import unpickled


@dataclass(frozen=True)
class Broadcast(Step):
    """A table that is sent with the job, as a stream of Arrow."""

    schema: pa.Schema
    data: bytes


@dataclass(frozen=True, eq=False)
class DatasetStage:
    """The `process` of a stage.

    Attributes:
        nodes: Its own nodes, with the exchanges that end here.
        outputs: The exchanges that begin here, or the node of the result.
        shuffled: If a shuffle follows, the exchanges that end there; else None.
    """

    graph: Sequence[Operator]
    nodes: Sequence[Operator]
    inputs: Mapping[str, Operator]
    outputs: Sequence[Operator]
    shuffled: Sequence[Operator] | None
    is_written: bool
    session: Callable[[int], Session]

    def __call__(self, interface: Any, _state: None, _label: int, records: Any) -> None:
        session, program = self.session(interface.memory_bytes), self._program()
        finish = as_part if self.is_written else lambda table: table
        is_last = isinstance(program.operators[-1].step, Result)
        sender = Sender(program, interface, session, finish if is_last else None)
        with closing(Spools(int(interface.buffer_bytes * HELD_SHARE))) as spools:
            task = DatasetTask(program, records, sender, spools)
            task.run((0, 1), partial(_WithTables, program.graph, session))

    def _program(self) -> Program:
        made: dict[Operator, Operator] = {}
        for node in self.graph:
            step = node.step
            if isinstance(step, Exchange) and node not in self.nodes:
                step = replace(step, arrival=1 if node in (self.shuffled or ()) else 2)
            made[node] = replace(node, step=step, inputs=tuple(made[one] for one in node.inputs))
        operators = [made[node] for node in self.nodes if not isinstance(node.step, Exchange)]
        for node in map(made.__getitem__, self.outputs):
            is_sent = isinstance(node.step, Exchange)
            operators.append(node if is_sent else Operator(Result("result", None), (node,)))
        inputs = {name: made[node] for name, node in self.inputs.items()}
        return Program(0, list(made.values()), inputs, operators, (), self.shuffled is not None)


class _WithTables(Evaluation):
    def _broadcast(self, node: Operator) -> pa.Table | None:
        if not isinstance(step := node.step, Broadcast):
            return None
        return self._session.of_contributions(str(id(step)), partial(deserialized, step.data))


def _objects(entries: Iterator[pa.RecordBatch]) -> Iterator[Any]:
    return unpickled(decoding.tables(entries))


def _by_sort_key(batch: pa.RecordBatch, _params: object) -> Iterator[Columns]:
    yield uncopied(as_table(batch), [KEY], "")


def _without_sort_key(records: Any, _params: object) -> Iterator[Columns]:
    for one in records.tables():
        yield uncopied(as_part(one.table.drop_columns(KEY)), (), "")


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
"""What the names in packs stand for, unless they have only moved."""
