"""The footers of Parquet files: parsed once, and edited so that decimals are read as integers.

A footer is a struct of Thrift in its compact protocol. Only its schema is decoded here.
Next: `compact.py`.
"""

from __future__ import annotations

import io
from collections.abc import Collection, Iterator
from functools import lru_cache
from importlib import import_module
from typing import Any, BinaryIO

from peerdisco.spec.splits import MAGIC, TRAILER_BYTES, footer_size
from peerdisco_common.range_file import reading_at

pa: Any = import_module("pyarrow")
parquet: Any = import_module("pyarrow.parquet")

FOOTERS_MAX, FOOTER_BYTES_MAX = 8, 2 << 20
"""How many parsed footers a process remembers, of up to which stored size."""

_STOP, _TRUE, _FALSE, _BYTE, _I16, _I32, _I64, _DOUBLE, _BINARY, _STRUCT = (*range(9), 12)
"""The types of Thrift that a schema has."""
_LONG_LIST = 15
_SCHEMA, _CHILDREN = 2, 5
"""The numbers of the fields `FileMetaData.schema` and `SchemaElement.num_children`."""
_ANNOTATIONS = (6, 7, 8, 10)
"""The fields of a `SchemaElement` that make a decimal of an integer."""


def is_local(fd: BinaryIO) -> bool:
    """Whether a file is one of this machine."""
    return isinstance(getattr(fd, "raw", fd), io.FileIO)


def footer_of(fd: BinaryIO) -> bytes:
    """The footer of a local file, without its trailer; empty if it has none, or a large one."""
    if not is_local(fd):
        return b""
    size, read_at = fd.seek(0, io.SEEK_END), reading_at(fd)
    length = footer_size(read_at, size)
    is_wanted = 0 < length <= FOOTER_BYTES_MAX
    return read_at(size - length, length - TRAILER_BYTES) if is_wanted else b""


@lru_cache(FOOTERS_MAX)
def parsed(footer: bytes) -> Any:
    """A footer's metadata. Each split of a file needs it, and parsing takes 20 ms for each MB."""
    trailer = len(footer).to_bytes(4, "little") + MAGIC
    return parquet.read_metadata(pa.BufferReader(MAGIC + footer + trailer))


def metadata_of(fd: BinaryIO) -> Any:
    """The metadata of a file. Raises ArrowInvalid."""
    return parsed(footer) if (footer := footer_of(fd)) else parquet.read_metadata(fd)


def without_annotations(footer: bytes, columns: Collection[int]) -> bytes:
    """A footer in which the columns with these numbers have only their physical types.

    Arrow must have parsed it before. Raises ValueError if it has a type of Thrift unknown here.
    """
    cursor = _Cursor(footer)
    for number, kind in cursor.fields():
        if number == _SCHEMA:
            break
        cursor.skip(kind)
    count, _ = cursor.list_head()
    pieces, column = [footer[: cursor.at]], 0
    for place in range(count):
        fields = [(number, kind, cursor.skip(kind)) for number, kind in cursor.fields()]
        if place and not any(number == _CHILDREN and value != b"\0" for number, _, value in fields):
            if column in columns:
                fields = [one for one in fields if one[0] not in _ANNOTATIONS]
            column += 1
        # A field's number is written as a difference or, after a type alone, doubled.
        pieces += (bytes([kind, 2 * number]) + value for number, kind, value in fields)
        pieces.append(bytes([_STOP]))
    return b"".join([*pieces, footer[cursor.at :]])


class _Cursor:
    """A place in the bytes of Thrift."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.at = 0

    def fields(self) -> Iterator[tuple[int, int]]:
        """Yield the number and the type of each field of a struct; the caller skips its value."""
        number = 0
        while (head := self._byte()) != _STOP:
            number = number + (head >> 4) if head >> 4 else self._varint() // 2
            yield number, head & 15

    def list_head(self) -> tuple[int, int]:
        """The length of a list, and the type of its elements."""
        count, kind = divmod(self._byte(), 16)
        return self._varint() if count == _LONG_LIST else count, kind

    def skip(self, kind: int) -> bytes:
        """Pass the value of a field, and return its bytes."""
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
            raise ValueError(f"a schema has no value of the type {kind}")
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
