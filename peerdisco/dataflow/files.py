"""The file system interface of the data plane.

A worker process implements it on the node's data directory, the simulator on a simulated disk, and
tests on a dictionary.
"""

from __future__ import annotations

from typing import BinaryIO, Protocol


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
