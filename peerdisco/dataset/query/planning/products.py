"""Planning of filters and inner joins: where each condition goes, and a first join order.

This order only avoids cross joins. `plan/rules/join_order.py` improves it when sizes are known, so
the joins are left adjacent, and conditions that are not keys are applied after them. So are the
conditions that can fail (see `guards.py`).
"""

from collections.abc import Callable, Sequence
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
from peerdisco.dataset.query.guards import conditions_within, is_fragile, split_guarded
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
    """Return True if a relation can be treated as an inner join.

    This applies to a product, and to a left join whose unmatched rows the conditions drop.
    """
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
        if not columns_in(late) <= join.columns or any(map(is_random_tree, join.conditions)):
            continue
        if join.how != "left" or late:  # The join or a filter after it drops rows.
            whole = Product(inputs, conditions)
            links, filters = partition(early, partial(_must_join, rows=Product(tables, [])))
            if is_fragile(links, whole) and len(inputs) > 1:
                continue
            filters, guarded = split_guarded(filters, whole, conditions_within(whole))
            if not columns_in(guarded) <= join.columns:
                continue
            early = _in_written_order([*links, *filters], conditions)
            late = _in_written_order([*late, *guarded], conditions)
        return Product([replace(join, inputs=[Product(tables, early), right])], late)
    return Product(inputs, conditions)


def _must_join(condition: Tree, rows: Relation) -> bool:
    """Return True if a condition must be used unchanged as a join condition.

    Without it, the join would have to compare all pairs of rows.
    """
    is_equality = condition["type"] in (EQUAL, NOT_DISTINCT)
    return _links_tables(condition, rows) and (is_equality or not is_fragile(condition, rows))


def _links_tables(condition: Tree, rows: Relation) -> bool:
    """Return True if a condition uses several of the joined tables."""
    used = columns_in(condition)
    if not isinstance(rows, Product | DirectedJoin):
        return False
    concerned = [child for child in rows.inputs if used & child.columns]
    return len(concerned) > 1 or any(_links_tables(condition, child) for child in concerned)


def _in_written_order(chosen: Sequence[Tree], written: Sequence[Tree]) -> list[Tree]:
    """Sort conditions into the order in which the query states them.

    The error-tolerant copies that the planner has added come last.
    """
    places = {id(condition): place for place, condition in enumerate(written)}
    return sorted(chosen, key=lambda condition: places.get(id(condition), len(written)))


def distribute_conditions(product: Product) -> Product:
    """Move each condition that concerns only one input to that input.

    A correlated subquery stays, because it is usually cheaper after the joins have dropped rows.
    """
    own: dict[int, list[Tree]] = {number: [] for number in range(len(product.inputs))}
    guards = [tree for tree in product.conditions if not _can_distribute(tree, product)]
    remaining = []
    for condition in product.conditions:
        concerned = _concerned_inputs(condition, product)
        if _can_distribute(condition, product):
            early, late = split_guarded([condition], product, guards)
            own[concerned[0]] += early
            remaining += late
            continue
        remaining.append(condition)
        others = [guard for guard in guards if guard is not condition]
        for number in concerned if condition["type"] == OR else ():
            if implied := implied_condition(condition, product.inputs[number].columns):
                own[number] += split_guarded([implied], product, others)[0]
    return Product(list(map(restrict, product.inputs, own.values())), remaining)


def _concerned_inputs(condition: Tree, product: Product) -> list[int]:
    used = columns_in(condition)
    return [number for number, child in enumerate(product.inputs) if used & child.columns] or [0]


def _can_distribute(condition: Tree, product: Product) -> bool:
    is_correlated = any(subquery.relation.outer for subquery in subqueries_in(condition))
    has_one_input = len(_concerned_inputs(condition, product)) == 1
    return has_one_input and not is_correlated and not is_random_tree(condition)


def join_all(
    steps: StepBuilder,
    nodes: Sequence[Node],
    product: Product,
    apply_filter: Callable[[Node, Sequence[Tree]], Node],
) -> tuple[Node, list[Tree]]:
    """Join the nodes of a product's inputs, and return the result with the remaining conditions."""
    nodes = list(nodes)
    links = [_Link(condition, product) for condition in product.conditions]
    while len(nodes) > 1:
        first, second, used = _choose_join(list(map(columns_of, nodes)), links)
        for side in (first, second):
            ready = _guards_within(columns_of(nodes[side]), used, links)
            links = [link for link in links if link not in ready]
            nodes[side] = apply_filter(nodes[side], [link.condition for link in ready])
        links = [link for link in links if link not in used]
        right = nodes.pop(second)
        on = [link.condition for link in used]
        nodes[first] = plan_join(steps, nodes[first], right, "inner", on)
    return nodes[0], [link.condition for link in links]


class _Link:
    """A condition that may connect two inputs of a product."""

    def __init__(self, condition: Tree, product: Product) -> None:
        self.condition = condition
        self.is_fragile = is_fragile(condition, product)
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


def _guards_of(used: Sequence[_Link], links: Sequence[_Link]) -> list[_Link]:
    """Return the conditions that must run before a join, to keep its conditions from failing.

    These are the conditions outside `used` that the query states before a condition in `used` that
    can raise an error.
    """
    last = max((links.index(link) for link in used if link.is_fragile), default=0)
    return [link for link in links[:last] if link not in used]


def _guards_within(columns: Columns, used: Sequence[_Link], links: Sequence[_Link]) -> list[_Link]:
    """Return the conditions from `_guards_of` that can be applied to one side of the join.

    That side has the given `columns`.
    """
    return [
        link
        for link in _guards_of(used, links)
        if can_move_to(link.condition, columns)
        and (not link.is_fragile or links.index(link) < links.index(used[0]))
    ]


def _choose_join(inputs: Sequence[Columns], links: Sequence[_Link]) -> tuple[int, int, list[_Link]]:
    """Choose the next two inputs to join.

    The first pair with a common key is preferred, and then the first pair that any condition
    connects.

    A join on a fragile condition waits for the joins that may guard it.
    """
    for test in (_Link.is_key_of, _Link.connects):
        joins = [
            (first, second, used)
            for first, second in combinations(range(len(inputs)), 2)
            if (used := [link for link in links if test(link, inputs[first], inputs[second])])
        ]
        possible = {link for _, _, used in joins for link in used}
        if joins:
            unguarded = (join for join in joins if possible.isdisjoint(_guards_of(join[2], links)))
            return next(unguarded, joins[0])
    return 0, 1, []
