"""The files of backups, in a local folder or behind an fsspec URL.

A file is written under a name in `partial/` and moved when it is complete. An object store has no
rename: there the move is a copy, which appears whole or not at all.
"""

from __future__ import annotations

import io
import os
import re
import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, TYPE_CHECKING, BinaryIO, Protocol

from peerdisco.client.errors import BadInput, PeerdiscoError
from peerdisco_common.urls import FILE, file_path

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

PARTIAL = "partial"
PARTIAL_NAME = re.compile(r"[0-9a-f]{32}\.part")
NOT_OUTSIDE = ("ddfs://", "tag://")


class Folder(Protocol):
    """Files by relative paths. Methods raise whatever the system behind it does."""

    def files(self, folder: str) -> Iterator[tuple[str, int]]:
        """The last part of the name, and the size, of each file below a folder, if that exists."""

    def open(self, path: str) -> IO[bytes]:
        """A file for reading, seekable."""

    def create(self, path: str) -> IO[bytes]:
        """A new file for writing."""

    def move(self, path: str, to: str) -> None:
        """Give a closed file its name."""

    def remove(self, path: str) -> None:
        """Delete a file."""

    def sync(self) -> None:
        """Make moves and deletions survive a power cut."""


class TargetFailed(PeerdiscoError):
    """The folder or the store of the backups has failed."""


class Missing(TargetFailed):
    """A file of the backups does not exist."""


class Target:
    """Where backups are. Methods raise TargetFailed, and threads may share it.

    Attributes:
        name: For messages: without a password.
    """

    def __init__(self, place: str | os.PathLike[str]) -> None:
        text = os.fspath(place)
        self.name = re.sub(r"(?<=://)[^/]*@|(?<=\?).*", "", text) if "://" in text else text
        if not text or text.startswith(NOT_OUTSIDE):
            raise BadInput(f"backups need a folder or a URL outside the cluster; got {text!r}")
        self._folder: Folder
        if text.startswith(FILE) or "://" not in text:
            self._folder = _Local(Path(file_path(text) if text.startswith(FILE) else text))
        else:
            self._folder = _Remote(text, self.name)

    def files(self, folder: str) -> Iterator[tuple[str, int]]:
        """See `Folder`."""
        with self.errors("list", folder):
            yield from self._folder.files(folder)

    def open(self, path: str, check: Callable[[], None] = lambda: None) -> BinaryIO:
        """A file for reading. It raises no OSError, which an upload would blame on the network.

        `check` is called before each read, and may raise to end a long transfer.
        """
        with self.errors("read", path):
            return io.BufferedReader(_Reader(self, path, self._folder.open(path), check))

    def write(self, blocks: Iterator[bytes]) -> tuple[str, int]:
        """Write a partial file; its path, for `move`, and its size."""
        path, size = f"{PARTIAL}/{secrets.token_hex(16)}.part", 0
        with self.errors("write", path):
            file = self._folder.create(path)
        try:
            for block in blocks:
                with self.errors("write", path):
                    file.write(block)
                size += len(block)
            with self.errors("write", path):
                file.close()
        except BaseException:
            with suppress(Exception):
                file.close()
            with suppress(Exception):
                self._folder.remove(path)
            raise
        return path, size

    def touch(self, path: str) -> None:
        """Create an empty file."""
        with self.errors("write", path):
            self._folder.create(path).close()

    def move(self, path: str, to: str) -> None:
        """See `Folder`."""
        with self.errors("write", to):
            self._folder.move(path, to)

    def remove(self, path: str) -> None:
        """Delete a file, if it exists."""
        with suppress(Missing), self.errors("delete", path):
            self._folder.remove(path)

    def sync(self) -> None:
        """See `Folder`."""
        with self.errors("write", ""):
            self._folder.sync()

    @contextmanager
    def errors(self, verb: str, path: str) -> Iterator[None]:
        """Say where an error is from. The libraries of object stores have classes of their own."""
        try:
            yield
        except PeerdiscoError:
            raise
        except Exception as error:
            kind = Missing if isinstance(error, FileNotFoundError) else TargetFailed
            reason = getattr(error, "strerror", None) or f"{type(error).__name__}: {error}"
            raise kind(f"cannot {verb} {self.name.rstrip('/')}/{path}: {reason}") from error


