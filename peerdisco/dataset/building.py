"""Adds steps to the logical plan of a dataset, and checks that their order is allowed."""

from dataclasses import replace
from typing import Any
from weakref import WeakSet

import pyarrow as pa

from peerdisco.client.warnings import warn
from peerdisco.dataflow.columns.json_types import has_json
from peerdisco.dataflow.remembered import remembered_rows, shown_rows
from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.nodes import Node, rewrite_plan, walk
from peerdisco.dataset.plan.order import find_order_origin
from peerdisco.dataset.plan.python_steps import (
    Limit,
    RowFunction,
    Settle,
    Tabulate,
)
from peerdisco.dataset.plan.sql_steps import (
    Sort,
    Step,
)
from peerdisco.dataset.planner_bugs import reporting_planner_bugs
from peerdisco.dataset.sources.json_lines import is_json
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.schemas import (
    UNKNOWN,
)
from peerdisco.errors import BadQuery

STEPS_MAX = 100
"""The maximum number of chained steps. Each step deepens a task's SQL and call stack."""

_EXECUTED_NODES: WeakSet[Node] = WeakSet()
"""The plan nodes that an action has run, used to warn when a random step runs again."""


@reporting_planner_bugs()
def add_step(step: Step, *inputs: Node, **fields: Any) -> Node:
    """Return a node that applies a step. Raises BadQuery if the step is invalid or too deep."""
    is_internal = isinstance(step, Tabulate | Limit | Settle)
    return build_node(step, *(inputs if is_internal else map(check_depth, inputs)), **fields)


def build_read(source: Source) -> Node:
    """Create the plan node that reads a source."""
    return build_node(source.read, source=source)


def check_depth(node: Node) -> Node:
    """Return `node`, or raise BadQuery if the plan is too deep to take another step."""
    if node.depth >= STEPS_MAX:
        raise BadQuery(
            f"a query can have at most {STEPS_MAX} steps. Compute several columns in one call, or "
            "call persist() on an intermediate result"
        )
    return node


def has_known_schema(node: Node) -> bool:
    """Return True if all columns of a node are known before the query runs."""
    return node.schema is not None and UNKNOWN not in node.names


def add_schema_step(rows: Node, schema: pa.Schema | None) -> Node:
    """Add the steps that convert rows to typed tables, inferring the schema if it is None."""
    nodes = list(walk(rows))
    has_function = any(isinstance(node.step, RowFunction) for node in nodes)
    if schema is None and any(map(_reads_remembered, nodes)) and not has_function:
        rows = rewrite_plan(rows, _with_shown_rows)  # Only functions get the original objects.
    if schema is None and rows.gives_rows and any(map(_has_json, walk(rows))):
        return add_step(Settle(), add_step(Tabulate(is_irregular=True), rows))
    return add_step(Tabulate(schema), rows)


def _has_json(node: Node) -> bool:
    if node.schema is not None:
        return any(map(has_json, node.schema.types))
    return is_json(node.source) or _reads_remembered(node)


def _reads_remembered(node: Node) -> bool:
    return node.source is not None and node.source.reader in (remembered_rows, shown_rows)


def _with_shown_rows(node: Node, inputs: tuple[Node, ...]) -> Node:
    if node.source is not None and node.source.reader is remembered_rows:
        return replace(node, source=replace(node.source, reader=shown_rows))
    return node.over(*inputs)


def warn_if_random_step_repeats(root: Node) -> None:
    """Warn if the query has a random expression that an earlier action already evaluated."""
    for node in walk(root):
        for term in node.step.expressions:
            if term.is_random and node in _EXECUTED_NODES:
                warn(
                    f"{term.shown} is random, and each action that computes it draws anew. To get "
                    "the same rows again, call persist() after that step, and use its result"
                )
                break
        _EXECUTED_NODES.add(node)


def check_unsorted(node: Node, method: str, remedy: str) -> None:
    """Raise BadQuery if `method` follows a sort whose order it would ignore.

    Such a query works in pandas, and could appear to work here on small inputs.
    """
    if isinstance(find_order_origin(node).step, Sort):
        raise BadQuery(
            f"{method} would not see the order of a sort before it: remove the sort, and {remedy}"
        )
