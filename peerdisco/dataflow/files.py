"""The interface through which record processing reads and writes files.

A worker process implements it on the node's data directory, the simulator on a simulated disk, and
tests on a dictionary.
"""

import io
from typing import Any, BinaryIO, Protocol


class Files(Protocol):
    """Files named by POSIX paths relative to the node's data directory.

    All methods raise OSError as the operating system would.
    """

    def open_read(self, path: str) -> BinaryIO:
        """Open a file for reading bytes. Only this method takes absolute paths (`file://`)."""

    def open_write(self, path: str) -> BinaryIO:
        """Create or replace a file; its directories are made on demand."""

    def remove(self, path: str) -> None:
        """Delete a file; a missing one is no error."""


class SpooledFile(io.BufferedIOBase):
    """A new file that stays in memory until it grows beyond `bytes_max`.

    Attributes:
        data: What was written, as long as there is no file.
    """

    def __init__(self, files: Files, path: str, bytes_max: int) -> None:
        self._files = files
        self._path = path
        self._bytes_max = bytes_max
        self._file: BinaryIO | None = None
        self.data = bytearray()

    def write(self, data: Any, /) -> int:
        if self._file is None:
            if len(self.data) + len(data) <= self._bytes_max:
                self.data.extend(data)
                return len(data)
            self._file = self._files.open_write(self._path)
            self._file.write(self.data)
            self.data = bytearray()
        return self._file.write(data)

    def close(self) -> None:
        super().close()
        if self._file is not None:
            self._file.close()