class _Reader(io.RawIOBase):
    def __init__(
        self, target: Target, path: str, file: IO[bytes], check: Callable[[], None]
    ) -> None:
        self._target, self._path, self._file, self._check = target, path, file, check

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        self._check()
        view = memoryview(buffer).cast("B")
        with self._target.errors("read", self._path):
            data = self._file.read(len(view))
        view[: len(data)] = data
        return len(data)

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        with self._target.errors("read", self._path):
            self._file.seek(offset, whence)
            return self._file.tell()

    def close(self) -> None:
        self._file.close()
        super().close()


class _Local:
    """A folder of this machine. It is created for its user alone, since data is not encrypted."""

    def __init__(self, root: Path) -> None:
        self._root = root.expanduser().absolute()
        self._made: set[Path] = set()

    def files(self, folder: str) -> Iterator[tuple[str, int]]:
        with suppress(FileNotFoundError), os.scandir(self._root / folder) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):  # deleted meanwhile
                    if entry.is_dir():
                        yield from self.files(f"{folder}/{entry.name}")
                    else:
                        yield entry.name, entry.stat().st_size

    def open(self, path: str) -> IO[bytes]:
        return (self._root / path).open("rb", buffering=0)

    def create(self, path: str) -> IO[bytes]:
        return self._with_folder(path).open("xb")

    def move(self, path: str, to: str) -> None:
        _sync(self._root / path)
        (self._root / path).replace(self._with_folder(to))

    def remove(self, path: str) -> None:
        (self._root / path).unlink()
        self._made.add((self._root / path).parent)

    def sync(self) -> None:
        for folder in {above for one in list(self._made) for above in (one, one.parent)}:
            with suppress(OSError):  # not every file system can sync a folder
                _sync(folder)

    def _with_folder(self, path: str) -> Path:
        file = self._root / path
        if file.parent not in self._made or not file.parent.is_dir():
            if not self._root.parent.is_dir():
                raise BadInput(f"{self._root.parent} is not a folder: create it, or mount its disk")
            self._root.mkdir(0o700, exist_ok=True)
            file.parent.mkdir(parents=True, exist_ok=True)
            self._made.add(file.parent)
        return file


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


class _Remote:
    """A folder that fsspec reaches."""

    def __init__(self, url: str, name: str) -> None:
        try:
            from fsspec.core import url_to_fs
        except ImportError as error:
            raise BadInput(f"{name} needs fsspec: pip install fsspec") from error
        try:
            self._system, root = url_to_fs(url)
        except Exception as error:
            raise BadInput(f"cannot open {name}: {error}") from error
        if re.search(r"[*?\[]", root):  # fsspec would move and delete by pattern
            raise BadInput(f"the path of {name} must have none of the characters * ? [")
        self._root = root.rstrip("/")
        self._made: set[str] = set()

    def files(self, folder: str) -> Iterator[tuple[str, int]]:
        self._system.invalidate_cache()  # others write here too
        with suppress(FileNotFoundError):
            found = self._system.find(f"{self._root}/{folder}", detail=True, **self._strictly())
            yield from ((path.rpartition("/")[2], info["size"]) for path, info in found.items())

    def _strictly(self) -> dict[str, object]:
        """Where fsspec walks the folders itself, it would skip those that it cannot list."""
        from fsspec import AbstractFileSystem

        walks = type(self._system).find is AbstractFileSystem.find and not self._system.async_impl
        return {"on_error": _raise_unless_missing} if walks else {}

    def open(self, path: str) -> IO[bytes]:
        file: IO[bytes] = self._system.open(f"{self._root}/{path}", "rb")
        return file

    def create(self, path: str) -> IO[bytes]:
        file: IO[bytes] = self._system.open(self._with_folder(path), "wb")
        return file

    def move(self, path: str, to: str) -> None:
        self._system.mv(f"{self._root}/{path}", self._with_folder(to))

    def remove(self, path: str) -> None:
        self._system.rm_file(f"{self._root}/{path}")

    def sync(self) -> None:
        pass

    def _with_folder(self, path: str) -> str:
        file = f"{self._root}/{path}"
        if (folder := file.rpartition("/")[0]) not in self._made:
            bucket = folder.partition("/")[0]
            if bucket and not self._made and not self._system.exists(bucket):
                raise BadInput(f"{bucket} does not exist: create it first")  # s3fs would do so
            try:
                self._system.makedirs(folder, exist_ok=True)
            except OSError:  # another thread may have been first
                if not self._system.isdir(folder):
                    raise
            self._made.add(folder)
        return file


def _raise_unless_missing(error: OSError) -> None:
    if not isinstance(error, FileNotFoundError):
        raise error
