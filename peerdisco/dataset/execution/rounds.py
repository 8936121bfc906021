"""Execution of several stages in one task. `plan/stages/shortcuts.py` explains when it applies."""

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import chain, groupby
from operator import itemgetter
from typing import Any

import msgspec
import pyarrow as pa

from peerdisco.dataflow.columns.statistics import Bound
from peerdisco.dataset.execution.evaluation import Evaluation
from peerdisco.dataset.execution.inference import is_rerun_requested, request_rerun_for_types
from peerdisco.dataset.execution.memory_advice import explain_lack_of_memory
from peerdisco.dataset.execution.pruned_scans import derive_bounds, open_source
from peerdisco.dataset.execution.row_counts import count_joins
from peerdisco.dataset.execution.sending import Sender
from peerdisco.dataset.execution.small_sides import (
    contributed_tables,
    decode_tables,
    encode_tables,
    is_broadcast,
)
from peerdisco.dataset.execution.source_files import SourceFiles
from peerdisco.dataset.execution.spool import Spools
from peerdisco.dataset.plan.exchanges import Exchange, LargeSide, Limits, Result, SmallSide
from peerdisco.dataset.plan.programs import (
    KeyPair,
    Operator,
    Program,
    find_reachable,
    hand_over_name,
)
from peerdisco.errors import BadQuery
from peerdisco.functions.contributions import contribute, contributions

HANDED_BYTES_MAX = 4 << 20
"""A task hands over its input only if the tables take no more memory than this."""

type NamedTables = Iterator[tuple[str, pa.Table]]
"""Tables, each with the name of its exchange."""


def try_hand_over(program: Program, arriving: NamedTables) -> NamedTables:
    """Pass a stage's whole input directly to the last stage, if that input is small.

    Returns the tables that the task must process itself, which are either all or none.
    """
    # A join side that was too large to broadcast has rows that other tasks will send later.
    if not all(limits.rows is None or is_broadcast(limits) for limits in program.pending_joins):
        return arriving
    held = []
    size = 0
    for name, table in arriving:
        held.append((name, table))
        size += table.get_total_buffer_size()
        if size > HANDED_BYTES_MAX:
            return chain(held, arriving)
    held.sort(key=itemgetter(0))
    encoded = {
        name: encode_tables(table for _, table in pairs)
        for name, pairs in groupby(held, itemgetter(0))
    }
    data = msgspec.msgpack.encode(encoded)
    rows = sum(len(table) for _, table in held)
    contribute(hand_over_name(program.number), len(data), data, rows)
    return iter(())


class Rounds:
    """Runs the rounds of a program in order, buffering the rows of each exchange."""

    def __init__(self, program: Program, records: Any, sender: Sender, spools: Spools) -> None:
        self._program = program
        self._records = records
        self._sender = sender
        self._spools = spools
        self._small_sides = {
            node.step.limits.name: node
            for node in program.graph
            if isinstance(node.step, SmallSide)
        }

    def take_over(self, name: str) -> None:
        """Load the tables that an earlier stage has handed over under `name`."""
        graph = self._program.graph
        exchanges = {node.name: node for node in graph if isinstance(node.step, Exchange)}
        (data,) = contributions(name)
        for exchange, encoded in msgspec.msgpack.decode(data, type=dict[str, bytes]).items():
            node = exchanges[exchange]
            if isinstance(node.step, Result):
                self._sender.carry(node.step, decode_tables(encoded))
            else:
                self._buffer(node, decode_tables(encoded))

    def run(self, evaluation: Callable[..., Evaluation]) -> None:
        """Compute the query's result in this task.

        This stops early and requests a rerun if the inputs do not fit the types that were inferred
        from a sample.
        """
        self._records.point_at(None)
        for entering, bypassable in self._program.rounds:
            source = next((node.name for node in entering if not node.inputs), "")
            files = open_source(
                self._program, self._records.source_files, source, self._find_bounds
            )
            try:
                if not is_rerun_requested():
                    self._run_round(entering, bypassable, files, evaluation)
            except BadQuery:
                if not request_rerun_for_types(self._program):
                    raise
            except MemoryError as error:
                running, _ = find_reachable(self._program.graph, entering, bypassable)
                remedy = "pass single_task=False"
                error.add_note(explain_lack_of_memory(running, self._spools, remedy))
                raise
            if is_rerun_requested():  # There is only one rerun, so all files must report now.
                files.drain()

    def _run_round(
        self,
        entering: Sequence[Operator],
        bypassable: Sequence[Operator],
        files: SourceFiles,
        evaluation: Callable[..., Evaluation],
    ) -> None:
        entry_nodes = [node for node in entering if not node.inputs or node in self._spools.sizes]
        # As in a distributed query, only its large side starts a broadcast join.
        entry_nodes = [node for node in entry_nodes if not self._is_shared_table(node)]
        bypassed = [node for node in bypassable if self._may_bypass(node)]
        running, sent = find_reachable(self._program.graph, entry_nodes, bypassed)
        count_joins(running, is_single_task=True)
        with ExitStack() as ending:
            rows = evaluation(running, sent, files, self._records, self._spools, ending)
            for node in sent:
                if isinstance(node.step, Result):
                    self._sender.send(node.step, rows.sent(node), partial(rows.without_rows, node))
                else:
                    self._buffer(node, rows.sent(node))
        for node in running:
            self._spools.discard(node)

    def _find_bounds(self, limits: Limits, pairs: Sequence[KeyPair]) -> Sequence[Bound] | None:
        """A `FindBounds` function for a small side that an earlier round has buffered."""
        small = self._small_sides[limits.name]
        if self._spools.sizes.get(small) == 0:
            return None
        is_small = pairs and self._is_shared_table(small)
        return derive_bounds(self._spools.read(small), pairs) if is_small else ()

    def _is_shared_table(self, node: Operator) -> bool:
        """Return True for a buffered join side that is small enough for a broadcast."""
        step = node.step
        if not isinstance(step, SmallSide) or step.limits.rows is None:
            return False
        return self._spools.sizes.get(node, math.inf) <= step.limits.rows

    def _may_bypass(self, large: Operator) -> bool:
        assert isinstance(large.step, LargeSide)
        small = self._small_sides[large.step.limits.name]
        return self._is_shared_table(small) and large not in self._spools.sizes

    def _buffer(self, exchange: Operator, tables: Iterable[pa.Table]) -> None:
        step = exchange.step
        if exchange not in self._spools.sizes and isinstance(step, SmallSide):
            tables = chain(contributed_tables(step.limits), tables)
        # Even an exchange without rows must start the steps after it.
        self._spools.sizes.setdefault(exchange, 0)
        for table in tables:
            self._spools.add(exchange, table)
