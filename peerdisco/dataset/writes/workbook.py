"""Saves the result of a query as an Excel workbook with one sheet, through XlsxWriter."""

import re
from collections.abc import Iterator, Sequence
from decimal import DefaultContext, localcontext
from importlib import import_module
from importlib.util import find_spec
from tempfile import TemporaryDirectory
from typing import Any

import pyarrow as pa

from peerdisco.client.errors import BadJob
from peerdisco.client.jobs.saving import stage_file
from peerdisco.client.steps.current import Steps
from peerdisco.client.warnings import warn
from peerdisco.dataset.results import Rows
from peerdisco.dataset.sources.excel.workbooks import AUTHOR
from peerdisco.dataset.tables.schemas import visible_schema
from peerdisco.dataset.writes.sheet_columns import SheetColumn
from peerdisco.errors import BadQuery

ROWS_MAX = 1_048_575
"""The number of rows that fit below a sheet's header."""
COLUMNS_MAX = 16_384
BATCH_CELLS = 1 << 17
"""The number of cells that are Python objects at the same time."""
MARGIN = 2

_CONTROL = "\x00-\x08\x0b-\x1f\ufffe\uffff"
_NEEDS_ESCAPE = re.compile(f"[{_CONTROL}]|_(?=x[0-9A-Fa-f]{{4}}[_{_CONTROL}])")


def check_workbook(target: str, schema: pa.Schema | None) -> None:
    """Raise BadJob or BadQuery if it is clear before the query runs that saving would fail."""
    if not find_spec("xlsxwriter"):
        raise BadJob(
            f"writing {target} needs the library XlsxWriter on this machine: pip install "
            "'.[excel]' in your clone of peerdisco"
        )
    if schema is not None:
        _build_columns(target, visible_schema(schema))


def save_workbook(rows: Rows, target: str) -> None:
    """Replace a local file with a complete workbook. Raises BadQuery if the rows do not fit."""
    columns = _build_columns(target, rows.schema)
    _check_size(target, len(rows), ROWS_MAX, "rows")
    with localcontext(DefaultContext):  # The program may have lowered the precision of decimals.
        for first, table in _number_batches(rows):
            for column, values in zip(columns, table.columns, strict=True):
                column.inspect(values, first + 1)
        _warn_of_conversions(target, columns)
        with stage_file(rows.cluster, target, "xlsx") as path, TemporaryDirectory() as folder:
            options = {"constant_memory": True, "tmpdir": folder, "use_zip64": True}
            with import_module("xlsxwriter").Workbook(path, options) as book:
                book.set_properties({"author": AUTHOR})
                _fill_sheet(_add_sheet(book, columns), columns, rows)
    Steps.current.note_saved(target)


def _build_columns(target: str, schema: pa.Schema) -> list[SheetColumn]:
    _check_size(target, len(schema), COLUMNS_MAX, "columns")
    return list(map(SheetColumn, schema))


def _check_size(target: str, count: int, limit: int, unit: str) -> None:
    if count > limit:
        raise BadQuery(
            f"cannot write {target}: the result has {count:,} {unit}, but a sheet holds at most "
            f"{limit:,}. Select fewer {unit}, or write CSV or Parquet"
        )


def _warn_of_conversions(target: str, columns: Sequence[SheetColumn]) -> None:
    for column in columns:
        subject = f"{target}: the column {column.name!r}"
        if column.reason:
            warn(
                f"{subject} is written as text, because cells cannot hold {column.reason}. To "
                "confirm the text, cast it to varchar"
            )
        if column.has_errors:
            warn(
                f"{subject} contains NaN or infinity, which become the errors #NUM! and #DIV/0!. "
                "For empty cells, convert it as in if(isfinite(x), x, null)"
            )


def _number_batches(rows: Rows) -> Iterator[tuple[int, pa.Table]]:
    """Yield each batch with the position of its first row. The header has the position 0."""
    position = 1
    for table in rows.batches(BATCH_CELLS // len(rows.schema)):
        yield position, table
        position += len(table)


def _add_sheet(book: Any, columns: Sequence[SheetColumn]) -> Any:
    sheet = book.add_worksheet()
    sheet._escape_control_characters = _escape  # noqa: SLF001 - there is no public hook
    sheet.freeze_panes(1, 0)
    heading = book.add_format({"bold": True, "num_format": "@"})
    for index, column in enumerate(columns):
        style = book.add_format({"num_format": column.number_format})
        sheet.set_column(index, index, column.width + MARGIN, style)
        sheet.write_string(0, index, column.name, heading)
    return sheet


def _fill_sheet(sheet: Any, columns: Sequence[SheetColumn], rows: Rows) -> None:
    for first, table in _number_batches(rows):
        converted = map(SheetColumn.convert, columns, table.columns)
        for row, cells in enumerate(zip(*converted, strict=True), first):
            for index, cell in enumerate(cells):
                if isinstance(cell, str):  # `write` would create formulas and links.
                    sheet.write_string(row, index, cell)
                elif isinstance(cell, bool):
                    sheet.write_boolean(row, index, cell)
                elif cell is not None:
                    sheet.write_number(row, index, _ExactFloat(cell))


def _escape(value: object) -> str:
    """Escape a value. XlsxWriter overlooks lookalikes that overlap, as in `_x0041_x0042_`."""
    return _NEEDS_ESCAPE.sub(lambda match: f"_x{ord(match[0]):04X}_", str(value))


class _ExactFloat(float):
    """A float that keeps its 17th digit when XlsxWriter formats it."""

    def __format__(self, _specification: str) -> str:
        return repr(self).removesuffix(".0").upper()
