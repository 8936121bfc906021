"""Adapters for byte streams: blocks as a file, peeking at a file, and a file as blocks of lines."""

import io
from collections.abc import Iterator
from typing import TYPE_CHECKING, BinaryIO, cast

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

READ_BYTES = 1 << 18
HEAD_BYTES = 512
"""This many bytes at the start of a file identify its format."""


class BlockStream(io.RawIOBase):
    """Presents an iterator of non-empty byte blocks as a sequential binary file.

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
    """Return the start of the original CSV file that is stored with a chunk.

    Only the chunks after the first store it. For any other file, the result is empty.
    """
    beginning: bytes = getattr(getattr(file, "raw", None), "beginning", b"")
    return beginning


def join_blocks(blocks: Iterator[bytes]) -> BinaryIO:
    """Wrap an iterator of non-empty byte blocks as a buffered binary file."""
    return buffered(BlockStream(blocks))


def buffered(file: io.RawIOBase) -> BinaryIO:
    """Add a read buffer to a raw file."""
    return cast("BinaryIO", io.BufferedReader(file, READ_BYTES))


def peek(file: BinaryIO, size: int = HEAD_BYTES) -> tuple[bytes, BinaryIO]:
    """Read the next bytes of a file. Return them, and a file object that still starts with them."""
    head = file.read(size)
    return head, rewind(head, file)


def rewind(head: bytes, file: BinaryIO) -> BinaryIO:
    """Undo the reading of `head`: by seeking if possible, else with a wrapper."""
    if getattr(file, "seekable", bool)() and file.tell() == len(head):
        file.seek(0)
        return file
    return prepend_bytes(head, file)


def prepend_bytes(head: bytes, file: BinaryIO) -> BinaryIO:
    """Return a stream of `head` followed by the rest of a file. Closing it leaves the file open."""
    return buffered(_Prefixed(head, file))


def measure_size(file: BinaryIO) -> int:
    """Read a stream to its end, and return the number of bytes read."""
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
    """Yield blocks of whole lines, each of about `size` bytes unless a single line is longer.

    These become the frames of a chunk, on clients and nodes alike, so the same text gives the same
    blob. Raises LongLine for a line of more than `limit` bytes, before reading all of it.
    """
    parts: list[bytes] = []
    pending_bytes = offset = 0
    while block := file.read(size):
        end = block.rfind(b"\n") + 1
        parts.append(block[:end] or block)
        pending_bytes += len(parts[-1])
        if not end:
            if pending_bytes > limit:
                raise LongLine(offset)
            continue
        lines = b"".join(parts)
        _check(lines, limit, offset)
        yield lines
        offset += len(lines)
        parts = [block[end:]]
        pending_bytes = len(block) - end
    if pending_bytes:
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
