"""`Store`: the files below a URL, in a file system with folders. Next: `objects.py`."""

from __future__ import annotations

import io
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from glob import has_magic
from typing import IO, TYPE_CHECKING, Any

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer


class NewFile:
    """A file of fsspec that is on the disk when it is closed."""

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
    """Files by relative paths. Methods pass on fsspec's errors, which have no common base class.

    Attributes:
        root: The path of the URL.
    """

    def __init__(self, system: Any, root: str) -> None:
        self._system = system
        self.root = root.rstrip("/")

    def names(self, folder: str) -> list[str]:
        """List the names in a folder, if it exists. Raises NotADirectoryError for a file."""
        return sorted(one["name"].rstrip("/").rpartition("/")[2] for one in self._entries(folder))

    def files(self, folder: str) -> list[tuple[str, int]]:
        """List the base name and size of each file below a folder; none if it is missing."""
        found = {one["name"]: one for one in self._entries(folder)}
        # Use `find` only for subfolders: s3fs would ask whether an empty prefix is an object.
        if any(one["type"] == "directory" for one in found.values()):
            found = self._system.find(self._path(folder), detail=True, **self._strictly())
        return [(path.rpartition("/")[2], info["size"]) for path, info in found.items()]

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
        """Return the URL's bucket if it does not exist, since writing might create it; else ''."""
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
        """Copy a file of this machine to the URL itself."""
        self._system.put_file(source, self.root)

    def move(self, paths: Mapping[str, str], *, temporary: bool = True) -> dict[str, Exception]:
        """Move each source to its target; return an error for each source that was not moved.

        A store with versions keeps none of a `temporary` source, which was written only once.
        """
        del temporary
        for number, (source, target) in enumerate(paths.items()):
            try:
                self._rename(source, target)
            except Exception as error:
                return dict.fromkeys(list(paths)[number:], error)
        return {}

    def remove(self, paths: Sequence[str]) -> None:
        """Delete those of these files that exist."""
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
            return [one for one in self._listed(path) if one["name"].rstrip("/") != path]
        return []

    def _listed(self, path: str) -> list[Any]:
        if self._system.isfile(path):
            raise NotADirectoryError(f"{path} is a file")
        return list(self._system.ls(path, detail=True))

    def _strictly(self) -> dict[str, object]:
        """Return options that make fsspec's own `find` raise for folders that it cannot list."""
        from fsspec import AbstractFileSystem

        walks = type(self._system).find is AbstractFileSystem.find and not self._system.async_impl
        return {"on_error": _raise_unless_missing} if walks else {}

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
        from fsspec import AbstractFileSystem

        paths = self._path(source), self._with_folder(target)
        # The base class's `mv` also copies and removes, but treats its paths as patterns.
        if has_magic(self.root) and type(self._system).mv is AbstractFileSystem.mv:
            self._system.cp_file(*paths)
            self._system.rm_file(paths[0])
        else:
            self._system.mv(*paths)


def _raise_unless_missing(error: OSError) -> None:
    if not isinstance(error, FileNotFoundError):
        raise error
