"""Planning of one join: equalities become its keys, and other conditions become its `where`."""

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from pyarrow import types

from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, has_unsampled_column
from peerdisco.dataset.query.conditions import AND, NOT_DISTINCT, combine, equated_sides, partition
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.guards import is_fragile
from peerdisco.dataset.query.planning.nodes import add_step, arrow_type, columns_of, may_widen
from peerdisco.dataset.query.planning.steps import StepBuilder, convert
from peerdisco.dataset.query.relations import AsofJoin, Product, Scan
from peerdisco.dataset.query.strings import is_string
from peerdisco.dataset.query.trees import call, reference, template
from peerdisco.dataset.sql.engine import planning_engine
from peerdisco.dataset.sql.expressions import Tree


class Side(NamedTuple):
    """One input of a join, and its key columns."""

    node: Node
    keys: list[str]


class Operand(NamedTuple):
    """A column that is compared with a column of another node."""

    node: Node
    column: str


def plan_join(
    steps: StepBuilder, left: Node, right: Node, how: str, conditions: Sequence[Tree]
) -> Node:
    """Join two nodes that have no column in common."""
    left, right, conditions = _guard_by_keys(steps, left, right, how, conditions)
    return _add_join(steps, left, right, how, conditions)


def plan_asof_join(steps: StepBuilder, left: Node, right: Node, join: AsofJoin) -> Node:
    """Join each left row to the latest right row that has the same keys."""
    ours, theirs, _ = prepare_keys(steps, left, right, join.pairs)
    times = ours.keys.pop(), theirs.keys.pop()
    if any(map(steps.is_stored_as_text, (ours.node, theirs.node), times)):
        refuse("an ASOF JOIN by a type such as ENUM", "cast it to a number or a timestamp")
    step = Join((tuple(ours.keys), tuple(theirs.keys)), join.how, broadcast=None, asof=times)
    return add_step(step, ours.node, theirs.node)


def _guard_by_keys(
    steps: StepBuilder, left: Node, right: Node, how: str, conditions: Sequence[Tree]
) -> tuple[Node, Node, Sequence[Tree]]:
    """Keep join conditions that can raise an error from seeing rows that cannot match.

    These are the rows that the join's other keys rule out.

    A key is computed before the join, so a semi join drops those rows first where that is allowed.
    """
    sides = columns_of(left), columns_of(right)
    rows = Product([_as_relation(left), _as_relation(right)], [])
    keys = [tree for tree in conditions if equated_sides(tree, *sides)]
    safe = [key for key in keys if not is_fragile(key, rows)]
    if not safe:
        return left, right, conditions

    def can_fail_on(side: int) -> bool:
        pairs = filter(None, (equated_sides(key, *sides) for key in keys if key not in safe))
        return any(
            is_fragile(pair[side], rows)
            or (is_string(pair[side], rows.strings) and not is_string(pair[1 - side], rows.strings))
            for pair in pairs
        )

    if how in ("inner", "semi") and can_fail_on(0):
        left = _add_join(steps, left, right, "semi", safe)
    if how != "full" and can_fail_on(1):
        right = _add_join(steps, right, left, "semi", safe)
    guarded = [
        template("CASE WHEN $1 THEN $2 END", combine(AND, safe), tree)
        if tree not in keys and is_fragile(tree, rows)
        else tree
        for tree in conditions
    ]
    return left, right, guarded


def _as_relation(node: Node) -> Scan:
    return Scan([], node, {name: name for name in columns_of(node)})


def _add_join(
    steps: StepBuilder, left: Node, right: Node, how: str, conditions: Sequence[Tree]
) -> Node:
    ours, theirs, others = prepare_keys(steps, left, right, conditions)
    where = steps.condition(others, ours.node, theirs.node) if others else None
    step = Join((tuple(ours.keys), tuple(theirs.keys)), how, broadcast=None, where=where)
    return add_step(step, ours.node, theirs.node)


def prepare_keys(
    steps: StepBuilder, left: Node, right: Node, conditions: Sequence[Tree]
) -> tuple[Side, Side, list[Tree]]:
    """Compute the key columns of both sides, and return them with the remaining conditions."""
    find_pair = partial(equated_sides, left=columns_of(left), right=columns_of(right))
    equalities, others = partition(conditions, find_pair)
    pairs = list(filter(None, map(find_pair, equalities)))
    ours, theirs = _add_keys(steps, left, right, pairs)
    converted = []
    for our_key, their_key, equality in zip(ours.keys, theirs.keys, equalities, strict=True):
        keys = _convert_keys(steps, Operand(ours.node, our_key), Operand(theirs.node, their_key))
        if equality["type"] == NOT_DISTINCT:  # A null matches nothing, but a list with a null does.
            keys = [call("list_value", [key]) for key in keys]
        converted.append(keys)
    return *_add_keys(steps, ours.node, theirs.node, converted), others


def _add_keys(
    steps: StepBuilder, left: Node, right: Node, pairs: Sequence[Sequence[Tree]]
) -> tuple[Side, Side]:
    ours = Side(*steps.as_columns(left, [pair[0] for pair in pairs]))
    theirs = Side(*steps.as_columns(right, [pair[1] for pair in pairs]))
    return ours, theirs


def compares_as_stored(steps: StepBuilder, first: Operand, second: Operand) -> bool:
    """Return True if SQL compares two columns without a cast that could change their values."""
    if steps.is_stored_as_text(*first) or steps.is_stored_as_text(*second):
        return False
    kinds = arrow_type(*first), arrow_type(*second)
    is_exact = all(types.is_integer(kind) or types.is_decimal(kind) for kind in kinds)
    return is_exact or kinds[0] == kinds[1] or any(map(types.is_null, kinds))


def _convert_keys(steps: StepBuilder, *operands: Operand) -> list[Tree]:
    """Apply the implicit casts of `=`, so that equal keys are shuffled to the same task."""
    keys = [reference(operand.column) for operand in operands]
    if compares_as_stored(steps, *operands):
        return keys
    sql_types = [steps.sql_types(node, [reference(name)])[0] for node, name in operands]
    if all(sql_type.startswith(("VARCHAR", "ENUM(")) for sql_type in sql_types):
        return keys
    if "VARCHAR" in sql_types:
        text = sql_types.index("VARCHAR")
        other = 1 - text
        if may_widen(operands[other].node):
            refuse(
                f"joining the string {operands[text].column!r} to {operands[other].column!r}, "
                "whose type is guessed",
                "cast one of them, or pass the type to read with schema=",
            )
        if has_unsampled_column(operands[text].node):  # The cast could round its actual values.
            refuse(
                f"joining the string {operands[text].column!r} to {operands[other].column!r} if "
                "a CSV column has no values in the sample",
                "cast one of them, or pass that column's type to read with schema=",
            )
        keys[text] = template(f"$1::{sql_types[other]}", keys[text])
        return keys
    statement = f"SELECT typeof(coalesce(NULL::{sql_types[0]}, NULL::{sql_types[1]}))"
    common = planning_engine().rows(statement)[0][0]
    return [
        key if sql_type == common else convert(key, common, operand.node)
        for key, sql_type, operand in zip(keys, sql_types, operands, strict=True)
    ]
