"""Client-side detection of the header and column types of Excel sheets, from a sample.

Cells become strings, so that the CSV modules find title rows, infer types and report bad values.
Unlike a CSV field, a cell says whether it contains text, and a column of such cells stays text.

- `workbooks.py` reads the cells through the libraries, and `cells.py` interprets number formats.
- `package.py` finds the parts of an `.xlsx` archive.
- `sheets.py` finds the sheet and the extent of its table.
- `tables.py` is the reader that tasks run.
"""

from __future__ import annotations

import threading
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from importlib.util import find_spec
from itertools import islice
from typing import Any

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadInput
from peerdisco.dataset.sources.csv.ambiguity import is_typed
from peerdisco.dataset.sources.csv.source import (
    Sample,
    count_sample_rows,
    detect_dialect,
    sampled_source,
    warning_for_total,
)
from peerdisco.dataset.sources.csv.spellings import (
    MARKS_BY_THOUSANDS,
    POINT,
    SHEET,
    distinct_values,
)
from peerdisco.dataset.sources.csv.texts import number_columns
from peerdisco.dataset.sources.declared import Columns
from peerdisco.dataset.sources.excel.cells import Kind, Row
from peerdisco.dataset.sources.excel.sheets import Sheet
from peerdisco.dataset.sources.excel.tables import (
    excel_tables,
    list_kinds,
    spell_cell,
    spell_clearly,
)
from peerdisco.dataset.sources.files import File
from peerdisco.dataset.sources.source import Source
from peerdisco.dataset.tables.schemas import lowercase_names

LIBRARIES = ("openpyxl", "xlrd")
SAMPLE_CELLS = 500_000
"""The maximum size of the sample, which is divided among the files."""

_TYPES = {
    frozenset({Kind.TIME}): pa.time64("us"),
    frozenset({Kind.DURATION}): pa.duration("us"),
    frozenset({Kind.TIME, Kind.DURATION}): pa.duration("us"),
}
"""The types of columns with these kinds of cells, which are never inferred from strings."""
_VALUE_KINDS = frozenset({Kind.NUMBER, Kind.BOOLEAN, Kind.DATE, Kind.TIME, Kind.DURATION})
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

    Raises BadInput or BadQuery, as `csv_source` does.
    """
    if not all(map(find_spec, LIBRARIES)):
        raise BadInput(
            f"{source.name} is an Excel workbook, which needs the libraries "
            f"{' and '.join(LIBRARIES)} on this machine and on the nodes: pip install '.[excel]' "
            "in your clone of peerdisco"
        )
    read_sample = partial(_read_sample, lowercase_names(declared), options)
    reader_options = {name: value for name, value in options.items() if name != "thousands"}
    return sampled_source(
        cluster,
        source,
        files,
        declared,
        options.get("thousands"),
        read_sample,
        lambda guess, skip: partial(excel_tables, guess=guess, **{**reader_options, "skip": skip}),
    )


def _read_sample(
    declared: Collection[str], options: Mapping[str, Any], count: int, content: Any, file: File
) -> Sample | None:
    with _ONE_AT_A_TIME:
        sheet = Sheet(content, file.name, options.get("sheet"))
        return _sample_sheet(sheet, file.name, count, declared, options)


def _sample_sheet(
    sheet: Sheet, name: str, count: int, declared: Collection[str], options: Mapping[str, Any]
) -> Sample | None:
    """Read the header and the first rows of a sheet, or return None if it is empty.

    `count` is the number of sheets that are sampled.
    """
    warnings: list[str] = []
    _, skip = detect_dialect(name, sheet.preview(), {**options, "delimiter": ","}, warnings)
    header = sheet.read_header(skip, options.get("header", True))
    if header is None:
        return None
    if not (warnings or options.keys() & {"header", "skip"}):
        warnings += _warn_of_sparse_header(name, header.names)
    if sheet.has_data_model and "sheet" not in options:
        warnings.append(
            f"{name} also has a Power Pivot data model, whose tables are not read. Export them "
            "from Excel, or pass sheet= to confirm that you want only the sheet"
        )
    rows_max = count_sample_rows(count, SAMPLE_CELLS // len(header.names))
    rows = list(islice(sheet.rows, rows_max))
    is_whole = next(sheet.rows, None) is None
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
        elif len(kinds & _VALUE_KINDS) > 1 and column.lower() not in declared:
            mixed = " and ".join(sorted(f"{kind.name.lower()}s" for kind in kinds & _VALUE_KINDS))
            warnings.append(
                f"{name}: the column {column!r} mixes {mixed}, so its type may be unexpected. "
                "Correct the cells, or name the column's type in schema="
            )
        has_thousands = thousands and any(thousands in text for text in strings if text)
        if kinds == {Kind.TEXT} and not has_thousands:
            stored_as_text.append(column)
    undeclared = [column for column in stored_as_text if column.lower() not in declared]
    warnings += _warn_of_text(name, {column: texts[column] for column in undeclared})
    if is_whole and len(rows) > 1:
        warnings += _warn_of_last_row(name, rows, sheet.positions[0])
    return Sample(
        name, (SHEET, skip), pa.table(texts), is_whole, stored_as_text, warnings, "", types
    )


def _warn_of_sparse_header(name: str, columns: Sequence[str]) -> list[str]:
    """Return a warning if most columns have no name.

    This suggests that a title row was mistaken for the header.
    """
    if 2 * len(set(columns).intersection(number_columns(len(columns)))) <= len(columns):
        return []
    warning = (
        f"{name}: most columns have no name in the first row, which may be a title. Pass the "
        "number of rows above the header as skip=, or skip=0 to confirm the first row"
    )
    return [warning]


def _warn_of_text(name: str, columns: Mapping[str, pa.Array]) -> list[str]:
    """Return a warning if columns of text cells contain only numbers or dates."""
    typed = [column for column, strings in columns.items() if is_typed(distinct_values(strings))]
    if not typed:
        return []
    example = distinct_values(columns[typed[0]])[0].as_py()
    warning = (
        f"{name}: values such as {example!r:.100} in {', '.join(map(repr, typed)):.300} are read "
        "as strings, because their cells contain text. Name another type in schema=, or pass "
        f"schema={{{typed[0]!r}: str}} to confirm that"
    )
    return [warning]


def _warn_of_last_row(name: str, rows: Sequence[Row], margin: int) -> list[str]:
    """Return a warning if the last row looks like a total or a footnote."""
    last = rows[-1]
    text = ",".join(cell.text for cell in last.cells.values())
    if warning := warning_for_total(name, text):
        return [warning]
    is_note = list(last.cells) == [margin] and last.cells[margin].kind is Kind.TEXT
    if is_note and 2 * sum(len(row.cells) > 2 for row in rows) > len(rows):
        return [
            f"{name}: the last row, {text!r:.60}, counts as data; filter it out if it is a note"
        ]
    return []
