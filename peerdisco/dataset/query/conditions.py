"""Boolean algebra on resolved conditions: splitting, factoring and implications."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import takewhile

from peerdisco.dataset.query.relations import Columns, columns_in, subqueries_in
from peerdisco.dataset.query.trees import arguments_of, column_name, function_of, is_same
from peerdisco.dataset.sql.expressions import Tree, is_random_tree, walk_tree

AND = "CONJUNCTION_AND"
OR = "CONJUNCTION_OR"
EQUAL = "COMPARE_EQUAL"
NOT_DISTINCT = "COMPARE_NOT_DISTINCT_FROM"

_STRICT_OPERATORS = ("+", "-", "*", "/", "~~", "!~~")
"""Operators that return null if any operand is null. `~~` is LIKE."""


def combine(operator: str, conditions: Sequence[Tree]) -> Tree:
    """Combine one or more conditions with `AND` or `OR`."""
    if len(conditions) == 1:
        return conditions[0]
    return {"class": "CONJUNCTION", "type": operator, "alias": "", "children": list(conditions)}


def split_condition(condition: Tree) -> list[Tree]:
    """Split a condition into parts that must all be true.

    A part that all branches of an OR have in common is factored out, since it may be a join key:
    `(a AND b) OR (a AND c)` becomes `a` and `b OR c`.
    """
    if condition["type"] == AND:
        return [part for child in condition["children"] for part in split_condition(child)]
    if condition["type"] != OR or is_random_tree(condition):
        return [condition]
    branches = list(map(split_condition, condition["children"]))
    common = [part for part in branches[0] if all(_contains(other, part) for other in branches)]
    if not common:
        return [condition]
    remainders = [[part for part in branch if not _contains(common, part)] for branch in branches]
    if not all(remainders):
        return common
    # A computation that follows another part in some branch may rely on it as a guard.
    leading = [list(takewhile(partial(_contains, common), branch)) for branch in branches]
    early, late = partition(
        common,
        lambda part: _only_compares(part) or all(_contains(parts, part) for parts in leading),
    )
    return [*early, combine(OR, [combine(AND, parts) for parts in remainders]), *late]


def _contains(conditions: Iterable[Tree], condition: Tree) -> bool:
    return any(is_same(condition, other) for other in conditions)


def partition(
    conditions: Iterable[Tree], test: Callable[[Tree], object]
) -> tuple[list[Tree], list[Tree]]:
    """Return the conditions that pass a test, and the conditions that do not."""
    passed: list[Tree] = []
    failed: list[Tree] = []
    for condition in conditions:
        (passed if test(condition) else failed).append(condition)
    return passed, failed


def can_move_to(condition: Tree, columns: Columns) -> bool:
    """Return True if a condition can be evaluated before a join, on the side with `columns`."""
    return columns_in(condition) <= columns and not is_random_tree(condition)


def implied_condition(condition: Tree, columns: Columns) -> Tree | None:
    """Return a condition on only `columns` that is true whenever `condition` is, if one exists.

    For example, `(a = 1 AND b = 2) OR (a = 3 AND b = 4)` implies `a = 1 OR a = 3`.
    """
    if condition["type"] not in (AND, OR):
        return condition if _only_compares(condition) and can_move_to(condition, columns) else None
    implied = [implied_condition(child, columns) for child in condition["children"]]
    found = [part for part in implied if part]
    if not found or (condition["type"] == OR and len(found) < len(implied)):
        return None
    return combine(condition["type"], found)


def _only_compares(condition: Tree) -> bool:
    """Return True if a condition only compares columns, without computing anything from them.

    A computation could fail, so it may rely on an earlier condition to exclude bad rows.
    """
    computations = [node for node in walk_tree(condition) if node["class"] in ("CAST", "FUNCTION")]
    return not columns_in(computations) and not subqueries_in(condition)


def equated_sides(condition: Tree, left: Columns, right: Columns) -> tuple[Tree, Tree] | None:
    """If a condition equates an expression of `left` with one of `right`, return these two."""
    if condition["type"] not in (EQUAL, NOT_DISTINCT):
        return None
    operands = condition["left"], condition["right"]
    first, second = map(columns_in, operands)
    if not first or not second or is_random_tree(condition):
        return None
    if first <= left and second <= right:
        return operands
    return operands[::-1] if second <= left and first <= right else None


def strict_operands(tree: Tree) -> list[Tree]:
    """Return the parts of an expression that make the whole expression null if they are null."""
    operands = []
    if tree["class"] == "COMPARISON" and "DISTINCT" not in tree["type"]:
        operands = [tree["left"], tree["right"]]
    elif tree["class"] == "BETWEEN":
        operands = [tree["input"]]
    elif tree["type"] in ("COMPARE_IN", "OPERATOR_NOT"):
        operands = tree["children"][:1]
    elif function_of(tree) in _STRICT_OPERATORS:
        operands = arguments_of(tree)
    return [tree, *(part for operand in operands for part in strict_operands(operand))]


def is_null_with(tree: Tree, columns: Columns) -> bool:
    """Return True if an expression is known to be null when all `columns` are null."""
    return any(column_name(part) in columns for part in strict_operands(tree))


def rejects_nulls(condition: Tree, columns: Columns) -> bool:
    """Return True if a condition is known to drop the rows in which all `columns` are null."""
    is_null_test = condition["type"] == "OPERATOR_IS_NOT_NULL"
    return is_null_with(condition["children"][0] if is_null_test else condition, columns)
