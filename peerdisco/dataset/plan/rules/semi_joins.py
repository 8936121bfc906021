"""Semi-join reduction: applying a small table's filter to the other side of a later join.

    before                                    after
    join on shop                              join on shop
      filter city = 'Oslo'                      filter city = 'Oslo'
        read shops                                read shops
      agg avg(amount) by shop                   agg avg(amount) by shop
        read sales                                semi join on shop
                                                    read sales
                                                    filter city = 'Oslo'
                                                      read shops

The semi join drops only rows that the later join would drop anyway. Its small side, the *reducer*,
is a second scan of a filtered Parquet table.
"""

from collections.abc import Container, Iterator
from dataclasses import replace
from typing import NamedTuple

from pyarrow import types

from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, find_consumers, rewrite_plan, walk
from peerdisco.dataset.plan.rules.estimates import Estimates
from peerdisco.dataset.plan.sql_steps import Aggregate, Arrange, Filter, Project
from peerdisco.dataset.tables.schemas import find_field

REDUCED_ROWS_MIN = 1_000_000
"""A semi join takes further tasks, so it pays only for an input with this many rows."""
REDUCER_ROWS_MAX = 1_000_000
KEPT_FRACTION_MAX = 0.25
"""The maximum estimated size of a reducer, in rows and as a fraction of its table."""


class _Column(NamedTuple):
    node: Node
    name: str


def add_semi_joins(root: Node) -> Node:
    """Add semi joins that shrink the large input of a join before it is joined or aggregated.

    They drop the rows that the filters on the join's other side rule out.
    """
    consumers = find_consumers(root)
    estimates = Estimates()
    shared: set[Node] = set()

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        new_node = node.over(*inputs)
        step = node.step
        if isinstance(step, Join) and step.broadcast is None and node.schema is not None:
            for side in (0, 1):
                if not step.keeps_unmatched(side):
                    new_node = _reduce_side(new_node, step, side, estimates, shared)
        if len(consumers[node]) > 1:
            shared.add(new_node)
        return new_node

    return rewrite_plan(root, rewrite)


def _reduce_side(
    join: Node, step: Join, side: int, estimates: Estimates, shared: Container[Node]
) -> Node:
    target = join.inputs[side]
    other = join.inputs[1 - side]
    for key, other_key in zip(step.keys[side], step.keys[1 - side], strict=True):
        path = _path_to_aggregated_rows(_Column(target, key), shared)
        # Without an aggregation, the join's own runtime filter already reduces its larger side.
        if len(path) == 1 and estimates.of(target).rows > estimates.of(other).rows:
            continue
        rows = estimates.of(path[-1].node)
        if not (rows.is_counted and rows.rows >= REDUCED_ROWS_MIN and _is_integer(path[-1])):
            continue
        if any(upstream.is_guessed for upstream in walk(join)):  # The keys may change their type.
            break
        for reducer in _find_supersets(_Column(other, other_key)):
            if _is_selective_scan(reducer.node, estimates):
                inputs = list(join.inputs)
                inputs[side] = _insert_semi_join(path, reducer)
                return join.over(*inputs)
    return join


def _path_to_aggregated_rows(column: _Column, shared: Container[Node]) -> list[_Column]:
    """Follow a column to the input of the aggregation that groups by it, if there is one."""
    path = [column]
    while path[-1].node not in shared and (earlier := _copied_from(path[-1])):
        path.append(earlier)
        if isinstance(path[-2].node.step, Aggregate):
            return path
    return [column]


def _copied_from(column: _Column) -> _Column | None:
    """Return the input column that a deterministic one-input step passes on, or None."""
    node, name = column
    step = node.step
    if not isinstance(step, Filter | Project | Arrange | Aggregate) or step.is_random:
        return None
    if isinstance(step, Aggregate) and not step.keeps(name.lower()):
        return None
    if node.schema is None or name.lower() not in node.names:
        return None
    origin = step.origin(find_field(node.schema, name).name)
    (child,) = node.inputs
    is_copy = origin.is_column and origin.columns[0].lower() in child.names
    return _Column(child, origin.columns[0]) if is_copy else None


def _find_supersets(column: _Column) -> Iterator[_Column]:
    """Yield the earlier integer columns that contain every non-null value of a column."""
    if not _is_integer(column):
        return
    yield column
    node, name = column
    step = node.step
    earlier = _copied_from(column)
    if earlier:
        yield from _find_supersets(earlier)
    elif isinstance(step, Join) and step.how in ("inner", "semi") and step.is_plain:
        side = 0 if name.lower() in node.inputs[0].names else 1
        yield from _find_supersets(_Column(node.inputs[side], name))
        for key, equal in zip(step.keys[side], step.keys[1 - side], strict=True):
            if key.lower() == name.lower():
                yield from _find_supersets(_Column(node.inputs[1 - side], equal))
                break


def _is_selective_scan(node: Node, estimates: Estimates) -> bool:
    estimate = estimates.of(node)
    while isinstance(node.step, Filter) and not node.step.is_random:
        (node,) = node.inputs
    rows_max = min(REDUCER_ROWS_MAX, KEPT_FRACTION_MAX * estimate.table_rows)
    return node.is_plain_parquet and estimate.rows <= rows_max


def _insert_semi_join(path: list[_Column], reducer: _Column) -> Node:
    rows, key = path[-1]
    scan = rewrite_plan(reducer.node, lambda node, inputs: replace(node, inputs=inputs))
    step = Join(((key,), (reducer.name,)), "semi", broadcast=None)
    node = Node(step, (rows, scan), rows.schema)
    for later, _ in reversed(path[:-1]):
        node = later.over(node)
    return node


def _is_integer(column: _Column) -> bool:
    """Return True for a signed integer column, whose equality is the same in every join."""
    node, name = column
    return name.lower() in node.names and types.is_signed_integer(
        find_field(node.schema, name).type
    )
