"""`Columns`: a table that a function yields in place of (key, value) pairs."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from peerdisco.dataflow.columns import ManyRecords, arrow_needed

with suppress(ImportError):
    # Imported early, so that a template process loads them once for all of a job's tasks.
    from peerdisco.dataflow.columns import hashing, tables  # noqa: F401


class Columns(ManyRecords):
    """A table that a job's functions can yield instead of individual (key, value) pairs.

    Code that reads the table row by row receives (key, value) pairs. The key comes from the key
    columns, or from the first column if there are none, and the value comes from the remaining
    columns. A key or value that spans several columns is a tuple.

    Args:
        table: A table, record batch or DataFrame from pyarrow, pandas, polars or another library
            that exports Arrow data. The data is copied. A pandas index is converted to columns,
            unless it is an unnamed integer index or repeats a column. Unordered categories are
            converted to their values.
        keys: The column or columns to partition by. Rows with equal keys go to the same reduce
            task. This argument is required if the job has several reduce tasks.
        name: A name that lets a reduce function tell tables apart, such as the two sides of a join.
            If the job has named `inputs`, the default is the name of the task's input.
        join: The name of the join that the table belongs to, if a task performs several joins. Only
            tables within the same join need compatible key types.

    Attributes:
        table: The data as a `pyarrow.Table`.
    """

    __slots__ = ("join", "keys", "name", "table")

    def __init__(
        self, table: Any, keys: str | Sequence[str] = (), name: str = "", *, join: str = ""
    ) -> None:
        with arrow_needed():
            from peerdisco.dataflow.columns.tables import as_table, copy_table
        self._set(copy_table(as_table(table)), keys, name, join)

    def _set(self, table: Any, keys: str | Sequence[str], name: str, join: str) -> None:
        self.table = table
        self.keys = (keys,) if isinstance(keys, str) else tuple(keys)
        self.name = name
        self.join = join
        names = self.table.column_names
        for key in self.keys:
            if key not in names:
                raise ValueError(f"no column {key!r}: the table has {', '.join(names)}")

    def renamed(self, name: str) -> Columns:
        """Return a `Columns` object with the same rows and keys, but a different name."""
        return uncopied(self.table, self.keys, name, self.join)

    def __len__(self) -> int:
        return int(self.table.num_rows)

    def __repr__(self) -> str:
        named = f"{self.name!r}, " if self.name else ""
        columns = ", ".join(self.table.column_names)
        return f"<Columns {named}{len(self)} rows: {columns}>"


def uncopied(table: Any, keys: Sequence[str], name: str, join: str = "") -> Columns:
    """Wrap a table in `Columns` without copying it.

    The table must be a result of `as_table`, and must not be changed afterwards.
    """
    columns = Columns.__new__(Columns)
    columns._set(table, keys, name, join)  # noqa: SLF001 - its second constructor
    return columns
