"""Locates the table in a workbook: its sheet, its header and its columns."""

import csv
import io
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import chain, dropwhile, islice, takewhile
from typing import BinaryIO

from peerdisco.client.warnings import did_you_mean
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.texts.csv_parts import SAMPLE_ROWS
from peerdisco.dataflow.texts.csv_rows import Skip
from peerdisco.dataset.sources.csv.texts import Header, build_header, number_columns
from peerdisco.dataset.sources.csv.total_rows import TAIL_ROWS, check_last_rows, describe_footer
from peerdisco.dataset.sources.excel.cells import Cell, Kind, Row
from peerdisco.dataset.sources.excel.workbooks import Merge, Workbook, open_workbook, report_damage
from peerdisco.dataset.sources.options import SEVERAL_SHEETS

EXTENT_ROWS = 1000
"""The number of rows, starting at the header, that decide which columns belong to the table."""
EMPTY_COLUMNS_MAX = 1000
"""If more columns are empty, as before a stray cell in column XFD, the table omits them."""
SHOWN_SHEETS_MAX = 20
SHOWN_CHARACTERS_MAX = 80
"""The number of characters per cell that the search for the header sees."""


class Sheet:
    """One sheet of a workbook, which can be read once. The constructor raises BadRow.

    Attributes:
        rows: The remaining rows that are not blank.
        positions: The positions of the table's columns, which `read_header` sets.
        merges: The merged cells that span several rows of the table, which `read_header` sets.
        header_line: The text of the header's cells, which `read_header` sets.
    """

    def __init__(self, file: BinaryIO, name: str, choice: str | int | None) -> None:
        self.book = book = open_workbook(file, name)
        sheet = _choose_sheet(book, name, choice)
        with report_damage(name):
            self.merges = sorted(book.list_merges(sheet))
        self.rows = _read_rows(book, name, sheet)
        self.header_line = ""
        self.positions: Sequence[int] = ()

    def preview(self) -> str:
        """Return the first rows of the sheet as CSV text, with exactly one line for each row."""
        rows = self._peek(SAMPLE_ROWS)
        filled = {index for row in rows for index in row.cells}
        positions = _choose_columns(range(max(filled, default=-1) + 1), filled)
        text = io.StringIO()
        writer = csv.writer(text, lineterminator="\n")
        previous = 0
        for row in rows:
            text.write("\n" * (row.number - previous - 1))
            fields = _list_fields(row, positions)
            writer.writerow(" ".join(field[:SHOWN_CHARACTERS_MAX].split()) for field in fields)
            previous = row.number
        return text.getvalue()

    def read_header(self, skip: Skip, header: Sequence[str] | bool) -> Header | None:
        """Move to the first row of data, and return the header, or None if there are no rows."""
        if isinstance(skip, tuple):
            headers = (row for row in self._peek(SAMPLE_ROWS) if _join_cells(row) in skip)
            above = next((row.number - 1 for row in headers), 0)
        else:
            above = skip
        self.rows = dropwhile(lambda row: row.number <= above, self.rows)
        rows = self._peek(EXTENT_ROWS)
        filled = {index for row in rows for index, cell in row.cells.items() if cell.text.strip()}
        if not filled:
            return None
        self.header_line = _join_cells(rows[0])
        first_row = rows[0].number + (header is True)
        self.merges = [merge for merge in self.merges if merge.first_row >= first_row]
        if self.merges:
            self.rows = _repeat_merged_cells(self.rows, self.merges)
        if not isinstance(header, bool) and header:
            self.positions = range(len(header))
            return build_header(header)
        # Without a header, an empty first column cannot be told from a margin, so it stays.
        extent = range(min(filled) if header else 0, max(filled) + 1)
        fields = _list_fields(next(self.rows), extent) if header else number_columns(len(extent))
        if header and len(rows[0].cells) > 1:
            self.rows = (row for row in self.rows if row.cells != rows[0].cells)
        whole = build_header([field.strip() for field in fields])
        self.positions = _choose_columns(extent, filled)
        indexes = [position - extent.start for position in self.positions]
        least = sum(index < whole.least for index in indexes)
        return Header([whole.names[index] for index in indexes], least)

    def _peek(self, count: int) -> list[Row]:
        rows = list(islice(self.rows, count))
        self.rows = chain(rows, self.rows)
        return rows


