"""Execution of several stages in one task. `plan/shortcuts.py` explains when this happens."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import chain, groupby
from operator import itemgetter
from typing import Any

import msgspec
import pyarrow as pa

from peerdisco.dataset.execution.evaluation import Evaluation
from peerdisco.dataset.execution.inference import is_rerun_requested, request_rerun_for_types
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
from peerdisco.dataset.plan.exchanges import Exchange, Result, SmallSide
from peerdisco.dataset.plan.programs import Operator, Program, find_reachable, hand_over_name
from peerdisco.errors import BadQuery
from peerdisco.functions.contributions import contribute, contributions
from peerdisco.spec.counters import ONE_TASK

HANDED_BYTES_MAX = 4 << 20
"""A task hands over its input only if the tables take no more memory than this."""

NamedTables = Iterator[tuple[str, pa.Table]]
"""Tables, each with the name of its exchange."""


def try_hand_over(program: Program, arriving: NamedTables) -> NamedTables:
    """Publish the whole input of a stage for the last stage, if that input is small.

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
        """Compute the query's result, unless the inputs need other types than were guessed."""
        self._records.point_at(None)
        for entering in self._program.rounds:
            source = next((node.name for node in entering if not node.inputs), "")
            files = SourceFiles(self._records.source_files, source)
            try:
                if not is_rerun_requested():
                    self._run_round(entering, files, evaluation)
            except BadQuery:
                if not request_rerun_for_types(self._program):
                    raise
            except MemoryError as error:
                error.add_note("Give the query more memory=, or pass single_task=False.")
                raise
            if is_rerun_requested():  # There is only one rerun, so all files must report now.
                files.drain()

    def _run_round(
        self,
        entering: Sequence[Operator],
        files: SourceFiles,
        evaluation: Callable[..., Evaluation],
    ) -> None:
        entry_nodes = [node for node in entering if not node.inputs or node in self._spools.sizes]
        running, sent = find_reachable(self._program.graph, entry_nodes)
        count_joins(running, ONE_TASK)
        with ExitStack() as ending:
            rows = evaluation(running, sent, files, self._records, self._spools, ending)
            for node in sent:
                if isinstance(node.step, Result):
                    self._sender.send(node.step, rows.sent(node), partial(rows.without_rows, node))
                else:
                    self._buffer(node, rows.sent(node))
        for node in running:
            self._spools.discard(node)

    def _buffer(self, exchange: Operator, tables: Iterable[pa.Table]) -> None:
        step = exchange.step
        if exchange not in self._spools.sizes and isinstance(step, SmallSide):
            tables = chain(contributed_tables(step.limits), tables)
        # Even an exchange without rows must start the steps after it.
        self._spools.sizes.setdefault(exchange, 0)
        for table in tables:
            self._spools.add(exchange, table)
