"""Estimates of each plan node's rows and bytes, based on the statistics of the sources.

The planner uses estimates to order joins and to choose each join's small side. Whether that side is
broadcast depends on its measured size at run time.
"""

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.python_steps import Function, Limit, Read, Union
from peerdisco.dataset.plan.reshaping import Rename
from peerdisco.dataset.plan.sql_steps import EVERY, Aggregate, Distinct, Filter, Project, Sort
from peerdisco.dataset.sources.statistics import OTHERS, Column, Statistics, as_number
from peerdisco.dataset.sql.conditions import (
    conjuncts,
    count_listed_values,
    implied_bounds,
    is_negation,
)
from peerdisco.dataset.sql.expressions import Expression
from peerdisco.dataset.tables.schemas import RequiredColumns, is_wanted, lowercase_names

DEFAULT_SELECTIVITY = 0.2
"""The fraction of rows that a filter or grouping is assumed to keep, without statistics."""
GAPS_MAX = 8
"""The maximum ratio of value range to row count for a column to count as a primary key."""
COMPUTED = Column(16)
"""Default statistics for a column about which nothing is known."""


@dataclass(frozen=True)
class Estimate:
    """The estimated size of a plan node's output.

    Attributes:
        rows: The number of rows.
        columns: Column statistics, keyed by lowercase name.
        table_rows: The number of rows in the node's largest source.
        is_counted: Whether the estimate is based on actual row counts, as opposed to file sizes or
            assumptions about a Python function.
        is_whole: Whether the output contains all rows of the node's sources.
    """

    rows: float
    columns: Mapping[str, Column]
    table_rows: float
    is_counted: bool
    is_whole: bool = True

    def size(self, wanted: RequiredColumns) -> float:
        """Return the estimated total size of the `wanted` columns, in bytes."""
        return self.rows * self.width(wanted)

    def width(self, wanted: RequiredColumns) -> float:
        wanted = None if wanted is None else frozenset(wanted)
        names = (name for name in self.columns if name == OTHERS or is_wanted(name, wanted))
        return sum(self.columns[name].width for name in names)

    def values(self, name: str) -> float:
        """Return an upper bound on the number of distinct values in a column before filtering."""
        span = self.columns.get(name.lower(), COMPUTED).span
        return max(1, min(self.table_rows, span or self.table_rows))

    def is_numbered_by(self, name: str) -> bool:
        """Return True if a column looks like a primary key: unique integers with few gaps."""
        column = self.columns.get(name.lower(), COMPUTED)
        has_few_gaps = self.table_rows <= (column.span or 0) <= GAPS_MAX * self.table_rows
        return has_few_gaps and not column.repeats

    def is_unique(self, name: str) -> bool:
        """Return True if a column has consecutive integers, one for each row of its table."""
        span = self.columns.get(name.lower(), COMPUTED).span
        return self.rows <= self.table_rows == span

    def limit_rows(self, rows: float) -> Estimate:
        return replace(self, rows=min(rows, self.rows), is_whole=False)


class Estimates:
    """Computes and caches the size estimates of plan nodes."""

    def __init__(self) -> None:
        self._known: dict[Node, Estimate] = {}

    def of(self, node: Node) -> Estimate:
        if node not in self._known:
            self._known[node] = _estimate(node, [self.of(child) for child in node.inputs])
        return self._known[node]


def _estimate(node: Node, inputs: list[Estimate]) -> Estimate:
    if node.source is not None:
        statistics = node.source.statistics or Statistics()
        whole = Estimate(
            statistics.rows, statistics.columns, statistics.rows, statistics.is_counted
        )
        draws = node.step.draws if isinstance(node.step, Read) else ()
        return (
            whole.limit_rows(whole.rows * math.prod(draw.share for draw in draws))
            if draws
            else whole
        )
    first = inputs[0]
    step = node.step
    match step:
        case Filter():
            return first.limit_rows(first.rows * _selectivity(step.condition, node, first))
        case Project():
            return replace(first, columns=_projected_columns(step, first.columns))
        case Rename():
            named = {
                new.lower(): first.columns.get(old.lower(), COMPUTED)
                for new, old in step.names.items()
            }
            renamed = lowercase_names(step.names.values())
            others = {name: column for name, column in first.columns.items() if name not in renamed}
            return replace(first, columns=others | named)
        case Limit(count=count) | Sort(count=int(count)):
            return first.limit_rows(count)
        case Aggregate() | Distinct():
            groups = first.rows if step.keys == EVERY else math.prod(map(first.values, step.keys))
            aggregates = step.results if isinstance(step, Aggregate) else ()
            columns = {**first.columns, **{name.lower(): COMPUTED for name in aggregates}}
            return replace(
                first.limit_rows(min(groups, DEFAULT_SELECTIVITY * first.rows)), columns=columns
            )
        case Join():
            return estimate_join(step, *inputs)
        case Union():
            rows = sum(child.rows for child in inputs)
            columns = {
                name: Column(column.width)
                for child in inputs
                for name, column in child.columns.items()
            }
            is_counted = all(child.is_counted for child in inputs)
            return Estimate(
                rows, columns, rows, is_counted, all(child.is_whole for child in inputs)
            )
        case Function():
            columns = {OTHERS: Column(first.width(None))}
            return replace(first, columns=columns, is_counted=False, is_whole=False)
    return first


