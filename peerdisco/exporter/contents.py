"""Reads sources as one table or as one text. Next: `downloads.py` and `previews.py`.

Pairs, the lines of commands and `Columns` make the table that `Records.save` writes. Other records
are scanned first, to find columns that hold them all.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, islice
from typing import Any, BinaryIO

from peerdisco.dataflow import formats
from peerdisco.dataflow.batches import read_tables
from peerdisco.dataflow.columns import ColumnOrder
from peerdisco.dataflow.errors import BadRecord, shown
from peerdisco.dataflow.formats import FileFormat, ReadOptions, identify
from peerdisco.dataflow.texts.streams import READ_BYTES, peek
from peerdisco.dataflow.values import display
from peerdisco.dataflow.values.item_results import Failure
from peerdisco.dataflow.values.placeholders import Named, Placeholder
from peerdisco.dataflow.writing.cells import COLUMNS
from peerdisco.dataflow.writing.content import Content
from peerdisco.exporter.link import Sources
from peerdisco.spec.export_messages import Export
from peerdisco.spec.written_output import is_part

ITEM_COLUMNS = ("item", "value", "error")
COLUMNS_MAX = 16_384
"""The most columns made from the keys of dictionaries: as many as a spreadsheet has."""
BATCH_ROWS = 8192

_SIMPLE = frozenset({str, bytes, int, float, bool, type(None)})


def first_format(sources: Sources) -> FileFormat:
    """The format of the first source that is not empty."""
    return next((identify(file)[0] for file in sources.files()), formats.PLAIN)


def is_table(export: Export, sources: Sources, form: FileFormat) -> bool:
    """Whether the sources are read as a table, by `content`, rather than by `text_blocks`."""
    if not export.name or form is formats.PARQUET:
        return True
    if export.is_text or not form.has_records:
        return False
    if export.form or export.columns or form is not formats.DISCO_STREAM:
        return True
    # Disco's clients store the lines of a text as records, without marking them as text.
    first = next(_records(sources.files()), None)
    return not (isinstance(first, str) and first.endswith("\n"))


def content(export: Export, sources: Sources, most: int | None = None) -> Content:
    """Open the sources as a table; with `most`, only that many rows will be read."""
    if export.has_items:
        return Content(export.columns or ITEM_COLUMNS, _Again(partial(_items, sources)), _none)
    if _are_tables(sources, most):
        return Content(export.columns or COLUMNS, (), partial(_tables, sources, most or BATCH_ROWS))
    records = _Again(lambda: islice(_records(sources.files()), most))
    first = next(iter(records), ("", ""))
    if not export.name and (isinstance(first, str) or _is_pair(first)):
        return Content(export.columns or COLUMNS, _Again(lambda: map(_pair, records)), _none)
    names, row = _layout(records)
    return Content(export.columns or names, _Again(lambda: map(row, records)), _none)


class _Again:
    """An iterable that reads anew each time."""

    def __init__(self, read: Callable[[], Iterator[Any]]) -> None:
        self._read = read

    def __iter__(self) -> Iterator[Any]:
        return self._read()


def _none() -> Iterator[Any]:
    return iter(())


def _are_tables(sources: Sources, most: int | None) -> bool:
    """Whether all sources with records are tables; if any has pairs, all are read as pairs."""
    found = False
    for file in islice(sources.files(), most):
        if identify(file)[0] in (formats.TABLE_STREAM, formats.PARQUET):
            found = True
        elif any(True for _ in _records([file])):
            return False
    return found


def _tables(sources: Sources, batch_rows: int) -> Iterator[Any]:
    for file in sources.files():
        form, _ = identify(file)
        if form is formats.TABLE_STREAM:
            yield from (one.table for one in read_tables(file, trusted=False))
        elif form is formats.PARQUET:
            yield from parquet_tables(file, batch_rows)
        elif any(True for _ in _records([file])):
            raise BadRecord("some tasks have yielded Columns and others pairs")


def parquet_tables(file: BinaryIO, batch_rows: int) -> Iterator[Any]:
    """Yield at least one table. It uses no threads, which would share the link to the node."""
    from peerdisco.dataflow.columns.parquet_file import ParquetFile
    from peerdisco.dataflow.columns.tables import as_table

    source = ParquetFile(file, buffer_size=READ_BYTES, pre_buffer=False)
    if not source.metadata.num_rows:
        yield as_table(source.schema_arrow.empty_table())
    yield from map(as_table, source.iter_batches(batch_rows, use_threads=False))


def _records(files: Iterable[BinaryIO]) -> Iterator[Any]:
    options = ReadOptions(placeholders=True, order=ColumnOrder())
    for file in files:
        head, whole = peek(file)
        form = formats.NETSTRINGS if formats.NETSTRINGS.matches(head) else formats.detect(head)
        yield from form.records(whole, options)


def _items(sources: Sources) -> Iterator[tuple[int, Any, str | None]]:
    for opened, file in sources:
        if opened.lost is not None:
            yield opened.lost[0], None, opened.lost[1]
        for number, value in _records([file] if opened.size else []):
            if isinstance(value, Failure):
                yield number, None, f"{type(value.exception).__name__}: {value.exception}"
            else:
                yield number, _field(value), None


def _is_pair(record: Any) -> bool:
    return isinstance(record, tuple | list) and len(record) == len(COLUMNS)


def _pair(record: Any) -> Any:
    if type(record) is tuple and _SIMPLE.issuperset(map(type, record)):
        return record
    if isinstance(record, tuple | list):
        return tuple(map(_field, record))
    if not isinstance(record, str):
        raise BadRecord(f"the record {shown(record)} is no pair, unlike the first")
    return record


def _layout(records: Iterable[Any]) -> tuple[Sequence[str], Callable[[Any], tuple[Any, ...]]]:
    """Find the columns for arbitrary records, and return them with a function that makes rows."""
    keys: dict[Any, None] = {}
    kinds, width = set[str](), 0
    for record in records:
        if isinstance(record, dict) and len(keys) <= COLUMNS_MAX:
            kinds.add("named")
            keys.update(dict.fromkeys(record))
        elif isinstance(record, tuple | list):
            kinds.add("placed")
            width = max(width, len(record))
        else:
            kinds.add("single")
    names = list(map(display.as_text, keys))
    if kinds == {"named"} and 0 < len(set(names)) == len(names) <= COLUMNS_MAX:
        return names, lambda record: tuple(_field(record.get(key)) for key in keys)
    if kinds == {"placed"} and 0 < width <= COLUMNS_MAX:
        names = list(COLUMNS if width == len(COLUMNS) else map(str, range(1, width + 1)))
        return names, lambda record: (*map(_field, record), *[None] * (width - len(record)))
    return COLUMNS[1:] if kinds else COLUMNS, lambda record: (_field(record),)


def _field(value: Any) -> Any:
    """Replace the parts of a value that no writer takes with their displayed text."""
    try:
        return _plain(value)
    except RecursionError:  # the value contains itself
        return display.as_text(value)


def _plain(value: Any) -> Any:
    kind = type(value)
    if kind in _SIMPLE:
        return value
    if kind in (list, tuple):
        return value if _SIMPLE.issuperset(map(type, value)) else kind(map(_plain, value))
    if isinstance(value, dict):
        plain = {_plain(key): _plain(one) for key, one in value.items()}
        return plain if len(plain) == len(value) else display.as_text(value)
    if isinstance(value, Placeholder | Named) or hasattr(kind, "columns"):
        return display.as_text(value)
    if kind in (set, frozenset, deque) and not _SIMPLE.issuperset(map(type, value)):
        return list(map(_plain, value))
    return value


def is_written_csv(export: Export) -> bool:
    """Whether the export is a CSV part of a job's `output`, so that its dialect is known."""
    return is_part(export.name) and export.name.endswith(".csv")


def text_blocks(export: Export, sources: Sources) -> Iterator[bytes]:
    """Yield the text of the sources, or a single plain file's bytes. CSV keeps only one header."""
    has_headers = is_written_csv(export)
    lacks_newline = False
    for number, file in enumerate(sources.files()):
        form, _ = identify(file)
        is_stored = export.sources == 1 and not form.is_chunk
        text = file if is_stored else formats.text_of(file, export.name)
        if number and has_headers:
            _skip_row(text)
        block = b""
        for block in chain([b"\n"] * lacks_newline, iter(partial(text.read, READ_BYTES), b"")):
            yield block
        lacks_newline = form.is_chunk and bool(block) and not block.endswith(b"\n")


def _skip_row(text: BinaryIO) -> None:
    quotes = 0
    for line in text:
        quotes += line.count(b'"')
        if quotes % 2 == 0:
            return
