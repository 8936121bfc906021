"""Reads an export's source files as one table or one text, for downloads and previews.

Key-value pairs, the output lines of commands, and `Columns` become the same table that
`Records.save` writes. Other records are scanned first, to find columns that can hold all of them.
"""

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
from peerdisco.spec.messages.export_messages import Export
from peerdisco.spec.reports.safe_texts import HIDDEN
from peerdisco.spec.writing.written_output import is_part

ITEM_COLUMNS = ("item", "value", "error")
COLUMNS_MAX = 16_384
"""The maximum number of columns derived from records, which equals a spreadsheet's limit."""
BATCH_ROWS = 8192

_SIMPLE = frozenset({str, bytes, int, float, bool, type(None)})


def first_format(sources: Sources) -> FileFormat:
    """Return the file format of the first source that is not empty."""
    return next((identify(file)[0] for file in sources.files()), formats.PLAIN)


def is_table(export: Export, sources: Sources, form: FileFormat) -> bool:
    """Return True if the sources should be read as a table, and False if as text."""
    if not export.name or form is formats.PARQUET:
        return True
    if export.is_text or not form.has_records:
        return False
    if export.form or export.columns or form is not formats.DISCO_STREAM:
        return True
    # Disco's clients store the lines of a text as records, without marking them as text.
    first = next(_records(sources.files()), None)
    return not (isinstance(first, str) and first.endswith("\n"))


def content(export: Export, sources: Sources, rows_max: int | None = None) -> Content:
    """Open the sources as a table. With `rows_max`, only that many rows will be read."""
    if export.has_items:
        return Content(
            export.columns or ITEM_COLUMNS,
            _Reiterable(partial(_items, export, sources)),
            _no_tables,
        )
    if _are_tables(sources, rows_max):
        return Content(
            export.columns or COLUMNS, (), partial(_tables, sources, rows_max or BATCH_ROWS)
        )
    records = _Reiterable(lambda: islice(_records(sources.files()), rows_max))
    first = next(iter(records), ("", ""))
    if not export.name and (isinstance(first, str) or _is_pair(first)):
        return Content(
            export.columns or COLUMNS, _Reiterable(lambda: map(_to_pair, records)), _no_tables
        )
    names, make_row = _infer_columns(records)
    return Content(export.columns or names, _Reiterable(lambda: map(make_row, records)), _no_tables)


class _Reiterable:
    """An iterable that calls `read` for a new iterator each time it is iterated."""

    def __init__(self, read: Callable[[], Iterator[Any]]) -> None:
        self._read = read

    def __iter__(self) -> Iterator[Any]:
        return self._read()


def _no_tables() -> Iterator[Any]:
    return iter(())


def _are_tables(sources: Sources, files_max: int | None) -> bool:
    """Return True if some source is a table and no source contains ordinary records."""
    has_table = False
    for file in islice(sources.files(), files_max):
        if identify(file)[0] in (formats.TABLE_STREAM, formats.PARQUET):
            has_table = True
        elif any(True for _ in _records([file])):
            return False
    return has_table


def _tables(sources: Sources, batch_rows: int) -> Iterator[Any]:
    for file in sources.files():
        form, _ = identify(file)
        if form is formats.TABLE_STREAM:
            yield from (batch.table for batch in read_tables(file, trusted=False))
        elif form is formats.PARQUET:
            yield from parquet_tables(file, batch_rows)
        elif any(True for _ in _records([file])):
            raise BadRecord("some tasks have yielded Columns, and others have yielded pairs")


def parquet_tables(file: BinaryIO, batch_rows: int) -> Iterator[Any]:
    """Yield a Parquet file's rows in batches, or one empty table if it has no rows.

    Threads are disabled, because they would share the single connection to the node.
    """
    from peerdisco.dataflow.columns.parquet_file import ParquetFile
    from peerdisco.dataflow.columns.range_index import range_index, with_index
    from peerdisco.dataflow.columns.tables import as_table

    source = ParquetFile(file, buffer_size=READ_BYTES, pre_buffer=False)
    if not source.metadata.num_rows:
        yield as_table(source.schema_arrow.empty_table())
    batches = source.iter_batches(batch_rows, use_threads=False)
    index = range_index(source.schema_arrow, lambda: source.metadata.num_rows)
    yield from map(as_table, with_index(batches, index) if index else batches)


def _records(files: Iterable[BinaryIO]) -> Iterator[Any]:
    options = ReadOptions(placeholders=True, order=ColumnOrder())
    for file in files:
        head, whole = peek(file)
        form = formats.NETSTRINGS if formats.NETSTRINGS.matches(head) else formats.detect(head)
        yield from form.records(whole, options)


def _items(export: Export, sources: Sources) -> Iterator[tuple[int, Any, str | None]]:
    for opened, file in sources:
        if opened.lost is not None:
            yield opened.lost[0], None, opened.lost[1]
        for number, value in _records([file] if opened.size else []):
            if isinstance(value, Failure):
                message = HIDDEN if export.hides_errors else value.exception
                yield number, None, f"{type(value.exception).__name__}: {message}"
            elif export.hides_commands:
                stdout = value["stdout"] if value["exit_code"] == 0 else b""
                yield number, {"exit_code": value["exit_code"], "stdout": stdout}, None
            else:
                yield number, _to_field(value), None


def _is_pair(record: Any) -> bool:
    return isinstance(record, tuple | list) and len(record) == len(COLUMNS)


def _to_pair(record: Any) -> Any:
    if type(record) is tuple and _SIMPLE.issuperset(map(type, record)):
        return record
    if isinstance(record, tuple | list):
        return tuple(map(_to_field, record))
    if not isinstance(record, str):
        raise BadRecord(f"the record {shown(record)} is not a pair, although the first record is")
    return record


def _infer_columns(
    records: Iterable[Any],
) -> tuple[Sequence[str], Callable[[Any], tuple[Any, ...]]]:
    """Infer column names for arbitrary records, and return them with a row-building function."""
    keys: dict[Any, None] = {}
    kinds: set[str] = set()
    width = 0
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
        return names, lambda record: tuple(_to_field(record.get(key)) for key in keys)
    if kinds == {"placed"} and 0 < width <= COLUMNS_MAX:
        names = list(COLUMNS if width == len(COLUMNS) else map(str, range(1, width + 1)))
        return names, lambda record: (*map(_to_field, record), *[None] * (width - len(record)))
    return COLUMNS[1:] if kinds else COLUMNS, lambda record: (_to_field(record),)


def _to_field(value: Any) -> Any:
    """Replace the parts of a value that the file writers cannot handle with their display text."""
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
        plain = {_plain(key): _plain(item) for key, item in value.items()}
        return plain if len(plain) == len(value) else display.as_text(value)
    if isinstance(value, Placeholder | Named) or hasattr(kind, "columns"):
        return display.as_text(value)
    if kind in (set, frozenset, deque) and not _SIMPLE.issuperset(map(type, value)):
        return list(map(_plain, value))
    return value


def is_written_csv(export: Export) -> bool:
    """Return True if the export is CSV that a job wrote, so that its dialect is known."""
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
    """Skip one CSV row, which spans several lines if a quoted field contains a newline."""
    quotes = 0
    for line in text:
        quotes += line.count(b'"')
        if quotes % 2 == 0:
            return
