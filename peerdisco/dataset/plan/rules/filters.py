"""Filter pushdown: moving filters towards the sources, so that fewer rows are shuffled.

Each operand of an `and` moves separately:

    before                                    after
    filter amount > 5 and city = 'Oslo'       join on shop
      join on shop                              filter amount > 5
        read sales                                read sales
        read shops                              filter city = 'Oslo'
                                                  read shops

A pushed filter sees rows that the join would have dropped, so only conditions that cannot raise an
error are moved. No filter moves past a Python function or a random step, or into a node that has
several consumers. `shared_filters.py` handles such nodes.
"""

from collections.abc import Container, Sequence
from dataclasses import replace

from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, find_consumers, rewrite_plan, walk
from peerdisco.dataset.plan.python_steps import Read, Union
from peerdisco.dataset.plan.reshaping import Drop, Rename, Unnest
from peerdisco.dataset.plan.sql_steps import (
    EVERY,
    Aggregate,
    Arrange,
    Distinct,
    Filter,
    Project,
    Sort,
    SqlStep,
    Window,
)
from peerdisco.dataset.plan.windows import Numbering
from peerdisco.dataset.sql.conditions import conjunction, conjuncts, may_raise
from peerdisco.dataset.sql.expressions import Expression
from peerdisco.dataset.tables.schemas import find_field, lowercase_names


def push_table_filters(root: Node) -> Node:
    """Like `push_filters`, but put no filter between joins, so that they can be reordered."""
    return push_filters(root, between_joins=False)


def push_filters(root: Node, *, between_joins: bool = True) -> Node:
    """Push each filter condition as close to the sources as is safe."""
    readers = find_consumers(root)
    shared: set[Node] = set()

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        new_node = node.over(*inputs)
        if isinstance(node.step, Filter) and not node.step.is_moved:
            new_node = _push_filter(new_node, node.step.condition, shared, between_joins)
        if len(readers[node]) > 1:
            shared.add(new_node)
        return new_node

    return rewrite_plan(root, rewrite)


def _push_filter(
    node: Node, condition: Expression, shared: Container[Node], between_joins: bool
) -> Node:
    (child,) = node.inputs
    if condition.is_random or not _skip_filters(child).inputs:
        return node
    staying = []
    for part in conjuncts(condition):
        sides = find_pushable_sides(child, part, shared)
        is_postponed = not between_joins and _stops_at_join(child, part, shared)
        if (
            sides
            and not is_postponed
            and not any(may_raise_on(part, child.inputs[side]) for side in sides)
        ):
            child = _insert_filter(child, part, shared)
        else:
            staying.append(part)
    if child is node.inputs[0]:
        return node
    return replace(node, step=Filter(conjunction(staying)), inputs=(child,)) if staying else child


def _stops_at_join(node: Node, condition: Expression, shared: Container[Node]) -> bool:
    while sides := find_pushable_sides(node, condition, shared):
        node = node.inputs[sides[0]]
    return isinstance(node.step, Join)


def _skip_filters(node: Node) -> Node:
    return _skip_filters(node.inputs[0]) if isinstance(node.step, Filter) else node


def may_raise_on(condition: Expression, child: Node) -> bool:
    """Return True if evaluating the condition on the rows of `child` could raise an error.

    This is assumed if a CSV column without sampled values is involved, since its type is unknown.
    """
    upstream = walk(child)
    unseen = (name for node in upstream if isinstance(node.step, Read) for name in node.step.unseen)
    read = (
        name for node in upstream if isinstance(node.step, SqlStep) for name in node.step.reads(0)
    )
    is_certain = lowercase_names(unseen).isdisjoint(lowercase_names([*condition.columns, *read]))
    return not is_certain or may_raise(condition, child.schema)


def _insert_filter(node: Node, condition: Expression, shared: Container[Node]) -> Node:
    """Return the plan `node` with a filter inserted as close to the sources as is safe."""
    sides = find_pushable_sides(node, condition, shared)
    if not sides:
        step = node.step
        if isinstance(step, Filter) and step.is_moved and node not in shared:
            return replace(
                node, step=Filter(conjunction([step.condition, condition]), is_moved=True)
            )
        return Node(Filter(condition, is_moved=True), (node,), node.schema)
    inputs = enumerate(node.inputs)
    return node.over(
        *(
            _insert_filter(child, condition, shared) if side in sides else child
            for side, child in inputs
        )
    )


def find_pushable_sides(
    node: Node, condition: Expression, shared: Container[Node]
) -> Sequence[int]:
    """Return the indexes of the inputs to which a filter after `node` can safely be moved."""
    step = node.step
    names = lowercase_names(condition.columns)
    candidates = [side for side, child in enumerate(node.inputs) if names <= child.names]
    if node in shared or step.is_random or not names:
        return ()
    match step:
        case Filter():
            can_push = bool(find_pushable_sides(node.inputs[0], condition, shared))
        case Project() | Rename() | Drop() | Unnest():
            can_push = all(map(step.keeps, names))
        case Numbering():
            can_push = names.isdisjoint(lowercase_names(step.results))
        case Aggregate() | Distinct() | Window():
            can_push = step.keys == EVERY or names <= lowercase_names(step.keys)
        case Sort() | Arrange():
            can_push = True
        case Join():
            if 0 in candidates:
                return [] if step.keeps_unmatched(1) else [0]
            # A name that exists on both sides refers to the left column.
            left = node.inputs[0]
            is_right_only = not names & (left.names | lowercase_names(step.keys[0]))
            can_push = is_right_only and step.how in ("inner", "right") and not step.asof
            can_push &= left.schema is not None or not step.suffix
        case Union():
            can_push = len(candidates) == len(node.inputs) and _keeps_types(node, names)
        case _:
            can_push = False
    return candidates if can_push else ()


def _keeps_types(union: Node, names: frozenset[str]) -> bool:
    return not any(node.is_guessed for node in walk(union)) and all(
        find_field(child.schema, name).type == find_field(union.schema, name).type
        for child in union.inputs
        for name in names
    )
