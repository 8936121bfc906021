"""Filter pushdown into a node with several consumers, such as a `WITH` query that is used twice.

A row that fails the filters of every consumer is not needed:

    before: read -> agg by year -+-> filter year = 1
                                 +-> filter year = 2

    after:  read -> filter year = 1 or year = 2 -> agg by year -+-> filter year = 1
                                                                +-> filter year = 2

Each column gets a condition of its own, since each column can move to a different place. As in
`filters.py`, only conditions that cannot raise an error are moved, and never past a random step.
"""

from collections.abc import Container, Iterator

from peerdisco.dataset.plan.nodes import Consumers, Node, find_consumers, rewrite_plan
from peerdisco.dataset.plan.reshaping import Drop, Rename, find_input_column
from peerdisco.dataset.plan.rules.filters import find_pushable_sides, may_raise_on
from peerdisco.dataset.plan.sql_steps import Filter, Project
from peerdisco.dataset.sql.conditions import conjunction, conjuncts, disjunction, rename_column
from peerdisco.dataset.sql.expressions import Expression
from peerdisco.dataset.tables.schemas import lowercase_names

CONSUMERS_MAX = 16
"""A node with more consumers gets no filter, which would be slow to plan and drop few rows."""


def push_shared_filters(root: Node) -> Node:
    """Filter each node that has several consumers, keeping the rows that any of them needs."""
    consumers = find_consumers(root)
    shared: set[Node] = set()

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        new_node = node.over(*inputs)
        if len(consumers[node]) < 2:
            return new_node
        for condition in _find_common_conditions(node, consumers):
            # Directly before the consumers, a filter only helps a Parquet scan.
            is_useful = node.is_plain_parquet or _find_moves(new_node, condition, shared)
            if is_useful and not may_raise_on(condition, new_node):
                new_node = _insert_filter(new_node, condition, shared)
        shared.add(new_node)
        return new_node

    return rewrite_plan(root, rewrite)


def _find_common_conditions(node: Node, consumers: Consumers) -> Iterator[Expression]:
    """Yield a combined condition for each column on which all of a node's consumers filter."""
    if len(consumers[node]) > CONSUMERS_MAX:
        return
    by_consumer = []
    for consumer in consumers[node]:
        by_consumer.append(_collect_conditions(consumer, consumers))
        if not by_consumer[-1]:
            return
    for name in by_consumer[0]:
        if all(name in conditions for conditions in by_consumer):
            renamed = ([rename_column(part, name) for part in own[name]] for own in by_consumer)
            yield disjunction(list(map(conjunction, renamed)))


def _collect_conditions(node: Node, consumers: Consumers) -> dict[str, list[Expression]]:
    """Collect the single-column filter conditions of a node and of the steps after it.

    They are keyed by the column's lowercase name in the node's input.
    """
    step = node.step
    if step.is_random or not isinstance(step, Filter | Project | Rename | Drop):
        return {}
    is_followed = len(consumers[node]) == 1
    conditions: dict[str, list[Expression]] = {}
    for part in conjuncts(step.condition) if isinstance(step, Filter) else ():
        name, *others = lowercase_names(part.columns) or [""]
        if not others and name in node.names:
            conditions.setdefault(name, []).append(part)
    later = _collect_conditions(consumers[node][0], consumers) if is_followed else {}
    for name, parts in later.items():
        origin = name if isinstance(step, Filter) else find_input_column(step, name)
        if origin is not None and origin.lower() in node.inputs[0].names:
            conditions.setdefault(origin.lower(), []).extend(parts)
    return conditions


def _find_moves(
    node: Node, condition: Expression, shared: Container[Node]
) -> dict[int, Expression]:
    """Return the inputs to which a filter after `node` can move, with its condition for each."""
    if node in shared or node.step.is_random:
        return {}
    if isinstance(node.step, Filter):
        return {0: condition} if _find_moves(node.inputs[0], condition, shared) else {}
    origin = find_input_column(node.step, condition.columns[0].lower())
    if origin is not None and origin.lower() in node.inputs[0].names:
        return {0: rename_column(condition, origin)}
    return dict.fromkeys(find_pushable_sides(node, condition, shared), condition)


def _insert_filter(node: Node, condition: Expression, shared: Container[Node]) -> Node:
    moves = _find_moves(node, condition, shared)
    if not moves:
        return Node(Filter(condition, is_moved=True), (node,), node.schema)
    return node.over(
        *(
            _insert_filter(child, moves[side], shared) if side in moves else child
            for side, child in enumerate(node.inputs)
        )
    )
