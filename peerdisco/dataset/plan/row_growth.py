"""Lists the steps that are known not to add rows.

The size of such a step's input is a limit for its output. A step that is not listed here, including
any new kind of step, may produce any number of rows.
"""

from __future__ import annotations

from peerdisco.dataset.plan.exchanges import Exchange
from peerdisco.dataset.plan.join_step import Join
from peerdisco.dataset.plan.partitions import Partition
from peerdisco.dataset.plan.python_steps import Limit, Read, RowFunction, Settle, Tabulate, Union
from peerdisco.dataset.plan.repartitioning import Repartition
from peerdisco.dataset.plan.reshaping import Drop, Rename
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

_PASSING = (Read, Exchange, Repartition, Union, Tabulate, Settle, Limit)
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
        return isinstance(step, _SQL) and not any(term.unnests for term in step.expressions)
    if isinstance(step, RowFunction):
        return step.method in ("map", "filter")
    return isinstance(step, _PASSING)
