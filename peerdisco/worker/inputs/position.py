"""Tracks the line or rows of an input file that a task has reached, for error messages.

The position is computed only when needed, so there is a cost per table but not per record.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from typing import IO, Any, NamedTuple

from peerdisco.dataflow.columns import ManyRecords, is_table
from peerdisco.dataflow.texts.decoding import origin_of
from peerdisco.functions.readers import arrow_reader, parquet_reader

_TABLES = frozenset({"Table", "RecordBatch", "DataFrame"})
"""Other classes export Arrow data too: a Series may be one row, and a stream has no length."""


class Place(NamedTuple):
    """A position in an input file.

    Lines and rows are counted from 1, and are 0 if unknown.
    """

    file: str = ""
    line: int = 0
    row: int = 0
    rows: int = 1


def rows_in(entry: Any) -> int | None:
    """Return the number of rows if an entry is a table, and otherwise None."""
    is_sized = is_table(entry) and any(kind.__name__ in _TABLES for kind in type(entry).__mro__)
    return len(entry) if is_sized or isinstance(entry, ManyRecords) else None


class Position:
    """Tracks the current line or rows within one input file.

    Attributes:
        name: The input's display name, which for a chunk says where it begins.
        has_lines: Whether each entry is a line.
        line: Returns the line of the last entry, if the reader knows it.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.has_lines = False
        self.line: Callable[..., int] | None = None
        self._has_reader = self._is_streamed = self._has_ended = False
        self._first_row: Callable[[], int] | None = None
        self._start = self._end = 0

    def read_by(self, reader: Any, file: IO[Any]) -> None:
        """Record the input's reader. Row numbers are known only for readers that skip no rows."""
        self._has_reader = True
        function = getattr(reader, "func", reader)
        options = getattr(reader, "keywords", {})
        if function is arrow_reader:
            self._first_row = int
        elif function is parquet_reader and not options.get("skip_unless"):
            self._first_row = cache(lambda: _rows_before(file, *options.get("split", (0, 1))))
        elif hasattr(function, "peerdisco_rows_before") and not options.get("skip_unless"):
            count = function.peerdisco_rows_before  # The reader leaves out deleted rows.
            self._first_row = cache(lambda: count(file, self.name, options))

    def through(
        self, entries: Iterator[Any], count: Callable[[int], None]
    ) -> Iterator[Iterator[Any]]:
        """Wrap an input's entries so that the position in the file is tracked.

        The entries are yielded as a sequence of iterators. For as long as the entries are tables,
        `count` is called with the number of rows in each table.
        """
        self._is_streamed = True
        if self._has_reader:
            yield self._tables(entries, count)
        if not self._has_ended:
            yield entries

    def _tables(self, entries: Iterator[Any], count: Callable[[int], None]) -> Iterator[Any]:
        for entry in entries:
            if (rows := rows_in(entry)) is None:
                yield entry
                return
            self._end += rows
            count(rows)
            yield entry
            self._start = self._end
        self._has_ended = True

    def of_entry(self, number: int) -> Place:
        """Return the location of the most recent entry, given its number, counted from 1."""
        file, before = origin_of(self.name)
        if self.line is not None and self._is_streamed:
            return Place(file, line=self.line())
        if self._first_row is not None and self._start < self._end:
            with suppress(Exception):  # a failure here must not hide the error being described
                return Place(file, 0, self._first_row() + self._start + 1, self._end - self._start)
        if not (self._is_streamed and number) or self._end:
            return Place(self.name)
        if self._has_reader:  # its entries need not be what the name of a chunk counts
            return Place(self.name, row=number)
        if self.has_lines or (file != self.name and self.name.startswith("lines")):
            return Place(file, line=before + number)
        return Place(file, row=before + number)


def _rows_before(file: IO[Any], split: int, splits: int) -> int:
    from peerdisco.dataflow.columns.parquet import first_row

    return first_row(file, split, splits) if split else 0
