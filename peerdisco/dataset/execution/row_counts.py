"""Counting of the rows that operators produce, for the plan that the job's page shows.

Only sources and the last step before an exchange are counted. Other steps usually run inside a
fused SQL statement, where counting would cost time. With `profile=True`, SQL steps are not fused,
and each is counted.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager

import pyarrow as pa

from peerdisco.dataset.execution.small_sides import is_broadcast
from peerdisco.dataset.plan.exchanges import SmallSide
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.programs import Operator
from peerdisco.functions.task import task_facts
from peerdisco.spec.reports.counters import BROADCAST, ONE_TASK, ROWS, SHUFFLE, STEP
from peerdisco.worker.inputs.entries import Entries


def count_rows(node: Operator, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    """Pass an operator's tables through, and add their rows to its counter."""
    rows = 0
    for table in tables:
        rows += len(table)
        yield table
    count_fact(node, ROWS, rows)


@contextmanager
def counting_source_rows(node: Operator, entries: Entries) -> Iterator[None]:
    """Add the records that the task reads during the `with` block to a source's counter."""
    before = _records_read(entries)
    yield
    count_fact(node, ROWS, _records_read(entries) - before)


def _records_read(entries: Entries) -> int:
    watcher = task_facts().watcher
    return entries.records + (watcher.unread if watcher else 0)


def count_fact(node: Operator, fact: str, amount: int = 1) -> None:
    """Add to one of an operator's counters."""
    add_to_counter(f"{STEP}{node.number} {fact}", amount)


def add_to_counter(name: str, amount: int) -> None:
    """Add to one of the task's internal counters."""
    counts = task_facts().counts
    counts[name] = counts.get(name, 0) + amount


def count_joins(running: Sequence[Operator], *, is_single_task: bool = False) -> None:
    """Record how each join in a task receives its rows."""
    for node in running:
        if isinstance(node.step, Join):
            sides = (side.step for side in node.inputs)
            has_table = any(
                isinstance(side, SmallSide) and is_broadcast(side.limits) for side in sides
            )
            method = BROADCAST if has_table else SHUFFLE
            count_fact(node, ONE_TASK if is_single_task else method)
