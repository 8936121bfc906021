"""Parses and caches Parquet footers, and edits them so that decimals are read as integers.

A footer is a Thrift struct in the compact protocol. Only its schema is decoded here.
"""

import io
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from functools import lru_cache
from typing import Any, BinaryIO

import pyarrow as pa
from pyarrow import parquet

from peerdisco.dataflow.columns.nesting import PARQUET_LIMIT
from peerdisco.spec.inputs.splits import MAGIC, TRAILER_BYTES, footer_size
from peerdisco_common.range_file import reading_at

FOOTERS_MAX, FOOTER_BYTES_MAX = 8, 2 << 20
"""How many parsed footers a process remembers, of up to which stored size."""

_STOP, _TRUE, _FALSE, _BYTE, _I16, _I32, _I64, _DOUBLE, _BINARY, _STRUCT = (*range(9), 12)
"""The types of Thrift that a schema has."""
_LONG_LIST = 15
_SCHEMA, _CHILDREN = 2, 5
"""The numbers of the fields `FileMetaData.schema` and `SchemaElement.num_children`."""
_PAGE_SIZE, _DICTIONARY_HEADER = 2, 7
"""The numbers of two fields of a `PageHeader`."""
_ANNOTATIONS = (6, 7, 8, 10)
"""The fields of a `SchemaElement` that make a decimal of an integer."""


class SchemaTooDeep(pa.ArrowInvalid):  # type: ignore[misc]  # pyarrow has no types
    """Arrow refuses to read a Parquet file, because a column is nested too deeply."""


@contextmanager
def refusing_deep_schema() -> Iterator[None]:
    """Raise SchemaTooDeep instead of Arrow's OSError, which would be retried as an outage."""
    try:
        yield
    except OSError as error:
        if "schema too deeply nested" not in str(error):
            raise
        raise SchemaTooDeep(
            f"a column is nested too deeply for Arrow. {PARQUET_LIMIT}. Write the file again with "
            "that column as a string"
        ) from None


def is_local(fd: BinaryIO) -> bool:
    """Return True if a file object reads directly from the local file system."""
    return isinstance(getattr(fd, "raw", fd), io.FileIO)


def footer_of(fd: BinaryIO) -> bytes:
    """Read a local Parquet file's footer. Return empty bytes if it is remote, missing or large."""
    if not is_local(fd):
        return b""
    size = fd.seek(0, io.SEEK_END)
    read_at = reading_at(fd)
    length = footer_size(read_at, size)
    is_wanted = 0 < length <= FOOTER_BYTES_MAX
    return read_at(size - length, length - TRAILER_BYTES) if is_wanted else b""


@lru_cache(FOOTERS_MAX)
def parse_footer(footer: bytes) -> Any:
    """Parse a Parquet footer into metadata. The result is cached, since each split needs it.

    Parsing takes about 20 ms per MB.
    """
    trailer = len(footer).to_bytes(4, "little") + MAGIC
    return parquet.read_metadata(pa.BufferReader(MAGIC + footer + trailer))


def metadata_of(fd: BinaryIO) -> Any:
    """Return the metadata of a Parquet file. Raises ArrowInvalid."""
    with refusing_deep_schema():
        return parse_footer(footer) if (footer := footer_of(fd)) else parquet.read_metadata(fd)


def without_annotations(footer: bytes, columns: Collection[int]) -> bytes:
    """Return a copy of a footer in which the given columns have only their physical types.

    Arrow must have validated the footer before. Raises ValueError for an unsupported Thrift type.
    """
    cursor = _Cursor(footer)
    for number, kind in cursor.fields():
        if number == _SCHEMA:
            break
        cursor.skip(kind)
    count, _ = cursor.list_head()
    pieces = [footer[: cursor.at]]
    column = 0
    for place in range(count):
        fields = [(number, kind, cursor.skip(kind)) for number, kind in cursor.fields()]
        if place and not any(number == _CHILDREN and value != b"\0" for number, _, value in fields):
            if column in columns:
                fields = [field for field in fields if field[0] not in _ANNOTATIONS]
            column += 1
        # A field's number is written as a difference or, after a type alone, doubled.
        pieces += (bytes([kind, 2 * number]) + value for number, kind, value in fields)
        pieces.append(bytes([_STOP]))
    return b"".join([*pieces, footer[cursor.at :]])


def parse_dictionary_header(header: bytes) -> tuple[int, int]:
    """Return the decompressed size and the number of values of a dictionary page.

    Raises ValueError or IndexError if the bytes do not start with the header of such a page.
    """
    cursor = _Cursor(header)
    size = 0
    for number, kind in cursor.fields():
        if number == _PAGE_SIZE:
            size = cursor.integer()
        elif number == _DICTIONARY_HEADER and next(cursor.fields(), None) == (1, _I32):
            return size, cursor.integer()
        else:
            cursor.skip(kind)
    raise ValueError("the page is not a dictionary")


class _Cursor:
    """A read position in data that is encoded in Thrift's compact protocol."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.at = 0

    def fields(self) -> Iterator[tuple[int, int]]:
        """Yield the number and the type of each field of a struct; the caller skips its value."""
        number = 0
        while (head := self._byte()) != _STOP:
            number = number + (head >> 4) if head >> 4 else self._varint() // 2
            yield number, head & 15

    def integer(self) -> int:
        """Read an integer that is not negative."""
        return self._varint() // 2

    def list_head(self) -> tuple[int, int]:
        """Read a list header, and return the list's length and element type."""
        count, kind = divmod(self._byte(), 16)
        return self._varint() if count == _LONG_LIST else count, kind

    def skip(self, kind: int) -> bytes:
        """Advance past a field's value, and return the bytes of that value."""
        start = self.at
        if kind in (_I16, _I32, _I64):
            self._varint()
        elif kind in (_BYTE, _DOUBLE, _BINARY):
            size = self._varint() if kind == _BINARY else 8 if kind == _DOUBLE else 1
            self.at += size
        elif kind == _STRUCT:
            for _, inner in self.fields():
                self.skip(inner)
        elif kind not in (_TRUE, _FALSE):
            raise ValueError(
                f"the Parquet schema contains a value of the unexpected Thrift type {kind}"
            )
        return self._data[start : self.at]

    def _byte(self) -> int:
        self.at += 1
        return self._data[self.at - 1]

    def _varint(self) -> int:
        value = shift = 0
        while (byte := self._byte()) >> 7:
            value |= (byte & 127) << shift
            shift += 7
        return value | byte << shift
