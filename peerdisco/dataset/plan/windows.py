"""Planning of filters and projections that may contain window functions.

Each distinct partitioning and order becomes one `Window` step, which adds hidden columns. A final
step evaluates the rest of the expression, and drops those columns.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace

from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.order import break_sort_ties, check_sort_lasts, had_order, has_order
from peerdisco.dataset.plan.sql_steps import Filter, Project, Ties, Window
from peerdisco.dataset.sql.conditions import upper_bound
from peerdisco.dataset.sql.engine import quoted
from peerdisco.dataset.sql.expressions import Expression, Sql, column
from peerdisco.dataset.sql.windows import WindowCall, Windows
from peerdisco.dataset.tables.schemas import UNKNOWN, lowercase_names
from peerdisco.errors import BadQuery
from peerdisco_common.grouping import group_by

type Results = Mapping[str, str | Sql | None]
"""The SQL of each output column, or None for a column that is passed through unchanged."""


class Numbering(Window):
    """A window step that computes row numbers which are used only for sorting.

    Gaps in the numbers do not matter, so filters may be pushed past this step.
    """


def plan_filter(node: Node, sql: str | Sql) -> Node:
    """Add a SQL filter to a plan, preceded by any window steps that the condition needs."""
    windows = Windows()
    condition = windows.extract(sql)
    node = build_node(Filter(condition), add_window_steps(node, windows))
    if not windows.calls:
        return node
    return build_node(Project({}, keeps_others=True, drops=_hidden_columns(windows)), node)


def plan_projection(node: Node, definitions: Results, *, keeps_others: bool) -> Node:
    """Add computed columns to a plan. Each column may refer to the columns before it."""
    windows = Windows()
    results: dict[str, Expression] = {}
    input_names = node.names
    new_columns: dict[str, str | Sql] = {}
    new_names: set[str] = set()
    for name, sql in definitions.items():
        first_call = len(windows.calls)
        result = column(name) if sql is None else windows.extract(sql)
        used = new_names & windows.list_columns(first_call)
        if used:
            node = _add_columns_first(node, new_columns, min(used))
            return plan_projection(
                node, {**definitions, **dict.fromkeys(new_columns)}, keeps_others=keeps_others
            )
        results[name] = result
        if sql is not None and name.lower() not in input_names:
            new_columns[name] = sql
            new_names.add(name.lower())
    if windows.calls:
        _check_unnested([*results.values()])
    step = Project(results, keeps_others, _hidden_columns(windows))
    return build_node(step, add_window_steps(node, windows))


def _add_columns_first(node: Node, results: Results, used: str) -> Node:
    """Add a step that computes new columns before a window function reads the column `used`."""
    # An input column of the same name would take precedence, so the schema must be known.
    if node.schema is None or UNKNOWN in node.names:
        raise BadQuery(
            f"a window uses {used!r}, which could mean either a column that the same call "
            "computes or an input column of that name: compute the column and the window in "
            "separate calls"
        )
    _check_unnested([Windows().extract(result) for result in results.values() if result])
    return plan_projection(node, results, keeps_others=True)


def _check_unnested(expressions: Sequence[Expression]) -> None:
    for expression in expressions:
        if expression.unnests:
            raise BadQuery(
                f"cannot use {expression.shown!r} with a window: use unnest in a separate step, "
                "before or after the window"
            )


def _hidden_columns(windows: Windows) -> tuple[str, ...]:
    return (*windows.terms, *(call.name for call in windows.calls))


def add_window_steps(node: Node, windows: Windows) -> Node:
    """Add steps to a plan that compute one hidden column for each window function."""
    _check_unnested([*windows.terms.values(), *(call.expression for call in windows.calls)])
    if windows.terms:
        node = build_node(Project(windows.terms, keeps_others=True), node)
    for calls in group_by(sorted(windows.calls, key=_evaluation_order), _identify_sort).values():
        keys = calls[0].keys
        order = calls[0].order
        if not has_order(node, keys, as_written=True):
            _check_unordered(node, calls)
        ties = Ties.BY_VALUES if any(call.sees_ties for call in calls) else None
        if has_order(node, keys):
            node = break_sort_ties(node)
            ties = Ties.BY_PLACE
        results = {call.name: call.expression for call in calls}
        only_ranks = all(call.is_rank for call in calls)
        node = build_node(Window(keys, order, results, ties, only_ranks), node)
    return node


def _check_unordered(node: Node, calls: Sequence[WindowCall]) -> None:
    """Raise BadQuery for a window function that relies on a row order that does not exist."""
    for call in calls:
        if call.takes_order:
            check_sort_lasts(node, call.expression.shown)
        if call.needs_order or (call.takes_order and had_order(node)):
            raise BadQuery(
                f"cannot use {call.expression.shown!r}: after a join, a union, a group or another "
                "window, rows have no order. Give the window an order, as in over (order by t)"
            )


def _identify_sort(call: WindowCall) -> tuple[object, ...]:
    """Return a key that is equal for calls with the same partitions and order."""
    return lowercase_names(call.keys), *((term.text, term.order) for term in call.order)


def _evaluation_order(call: WindowCall) -> tuple[int, ...]:
    """Return the sort key that determines the order in which window functions run.

    Windows without `order by` come first, while the rows are still in input order. Windows with
    fewer partition keys come next, because their shuffle also serves windows with more keys.
    """
    return bool(call.order), bool(call.keys), not call.takes_order, len(call.keys)


def plan_window_top_k(node: Node, readers: Mapping[Node, Sequence[Node]]) -> Window | None:
    """Return a top-k step that drops rows early for a filter like `rank <= 3`, or None.

    The step runs within each task. `node` is the window step that computes the rank.
    """
    window = node.step
    if not (isinstance(window, Window) and window.only_ranks):
        return None
    ranks = {name.lower(): name for name in window.results}
    while len(readers[node]) == 1 and ranks:
        (node,) = readers[node]
        step = node.step
        if isinstance(step, Filter):
            for name, rank in ranks.items():
                max_rank = upper_bound(step.condition, name)
                if max_rank is not None:
                    return replace(window, results={rank: window.results[rank]}, best=max_rank)
        elif isinstance(step, Project):
            by_sql = {quoted(name): rank for name, rank in ranks.items()}
            copies = {
                output.lower(): by_sql.get(value.text.lower())
                for output, value in step.results.items()
            }
            kept = {name: rank for name, rank in ranks.items() if step.keeps(name)}
            ranks = kept | {name: rank for name, rank in copies.items() if rank}
        else:
            break
    return None
