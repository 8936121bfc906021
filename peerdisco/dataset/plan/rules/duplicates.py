"""Early removal of duplicate rows that are only tested for existence.

A many-to-many join can multiply its rows. If those rows only reach the right side of semi joins or
anti joins, one copy of each row is enough:

    before: join on basket -> select basket -> right side of a semi join
    after:  join on basket -> select basket -> distinct, within each task -> right side
"""

from pyarrow import types

from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, find_consumers, rewrite_plan, walk
from peerdisco.dataset.plan.rules.estimates import Estimates
from peerdisco.dataset.plan.sql_steps import EVERY, Distinct, Filter, Project
from peerdisco.dataset.tables.schemas import narrow_schema

ROWS_MIN = 1_000_000
GROWTH_MIN = 2
"""The join must be expected to produce this many rows, and this multiple of its larger input."""


def drop_needless_duplicates(root: Node) -> Node:
    """Add a per-task `distinct` after each join that produces many needless duplicates."""
    consumers = find_consumers(root)
    counted = _find_counted_nodes(root)
    estimates = Estimates()
    chosen = set()
    for join in consumers:
        if join in counted or not isinstance(join.step, Join):
            continue
        larger = max(estimates.of(side).rows for side in join.inputs)
        last = join
        while len(consumers[last]) == 1 and _is_row_by_row(consumers[last][0]):
            (last,) = consumers[last]
        if estimates.of(join).rows >= max(ROWS_MIN, GROWTH_MIN * larger) and _has_integers(last):
            chosen.add(last)

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        new_node = node.over(*inputs)
        if node not in chosen:
            return new_node
        return Node(Distinct(EVERY, (), is_final=False), (new_node,), node.schema, node.wanted)

    return rewrite_plan(root, rewrite)


def _find_counted_nodes(root: Node) -> set[Node]:
    """Return the nodes whose duplicate rows can affect the query's result."""
    counted = {root}
    for node in reversed(walk(root)):
        step = node.step
        is_join = isinstance(step, Join) and step.is_plain
        if node in counted or not (is_join or _is_row_by_row(node)):
            only_tests = isinstance(step, Join) and step.is_plain and step.only_filters
            counted.update(node.inputs[:1] if only_tests else node.inputs)
    return counted


def _is_row_by_row(node: Node) -> bool:
    return isinstance(node.step, Filter | Project) and not node.step.is_random


def _has_integers(node: Node) -> bool:
    """Return True if all needed columns are integers, for which equal values are identical."""
    if node.schema is None or any(upstream.is_guessed for upstream in walk(node)):
        return False
    return all(map(types.is_integer, narrow_schema(node.schema, node.wanted).types))
