"""Locates the table in a workbook: its sheet, its header and its columns."""

from __future__ import annotations

import csv
import io
from collections.abc import Collection, Iterator, Sequence
from itertools import chain, dropwhile, islice
from typing import BinaryIO

from peerdisco.client.warnings import did_you_mean
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.texts.csv_parts import SAMPLE_ROWS
from peerdisco.dataset.sources.csv.texts import Header, build_header, number_columns
from peerdisco.dataset.sources.excel.cells import Kind, Row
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
        merges: The merged cells, which are complete once all rows have been read.
    """

    def __init__(self, file: BinaryIO, name: str, choice: str | int | None) -> None:
        book = open_workbook(file, name)
        self.has_data_model = book.has_data_model
        self.merges: list[Merge] = []
        self.rows = _read_rows(book, name, _choose_sheet(book, name, choice), self.merges)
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

    def read_header(self, skip: int, header: Sequence[str] | bool) -> Header | None:
        """Move to the first row of data, and return the header, or None if there are no rows."""
        self.rows = dropwhile(lambda row: row.number <= skip, self.rows)
        rows = self._peek(EXTENT_ROWS)
        filled = {index for row in rows for index, cell in row.cells.items() if cell.text.strip()}
        if not filled:
            return None
        if not isinstance(header, bool) and header:
            self.positions = range(len(header))
            return build_header(header)
        # Without a header, an empty first column cannot be told from a margin, so it stays.
        extent = range(min(filled) if header else 0, max(filled) + 1)
        fields = _list_fields(next(self.rows), extent) if header else number_columns(len(extent))
        whole = build_header([field.strip() for field in fields])
        self.positions = _choose_columns(extent, filled)
        indexes = [position - extent.start for position in self.positions]
        least = sum(index < whole.least for index in indexes)
        return Header([whole.names[index] for index in indexes], least)

    def _peek(self, count: int) -> list[Row]:
        rows = list(islice(self.rows, count))
        self.rows = chain(rows, self.rows)
        return rows


def _choose_columns(extent: range, filled: Collection[int]) -> Sequence[int]:
    return sorted(filled) if len(extent) - len(filled) > EMPTY_COLUMNS_MAX else extent


def _list_fields(row: Row, positions: Sequence[int]) -> list[str]:
    cells = map(row.cells.get, positions)
    return [cell.text if cell and cell.kind is not Kind.NO_RESULT else "" for cell in cells]


def _read_rows(book: Workbook, name: str, sheet: str, merges: list[Merge]) -> Iterator[Row]:
    with report_damage(name):
        for row in book.rows(sheet, merges):
            if any(cell.text.strip() for cell in row.cells.values()):
                yield row


def _choose_sheet(book: Workbook, name: str, choice: str | int | None) -> str:
    """Return the name of the chosen sheet, or else of the only sheet that is not empty."""
    if not book.names:
        raise BadRow(f"{name} has no sheet with cells")
    if choice is None:
        filled = [sheet for sheet in book.names if next(_read_rows(book, name, sheet, []), None)]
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
