"""Adapters for byte streams: blocks as a file, peeking at a file, and a file as blocks of lines."""

from __future__ import annotations

import io
from collections.abc import Iterator
from typing import TYPE_CHECKING, BinaryIO, cast

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

READ_BYTES = 1 << 18
HEAD_BYTES = 512
"""This many bytes at the start of a file identify its format."""


class BlockStream(io.RawIOBase):
    """Non-empty blocks of bytes as one sequential file.

    Attributes:
        beginning: For a later chunk of a CSV file, the start of that file (`lines.LinesWriter`).
    """

    def __init__(self, blocks: Iterator[bytes]) -> None:
        self._blocks = blocks
        self._block = memoryview(b"")
        self.position = 0
        self.beginning = b""

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        view = memoryview(buffer).cast("B")
        if not self._block:
            self._block = memoryview(next(self._blocks, b""))
        part = self._block[: len(view)]
        view[: len(part)] = part
        self._block = self._block[len(part) :]
        self.position += len(part)
        return len(part)

    def tell(self) -> int:
        return self.position


def beginning_of(file: BinaryIO) -> bytes:
    """For a later chunk of a CSV file, the start of that file; otherwise empty."""
    beginning: bytes = getattr(getattr(file, "raw", None), "beginning", b"")
    return beginning


def joined(blocks: Iterator[bytes]) -> BinaryIO:
    """Blocks of bytes, none of them empty, as one buffered file."""
    return buffered(BlockStream(blocks))


def buffered(file: io.RawIOBase) -> BinaryIO:
    """Add a read buffer to a raw file."""
    return cast("BinaryIO", io.BufferedReader(file, READ_BYTES))


def peek(file: BinaryIO, size: int = HEAD_BYTES) -> tuple[bytes, BinaryIO]:
    """The next bytes of a file, and a file to use in its place that still starts with them."""
    head = file.read(size)
    return head, rewound(head, file)


def rewound(head: bytes, file: BinaryIO) -> BinaryIO:
    """Undo the reading of `head`: by seeking if possible, else with a wrapper."""
    if getattr(file, "seekable", bool)() and file.tell() == len(head):
        file.seek(0)
        return file
    return prefixed(head, file)


def prefixed(head: bytes, file: BinaryIO) -> BinaryIO:
    """A stream of `head` and then the rest of a file. Closing it leaves the file open."""
    return buffered(_Prefixed(head, file))


def measured(file: BinaryIO) -> int:
    """The size of a stream, found by reading it to its end."""
    return sum(map(len, iter(lambda: file.read(READ_BYTES), b"")))


class _Prefixed(io.RawIOBase):
    def __init__(self, head: bytes, file: BinaryIO) -> None:
        self._head = head
        self._file = file
        self._position = 0

    @property
    def beginning(self) -> bytes:
        return beginning_of(self._file)

    def readable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._position

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        view = memoryview(buffer).cast("B")
        data = self._head[: len(view)] or self._file.read(len(view)) or b""
        self._head = self._head[len(data) :]
        view[: len(data)] = data
        self._position += len(data)
        return len(data)


class LongLine(ValueError):
    """A line exceeds the limit; it starts at `offset` in the text."""

    def __init__(self, offset: int) -> None:
        super().__init__(offset)
        self.offset = offset


def blocks_of_lines(file: BinaryIO, limit: int, size: int) -> Iterator[bytes]:
    """Blocks of whole lines, of about `size` bytes unless a line is longer.

    These become the frames of a chunk, on clients and nodes alike, so the same text gives the same
    blob. Raises LongLine for a line of more than `limit` bytes, before reading all of it.
    """
    parts: list[bytes] = []
    held = offset = 0
    while block := file.read(size):
        end = block.rfind(b"\n") + 1
        parts.append(block[:end] or block)
        held += len(parts[-1])
        if not end:
            if held > limit:
                raise LongLine(offset)
            continue
        lines = b"".join(parts)
        _check(lines, limit, offset)
        yield lines
        offset += len(lines)
        parts, held = [block[end:]], len(block) - end
    if held:
        lines = b"".join(parts)
        _check(lines, limit, offset)
        yield lines


def _check(lines: bytes, limit: int, offset: int) -> None:
    if len(lines) <= limit:
        return
    for line in io.BytesIO(lines):
        if len(line) > limit:
            raise LongLine(offset)
        offset += len(line)
