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
        with self._file, suppress(io.UnsupportedOperation, AttributeError):  # if it is not local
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
    """Files by relative paths. Methods raise what the file system does, which has no common base.

    Attributes:
        root: The path of the URL.
    """

    def __init__(self, system: Any, root: str) -> None:
        self._system = system
        self.root = root.rstrip("/")

    def names(self, folder: str) -> list[str]:
        """What is directly in a folder, if that exists. Raises NotADirectoryError for a file."""
        return sorted(one["name"].rstrip("/").rpartition("/")[2] for one in self._entries(folder))

    def files(self, folder: str) -> list[tuple[str, int]]:
        """The last part of the name, and the size, of each file below a folder, if that exists."""
        found = {one["name"]: one for one in self._entries(folder)}
        # Not sooner: of an empty prefix, s3fs would ask whether it is an object.
        if any(one["type"] == "directory" for one in found.values()):
            found = self._system.find(self._path(folder), detail=True, **self._strictly())
        return [(path.rpartition("/")[2], info["size"]) for path, info in found.items()]

    def size(self, path: str) -> int:
        """The present size of a file that exists."""
        self._system.invalidate_cache()
        return int(self._system.size(self._path(path)))

    def open(self, path: str) -> IO[bytes]:
        """A file for reading, seekable."""
        with self._reading(path):
            file: IO[bytes] = self._system.open(self._path(path), "rb")
        return file

    def read(self, path: str) -> bytes:
        """The present content of a small file."""
        self._system.invalidate_cache()
        with self._reading(path):
            return bytes(self._system.cat_file(self._path(path)))

    def missing_bucket(self) -> str:
        """The bucket that writing would create, if this is a store of an unknown kind."""
        bucket = self.root.partition("/")[0]
        return bucket if bucket and not self._system.exists(bucket) else ""

    def create(self, path: str) -> NewFile:
        file = self._system.open(self._with_folder(path), "wb")
        return NewFile(file, lambda: self.remove([path]))

    @contextmanager
    def writing(self, path: str, scratch: str) -> Iterator[NewFile]:
        """A file that appears whole, if the block succeeds.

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
        """Move each source to its target; for those that were not moved, an error.

        Of a `temporary` source, which was written only once, no version is kept.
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
        """Delete a folder, unless something is in it."""
        with suppress(Exception):  # somebody may write there, or remove it too
            if not self._entries(folder):
                self._system.rmdir(self._path(folder))

    def abort_uploads(self, folder: str) -> None:
        """End what is being written to a folder and takes space without being listed."""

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
        """Where fsspec walks the folders itself, it would skip those that it cannot list."""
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
        except OSError:  # somebody else may have been first
            if not self._system.isdir(folder):
                raise
        return self._path(path)

    def _rename(self, source: str, target: str) -> None:
        from fsspec import AbstractFileSystem

        paths = self._path(source), self._with_folder(target)
        # The general `mv` copies and removes, too, but takes its paths for patterns.
        if has_magic(self.root) and type(self._system).mv is AbstractFileSystem.mv:
            self._system.cp_file(*paths)
            self._system.rm_file(paths[0])
        else:
            self._system.mv(*paths)


def _raise_unless_missing(error: OSError) -> None:
    if not isinstance(error, FileNotFoundError):
        raise error
