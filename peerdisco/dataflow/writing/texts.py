"""`TextWriter`: records and tables as lines of text, CSV or JSON, a chunk at a time."""

import csv
import json
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import repeat
from types import SimpleNamespace
from typing import Any, BinaryIO

from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.snapshot_records import PairColumns
from peerdisco.dataflow.writing.cells import (
    NUMBERS,
    NotFinite,
    as_json,
    as_text,
    columns_of,
    row_of,
    texts_of,
)
from peerdisco.dataflow.writing.exact_csv import ExactCsv, Mapper, values_in
from peerdisco.dataflow.writing.formulas import Formulas

ROWS_MAX = 2048
ROWS_BYTES = 4 << 20
"""The most rows of a table, and the most bytes, that become Python objects at a time."""
ARROW_ROWS_MIN = 1024
ARROW_ROWS_MAX = 16_384
"""Arrow formats a table of at least this many rows, and at most this many rows at a time."""

JSON = "json"
"""The format of one array of objects, which only a single file can have."""

_JSON = json.JSONEncoder(ensure_ascii=False, allow_nan=False)


class TextWriter:
    """Writes one table. Its methods raise BadRecord.

    Args:
        next_file: Opens the next file, which the caller closes; the previous one is then complete.
        bytes_max: A file ends with the chunk that reaches this size. Each CSV file has a header.

    Attributes:
        counts: The records in each file.
        exact: How a dataset's CSV is spelled; None for that of jobs.
        errors: How surrogates are encoded. JSON must be UTF-8, and has an escape for them.
    """

    def __init__(
        self,
        form: str,
        next_file: Callable[[], BinaryIO],
        formulas: Formulas,
        bytes_max: float = math.inf,
    ) -> None:
        self._form = form
        self._next_file = next_file
        self._formulas = formulas
        self._bytes_max = bytes_max
        self._file: BinaryIO | None = None
        self._size = 0
        self.counts: list[int] = []
        self.exact: ExactCsv | None = None
        self.errors = "backslashreplace" if form in (JSON, "jsonl") else "surrogateescape"

    def add_records(self, records: Sequence[Any], columns: Sequence[str]) -> None:
        has_lines = not isinstance(records, PairColumns) and str in set(map(type, records))
        if self._form == "text" and has_lines:  # lines stay whole, however many fields they have
            rows = (
                (record,) if isinstance(record, str) else row_of(record, columns)
                for record in records
            )
            lines = ["\t".join(map(as_text, row)) for row in rows]
            self._write(self._encode(_lines(lines, records)), len(records), columns)
        else:
            self._add(columns_of(records, columns), columns)

    def add_table(self, table: Any) -> None:
        self.add_tables([table])

    def add_tables(self, tables: Iterable[Any], map_in_order: Mapper = map) -> None:
        """Write tables. `map_in_order` may use threads, because Arrow formats without the GIL."""
        pieces = (rows for table in tables for rows in _slice(table, ARROW_ROWS_MAX))
        for rows, lines in map_in_order(self._format_with_arrow, pieces):
            if lines is None:
                for values in self._convert(rows):
                    self._add(values, rows.column_names)
            else:
                self._write(self._complete(rows, lines), len(rows), rows.column_names)

    def _format_with_arrow(self, rows: Any) -> tuple[Any, Any]:
        """Return some rows and their lines, or None in place of the lines if Python is needed."""
        is_small = rows.num_rows < ARROW_ROWS_MIN and rows.nbytes < ROWS_BYTES // 2
        if self._form == "text" or is_small or not rows.num_columns:
            return rows, None
        from peerdisco.dataflow.writing.arrow_lines import format_lines

        is_known = self.exact is not None and self.exact.is_known
        return rows, format_lines(rows, self._form, quotes_lookalikes=is_known)

    def _complete(self, rows: Any, lines: Any) -> bytes:
        """Join the lines that Arrow has formatted, and let Python format the missing lines."""
        from peerdisco.dataflow.columns.selecting import filter_rows
        from peerdisco.dataflow.writing.arrow_lines import fill_lines

        others: list[bytes] = []
        if lines.null_count:
            odd_rows = rows if lines.null_count == len(rows) else filter_rows(rows, lines.is_null())
            for values in self._convert(odd_rows):
                others += map(self._encode, self._format(values, rows.column_names))
        return fill_lines(lines, others)

    def finish(self) -> None:
        """End the current file."""
        if self._form == JSON and self._file is not None:
            self._file.write(b"\n]\n" if self.counts[-1] else b"[]\n")
        self._file = None

    def abandon(self) -> None:
        """Do nothing, since this writer buffers nothing."""

    def _convert(self, table: Any) -> Iterator[list[list[Any]]]:
        """Yield the columns of a table as Python values, a few rows at a time."""
        from peerdisco.dataflow.columns.arrays import values_of

        values = values_in if self.exact else values_of
        for rows in _slice(table, ROWS_MAX):
            columns = zip(table.column_names, rows.columns, strict=True)
            yield [_convert_column(values, *column) for column in columns]

    def _add(self, values: Sequence[Sequence[Any]], columns: Sequence[str]) -> None:
        text = "".join(self._format(values, columns))
        self._write(self._encode(text), len(values[0]), columns)

    def _format(self, values: Sequence[Sequence[Any]], columns: Sequence[str]) -> Iterable[str]:
        """Return the text of some rows. For CSV and JSON, each item is one row."""
        if self._form == "csv":
            cells = list(map(self._cells, values))
            return self.exact.rows(values, cells) if self.exact else _csv(cells)
        if self._form in (JSON, "jsonl"):
            return map(_json_line, zip(*values, strict=True), repeat(columns))
        fields = zip(*(texts_of(column, "None") for column in values), strict=True)
        return [_lines(map("\t".join, fields), zip(*values, strict=True))]

    def _encode(self, text: str) -> bytes:
        return text.encode(errors=self.errors)

    def _cells(self, values: Sequence[Any]) -> Sequence[str]:
        cells = texts_of(values, "")  # readers of CSV take an empty field for a missing value
        return cells if set(map(type, values)) <= NUMBERS else self._formulas.checked(cells)

    def _write(self, data: bytes, count: int, columns: Sequence[str]) -> None:
        if self._file is None or (count and self._size >= self._bytes_max):
            self._file = self._next_file()
            self._size = 0
            self.counts.append(0)
            if self._form == "csv":
                names = [self._cells([name]) for name in columns]
                header = self.exact.header(columns) if self.exact else "".join(_csv(names))
                data = self._encode(header) + data
        if self._form == JSON and count:
            data = (b",\n" if self.counts[-1] else b"[\n") + data[:-1].replace(b"\n", b",\n")
        self._file.write(data)
        self._size += len(data)
        self.counts[-1] += count


