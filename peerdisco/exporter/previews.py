"""Creates the preview of an export, reading only as much data as the preview shows."""

import csv
import io
import json
import re
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from importlib.util import find_spec
from itertools import chain, islice, repeat
from numbers import Number
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from peerdisco.dataflow import formats
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.texts import compression
from peerdisco.dataflow.texts.csv_rows import TableParser
from peerdisco.dataflow.texts.decoding import utf8
from peerdisco.dataflow.texts.streams import join_blocks, peek
from peerdisco.dataflow.values import display
from peerdisco.dataflow.writing.cells import row_of, with_columns
from peerdisco.dataflow.writing.content import Content
from peerdisco.exporter import contents
from peerdisco.exporter.link import Sources
from peerdisco.spec.messages.export_messages import IMAGE_BYTES_MAX, Export, image_type
from peerdisco.spec.writing.written_output import PARQUET
from peerdisco_common.rest.exports import PartitionView, Preview, PreviewKind, TableView

if TYPE_CHECKING:
    from peerdisco.exporter.parts import PartsTable

ROWS_MAX = 50
COLUMNS_MAX = 40
SCHEMA_COLUMNS_MAX = PARTITIONS_MAX = 1000
CELL_CHARACTERS_MAX = 200
LINES_MAX = 200
TEXT_CHARACTERS_MAX = 32 << 10
SAMPLE_BYTES = 1 << 20
"""The number of bytes that are read from a text file to preview its first rows."""
COUNTING_S = 5.0
"""The time limit for reading Parquet footers to count a table's rows."""

_EXTENSION = re.compile(r"[.@_](csv|tsv|jsonl|ndjson)([.@_][a-z0-9]{1,4})?$", re.IGNORECASE)
_NUMBER = re.compile(r"[+-]?(\d+(\.\d*)?|\.\d+)(e[+-]?\d+)?", re.IGNORECASE)


def preview(export: Export, sources: Sources) -> Preview:
    """Make the preview of an export. Raises the errors of `dataflow`, and ImportError."""
    if export.parts:
        return _preview_parts(export, sources)
    form = contents.first_format(sources)
    if contents.is_table(export, sources, form):
        table = _preview_content(contents.content(export, sources, ROWS_MAX + 1))
        if form is formats.PARQUET and table.has_more:
            table = _with_row_count(table, sources)
        return replace(table, formats=("csv", "jsonl", *[PARQUET] * bool(find_spec("pyarrow"))))
    head, file = peek(join_blocks(contents.text_blocks(export, sources)))
    if export.sources == 1 and image_type(head):
        if next(iter(sources))[0].size > IMAGE_BYTES_MAX:
            return _no_preview(f"the image has more than {IMAGE_BYTES_MAX >> 20} MiB")
        return Preview(kind=PreviewKind.IMAGE)
    if not export.is_text and formats.detect(head, export.name) is formats.COMPRESSED:
        stored = next(sources.files())  # an archive must be seekable
        head, file = peek(formats.text_of(stored, export.name))
    if not compression.is_text(head):
        return _no_preview("it is not a text, a table or an image")
    sample = utf8(file).read(SAMPLE_BYTES + 1)
    is_cut = len(sample) > SAMPLE_BYTES
    text = sample.decode(errors="backslashreplace")
    found = _preview_rows(export.name, text, is_cut=is_cut) or _preview_text(text)
    return replace(found, formats=("csv",)) if contents.is_written_csv(export) else found


def _no_preview(message: str) -> Preview:
    return Preview(kind=PreviewKind.NONE, message=message)


def _preview_content(content: Content) -> Preview:
    tables = content.tables()
    if (first := next(tables, None)) is None:
        return _table_preview(
            content.columns, map(row_of, content.records, repeat(content.columns))
        )
    from peerdisco.dataflow.columns.arrays import values_of
    from peerdisco.dataflow.writing.widening import concatenate_and_widen

    # Collect one row more than is shown, to find out whether there are more.
    head = concatenate_and_widen([first.slice(0, ROWS_MAX + 1)])
    while head.num_rows <= ROWS_MAX and (batch := next(tables, None)) is not None:
        head = concatenate_and_widen([head, batch.slice(0, ROWS_MAX + 1 - head.num_rows)])
    table = with_columns(head, content.columns)
    columns = map(values_of, table.columns[:COLUMNS_MAX])
    types = tuple(_cell(str(column_type)) for column_type in table.schema.types[:COLUMNS_MAX])
    return replace(_table_preview(table.column_names, zip(*columns, strict=True)), types=types)


def _preview_parts(export: Export, sources: Sources) -> Preview:
    from peerdisco.exporter.parts import PartsTable  # it needs pyarrow

    table = PartsTable(export, sources, COUNTING_S)
    return replace(
        _preview_content(table.content(ROWS_MAX + 1)),
        formats=("csv", "jsonl", PARQUET),
        row_count=sum(footer.rows for footer in table.footers),
        is_count_partial=table.is_partial,
        table=_table_view(table),
    )


