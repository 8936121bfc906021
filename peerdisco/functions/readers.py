"""Readers for the `map_reader` option, which yield the entries of JSON, Parquet and other files.

A reader is a function that gets a binary file, its size, its name and the job's parameters, and
yields entries. `functools.partial` sets the options of these readers.
"""

import io
import json
from collections.abc import Generator, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any, BinaryIO

from peerdisco.dataflow.batches import read_tables
from peerdisco.dataflow.columns.statistics import may_hold
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.formats import RECORD_STREAM, TABLE_STREAM, detect, text_of
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataflow.row_watcher import at_lines, skipping_watcher
from peerdisco.dataflow.texts.decoding import origin_of
from peerdisco.dataflow.texts.json_documents import TOO_DEEP
from peerdisco.dataflow.texts.streams import peek
from peerdisco.functions.streams import utf8_lines
from peerdisco.functions.task import Task
from peerdisco.spec.writing.table_folders import is_marker, partition_values

if TYPE_CHECKING:
    import pyarrow as pa

BATCH_ROWS = 1 << 16
ARROW_FILE = b"ARROW1"
"""Distinguishes Arrow's random-access file format from its stream format."""
WARC_RECORD_BYTES_MAX = 64 << 20


@reads(ReaderKind.LINES)
def json_reader(
    fd: BinaryIO,
    size: int = 0,  # noqa: ARG001 - the signature of a reader
    url: str = "",
    params: Any = None,  # noqa: ARG001 - the signature of a reader
) -> Iterator[Any]:
    """Yield the value on each line of a JSON Lines file. Use it as a `map_reader`.

    Raises:
        BadRow: A line is not valid JSON.
    """
    name, lines_before = origin_of(url or "a file")
    number, watcher = 0, skipping_watcher()
    with at_lines(url, lambda: number):
        for number, line in enumerate(json_lines(fd, name), lines_before + 1):
            if line.isspace():
                continue
            try:
                value = json.loads(line)
            except (ValueError, RecursionError) as error:
                problem, remedy = json_problem(error)
            else:
                yield value
                continue
            if watcher is None:
                raise BadRow(f"{name}, line {number}: {problem}. {remedy}")
            watcher.set_aside(BadRow(problem), line, file=name, line=number)


def json_lines(fd: BinaryIO, name: str) -> Iterator[bytes]:
    """Return an iterator over the unparsed lines of a JSON Lines file."""
    is_file = isinstance(fd, io.BufferedReader | io.BytesIO)  # an input stream may pass lines
    return utf8_lines(text_of(fd, name) if is_file else fd)


def json_problem(error: Exception) -> tuple[str, str]:
    """Return an error message and a suggested fix for a line that could not be parsed as JSON."""
    if isinstance(error, UnicodeDecodeError):
        return "not valid UTF-8", (
            "If the text has another encoding, pass it to the job, as in encoding='latin-1'"
        )
    if isinstance(error, RecursionError):
        return TOO_DEEP, "To skip it, pass max_bad_records"
    return f"not valid JSON: {error}", (
        "json_reader reads JSON lines, with a whole value on each line; convert an array of "
        "several lines with `jq -c '.[]'`, or read whole documents with file_reader"
    )


def file_reader(
    fd: BinaryIO,
    size: int = 0,  # noqa: ARG001 - the signature of a reader
    url: str = "",
    params: Any = None,  # noqa: ARG001 - the signature of a reader
) -> Iterator[tuple[str, bytes]]:
    """Yield a whole file, such as an image, as one `(name, bytes)` pair for the map function."""
    yield url, fd.read()


