"""Tracks the order that rows inherit from a sorted subquery or an unnested list.

DuckDB streams rows, so LIMIT, DISTINCT ON, `list` and `row_number` observe that order. A plan loses
it in any shuffle, including the join that stands for a subquery. Such operators then sort their
input by the subquery's sort keys and by the positions in the lists. The order depends only on the
text of the query, and never on the sizes of its tables.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple
from weakref import WeakKeyDictionary

from peerdisco.dataset.plan.order import has_order
from peerdisco.dataset.query.names import Names
from peerdisco.dataset.query.relations import (
    AMBIGUOUS,
    ASCENDING,
    Columns,
    Concatenation,
    DirectedJoin,
    Extension,
    Ordering,
    Origin,
    Product,
    Relation,
    Scan,
    SortKey,
    Unnesting,
    View,
    Windowing,
    columns_in,
    drop_ambiguous,
    extend,
    subqueries_in,
)
from peerdisco.dataset.query.trees import reference, template, unnests
from peerdisco.dataset.sql.expressions import Tree
from peerdisco.dataset.sql.windows import sees_ties, takes_order

_FRAMELESS = ("row_number", "ntile", "lag", "lead")
"""Window functions that can do their own sort, since an ORDER BY changes no frame that they use."""
_ORDERS: WeakKeyDictionary[Relation, RowOrder] = WeakKeyDictionary()
"""A cache, without which each level of repeated WITH queries would double the time."""


class RowOrder(NamedTuple):
    """The order of a relation's rows.

    Attributes:
        keys: The sort keys and list positions, which may leave ties.
        is_kept: Whether the plan delivers all rows in their order without a further sort.
        is_mixed: Whether even the elements of one list may have changed places.
        is_leading: Whether a sorted subquery is the first table in FROM, or part of a UNION ALL.
    """

    keys: Sequence[SortKey] = ()
    is_kept: bool = False
    is_mixed: bool = False
    is_leading: bool = False

    @property
    def lost_keys(self) -> Sequence[SortKey]:
        """The sort keys that restore the rows' order, or no keys if the order is still intact."""
        return () if self.is_kept else self.keys

    def comes_from(self, *origins: Origin) -> bool:
        """Return True if any key has one of these origins."""
        return any(key.origin in origins for key in self.keys)

    def after_shuffle(self) -> RowOrder:
        """Return the order of the same rows after a step that moves them."""
        return self._replace(is_kept=False, is_mixed=bool(self.keys))


def extend_or_unnest(rows: Relation, results: Mapping[str, Tree], names: Names) -> Relation:
    """Add computed columns like `extend`, and record the position of each unnested element."""
    if not any(map(unnests, results.values())):
        return extend(rows, results)
    row_number = names.allocate("list_number")
    return Unnesting([rows], dict(results), row_number, names.allocate("list_position"))


def concatenate(
    inputs: Sequence[Relation], sources: Mapping[str, Sequence[Tree]], names: Names
) -> Concatenation:
    """Build a UNION ALL that preserves the row order of its inputs.

    If any input is ordered, extra columns hold the input's number and its sort keys.
    """
    orders = [row_order(child).keys for child in inputs]
    if not any(orders):
        return Concatenation(inputs, sources)
    if any(AMBIGUOUS in order for order in orders):
        return Concatenation(inputs, sources, [AMBIGUOUS])
    numbers = range(len(inputs))
    keys = [SortKey(names.allocate("union_input"), ASCENDING, Origin.NUMBER)]
    columns = {**sources, keys[0].column: [template(str(number)) for number in numbers]}
    for owner, order in enumerate(orders):
        for key in order:
            name = names.allocate("union_order")
            value = reference(key.column)
            columns[name] = [value if number == owner else template("NULL") for number in numbers]
            keys.append(key._replace(column=name))
    return Concatenation(inputs, columns, keys)


def order_windows(rows: Relation, order: RowOrder, calls: Mapping[str, Tree]) -> Windowing:
    """Add window functions to a relation.

    If a function depends on the order of the rows and that order was lost, the order is restored.
    """
    observers = {
        name: call
        for name, call in calls.items()
        if takes_order(call) or (call["orders"] and not _sorts(call) and sees_ties(call))
    }
    keys = drop_ambiguous(order.lost_keys) if observers else []
    if not keys:
        return Windowing([rows], calls)
    if any(call["function_name"].lower() not in _FRAMELESS for call in observers.values()):
        return Windowing([Ordering([rows], keys)], calls)
    terms = [key.to_syntax() for key in keys]
    ordered = {name: call | {"orders": terms} for name, call in observers.items()}
    return Windowing([rows], {**calls, **ordered})


def sort_result(relation: Relation) -> Relation:
    """Add a final sort if the query has lost the order of a sorted subquery.

    This applies only if that subquery is the query's first table.
    """
    order = row_order(relation)
    is_lost = order.is_leading and order.lost_keys and AMBIGUOUS not in order.keys
    return Ordering([relation], order.keys) if is_lost else relation


