"""The files of tags that hold only Parquet, which `filesystem.py` shows as folders."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import NamedTuple

from peerdisco.spec.table_changes import parse_part_path
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.file_names import file_name, is_file
from peerdisco_common.rest.messages import TagView

EXTENSION = ".parquet"
LONG_FILES_MIN, LONG_FOLDERS_MAX, LONG_FOLDER_S = 100, 16, 5.0
"""A long folder is remembered for some seconds, or opening each file would list all of them."""


class Folder(NamedTuple):
    """A tag, and the entries of its Parquet files by their names."""

    tag: TagView
    files: dict[str, list[str]]


def folder_of(tag: TagView, entries: list[list[str]], spelled: Callable[[str], str]) -> Folder:
    """A tag as a folder, with names as `spelled` in a path.

    It has no files unless each entry is a Parquet file with a plain name of its own: a folder that
    left an entry out would lose rows in silence.
    """
    files: dict[str, list[str]] = {}
    for entry in entries:
        given = file.name if is_file(entry) and (file := file_name(entry)) else ""
        is_part = parse_part_path(given) is not None  # it may lie in the folders of its partitions
        name = spelled(given.removeprefix("./") if is_part else given)
        is_hidden = name.startswith(("_", "."))  # pyarrow skips these
        if not name.endswith(EXTENSION) or is_hidden or name in files:
            return Folder(tag, {})
        if "/" in name and not is_part:
            return Folder(tag, {})
        files[name] = entry
    return Folder(tag, dict(sorted(files.items())))


class LongFolders:
    """The long folders that were listed a moment ago, by their paths. Threads may share it."""

    def __init__(self) -> None:
        self._known: BoundedDict[str, tuple[float, Folder]] = BoundedDict(LONG_FOLDERS_MAX)
        self._lock = threading.Lock()

    def note(self, path: str, folder: Folder | None) -> None:
        """Record what a path is now."""
        with self._lock:
            self._known.pop(path, None)
            if folder is not None and len(folder.files) >= LONG_FILES_MIN:
                self._known[path] = time.monotonic() + LONG_FOLDER_S, folder

    def having(self, path: str, name: str) -> Folder | None:
        """The folder at a path, if it had this file a moment ago."""
        until, folder = self._known.get(path, (0.0, None))
        return folder if folder and name in folder.files and time.monotonic() < until else None
