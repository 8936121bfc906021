"""Facts about DuckDB's aggregate functions that its catalog does not state."""

from peerdisco.dataset.query.trees import function_of, reference, template
from peerdisco.dataset.sql.expressions import Tree

ZERO_WITHOUT_ROWS = frozenset(
    {"count", "count_star", "regr_count", "approx_count_distinct", "entropy"}
)
"""The aggregates that return 0 for no rows. All others return null."""

_ORDER_DEPENDENT = frozenset(
    {"first", "last", "any_value", "arbitrary", "list", "array_agg"}
    | {"string_agg", "group_concat", "listagg", "json_group_array", "json_group_object"}
)


def takes_input_order(call: Tree) -> bool:
    """Return True if the result of an aggregate call depends on the order of its input rows."""
    has_own_order = call["order_bys"]["orders"] or call["distinct"]
    return function_of(call) in _ORDER_DEPENDENT and not has_own_order


def value_after_outer_join(column: str, call: Tree) -> Tree:
    """Return an expression for an aggregate's value after an outer join.

    The join leaves `column` null for a group without rows, whereas an aggregate such as `count`
    must be 0.
    """
    if function_of(call) in ZERO_WITHOUT_ROWS:
        return template("coalesce($1, 0)", column)
    return reference(column)
