"""Decides which SQL steps can run in the same statement as a direct Parquet scan.

See `execution/direct_scans.py`.

DuckDB pushes the filters of such a statement down towards the scan. That must never make it
evaluate an expression that can fail on rows which the expression would not otherwise see.
"""

from peerdisco.dataset.plan.exchanges import Exchange, LargeSide
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.python_steps import Read
from peerdisco.dataset.plan.reshaping import Drop, Rename
from peerdisco.dataset.plan.sql_steps import (
    EVERY,
    Arrange,
    Distinct,
    Filter,
    PartialAggregate,
    Project,
    Sort,
)
from peerdisco.dataset.sql.conditions import may_raise
from peerdisco.dataset.tables.schemas import lowercase_names


def allows_pushdown(node: Node) -> bool:
    """Return True if DuckDB's filter pushdown is harmless for a step and the steps before it."""
    step = node.step
    if isinstance(step, Filter):
        (child,) = node.inputs
        if child.schema is None or not _has_stored_values(child):
            return False
        is_known = step.condition.columns and lowercase_names(step.condition.columns) <= child.names
        return bool(is_known) and (step.is_moved or not may_raise(step.condition, child.schema))
    if isinstance(step, Join):
        return not (step.where or step.asof)
    if isinstance(step, Distinct):
        return step.keys == EVERY
    return isinstance(step, Project | Rename | Drop | Arrange | PartialAggregate | Sort)


def _has_stored_values(node: Node) -> bool:
    """Return True if no column of a node is computed in the task that runs the node."""
    step = node.step
    if isinstance(step, Read | Exchange) and not isinstance(step, LargeSide):
        return True
    only_selects = isinstance(step, Filter | Join | Rename | Drop | Arrange | LargeSide)
    if isinstance(step, Project):
        only_selects = all(expression.is_column for expression in step.expressions)
    return only_selects and all(map(_has_stored_values, node.inputs))
