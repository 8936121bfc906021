"""Opens the inputs that a node leaves to its worker: by the job's functions, or by fsspec.

Each is first copied, so that readers can seek. A copy made by fsspec is checked against the
file's metadata, since most file systems read in ranges and do not notice a change between two.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from typing import Any, BinaryIO

from peerdisco.dataflow.files import Files
from peerdisco.dataflow.texts.streams import READ_BYTES
from peerdisco.file_versions import FileChanged

Schemes = Mapping[str, Callable[[str], BinaryIO]]
"""For each scheme a function that gets a URL and returns an open binary file."""

VERSION_KEYS = ("size", "ETag", "etag", "generation", "version", "mtime", "modify", "created")
"""What file systems call the metadata that change when a file is written, but not when read."""


class RemoteInputs:
    """The remote inputs of one task, whose copies are in `directory`."""

    def __init__(self, files: Files, directory: str, schemes: Schemes) -> None:
        self._files = files
        self._directory = directory
        self._schemes = schemes
        self._copies = 0

    def open(self, url: str) -> BinaryIO:
        """A copy of what is at a URL. Raises what its opener raises, OSError and ImportError."""
        self._copies += 1
        copy = f"{self._directory}/remote-{self._copies}"
        if (opener := self._schemes.get(url.partition(":")[0])) is not None:
            self._copy(opener(url), copy)
        else:
            self._copy_by_fsspec(url, copy)
        return self._files.open_read(copy)

    def _copy(self, source: BinaryIO, copy: str) -> int:
        size = 0
        with closing(source), self._files.open_write(copy) as target:
            while block := source.read(READ_BYTES):
                target.write(block)
                size += len(block)
        return size

    def _copy_by_fsspec(self, url: str, copy: str) -> None:
        from fsspec.core import url_to_fs  # the node may do without

        system, path = url_to_fs(url)  # an archive closes when its file system is collected
        before = _info(system, path)
        if before.get("type") == "directory":  # s3fs would open it as an empty file
            raise IsADirectoryError("it is a folder; pass the files in it, as in FOLDER/*")
        size = self._copy(system.open(path, "rb"), copy)
        after = _info(system, path)
        is_changed = after and any(before.get(key) != after.get(key) for key in VERSION_KEYS)
        if before and is_changed:
            has_grown = (before.get("size") or 0) < (after.get("size") or 0) >= size
            if not (has_grown and self._begins(copy, system, path)):
                raise FileChanged("it", "changed")
        if size < (before.get("size") or 0):
            raise OSError(f"it ended after {size} of {before['size']} bytes")

    def _begins(self, copy: str, system: Any, path: str) -> bool:
        """Whether a copy is the beginning of a remote file."""
        with self._files.open_read(copy) as ours, closing(system.open(path, "rb")) as theirs:
            while block := theirs.read(READ_BYTES):
                known = ours.read(len(block))
                if not block.startswith(known):
                    return False
                if len(known) < len(block):
                    break
            return not ours.read(1)


def _info(system: Any, path: str) -> Mapping[str, Any]:
    """The current metadata of a file; empty if there is none. Opening the file says why."""
    system.invalidate_cache()
    with suppress(Exception):  # the errors of fsspec's file systems have no common base
        return dict(system.info(path))
    return {}
