"""Conversion of relations to the nodes of a logical plan."""

from collections.abc import Iterable, Sequence
from functools import partial

from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.order import ROWS_MAX, break_ties, find_order_origin, plan_limit
from peerdisco.dataset.plan.sql_steps import Distinct, Sort
from peerdisco.dataset.query.aggregates import takes_input_order
from peerdisco.dataset.query.conditions import can_move_to, partition
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.guards import is_fragile, postpone, split_guarded
from peerdisco.dataset.query.names import is_usable_name
from peerdisco.dataset.query.observers import Observers
from peerdisco.dataset.query.planning.correlation import decorrelate
from peerdisco.dataset.query.planning.grouping_sets import plan_grouping_sets
from peerdisco.dataset.query.planning.joins import plan_asof_join, plan_join
from peerdisco.dataset.query.planning.nodes import add_step, columns_of
from peerdisco.dataset.query.planning.numbering import number_rows
from peerdisco.dataset.query.planning.products import (
    distribute_conditions,
    join_all,
    simplify_product,
)
from peerdisco.dataset.query.planning.steps import StepBuilder
from peerdisco.dataset.query.planning.subqueries import OuterRows
from peerdisco.dataset.query.planning.unions import plan_union
from peerdisco.dataset.query.planning.unnesting import plan_unnesting
from peerdisco.dataset.query.relations import (
    AMBIGUOUS,
    AsofJoin,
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
    Unnesting,
    View,
    Windowing,
    columns_in,
    drop_ambiguous,
    restrict,
    subqueries_in,
)
from peerdisco.dataset.query.trees import function_of, reference, substitute, unnests
from peerdisco.dataset.sql.expressions import Tree, replace_nodes, walk_tree


