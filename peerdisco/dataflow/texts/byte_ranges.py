"""Presents one byte range of an uncompressed text file as a file of whole lines or CSV rows.

The file is divided into equal parts. Each range begins after a line feed within its own part, and
ends where the next range begins. A range is empty if its part has no suitable line feed. Tasks that
read the same version of a file therefore agree on all cuts without communicating.

In a CSV file, a line feed may be inside a quoted field. The quotes near a cut nearly always reveal
that, but no row depends on this guess. The first range begins with a row, and the reader fails if a
range ends inside quotes. So if all ranges were read without an error, every cut was between rows.
"""

import codecs
import io
import re
from typing import BinaryIO, cast

from peerdisco.dataflow.formats import PLAIN, detect
from peerdisco.dataflow.reader_kinds import Dialect
from peerdisco.dataflow.texts.compression import is_text
from peerdisco.dataflow.texts.csv_parts import Layout
from peerdisco.dataflow.texts.decoding import MARKS, encoding_of
from peerdisco.dataflow.texts.lines import START_BYTES_MAX
from peerdisco.dataflow.texts.streams import HEAD_BYTES
from peerdisco_common.range_file import RangeFile, ReadAt

SEARCH_BYTES = 1 << 20
"""How much is read at a time to find a cut. A longer quoted field may cause a wrong cut."""
BUFFER_BYTES = 4 << 20
"""Each read of this size is one request to an object store."""

_STATELESS_ENCODINGS = re.compile(r"utf-8|ascii|iso8859-\d+|cp125\d")
"""The encodings in which each line can be decoded on its own, and line feeds are as in ASCII."""
_CLEAR_QUOTE = rb'"(?:(?<=[^,\r\n"]")(?=[,\r\n])|(?<=[,\n]")(?=[^,\r\n"])(?P<opens>))'
"""A quote between text and a delimiter, which either closes or opens a field."""
_REST_OF_ROW = rb'(?:(?<=[,\r ])(?:"[^"]*+")++|[^\n])*+\n'
_RANGE_NAME = re.compile(r"bytes \d+ to \d+ of ")


def can_split(start: bytes, name: str, encoding: str | None, rows: Dialect | None) -> bool:
    """Return True if a file can be read in ranges, given at least its first `START_BYTES_MAX`.

    `rows` is the dialect of a CSV file, and None for a file of independent lines.
    """
    declared = encoding_of(b"", encoding)
    # Only the first range would see a byte order mark that overrides the declared encoding.
    if not _STATELESS_ENCODINGS.fullmatch(declared) or encoding_of(start, encoding) != declared:
        return False
    if detect(start[:HEAD_BYTES], name) is not PLAIN:
        return False
    beginning = _whole_lines(start[:START_BYTES_MAX]).removeprefix(codecs.BOM_UTF8)
    return rows is None or Layout(beginning, rows).header_end > 0


def open_range(
    read_at: ReadAt, size: int, name: str, split: tuple[int, int], rows: Dialect | None
) -> tuple[BinaryIO, str]:
    """Open a range of a file, given its index and the number of ranges.

    Also return the name for messages, in which line numbers count from the range's first byte.
    """
    number, count = split
    header_bytes = min(size, START_BYTES_MAX) if rows else 0
    delimiter = (rows.delimiter or ",").encode() if rows and rows.quoting else b""

    def find_cut(part: int) -> int | None:
        start, stop = (header_bytes + (size - header_bytes) * n // count for n in (part, part + 1))
        return _find_cut(read_at, start, stop, delimiter)

    start = find_cut(number) if number else 0
    if start is None:
        return io.BytesIO(), name
    stop = next(filter(None, map(find_cut, range(number + 1, count))), size)
    raw = _Range(read_at, start, stop)
    if start:
        raw.beginning = _whole_lines(read_at(0, header_bytes))
        name = f"bytes {start + 1} to {stop} of {name}"
    return cast("BinaryIO", io.BufferedReader(raw, BUFFER_BYTES)), name


def without_range(name: str) -> str:
    """Return the name of a file, given the name of the file or of one of its ranges."""
    prefix = _RANGE_NAME.match(name)
    return name[prefix.end() :] if prefix else name


def _whole_lines(data: bytes) -> bytes:
    return data[: data.rfind(b"\n") + 1]


def _find_cut(read_at: ReadAt, start: int, stop: int, delimiter: bytes) -> int | None:
    """Return the offset after a line feed between `start` and `stop`, or None if none suits."""
    for offset in range(start, stop, SEARCH_BYTES):
        if end := _find_row_end(read_at(offset, SEARCH_BYTES), delimiter):
            head = read_at(offset + end, HEAD_BYTES)
            # Readers would mistake some first bytes for a byte order mark or for another format.
            is_plain = is_text(head) and detect(head) is PLAIN and not head.startswith(tuple(MARKS))
            return offset + end if head and is_plain and offset + end <= stop else None
    return None


def _find_row_end(data: bytes, delimiter: bytes) -> int:
    """Return the offset after a line feed that is probably outside quotes, or else 0.

    The delimiter is empty if the file has no quoted fields.
    """
    escaped = re.escape(delimiter)
    quote = re.search(_CLEAR_QUOTE.replace(b",", escaped), data) if delimiter else None
    if quote is None:
        return data.find(b"\n") + 1
    outside = quote.end() if quote["opens"] is None else quote.start()
    if data[outside - 1] == ord("\n"):
        return outside
    rest = re.compile(_REST_OF_ROW.replace(b",", escaped)).match(data, outside)
    return rest.end() if rest else 0


class _Range(RangeFile):
    """A part of a file. `beginning` has the header of a CSV file; see `streams.beginning_of`."""

    def __init__(self, read_at: ReadAt, start: int, stop: int) -> None:
        self._read_at = read_at
        self._start = start
        self.size = stop - start
        self.beginning = b""

    def read_at(self, offset: int, size: int) -> bytes:
        return self._read_at(self._start + offset, max(0, min(size, self.size - offset)))
