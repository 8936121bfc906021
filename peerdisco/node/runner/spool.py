"""The spool: temporary files for an attempt's inputs, with a limit on their total size."""

import errno
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager

from peerdisco.machine import Disk, FileWriter

PIECE_BYTES = 1 << 20

type Move = Callable[[int, int, FileWriter], AsyncGenerator[int]]
"""Takes an offset, a size and a file, and uses a mover to append that range of an input to the
file. Yields the byte counts as they arrive, and may stop early; see `Movers.copy`."""


class SpoolFull(OSError):
    """Raised when a task attempt's downloaded inputs exceed its disk space limit."""


class Spool:
    """The size-limited temporary directory for the downloaded inputs of one attempt.

    Attributes:
        directory: The directory's path, relative to the data directory.
        is_used: Whether the directory may exist.
    """

    def __init__(self, disk: Disk, directory: str, bytes_max: int) -> None:
        self._disk = disk
        self.directory = directory
        self.is_used = False
        self._bytes_max = bytes_max
        self._bytes = 0

    async def create(self, name: str) -> SpoolFile:
        """Create a file in the attempt's temporary input directory. Raises OSError."""
        self.is_used = True
        path = f"{self.directory}/{name}"
        return SpoolFile(self, path, await self._disk.create(path))

    @asynccontextmanager
    async def creating(self, name: str) -> AsyncIterator[SpoolFile]:
        """Create a temporary input file for the `with` block, and then close it. Raises OSError."""
        file = await self.create(name)
        try:
            yield file
        finally:
            await file.close()

    async def save(self, name: str, data: bytes) -> str:
        """Write these bytes to a new file, and return its path. Raises OSError."""
        self.is_used = True
        self.reserve(len(data))
        path = f"{self.directory}/{name}"
        await self._disk.save(path, data)
        return path

    async def remove(self, path: str, size: int) -> None:
        """Delete a file that is no longer needed. Raises OSError."""
        self._bytes -= size
        if path:
            await self._disk.remove(path)

    def reserve(self, size: int) -> None:
        """Count `size` more bytes towards the attempt's disk limit. Raises SpoolFull above it."""
        self._bytes += size
        if self._bytes > self._bytes_max:
            limit = f"the inputs of one task exceed the spool limit of {self._bytes_max} bytes"
            raise SpoolFull(errno.EFBIG, limit)


class SpoolFile:
    """An open file for a downloaded input. Its writes count towards the attempt's disk limit.

    Attributes:
        path: The file's path, relative to the data directory.
    """

    def __init__(self, spool: Spool, path: str, writer: FileWriter) -> None:
        self._spool = spool
        self._writer = writer
        self.path = path
        self.size = 0

    async def write(self, data: bytes) -> None:
        """Append to the file. Raises SpoolFull or another OSError."""
        self._spool.reserve(len(data))
        await self._writer.write([data])
        self.size += len(data)

    async def move(
        self, move: Move, offset: int, size: int, on_growth: Callable[[], None] = lambda: None
    ) -> None:
        """Have a data transfer process download a byte range and append it to this file.

        The process may deliver only the first part of the range. Raises SpoolFull or another
        OSError.
        """
        async with aclosing(move(offset, size, self._writer)) as sizes:
            async for moved in sizes:
                self._spool.reserve(moved)
                self.size += moved
                on_growth()

    async def write_all(self, pieces: AsyncIterator[bytes]) -> None:
        async for piece in pieces:
            await self.write(piece)

    async def close(self) -> None:
        await self._writer.close()


async def read_file(disk: Disk, path: str, start: int, end: int) -> AsyncGenerator[bytes]:
    """Yield a range of a file in pieces. Raises OSError, also if the file ends before `end`."""
    while start < end:
        piece = await disk.read(path, start, min(PIECE_BYTES, end - start))
        if not piece:
            raise OSError(errno.EIO, f"{path} was truncated while it was being read")
        start += len(piece)
        yield piece
