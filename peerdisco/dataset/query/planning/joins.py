"""Planning of one join: equalities become its keys, and other conditions become its `where`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from pyarrow import types

from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, has_unsampled_column
from peerdisco.dataset.query.conditions import NOT_DISTINCT, equated_sides
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.planning.nodes import add_step, arrow_type, columns_of, may_widen
from peerdisco.dataset.query.planning.steps import StepBuilder, convert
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
    ours, theirs, others = prepare_keys(steps, left, right, conditions)
    where = steps.condition(others, ours.node, theirs.node) if others else None
    step = Join((tuple(ours.keys), tuple(theirs.keys)), how, broadcast=None, where=where)
    return add_step(step, ours.node, theirs.node)


def prepare_keys(
    steps: StepBuilder, left: Node, right: Node, conditions: Sequence[Tree]
) -> tuple[Side, Side, list[Tree]]:
    """Compute the key columns of both sides, and return them with the remaining conditions."""
    pairs = []
    operators = []
    others = []
    for condition in conditions:
        pair = equated_sides(condition, columns_of(left), columns_of(right))
        if pair:
            pairs.append(pair)
            operators.append(condition["type"])
        else:
            others.append(condition)
    ours, theirs = _add_keys(steps, left, right, pairs)
    converted = []
    for our_key, their_key, operator in zip(ours.keys, theirs.keys, operators, strict=True):
        keys = _convert_keys(steps, Operand(ours.node, our_key), Operand(theirs.node, their_key))
        if operator == NOT_DISTINCT:  # A null matches nothing, but a list with a null does.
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
