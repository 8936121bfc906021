"""The Excel reader that dataset tasks run. It passes blocks of strings to the CSV reader."""

import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import BinaryIO

import pyarrow as pa

from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataset.sources.csv.columns import Column
from peerdisco.dataset.sources.csv.extent import Extent
from peerdisco.dataset.sources.csv.nulls import NullValues
from peerdisco.dataset.sources.csv.spellings import COMMA, FLOAT_DIGITS, MISSING, TEXT
from peerdisco.dataset.sources.csv.tables import TableReader
from peerdisco.dataset.sources.csv.texts import BadRecord, Block
from peerdisco.dataset.sources.csv.total_rows import TAIL_ROWS
from peerdisco.dataset.sources.csv.types import Guess
from peerdisco.dataset.sources.excel.cells import Cell, Kind, Row, name_cell
from peerdisco.dataset.sources.excel.sheets import Sheet, check_footer

BLOCK_CELLS = 1 << 17
"""The number of cells that are Python objects at the same time."""

_CALCULATE = "open the workbook in a spreadsheet program, recalculate it and save it"
_DOUBTFUL_KINDS = (Kind.NO_RESULT, Kind.DOUBTFUL_ZERO, Kind.MERGED_NUMBER, Kind.ERROR)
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
    skip: int | None,
    extent: Extent | None = None,
    sheet: str | int | None = None,
    header: Sequence[str] | bool = True,
    null_values: NullValues | None = None,
) -> Iterator[pa.RecordBatch]:
    """Read a sheet as typed Arrow batches with the given columns, or all if that is None.

    Raises BadRow for an invalid workbook or row.
    """
    table = Sheet(fd, url, sheet)
    extent = extent or Extent()
    names = table.read_header(extent.header_lines or skip or 0, header)
    if names is None:
        return
    reader = TableReader(url, names, guess, columns, unit="row")
    if extent.footer:
        table.rows = _drop_last(table.rows, extent.footer)
    blocks = _Blocks(table, reader, null_values)
    yield from reader.read(iter(blocks))
    if guess.doubts_total and (problem := check_footer(url, list(blocks.tail), table)):
        raise BadRow(problem)


def _drop_last(rows: Iterable[Row], count: int) -> Iterator[Row]:
    held: deque[Row] = deque()
    for row in rows:
        held.append(row)
        if len(held) > count:
            yield held.popleft()


def spell_cell(
    cell: Cell | None, null_values: NullValues | None, spell_number: Callable[[str], str]
) -> str | None:
    """Return the string from which a cell's value is parsed, or None for null."""
    if cell is None or cell.kind in (Kind.ERROR, Kind.NO_RESULT):
        return None
    if null_values and cell.text.strip() in null_values.strings:
        return None
    return spell_number(cell.text) if cell.kind in (Kind.NUMBER, Kind.MERGED_NUMBER) else cell.text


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
    """Converts the rows of a sheet to blocks of strings. `tail` has the last rows so far."""

    def __init__(self, sheet: Sheet, reader: TableReader, null_values: NullValues | None) -> None:
        self._sheet = sheet
        self._null_values = null_values
        self._reads_all = reader.reads_all
        positions = dict(zip(reader.header.names, sheet.positions, strict=False))
        self._known = frozenset(positions.values())
        self._columns = {positions[column.name]: column for column in reader.checked}
        self.tail: deque[Row] = deque(maxlen=TAIL_ROWS)

    def __iter__(self) -> Iterator[Block]:
        count = max(1, BLOCK_CELLS // len(self._sheet.positions))
        while rows := list(islice(self._sheet.rows, count)):
            self.tail += rows
            yield self._convert(rows)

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
            is_marked = column.is_unseen and self._sheet.book.is_output
            if is_marked and Kind.TEXT in list_kinds(cells, strings):
                stored_as_text.add(column.name)
        return Block(pa.table(texts), [row.number for row in rows], bad, stored_as_text)

    def _check(self, row: Row) -> str:
        """Return the reason why a row cannot be read, or an empty string."""
        for position, cell in row.cells.items():
            if position not in self._known and self._reads_all and cell.text.strip():
                return (
                    f"the cell {name_cell(row.number, position)} is outside the columns of the "
                    "table. Choose the columns that you need, or name all columns, starting at A, "
                    "in header=[...] together with skip="
                )
            if cell.kind in _DOUBTFUL_KINDS and position in self._columns:
                name = name_cell(row.number, position)
                if problem := self._check_cell(cell, name, self._columns[position]):
                    return problem
        return ""

    def _check_cell(self, cell: Cell, name: str, column: Column) -> str:
        if cell.kind is Kind.NO_RESULT:
            return f"the formula in {name} has no stored result: {_CALCULATE}"
        # XlsxWriter stores 0 for each formula whose result the program has not given.
        may_be_result = self._sheet.book.has_results
        if cell.kind is Kind.DOUBTFUL_ZERO and not (may_be_result and column.declared is not None):
            option = ". If 0 is right, name the column's type in schema=" if may_be_result else ""
            return f"the formula in {name} is 0, but may not be calculated: {_CALCULATE}{option}"
        if cell.kind is Kind.MERGED_NUMBER and column.kind != pa.string():
            return (
                f"{name} is part of a merged cell whose number may count once or for each row. "
                f"To repeat it as a label, pass schema={{{column.name!r}: str}}. Otherwise, "
                "unmerge the cells"
            )
        nulls = "#N/A", *getattr(self._null_values, "strings", ())
        if cell.kind is Kind.ERROR and cell.text not in nulls:
            option = f"null_values=[{cell.text!r}]"
            return f"{name} has the error {cell.text}. To read it as null, pass {option}"
        return ""


def list_kinds(cells: Sequence[Cell | None], strings: Sequence[str | None]) -> set[Kind]:
    """Return the kinds of the cells that contain real values, ignoring markers such as "NA"."""
    return {
        cell.kind
        for cell, text in zip(cells, strings, strict=True)
        if cell and text and text.strip() not in MISSING
    }
