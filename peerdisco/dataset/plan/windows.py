"""Expressions with windows, as steps: a `Window` for each partitioning and order, then the rest."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from peerdisco.dataset.plan.binding import node_of
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.order import check_sort_lasts, had_order, has_order, without_ties
from peerdisco.dataset.plan.sql_steps import Filter, Project, Ties, Window
from peerdisco.dataset.sql.conditions import most_of
from peerdisco.dataset.sql.engine import quoted
from peerdisco.dataset.sql.expressions import Expression, Sql, column
from peerdisco.dataset.sql.windows import WindowCall, Windows
from peerdisco.dataset.tables.schemas import UNKNOWN, lowered
from peerdisco.errors import BadQuery

Results = Mapping[str, str | Sql | None]
"""The SQL of each column; None for one that stays as it is."""


def filtered(node: Node, given: str | Sql) -> Node:
    """The rows for which a condition holds. Raises BadQuery and TypeError."""
    windows = Windows()
    condition = windows.without(given)
    node = node_of(Filter(condition), with_windows(node, windows))
    return node_of(Project({}, True, _hidden(windows)), node) if windows.calls else node


def projected(node: Node, given: Results, *, keeps_others: bool) -> Node:
    """New columns, of which each may use those before it. Raises BadQuery and TypeError."""
    windows = Windows()
    results: dict[str, Expression] = {}
    for name, one in given.items():
        before = windows.columns
        result = column(name) if one is None else windows.without(one)
        made = {
            n: given[n] for n in results if given[n] is not None and n.lower() not in node.names
        }
        if used := lowered(made) & (windows.columns - before):
            node = _with_results(node, made, min(used))
            return projected(node, {**given, **dict.fromkeys(made)}, keeps_others=keeps_others)
        results[name] = result
    if windows.calls:
        _check_unnested([*results.values()])
    step = Project(results, keeps_others, _hidden(windows))
    return node_of(step, with_windows(node, windows))


def _with_results(node: Node, results: Results, used: str) -> Node:
    """Make the new columns before a window that uses one of them."""
    if node.schema is None or UNKNOWN in node.names:  # a name is that of the input, if it has it
        raise BadQuery(
            f"a window uses {used!r}, which may be a result of the same call or a column whose "
            "name it takes: make the two in separate calls"
        )
    _check_unnested([Windows().without(one) for one in results.values() if one])
    return projected(node, results, keeps_others=True)


def _check_unnested(expressions: Sequence[Expression]) -> None:
    for one in expressions:
        if one.unnests:
            raise BadQuery(
                f"cannot use {one.shown!r} with a window: unnest in a call before or after it"
            )


def _hidden(windows: Windows) -> tuple[str, ...]:
    return (*windows.terms, *(call.name for call in windows.calls))


def with_windows(node: Node, windows: Windows) -> Node:
    """Add a column for each window. Raises BadQuery."""
    _check_unnested([*windows.terms.values(), *(call.expression for call in windows.calls)])
    if windows.terms:
        node = node_of(Project(windows.terms, keeps_others=True), node)
    for calls in _by_sort(windows.calls):
        keys, order = calls[0].keys, calls[0].order
        if not has_order(node, keys, as_written=True):
            _check_unordered(node, calls)
        ties = Ties.BY_VALUES if any(call.sees_ties for call in calls) else None
        if has_order(node, keys):
            node, ties = without_ties(node), Ties.BY_PLACE
        results = {call.name: call.expression for call in calls}
        only_ranks = all(call.is_rank for call in calls)
        node = node_of(Window(keys, order, results, ties, only_ranks), node)
    return node


def _check_unordered(node: Node, calls: Sequence[WindowCall]) -> None:
    """Refuse the windows that would seem to go by the order of the rows, which have none."""
    for call in calls:
        if call.takes_order:
            check_sort_lasts(node, call.expression.shown)
        if call.needs_order or (call.takes_order and had_order(node)):
            raise BadQuery(
                f"cannot use {call.expression.shown!r}: after a join, a union, a group or another "
                "window, rows have no order. Give it one, as in over (order by t)"
            )


def _by_sort(calls: Sequence[WindowCall]) -> Iterator[list[WindowCall]]:
    groups: dict[object, list[WindowCall]] = {}
    for call in sorted(calls, key=_turn):
        sort = lowered(call.keys), *((term.text, term.order) for term in call.order)
        groups.setdefault(sort, []).append(call)
    yield from groups.values()


def _turn(call: WindowCall) -> tuple[int, ...]:
    """Windows without an order come first, while the rows still have theirs.

    Then those with few keys, whose shuffle also serves the ones with more.
    """
    return bool(call.order), bool(call.keys), not call.takes_order, len(call.keys)


def best_rows(node: Node, readers: Mapping[Node, Sequence[Node]]) -> Window | None:
    """The step that lets each task drop the rows that a filter of their ranks will not keep."""
    if not (isinstance(window := node.step, Window) and window.only_ranks):
        return None
    ranks = {name.lower(): name for name in window.results}
    while len(readers[node]) == 1 and ranks:
        (node,) = readers[node]
        if isinstance(step := node.step, Filter):
            for name, rank in ranks.items():
                if (most := most_of(step.condition, name)) is not None:
                    return replace(window, results={rank: window.results[rank]}, best=most)
        elif isinstance(step, Project):
            own = {quoted(name): rank for name, rank in ranks.items()}
            copies = {n.lower(): own.get(one.text.lower()) for n, one in step.results.items()}
            kept = {name: rank for name, rank in ranks.items() if step.keeps(name)}
            ranks = kept | {name: rank for name, rank in copies.items() if rank}
        else:
            break
    return None