def estimate_join(step: Join, left: Estimate, right: Estimate) -> Estimate:
    """Estimate the size of a join, assuming a foreign key relationship between its sides."""
    pairs = zip(*step.keys, strict=True)
    combinations = math.prod(
        min(left.values(left_key), right.values(right_key)) for left_key, right_key in pairs
    )
    keys = max(1, min(combinations, left.table_rows, right.table_rows))
    matches = left.rows if step.asof else left.rows * right.rows / keys
    # A primary key matches each row of the other side at most once. A higher estimate means that
    # the other side uses few of the keys, as with a calendar, so apply the filter's selectivity.
    for unique, names, other in ((right, step.keys[1], left), (left, step.keys[0], right)):
        if matches > other.rows and any(map(unique.is_unique, names)):
            matches = other.rows * unique.rows / unique.table_rows
    is_counted = left.is_counted and right.is_counted
    if step.only_filters:
        kept = left.limit_rows(matches if step.how == "semi" else left.rows)
        return replace(kept, is_counted=is_counted)
    kept_rows = (
        estimate.rows for side, estimate in enumerate((left, right)) if step.keeps_unmatched(side)
    )
    rows = max([matches, *kept_rows])
    table_rows = max(left.table_rows, right.table_rows)
    return Estimate(rows, {**right.columns, **left.columns}, table_rows, is_counted, is_whole=False)


def _projected_columns(step: Project, columns: Mapping[str, Column]) -> dict[str, Column]:
    outputs = {
        name.lower(): columns.get(value.columns[0].lower(), COMPUTED)
        if value.is_column
        else COMPUTED
        for name, value in step.results.items()
    }
    return {**columns, **outputs} if step.keeps_others else outputs


def _selectivity(condition: Expression, node: Node, estimate: Estimate) -> float:
    fraction = 1.0
    # The lower and the upper bound of a column are not independent, so they count together.
    bounds_by_column: dict[str, list[tuple[str, str, object]]] = {}
    for part in conjuncts(condition):
        bounds = list(implied_bounds(part, node.schema)) if node.schema else []
        for bound in bounds:
            bounds_by_column.setdefault(bound[0], []).append(bound)
        if not bounds:
            fraction *= _unbounded_selectivity(part, estimate)
    ranges = (_range_selectivity(bounds, estimate) for bounds in bounds_by_column.values())
    return fraction * math.prod(ranges)


def _unbounded_selectivity(condition: Expression, estimate: Estimate) -> float:
    if is_negation(condition):
        return 1 - DEFAULT_SELECTIVITY
    count = count_listed_values(condition)
    span = estimate.columns.get(condition.columns[0].lower(), COMPUTED).span if count else None
    return min(1.0, count / span) if span else DEFAULT_SELECTIVITY


def _range_selectivity(comparisons: Iterable[tuple[str, str, object]], estimate: Estimate) -> float:
    """Estimate the fraction of rows within a column's bounds, assuming uniform values."""
    outside = None
    for name, operator, value in comparisons:
        _, least, most, is_discrete, _ = estimate.columns.get(name.lower(), COMPUTED)
        if least is None or most is None:
            continue
        number = as_number(value)
        if number is None or most <= least:
            continue
        if operator == "=":
            return 1 / estimate.values(name) if is_discrete else DEFAULT_SELECTIVITY
        below = min(1.0, max(0.0, (number - least) / (most - least)))
        outside = (outside or 0.0) + (below if operator.startswith(">") else 1 - below)
    # The minimum and maximum come from a sample, so never assume that no row passes.
    return DEFAULT_SELECTIVITY if outside is None else max(1 - outside, 0.001)
