"""Readers and streams, whose lines are bytes, as Disco's are under Python 3."""

from __future__ import annotations

import io
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, BinaryIO

from peerdisco.dataflow.errors import CorruptRecords
from peerdisco.dataflow.formats import PLAIN, ReadOptions, detect
from peerdisco.dataflow.texts.streams import HEAD_BYTES, peek, rewound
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
from peerdisco.worker.streams import chained

LENGTH_DIGITS_MAX = 10
_LENGTH = re.compile(rb"(0|[1-9][0-9]{0,9}) ")


def chain_reader(
    stream: BinaryIO,
    size: int | None = None,
    url: str = "",
    params: Any = None,
    *,
    ignore_corrupt: bool = False,
) -> Iterator[Any]:
    """The records of a result, a chunk or a file of netstrings; the lines of any other file.

    Raises DataError where a file is damaged, unless `ignore_corrupt` skips the rest of it.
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
    """What `chain_reader` yields; `trusted` as for `peerdisco.result_iterator`."""
    if isinstance(stream, io.TextIOBase):  # that of a `raw://` URL
        return iter(stream)
    head, file = peek(stream)
    if _starts_with_netstrings(head):
        return old_netstr_reader(file, None, url)
    form = detect(head)
    options = ReadOptions(trusted=trusted, raw=True)
    return (form if form.is_chunk else PLAIN).records(file, options)


def _starts_with_netstrings(head: bytes) -> bool:
    """Whether a file starts with a record of `plain_output_stream`, as far as its head shows.

    This is no row of `dataflow.formats`: the format has no magic, and to native jobs it is text.
    """
    key = _LENGTH.match(head)
    if key is None:
        return False
    end = key.end() + int(key[1])
    value = _LENGTH.match(head, end + 1)
    if head[end : end + 1] != b" " or value is None:
        return False
    end = value.end() + int(value[1])
    return head[end : end + 1] == b"\n" or end >= len(head) == HEAD_BYTES


def gzip_line_reader(stream: BinaryIO, size: int, url: str, params: Any) -> Iterator[bytes]:
    """The lines of a gzip file, as far as it is not damaged; the damage becomes an event."""
    file = gzip_reader(stream, size, url, params)[0]
    try:
        yield from file
    except (EOFError, OSError, ValueError) as error:
        print(f"{url} is damaged; the rest of it is skipped: {error}")


def string_input_stream(string: str | bytes, size: int, url: str, params: Any) -> Any:
    """A text or bytes as a file."""
    del size, params
    file = io.StringIO(string) if isinstance(string, str) else io.BytesIO(string)
    return file, len(string), url


def old_netstr_reader(
    stream: BinaryIO, size: int | None, url: str, head: bytes = b""
) -> Iterator[tuple[str, str]]:
    """The keys and values that `plain_output_stream` wrote; `head` was read already.

    Raises DataError where a file is damaged.
    """
    del size
    file = rewound(head, stream) if head else stream
    while first := file.read(1):
        yield _text(file, url, first), _text(file, url)


def _text(file: BinaryIO, url: str, digits: bytes = b"") -> str:
    """A length-prefixed string, followed by one separator byte."""
    while (byte := file.read(1)).isdigit() and len(digits) < LENGTH_DIGITS_MAX:
        digits += byte
    if byte == b" " and digits.isdigit():
        data = file.read(int(digits) + 1)
        if len(data) > int(digits):
            return data[:-1].decode(errors="surrogateescape")
    raise DataError("the file is damaged or truncated", url)


class InputStream:
    """A class for what own input streams return: it is iterated over, or has `read`."""


class OutputStream:
    """A class for what own output streams return: it has `add(key, value)` and `close()`."""


class StreamCombiner:
    """What a chain of streams makes of a file: its entries, or an output that has `add`.

    Args:
        url: Names the file. With `task_output_stream` in the chain, it is a new local one.
        streams: The chain.
        params: Handed to streams that take four arguments.
        fd: The file, if it is open already.
        size: Its size.

    Attributes:
        fds: The file, and what the chain has made of it.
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
            fd = _created(url) if task_output_stream in streams else open_input(url)
        size = getattr(fd, "size", 0) if size is None else size
        self.fds = [fd, chained(streams, fd, size, url, params)]

    def __iter__(self) -> Iterator[Any]:
        return iter(self.fds[-1])

    def add(self, key: Any, value: Any) -> None:
        """Write a key and a value."""
        self.fds[-1].add(key, value)

    def close(self) -> None:
        """Write what is left, and close the file."""
        for file in reversed(self.fds):
            if hasattr(file, "close"):
                file.close()


def _created(path: str) -> BinaryIO:
    return open(path, "wb")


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
