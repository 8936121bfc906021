"""Reading records: what clients, map readers and reduce functions iterate over.

Order between inputs means nothing. See `ordering.py` for sorted input.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import TYPE_CHECKING, Any, BinaryIO

from peerdisco.dataflow.batches import read_batches, read_tables
from peerdisco.dataflow.disco_stream import VERSION, read_disco
from peerdisco.dataflow.reader_kinds import ReaderKind, reads
from peerdisco.dataflow.record_stream import MAGIC, TABLES_MAGIC
from peerdisco.dataflow.runs import expand
from peerdisco.dataflow.texts import decoding, lines
from peerdisco.dataflow.texts.streams import buffered

if TYPE_CHECKING:
    from peerdisco.dataflow.columns.columns import Columns

DISCO = bytes((VERSION,))


def read_records(
    file: BinaryIO, *, trusted: bool = False, placeholders: bool = False
) -> Iterator[Any]:
    """The records of a file, in its order; what kind of file it is shows at its beginning.

    A record stream, as jobs write it, has (key, value) pairs; a compressed text has its lines, as
    text with their ends; a stream of Disco's whatever was put into it.

    Without `trusted` only what holds data is rebuilt, so that reading a result never runs code that
    came with it. Raises CorruptRecords, also at the end of a file that was cut short, and
    UnsafeRecord, unless portraits are to stand for other objects.
    """
    head = file.read(len(MAGIC))
    if head.startswith(DISCO):  # as no other file of records
        return read_disco(file, trusted=trusted, placeholders=placeholders, head=head)
    if lines.MAGIC.startswith(head) and head:
        return decoding.lines(buffered(lines.LinesStream(file, head)), stored=True)
    batches = read_batches(file, trusted=trusted, placeholders=placeholders, head=head)
    return chain.from_iterable(map(expand, batches))


@reads(ReaderKind.STORED)
def chain_reader(
    fd: BinaryIO,
    size: int = 0,  # noqa: ARG001 - a map_reader has these arguments
    url: str = "",  # noqa: ARG001 - likewise
    params: Any = None,  # noqa: ARG001 - likewise
) -> Iterator[Any]:
    """A `map_reader` for results of other jobs and for chunks: each entry is a record."""
    return read_records(fd, trusted=True)


def result_tables(file: BinaryIO, size: int, url: str) -> Iterator[Columns | None]:
    """A reader for results: yields their tables, or a single None if they consist of pairs."""
    del size, url
    head = file.read(len(TABLES_MAGIC))
    return read_tables(file, trusted=False, head=head) if head == TABLES_MAGIC else iter([None])
