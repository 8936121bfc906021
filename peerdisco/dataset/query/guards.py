"""Delays conditions that can raise an error until other joins and filters have run.

Those joins and filters are *guards*: they may remove the rows that would cause the error.

In `FROM facts JOIN measures USING (attribute) WHERE text::int > 5`, the cast must not fail for the
rows that the join drops. Yet the filter should reduce the join's input. It is therefore applied
twice: before the join in a *tolerant* form, which keeps the rows for which it fails, and after it.

A join key or a condition with a subquery has no tolerant form, and delaying it can be expensive. It
waits only if it is *fragile*, which means that it fails for ordinary values, as parsing does.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from peerdisco.dataset.query.relations import (
    DirectedJoin,
    Product,
    Relation,
    columns_in,
    is_stored,
    subqueries_in,
)
from peerdisco.dataset.query.strings import Strings, is_string
from peerdisco.dataset.query.trees import (
    arguments_of,
    column_name,
    function_of,
    is_aggregate,
    template,
)
from peerdisco.dataset.sql.expressions import Tree, function_names, is_random_tree, walk_tree
from peerdisco.dataset.sql.functions import Fails, find_properties

_WIDE_TYPES = re.compile(r"DOUBLE|BOOLEAN|DATE|TIME.*", re.IGNORECASE)
"""The types to which a cast succeeds for all values except strings."""


def is_fragile(part: Any, rows: Relation) -> bool:
    """Return True if expressions parse strings, or call a function that may reject its input."""
    return any(_rejects_values(node, rows.strings) for node in _unprotected_nodes(part))


def can_fail(condition: Tree, rows: Relation) -> bool:
    """Return True if evaluating a condition could raise an error.

    This covers the cases of `is_fragile`, and also overflow on the extreme values of a table.
    """
    computed = columns_in(list(filter(_can_overflow, _unprotected_nodes(condition))))
    return is_fragile(condition, rows) or any(is_stored(name, rows) for name in computed)


def split_guarded(
    conditions: Iterable[Tree], rows: Relation, guards: Sequence[Tree] = ()
) -> tuple[list[Tree], list[Tree]]:
    """Return the conditions to apply before a step that drops rows, and those to apply after it.

    `guards` are the step's own conditions. If they are fragile too, then a condition without a
    tolerant form does not wait, because it may be what protects them.
    """
    early = []
    late = []
    for condition in conditions:
        others = (guard for guard in guards if guard is not condition)
        if is_random_tree(condition) or not can_fail(condition, rows):
            early.append(condition)
        elif _has_tolerant_form(condition):
            early.append(_tolerate_errors(condition, rows))
            late.append(condition)
        elif is_fragile(condition, rows) and not any(_hides_fragile(tree, rows) for tree in others):
            late.append(condition)
        else:
            early.append(condition)
    return early, late


def postpone(
    conditions: Iterable[Tree], rows: Relation, must_wait: Callable[[Tree], object]
) -> tuple[list[Tree], list[Tree]]:
    """Split a filter's conditions into those to apply early and those to apply late.

    Both lists keep the order in which the conditions were written.

    The late part has the conditions that must wait, and the later ones that they may guard.
    """
    early: list[Tree] = []
    late: list[Tree] = []
    for condition in conditions:
        if must_wait(condition):
            late.append(condition)
        elif late:
            before, after = split_guarded([condition], rows)
            early += before
            late += after
        else:
            early.append(condition)
    return early, late


def conditions_within(relation: Relation) -> list[Tree]:
    """Return the conditions of the consecutive filters and joins at the top of a relation."""
    if not isinstance(relation, Product | DirectedJoin):
        return []
    inner = (tree for child in relation.inputs for tree in conditions_within(child))
    return [*inner, *relation.conditions]


def _hides_fragile(condition: Tree, rows: Relation) -> bool:
    """Like `is_fragile`, but also examine the correlated subqueries of the condition."""
    pending = [subquery.relation for subquery in subqueries_in(condition)]
    while pending:
        relation = pending.pop()
        if relation.outer:
            both = Product([rows, relation], [])
            if any(_hides_fragile(tree, both) for tree in relation.expressions):
                return True
            pending += relation.inputs
    return is_fragile(condition, rows)


def _has_tolerant_form(condition: Tree) -> bool:
    """Return True if a condition can be wrapped in DuckDB's TRY."""
    functions = set(map(function_of, walk_tree(condition)))
    return not subqueries_in(condition) and functions.isdisjoint(function_names("volatile"))


def _tolerate_errors(condition: Tree, rows: Relation) -> Tree:
    """Rewrite a condition so that it is true for the rows on which it would raise an error."""
    tolerant = template("coalesce(TRY(coalesce($1::BOOLEAN, false)), true)", condition)
    # TRY takes about 40 microseconds for each error, so invalid strings are recognized without it.
    for node in filter(_is_strict_cast, _unprotected_nodes(condition)):
        name = column_name(node["child"])
        if name and rows.strings.get(name):
            text = "CASE WHEN $1 IS NULL AND $2 IS NOT NULL THEN true ELSE $3 END"
            tolerant = template(text, node | {"try_cast": True}, name, tolerant)
    return tolerant


def _unprotected_nodes(part: Any) -> Iterator[Tree]:
    """Yield the nodes of expressions, except for those within TRY."""
    nodes = list(walk_tree(part))
    attempts = [node for node in nodes if node["type"] == "OPERATOR_TRY"]
    protected = set(map(id, walk_tree(attempts)))
    return (node for node in nodes if id(node) not in protected)


def _rejects_values(node: Tree, strings: Strings) -> bool:
    if _is_strict_cast(node):
        return is_string(node["child"], strings) is not False and bool(columns_in(node))
    function = function_of(node)
    fails = find_properties(node).fails
    if fails is Fails.ON_ZERO_DIVISOR:
        return bool(columns_in(arguments_of(node)[1:]))
    if function:
        is_safe = fails is not Fails.POSSIBLY or is_aggregate(node)
        return function == "error" or (not is_safe and bool(columns_in(node)))
    # A comparison of a string with another type casts the string.
    operands = _compared_operands(node)
    has_string = any(is_string(operand, strings) and columns_in(operand) for operand in operands)
    return has_string and any(is_string(operand, strings) is False for operand in operands)


def _can_overflow(node: Tree) -> bool:
    if _is_strict_cast(node):
        return not _WIDE_TYPES.fullmatch(node["type_expr"]["type_name"])
    return find_properties(node).fails is Fails.ON_OVERFLOW


def _is_strict_cast(node: Tree) -> bool:
    """Return True for a cast that raises an error if it cannot convert a value."""
    return node["class"] == "CAST" and not (node["try_cast"] or is_string(node, {}))


def _compared_operands(node: Tree) -> list[Tree]:
    match node["class"]:
        case "COMPARISON":
            return [node["left"], node["right"]]
        case "BETWEEN":
            return [node["input"], node["lower"], node["upper"]]
    return node["children"] if node["type"] in ("COMPARE_IN", "COMPARE_NOT_IN") else []
