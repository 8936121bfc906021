"""Presents anything that can be read in byte ranges as a seekable file."""

import errno
import io
from collections.abc import Callable
from typing import IO, TYPE_CHECKING

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

type ReadAt = Callable[[int, int], bytes]
"""Takes an offset and a size; returns fewer bytes only at the end of the file."""


class NegativePosition(OSError, ValueError):
    """A seek went before the start of the file.

    Real files raise OSError for this and BytesIO raises ValueError, so readers may expect either.
    """


class RangeFile(io.RawIOBase):
    """A read-only file. A subclass provides `size` and `read_at`."""

    size: int
    position = 0
    stops_at_start = False
    """Whether a seek to a negative position goes to 0, as in BytesIO, instead of raising."""

    def read_at(self, offset: int, size: int) -> bytes | memoryview:
        """Read up to `size` bytes at an offset; the result is empty only at or after the end."""
        raise NotImplementedError

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def tell(self) -> int:
        return self.position

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        position = offset + (self.size if whence == io.SEEK_END else (0, self.position)[whence])
        if position < 0 and not self.stops_at_start:
            raise NegativePosition(errno.EINVAL, f"cannot seek to position {position}")
        self.position = max(0, position)
        return self.position

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        view = memoryview(buffer).cast("B")
        data = self.read_at(self.position, len(view))
        view[: len(data)] = data
        self.position += len(data)
        return len(data)


def reading_at(file: IO[bytes]) -> ReadAt:
    """Return a function that reads a given number of bytes at an offset of a seekable file."""

    def read_at(offset: int, size: int) -> bytes:
        file.seek(offset)
        return file.read(size)

    return read_at
