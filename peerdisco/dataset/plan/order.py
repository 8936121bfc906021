"""Analysis of row order, and the planning of `limit`, which depends on that order.

Rows keep the order of their source or of a sort until they are shuffled, because a task receives
tables in the order of the sending tasks. Where rows have no defined order, they are ordered by
their values, so that results never depend on the number of tasks.
"""

from collections.abc import Iterator
from dataclasses import replace

from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.nodes import Node, find_consumers, walk
from peerdisco.dataset.plan.python_steps import Function, Limit, Settle, Tabulate
from peerdisco.dataset.plan.reshaping import Drop, Rename
from peerdisco.dataset.plan.sql_steps import (
    BY_PLACE,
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
from peerdisco.dataset.plan.stages.parallel import get_parallel
from peerdisco.dataset.tables.schemas import lowercase_names
from peerdisco.errors import BadQuery

ROWS_MAX = 1 << 60
"""A row count that exceeds any dataset's size, but that DuckDB still accepts in `LIMIT`."""


def has_order(node: Node, keys: Keys = (), *, as_written: bool = False) -> bool:
    """Return True if a node's rows with equal `keys` come in a deterministic order.

    With `as_written`, only the order of a source or a sort counts, not the order of a window.
    """
    step = node.step
    if not node.inputs or isinstance(step, Sort | Limit):
        return True
    if isinstance(step, Window):
        if step.ties is None or not lowercase_names(step.keys) <= lowercase_names(keys):
            return False
        return not as_written or (
            not step.order and has_order(node.inputs[0], keys, as_written=True)
        )
    if not _keeps_order(node):
        return False
    kept = tuple(key for key in keys if isinstance(step, SqlStep) and step.keeps(key.lower()))
    return has_order(node.inputs[0], kept, as_written=as_written)


def find_order_origin(node: Node) -> Node:
    """Return the last step of a plan that does not just keep the order of its input."""
    while _keeps_order(node):
        (node,) = node.inputs
    return node


def had_order(node: Node) -> bool:
    """Return True if the plan has a defined row order, ignoring window steps at its end."""
    while _keeps_order(node) or isinstance(node.step, Window):
        (node,) = node.inputs
    return has_order(node)


def break_sort_ties(node: Node) -> Node:
    """If the plan's row order comes from a sort, make that sort break ties by all columns."""
    step = node.step
    if isinstance(step, Sort) and BY_VALUES not in step.order:
        return replace(node, step=Sort([*step.order, BY_VALUES]))
    return node.over(break_sort_ties(*node.inputs)) if _keeps_order(node) else node


def plan_top_k(sort: Sort, rows: Node, count: int) -> Sort:
    """Return a step that finds the first `count` rows of a full sort of `rows`.

    The rule for ties is an ordinary sort term, which nodes of any release can evaluate, and which
    `cache` and `resume` compare.
    """
    is_stable = BY_VALUES not in sort.order and has_order(rows)
    return replace(sort, order=[*sort.order, BY_PLACE] if is_stable else sort.order, count=count)


def break_ties(node: Node, keys: Keys) -> tuple[Node, Ties]:
    """Choose a tie-breaking rule for rows with equal keys, and return `(new plan, rule)`."""
    if has_order(node, keys):
        return break_sort_ties(node), Ties.BY_PLACE
    return node, Ties.BY_VALUES


def _keeps_order(node: Node) -> bool:
    return len(node.inputs) == 1 and node.step.shuffle_keys(0) is None


def check_sort_lasts(node: Node, what: str, losing: type[Step] = Step) -> None:
    """Raise BadQuery if the plan sorts its rows and a later shuffle loses that order.

    Only steps that are instances of the class `losing` are checked.

    `what` names the operation that the user would expect to see that order.
    """
    undoing = None
    while node.inputs and not isinstance(node.step, Sort | Aggregate | Group | Limit):
        step = node.step
        if isinstance(step, losing) and step.shuffle_keys(0) is not None and not has_order(node):
            undoing = step
        node = node.inputs[0]
    if undoing and isinstance(node.step, Sort):
        raise BadQuery(
            f"{what} would not see the order of a sort, which is lost in the {undoing}: sort "
            "after that step instead"
        )


def plan_limit(rows: Node, table: Node, count: int, offset: int) -> Node:
    """Build the plan for `Dataset.limit`: a limit within each task, and then a global limit.

    `table` is the typed version of `rows`. It is sorted by value if the rows have no order.
    """
    check_sort_lasts(rows, "limit")
    count = min(count, ROWS_MAX)
    offset = min(offset, ROWS_MAX)
    ordered = break_sort_ties(rows) if has_order(rows) else build_node(Sort([BY_VALUES]), table)
    first = build_node(Limit(count + offset), ordered)
    return build_node(Limit(count, offset, is_final=True), first)


def push_limit_before_calls(root: Node) -> Node:
    """Copy `limit` in front of parallel steps and steps with call limits, to avoid needless calls.

    before: read -> map(f, rate=5) -> limit 10
    after:  read -> limit 10 -> map(f, rate=5) -> limit 10
    """
    readers = find_consumers(root)
    replacements: dict[Node, Node] = {}

    def push(node: Node, count: int) -> Node:
        step = node.step
        is_map = isinstance(step, Function) and step.method in ("map", "with_columns")
        is_plain = isinstance(step, Project) and not step.unnests
        if len(readers[node]) > 1 or not (
            is_map or is_plain or isinstance(step, Tabulate | Settle | Rename | Drop)
        ):
            return replacements[node]
        (upstream,) = node.inputs
        earlier = push(upstream, count)
        is_costly = node.limits is not None or get_parallel(node) is not None
        if earlier is replacements[upstream] and is_costly and has_order(earlier):
            earlier = build_node(Limit(count, is_final=True), build_node(Limit(count), earlier))
        return replacements[node].over(earlier)

    for node in readers:
        step = node.step
        if isinstance(step, Limit) and not step.is_final:
            replacements[node] = node.over(push(node.inputs[0], step.count))
        else:
            replacements[node] = node.over(*(replacements[child] for child in node.inputs))
    return replacements[root]


def find_order_dependent_nodes(root: Node) -> set[Node]:
    """Return the nodes that must receive their input rows in the original order."""

    def back_from(node: Node) -> Iterator[Node]:
        yield node
        node = node.inputs[0]
        while _keeps_order(node):
            yield node
            node = node.inputs[0]

    def relies(node: Node) -> bool:
        if getattr(node.step, "ties", None) is Ties.BY_PLACE:
            return True
        if isinstance(node.step, Sort):
            return BY_PLACE in node.step.order
        return isinstance(node.step, Limit) and node.step.is_final

    return {upstream for node in filter(relies, walk(root)) for upstream in back_from(node)}
