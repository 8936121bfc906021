"""Tells which steps are known not to add rows, and which are expected to multiply them.

The first is a guarantee on which a task may rely. A step that is not listed, including any new kind
of step, may produce any number of rows. The second is a guess, which only chooses a plan.
"""

import re

from peerdisco.dataset.plan.exchanges import Exchange
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.partitions import Partition
from peerdisco.dataset.plan.python_steps import Function, Limit, Read, Settle, Tabulate, Union
from peerdisco.dataset.plan.repartitioning import Repartition
from peerdisco.dataset.plan.reshaping import Drop, Rename, Unnest
from peerdisco.dataset.plan.rules.estimates import Estimates
from peerdisco.dataset.plan.sampling import DrawByColumns, Fingerprint
from peerdisco.dataset.plan.sorting import SortByColumns
from peerdisco.dataset.plan.sql_steps import (
    Aggregate,
    Arrange,
    Distinct,
    Filter,
    Group,
    PartialAggregate,
    Project,
    Sort,
    SqlStep,
    Step,
    Window,
)

JOIN_GROWTH_MAX = 2
"""A join multiplies its rows if its estimate exceeds this multiple of its larger input."""
_GENERATOR = re.compile(r'\b(range|generate_series|repeat|(list|array)_resize)"?\(', re.IGNORECASE)
"""The functions whose results can be far larger than their arguments."""
_SQL = (
    *(Filter, Project, Arrange, Rename, Drop, Fingerprint, DrawByColumns, Window),
    *(Sort, SortByColumns, Group, Partition, Distinct, Aggregate, PartialAggregate),
)


def never_adds_rows(step: Step) -> bool:
    """Return True if a step cannot produce more rows than it receives, whatever the data is.

    The one row that an aggregate produces from an empty input does not count.
    """
    if isinstance(step, Join):
        return step.only_filters or (step.asof is not None)
    if isinstance(step, SqlStep):
        return isinstance(step, _SQL) and not step.unnests
    if isinstance(step, Function):
        return step.method in ("map", "filter", "with_columns")
    return isinstance(step, (Read, Exchange, Repartition, Union, Tabulate, Settle, Limit))


def find_multiplying_step(query: Node, joined_rows_max: int) -> Step | None:
    """Return a step that may produce far more data than the query reads, as a cross join does.

    A join counts only if its estimate also exceeds `joined_rows_max`.
    """
    estimates = Estimates()
    for node in walk(query):
        if isinstance(node.step, Join):
            larger_input = max(estimates.of(child).rows for child in node.inputs)
            if estimates.of(node).rows > max(joined_rows_max, JOIN_GROWTH_MAX * larger_input):
                return node.step
        elif unnests_generated_lists(node):
            return node.step
    return None


def unnests_generated_lists(node: Node) -> bool:
    """Return True if a step unnests values that the query may have generated, as `range` does.

    Other lists have no more items than the input has values.
    """
    if not (isinstance(node.step, Unnest) or node.step.unnests):
        return False
    return any(
        _GENERATOR.search(term.text) for other in walk(node) for term in other.step.expressions
    )
