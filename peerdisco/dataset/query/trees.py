"""Helpers that build, compare and rewrite the syntax trees of SQL expressions.

Trees are the dictionaries of DuckDB's `json_serialize_sql`. They are never changed in place.
"""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Any

from peerdisco.dataset.sql.expressions import (
    Tree,
    function_names,
    parse_tree,
    replace_nodes,
    walk_tree,
)

TEMPLATES_MAX = 256
"""The number of parsed templates to cache."""
LOCATIONS = ("query_location", "query_location_length")
"""The fields that say where in the text a node was written."""

_parse_template = lru_cache(TEMPLATES_MAX)(parse_tree)
_NOT_COMPARED = frozenset({"alias", "subquery_plan", *LOCATIONS})


def reference(column: str) -> Tree:
    """Return an expression that refers to a column."""
    return {"class": "COLUMN_REF", "type": "COLUMN_REF", "alias": "", "column_names": [column]}


def column_name(tree: Tree) -> str | None:
    """Return the name if the expression is just an unqualified column, and otherwise None."""
    path = tree.get("column_names", ())
    return path[0] if len(path) == 1 else None


def template(text: str, *operands: Tree | str) -> Tree:
    """Build an expression from SQL in which `$1`, `$2`, ... stand for expressions or columns."""

    def fill(node: Tree) -> Tree | None:
        if node["class"] != "PARAMETER":
            return None
        operand = operands[int(node["identifier"]) - 1]
        return reference(operand) if isinstance(operand, str) else operand

    return replace_nodes(_parse_template(text), fill)


def string_constant(text: str) -> Tree:
    """Return a string literal."""
    return template("''") | {"literal": {"kind": "STRING", "text": text}}


def call(function: str, operands: Iterable[Tree]) -> Tree:
    """Return a call of a function with positional arguments."""
    arguments = [{"name": "", "expression": operand} for operand in operands]
    return template(f"{function}()") | {"arguments": arguments}


def arguments_of(node: Tree) -> list[Tree]:
    """Return the argument expressions of a function call."""
    return [argument["expression"] for argument in node["arguments"]]


def function_of(node: Tree) -> str:
    """Return the lowercase name of the function that a node calls, or an empty string."""
    return str(node["function_name"]).lower() if node["class"] == "FUNCTION" else ""


def is_aggregate(node: Tree) -> bool:
    """Return True for a call of an aggregate function without `OVER`."""
    return function_of(node) in function_names("aggregate")


def unnests(tree: Tree) -> bool:
    """Return True if an expression may turn one row into any number of rows."""
    return any(function_of(node) in function_names("unnest") for node in walk_tree(tree))


def substitute(tree: Tree, definitions: Mapping[str, Tree]) -> Tree:
    """Replace references to columns with the expressions in `definitions`."""

    def look_up(node: Tree) -> Tree | None:
        name = column_name(node)
        return None if name is None else definitions.get(name)

    return replace_nodes(tree, look_up)


def is_same(first: Any, second: Any) -> bool:
    """Return True if two trees are equal apart from their aliases and places in the text."""
    if isinstance(first, dict) and isinstance(second, dict):
        ignored = _NOT_COMPARED if "class" in first else LOCATIONS
        return all(key in ignored or is_same(part, second.get(key)) for key, part in first.items())
    if isinstance(first, list) and isinstance(second, list):
        return len(first) == len(second) and all(map(is_same, first, second))
    return bool(first == second)


def find_same(tree: Tree, definitions: Mapping[str, Tree]) -> str | None:
    """Return the column that is defined by the same expression as `tree`, if there is one."""
    return next((name for name, other in definitions.items() if is_same(tree, other)), None)
