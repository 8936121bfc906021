"""Counting of the rows that operators produce, for the plan that the job's page shows.

Only sources and the last step before an exchange are counted. Other steps usually run inside a
fused SQL statement, where counting would cost time.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

import pyarrow as pa

from peerdisco.dataset.plan.programs import Operator
from peerdisco.functions.task import Task
from peerdisco.spec.counters import rows_counter
from peerdisco.worker.inputs.entries import Entries


def count_rows(node: Operator, tables: Iterable[pa.Table]) -> Iterator[pa.Table]:
    """Pass an operator's tables through, and add their rows to its counter."""
    rows = 0
    for table in tables:
        rows += len(table)
        yield table
    _add(node, rows)


@contextmanager
def counting_source_rows(node: Operator, entries: Entries) -> Iterator[None]:
    """Add the records that the task reads during the `with` block to a source's counter."""
    before = entries.records
    yield
    _add(node, entries.records - before)


def _add(node: Operator, rows: int) -> None:
    assert Task.unasked is not None
    counts = Task.unasked.counts
    name = rows_counter(node.number)
    counts[name] = counts.get(name, 0) + rows
