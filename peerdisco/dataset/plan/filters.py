"""The rule that moves filters towards the sources, so that fewer rows are joined and shuffled.

A moved filter sees rows that a join would have dropped, so it must not be able to raise. Nothing
moves across a function or a random step, or into a node that another step reads too.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from dataclasses import replace

from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, readers_in, rewritten, walk
from peerdisco.dataset.plan.python_steps import Read, Union
from peerdisco.dataset.plan.reshaping import Drop, Rename, Unnest
from peerdisco.dataset.plan.sql_steps import (
    EVERY,
    Aggregate,
    Distinct,
    Filter,
    Project,
    Sort,
    SqlStep,
    Window,
)
from peerdisco.dataset.sql.conditions import conjunction, conjuncts, may_raise
from peerdisco.dataset.sql.expressions import Expression
from peerdisco.dataset.tables.schemas import field_of, lowered


def push_filters(root: Node) -> Node:
    """Move each part of each filter as far towards the sources as it may go."""
    readers = readers_in(root)
    shared: set[Node] = set()

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        made = node.over(*inputs)
        if isinstance(node.step, Filter):
            made = _pushed(made, node.step.condition, shared)
        if len(readers[node]) > 1:
            shared.add(made)
        return made

    return rewritten(root, rewrite)


def _pushed(node: Node, condition: Expression, shared: Container[Node]) -> Node:
    (given,) = node.inputs
    if condition.is_random or not _past_filters(given).inputs:
        return node
    staying = []
    for part in conjuncts(condition):
        sides = _open_sides(given, part, shared)
        if sides and not any(_may_raise(part, given.inputs[side]) for side in sides):
            given = _filtered(given, part, shared)
        else:
            staying.append(part)
    if given is node.inputs[0]:
        return node
    return replace(node, step=Filter(conjunction(staying)), inputs=(given,)) if staying else given


def _past_filters(node: Node) -> Node:
    return _past_filters(node.inputs[0]) if isinstance(node.step, Filter) else node


def _may_raise(condition: Expression, given: Node) -> bool:
    """A column of which the sample had no value may get any type, as may those made of it."""
    before = walk(given)
    unseen = (name for one in before if isinstance(one.step, Read) for name in one.step.unseen)
    read = (name for one in before if isinstance(one.step, SqlStep) for name in one.step.reads(0))
    is_certain = lowered(unseen).isdisjoint(lowered([*condition.columns, *read]))
    return not is_certain or may_raise(condition, given.schema)


def _filtered(node: Node, condition: Expression, shared: Container[Node]) -> Node:
    """A node with a filter, which is as deep within it as may be."""
    if not (sides := _open_sides(node, condition, shared)):
        if isinstance(step := node.step, Filter) and step.is_moved and node not in shared:
            return replace(
                node, step=Filter(conjunction([step.condition, condition]), is_moved=True)
            )
        return Node(Filter(condition, is_moved=True), (node,), node.schema)
    inputs = enumerate(node.inputs)
    return node.over(
        *(_filtered(one, condition, shared) if n in sides else one for n, one in inputs)
    )


def _open_sides(node: Node, condition: Expression, shared: Container[Node]) -> Sequence[int]:
    """The inputs of a node on which a filter does the same as after it."""
    step, names = node.step, lowered(condition.columns)
    having = [side for side, one in enumerate(node.inputs) if names <= one.names]
    is_random = isinstance(step, SqlStep) and any(one.is_random for one in step.expressions)
    if node in shared or is_random or not names:
        return ()
    match step:
        case Filter():
            is_open = bool(_open_sides(node.inputs[0], condition, shared))
        case Project() | Rename() | Drop() | Unnest():
            is_open = all(map(step.keeps, names))
        case Aggregate() | Distinct() | Window():
            is_open = step.keys == EVERY or names <= lowered(step.keys)
        case Sort():
            is_open = True
        case Join():
            if 0 in having:
                return [] if step.keeps_unmatched(1) else [0]
            # A name that both sides have is that of the left one.
            left = node.inputs[0]
            is_own = not names & (left.names | lowered(step.keys[0]))
            is_open = is_own and step.how in ("inner", "right") and not step.asof
            is_open &= left.schema is not None or not step.suffix
        case Union():
            is_open = len(having) == len(node.inputs) and _keeps_types(node, names)
        case _:
            is_open = False
    return having if is_open else ()


def _keeps_types(union: Node, names: frozenset[str]) -> bool:
    return not any(one.is_guessed for one in walk(union)) and all(
        field_of(one.schema, name).type == field_of(union.schema, name).type
        for one in union.inputs
        for name in names
    )