def row_order(relation: Relation) -> RowOrder:
    """Return the order in which DuckDB would stream the rows of a relation."""
    if relation not in _ORDERS:
        order = _find_order(relation)
        _ORDERS[relation] = order.after_shuffle() if relation.outer else order
    return _ORDERS[relation]


def _find_order(relation: Relation) -> RowOrder:
    match relation:
        case Scan():
            return RowOrder(is_kept=has_order(relation.node))
        case Ordering(limit=0 | 1):
            return RowOrder(is_kept=True)
        case Ordering() if relation.order:
            is_sorted = relation.order[0].origin is Origin.SORT
            return RowOrder(relation.order, is_kept=True, is_leading=is_sorted)
        case Product() | DirectedJoin() if len(relation.inputs) > 1:
            return _order_after_join(relation)
        case Concatenation() if relation.order:
            orders = list(map(row_order, relation.inputs))
            is_mixed = any(order.is_mixed or order.comes_from(Origin.LIST) for order in orders)
            is_leading = any(order.is_leading for order in orders)
            return RowOrder(relation.order, is_mixed=is_mixed, is_leading=is_leading)
        case Windowing() if any(map(_sorts, relation.expressions)):
            return _order_after_sorting_windows(relation)
        case Product() | Extension() | Ordering() | View() | Windowing():
            order = row_order(*relation.inputs)
        case _:
            return RowOrder()
    if isinstance(relation, View):
        order = order._replace(keys=_rename_keys(order.keys, relation))
    if _shuffles(relation):
        order = order.after_shuffle()
    if isinstance(relation, Unnesting):
        order = order._replace(keys=[*order.keys, *_list_keys(relation)])
    return order


def _sorts(window: Tree) -> bool:
    """Return True if a window's ORDER BY can change the order of rows within a partition.

    It cannot if it is missing, or constant in each partition.
    """
    has_terms = not columns_in(window["orders"]) <= columns_in(window["partitions"])
    return has_terms or bool(subqueries_in(window["orders"]))


def _order_after_sorting_windows(windowing: Windowing) -> RowOrder:
    """Return the row order after window functions that sort their input.

    The input's order survives only if every such window sorts by that same order.
    """
    order = row_order(*windowing.inputs)
    if AMBIGUOUS in order.keys:
        return RowOrder()
    terms = [key.to_syntax() for key in order.keys]
    is_same = all(call["orders"] == terms for call in filter(_sorts, windowing.expressions))
    return order.after_shuffle() if is_same else RowOrder()


def _shuffles(relation: Relation) -> bool:
    """Return True if the plan of an operator with one input moves rows in a join or a window."""
    trees = relation.expressions
    if isinstance(relation, Windowing) and any(call["partitions"] for call in trees):
        return True
    return bool(subqueries_in(trees))


def _list_keys(unnesting: Unnesting) -> list[SortKey]:
    (rows,) = unnesting.inputs
    lists = (name for name, tree in unnesting.results.items() if unnests(tree))
    elements = Columns(filter(None, [*lists, unnesting.ordinality]))
    position = SortKey(unnesting.position, ASCENDING, Origin.LIST, elements)
    if rows.inputs or rows.columns:
        return [SortKey(unnesting.row_number, ASCENDING, Origin.NUMBER), position]
    return [position if unnesting.outer else position._replace(origin=Origin.CONSTANT)]


def _rename_keys(keys: Sequence[SortKey], view: View) -> list[SortKey]:
    names = {source: name for name, source in view.sources.items()}
    return [
        key._replace(
            column=names.get(key.column, key.column),
            elements=Columns(names.get(name, name) for name in key.elements),
        )
        for key in keys
    ]


def _order_after_join(join: Relation) -> RowOrder:
    """Return the row order after a join, which is inherited from the side that is ordered.

    DuckDB streams the side that it estimates to be larger, so two orders are ambiguous. A constant
    list, such as VALUES, is usually the smaller side, and yields to any other order.
    """
    left, right = map(row_order, join.inputs)
    if not right.keys or not join.inputs[1].columns <= join.columns:
        return left.after_shuffle()
    if isinstance(join, DirectedJoin) and join.row_number:
        number = SortKey(join.row_number, ASCENDING, Origin.NUMBER)
        return left._replace(keys=[*left.keys, number, *right.keys]).after_shuffle()
    if right.comes_from(Origin.SORT, Origin.LIST):
        is_ambiguous = left.comes_from(Origin.SORT, Origin.LIST)
        return RowOrder([AMBIGUOUS] if is_ambiguous else right.keys, is_mixed=True)
    if join.expressions:
        return left.after_shuffle()
    # A cross join pairs each row with the constants in their order.
    return left.after_shuffle()._replace(keys=[*left.keys, *right.keys])
