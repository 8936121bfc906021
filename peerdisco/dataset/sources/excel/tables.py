"""The Excel reader that dataset tasks run. It passes blocks of strings to the CSV reader."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import BinaryIO

import pyarrow as pa

from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataset.sources.csv.columns import Column
from peerdisco.dataset.sources.csv.nulls import NullValues
from peerdisco.dataset.sources.csv.spellings import COMMA, FLOAT_DIGITS, MISSING, TEXT
from peerdisco.dataset.sources.csv.tables import TableReader, warn_in_task
from peerdisco.dataset.sources.csv.texts import BadRecord, Block
from peerdisco.dataset.sources.csv.types import Guess
from peerdisco.dataset.sources.excel.cells import Cell, Kind, Row, name_cell
from peerdisco.dataset.sources.excel.sheets import Sheet

BLOCK_CELLS = 1 << 17
"""The number of cells that are Python objects at the same time."""
NOT_AVAILABLE = "#N/A"

_CALCULATE = "open the workbook in a spreadsheet program, recalculate it and save it"
_LIKE_THOUSANDS = re.compile(r"-?\d{1,3}\.\d{3}")


@reads(ReaderKind.STORED)
def excel_tables(
    fd: BinaryIO,
    _size: int,
    url: str,
    _params: object,
    *,
    guess: Guess,
    columns: Sequence[str] | None,
    skip: int,
    sheet: str | int | None = None,
    header: Sequence[str] | bool = True,
    null_values: NullValues | None = None,
) -> Iterator[pa.RecordBatch]:
    """Read a sheet as typed Arrow batches with the given columns, or all if that is None.

    Raises BadRow for an invalid workbook or row.
    """
    table = Sheet(fd, url, sheet)
    names = table.read_header(skip, header)
    if names is None:
        return
    reader = TableReader(url, names, guess, columns, unit="row")
    blocks = _Blocks(url, table, reader, null_values)
    yield from reader.read(iter(blocks))


def spell_cell(
    cell: Cell | None, null_values: NullValues | None, spell_number: Callable[[str], str]
) -> str | None:
    """Return the string from which a cell's value is parsed, or None for null."""
    if cell is None or cell.kind in (Kind.ERROR, Kind.NO_RESULT):
        return None
    if null_values and cell.text.strip() in null_values.strings:
        return None
    return spell_number(cell.text) if cell.kind is Kind.NUMBER else cell.text


def spell_clearly(mark: str, number: str) -> str:
    """Format a number with the decimal separator `mark`, so that it cannot be misread.

    A zero is appended if the separator could be mistaken for a thousands separator.
    """
    number += "0" if _LIKE_THOUSANDS.fullmatch(number) else ""
    return number.replace(".", ",") if mark == COMMA else number


def _choose_number_speller(column: Column) -> Callable[[str], str]:
    if column.spelling == TEXT:
        return str

    def spell(number: str) -> str:
        # Excel shows 15 digits. Any further digits of a formula's result are rounding errors.
        if pa.types.is_decimal(column.kind) and "." in number:
            number = f"{float(number):.{FLOAT_DIGITS}g}"
        return spell_clearly(column.spelling.mark, number)

    return spell


class _Blocks:
    """Converts the rows of a sheet to blocks of strings, and warns if information is lost."""

    def __init__(
        self, file: str, sheet: Sheet, reader: TableReader, null_values: NullValues | None
    ) -> None:
        self._file = file
        self._sheet = sheet
        self._null_values = null_values
        positions = dict(zip(reader.header.names, sheet.positions, strict=False))
        self._known = frozenset(positions.values())
        self._columns = {positions[column.name]: column for column in reader.checked}
        self._warned: set[object] = set()

    def __iter__(self) -> Iterator[Block]:
        count = max(1, BLOCK_CELLS // len(self._sheet.positions))
        first_row = 0
        while rows := list(islice(self._sheet.rows, count)):
            first_row = first_row or rows[0].number
            yield self._convert(rows)
        for merge in self._sheet.merges:
            if 0 < first_row < merge.last_row and merge.column in self._columns:
                first = name_cell(merge.first_row, merge.column)
                last = name_cell(merge.last_row, merge.column)
                self._warn_once(
                    "merged",
                    f"cells such as {first}:{last} are merged. Only the first of their rows "
                    "receives the value, and the others are null",
                )

    def _convert(self, rows: Sequence[Row]) -> Block:
        problems = {row.number: problem for row in rows if (problem := self._check(row))}
        bad = [
            BadRecord(row.number, problems[row.number], [cell.text for cell in row.cells.values()])
            for row in rows
            if row.number in problems
        ]
        rows = [row for row in rows if row.number not in problems]
        texts = {}
        stored_as_text = set()
        for position, column in self._columns.items():
            cells = [row.cells.get(position) for row in rows]
            spell_number = _choose_number_speller(column)
            strings = [spell_cell(cell, self._null_values, spell_number) for cell in cells]
            texts[column.name] = pa.array(strings, pa.string())
            if column.is_unseen and Kind.TEXT in list_kinds(cells, strings):
                stored_as_text.add(column.name)
        return Block(pa.table(texts), [row.number for row in rows], bad, stored_as_text)

    def _check(self, row: Row) -> str:
        """Check a row, and return the reason why it cannot be read, or an empty string.

        Cells that are left out or may have a wrong value cause a warning.
        """
        for position, cell in row.cells.items():
            if position not in self._known:
                if cell.text.strip():
                    self._warn_once(
                        "outside",
                        f"cells such as {name_cell(row.number, position)} are left out, because "
                        "they are outside the columns of the table. To read them, name all "
                        "columns from A on in header=[...], and pass skip=",
                    )
            elif position not in self._columns:
                continue
            elif cell.kind is Kind.NO_RESULT:
                name = name_cell(row.number, position)
                return f"the formula in {name} has no stored result: {_CALCULATE}"
            elif cell.kind in (Kind.ERROR, Kind.DOUBTFUL_ZERO):
                self._warn_of_value(cell, name_cell(row.number, position))
        return ""

    def _warn_of_value(self, cell: Cell, name: str) -> None:
        if cell.kind is Kind.DOUBTFUL_ZERO:
            self._warn_once(
                cell,
                f"formulas such as that in {name} are read as 0, but they may never have been "
                f"calculated. To be sure, {_CALCULATE}",
            )
        elif cell.text not in (NOT_AVAILABLE, *getattr(self._null_values, "strings", ())):
            self._warn_once(
                cell,
                f"the error {cell.text} in cells such as {name} is read as null. Pass "
                f"null_values=[{cell.text!r}] to confirm that",
            )

    def _warn_once(self, subject: object, message: str) -> None:
        if subject not in self._warned:
            self._warned.add(subject)
            warn_in_task(f"{self._file}: {message}")


def list_kinds(cells: Sequence[Cell | None], strings: Sequence[str | None]) -> set[Kind]:
    """Return the kinds of the cells that contain real values, ignoring markers such as "NA"."""
    return {
        cell.kind
        for cell, text in zip(cells, strings, strict=True)
        if cell and text and text.strip() not in MISSING
    }
