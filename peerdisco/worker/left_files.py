"""Finds the files that a task's functions leave in its directory, which is deleted afterwards."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import Path

from peerdisco.spec.reports.warning_texts import FILES_LEFT
from peerdisco.worker.loading import BadFunctions

WARNING_LISTED_MAX = 1000
"""The most files that are listed for a mere warning, since every call of an Executor lists them."""
SPILLED = "spill/duckdb_temp"
"""The prefix of the files in which DuckDB keeps a query's data."""
REMEDY = "Return their contents, or write to an absolute path on a shared file system"

FileState = tuple[str, int, int]
"""The relative path, the size and the modification time of a file."""
Listing = Callable[[str], Iterator[FileState]]
"""Lists the files below a directory of the node."""


def files_below(root: Path, directory: str) -> Iterator[FileState]:
    """Yield the files below a directory on the real disk, except for those of Python and DuckDB."""
    top = root / directory
    for folder, folders, names in os.walk(top):
        folders[:] = [name for name in folders if name != "__pycache__"]
        for name in names:
            path = os.path.relpath(f"{folder}/{name}", top)
            with suppress(FileNotFoundError):  # A thread may have removed the file.
                status = os.lstat(f"{folder}/{name}")
                if not path.startswith(SPILLED):
                    yield path, status.st_size, status.st_mtime_ns


def list_nothing(_directory: str) -> Iterator[FileState]:
    """The `Listing` of a worker without a real disk."""
    return iter(())


class LeftFiles:
    """Compares a task's directory with its state at the time of this object's creation."""

    def __init__(self, listing: Listing, directory: str, count_max: int | None = None) -> None:
        self._listing = listing
        self._directory = directory
        self._count_max = count_max
        self._known = self._list()

    @contextmanager
    def ignoring(self) -> Iterator[None]:
        """Accept the files that the `with` block creates, such as a downloaded model."""
        before = self._list()
        yield
        self._known |= self._list() - before

    def find_warning(self) -> str:
        """Return a warning about the files that are new or modified, or an empty string."""
        name = self._find_first()
        return name and (
            f"{FILES_LEFT}, such as {name!r:.200}. That is a temporary directory on a node, so "
            f"they are lost. {REMEDY}"
        )

    def refuse(self) -> None:
        """Raise BadFunctions if a file is new or modified."""
        if name := self._find_first():
            raise BadFunctions(
                f"the function has left files in its working directory, such as {name!r:.200}. "
                f"That is a temporary directory on a node, so they would be lost. {REMEDY}. If the "
                "files are not needed, pass scratch_files=True to peerdisco.map, or to the "
                "dataset's action, such as collect or write"
            )

    def _list(self) -> set[FileState]:
        return set(islice(self._listing(self._directory), self._count_max))

    def _find_first(self) -> str:
        return min((name for name, _, _ in self._list() - self._known), default="")
