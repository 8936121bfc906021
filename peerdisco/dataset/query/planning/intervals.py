"""Handling of expressions whose result would depend on how an interval is stored between steps.

DuckDB distinguishes 40 hours from 1 day and 16 hours, but a step stores only an interval's length.
A column is called *reshaped* if that may have changed how its values are split into days and hours.
Every interval of a table is reshaped: its source may have had either form.
"""

import re
from collections.abc import Callable

import pyarrow as pa

from peerdisco.dataflow.columns.nesting import types_within
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.relations import Columns, columns_in
from peerdisco.dataset.query.trees import (
    arguments_of,
    column_name,
    function_of,
    is_aggregate,
    substitute,
    template,
)
from peerdisco.dataset.sql.expressions import Tree, replace_nodes, walk_tree
from peerdisco.errors import BadQuery

type FindType = Callable[[Tree], str]
"""Returns the SQL type of an expression."""

_SELECTING = frozenset(
    {"min", "max", "first", "last", "any_value", "first_value", "last_value", "lag", "lead"}
)
"""Aggregates and window functions that return one of their input values."""
_HARMLESS = frozenset(
    {
        *("+", "-", "*", "/", "date_add", "range", "generate_series"),
        *("epoch", "epoch_ms", "epoch_us", "epoch_ns", "typeof", "len", "length"),
        *("least", "greatest", "nullif", "unnest", "row", "struct_pack", "struct_extract"),
        *("list_value", "list_extract", "list_sort", "list_contains"),
    }
)
"""Functions that pass an interval on, or that use only its length."""
_ROUNDING = frozenset({"*", "/", "avg", "mean", "epoch"})
"""Functions that round the days and the rest of an interval separately."""
_FORMATTING = ("string_agg", "group_concat", "listagg", "json_")
"""The prefixes of aggregates that convert their input to strings."""


def has_durations(stored: pa.DataType) -> bool:
    """Return True if an Arrow type is a duration, or contains one."""
    return any(map(pa.types.is_duration, types_within(stored)))


def restore_hours(tree: Tree, durations: set[str]) -> Tree:
    """Rewrite an expression so that it rounds duration columns as DuckDB would.

    DuckDB reads a table's durations as hours, without whole days.
    """

    def restore(node: Tree) -> Tree | None:
        if node.get("function_name", "").lower() not in _ROUNDING:
            return None
        names = columns_in(node) & durations
        return substitute(
            node, {name: template("to_microseconds(epoch_us($1))", name) for name in names}
        )

    return replace_nodes(tree, restore) if durations else tree


def keeps_shape(tree: Tree, reshaped: set[str], find_type: FindType) -> bool:
    """Return True if storing an interval expression's result cannot change its days and hours.

    That is certain only if the result consists of whole days and a remainder of less than a day.
    """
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
    """Raise BadQuery if an expression depends on days or hours that storage may have changed.

    `reshaped` names the interval columns in which, for example, 40 hours may have become 1 day and
    16 hours.
    """
    for node in walk_tree(tree) if reshaped else ():
        for operand in _inspected_operands(node):
            names = _reshaped_sources(operand, reshaped, find_type)
            if names and not _casts_other_members(node, find_type):
                name = min(names)
                refuse(
                    f"{function_of(node) or 'a cast'} of the interval {name!r} from a table or an "
                    "earlier step, which cannot tell 40 hours from 1 day and 16 hours",
                    f"measure it with epoch, or write to_microseconds(epoch_us({name})) for the "
                    "form without days",
                )


def _reshaped_sources(tree: Tree, reshaped: set[str], find_type: FindType) -> Columns:
    """Return the columns in `reshaped` whose days and hours can affect an expression's value."""
    sources: set[str] = set()

    def visit(node: Tree) -> Tree | None:
        if reshaped.isdisjoint(columns_in(node)) or not _may_have_intervals(node, find_type):
            return node
        if name := column_name(node):
            sources.add(name)
        return None

    replace_nodes(tree, visit)
    return Columns(sources)


def _casts_other_members(node: Tree, find_type: FindType) -> bool:
    """Return True if a cast leaves all intervals unchanged.

    An example is a cast that widens the other fields of a struct.
    """
    if node["class"] != "CAST":
        return False
    try:
        before, after = find_type(node["child"]), find_type(node)
    except BadQuery:
        return False
    return _interval_places(before) == _interval_places(after)


def _interval_places(sql_type: str) -> list[str]:
    return re.findall(r"[^,(]*INTERVAL", sql_type)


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
