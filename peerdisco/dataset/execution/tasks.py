"""The entry point of a dataset task.

A task reads either one input of a source, or tables from exchanges. It forwards the tables that are
destined for a later stage. For all other rows, it runs every operator that they reach, up to the
next exchanges. `evaluation.py` computes the rows, and `sending.py` writes them.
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
from peerdisco.dataset.plan.sql_steps import EVERY, describe_keys
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.errors import BadQuery
from peerdisco.functions.findings import findings, report_finding
from peerdisco.functions.task import Task

SPOOL_FRACTION = 1 / 2
"""The fraction of a task's buffer memory that may be used for buffered tables."""


@dataclass(frozen=True, eq=False)
class Process:
    """The function that every task of one query stage runs.

    `is_written` is True if the query's result goes to the job's `output` target, and False if the
    result is stored with the job.
    """

    program: Program
    is_last: bool
    is_written: bool
    session: Callable[[int], Session]
    layout: Layout | None = None

    @property
    def peerdisco_spans_stages(self) -> bool:
        """Whether the worker process may be reused for other stages.

        This is False if the stage calls a user's function, whose state must end with the stage.
        """
        return not any(isinstance(node.step, Function) for node in self.program.operators)

    @property
    def peerdisco_trait(self) -> object:
        """The parts of the stage that must be unchanged for `resume` to reuse earlier tasks.

        This covers the whole plan except for the user's functions.
        """
        program = self.program
        operators = [
            (
                node.step.method if isinstance(node.step, Function) else node.step,
                node.wanted,
                [child.number for child in node.inputs],
            )
            for node in (*program.inputs.values(), *program.operators)
        ]
        return operators, [node.number for node in program.bypassable], program.shuffles

    def __call__(self, interface: Any, _state: None, _label: int, records: Any) -> None:
        session = self.session(interface.memory_bytes)
        finish = (as_part if self.is_written else as_result) if self.is_last else None
        sender = Sender(self.program, interface, session, finish, self.layout)
        with closing(Spools(int(interface.buffer_bytes * SPOOL_FRACTION))) as spools:
            task = DatasetTask(self.program, records, sender, spools)
            task.run(interface.share, partial(Evaluation, self.program.graph, session))


class DatasetTask:
    """Reads the input of one query task, runs the operators, and sends their output."""

    def __init__(self, program: Program, records: Any, sender: Sender, spools: Spools) -> None:
        self._program = program
        self._records = records
        self._sender = sender
        self._spools = spools
        self._bypassed = [
            node
            for node in program.bypassable
            if isinstance(node.step, LargeSide) and is_broadcast(node.step.limits)
        ]

    def run(self, share: tuple[int, int], evaluation: Callable[..., Evaluation]) -> None:
        """Run the task.

        If a skewed partition is split among tasks, `share` is this task's index and the number of
        those tasks. Otherwise it is `(0, 1)`.
        """
        assert Task.unasked is not None
        self._records.point_at(None)
        name = Task.unasked.input_name()
        entry_nodes = self._open_input(name) if name else self._receive(share)
        running, sent = self._find_reachable(entry_nodes)
        entries = () if name.endswith(NO_ROWS) else self._records
        try:
            with ExitStack() as ending:
                rows = evaluation(running, sent, entries, self._records, self._spools, ending)
                for node in sent:
                    empty = partial(rows.without_rows, node)
                    self._sender.send(node.exchange, rows.sent(node), empty)
        except BadQuery:
            if not self._request_rerun_for_types():
                raise
            # Drain the reader, so that it reports the types in the rest of the input.
            deque(entries if name else (), 0)
        except MemoryError as error:
            error.add_note(
                " ".join([*self._heavy_keys(entry_nodes), "Give the query more memory=."])
            )
            raise

    def _open_input(self, name: str) -> list[Operator]:
        node = self._program.inputs[name.removesuffix(NO_ROWS)]
        if isinstance(node.step, SmallSide):  # The side turned out too large to broadcast.
            self._sender.carry(node.step, contributed_tables(node.step.limits))
            return []
        return [node]

    def _receive(self, share: tuple[int, int]) -> list[Operator]:
        """Buffer the incoming tables that this stage needs, and forward all other tables.

        Returns the exchanges whose tables were buffered.
        """
        entry_nodes: dict[Operator, None] = {}
        number, count = share
        for name, parts in groupby(self._records.arriving(), attrgetter("name")):
            node = self._program.inputs[name]
            tables = (part.table for part in parts)
            step = node.exchange
            ends_here = step.arrival == self._program.number
            if number and not (ends_here and step.sharing is not Sharing.FIRST):
                continue
            if ends_here and step.sharing is Sharing.PART and count > 1:
                tables = (
                    table[len(table) * number // count : len(table) * (number + 1) // count]
                    for table in tables
                )
            if ends_here or node in self._bypassed:
                entry_nodes[node] = None
                for table in tables:
                    self._spools.add(node, table)
            else:
                self._sender.carry(step, tables)
        return list(entry_nodes)

    def _find_reachable(
        self, entry_nodes: Iterable[Operator]
    ) -> tuple[list[Operator], list[Operator]]:
        """Return the operators downstream of `entry_nodes`, and the exchanges that they feed."""
        running = dict.fromkeys(entry_nodes)
        sent = []
        for node in self._program.operators:
            if not any(child in running for child in node.inputs):
                continue
            if isinstance(node.step, Exchange) and node not in self._bypassed:
                sent.append(node)
            else:
                running[node] = None
        return list(running), sent

    def _request_rerun_for_types(self) -> bool:
        """Request a rerun of the stage if an unknown column type may have caused the task's error.

        Returns True if a rerun was requested.
        """
        steps = (node.step for node in self._program.inputs.values())
        key = f"waiting in stage {self._program.number}"
        if any(isinstance(step, Read) and step.unseen for step in steps) and findings(key) is None:
            report_finding(key, b"")
            return True
        return False

    def _heavy_keys(self, entry_nodes: Iterable[Operator]) -> Iterator[str]:
        for node in entry_nodes:
            keys = node.step.keys if isinstance(node.step, Exchange) else None
            if keys and keys != EVERY:
                for key, rows in _heaviest(self._spools.read(node), lowercase_names(keys)):
                    yield f"About {rows:,} rows of this task have {describe_keys(keys)} = {key}."


def _heaviest(tables: Iterable[pa.Table], keys: frozenset[str]) -> Iterable[tuple[str, int]]:
    sample = HeavyKeys()
    for table in tables:
        sample.add([uncopied(table, [n for n in table.column_names if n.lower() in keys], "")], 0)
    return sample.heaviest()[:1]
