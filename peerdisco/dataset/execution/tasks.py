"""The entry point of a dataset task.

A task reads either files of sources, or tables from exchanges. It forwards the tables that are
destined for a later stage. For all other rows, it runs every operator that they reach, up to the
next exchanges. `evaluation.py` computes the rows, and `sending.py` writes them.
"""

from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, closing, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from operator import itemgetter
from typing import Any, cast

import pyarrow as pa

from peerdisco.dataset.execution.evaluation import Evaluation
from peerdisco.dataset.execution.folders import Layout
from peerdisco.dataset.execution.inference import (
    Bindings,
    job_notes,
    own_notes,
    request_rerun_for_types,
)
from peerdisco.dataset.execution.memory_advice import explain_lack_of_memory
from peerdisco.dataset.execution.pruned_scans import find_published_bounds, open_source
from peerdisco.dataset.execution.rounds import NamedTables, Rounds, try_hand_over
from peerdisco.dataset.execution.row_counts import add_to_counter, count_joins
from peerdisco.dataset.execution.sending import Sender, as_part, as_result
from peerdisco.dataset.execution.session import Session
from peerdisco.dataset.execution.small_sides import contributed_tables, is_broadcast
from peerdisco.dataset.execution.spool import Spools
from peerdisco.dataset.execution.transfers import read_ahead
from peerdisco.dataset.plan.dividing import Divide
from peerdisco.dataset.plan.exchanges import LargeSide, Sharing, SmallSide
from peerdisco.dataset.plan.join_step import Join, JoinOfShare
from peerdisco.dataset.plan.programs import NO_ROWS, Operator, Program, find_reachable
from peerdisco.dataset.plan.python_steps import Function
from peerdisco.errors import BadQuery
from peerdisco.functions.findings import findings
from peerdisco.program.per_process import resolve_per_process
from peerdisco.spec.inputs.stage_inputs import HAND_OVER
from peerdisco.spec.messages.task_messages import WHOLE
from peerdisco.spec.reports.counters import ROWS_TAKEN
from peerdisco.spec.running_task import RUNNING
from peerdisco.spec.shuffle.sides import find_side, is_divided

SPOOL_FRACTION = 1 / 2
"""The fraction of a task's buffer memory that may be used for buffered tables."""


@dataclass(frozen=True, eq=False)
class Process:
    """The function that every task of one query stage runs.

    `is_written` is True if the query's result goes to the job's `output` target, and False if the
    result is stored with the job. `read_options` has the name of each input and its options as
    text, which `resume` compares.
    """

    program: Program
    is_last: bool
    is_written: bool
    session: Callable[[int, int], Session]
    layout: Layout | None = None
    read_options: tuple[tuple[str, str], ...] = ()

    peerdisco_ignores_labels = True
    """One call receives all inputs of a task, even if they come from different partitions."""

    @property
    def peerdisco_spans_stages(self) -> bool:
        """Whether the worker process may be reused for other stages.

        This is False if the stage calls a user's function, whose state must end with the stage.
        """
        return not self.peerdisco_callers

    @property
    def peerdisco_callers(self) -> list[Operator]:
        """The operators of the stage that call the user's functions."""
        return [node for node in self.program.operators if isinstance(node.step, Function)]

    @property
    def _may_be_early(self) -> bool:
        """Whether the stage's functions may run before the earlier stages have ended."""
        steps = [cast("Function", node.step) for node in self.peerdisco_callers]
        return bool(self.program.number and steps) and all(step.parallel for step in steps)

    def peerdisco_trait(self, described: set[int]) -> object:
        """Return the parts of the stage that must be unchanged for `resume` to reuse earlier tasks.

        This covers the whole plan except for the user's functions. An operator whose number is in
        `described` appears only as that number. The numbers of the other operators are then added.
        """
        program = self.program
        nodes = (*program.inputs.values(), *program.operators)
        operators = [
            node.number
            if node.number in described
            else (
                node.step.trait if isinstance(node.step, Function) else node.step,
                node.wanted,
                [child.number for child in node.inputs],
            )
            for node in nodes
        ]
        described.update(node.number for node in nodes)
        trait = operators, [node.number for node in program.bypassable], program.shuffles
        whole = (trait, HAND_OVER) if program.may_hand_over else trait
        # A pruned output lacks rows that another kind of join in a later stage would need.
        pruned = [(name, limits.name, pairs) for name, limits, pairs in program.pruned]
        return (whole, pruned) if pruned else whole

    def peerdisco_warm_up(self, interface: Any) -> None:
        """Load the stage's models before its first rows exist."""
        session = self.session(interface.memory_bytes, interface.grown_bytes)
        bindings = Bindings(session.engine, self.program.graph, job_notes, findings)
        # A task with rows reports a model's error, if there are any rows.
        with session.uses.checking(bindings), suppress(Exception):
            for node in self.peerdisco_callers:
                resolve_per_process(cast("Function", node.step).function)

    def __call__(self, interface: Any, _state: None, label: int, records: Any) -> None:
        session = self.session(interface.memory_bytes, interface.grown_bytes)
        is_cautious = interface.is_retry and bool(interface.memory_bytes)
        RUNNING.batch_limits.enable(interface.memory_bytes, is_cautious=is_cautious)
        finish = (as_part if self.is_written else as_result) if self.is_last else None
        is_whole_query = bool(self.program.rounds) and not self.program.number
        notes = own_notes if is_whole_query else job_notes
        bindings = Bindings(session.engine, self.program.graph, notes, findings)
        evaluation = partial(Evaluation, bindings, session)
        name = next(iter(records.source_files.names), "")
        with (
            session.uses.checking(bindings) if self._may_be_early else nullcontext(),
            closing(Spools(int(interface.buffer_bytes * SPOOL_FRACTION))) as spools,
        ):
            sender = Sender(self.program, interface, session, spools, finish, self.layout)
            if is_whole_query or name.startswith(HAND_OVER):
                rounds = Rounds(self.program, records, sender, spools)
                if not is_whole_query:
                    rounds.take_over(name)
                rounds.run(partial(evaluation, has_all_rows=True))
            else:
                task = DatasetTask(self.program, records, sender, spools, session, bindings)
                task.run(label, interface.share, evaluation, is_alone=interface.is_alone)