class Planner:
    """Builds the logical plan of one query."""

    def __init__(self, steps: StepBuilder, observers: Observers) -> None:
        self._steps = steps
        self._observers = observers
        self._shared: dict[Relation, Node] = {}

    def plan(self, relation: Relation, wanted: Columns) -> Node:
        """Plan a relation that has no outer columns.

        The node has at least those of the relation's columns that are `wanted`.
        """
        wanted &= relation.columns
        match relation:
            case Scan():
                return self._plan_scan(relation, wanted, [])
            case View():
                return self._plan_view(relation, wanted)
            case Product():
                return self._plan_product(relation, wanted)
            case DirectedJoin():
                return self._plan_directed_join(relation, wanted)
            case AsofJoin():
                return self._plan_asof_join(relation, wanted)
            case Unnesting():
                return self._plan_unnesting(relation, wanted)
            case Extension():
                return self._plan_extension(relation, wanted)
            case Windowing():
                return self._plan_windowing(relation, wanted)
            case Grouping():
                return self._plan_grouping(relation, wanted)
            case Deduplication():
                return self._plan_deduplication(relation, wanted)
            case Ordering():
                return self._plan_ordering(relation, wanted)
        assert isinstance(relation, Concatenation)
        return self._plan_concatenation(relation, wanted)

    def plan_exactly(self, relation: Relation, columns: Sequence[str]) -> Node:
        """Plan a relation so that the node has only the given columns, in that order."""
        results = {name: reference(name) for name in columns}
        if not isinstance(relation, Extension) or any(map(unnests, relation.expressions)):
            return self._steps.select(self.plan(relation, Columns(columns)), results)
        results = {name: relation.results.get(name, tree) for name, tree in results.items()}
        return self._steps.select(*self._plan_input(relation, Columns(), results))

    def _plan_only(self, relation: Relation, wanted: Columns) -> Node:
        """Plan the input of a step that reads all columns, such as a sort that breaks ties."""
        if isinstance(relation, Extension):
            return self.plan_exactly(relation, sorted(wanted))
        return self._steps.narrow(self.plan(relation, wanted), wanted)

    def _outer_rows(self, node: Node) -> OuterRows:
        return OuterRows(node, self._steps, self.plan)

    def _plan_input(
        self, relation: Relation, passed: Columns, results: dict[str, Tree]
    ) -> tuple[Node, dict[str, Tree]]:
        """Plan the input of an operator that computes `results`, including their subqueries."""
        needed = passed | columns_in(list(results.values()))
        rows = self._outer_rows(self.plan(relation.inputs[0], needed))
        evaluated = {name: rows.evaluate(tree) for name, tree in results.items()}
        return rows.node, evaluated

    def _plan_scan(self, scan: Scan, wanted: Columns, conditions: Sequence[Tree]) -> Node:
        """Filter a table before renaming its columns, so that its reader can skip rows."""
        if scan.is_table:
            self._steps.track_table(scan)
        is_renamed = any(name != source for name, source in scan.sources.items())
        if not is_renamed and scan.columns == columns_of(scan.node):
            return self._steps.filter(scan.node, conditions)
        early, late = postpone(conditions, scan, partial(_needs_unique_names, scan=scan))
        needed = wanted | columns_in(late)
        sources = {name: reference(source) for name, source in scan.sources.items()}
        steps = self._steps.for_table(scan)
        node = steps.filter(scan.node, [substitute(condition, sources) for condition in early])
        node = steps.select(node, {name: sources[name] for name in sources if name in needed})
        return self._steps.filter(node, late)

    def _plan_view(self, view: View, wanted: Columns) -> Node:
        (relation,) = view.inputs
        results = {name: reference(view.sources[name]) for name in view.sources if name in wanted}
        if not view.is_shared:
            return self._steps.select(self.plan(relation, columns_in([*results.values()])), results)
        if relation not in self._shared:
            unread = view.order_columns - self._observers.read
            self._shared[relation] = self.plan(relation, Columns(view.sources.values()) - unread)
        return self._steps.select(self._shared[relation], results)

    def _plan_product(self, product: Product, wanted: Columns) -> Node:
        product = simplify_product(product)
        first, *others = product.inputs
        if others:
            product = distribute_conditions(product)
        if isinstance(first, Scan) and not others:
            plain, remaining = postpone(product.conditions, product, subqueries_in)
            node = self._plan_scan(first, wanted | columns_in(remaining), plain)
            return self._outer_rows(node).filter(remaining)
        nodes = [self.plan(child, wanted | product.used) for child in product.inputs]
        apply_filter = partial(self._filter, product)
        return apply_filter(*join_all(self._steps, nodes, product, apply_filter))

    def _filter(self, product: Product, node: Node, conditions: Sequence[Tree]) -> Node:
        plain, remaining = postpone(conditions, product, subqueries_in)
        return self._outer_rows(self._steps.filter(node, plain)).filter(remaining)

    def _plan_directed_join(self, join: DirectedJoin, wanted: Columns) -> Node:
        left, right = join.inputs
        conditions = list(join.conditions)
        if join.how != "full":
            own, conditions = partition(conditions, partial(can_move_to, columns=right.columns))
            fragile = [tree for tree in own if conditions and is_fragile(tree, right)]
            early, late = split_guarded(fragile, right, conditions)
            right = restrict(right, [*(tree for tree in own if tree not in fragile), *early])
            conditions += late
        left_node = self._plan_numbered(left, wanted | join.used | right.outer, join.row_number)
        right, matches = decorrelate(self._steps, left_node, right)
        conditions += matches
        right_node = self.plan(right, wanted | columns_in(conditions))
        sides = [self._outer_rows(left_node), self._outer_rows(right_node)]
        conditions = replace_nodes(conditions, partial(_evaluate_on_one_side, sides=sides))
        return plan_join(self._steps, sides[0].node, sides[1].node, join.how, conditions)

    def _plan_asof_join(self, join: AsofJoin, wanted: Columns) -> Node:
        left, right = join.inputs
        needed = wanted | join.used
        # The choice among tied rows must not depend on the columns that the query selects.
        columns = [*join.ties, *sorted(needed.intersection(right.columns).difference(join.ties))]
        nodes = self.plan(left, needed), self.plan_exactly(right, columns)
        return plan_asof_join(self._steps, *nodes, join)

    def _plan_numbered(self, relation: Relation, wanted: Columns, row_number: str) -> Node:
        """Plan a relation, and add the column `row_number` if it is wanted."""
        node = self.plan(relation, wanted)
        if row_number not in wanted:
            return node
        groups = self._observers.groups.get(row_number, Columns())
        return number_rows(self._steps, self._steps.narrow(node, wanted), row_number, groups)

    def _plan_extension(self, extension: Extension, wanted: Columns) -> Node:
        results = _needed_results(extension, wanted)
        return self._steps.extend(*self._plan_input(extension, wanted, results))

    def _plan_unnesting(self, unnesting: Unnesting, wanted: Columns) -> Node:
        results = _needed_results(unnesting, wanted)
        needed = wanted | columns_in(list(results.values()))
        rows = self._outer_rows(
            self._plan_numbered(unnesting.inputs[0], needed, unnesting.row_number)
        )
        results = {name: rows.evaluate(tree) for name, tree in results.items()}
        return plan_unnesting(self._steps, rows.node, unnesting, results, wanted)

    def _plan_windowing(self, windowing: Windowing, wanted: Columns) -> Node:
        calls = {name: call for name, call in windowing.calls.items() if name in wanted}
        node, calls = self._plan_input(windowing, wanted, calls)
        if not calls:
            return node
        node = self._steps.narrow(node, wanted | columns_in(list(calls.values())))
        return self._steps.window(node, calls)

    def _plan_grouping(self, grouping: Grouping, wanted: Columns) -> Node:
        calls = {name: call for name, call in grouping.calls.items() if name in wanted}
        node, calls = self._plan_input(grouping, Columns(grouping.keys), calls)
        _check_order_is_not_lost(node, calls.values())
        if isinstance(grouping, GroupingSets):
            return plan_grouping_sets(self._steps, node, grouping, calls)
        return self._steps.aggregate(node, grouping.keys, calls)

    def _plan_deduplication(self, distinct: Deduplication, wanted: Columns) -> Node:
        (rows,) = distinct.inputs
        keys = tuple(distinct.keys)
        if wanted.issubset(keys):
            return self._steps.aggregate(self._plan_only(rows, Columns(keys)), keys, {})
        preference = drop_ambiguous(distinct.order)
        needed = wanted.union(keys, (key.column for key in preference))
        node, ties = break_ties(self._plan_only(rows, needed), keys)
        order = self._steps.sort_terms(preference)
        return add_step(Distinct(keys, order, is_final=True, ties=ties), node)

    def _plan_ordering(self, ordering: Ordering, wanted: Columns) -> Node:
        # If only the number of rows is wanted, their order is not observed.
        order = drop_ambiguous(ordering.order) if wanted or AMBIGUOUS not in ordering.order else []
        node = self._plan_only(ordering.inputs[0], wanted.union(key.column for key in order))
        if order:
            node = add_step(Sort(self._steps.sort_terms(order)), node)
        if ordering.keeps_all_rows:
            return node
        count = ROWS_MAX if ordering.limit is None else ordering.limit
        return plan_limit(node, node, count, ordering.offset)

    def _plan_concatenation(self, union: Concatenation, wanted: Columns) -> Node:
        branches = []
        for number, child in enumerate(union.inputs):
            results = {
                name: union.sources[name][number] for name in union.sources if name in wanted
            }
            branches.append((self.plan(child, columns_in(list(results.values()))), results))
        return plan_union(self._steps, branches)


