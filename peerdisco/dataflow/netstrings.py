"""Reads Disco's oldest record format, `<length> <key> <length> <value>` and a newline.

`plain_output_stream` writes it. It has no magic number and may be a text by chance, so it is
recognised only by readers that expect records.
"""

import re
from collections.abc import Iterator
from typing import BinaryIO

from peerdisco.dataflow.errors import CorruptRecords
from peerdisco.dataflow.texts.streams import HEAD_BYTES, READ_BYTES

LENGTH_DIGITS_MAX = 10
_LENGTH = re.compile(rb"(0|[1-9][0-9]{0,9}) ")


def is_netstrings(head: bytes) -> bool:
    """Return True if a file's first HEAD_BYTES bytes look like the start of a netstring record."""
    key = _LENGTH.match(head)
    if key is None:
        return False
    end = key.end() + int(key[1])
    value = _LENGTH.match(head, end + 1)
    if head[end : end + 1] != b" " or value is None:
        return False
    end = value.end() + int(value[1])
    return head[end : end + 1] == b"\n" or end >= len(head) == HEAD_BYTES


def read_netstrings(file: BinaryIO) -> Iterator[tuple[str, str]]:
    """Yield the (key, value) pairs in a file of netstrings. Raises CorruptRecords."""
    while first := file.read(1):
        yield _string(file, first), _string(file)


def _string(file: BinaryIO, digits: bytes = b"") -> str:
    """Read a length-prefixed string and the separator byte that follows it."""
    while (byte := file.read(1)).isdigit() and len(digits) < LENGTH_DIGITS_MAX:
        digits += byte
    if byte == b" " and digits.isdigit():
        data = bytearray()
        size = int(digits) + 1
        # Read in blocks, so that a damaged length cannot cause a huge allocation.
        while len(data) < size and (block := file.read(min(size - len(data), READ_BYTES))):
            data += block
        if len(data) == size:
            return data[:-1].decode(errors="surrogateescape")
    raise CorruptRecords("the file of netstrings is damaged or truncated")
