"""Adds an ORDER BY to aggregates such as `list`, whose result depends on the row order."""

from collections.abc import Mapping

from peerdisco.client.warnings import warn
from peerdisco.dataset.query.aggregates import takes_input_order
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.relations import (
    AMBIGUOUS,
    ASCENDING,
    Columns,
    Origin,
    Relation,
    SortKey,
    columns_in,
    drop_ambiguous,
    is_stored,
)
from peerdisco.dataset.query.row_order import RowOrder, row_order
from peerdisco.dataset.query.trees import function_of
from peerdisco.dataset.sql.expressions import Tree, function_names

_MACRO_ADVICE = "use to_json(list(x ORDER BY y))"


def order_calls(calls: Mapping[str, Tree], rows: Relation, groups: Columns) -> dict[str, Tree]:
    """Add an ORDER BY to each aggregate call that depends on the order of `rows`.

    This is done only if the rows of a group could otherwise arrive out of order.
    """
    order = row_order(rows)
    if not _is_lost_in_groups(order, groups):
        return dict(calls)
    observers = {name: call for name, call in calls.items() if _observes(call, rows, order)}
    keys = drop_ambiguous(order.keys) if observers else []
    if not keys:
        return dict(calls)
    if not order.is_kept:  # All calls break ties alike, so that their lists correspond.
        ties = columns_in(list(observers.values())) & rows.columns
        keys += (SortKey(name, ASCENDING) for name in sorted(ties))
    ordered = dict(calls)
    for name, call in observers.items():
        function = function_of(call)
        if function not in function_names("macro"):  # A macro accepts no ORDER BY.
            terms = [key.to_syntax() for key in keys]
            ordered[name] = call | {"order_bys": call["order_bys"] | {"orders": terms}}
        elif order.is_kept:
            refuse(f"{function} of sorted rows", _MACRO_ADVICE)
        else:
            warn(f"{function} does not follow the order of rows after a join: {_MACRO_ADVICE}")
    return ordered


def _is_lost_in_groups(order: RowOrder, groups: Columns) -> bool:
    """Return True if the rows have an order that grouping them would not preserve."""
    if order.is_kept:
        return order.comes_from(Origin.SORT)
    # The shuffle of the groups themselves keeps the elements of a list in order.
    if not (order.is_mixed or order.comes_from(Origin.SORT)):
        return False
    return not all(
        key.origin is Origin.NUMBER or groups.issuperset(key.elements or [key.column])
        for key in order.keys
    )


def _observes(call: Tree, rows: Relation, order: RowOrder) -> bool:
    """Return True if an aggregate call must receive its rows in the given order.

    `any_value` usually picks a value that its whole group shares, so it follows an order only if
    that is a sort or may be the order of its own values. It is never a reason to refuse a query.
    """
    if not takes_input_order(call):
        return False
    if function_of(call) != "any_value":
        return True
    is_computed = not all(is_stored(name, rows) for name in columns_in(call))
    return AMBIGUOUS not in order.keys and (order.comes_from(Origin.SORT) or is_computed)