def _needed_results(extension: Extension, wanted: Columns) -> dict[str, Tree]:
    """Return the computed columns that must be evaluated.

    These are the wanted columns, and any column whose `unnest` changes the number of rows.
    """
    results = extension.results.items()
    return {name: tree for name, tree in results if name in wanted or unnests(tree)}


def _needs_unique_names(condition: Tree, scan: Scan) -> bool:
    """Return True if a table's own column names could mean something else in a condition."""
    has_lambda = any(node["class"] == "LAMBDA" for node in walk_tree(condition))
    sources = (scan.sources[name] for name in columns_in(condition))
    return has_lambda or not all(map(is_usable_name, sources))


def _evaluate_on_one_side(node: Tree, sides: Sequence[OuterRows]) -> Tree | None:
    if node["class"] != "SUBQUERY":
        return None
    side = next((side for side in sides if columns_in(node) <= columns_of(side.node)), None)
    if side is None:
        refuse(
            "a subquery that uses both sides in the ON of an outer join",
            "compute the inner join in a WITH query, and join to its result",
        )
    return side.evaluate(node)


def _check_order_is_not_lost(node: Node, calls: Iterable[Tree]) -> None:
    """Raise BadQuery for an order-dependent aggregate, such as `list(x)`, of a sorted dataset.

    The shuffle before the aggregation would lose the order.
    """
    is_sorted = isinstance(find_order_origin(node).step, Sort)
    for call in filter(takes_input_order, calls if is_sorted else ()):
        function = function_of(call)
        refuse(f"{function} in the order of a sorted table", f"write {function}(x ORDER BY y)")