def identify_sheet(file: BinaryIO, name: str, choice: str | int | None) -> str:
    """Return the name of the chosen sheet, or "" if no other sheet has data. Raises BadRow."""
    book = open_workbook(file, name)
    sheet = _choose_sheet(book, name, choice)
    others = (other for other in book.names if other != sheet)
    return sheet if any(next(_read_rows(book, name, other), None) for other in others) else ""


def check_footer(file: str, rows: Sequence[Row], sheet: Sheet, *, has_label: bool = True) -> str:
    """Return an error message if a sheet's rows end with a note, or else "".

    With `has_label`, a last row with the label of a total counts too.
    """
    if len(rows) <= 1 or sheet.book.is_output:
        return ""
    rows = rows[-TAIL_ROWS:]
    fields = [_list_fields(row, sheet.positions) for row in rows]
    notes = len(list(takewhile(_is_note, reversed(rows))))
    above = rows[: len(rows) - notes]
    is_full = 2 * sum(len(row.cells) > 2 for row in above) > len(above)
    is_distinct = is_full and not any(len(row.cells) == 1 for row in above)
    if has_label and (problem := check_last_rows(file, fields)):
        return problem
    if notes and is_distinct:
        return describe_footer(file, [_join_cells(rows[-notes])], notes, "a note")
    return ""


def _is_note(row: Row) -> bool:
    cell, *others = row.cells.values()
    return not others and cell.kind is Kind.TEXT and bool(re.search("[ :]", cell.text.strip()))


def _join_cells(row: Row) -> str:
    return ",".join(cell.text for cell in row.cells.values())


def _repeat_merged_cells(rows: Iterable[Row], merges: Sequence[Merge]) -> Iterator[Row]:
    """Give each row the values of the merged cells that begin above it. `merges` is sorted."""
    waiting = list(reversed(merges))
    open_merges: dict[int, tuple[int, Cell]] = {}
    for row in rows:
        for column, (last_row, cell) in open_merges.items():
            if row.number <= last_row:
                row.cells[column] = cell
        while waiting and waiting[-1].first_row <= row.number:
            first_row, last_row, column = waiting.pop()
            if first_row == row.number and (own := row.cells.get(column)):
                kind = Kind.MERGED_NUMBER if own.kind is Kind.NUMBER else own.kind
                open_merges[column] = last_row, own._replace(kind=kind)
        yield row


def _choose_columns(extent: range, filled: Collection[int]) -> Sequence[int]:
    return sorted(filled) if len(extent) - len(filled) > EMPTY_COLUMNS_MAX else extent


def _list_fields(row: Row, positions: Sequence[int]) -> list[str]:
    cells = map(row.cells.get, positions)
    return [cell.text if cell and cell.kind is not Kind.NO_RESULT else "" for cell in cells]


def _read_rows(book: Workbook, name: str, sheet: str) -> Iterator[Row]:
    with report_damage(name):
        for row in book.rows(sheet):
            if any(cell.text.strip() for cell in row.cells.values()):
                yield row


def _choose_sheet(book: Workbook, name: str, choice: str | int | None) -> str:
    """Return the name of the chosen sheet, or else of the only sheet that is not empty."""
    if not book.names:
        raise BadRow(f"{name} has no sheet with cells")
    if choice is None:
        filled = [sheet for sheet in book.names if next(_read_rows(book, name, sheet), None)]
        if len(filled) > 1:
            raise BadRow(
                f"{name} has data in the sheets {_list_sheets(filled)}: choose one, as in "
                f"sheet={filled[0]!r}. {SEVERAL_SHEETS}"
            )
        return (filled or book.names)[0]
    if isinstance(choice, int) and 0 <= choice < len(book.names):
        return book.names[choice]
    for sheet in book.names:
        if isinstance(choice, str) and sheet.lower() == choice.lower():  # as in Excel
            return sheet
    hint = did_you_mean(choice, book.names) if isinstance(choice, str) else ". Positions start at 0"
    raise BadRow(f"{name} has no sheet {choice!r}, but only {_list_sheets(book.names)}{hint}")


def _list_sheets(names: Sequence[str]) -> str:
    more = len(names) - SHOWN_SHEETS_MAX
    return ", ".join(map(repr, names[:SHOWN_SHEETS_MAX])) + (f" and {more} more" * (more > 0))
