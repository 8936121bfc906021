"""The steps of a distributed sort: an exchange by ranges, and a sort of each range.

The rows travel without a binary sort key, because DuckDB sorts several times faster by the columns
themselves. A range arrives in the order of the sending tasks, so rows that tie keep their order.

Job packs pickle these steps, so their module, class and field names must not change.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

import pyarrow as pa

from peerdisco.dataset.plan.exchanges import Ranges
from peerdisco.dataset.plan.sql_steps import (
    ASCENDING,
    FIRST,
    KEY,
    ROW_NUMBER,
    Keys,
    Partitioning,
    Project,
    Sort,
    SqlStep,
    list_sort_terms,
)
from peerdisco.dataset.sql.engine import Engine, quoted
from peerdisco.dataset.sql.expressions import Expression, column
from peerdisco.dataset.tables.schemas import FILLER


@dataclass(frozen=True)
class ColumnRanges(Ranges):
    """A range-partitioning shuffle by the values of some columns.

    Attributes:
        order: The sort terms, each of which is a column.
        is_stable: Whether the rows have an order, which the rows that tie must keep.
    """

    order: Sequence[Expression] = ()
    is_stable: bool = False


@dataclass(frozen=True)
class SortByColumns(SqlStep):
    """The last step of a distributed sort, in which each task sorts one range by `order`."""

    whole: Sort
    order: Sequence[Expression]

    def __str__(self) -> str:
        return str(self.whole)

    def partitioning(self, *_: Partitioning) -> Partitioning:
        return None

    @property
    def expressions(self) -> Sequence[Expression]:
        return self.order

    def shuffle_keys(self, _side: int) -> Keys:
        return tuple(name for term in self.order for name in term.columns)

    def statement(self, engine: Engine, *schemas: pa.Schema) -> str:
        if self.order == self.whole.order:
            self.whole.statement(engine, *schemas)  # This refuses a user's column named like `KEY`.
        names = [name for name in schemas[0].names if name != KEY]
        results = ", ".join(map(quoted, names)) or f"NULL AS {quoted(FILLER)}"
        order = ", ".join([*list_sort_terms(schemas[0], self.order), ROW_NUMBER])
        return f"SELECT {results} FROM {FIRST} ORDER BY {order}"


def divide_sort(sort: Sort) -> tuple[Project, SortByColumns]:
    """Return the steps before and after the exchange of a distributed sort.

    A term that is not a column may be random, so the first step computes such terms only once.
    """
    if all(term.is_column for term in sort.order):
        return Project({}, keeps_others=True), SortByColumns(sort, sort.order)
    key = replace(column(KEY), order=ASCENDING)
    return sort.key_step(), SortByColumns(sort, [key])
