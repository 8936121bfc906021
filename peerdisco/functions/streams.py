"""Streams and readers for `map_input_stream`, `map_reader` and the like.

An input stream gets `(stream, size, url[, params])`, beginning with a binary file, and returns the
next stream, also as `(stream, size, url)`. An output stream gets `(stream, label, url[, params])`
and returns the next one; the last has `add(key, value)` and `close()`. Several of them in a tuple
are a chain.
"""

import io
import re
from codecs import getincrementaldecoder
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Any, BinaryIO

from peerdisco.dataflow.record_stream import Batch, RecordWriter
from peerdisco.dataflow.records import chain_reader
from peerdisco.dataflow.snapshot_records import snapshot
from peerdisco.dataflow.texts.compression import open_gzip
from peerdisco.dataflow.texts.decoding import MARKS, line_decoder, utf8
from peerdisco.dataflow.texts.streams import join_blocks

BATCH_RECORDS = 2048


def task_input_stream(stream: Any, size: int, url: str, params: Any) -> Any:
    """Return the input stream, its size and its URL unchanged.

    This function is the first in every chain of input streams.
    """
    del params
    return stream, size, url


def string_input_stream(text: str | bytes, size: int, url: str, params: Any) -> Any:
    """Wrap a string or bytes in a binary file object, and return `(file, size, url)`."""
    del size, params
    data = text.encode() if isinstance(text, str) else text
    return io.BytesIO(data), len(data), url


disco_input_stream = chain_reader
"""The records of results and chunks."""


def gzip_reader(stream: BinaryIO, size: int, url: str, params: Any) -> Any:
    """Decompress a gzip input stream. An uncompressed stream is returned unchanged."""
    del params
    return open_gzip(stream), size, url


def gzip_line_reader(stream: BinaryIO, size: int, url: str, params: Any) -> Iterator[str]:
    """Yield the lines of a gzip file. If the file is damaged, log an event and skip the rest."""
    file = gzip_reader(stream, size, url, params)[0]
    try:
        yield from map(line_decoder(name=url, warn=print), utf8_lines(file))
    except (EOFError, OSError, ValueError) as error:
        print(f"{url} is damaged; the rest of it is skipped: {error}")


def utf8_lines(file: Iterable[Any]) -> Iterator[Any]:
    """Iterate over a file's lines, converting them to UTF-8 if the file has a byte order mark."""
    lines = iter(file)
    for first in lines:
        whole = chain((first,), lines)
        is_marked = isinstance(first, bytes) and first.startswith(tuple(MARKS))
        return iter(utf8(join_blocks(whole))) if is_marked else whole
    return lines


def re_reader(
    item: str | bytes,
    stream: BinaryIO,
    size: int,
    url: str,
    output_tail: bool = False,
    read_buffer_size: int = 1 << 16,
) -> Iterator[Any]:
    """Yield the groups of each consecutive match of the regular expression `item` in a stream.

    For example, pass `functools.partial(re_reader, "(.*?),(.*?);")` as a `map_reader`. Each match
    must begin where the previous match ended. With `output_tail=True`, unmatched text at the end is
    yielded too.
    """
    del size
    expression: re.Pattern[Any] = re.compile(item)
    decode: Callable[[bytes, bool], Any] = lambda data, _: data  # noqa: E731 - replaced below
    rest: Any = b""
    if isinstance(item, str):
        stream = utf8(stream)
        decode, rest = getincrementaldecoder("utf-8")("backslashreplace").decode, ""
    at_end = False
    while not at_end:
        more = stream.read(read_buffer_size)
        at_end = not more
        rest += decode(more, at_end)
        position = 0
        # A match that reaches the end of the buffer might continue in the next block.
        while (match := expression.match(rest, position)) and (at_end or match.end() < len(rest)):
            if match.end() == position:
                raise ValueError(
                    f"the expression {item!r} matches an empty string, so reading would never end"
                )
            yield match.groups()
            position = match.end()
        rest = rest[position:]
    if rest and output_tail:
        yield [rest]
    elif rest:
        print(f"{url}: no match for the last {len(rest)} characters")


default_stream = (task_input_stream,)
chain_stream = (task_input_stream, chain_reader)
gzip_stream = (task_input_stream, gzip_reader)
gzip_line_stream = (task_input_stream, gzip_line_reader)


def task_output_stream(stream: Any, label: int, url: str, params: Any) -> Any:
    """Return the output stream and its URL unchanged.

    This function is the first in every chain of output streams.
    """
    del label, params
    return stream, url


def disco_output_stream(stream: BinaryIO, label: int, url: str, params: Any) -> RecordStream:
    """Return a writer that stores records in the default output format of jobs."""
    del label, url, params
    return RecordStream(stream)


def plain_output_stream(stream: BinaryIO, label: int, url: str, params: Any) -> PlainStream:
    """Return a writer that stores keys and values as text, each prefixed by its byte length."""
    del label, url, params
    return PlainStream(stream)


class RecordStream:
    """An output stream that writes key-value records in the default format of job results."""

    def __init__(self, stream: BinaryIO) -> None:
        self._writer = RecordWriter(stream)
        self._records: list[tuple[Any, Any]] = []

    def add(self, key: Any, value: Any) -> None:
        self._records.append(snapshot((key, value)))
        if len(self._records) == BATCH_RECORDS:
            self._flush()

    def close(self) -> None:
        self._flush()
        self._writer.close()

    def _flush(self) -> None:
        if self._records:
            keys, values = zip(*self._records, strict=True)
            self._writer.write(Batch(list(keys), list(values), None))
            self._records = []


class PlainStream:
    """An output stream of lines `<length> <key> <length> <value>`."""

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream

    def add(self, key: Any, value: Any) -> None:
        """Write one record. A key or value that is not bytes is converted with `str`."""
        parts = [p if isinstance(p, bytes) else str(p).encode() for p in (key, value)]
        self._stream.write(b" ".join(b"%d %s" % (len(part), part) for part in parts) + b"\n")

    def close(self) -> None:
        """Close the underlying stream."""
        self._stream.close()