def _table_view(table: PartsTable) -> TableView:
    names = dict.fromkeys(name for footer in table.footers for name in footer.partition)
    # Grouping by values joins the folders that spell one value in different ways.
    row_counts: dict[tuple[Any, ...], list[int]] = {}
    for footer in table.footers:
        if names and footer.rows:
            partition = {name: value.as_py() for name, value in footer.partition.items()}
            row_counts.setdefault(tuple(map(partition.get, names)), []).append(footer.rows)
    partitions = (
        PartitionView(
            values=tuple(None if value is None else _cell(value) for value in values),
            rows=sum(row_counts[values]),
            files=len(row_counts[values]),
        )
        for values in sorted(row_counts, key=_sort_key, reverse=True)[:PARTITIONS_MAX]
    )
    fields = islice(table.schema, SCHEMA_COLUMNS_MAX)
    return TableView(
        schema=tuple((_cell(field.name), _cell(str(field.type))) for field in fields),
        column_count=len(table.schema),
        partition_by=tuple(map(_cell, names)),
        partitions=tuple(partitions),
        partition_count=len(row_counts),
    )


def _sort_key(values: Sequence[Any]) -> list[tuple[bool, str, Any]]:
    return [(value is not None, type(value).__name__, value) for value in values]


def _with_row_count(table: Preview, sources: Sources) -> Preview:
    import pyarrow.parquet as parquet  # pyarrow is optional.

    count = 0
    deadline = time.monotonic() + COUNTING_S
    for file in sources.files():
        if count and time.monotonic() > deadline:
            return replace(table, row_count=count, is_count_partial=True)
        try:
            count += parquet.read_metadata(file).num_rows
        except OSError, ValueError:  # a later file is of another kind, or damaged
            return table
    return replace(table, row_count=count)


def _preview_rows(name: str, text: str, *, is_cut: bool) -> Preview | None:
    """Preview a CSV or JSON Lines text as a table. Return None for other or invalid text."""
    if (extension := _EXTENSION.search(name)) is None or re.match(r"lines (?!1 )\d+ to ", name):
        return None
    lines = list(io.StringIO(text, newline=""))[: -1 if is_cut else None]
    is_json = "json" in extension[1].lower()
    with suppress(BadRow, csv.Error, ValueError, RecursionError):
        columns, rows = _json_rows(lines) if is_json else _csv_rows(name, lines)
        if columns:
            table = _table_preview(columns, rows, are_texts=not is_json)
            return replace(table, has_more=True, row_count=-1) if is_cut else table
    return None


def _csv_rows(name: str, lines: Sequence[str]) -> tuple[list[str], list[list[Any]]]:
    table = TableParser(name, lines, None)
    if not table.begin(0, None):
        return [], []
    header, *rows = islice(table.rows(), ROWS_MAX + 2)
    return header + [""] * (max(map(len, rows), default=0) - len(header)), rows


def _json_rows(lines: Sequence[str]) -> tuple[list[str], list[list[Any]]]:
    records = list(map(json.loads, islice(filter(str.strip, lines), ROWS_MAX + 1)))
    if not all(isinstance(record, dict) for record in records):
        return [], []
    columns = list(dict.fromkeys(chain.from_iterable(records)))
    return columns, [list(_json_cells(record, columns[:COLUMNS_MAX])) for record in records]


def _json_cells(record: dict[str, Any], columns: Sequence[str]) -> Iterator[Any]:
    for value in map(record.get, columns):
        is_spelled = isinstance(value, dict | list | bool)
        yield json.dumps(value, ensure_ascii=False) if is_spelled else value


def _table_preview(
    columns: Sequence[str], source_rows: Iterable[Sequence[Any]], *, are_texts: bool = False
) -> Preview:
    width = min(len(columns), COLUMNS_MAX)
    sample = [
        [*row[:width], *[None] * (width - len(row))] for row in islice(source_rows, ROWS_MAX + 1)
    ]
    rows = sample[:ROWS_MAX]
    return Preview(
        kind=PreviewKind.TABLE,
        columns=tuple(map(_cell, columns[:width])),
        rows=tuple(tuple(None if value is None else _cell(value) for value in row) for row in rows),
        numeric=tuple(
            _are_numbers([row[index] for row in rows], are_texts) for index in range(width)
        ),
        has_more=len(sample) > ROWS_MAX,
        row_count=-1 if len(sample) > ROWS_MAX else len(rows),
        more_columns=len(columns) - width,
    )


def _are_numbers(values: Sequence[Any], are_texts: bool) -> bool:
    if are_texts:
        return any(values) and all(map(_NUMBER.fullmatch, filter(None, values)))
    present = [value for value in values if value is not None]
    return bool(present) and all(
        not isinstance(value, bool) and isinstance(value, Number) for value in present
    )


def _cell(value: Any) -> str:
    is_bytes = isinstance(value, bytes)
    text = value.decode(errors="backslashreplace") if is_bytes else display.as_text(value)
    text = text[: CELL_CHARACTERS_MAX + 1].encode(errors="backslashreplace").decode()
    return text if len(text) <= CELL_CHARACTERS_MAX else f"{text[: CELL_CHARACTERS_MAX - 1]}…"


def _preview_text(text: str) -> Preview:
    shown = "".join(islice(io.StringIO(text[:TEXT_CHARACTERS_MAX], newline=""), LINES_MAX))
    return Preview(kind=PreviewKind.TEXT, text=shown, has_more=len(shown) < len(text))
