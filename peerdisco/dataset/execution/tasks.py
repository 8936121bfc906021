"""`Process`: the function of a query's stages. It finds out what its task has to do.

A task reads one input of a source, or tables of exchanges. Those that end later it carries on. From
the others and from a source it runs every operator that their rows reach, up to the next exchanges.
Next: `evaluation.py`, which computes the rows, and `sending.py`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.columns.columns import uncopied
from peerdisco.dataflow.heavy_keys import HeavyKeys
from peerdisco.dataset.execution.evaluation import Evaluation
from peerdisco.dataset.execution.folders import Layout
from peerdisco.dataset.execution.sending import Sender, as_part, as_result
from peerdisco.dataset.execution.session import Session
from peerdisco.dataset.execution.small_sides import contributed_tables, is_broadcast
from peerdisco.dataset.execution.spool import Spools
from peerdisco.dataset.plan.exchanges import Exchange, LargeSide, Sharing, SmallSide
from peerdisco.dataset.plan.programs import NO_ROWS, Operator, Program
from peerdisco.dataset.plan.python_steps import Function, Read
from peerdisco.dataset.plan.sql_steps import EVERY, shown_keys
from peerdisco.dataset.tables.schemas import lowered
from peerdisco.errors import BadQuery
from peerdisco.functions.findings import findings, report_finding
from peerdisco.functions.task import Task

HELD_SHARE = 1 / 2
"""The share of the spools in what a task may buffer."""


@dataclass(frozen=True, eq=False)
class Process:
    """One stage of a query; the result of the last `is_written` to the job's `output`, or kept."""

    program: Program
    is_last: bool
    is_written: bool
    session: Callable[[int], Session]
    layout: Layout | None = None

    @property
    def peerdisco_spans_stages(self) -> bool:
        """Whether a process may serve other stages: what a function keeps ends with its stage."""
        return not any(isinstance(node.step, Function) for node in self.program.operators)

    @property
    def peerdisco_trait(self) -> object:
        """What must be the same for another job's tasks to be resumed: all but the functions."""
        program = self.program
        operators = [
            (
                node.step.method if isinstance(node.step, Function) else node.step,
                node.wanted,
                [one.number for one in node.inputs],
            )
            for node in (*program.inputs.values(), *program.operators)
        ]
        return operators, [node.number for node in program.bypassable], program.shuffles

    def __call__(self, interface: Any, _state: None, _label: int, records: Any) -> None:
        session = self.session(interface.memory_bytes)
        finish = (as_part if self.is_written else as_result) if self.is_last else None
        sender = Sender(self.program, interface, session, finish, self.layout)
        with closing(Spools(int(interface.buffer_bytes * HELD_SHARE))) as spools:
            task = DatasetTask(self.program, records, sender, spools)
            task.run(interface.share, partial(Evaluation, self.program.graph, session))


class DatasetTask:
    """One task of a query."""

    def __init__(self, program: Program, records: Any, sender: Sender, spools: Spools) -> None:
        self._program, self._records = program, records
        self._sender, self._spools = sender, spools
        self._bypassed = [
            node
            for node in program.bypassable
            if isinstance(node.step, LargeSide) and is_broadcast(node.step.limits)
        ]

    def run(self, share: tuple[int, int], evaluation: Callable[..., Evaluation]) -> None:
        """`share` is the task's number among those that read its partition, and their count."""
        assert Task.unasked is not None
        self._records.point_at(None)
        name = Task.unasked.input_name()
        given = self._scanned(name) if name else self._received(share)
        running, sent = self._reached(given)
        entries = () if name.endswith(NO_ROWS) else self._records
        try:
            with ExitStack() as ending:
                rows = evaluation(running, sent, entries, self._records, self._spools, ending)
                for node in sent:
                    empty = partial(rows.without_rows, node)
                    self._sender.send(node.exchange, rows.sent(node), empty)
        except BadQuery:
            if not self._awaits_types():
                raise
            deque(entries if name else (), 0)  # the reader reports the values that it meets
        except MemoryError as error:
            error.add_note(" ".join([*self._heavy_keys(given), "Give the query more memory=."]))
            raise

    def _scanned(self, name: str) -> list[Operator]:
        node = self._program.inputs[name.removesuffix(NO_ROWS)]
        if isinstance(node.step, SmallSide):  # it has turned out too large for a broadcast
            self._sender.carry(node.step, contributed_tables(node.step.limits))
            return []
        return [node]

    def _received(self, share: tuple[int, int]) -> list[Operator]:
        """Hold the tables that are needed here, and return their exchanges; carry the others on."""
        given: dict[Operator, None] = {}
        number, count = share
        for name, some in groupby(self._records.arriving(), attrgetter("name")):
            node, tables = self._program.inputs[name], (one.table for one in some)
            step = node.exchange
            ends_here = step.arrival == self._program.number
            if number and not (ends_here and step.sharing is not Sharing.FIRST):
                continue
            if ends_here and step.sharing is Sharing.PART and count > 1:
                tables = (
                    t[len(t) * number // count : len(t) * (number + 1) // count] for t in tables
                )
            if ends_here or node in self._bypassed:
                given[node] = None
                for table in tables:
                    self._spools.add(node, table)
            else:
                self._sender.carry(step, tables)
        return list(given)

    def _reached(self, given: Iterable[Operator]) -> tuple[list[Operator], list[Operator]]:
        """The operators that rows reach from some, and the exchanges by which they leave."""
        running, sent = dict.fromkeys(given), []
        for node in self._program.operators:
            if not any(one in running for one in node.inputs):
                continue
            if isinstance(node.step, Exchange) and node not in self._bypassed:
                sent.append(node)
            else:
                running[node] = None
        return list(running), sent

    def _awaits_types(self) -> bool:
        """Have the stage repeated, if its error may be due to a column without a known type."""
        steps = (node.step for node in self._program.inputs.values())
        key = f"waiting in stage {self._program.number}"
        if any(isinstance(step, Read) and step.unseen for step in steps) and findings(key) is None:
            report_finding(key, b"")
            return True
        return False

    def _heavy_keys(self, given: Iterable[Operator]) -> Iterator[str]:
        for node in given:
            if isinstance(node.step, Exchange) and (keys := node.step.keys) and keys != EVERY:
                for key, rows in _heaviest(self._spools.read(node), lowered(keys)):
                    yield f"About {rows:,} rows of this task have {shown_keys(keys)} = {key}."


def _heaviest(tables: Iterable[pa.Table], keys: frozenset[str]) -> Iterable[tuple[str, int]]:
    sample = HeavyKeys()
    for table in tables:
        sample.add([uncopied(table, [n for n in table.column_names if n.lower() in keys], "")], 0)
    return sample.heaviest()[:1]