def _slice(table: Any, rows_max: int) -> Iterator[Any]:
    step = max(1, min(rows_max, table.num_rows * ROWS_BYTES // max(1, table.nbytes)))
    return (table.slice(start, step) for start in range(0, max(1, table.num_rows), step))


def _convert_column(values: Callable[[Any], list[Any]], name: str, column: Any) -> list[Any]:
    try:
        return values(column)
    except OverflowError:
        raise BadRecord(
            f"the column {name!r} has a time that Python cannot represent, such as 'infinity' or "
            "a year after 9999: cast the column to varchar in SQL, or write Parquet"
        ) from None


def _lines(given: Iterable[str], records: Iterable[Any]) -> str:
    lines = list(map(str.removesuffix, given, repeat("\n")))
    text = "\n".join([*lines, ""])
    if text.count("\n") != len(lines):
        record = next(
            candidate for candidate, line in zip(records, lines, strict=True) if "\n" in line
        )
        raise BadRecord(
            f"the record {record!r:.100} has a line end within it, so it would become several "
            "lines in a text file: strip the line end, or save as CSV or JSON lines"
        )
    return text


def _csv(cells: Sequence[Sequence[str]]) -> list[str]:
    lines: list[str] = []
    writer = csv.writer(SimpleNamespace(write=lines.append), lineterminator="\n")
    writer.writerows(zip(*cells, strict=True))
    return lines


def _json_line(row: Sequence[Any], columns: Sequence[str]) -> str:
    fields = dict(zip(columns, row, strict=True))
    try:
        return _JSON.encode(fields) + "\n"
    except TypeError, ValueError:  # few records need the slower way
        return _JSON.encode({name: _as_json(name, fields[name]) for name in fields}) + "\n"


def _as_json(name: str, value: Any) -> Any:
    try:
        return as_json(value)
    except NotFinite as error:
        raise BadRecord(
            f"the column {name!r} has the number {error}, which JSON cannot hold. Write Parquet "
            "or CSV, or replace such numbers with nulls, as in if(isfinite(x), x, null)"
        ) from None
