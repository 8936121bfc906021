"""Recognizes queries over so little data that they are treated differently.

- A *small query* may start its tasks on a full node (`node/coordination/agent/extra_slots.py`).
- A *small append* runs as one task, so that it adds only one part to each partition of its table.

Both decisions rest on estimates, and change no row of a result.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import accumulate
from pathlib import Path

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput, Refused
from peerdisco.dataset.execution.planning import (
    SINGLE_TASK_BYTES,
    SINGLE_TASK_COLUMN_BYTES,
    Choices,
    is_stored,
    measure_read,
    optimize_query,
)
from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.estimates import Estimates
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.partitions import Partition
from peerdisco.dataset.plan.python_steps import Function, Read
from peerdisco.dataset.plan.shortcuts import JOINED_ROWS_MAX, find_limited_reads, may_multiply_rows
from peerdisco.dataset.plan.sql_steps import BY_PLACE
from peerdisco.dataset.plan.stages import PhysicalPlan
from peerdisco.dataset.sources.files import File, list_files
from peerdisco.dataset.sources.source import LISTED_MAX
from peerdisco.dataset.sources.statistics import Statistics
from peerdisco_common.urls import BLOB, FILE

QUERY_BYTES_MAX = SINGLE_TASK_COLUMN_BYTES
"""The size of the text files and decoded columns that a small query reads."""
APPEND_BYTES_MAX = SINGLE_TASK_BYTES
APPEND_FILES_MAX = 256
"""The size of the data that a small append reads, and the number of files in each source."""
APPEND_JOIN_GROWTH_MAX = 2
"""A join multiplies its rows if its estimate exceeds this multiple of its larger input."""


def is_small_query(query: Node, plan: PhysicalPlan, cluster: Cluster) -> bool:
    """Return True if an optimized query calls no function, and reads and joins little data."""
    if _calls_functions(query) or any(rows > JOINED_ROWS_MAX for rows, _ in _estimate_joins(query)):
        return False
    if plan.is_single_task and plan.statement is None:  # The planner has measured its inputs.
        return True
    # A limit usually stops its tasks early, however large their files are.
    limited = find_limited_reads(plan)
    scans = (node for node in walk(plan.root) if isinstance(node.step, Read))
    reads = [plan.reads[scan.name] for scan in scans if scan not in limited]
    sizes = (_estimate_read(node, cluster) for node in reads)
    return sum(sizes) <= QUERY_BYTES_MAX


def plan_small_append(query: Node, cluster: Cluster, choices: Choices) -> tuple[Node, Choices]:
    """Return the query and the choices with which an append writes one part, if it is small."""
    sources = (node.source for node in walk(query) if node.source)
    has_chosen_tasks = any(source.has_chosen_tasks for source in sources)
    if has_chosen_tasks or not choices.may_merge_parts or _calls_functions(query):
        return query, choices
    if not _is_small_append(query, cluster, choices):
        return query, choices
    choices = replace(choices, is_small_append=True)
    if not isinstance(query.step, Partition):
        return query, choices
    # Neither DuckDB's sort nor the tie-breaker of a statement keeps the order of the rows.
    step = replace(query.step, order=[*query.step.order, BY_PLACE])
    choices = replace(choices, statement_obstacle="it is a small append")
    return build_node(step, *query.inputs), choices


def _is_small_append(query: Node, cluster: Cluster, choices: Choices) -> bool:
    query = optimize_query(query, cluster, choices)
    joins = _estimate_joins(query)
    if may_multiply_rows(query) or any(out > APPEND_JOIN_GROWTH_MAX * into for out, into in joins):
        return False
    sizes = (measure_read(node, cluster, APPEND_FILES_MAX) for node in walk(query) if node.source)
    return all(total <= APPEND_BYTES_MAX for total in accumulate(sizes))


def _calls_functions(query: Node) -> bool:
    return any(isinstance(node.step, Function) for node in walk(query))


def _estimate_joins(query: Node) -> Iterator[tuple[float, float]]:
    """Yield the estimated rows of each join's result, and of its larger input."""
    estimates = Estimates()
    for node in walk(query):
        if isinstance(node.step, Join):
            yield estimates.of(node).rows, max(estimates.of(side).rows for side in node.inputs)


def _estimate_read(read: Node, cluster: Cluster) -> float:
    """Estimate the bytes that a query reads from a source, from a sample of its files."""
    source = read.source
    assert source is not None
    if source.is_files and (source.statistics is None or source.skipped):
        try:
            if all(map(_is_cheap_to_inspect, list_files(cluster, source.inputs, LISTED_MAX))):
                source = replace(source, statistics=None).with_statistics(cluster, ())
        except (BadInput, Refused):  # The job reports this error.
            return float("inf")
    return (source.statistics or Statistics()).size(read.wanted)


def _is_cheap_to_inspect(file: File) -> bool:
    is_near = isinstance(file.place, Path) or file.place[0].startswith((BLOB, FILE))
    return is_near and is_stored(file)
