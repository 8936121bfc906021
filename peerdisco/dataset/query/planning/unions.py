"""Planning of UNION ALL, whose inputs are converted to the types that DuckDB would choose."""

from collections.abc import Mapping, Sequence

from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.python_steps import Union
from peerdisco.dataset.query.planning.nodes import add_step
from peerdisco.dataset.query.planning.steps import StepBuilder, convert
from peerdisco.dataset.sql.engine import planning_engine
from peerdisco.dataset.sql.expressions import Tree

_NULL = '"NULL"'


def plan_union(steps: StepBuilder, branches: Sequence[tuple[Node, Mapping[str, Tree]]]) -> Node:
    """Concatenate nodes, given the expressions for the same output columns in each node."""
    branch_types = [steps.sql_types(node, list(results.values())) for node, results in branches]
    common_types = list(map(_common_type, zip(*branch_types, strict=True)))
    inputs = []
    for (node, results), own_types in zip(branches, branch_types, strict=True):
        converted = dict(results)
        for name, own, common in zip(results, own_types, common_types, strict=True):
            if own not in (common, _NULL):
                converted[name] = convert(results[name], common, node)
        inputs.append(steps.select(node, converted))
    return add_step(Union(), *inputs)


def _common_type(sql_types: Sequence[str]) -> str:
    distinct = [sql_type for sql_type in dict.fromkeys(sql_types) if sql_type != _NULL] or [_NULL]
    if len(distinct) == 1:
        return distinct[0]
    statement = " UNION ALL ".join(f"SELECT NULL::{sql_type}" for sql_type in distinct)
    ((_, common),) = planning_engine().columns(statement, {})
    return str(common)
