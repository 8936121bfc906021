"""The optimizer: rules that rewrite a logical plan into a cheaper, equivalent plan.

Each rule is a pure function, and any rule can be left out. An optimized plan produces the same
rows, columns and types, and calls each Python function on the same rows. Its counters and bad
records are therefore the same too. `stages/` converts the optimized plan to job stages.

In the examples, rows flow from left to right.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import Any

from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, find_consumers, rewrite_plan, walk
from peerdisco.dataset.plan.order import plan_top_k
from peerdisco.dataset.plan.python_steps import Limit, Read, Settle, Tabulate
from peerdisco.dataset.plan.reshaping import Drop, Rename
from peerdisco.dataset.plan.rules.duplicates import drop_needless_duplicates
from peerdisco.dataset.plan.rules.early_aggregation import aggregate_before_joins
from peerdisco.dataset.plan.rules.filters import push_filters, push_table_filters
from peerdisco.dataset.plan.rules.growing_joins import spread_growing_joins
from peerdisco.dataset.plan.rules.join_order import order_joins
from peerdisco.dataset.plan.rules.semi_joins import add_semi_joins
from peerdisco.dataset.plan.rules.shared_filters import push_shared_filters
from peerdisco.dataset.plan.rules.wide_aggregates import rewrite_wide_aggregates
from peerdisco.dataset.plan.sql_steps import (
    Aggregate,
    Distinct,
    Filter,
    PartialAggregate,
    Project,
    Sort,
    Step,
    precompute_random_terms,
)
from peerdisco.dataset.plan.staged_aggregates import plan_staged_aggregate
from peerdisco.dataset.plan.stateful import find_nodes_before_state
from peerdisco.dataset.plan.totals import broadcast_totals
from peerdisco.dataset.plan.windows import plan_window_top_k
from peerdisco.dataset.sources.decoding import without_unused_columns
from peerdisco.dataset.sources.json_lines import is_json, json_chunks, with_line_reader
from peerdisco.dataset.sql.conditions import implied_bounds
from peerdisco.dataset.sql.expressions import split_aggregates
from peerdisco.dataset.tables.schemas import RequiredColumns

SCANS_MAX = 3
"""The maximum number of separate scans of a source. With more consumers, it is read once."""

type Inputs = tuple[Node, ...]


def optimize(root: Node, *, keeps_reading: bool = False, has_shuffles: bool = True) -> Node:
    """Apply the optimizer rules to a logical plan.

    `keeps_reading` disables the rules that change how many records the tasks read. A query that
    runs as one statement has no shuffles, and needs none of the rules that serve them.
    """
    omitted = (*(_CHANGING_READS if keeps_reading else ()), *(() if has_shuffles else _FOR_STAGES))
    for rule in RULES:
        if rule not in omitted:
            root = rule(root)
    return root


def duplicate_scans(root: Node) -> Node:
    """Give each consumer of a Parquet source its own scan, in a query that has joins.

    Reading the files again is cheaper than forwarding their rows through the stages of a join.

        before: read sales -+-> agg -+-> join
                            +--------+

        after:  read sales ---> agg -+-> join
                read sales ----------+
    """
    readers = find_consumers(root)
    if not any(isinstance(node.step, Join) for node in readers):
        return root
    cheap = {node for node in readers if node.is_plain_parquet and len(readers[node]) <= SCANS_MAX}

    def rewrite(node: Node, inputs: Inputs) -> Node:
        return node.over(*(replace(child) if child in cheap else child for child in inputs))

    return rewrite_plan(root, rewrite)


def simplify_counts(root: Node) -> Node:
    """Remove sorting and JSON schema inference before an aggregate that reads no columns.

    before: read -> sort by t -> agg count(*)
    after:  read -> agg count(*)
    """

    def rewrite(node: Node, inputs: Inputs) -> Node:
        if not (isinstance(node.step, Aggregate) and _is_divisible(node.step)):
            return node.over(*inputs)
        (rows,) = inputs
        if not node.step.reads(0) and isinstance(rows.step, Sort):
            (rows,) = rows.inputs
        if not node.step.reads(0) and isinstance(rows.step, Settle) and _gets_rows(rows):
            rows = Node(Tabulate(), rows.inputs[0].inputs)
        return node.over(rows)

    return rewrite_plan(root, rewrite)


def push_down_top_k(root: Node) -> Node:
    """Replace a full sort that is followed by a limit with a top-k query.

    before: read -> sort by t -> stop after 10
    after:  read -> first 10 by t, within each task -> first 10 by t
    """

    def top_k(node: Node, count: int) -> Node | None:
        step = node.step
        if isinstance(step, Sort):
            first = plan_top_k(step, node.inputs[0], count)
            steps = map(_local_then_global, precompute_random_terms(first))
            return _chain_steps(node, chain.from_iterable(steps), *node.inputs)
        if isinstance(step, Project | Rename | Drop) and not step.unnests:
            child = top_k(node.inputs[0], count)
            return None if child is None else node.over(child)
        return None

    def rewrite(node: Node, inputs: Inputs) -> Node:
        step = node.step
        if isinstance(step, Limit) and not step.is_final:
            return top_k(inputs[0], step.count) or node.over(*inputs)
        return node.over(*inputs)

    return rewrite_plan(root, rewrite)


def skip_row_groups(root: Node) -> Node:
    """Pass filter bounds to the Parquet reader, so that it can skip row groups.

    before: read -> filter x > 5
    after:  read (only row groups that may contain x > 5) -> filter x > 5
    """
    readers = find_consumers(root)

    def rewrite(node: Node, inputs: Inputs) -> Node:
        if node.source is None or node.source.stored is None:
            return node.over(*inputs)
        # Sampling depends on row positions, which skipping would change.
        if isinstance(node.step, Read) and node.step.draws:
            return node
        comparisons: list[tuple[str, str, Any]] = []
        following = readers[node]
        while len(following) == 1 and isinstance(following[0].step, Filter):
            step = following[0].step
            if step.is_moved and not node.is_plain_parquet:
                break  # the skipped rows might have been bad records, or have widened a type
            comparisons += implied_bounds(step.condition, node.source.stored)
            following = readers[following[0]]
        return replace(node, source=replace(node.source, bounds=comparisons))

    return rewrite_plan(root, rewrite)


def add_partial_aggregation(root: Node) -> Node:
    """Reduce the rows within each task before they are shuffled.

    This applies to aggregates, to `distinct`, and to window ranks that a filter limits.

        before: read -> agg avg(x) by shop
        after:  read -> sum(x) and count(x) by shop, within each task -> merge by shop
    """
    readers = find_consumers(root)

    def rewrite(node: Node, inputs: Inputs) -> Node:
        step = node.step
        top_k = plan_window_top_k(node, readers)
        if top_k:
            return _chain_steps(node, [top_k, step], *inputs)
        if isinstance(step, Distinct):
            return _chain_steps(node, _local_then_global(step), *inputs)
        if type(step) is Aggregate and _is_divisible(step):  # not an `OrderedAggregate`
            whole = replace(step, division=split_aggregates(tuple(step.expressions)))
            return _chain_steps(node, [PartialAggregate(whole), whole], *inputs)
        return node.over(*inputs)

    return rewrite_plan(root, rewrite)


def stage_aggregates(root: Node) -> Node:
    """Reduce the rows of distinct aggregates and of some others. See `staged_aggregates.py`."""
    fixed = find_nodes_before_state(root)

    def rewrite(node: Node, inputs: Inputs) -> Node:
        step = node.step
        if type(step) is not Aggregate or _is_divisible(step) or node in fixed:
            return node.over(*inputs)
        return _chain_steps(node, plan_staged_aggregate(step), *inputs)

    return rewrite_plan(root, rewrite)


def prune_columns(root: Node) -> Node:
    """Restrict each node to the columns that later steps need (projection pushdown).

    before: read a, b, c -> filter b > 0 -> select a
    after:  read a, b    -> filter b > 0 -> select a
    """
    needs: dict[Node, list[Any]] = {root: [root.wanted]}
    wanted: dict[Node, RequiredColumns] = {}
    for node in reversed(walk(root)):
        wanted[node] = None if None in needs[node] else sorted(set().union(*needs[node]))
        for side, child in enumerate(node.inputs):
            needs.setdefault(child, []).append(node.step.needs(side, wanted[node]))
    return rewrite_plan(
        root, lambda node, inputs: replace(node, inputs=inputs, wanted=wanted[node])
    )


def read_json_as_columns(root: Node) -> Node:
    """Parse JSON lines directly into columns if no Python function needs the rows.

    before: read one dictionary per line -> infer types
    after:  read chunks of the required columns -> infer types
    """
    readers = find_consumers(root)

    def rewrite(node: Node, inputs: Inputs) -> Node:
        step = node.step
        source = node.source
        if not (isinstance(step, Read) and source and is_json(source)):
            return node.over(*inputs)
        if [reader.step for reader in readers[node]] != [Tabulate(is_irregular=True)]:
            return node
        source = with_line_reader(source, partial(json_chunks, wanted=node.wanted))
        return replace(node, step=replace(step, gives_rows=False), source=source)

    return rewrite_plan(root, rewrite)


def prune_items(root: Node) -> Node:
    """Leave the unused columns of a data frame out of the job's pack."""

    def rewrite(node: Node, inputs: Inputs) -> Node:
        if not isinstance(node.step, Read):
            return node.over(*inputs)
        decode = without_unused_columns(node.step.decode, node.wanted)
        is_same = decode is node.step.decode
        return node if is_same else replace(node, step=replace(node.step, decode=decode))

    return rewrite_plan(root, rewrite)