class DatasetTask:
    """Reads the input of one query task, runs the operators, and sends their output."""

    def __init__(
        self,
        program: Program,
        records: Any,
        sender: Sender,
        spools: Spools,
        session: Session,
        bindings: Bindings,
    ) -> None:
        self._bindings = bindings
        self._find_bounds = partial(find_published_bounds, session)
        self._program = program
        self._records = records
        self._sender = sender
        self._spools = spools
        self._bypassed = [
            node
            for node in program.bypassable
            if isinstance(node.step, LargeSide) and is_broadcast(node.step.limits)
        ]

    def run(
        self,
        label: int,
        share: tuple[int, int],
        evaluation: Callable[..., Evaluation],
        *,
        is_alone: bool = False,
    ) -> None:
        """Run the task, whose first input label is `label`.

        If a skewed partition is split among tasks, `share` is this task's index and the number of
        those tasks. Otherwise it is `(0, 1)`. `is_alone` is True if the stage has no other task.
        """
        self._records.point_at(None)
        names = dict.fromkeys(self._records.source_files.names)
        for name in names:  # A team of scans has several names.
            self._run_from(self._open_input(name), name, evaluation)
        if is_divided(label, share):  # Only the task's own share arrives.
            sides = self._receive(WHOLE, is_alone=False)
            if share[0]:
                self._omit_unmatched_copies(sides, find_side(label))
            self._run_from(sides, "", evaluation)
        elif not names and self._sender.overlaps and (entry := self._find_single_entry()):
            self._stream_from(entry, evaluation)
        elif not names:
            self._run_from(self._receive(share, is_alone), "", evaluation)
        self._sender.divide()

    def _find_single_entry(self) -> Operator | None:
        """Return the stage's input, if it has only one, and only a parallel step reads it."""
        entry, *others = self._program.inputs.values()
        readers = [node for node in self._program.operators if entry in node.inputs]
        step = entry.step
        is_divided_here = isinstance(step, Divide) and step.arrival == self._program.number
        return entry if is_divided_here and not others and len(readers) == 1 else None

    def _stream_from(self, entry: Operator, evaluation: Callable[..., Evaluation]) -> None:
        """Run a parallel step while its tables are read, instead of buffering them first."""
        tables = (part.table for part in self._records.arriving() if len(part))
        with closing(read_ahead(tables, cast("Divide", entry.step).batch_rows)) as arriving:
            self._spools.attach(entry, counted := map(_count_taken, arriving))
            self._run_from([entry], "", evaluation)
            deque(counted, 0)  # A limit may leave tables unread, and reading verifies the input.

    def _omit_unmatched_copies(self, sides: list[Operator], divided: int) -> None:
        for node in self._program.operators:
            step = node.step
            is_outer = isinstance(step, Join) and step.keeps_unmatched(1 - divided)
            if is_outer and any(side in node.inputs for side in sides):
                self._bindings.substitute(node, JoinOfShare(**vars(step), divided=divided))

    def _run_from(
        self, entry_nodes: list[Operator], name: str, evaluation: Callable[..., Evaluation]
    ) -> None:
        running, sent = find_reachable(self._program.operators, entry_nodes, self._bypassed)
        count_joins(running)
        source = "" if name.endswith(NO_ROWS) else name
        files = open_source(self._program, self._records.source_files, source, self._find_bounds)
        try:
            with ExitStack() as ending:
                rows = evaluation(running, sent, files, self._records, self._spools, ending)
                for node in sent:
                    empty = partial(rows.without_rows, node)
                    self._sender.send(node.exchange, rows.sent(node), empty)
        except BadQuery:
            if not request_rerun_for_types(self._program):
                raise
            files.drain()
        except MemoryError as error:
            error.add_note(explain_lack_of_memory(running, self._spools))
            raise

    def _open_input(self, name: str) -> list[Operator]:
        node = self._program.inputs[name.removesuffix(NO_ROWS)]
        if isinstance(node.step, SmallSide):  # The side turned out too large to broadcast.
            self._sender.carry(node.step, contributed_tables(node.step.limits))
            return []
        return [node]

    def _receive(self, share: tuple[int, int], is_alone: bool) -> list[Operator]:
        """Buffer the incoming tables that this stage needs, and forward all other tables.

        Returns the exchanges whose tables were buffered.
        """
        entry_nodes: dict[Operator, None] = {}
        number, count = share
        parts = self._records.arriving(joins_small=self._program.joins_tables)
        arriving: NamedTables = ((part.name, part.table) for part in parts)
        if is_alone and self._program.may_hand_over:
            arriving = try_hand_over(self._program, arriving)
        for name, pairs in groupby(arriving, itemgetter(0)):
            node = self._program.inputs[name]
            tables = (table for _, table in pairs)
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
                    self._spools.add(
                        node, _count_taken(table) if isinstance(step, Divide) else table
                    )
            else:
                self._sender.carry(step, tables)
        return list(entry_nodes)


def _count_taken(table: pa.Table) -> pa.Table:
    add_to_counter(ROWS_TAKEN, len(table))
    return table
