"""Limits the depth of SQL syntax trees, and makes room for the trees within that limit.

A sum of 300 columns is a tree of 300 nested additions. Balancing it would change how floats are
rounded, so the functions that walk a tree recursively need a higher recursion limit instead.
"""

import json
import re
import sys
from collections.abc import Callable
from itertools import accumulate
from typing import Any

from peerdisco.errors import BadQuery

DEPTH_MAX = 400
"""The maximum number of nested operators, calls and subqueries."""
LEVELS_MAX = 4 * DEPTH_MAX
"""The maximum nesting of a tree's dictionaries and lists, of which a call takes three."""
PRINTED_LEVELS_MAX = 200
"""The nesting that DuckDB converts back to SQL in one piece. It refuses more than 256 levels."""
CUT_LEVEL = 100
FRAMES_PER_LEVEL = 4
CALLER_FRAMES = 1000
"""Python's default recursion limit, which is left to the code that calls the planner."""

TOO_DEEP = (
    f"the SQL is nested more than {DEPTH_MAX} levels deep, where each operator of a chain such as "
    "a + b + c is one level. Group a long chain with parentheses, as in (a + b) + (c + d), or "
    "compute its parts in separate steps"
)

_NOT_BRACKETS = re.compile(r'"(?:[^"\\]++|\\.)*+"|[^"\[\]{}]++')
_OPERATIONS = (
    "FUNCTION",
    "OPERATOR",
    "CAST",
    "CASE",
    "COMPARISON",
    "CONJUNCTION",
    "BETWEEN",
    "SUBQUERY",
)
"""The classes of the nodes whose SQL does not depend on their parent."""


def load_tree(document: str) -> dict[str, Any]:
    """Parse the result of `json_serialize_sql`. Raises BadQuery if the tree is too deep."""
    if is_deeper(document, PRINTED_LEVELS_MAX):
        levels = _count_levels(document)
        if levels > LEVELS_MAX:
            raise BadQuery(TOO_DEEP)
        # Other threads and later steps walk the tree too, so the limit is never lowered again.
        needed = CALLER_FRAMES + FRAMES_PER_LEVEL * levels
        sys.setrecursionlimit(max(sys.getrecursionlimit(), needed))
    try:
        tree: dict[str, Any] = json.loads(document)
    except RecursionError:  # C code is limited by the size of its thread's stack.
        raise BadQuery(TOO_DEEP) from None
    is_refused = "expression depth limit" in tree.get("error_message", "")
    if is_refused or (document.count('"class"') > DEPTH_MAX and _count_depth(tree) > DEPTH_MAX):
        raise BadQuery(TOO_DEEP)
    return tree


def is_deeper(document: str, levels: int) -> bool:
    """Return True if the objects and arrays of a JSON text are nested more than `levels` deep."""
    return document.count("{") + document.count("[") > levels and _count_levels(document) > levels


def cut_tree(part: Any, replace: Callable[[dict[str, Any]], Any], level: int = 0) -> Any:
    """Copy a syntax tree, and call `replace` for the first operations below `CUT_LEVEL`."""
    if isinstance(part, list):
        return [cut_tree(child, replace, level + 1) for child in part]
    if not isinstance(part, dict):
        return part
    if level > CUT_LEVEL and part.get("class") in _OPERATIONS:
        return replace(part)
    return {key: cut_tree(child, replace, level + 1) for key, child in part.items()}


def _count_levels(document: str) -> int:
    brackets = _NOT_BRACKETS.sub("", document)
    return max(accumulate(1 if bracket in "[{" else -1 for bracket in brackets), default=0)


def _count_depth(tree: dict[str, Any]) -> int:
    deepest = 0
    pending: list[tuple[Any, int]] = [(tree, 0)]
    while pending:
        part, depth = pending.pop()
        if isinstance(part, dict):
            depth += part.get("class") in _OPERATIONS
            deepest = max(deepest, depth)
            pending += ((child, depth) for child in part.values())
        elif isinstance(part, list):
            pending += ((child, depth) for child in part)
    return deepest
