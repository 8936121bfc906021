"""Where rows have an order that no number of tasks changes, and `limit`, which depends on it.

Rows keep the order of their source or of a sort until they are shuffled: a task gets its tables in
the order of the tasks that sent them. Where they have none, their values stand in for it.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from peerdisco.dataset.plan.binding import node_of
from peerdisco.dataset.plan.nodes import Node, readers_in, walk
from peerdisco.dataset.plan.python_steps import Limit, RowFunction, Settle, Tabulate
from peerdisco.dataset.plan.reshaping import Drop, Rename
from peerdisco.dataset.plan.sql_steps import (
    BY_VALUES,
    Aggregate,
    Group,
    Keys,
    Project,
    Sort,
    SqlStep,
    Step,
    Ties,
    Window,
)
from peerdisco.dataset.tables.schemas import lowered
from peerdisco.errors import BadQuery

ROWS_MAX = 1 << 60
"""More than any dataset has, and less than DuckDB takes as a limit."""


def has_order(node: Node, keys: Keys = (), *, as_written: bool = False) -> bool:
    """Whether those of a node's rows that have equal keys come in a fixed order.

    With `as_written`, that must be the order of a source or a sort, and not that of a window.
    """
    step = node.step
    if not node.inputs or isinstance(step, Sort | Limit):
        return True
    if isinstance(step, Window):
        if step.ties is None or not lowered(step.keys) <= lowered(keys):
            return False
        return not as_written or (
            not step.order and has_order(node.inputs[0], keys, as_written=True)
        )
    if not _keeps_order(node):
        return False
    kept = tuple(key for key in keys if isinstance(step, SqlStep) and step.keeps(key.lower()))
    return has_order(node.inputs[0], kept, as_written=as_written)


def had_order(node: Node) -> bool:
    """Whether a node's rows would have an order, but for the windows among its last steps."""
    while _keeps_order(node) or isinstance(node.step, Window):
        (node,) = node.inputs
    return has_order(node)


def without_ties(node: Node) -> Node:
    """The same rows; if their order is that of a sort, its ties go by values."""
    if isinstance(step := node.step, Sort) and BY_VALUES not in step.order:
        return replace(node, step=Sort([*step.order, BY_VALUES]))
    return node.over(without_ties(*node.inputs)) if _keeps_order(node) else node


def break_ties(node: Node, keys: Keys) -> tuple[Node, Ties]:
    """Return the same rows, and what puts the rows of one key into a fixed order."""
    if has_order(node, keys):
        return without_ties(node), Ties.BY_PLACE
    return node, Ties.BY_VALUES


def _keeps_order(node: Node) -> bool:
    return len(node.inputs) == 1 and node.step.shuffle_keys(0) is None


def check_sort_lasts(node: Node, what: str, losing: type[Step] = Step) -> None:
    """Refuse what would seem to go by a sort, if a step of this kind has undone that since."""
    undoing = None
    while node.inputs and not isinstance(step := node.step, Sort | Aggregate | Group | Limit):
        if isinstance(step, losing) and step.shuffle_keys(0) is not None and not has_order(node):
            undoing = step
        node = node.inputs[0]
    if undoing and isinstance(node.step, Sort):
        raise BadQuery(
            f"{what} would not see the order of a sort, which is lost in the {undoing}: sort "
            "after that"
        )


def limited(rows: Node, table: Node, count: int, offset: int) -> Node:
    """Some of a dataset's rows, by their places; `table` has the same rows with their types."""
    check_sort_lasts(rows, "limit")
    count, offset = min(count, ROWS_MAX), min(offset, ROWS_MAX)
    ordered = without_ties(rows) if has_order(rows) else node_of(Sort([BY_VALUES]), table)
    first = node_of(Limit(count + offset), ordered)
    return node_of(Limit(count, offset, is_final=True), first)


def limited_early(root: Node) -> Node:
    """The same query, in which the calls with limits before a limit are made only for its rows."""
    readers = readers_in(root)
    made: dict[Node, Node] = {}

    def first(node: Node, count: int) -> Node:
        step = node.step
        is_map = isinstance(step, RowFunction) and step.method == "map"
        is_plain = isinstance(step, Project) and not any(one.unnests for one in step.expressions)
        if len(readers[node]) > 1 or not (
            is_map or is_plain or isinstance(step, Tabulate | Settle | Rename | Drop)
        ):
            return made[node]
        (given,) = node.inputs
        earlier = first(given, count)
        if earlier is made[given] and node.limits is not None and has_order(earlier):
            earlier = node_of(Limit(count, is_final=True), node_of(Limit(count), earlier))
        return made[node].over(earlier)

    for node in readers:
        if isinstance(step := node.step, Limit) and not step.is_final:
            made[node] = node.over(first(node.inputs[0], step.count))
        else:
            made[node] = node.over(*(made[one] for one in node.inputs))
    return made[root]


def relying_on_order(root: Node) -> set[Node]:
    """The nodes that must get their rows in the order in which these were made."""

    def back_from(node: Node) -> Iterator[Node]:
        yield node
        while _keeps_order(node := node.inputs[0]):
            yield node

    def relies(node: Node) -> bool:
        if getattr(node.step, "ties", None) is Ties.BY_PLACE:
            return True
        return isinstance(node.step, Limit) and node.step.is_final

    return {one for node in filter(relies, walk(root)) for one in back_from(node)}
