"""Reads and writes the files below a URL, on an fsspec file system that has folders."""

import io
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import IO, TYPE_CHECKING, Any

from peerdisco.stores.copies import wait_for_copy

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

ABSENT = ".peerdisco-absent"
"""A name that no file has."""


class NewFile:
    """A file that is being written through fsspec. Closing it syncs it to disk, if it is local."""

    def __init__(self, file: Any, remove: Callable[[], None]) -> None:
        self._file = file
        self._remove = remove

    def write(self, data: ReadableBuffer, /) -> None:
        self._file.write(data)

    def close(self) -> None:
        # A remote file has no descriptor.
        with self._file, suppress(io.UnsupportedOperation, AttributeError):
            descriptor = self._file.fileno()
            self._file.flush()
            os.fsync(descriptor)

    def discard(self) -> None:
        """Remove what was written, as far as that is possible."""
        with suppress(Exception):
            self._file.close()
        with suppress(Exception):
            self._remove()


class Store:
    """Accesses files by relative path. fsspec's errors propagate, and have no common base class.

    Attributes:
        root: The path of the URL.
    """

    def __init__(self, system: Any, root: str) -> None:
        self._system = system
        self.root = root.rstrip("/")

    def names(self, folder: str) -> list[str]:
        """List the names in a folder, if it exists. Raises NotADirectoryError for a file."""
        return sorted(
            entry["name"].rstrip("/").rpartition("/")[2] for entry in self._entries(folder)
        )

    def files(self, folder: str) -> list[tuple[str, int]]:
        """List the base name and the size of each file below a folder.

        The list is empty if the folder does not exist.
        """
        entries = self._entries_below(folder)
        return [(path.rpartition("/")[2], info["size"]) for path, info in entries.items()]

    def paths(self) -> list[str]:
        """List the paths of all files, at any depth."""
        entries = self._entries_below("")
        # An object store may have an empty object for a folder.
        names = (name for name, entry in entries.items() if entry["type"] != "directory")
        root = self.root.strip("/")
        paths = (name.lstrip("/").removeprefix(root).lstrip("/") for name in names)
        return sorted(path for path in paths if path and not path.endswith("/"))

    def size(self, path: str) -> int:
        self._system.invalidate_cache()
        return int(self._system.size(self._path(path)))

    def open(self, path: str) -> IO[bytes]:
        """Open a seekable file for reading."""
        with self._reading(path):
            file: IO[bytes] = self._system.open(self._path(path), "rb")
        return file

    def read(self, path: str) -> bytes:
        self._system.invalidate_cache()
        with self._reading(path):
            return bytes(self._system.cat_file(self._path(path)))

    def missing_bucket(self) -> str:
        """Return the name of the URL's bucket if that bucket does not exist, or else "".

        This check is needed because writing might create the bucket.
        """
        bucket = self.root.partition("/")[0]
        return bucket if bucket and not self._system.exists(bucket) else ""

    def create(self, path: str) -> NewFile:
        file = self._system.open(self._with_folder(path), "wb")
        return NewFile(file, lambda: self.remove([path]))

    @contextmanager
    def writing(self, path: str, scratch: str) -> Iterator[NewFile]:
        """Yield a file that appears at `path` only when the block has succeeded.

        A crash may leave a file whose path begins with `scratch`.
        """
        file = self.create(scratch)
        try:
            yield file
            file.close()
            self._rename(scratch, path)
        except BaseException:
            file.discard()
            raise

    def put(self, source: str) -> None:
        """Upload the local file `source` to this store's own URL."""
        self._system.put_file(source, self.root)

    def move(self, paths: Mapping[str, str], *, temporary: bool = True) -> dict[str, Exception]:
        """Move each source file to its target path.

        Returns an error for each source that could not be moved.

        If `temporary` is true, a versioned store also deletes the source's only version.
        """
        del temporary
        for number, (source, target) in enumerate(paths.items()):
            try:
                self._rename(source, target)
            except Exception as error:
                return dict.fromkeys(list(paths)[number:], error)
        return {}

    def can_move(self) -> bool:
        """Return True if the store can rename or copy files.

        Finding this out writes nothing to the store.
        """
        try:
            self._try_copy()
        except Exception as error:  # a store that can copy misses the source
            return not isinstance(error, NotImplementedError)
        return True

    def remove(self, paths: Sequence[str]) -> None:
        """Delete files, ignoring any that do not exist."""
        for path in paths:
            with suppress(FileNotFoundError):
                self._system.rm_file(self._path(path))

    def remove_empty(self, folder: str) -> None:
        with suppress(Exception):  # somebody may write there, or remove it too
            if not self._entries(folder):
                self._system.rmdir(self._path(folder))

    def abort_uploads(self, folder: str) -> None:
        """Abort the unfinished uploads in a folder, which take space without being listed."""

    def _path(self, path: str) -> str:
        return f"{self.root}/{path}" if path else self.root

    def _entries(self, folder: str) -> list[Any]:
        path = self._path(folder)
        self._system.invalidate_cache()  # others write here too
        with suppress(FileNotFoundError):
            return [entry for entry in self._list_folder(path) if entry["name"].rstrip("/") != path]
        return []

    def _list_folder(self, path: str) -> list[Any]:
        if self._system.isfile(path):
            raise NotADirectoryError(f"{path} is a file")
        return list(self._system.ls(path, detail=True))

    def _entries_below(self, folder: str) -> dict[str, Any]:
        """Return the entries below a folder, at any depth, by their full names."""
        from fsspec import AbstractFileSystem

        entries = {entry["name"]: entry for entry in self._entries(folder)}
        # Use `find` only for subfolders: s3fs would ask whether an empty prefix is an object.
        if all(entry["type"] != "directory" for entry in entries.values()):
            return entries
        # If `find` walks the folders, it skips an unreadable one unless it has `on_error`.
        walks = type(self._system).find is AbstractFileSystem.find and not self._system.async_impl
        options = {"on_error": _raise_unless_missing} if walks else {}
        return dict(self._system.find(self._path(folder), detail=True, **options))

    @contextmanager
    def _reading(self, path: str) -> Iterator[None]:
        del path
        yield

    def _with_folder(self, path: str) -> str:
        folder = self._path(path).rpartition("/")[0]
        try:
            self._system.makedirs(folder, exist_ok=True)
        except OSError:  # another writer may have created it
            if not self._system.isdir(folder):
                raise
        return self._path(path)

    def _rename(self, source: str, target: str) -> None:
        paths = self._path(source), self._with_folder(target)
        if not self._inherits("mv"):
            self._system.mv(*paths)
            return
        # The base class's `mv` would remove the source of a copy that has only begun.
        size = self.size(source)
        # If an old target has the same size, only its content shows when the copy is complete.
        is_alike = self._has_size(target, size)
        self._start_copy(*paths)
        wait_for_copy(
            paths[1],
            lambda: (
                self._has_size(target, size) and not (is_alike and self._differ(source, target))
            ),
        )
        self._system.rm_file(paths[0])

    def _has_size(self, path: str, size: int) -> bool:
        with suppress(FileNotFoundError):
            return self.size(path) == size
        return False

    def _differ(self, path: str, other: str) -> bool:
        return self.read(path) != self.read(other)

    def _try_copy(self) -> None:
        if self._inherits("mv"):
            self._start_copy(self._path(ABSENT), self._path(f"{ABSENT}-copy"))

    def _start_copy(self, source: str, target: str) -> None:
        # The base class's `copy` treats its paths as patterns.
        (self._system.cp_file if self._inherits("copy") else self._system.copy)(source, target)

    def _inherits(self, method: str) -> bool:
        from fsspec import AbstractFileSystem

        return getattr(type(self._system), method) is getattr(AbstractFileSystem, method)


def _raise_unless_missing(error: OSError) -> None:
    if not isinstance(error, FileNotFoundError):
        raise error