RULES: tuple[Callable[[Node], Node], ...] = (
    duplicate_scans,
    simplify_counts,
    push_table_filters,
    push_shared_filters,
    order_joins,
    push_filters,
    add_semi_joins,
    aggregate_before_joins,
    spread_growing_joins,
    push_down_top_k,
    skip_row_groups,
    rewrite_wide_aggregates,
    add_partial_aggregation,
    stage_aggregates,
    broadcast_totals,
    prune_columns,
    drop_needless_duplicates,
    read_json_as_columns,
    prune_items,
)
_CHANGING_READS = (
    duplicate_scans,
    push_table_filters,
    push_shared_filters,
    push_filters,
    order_joins,
    add_semi_joins,
    aggregate_before_joins,
    spread_growing_joins,
    rewrite_wide_aggregates,
    stage_aggregates,
    broadcast_totals,
    drop_needless_duplicates,
)
_FOR_STAGES = (
    spread_growing_joins,
    add_partial_aggregation,
    stage_aggregates,
    broadcast_totals,
    read_json_as_columns,
)


def _gets_rows(settle: Node) -> bool:
    return settle.inputs[0].inputs[0].gives_rows


def _is_divisible(step: Aggregate) -> bool:
    # With a random argument, the sum and the count of an average would see different values.
    return not step.is_random and split_aggregates(tuple(step.expressions)) is not None


def _local_then_global(step: Step) -> list[Step]:
    """Split a `Distinct` or top-k `Sort` step into a per-task step and a global step."""
    return [replace(step, is_final=False), step] if isinstance(step, Distinct | Sort) else [step]


def _chain_steps(whole: Node, steps: Iterable[Step], child: Node) -> Node:
    """Build a chain of steps on top of `child`, as a replacement for the node `whole`."""
    for step in steps:
        child = Node(step, (child,))
    return replace(child, schema=whole.schema)