@reads(ReaderKind.ROW_GROUPS)
def parquet_reader(
    fd: BinaryIO,
    size: int = 0,  # noqa: ARG001 - the signature of a reader
    url: str = "",
    params: Any = None,  # noqa: ARG001 - the signature of a reader
    *,
    columns: Sequence[str] | None = None,
    batch_rows: int = BATCH_ROWS,
    text_partitions: Sequence[str] = (),
    split: tuple[int, int] = (0, 1),
    skip_unless: Sequence[tuple[str, str, Any]] = (),
    allow_missing_columns: bool = False,
    compact: bool = False,
) -> "Generator[pa.RecordBatch, None, Any]":  # noqa: UP037
    """Yield a Parquet file as `pyarrow.RecordBatch` objects. Use it as a `map_reader`.

    The nodes need pyarrow. A file without rows yields one empty batch. If the input is a directory,
    partition directories such as `year=2026` become columns, and `_SUCCESS` and checksum files are
    skipped. To set options, use `functools.partial`.

    Args:
        fd: The binary file.
        size: Ignored.
        url: The file's name, including any partition directories.
        params: Ignored.
        columns: The columns to read. Within a job, a missing column is omitted with a warning.
            Outside a job, a missing column raises BadRow.
        batch_rows: The maximum number of rows in a batch.
        text_partitions: Partition columns to read as strings. Otherwise, values that consist of
            digits are read as integers.
        split: A pair `(index, count)` that selects a part of the file's row groups, counting from
            0. Jobs set this to divide a large file among tasks. If you set it yourself, files are
            not split further.
        skip_unless: Comparisons such as `[("year", ">=", 2026)]`, using `=`, `<`, `<=`, `>` or
            `>=`. A row group is skipped if its statistics show that no row satisfies all
            comparisons. Other row groups are read whole, so you still have to filter their rows.
        allow_missing_columns: Whether to omit missing columns without a warning or an error.
        compact: Whether to allow dictionary-encoded strings and 32-bit or 64-bit decimals. This is
            faster, but the types may differ between tasks.
    """
    from peerdisco.dataflow.columns.parquet import read_parquet

    if not is_marker(url):
        constants = partition_values(url, _names(text_partitions))
        wanted = None if columns is None else _names(columns)
        name, warn = url or "a file", Task.unasked.warn if Task.unasked else None
        warn = (lambda _: None) if allow_missing_columns else warn
        needed = partial(may_hold, skip_unless, constants) if skip_unless else None
        read = partial(read_parquet, is_compact=compact)
        return (yield from read(fd, name, wanted, constants, batch_rows, split, warn, needed))
    return None


def _names(names: Sequence[str]) -> list[str]:
    return [names] if isinstance(names, str) else list(names)


@reads(ReaderKind.TABLES)
def arrow_reader(
    fd: BinaryIO,
    size: int = 0,  # noqa: ARG001 - the signature of a reader
    url: str = "",  # noqa: ARG001 - the signature of a reader
    params: Any = None,  # noqa: ARG001 - the signature of a reader
) -> "Iterator[pa.RecordBatch]":  # noqa: UP037
    """Yield an Arrow or Feather file as `pyarrow.RecordBatch` objects. Use it as a `map_reader`.

    This function also reads Arrow streams, and the results of jobs that yielded `Columns`. A table
    without rows yields one empty batch.
    """
    from pyarrow import ipc

    from peerdisco.dataflow.columns.frames import batches_of, typed_batches
    from peerdisco.dataflow.columns.range_index import range_index, with_index

    head, fd = peek(fd)
    if detect(head) in (RECORD_STREAM, TABLE_STREAM):
        for columns in read_tables(fd, trusted=True):
            yield from batches_of(columns.table)
        return
    if head.startswith(ARROW_FILE):
        file = ipc.open_file(fd)
        numbers = range(file.num_record_batches)
        batches: Iterator[Any] = map(file.get_batch, numbers)
        if index := range_index(file.schema, lambda: sum(map(len, map(file.get_batch, numbers)))):
            batches = with_index(
                batches if numbers else batches_of(file.schema.empty_table()), index
            )
    else:
        file = batches = ipc.open_stream(fd)
    first = next(batches, None)
    yield from typed_batches(
        batches_of(file.schema.empty_table()) if first is None else chain([first], batches)
    )


@reads(ReaderKind.STORED)
def warc_reader(
    fd: BinaryIO,
    size: int = 0,  # noqa: ARG001 - the signature of a reader
    url: str = "",
    params: Any = None,  # noqa: ARG001 - the signature of a reader
    *,
    max_record_bytes: int = WARC_RECORD_BYTES_MAX,
) -> Iterator[dict[str, Any]]:
    """Yield a dictionary for each record of a WARC or WET file. Use it as a `map_reader`.

    The keys are `url`, `date`, `type`, `status`, `content_type` and `payload`. The payload of an
    HTTP record is its body, without transfer and content encodings. The nodes need the `warc`
    extra. To set options, use `functools.partial`.

    Args:
        fd: The binary file, which may be compressed.
        size: Ignored.
        url: The file's name, for errors.
        params: Ignored.
        max_record_bytes: A record that is larger, as stored or as decoded, is a bad record.

    Raises:
        BadRow: The file is damaged, or has a bad record that the job may not skip.
    """
    from peerdisco.dataflow.warc.records import read_records

    return read_records(fd, url or "a file", max_record_bytes)
