"""Refusal of expressions whose result would depend on how an interval is stored between steps.

DuckDB distinguishes 40 hours from 1 day and 16 hours, but a step stores only an interval's length.
A column is called *reshaped* if that may have changed how its values are split into days and hours.
"""

from __future__ import annotations

from collections.abc import Callable

from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.relations import columns_in
from peerdisco.dataset.query.trees import arguments_of, column_name, function_of, is_aggregate
from peerdisco.dataset.sql.expressions import Tree, walk_tree
from peerdisco.errors import BadQuery

FindType = Callable[[Tree], str]
"""Returns the SQL type of an expression."""

_SELECTING = frozenset(
    {"min", "max", "first", "last", "any_value", "first_value", "last_value", "lag", "lead"}
)
"""Aggregates and window functions that return one of their input values."""
_HARMLESS = frozenset(
    {
        *("+", "-", "*", "/", "date_add", "time_bucket", "range", "generate_series"),
        *("epoch", "epoch_ms", "epoch_us", "epoch_ns", "typeof", "len", "length"),
        *("least", "greatest", "nullif", "unnest", "row", "struct_pack", "struct_extract"),
        *("list_value", "list_extract", "list_sort", "list_contains"),
    }
)
"""Functions that pass an interval on, or that use only its length."""
_FORMATTING = ("string_agg", "group_concat", "listagg", "json_")
"""The prefixes of aggregates that convert their input to strings."""


def keeps_shape(tree: Tree, reshaped: set[str], find_type: FindType) -> bool:
    """Return True if an interval expression certainly returns whole days and a remainder."""
    if name := column_name(tree):
        return name not in reshaped
    function = tree.get("function_name", "").lower()
    if function in _SELECTING:
        first, *others = arguments_of(tree)
        return not others and keeps_shape(first, reshaped, find_type)
    if function == "-":
        return find_type(arguments_of(tree)[0]).startswith("TIMESTAMP")
    return function in ("to_days", "to_weeks")


def check_interval_uses(tree: Tree, reshaped: set[str], find_type: FindType) -> None:
    """Raise BadQuery if an expression may look at the days or hours of a reshaped column."""
    for node in walk_tree(tree) if reshaped else ():
        for operand in _inspected_operands(node):
            names = columns_in(operand) & reshaped
            if not names or not _may_have_intervals(operand, find_type):
                continue
            if node["class"] != "CAST" or not _may_have_intervals(node, find_type):
                refuse(
                    f"{function_of(node) or 'a cast'} of the interval {min(names)!r} from an "
                    "earlier step, which stores 40 hours as 1 day and 16 hours",
                    "measure it with epoch, or do this in the expression that creates the interval",
                )


def _inspected_operands(node: Tree) -> list[Tree]:
    if node["class"] == "CAST":
        return [node["child"]]
    function = node.get("function_name", "").lower()
    if not function or function in _HARMLESS:
        return []
    if (node["class"] == "WINDOW" or is_aggregate(node)) and not function.startswith(_FORMATTING):
        return []
    operands = arguments_of(node)
    if function in ("date_part", "datepart"):
        part = operands[0].get("literal", {}).get("text", "")
        return [] if part.lower() == "epoch" else operands
    return operands


def _may_have_intervals(tree: Tree, find_type: FindType) -> bool:
    try:
        return "INTERVAL" in find_type(tree)
    except BadQuery:  # A lambda has no type outside its call.
        return True
