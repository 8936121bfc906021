"""Readers for results and chunks, as clients and map functions use them.

`formats.py` knows the formats; `ordering.py` sorts and groups records for a reduce.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, BinaryIO

from peerdisco.dataflow.batches import read_tables
from peerdisco.dataflow.formats import TABLE_STREAM, ReadOptions, detect_chunk, identify
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataflow.texts.streams import HEAD_BYTES, prepend_bytes

if TYPE_CHECKING:
    from peerdisco.dataflow.columns.columns import Columns


def read_records(
    file: BinaryIO, *, trusted: bool = False, placeholders: bool = False
) -> Iterator[Any]:
    """Iterate over the records of a job result or a chunk, detecting the format automatically.

    A job's result has (key, value) pairs, a text chunk has lines as `str` with their newlines, and
    a stream in Disco's format has whatever was written to it.

    Without `trusted` only plain data is unpickled, so reading a result never runs code that came
    with it. Other objects raise UnsafeRecord, or with `placeholders` are replaced by descriptions.
    Raises CorruptRecords, also at the end of a truncated file.
    """
    return records_in(file, ReadOptions(trusted=trusted, placeholders=placeholders))


def records_in(file: BinaryIO, options: ReadOptions) -> Iterator[Any]:
    """Like `read_records`, with a `ReadOptions`."""
    head = file.read(HEAD_BYTES)
    # The caller's file may claim to be seekable and not be, as a GzipFile over a socket does.
    return detect_chunk(head).records(prepend_bytes(head, file), options)


@reads(ReaderKind.STORED)
def chain_reader(
    fd: BinaryIO,
    size: int = 0,  # noqa: ARG001 - the signature of a reader
    url: str = "",  # noqa: ARG001 - the signature of a reader
    params: Any = None,  # noqa: ARG001 - the signature of a reader
) -> Iterator[Any]:
    """Yield the records of another job's results or of a chunk. Use it as a `map_reader`."""
    return read_records(fd, trusted=True)


def result_tables(file: BinaryIO, size: int, url: str) -> Iterator[Columns | None]:
    """Iterate over the tables in a job result, or yield a single None if it consists of pairs."""
    del size, url
    form, file = identify(file)
    return read_tables(file, trusted=False) if form is TABLE_STREAM else iter([None])
