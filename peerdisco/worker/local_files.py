"""File access for a real worker process, relative to one directory."""

import io
import os
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from peerdisco.security.private_dirs import make_private
from peerdisco.spec.disk_space import check_space

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer


class LocalFiles:
    """A `Files` implementation for this machine's disk.

    Relative paths are resolved against `root`, and absolute paths are used as they are.
    """

    def __init__(self, root: Path) -> None:
        self._root = str(root)

    def open_read(self, path: str) -> BinaryIO:
        return Path(self._root, path).open("rb")

    def open_write(self, path: str) -> BinaryIO:
        target = os.path.join(self._root, path)
        try:
            return io.BufferedWriter(_Bulk(target, "wb"))
        except FileNotFoundError:
            make_private(os.path.dirname(target))
            return io.BufferedWriter(_Bulk(target, "wb"))

    def remove(self, path: str) -> None:
        with suppress(FileNotFoundError):
            os.remove(os.path.join(self._root, path))


class _Bulk(io.FileIO):
    """A file that refuses any write which would use the node's reserved disk space."""

    def write(self, data: ReadableBuffer, /) -> int | None:  # type: ignore[override]  # overloads
        with memoryview(data) as view:
            check_space(self.fileno(), view.nbytes)
        return super().write(data)
