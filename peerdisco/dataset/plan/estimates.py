"""How many rows and bytes each node will give, from the statistics of the sources.

Estimates order joins, and say which side of a join is measured. Whether that side is broadcast is
decided by the measurement.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node
from peerdisco.dataset.plan.python_steps import Function, Limit, Read, Union
from peerdisco.dataset.plan.reshaping import Rename
from peerdisco.dataset.plan.sql_steps import EVERY, Aggregate, Distinct, Filter, Project, Sort
from peerdisco.dataset.sources.statistics import OTHERS, Column, Statistics, as_number
from peerdisco.dataset.sql.conditions import bounds, conjuncts, is_negation
from peerdisco.dataset.sql.expressions import Expression
from peerdisco.dataset.tables.schemas import Wanted, is_wanted

KEPT_SHARE = 0.2
"""The share of rows that a condition or a grouping keeps, and a negation drops, by default."""
GAPS_MAX = 8
"""A primary key may span so many times its rows."""
COMPUTED = Column(16)
"""A column of which nothing is known."""


@dataclass(frozen=True)
class Estimate:
    """The rows of a node, and its columns by their names in lower case.

    Attributes:
        table_rows: The rows of its largest source.
        is_counted: Whether it rests on counted rows, and not on sizes or on what a function does.
        is_whole: Whether it has all rows of its sources.
    """

    rows: float
    columns: Mapping[str, Column]
    table_rows: float
    is_counted: bool
    is_whole: bool = True

    def size(self, wanted: Wanted) -> float:
        """The bytes of some columns."""
        return self.rows * self.width(wanted)

    def width(self, wanted: Wanted) -> float:
        names = (name for name in self.columns if name == OTHERS or is_wanted(name, wanted))
        return sum(self.columns[name].width for name in names)

    def values(self, name: str) -> float:
        """How many different values a column had before any filter, at most."""
        span = self.columns.get(name.lower(), COMPUTED).span
        return max(1, min(self.table_rows, span or self.table_rows))

    def is_numbered_by(self, name: str) -> bool:
        """Whether a column looks like the primary key: integers with few gaps between them."""
        column = self.columns.get(name.lower(), COMPUTED)
        has_few_gaps = self.table_rows <= (column.span or 0) <= GAPS_MAX * self.table_rows
        return has_few_gaps and not column.repeats

    def reduced(self, rows: float) -> Estimate:
        return replace(self, rows=min(rows, self.rows), is_whole=False)


class Estimates:
    """The estimate of each node that is asked for."""

    def __init__(self) -> None:
        self._known: dict[Node, Estimate] = {}

    def of(self, node: Node) -> Estimate:
        if node not in self._known:
            self._known[node] = _estimate(node, [self.of(one) for one in node.inputs])
        return self._known[node]


def _estimate(node: Node, inputs: list[Estimate]) -> Estimate:
    if node.source is not None:
        known = node.source.statistics or Statistics()
        whole = Estimate(known.rows, known.columns, known.rows, known.is_counted)
        draws = node.step.draws if isinstance(node.step, Read) else ()
        return whole.reduced(whole.rows * math.prod(one.share for one in draws)) if draws else whole
    given = inputs[0]
    match step := node.step:
        case Filter():
            return given.reduced(given.rows * _kept_share(step.condition, node, given))
        case Project():
            return replace(given, columns=_projected(step, given.columns))
        case Rename():
            named = {
                new.lower(): given.columns.get(old.lower(), COMPUTED)
                for new, old in step.names.items()
            }
            others = {name: one for name, one in given.columns.items() if step.keeps(name)}
            return replace(given, columns=others | named)
        case Limit(count=count) | Sort(count=int(count)):
            return given.reduced(count)
        case Aggregate() | Distinct():
            groups = given.rows if step.keys == EVERY else math.prod(map(given.values, step.keys))
            made = step.results if isinstance(step, Aggregate) else ()
            columns = {**given.columns, **{name.lower(): COMPUTED for name in made}}
            return replace(given.reduced(min(groups, KEPT_SHARE * given.rows)), columns=columns)
        case Join():
            return joined(step, *inputs)
        case Union():
            rows = sum(one.rows for one in inputs)
            columns = {n: Column(c.width) for one in inputs for n, c in one.columns.items()}
            is_counted = all(one.is_counted for one in inputs)
            return Estimate(rows, columns, rows, is_counted, all(one.is_whole for one in inputs))
        case Function():
            columns = {OTHERS: Column(given.width(None))}
            return replace(given, columns=columns, is_counted=False, is_whole=False)
    return given


def joined(step: Join, left: Estimate, right: Estimate) -> Estimate:
    """Estimate a join as if the keys of one table referred to rows of the other."""
    pairs = zip(*step.keys, strict=True)
    combinations = math.prod(min(left.values(one), right.values(other)) for one, other in pairs)
    keys = max(1, min(combinations, left.table_rows, right.table_rows))
    matches = left.rows if step.asof else left.rows * right.rows / keys
    is_counted = left.is_counted and right.is_counted
    if step.only_filters:
        kept = left.reduced(matches if step.how == "semi" else left.rows)
        return replace(kept, is_counted=is_counted)
    kept_rows = (one.rows for side, one in enumerate((left, right)) if step.keeps_unmatched(side))
    rows, table_rows = max([matches, *kept_rows]), max(left.table_rows, right.table_rows)
    return Estimate(rows, {**right.columns, **left.columns}, table_rows, is_counted, is_whole=False)


def _projected(step: Project, given: Mapping[str, Column]) -> dict[str, Column]:
    made = {
        name.lower(): given.get(one.columns[0].lower(), COMPUTED) if one.is_column else COMPUTED
        for name, one in step.results.items()
    }
    return {**given, **made} if step.keeps_others else made


def _kept_share(condition: Expression, node: Node, given: Estimate) -> float:
    share = 1.0
    for part in conjuncts(condition):
        within = _share_within(bounds(part, node.schema) if node.schema else (), given)
        share *= 1 - KEPT_SHARE if is_negation(part) else within
    return share


def _share_within(comparisons: Iterable[tuple[str, str, object]], given: Estimate) -> float:
    """The share of rows within the bounds on one column, if its values are spread evenly."""
    outside = None
    for name, operator, value in comparisons:
        _, least, most, is_discrete, _ = given.columns.get(name.lower(), COMPUTED)
        if least is None or most is None or (number := as_number(value)) is None or most <= least:
            continue
        if operator == "=":
            return 1 / given.values(name) if is_discrete else KEPT_SHARE
        below = min(1.0, max(0.0, (number - least) / (most - least)))
        outside = (outside or 0.0) + (below if operator.startswith(">") else 1 - below)
    # The extremes are those of a sample, so no filter counts as dropping everything.
    return KEPT_SHARE if outside is None else max(1 - outside, 0.001)
