"""`Columns`: a table that a function yields in place of (key, value) pairs."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from peerdisco.dataflow.columns import ManyRecords, arrow_needed

with suppress(ImportError):
    # Imported early, so that a template process loads them once for all of a job's tasks.
    from peerdisco.dataflow.columns import hashing, tables  # noqa: F401


class Columns(ManyRecords):
    """Many rows at once, which functions may yield or write in place of (key, value) pairs.

    Args:
        table: A table, record batch or DataFrame of pyarrow, pandas, polars or any other library
            that exports Arrow data; it is copied. An index of pandas becomes columns, unless it has
            no name and holds integers or repeats a column. Categories without an order become their
            values.
        keys: The names of the columns, or the one column, by which rows are grouped: rows with
            equal values there meet in one reduce task. Needed if the job has several reduce tasks.
        name: Distinguishes tables if a reduce reads several, such as the two sides of a join.
            Default: the name of the input that the task reads, if the job has named `inputs`.
        join: Names the join that the table is for, if a task reads those of several. Only the
            tables of one join need keys of the same kinds.

    Where rows are read one by one, each is a (key, value) pair: the values of the key columns (else
    of the first column), and those of the others. Several values make a tuple; a single one does
    not.

    Attributes:
        table: The `pyarrow.Table`.
    """

    __slots__ = ("join", "keys", "name", "table")

    def __init__(
        self, table: Any, keys: str | Sequence[str] = (), name: str = "", *, join: str = ""
    ) -> None:
        with arrow_needed():
            from peerdisco.dataflow.columns.tables import as_table, copied
        self._set(copied(as_table(table)), keys, name, join)

    def _set(self, table: Any, keys: str | Sequence[str], name: str, join: str) -> None:
        self.table = table
        self.keys = (keys,) if isinstance(keys, str) else tuple(keys)
        self.name, self.join = name, join
        names = self.table.column_names
        for key in self.keys:
            if key not in names:
                raise ValueError(f"no column {key!r}: the table has {', '.join(names)}")

    def renamed(self, name: str) -> Columns:
        """A copy with the same rows and keys under another name."""
        return uncopied(self.table, self.keys, name, self.join)

    def __len__(self) -> int:
        return int(self.table.num_rows)

    def __repr__(self) -> str:
        named = f"{self.name!r}, " if self.name else ""
        columns = ", ".join(self.table.column_names)
        return f"<Columns {named}{len(self)} rows: {columns}>"


def uncopied(table: Any, keys: Sequence[str], name: str, join: str = "") -> Columns:
    """Wrap a table in Columns without copying; it must have passed `as_table`, and not change."""
    columns = Columns.__new__(Columns)
    columns._set(table, keys, name, join)  # noqa: SLF001 - its second constructor
    return columns
