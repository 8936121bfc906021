"""Finds the files that a program creates or modifies in its temporary folder."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress

from peerdisco.client.steps.current import INTERVAL_FILE

NAMES_SHOWN_MAX = 5


class FolderWatch:
    """Remembers the state of a folder's files, to find those that are written later."""

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._before = set(self._list_files())

    def find_written_files(self) -> list[str]:
        """Return the relative paths of the files that are new or have been modified."""
        return sorted(name for name, *_ in set(self._list_files()) - self._before)

    def _list_files(self) -> Iterator[tuple[str, int, int, int]]:
        for parent, folders, names in os.walk(self._folder):
            folders[:] = sorted(set(folders) - {"__pycache__"})
            links = (name for name in folders if os.path.islink(os.path.join(parent, name)))
            for name in {*names, *links} - {INTERVAL_FILE}:
                path = os.path.join(parent, name)
                with suppress(OSError):  # Another thread may have removed the file.
                    status = os.lstat(path)
                    relative = path[len(self._folder) + 1 :]
                    yield relative, status.st_size, status.st_mtime_ns, status.st_ino


def list_names(names: Sequence[str]) -> str:
    """Join the first few names for a message, and count the others."""
    shown = ", ".join(names[:NAMES_SHOWN_MAX]).encode(errors="backslashreplace").decode()
    others = len(names) - NAMES_SHOWN_MAX
    return f"{shown} and {others:,} more" if others > 0 else shown
