"""Support for tasks that yield whole tables (`columns.Columns`) instead of key-value pairs.

Tables are processed with pyarrow, which is not imported until a table appears. Start reading at
`collect.py`.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from peerdisco.dataflow.collect import Collector
from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.segments import Segment
from peerdisco.spec.reports.timing import Phase

MISSING = (
    "tables need pyarrow and numpy, here and on the nodes that run the job: "
    "pip install '.[arrow]' in your clone of peerdisco"
)
ARROW = ("__arrow_c_stream__", "__arrow_c_array__")
"""The methods by which tables of any library export Arrow data."""


class ManyRecords:
    """The base class of `Columns`. It allows `isinstance` checks without importing Arrow."""

    __slots__ = ()
    name: str

    def __len__(self) -> int:
        raise NotImplementedError

    def renamed(self, name: str) -> ManyRecords:
        raise NotImplementedError


def is_table(value: object) -> bool:
    """Return True if a value is a table that exports Arrow data, such as a pandas DataFrame."""
    return any(hasattr(type(value), name) for name in ARROW)


class EitherCollector:
    """Collects pairs or tables, depending on a task's first record.

    `tables` creates the collector for tables, and may raise BadRecord.
    """

    def __init__(self, pairs: Collector, tables: Callable[[], Collector]) -> None:
        self._pairs = pairs
        self._tables = tables
        self._chosen: Collector | None = None

    def add(self, pairs: Sequence[Any]) -> int:
        if self._chosen is None:
            first = pairs[0]
            if is_table(first):
                raise BadRecord(
                    f"a {type(first).__qualname__} is not a record: "
                    "yield peerdisco.Columns(table, keys=[...])"
                )
            self._chosen = self._tables() if isinstance(first, ManyRecords) else self._pairs
        with Phase.WRITING:
            return self._chosen.add(pairs)

    def finish(self) -> list[Segment]:
        with Phase.WRITING:
            return (self._chosen or self._pairs).finish()


class ColumnOrder:
    """Keeps the column order consistent among tables of the same kind.

    Each table follows the first table that had the same name, keys and set of columns.

    The fields of a pair have no names, so their places must mean the same in every row.

    Args:
        check: If given, it is called with the arguments of each call of `table`.

    Attributes:
        on_ordered: If set, it receives each reordered table with its keys and its name.
    """

    def __init__(self, check: Callable[[Any, Sequence[str], str, str], None] | None = None) -> None:
        self._check = check
        self.on_ordered: Callable[[Any, Sequence[str], str], None] | None = None
        self._first: dict[tuple[Any, ...], list[str]] = {}

    def table(self, table: Any, keys: Sequence[str], name: str, join: str = "") -> Any:
        if self._check:
            self._check(table, keys, name, join)
        names = table.column_names
        first = self._first.setdefault((name, tuple(keys), *sorted(names)), names)
        ordered = table if first == names else table.select(first)
        if self.on_ordered:
            self.on_ordered(ordered, keys, name)
        return ordered


def record_count(records: Sequence[Any]) -> int:
    """Return the number of records in a chunk, counting each row of a table as one record."""
    return sum(map(len, records)) if isinstance(records[0], ManyRecords) else len(records)


@contextmanager
def arrow_needed() -> Iterator[None]:
    """Reword an ImportError so that it names the optional dependency to install."""
    try:
        yield
    except ImportError as error:
        raise ImportError(MISSING) from error
