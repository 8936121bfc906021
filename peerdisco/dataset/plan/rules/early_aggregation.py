"""Early aggregation: aggregating the large side of a join before the join.

    before                                    after
    agg n = count(item) by city               agg n = sum(early) by city
      left join on shop                         left join on shop
        read shops                                read shops
        read sales                                agg early = count(item) by shop
                                                    read sales

The early aggregation also sees rows that the join drops. It is therefore limited to aggregates of
plain columns that cannot fail, and whose results do not depend on the order of addition.
"""

import math
from collections.abc import Iterator
from dataclasses import replace

import pyarrow as pa
from pyarrow import types

from peerdisco.dataset.plan.binding import build_node
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, find_consumers, rewrite_plan, walk
from peerdisco.dataset.plan.rules.estimates import Estimates
from peerdisco.dataset.plan.sql_steps import Aggregate
from peerdisco.dataset.sql.engine import quoted
from peerdisco.dataset.sql.expressions import Expression, expression, split_aggregates
from peerdisco.dataset.tables.schemas import HIDDEN, find_field, lowercase_names

ROWS_MIN = 1_000_000
ROWS_PER_GROUP_MIN = 5
"""The early aggregation needs this many estimated rows, in total and for each of its groups."""
SUMMED_DIGITS_MAX = 18
"""Sums of decimals with this precision cannot overflow."""


def aggregate_before_joins(root: Node) -> Node:
    """Aggregate the right side of a left join first, if that side would otherwise be shuffled."""
    consumers = find_consumers(root)
    estimates = Estimates()

    def rewrite(node: Node, inputs: tuple[Node, ...]) -> Node:
        new_node = node.over(*inputs)
        if type(node.step) is not Aggregate or len(consumers[node.inputs[0]]) > 1:
            return new_node
        return _aggregate_early(new_node, node.step, estimates) or new_node

    return rewrite_plan(root, rewrite)


def _aggregate_early(node: Node, step: Aggregate, estimates: Estimates) -> Node | None:
    (joined,) = node.inputs
    join = joined.step
    if not (isinstance(join, Join) and join.how == "left" and join.is_plain):
        return None
    if node.schema is None or any(upstream.is_guessed for upstream in walk(joined)):
        return None
    left, right = joined.inputs
    keys = tuple(dict.fromkeys(join.keys[1]))
    estimate = estimates.of(right)
    groups = math.prod(map(estimate.values, keys))
    is_worthwhile = estimate.rows >= max(ROWS_MIN, ROWS_PER_GROUP_MIN * groups)
    # A filtered left side reduces the right side more cheaply, through a runtime filter.
    if not (is_worthwhile and estimate.is_counted and estimates.of(left).rows >= groups / 2):
        return None
    merges = list(_merging_sql(step, left, right))
    if len(merges) < len(step.results) or not lowercase_names(step.keys) <= left.names:
        return None
    early: dict[str, Expression] = {}
    late: dict[str, Expression] = {}
    for (name, result), merge in zip(step.results.items(), merges, strict=True):
        part = f"{HIDDEN}early {len(early)}"
        early[part] = result
        merged = expression(merge.format(quoted(part)), aggregates=True)
        late[name] = replace(merged, shown=merge.format(part.removeprefix(HIDDEN)))
    reduced = build_node(Aggregate(keys, early, None), right)
    return build_node(Aggregate(step.keys, late, None), build_node(join, left, reduced))


def _merging_sql(step: Aggregate, left: Node, right: Node) -> Iterator[str]:
    """Yield SQL that combines the partial results of each aggregate computed before a join.

    Aggregates that cannot be computed early are skipped.
    """
    for result in step.expressions:
        division = split_aggregates((result,))
        if division is None or not division.is_plain or len(result.columns) != 1:
            continue
        is_one_call = division.results == (quoted("peerdisco: aggregate 0"),)
        (name,) = result.columns
        if not is_one_call or name.lower() not in right.names - left.names:
            continue
        function = division.calls[0][0]
        if function == "count":
            yield "coalesce(sum({}), 0)::BIGINT"
        elif function in ("min", "max"):
            yield f"{function}({{}})"
        elif function == "sum" and _has_exact_sums(find_field(right.schema, name).type):
            yield "sum({})"


def _has_exact_sums(data_type: pa.DataType) -> bool:
    if types.is_decimal128(data_type):
        return bool(data_type.precision <= SUMMED_DIGITS_MAX)
    return data_type in (pa.int8(), pa.int16(), pa.int32())
