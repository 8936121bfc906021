"""Planning of filters and inner joins: where each condition goes, and a first join order.

This order only avoids cross joins. `plan/join_order.py` improves it when sizes are known, so the
joins are left adjacent, and conditions that are not keys are applied after them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from itertools import combinations

from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.query.conditions import (
    EQUAL,
    NOT_DISTINCT,
    OR,
    can_move_to,
    implied_condition,
    partition,
    rejects_nulls,
)
from peerdisco.dataset.query.planning.joins import plan_join
from peerdisco.dataset.query.planning.nodes import columns_of
from peerdisco.dataset.query.planning.steps import StepBuilder
from peerdisco.dataset.query.relations import (
    Columns,
    DirectedJoin,
    Product,
    Relation,
    columns_in,
    restrict,
    subqueries_in,
)
from peerdisco.dataset.sql.expressions import Tree, is_random_tree


def simplify_product(product: Product) -> Product:
    """Merge nested products, and move left joins out of the way of the inner joins."""
    conditions = list(product.conditions)
    pending = list(product.inputs)
    inputs = []
    while pending:
        child = pending.pop(0)
        if _is_inner(child, conditions):
            pending[:0] = child.inputs
            conditions[:0] = child.expressions
        else:
            inputs.append(child)
    return _postpone_left_join(inputs, conditions)


def _is_inner(relation: Relation, conditions: Sequence[Tree]) -> bool:
    """Return True for a product, and for a left join whose unmatched rows the conditions drop."""
    if isinstance(relation, DirectedJoin) and relation.how == "left" and not relation.is_lateral:
        padded = relation.inputs[1].columns
        is_inner = any(rejects_nulls(condition, padded) for condition in conditions)
    else:
        is_inner = isinstance(relation, Product)
    return is_inner and not any(map(is_random_tree, relation.expressions))


def _postpone_left_join(inputs: Sequence[Relation], conditions: Sequence[Tree]) -> Product:
    """Rewrite `(a LEFT JOIN b) JOIN c` as `(a JOIN c) LEFT JOIN b`, if `c` is not joined to `b`.

    This also moves the conditions on `a` before the left join.
    """
    for join in inputs:
        if not isinstance(join, DirectedJoin) or join.how == "full":
            continue
        left, right = join.inputs
        tables = [left if child is join else child for child in inputs]
        available = Product(tables, []).columns
        early, late = partition(conditions, partial(can_move_to, columns=available))
        if columns_in(late) <= join.columns and not any(map(is_random_tree, join.conditions)):
            return Product([replace(join, inputs=[Product(tables, early), right])], late)
    return Product(inputs, conditions)


def distribute_conditions(product: Product) -> Product:
    """Move each condition that concerns only one input to that input.

    A correlated subquery stays, because it is usually cheaper after the joins have dropped rows.
    """
    own: dict[int, list[Tree]] = {number: [] for number in range(len(product.inputs))}
    remaining = []
    for condition in product.conditions:
        used = columns_in(condition)
        concerned = [number for number in own if used & product.inputs[number].columns] or [0]
        is_correlated = any(subquery.relation.outer for subquery in subqueries_in(condition))
        if len(concerned) == 1 and not is_correlated and not is_random_tree(condition):
            own[concerned[0]].append(condition)
            continue
        remaining.append(condition)
        for number in concerned if condition["type"] == OR else ():
            if implied := implied_condition(condition, product.inputs[number].columns):
                own[number].append(implied)
    return Product(list(map(restrict, product.inputs, own.values())), remaining)


def join_all(
    steps: StepBuilder, nodes: Sequence[Node], conditions: Sequence[Tree]
) -> tuple[Node, list[Tree]]:
    """Join nodes, and return the result with the conditions that remain to be applied."""
    nodes = list(nodes)
    links = [_Link(condition) for condition in conditions]
    while len(nodes) > 1:
        first, second, used = _choose_join(list(map(columns_of, nodes)), links)
        links = [link for link in links if link not in used]
        right = nodes.pop(second)
        on = [link.condition for link in used]
        nodes[first] = plan_join(steps, nodes[first], right, "inner", on)
    return nodes[0], [link.condition for link in links]


class _Link:
    """A condition that may connect two inputs of a product."""

    def __init__(self, condition: Tree) -> None:
        self.condition = condition
        self._columns = columns_in(condition)
        self._can_join = not subqueries_in(condition) and not is_random_tree(condition)
        is_equality = condition["type"] in (EQUAL, NOT_DISTINCT)
        self._operands = [columns_in(condition[side]) for side in ("left", "right") if is_equality]

    def is_key_of(self, left: Columns, right: Columns) -> bool:
        if not (self._can_join and self._operands and all(self._operands)):
            return False
        first, second = self._operands
        return (first <= left and second <= right) or (first <= right and second <= left)

    def connects(self, left: Columns, right: Columns) -> bool:
        rest = self._columns - left
        return self._can_join and bool(rest) and rest != self._columns and rest <= right


def _choose_join(inputs: Sequence[Columns], links: Sequence[_Link]) -> tuple[int, int, list[_Link]]:
    """Choose the first pair of inputs that has a key, or else any condition, in common."""
    for test in (_Link.is_key_of, _Link.connects):
        for first, second in combinations(range(len(inputs)), 2):
            used = [link for link in links if test(link, inputs[first], inputs[second])]
            if used:
                return first, second, used
    return 0, 1, []
