"""Decorrelation: rewriting a subquery that refers to outer columns as one side of a join.

If only filters refer to outer columns, `lift_conditions` turns them into join conditions. In every
other case, `Domain` computes the subquery for all distinct outer values at once.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from pyarrow import types

from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.query.aggregates import value_after_outer_join
from peerdisco.dataset.query.conditions import EQUAL, partition
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.guards import is_fragile, split_guarded
from peerdisco.dataset.query.planning.nodes import arrow_type
from peerdisco.dataset.query.planning.steps import StepBuilder
from peerdisco.dataset.query.relations import (
    Columns,
    Concatenation,
    Deduplication,
    DirectedJoin,
    Extension,
    Grouping,
    GroupingSets,
    Ordering,
    Product,
    Relation,
    Scan,
    View,
    Windowing,
    columns_in,
    drop_ambiguous,
    extend,
    restrict,
    subqueries_in,
)
from peerdisco.dataset.query.row_order import order_windows, row_order
from peerdisco.dataset.query.trees import call, reference, string_constant, template
from peerdisco.dataset.sql.expressions import Tree, is_random_tree


class Decorrelated(NamedTuple):
    """A relation without outer columns, and the conditions that match it to the outer rows."""

    relation: Relation
    conditions: list[Tree]


def decorrelate(steps: StepBuilder, outer_rows: Node, relation: Relation) -> Decorrelated:
    """Prepare a subquery for a join with the rows of its enclosing query."""
    return lift_conditions(relation) or Domain(steps, outer_rows, relation.outer).apply(relation)


def lift_conditions(relation: Relation) -> Decorrelated | None:
    """Decorrelate a subquery by moving its filters on outer columns into the join.

    Returns None if the subquery would still refer to outer columns.
    """
    if not relation.outer:
        return Decorrelated(relation, [])
    _check_not_random(relation)
    available = relation.input_columns
    lifted: list[Tree] = []
    if isinstance(relation, Product):
        kept, lifted = partition(relation.conditions, lambda tree: columns_in(tree) <= available)
        if any(tree["type"] == EQUAL for tree in lifted) and is_fragile(kept, relation):
            kept, guarded = split_guarded(kept, relation)
            lifted += guarded
        relation = replace(relation, conditions=kept)
    elif not (isinstance(relation, Extension) and relation.used <= available):
        return None
    inputs = []
    for child in map(lift_conditions, relation.inputs):
        if child is None:
            return None
        inputs.append(child.relation)
        lifted += child.conditions
    # The lifted conditions may be all that protects a cast from the rows that it cannot convert.
    if subqueries_in(lifted) or is_fragile(relation.expressions, relation):
        return None
    return Decorrelated(replace(relation, inputs=inputs), lifted)


def _check_not_random(relation: Relation) -> None:
    if any(map(is_random_tree, relation.expressions)):
        refuse("random functions in a correlated subquery", "use a join and a window instead")


class Domain:
    """The distinct values of the outer columns that a subquery refers to.

    The domain is joined to the subquery's tables under the outer columns' own names, so that no
    expression has to change. Groups, windows and limits then apply to each value separately.
    """

    def __init__(self, steps: StepBuilder, outer_rows: Node, columns: Columns) -> None:
        self._names = steps.names
        self._columns = sorted(columns)
        values = steps.aggregate(outer_rows, self._columns, {})
        self._values = Scan([], values, {name: name for name in self._columns})

    def apply(self, relation: Relation) -> Decorrelated:
        """Evaluate a subquery once for each distinct combination of the outer columns' values."""
        return self._rename(self._push(relation))

    def aggregate(self, grouping: Grouping) -> Decorrelated:
        """Compute a subquery's ungrouped aggregates for each value of the outer columns.

        Values that have no input rows produce no result.
        """
        _check_not_random(grouping)
        rows = self._push(*grouping.inputs)
        return self._rename(Grouping([rows], self._columns, grouping.calls))

    def _rename(self, relation: Relation) -> Decorrelated:
        """Rename the outer columns in a relation, so that it can be joined to the outer rows."""
        copies = {self._names.allocate(name, "outer"): name for name in self._columns}
        others = {name: name for name in sorted(relation.columns.difference(self._columns))}
        match = template("$1 = $2", self._encode(self._columns), self._encode(list(copies)))
        return Decorrelated(View([relation], others | copies), [match])

    def _push(self, relation: Relation) -> Relation:
        """Rewrite a relation so that the outer columns that it refers to become its own columns."""
        if not self._is_used_by(relation):
            return Product([relation, self._values], [])
        _check_not_random(relation)
        if isinstance(relation, Product):
            return self._push_into_product(relation)
        if isinstance(relation, DirectedJoin):
            return self._push_into_join(relation)
        inputs = list(map(self._push, relation.inputs))
        match relation:
            case Grouping():
                return self._group_each(relation, *inputs)
            case Ordering():
                return self._limit_each(relation, *inputs)
            case Windowing():
                return self._window_each(relation, *inputs)
            case Deduplication():
                return Deduplication(inputs, [*relation.keys, *self._columns], relation.order)
            case View():
                return View(inputs, {**relation.sources, **self._values.sources})
            case Concatenation():
                passed = {name: [reference(name)] * len(inputs) for name in self._columns}
                return replace(relation, inputs=inputs, sources={**relation.sources, **passed})
        return replace(relation, inputs=inputs)

    def _is_used_by(self, relation: Relation) -> bool:
        return not relation.outer.isdisjoint(self._columns)

    def _push_into_product(self, product: Product) -> Relation:
        dependent = list(filter(self._is_used_by, product.inputs))
        inputs = [child for child in product.inputs if child not in dependent]
        inputs.append(self._push(dependent[0]) if dependent else self._values)
        conditions = list(product.conditions)
        for child, matches in map(self.apply, dependent[1:]):
            inputs.append(child)
            conditions += matches
        return Product(inputs, conditions)

    def _push_into_join(self, join: DirectedJoin) -> Relation:
        if join.how == "full":
            refuse("a FULL JOIN that refers to outer columns", "move those conditions to WHERE")
        # If the right side uses the domain, this makes the join lateral.
        left, right = join.inputs
        return replace(join, inputs=[self._push(left), right])

    def _group_each(self, grouping: Grouping, rows: Relation) -> Relation:
        keys = [*grouping.keys, *self._columns]
        if isinstance(grouping, GroupingSets):
            if not all(grouping.sets):
                refuse("ROLLUP, CUBE or () in a correlated subquery", "use UNION ALL for the total")
            sets = [included.union(self._columns) for included in grouping.sets]
            return replace(grouping, inputs=[rows], keys=keys, sets=sets)
        if grouping.keys:
            return Grouping([rows], keys, grouping.calls)
        # An aggregate without keys returns a row even for a value that has no input rows.
        calls = {}
        results = {}
        for name, aggregate in grouping.calls.items():
            column = self._names.allocate(name)
            calls[column] = aggregate
            results[name] = value_after_outer_join(column, aggregate)
        groups, matches = self._rename(Grouping([rows], keys, calls))
        return extend(DirectedJoin([self._values, groups], "left", matches), results)

    def _window_each(self, windowing: Windowing, rows: Relation) -> Relation:
        order = row_order(*windowing.inputs).after_shuffle()
        ordered = order_windows(rows, order, windowing.calls)
        calls = {name: self._partition(window) for name, window in ordered.calls.items()}
        return replace(ordered, calls=calls)

    def _limit_each(self, ordering: Ordering, rows: Relation) -> Relation:
        if ordering.keeps_all_rows:
            return rows
        order = [key.to_syntax() for key in drop_ambiguous(ordering.order)]
        window = template("row_number() OVER (ORDER BY $1)", self._columns[0])
        window |= {"orders": order or window["orders"]}
        position = self._names.allocate("row_number")
        bounds = [template(f"$1 > {ordering.offset}", position)]
        if ordering.limit is not None:
            bounds.append(template(f"$1 <= {ordering.offset + ordering.limit}", position))
        return restrict(Windowing([rows], {position: self._partition(window)}), bounds)

    def _partition(self, window: Tree) -> Tree:
        return window | {"partitions": [*map(reference, self._columns), *window["partitions"]]}

    def _encode(self, columns: Sequence[str]) -> Tree:
        """Encode the outer columns, or their copies, as one join key in which nulls match."""
        arguments = []
        for name, original in zip(columns, self._columns, strict=True):
            is_duration = types.is_duration(arrow_type(self._values.node, original))
            value = template("epoch_us($1)", name) if is_duration else reference(name)
            arguments += [value, string_constant("ASC NULLS LAST")]
        return call("create_sort_key", arguments)
