"""Readers for `map_reader`: what a file of some format holds, as entries. `csv_reader` is another.

A reader is a function that gets a binary file, its size, its name and the job's parameters, and
yields entries. `functools.partial` sets the options of these readers.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, BinaryIO

from peerdisco.dataflow.batches import read_tables
from peerdisco.dataflow.errors import BadRow
from peerdisco.dataflow.formats import RECORD_STREAM, TABLE_STREAM, detect
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataflow.texts.streams import peek
from peerdisco.functions.streams import utf8_lines

if TYPE_CHECKING:
    import pyarrow as pa

BATCH_ROWS = 1 << 16
ARROW_FILE = b"ARROW1"
"""Distinguishes Arrow's random-access file format from its stream format."""


@reads(ReaderKind.LINES)
def json_reader(
    fd: BinaryIO,
    size: int = 0,  # noqa: ARG001 - the signature of a reader
    url: str = "",
    params: Any = None,  # noqa: ARG001 - the signature of a reader
) -> Iterator[Any]:
    """JSON lines: each entry is the value in a line. Raises BadRow."""
    for number, line in enumerate(utf8_lines(fd), 1):
        if line.isspace():
            continue
        try:
            value = json.loads(line)
        except ValueError as error:
            raise BadRow(f"{url or 'a file'}, line {number}: not valid JSON: {error}") from None
        yield value


def file_reader(
    fd: BinaryIO,
    size: int = 0,  # noqa: ARG001 - the signature of a reader
    url: str = "",
    params: Any = None,  # noqa: ARG001 - the signature of a reader
) -> Iterator[tuple[str, bytes]]:
    """Whole files, such as images: the only entry is the name of the file and its content."""
    yield url, fd.read()


def parquet_reader(
    fd: BinaryIO,
    size: int = 0,  # noqa: ARG001 - the signature of a reader
    url: str = "",  # noqa: ARG001 - the signature of a reader
    params: Any = None,  # noqa: ARG001 - the signature of a reader
    *,
    columns: Sequence[str] | None = None,
    batch_rows: int = BATCH_ROWS,
) -> Iterator[pa.RecordBatch]:
    """Parquet files: each entry is a `pyarrow.RecordBatch` of at most `batch_rows` rows.

    `columns` names those to read. pyarrow must be installed on the nodes.
    """
    from pyarrow import parquet

    names = None if columns is None else list(columns)
    yield from parquet.ParquetFile(fd).iter_batches(batch_rows, columns=names)


@reads(ReaderKind.TABLES)
def arrow_reader(
    fd: BinaryIO,
    size: int = 0,  # noqa: ARG001 - the signature of a reader
    url: str = "",  # noqa: ARG001 - the signature of a reader
    params: Any = None,  # noqa: ARG001 - the signature of a reader
) -> Iterator[pa.RecordBatch]:
    """Arrow files and streams (Feather too): each entry is a `pyarrow.RecordBatch` in them.

    It also reads results of other jobs, if these have yielded `Columns`.
    """
    from pyarrow import ipc

    head, fd = peek(fd)
    if detect(head) in (RECORD_STREAM, TABLE_STREAM):
        for columns in read_tables(fd, trusted=True):
            yield from columns.table.to_batches()
    elif head.startswith(ARROW_FILE):
        file = ipc.open_file(fd)
        yield from map(file.get_batch, range(file.num_record_batches))
    else:
        yield from ipc.open_stream(fd)
