"""Lists tags that contain only Parquet files, which `filesystem.py` presents as folders."""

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
"""Listings of large folders are cached briefly, or opening each file would list all files again."""


class Folder(NamedTuple):
    """A tag, and the entries of its Parquet files by their names."""

    tag: TagView
    files: dict[str, list[str]]


def folder_of(tag: TagView, entries: list[list[str]], spelled: Callable[[str], str]) -> Folder:
    """Present a tag as a folder of Parquet files.

    `spelled` converts each file name to the form that it has in a path.

    The folder is empty unless every entry is a Parquet file with a plain, unique name, because
    omitting an entry would silently lose rows.
    """
    files: dict[str, list[str]] = {}
    for entry in entries:
        stored_name = file.name if is_file(entry) and (file := file_name(entry)) else ""
        is_part = (
            parse_part_path(stored_name) is not None
        )  # it may lie in the folders of its partitions
        name = spelled(stored_name.removeprefix("./") if is_part else stored_name)
        is_hidden = name.startswith(("_", "."))  # pyarrow skips these
        if not name.endswith(EXTENSION) or is_hidden or name in files:
            return Folder(tag, {})
        if "/" in name and not is_part:
            return Folder(tag, {})
        files[name] = entry
    return Folder(tag, dict(sorted(files.items())))


class LongFolders:
    """A short-lived, thread-safe cache of the listings of large folders, by path."""

    def __init__(self) -> None:
        self._known: BoundedDict[str, tuple[float, Folder]] = BoundedDict(LONG_FOLDERS_MAX)
        self._lock = threading.Lock()

    def note(self, path: str, folder: Folder | None) -> None:
        """Cache a path's listing if it is a large folder, or else evict the path."""
        with self._lock:
            self._known.pop(path, None)
            if folder is not None and len(folder.files) >= LONG_FILES_MIN:
                self._known[path] = time.monotonic() + LONG_FOLDER_S, folder

    def find_containing(self, path: str, name: str) -> Folder | None:
        """Return the cached folder at a path if it is fresh and contains this file, or None."""
        until, folder = self._known.get(path, (0.0, None))
        return folder if folder and name in folder.files and time.monotonic() < until else None
