"""Client-side detection of the header and column types of Excel sheets, from a sample.

Cells become strings, so that the CSV modules find title rows, infer types and report bad values.
In a workbook that `write` has made, a column of text cells stays text, like a quoted CSV field.

- `workbooks.py` reads the cells through the libraries, and `cells.py` interprets number formats.
- `package.py` finds the parts of an `.xlsx` archive.
- `sheets.py` finds the sheet and the extent of its table.
- `tables.py` is the reader that tasks run.
"""

import threading
from collections.abc import Mapping, Sequence
from functools import partial
from importlib.util import find_spec
from itertools import islice
from typing import Any

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataset.sources.csv.source import (
    READ_OPTIONS,
    Sample,
    count_sample_rows,
    detect_dialect,
    sampled_source,
)
from peerdisco.dataset.sources.csv.spellings import (
    MARKS_BY_THOUSANDS,
    POINT,
    SHEET,
)
from peerdisco.dataset.sources.csv.texts import number_columns
from peerdisco.dataset.sources.csv.total_rows import check_totals
from peerdisco.dataset.sources.declared import Columns
from peerdisco.dataset.sources.excel.cells import Kind
from peerdisco.dataset.sources.excel.sheets import Sheet, check_footer
from peerdisco.dataset.sources.excel.tables import (
    excel_tables,
    list_kinds,
    spell_cell,
    spell_clearly,
)
from peerdisco.dataset.sources.files import File
from peerdisco.dataset.sources.source import Source

LIBRARIES = ("openpyxl", "xlrd")
SAMPLE_CELLS = 500_000
"""The maximum size of the sample, which is divided among the files."""

_TYPES = {
    frozenset({Kind.TIME}): pa.time64("us"),
    frozenset({Kind.DURATION}): pa.duration("us"),
    frozenset({Kind.TIME, Kind.DURATION}): pa.duration("us"),
}
"""The types of columns with these kinds of cells, which are never inferred from strings."""
_ONE_AT_A_TIME = threading.Lock()
"""Keeps a single workbook in memory. Threads would gain nothing, since the libraries are Python."""


def excel_source(
    cluster: Cluster,
    source: Source,
    files: Sequence[File],
    declared: Columns,
    options: Mapping[str, Any],
) -> Source:
    """Return the source with an Excel reader and a schema inferred from a sample of its files.

    Raises BadInput, as `csv_source` does.
    """
    if not all(map(find_spec, LIBRARIES)):
        raise BadInput(
            f"{source.name} is an Excel workbook, which needs the libraries "
            f"{' and '.join(LIBRARIES)} on this machine and on the nodes: pip install '.[excel]' "
            "in your clone of peerdisco"
        )
    read_sample = partial(_read_sample, options)
    reader_options = {name: value for name, value in options.items() if name not in READ_OPTIONS}
    return sampled_source(
        cluster,
        source,
        files,
        declared,
        options,
        read_sample,
        lambda guess, **extent: partial(excel_tables, guess=guess, **{**reader_options, **extent}),
    )


def _read_sample(options: Mapping[str, Any], count: int, content: Any, file: File) -> Sample | None:
    with _ONE_AT_A_TIME:
        sheet = Sheet(content, file.name, options.get("sheet"))
        return _sample_sheet(sheet, file.name, count, options)


def _sample_sheet(sheet: Sheet, name: str, count: int, options: Mapping[str, Any]) -> Sample | None:
    """Read the header and the first rows of a sheet, or return None if it is empty.

    `count` is the number of sheets that are sampled.
    """
    warnings: list[str] = []
    _, skip = detect_dialect(name, sheet.preview(), {**options, "delimiter": ","}, warnings)
    header = sheet.read_header(skip, options.get("header", True))
    if header is None:
        return None
    if not (warnings or options.keys() & {"header", "skip"}):
        _refuse_sparse_header(name, header.names)
    if sheet.book.has_data_model and "sheet" not in options:
        warnings.append(
            f"{name} also has a Power Pivot data model, whose tables are not read. Export them "
            "from Excel, or pass sheet= to confirm that you want only the sheet"
        )
    rows_max = count_sample_rows(count, SAMPLE_CELLS // len(header.names))
    rows = list(islice(sheet.rows, rows_max))
    is_whole = next(sheet.rows, None) is None
    footer_problem = None
    if is_whole or sheet.book.is_output:
        footer_problem = check_footer(name, rows, sheet, has_label="footer" in options)
    del rows[max(0, len(rows) - options.get("footer", 0)) if is_whole else len(rows) :]
    thousands = options.get("thousands")
    spell_number = partial(spell_clearly, MARKS_BY_THOUSANDS.get(thousands or "", POINT))
    texts = {}
    types = {}
    stored_as_text = []
    for column, position in zip(header.names, sheet.positions, strict=True):
        cells = [row.cells.get(position) for row in rows]
        strings = [spell_cell(cell, options.get("null_values"), spell_number) for cell in cells]
        texts[column] = pa.array(strings, pa.string())
        kinds = frozenset(list_kinds(cells, strings))
        if kinds in _TYPES:
            types[column] = _TYPES[kinds]
        if kinds == {Kind.TEXT} and sheet.book.is_output:
            stored_as_text.append(column)
    table = pa.table(texts)
    total = ""
    if not (sheet.book.is_output or "footer" in options):
        total = check_totals(name, table, is_whole=is_whole)
    return Sample(
        file=name,
        dialect=(SHEET, skip),
        texts=table,
        is_whole=is_whole,
        quoted=stored_as_text,
        warnings=warnings,
        types=types,
        header_line=sheet.header_line,
        total=total,
        footer_problem=footer_problem,
    )


def _refuse_sparse_header(name: str, columns: Sequence[str]) -> None:
    """Raise BadRow if most columns have no name, as if a title were taken for the header."""
    if 2 * len(set(columns).intersection(number_columns(len(columns)))) > len(columns):
        raise BadRow(
            f"{name}: most columns have no name in the first row, which may be a title. Pass the "
            "number of rows above the header as skip=, or skip=0 if the first row is the header"
        )
