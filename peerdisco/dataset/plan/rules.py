"""The rules that rewrite a logical plan. Each is pure, and any of them can be left out.

A rewritten plan has the same rows, columns and types, and calls each function for the same rows. So
its counters and bad records are the same, too. Next: `stages.py`, which lowers it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import Any

from peerdisco.dataset.plan.filters import push_filters
from peerdisco.dataset.plan.join_order import order_joins
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, readers_in, rewritten, walk
from peerdisco.dataset.plan.python_steps import Limit, Read, Settle, Tabulate
from peerdisco.dataset.plan.reshaping import Drop, Rename
from peerdisco.dataset.plan.sql_steps import (
    Aggregate,
    Distinct,
    Filter,
    PartialAggregate,
    Project,
    Sort,
    Step,
    drawn_once,
)
from peerdisco.dataset.plan.windows import best_rows
from peerdisco.dataset.sources.json_lines import is_json, json_chunks, with_line_reader
from peerdisco.dataset.sql.conditions import bounds
from peerdisco.dataset.sql.expressions import divided
from peerdisco.dataset.tables.schemas import Wanted

SCANS_MAX = 3
"""A source with more readers is read once for all."""

Inputs = tuple[Node, ...]


def optimized(root: Node, *, keeps_reading: bool = False) -> Node:
    """Apply the rules to a plan; with `keeps_reading`, none that changes what its tasks read."""
    for rule in RULES:
        if not (keeps_reading and rule in (read_again, push_filters, order_joins)):
            root = rule(root)
    return root


def read_again(root: Node) -> Node:
    """Give a few readers of plain Parquet each its own scan, which no stage of a join carries."""
    readers = readers_in(root)
    if not any(isinstance(node.step, Join) for node in readers):
        return root
    cheap = {one for one in readers if _is_plain_parquet(one) and len(readers[one]) <= SCANS_MAX}

    def rewrite(node: Node, inputs: Inputs) -> Node:
        return node.over(*(replace(one) if one in cheap else one for one in inputs))

    return rewritten(root, rewrite)


def count_cheaply(root: Node) -> Node:
    """Count rows without sorting them, and without learning their types."""

    def rewrite(node: Node, inputs: Inputs) -> Node:
        if not (isinstance(node.step, Aggregate) and _is_divisible(node.step)):
            return node.over(*inputs)
        (rows,) = inputs
        if not node.step.reads(0) and isinstance(rows.step, Sort):
            (rows,) = rows.inputs
        if not node.step.reads(0) and isinstance(rows.step, Settle) and _gets_rows(rows):
            rows = Node(Tabulate(), rows.inputs[0].inputs)
        return node.over(rows)

    return rewritten(root, rewrite)


def keep_best_rows(root: Node) -> Node:
    """Let a sort before a limit keep only the first rows, within each task and then among all."""

    def best(node: Node, count: int) -> Node | None:
        step = node.step
        if isinstance(step, Sort):
            steps = map(_in_two_rounds, drawn_once(replace(step, count=count)))
            return _chained(node, chain.from_iterable(steps), *node.inputs)
        is_row_by_row = isinstance(step, Project) and not any(n.unnests for n in step.expressions)
        if is_row_by_row or isinstance(step, Rename | Drop):
            return (given := best(node.inputs[0], count)) and node.over(given)
        return None

    def rewrite(node: Node, inputs: Inputs) -> Node:
        if isinstance(step := node.step, Limit) and not step.is_final:
            return best(inputs[0], step.count) or node.over(*inputs)
        return node.over(*inputs)

    return rewritten(root, rewrite)


def skip_row_groups(root: Node) -> Node:
    """Tell the reader of Parquet the bounds that the filters directly after it imply."""
    readers = readers_in(root)

    def rewrite(node: Node, inputs: Inputs) -> Node:
        if node.source is None or node.source.stored is None:
            return node.over(*inputs)
        if isinstance(node.step, Read) and node.step.draws:  # they count the rows of a file
            return node
        found: list[tuple[str, str, Any]] = []
        following = readers[node]
        while len(following) == 1 and isinstance(step := following[0].step, Filter):
            if step.is_moved and not _is_plain_parquet(node):
                break  # the skipped rows might have been bad records, or have widened a type
            found += bounds(step.condition, node.source.stored)
            following = readers[following[0]]
        return replace(node, source=replace(node.source, bounds=found))

    return rewritten(root, rewrite)


def begin_before_shuffles(root: Node) -> Node:
    """Let each task aggregate its own rows, or choose among them, before they are shuffled."""
    readers = readers_in(root)

    def rewrite(node: Node, inputs: Inputs) -> Node:
        step = node.step
        if best := best_rows(node, readers):
            return _chained(node, [best, step], *inputs)
        if isinstance(step, Distinct):
            return _chained(node, _in_two_rounds(step), *inputs)
        if isinstance(step, Aggregate) and _is_divisible(step):
            whole = replace(step, division=divided(tuple(step.expressions)))
            return _chained(node, [PartialAggregate(whole), whole], *inputs)
        return node.over(*inputs)

    return rewritten(root, rewrite)


def prune_columns(root: Node) -> Node:
    """Let each node give only the columns that later steps need."""
    needs: dict[Node, list[Any]] = {root: [None]}
    wanted: dict[Node, Wanted] = {}
    for node in reversed(walk(root)):
        wanted[node] = None if None in needs[node] else sorted(set().union(*needs[node]))
        for side, one in enumerate(node.inputs):
            needs.setdefault(one, []).append(node.step.needs(side, wanted[node]))
    return rewritten(root, lambda node, inputs: replace(node, inputs=inputs, wanted=wanted[node]))


def read_json_as_columns(root: Node) -> Node:
    """Make no rows of JSON lines that no function gets."""
    readers = readers_in(root)

    def rewrite(node: Node, inputs: Inputs) -> Node:
        step, source = node.step, node.source
        if not (isinstance(step, Read) and source and is_json(source)):
            return node.over(*inputs)
        if [one.step for one in readers[node]] != [Tabulate(is_irregular=True)]:
            return node
        source = with_line_reader(source, partial(json_chunks, wanted=node.wanted))
        return replace(node, step=replace(step, gives_rows=False), source=source)

    return rewritten(root, rewrite)


RULES: tuple[Callable[[Node], Node], ...] = (
    read_again,
    count_cheaply,
    push_filters,
    order_joins,
    keep_best_rows,
    skip_row_groups,
    begin_before_shuffles,
    prune_columns,
    read_json_as_columns,
)


def _gets_rows(settle: Node) -> bool:
    return settle.inputs[0].inputs[0].gives_rows


def _is_plain_parquet(node: Node) -> bool:
    """Whether a node reads Parquet in which no row can be bad, or widen a type."""
    is_parquet = node.source is not None and node.source.stored is not None
    return (
        is_parquet and isinstance(node.step, Read) and not (node.step.declared or node.is_guessed)
    )


def _is_divisible(step: Aggregate) -> bool:
    # A mean's sum and count would each draw their own rows.
    is_random = any(one.is_random for one in step.expressions)
    return not is_random and divided(tuple(step.expressions)) is not None


def _in_two_rounds(step: Step) -> list[Step]:
    """Let a step that chooses rows do so within each task first."""
    return [replace(step, is_final=False), step] if isinstance(step, Distinct | Sort) else [step]


def _chained(whole: Node, steps: Iterable[Step], given: Node) -> Node:
    """Steps after one another, which together do what one node does."""
    for step in steps:
        given = Node(step, (given,))
    return replace(given, schema=whole.schema)
