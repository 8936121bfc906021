"""Disco's readers and streams. They yield lines as bytes, as Disco does under Python 3."""

import io
from collections.abc import Callable, Iterable, Iterator
from typing import Any, BinaryIO

from peerdisco.dataflow.errors import CorruptRecords
from peerdisco.dataflow.formats import NETSTRINGS, RECORD_STREAM, ReadOptions, identify_content
from peerdisco.dataflow.netstrings import read_netstrings
from peerdisco.dataflow.texts.streams import peek, rewind
from peerdisco.disco.opening import open_input
from peerdisco.errors import CommError, DataError
from peerdisco.functions import (
    default_stream,
    disco_output_stream,
    gzip_reader,
    gzip_stream,
    plain_output_stream,
    re_reader,
    task_input_stream,
    task_output_stream,
)
from peerdisco.functions.streams import PlainStream
from peerdisco.worker.streams import apply_streams


def chain_reader(
    stream: BinaryIO,
    size: int | None = None,
    url: str = "",
    params: Any = None,
    *,
    ignore_corrupt: bool = False,
) -> Iterator[Any]:
    """Yield the records in a job result, chunk or netstring file, or the lines of any other file.

    Corrupt data raises DataError. With `ignore_corrupt=True`, the rest of the file is skipped
    instead.
    """
    del size, params
    try:
        yield from entries(stream, url, trusted=True)
    except CorruptRecords as error:
        if not ignore_corrupt:
            raise DataError(str(error), url) from error
    except CommError:
        raise
    except DataError:
        if not ignore_corrupt:
            raise


def entries(stream: BinaryIO, url: str = "", *, trusted: bool) -> Iterator[Any]:
    """Iterate over a file's records or lines.

    See `peerdisco.result_iterator` for the meaning of `trusted`.
    """
    if isinstance(stream, io.TextIOBase):  # a `raw://` URL is opened as text
        return iter(stream)
    form, file = identify_content(stream, url)
    head, file = peek(file)
    if NETSTRINGS.matches(head):
        return old_netstr_reader(file, None, url)
    # As in Disco, strings that were stored as records stay strings.
    options = ReadOptions(name=url, trusted=trusted, raw=form is not RECORD_STREAM)
    return form.records(file, options)


def gzip_line_reader(stream: BinaryIO, size: int, url: str, params: Any) -> Iterator[bytes]:
    """Yield the lines of a gzip file. If the file is corrupt, print a message and skip the rest."""
    file = gzip_reader(stream, size, url, params)[0]
    try:
        yield from file
    except (EOFError, OSError, ValueError) as error:
        print(f"{url} is damaged; the rest of it is skipped: {error}")


def string_input_stream(string: str | bytes, size: int, url: str, params: Any) -> Any:
    """Wrap a string or bytes in a file object, and return `(file, length, url)`."""
    del size, params
    file = io.StringIO(string) if isinstance(string, str) else io.BytesIO(string)
    return file, len(string), url


def old_netstr_reader(
    stream: BinaryIO, size: int | None, url: str, head: bytes = b""
) -> Iterator[tuple[str, str]]:
    """Yield the key-value pairs from a file that `plain_output_stream` wrote.

    `head` contains any bytes that were already read from the stream. Corrupt data raises DataError.
    """
    del size
    file = rewind(head, stream) if head else stream
    try:
        yield from read_netstrings(file)
    except CorruptRecords as error:
        raise DataError(str(error), url) from error


class InputStream:
    """The base class for custom input streams, which are iterable or have a `read` method."""


class OutputStream:
    """The base class for custom output streams, which have `add` and `close` methods."""


class StreamCombiner:
    """Applies a chain of streams to a file, to iterate over its entries or to `add` records.

    Args:
        url: The file's URL; with `task_output_stream` in the chain, the path of a new local file.
        streams: The stream functions, applied in order.
        params: Handed to streams that take four arguments.
        fd: The file, if it is open already.

    Attributes:
        fds: The file, and the object that the last stream returned.
    """

    def __init__(
        self,
        url: str,
        streams: Iterable[Callable[..., Any]],
        params: Any = None,
        fd: Any = None,
        size: int | None = None,
    ) -> None:
        streams = tuple(streams)
        if fd is None:
            fd = open(url, "wb") if task_output_stream in streams else open_input(url)  # noqa: SIM115
        size = getattr(fd, "size", 0) if size is None else size
        self.fds = [fd, apply_streams(streams, fd, size, url, params)]

    def __iter__(self) -> Iterator[Any]:
        records: Iterable[Any] = self.fds[-1]
        return iter(records)

    def add(self, key: Any, value: Any) -> None:
        """Write a key-value pair to the last stream in the chain."""
        self.fds[-1].add(key, value)

    def close(self) -> None:
        """Flush any buffered records and close the file."""
        for file in reversed(self.fds):
            if hasattr(file, "close"):
                file.close()


DiscoPlainOut = PlainStream
disco_input_stream = chain_reader
chain_stream = (task_input_stream, chain_reader)
gzip_line_stream = (task_input_stream, gzip_line_reader)

__all__ = [
    "DiscoPlainOut",
    "InputStream",
    "OutputStream",
    "StreamCombiner",
    "chain_reader",
    "chain_stream",
    "default_stream",
    "disco_input_stream",
    "disco_output_stream",
    "gzip_line_reader",
    "gzip_line_stream",
    "gzip_reader",
    "gzip_stream",
    "old_netstr_reader",
    "plain_output_stream",
    "re_reader",
    "string_input_stream",
    "task_input_stream",
    "task_output_stream",
]
