"""File access to a backup target, which is a local folder or an fsspec URL.

Files are written atomically. An object store guarantees this itself. Elsewhere, a file is written
under a name in `partial/`, and moved when it is complete.
"""

import io
import os
import re
import secrets
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from functools import partial
from glob import has_magic
from importlib.util import find_spec
from pathlib import Path
from typing import IO, BinaryIO, Protocol

from peerdisco.client.errors import BadInput, PeerdiscoError
from peerdisco.client.simulating import check_write
from peerdisco.host.descriptors import closing_descriptor
from peerdisco.stores.objects import NoBucket
from peerdisco.stores.store import NewFile, Store
from peerdisco.stores.urls import open_store
from peerdisco_common.local_paths import is_windows
from peerdisco_common.range_file import RangeFile
from peerdisco_common.urls import FILE, file_path

BLOBS, MANIFESTS, PARTIAL = "blobs", "backups", "partial"
PARTIAL_NAME = re.compile(r"[0-9a-f]{32}\.part(\.upload)?")
FILE_MODE = 0o600
FOLDER_MODE = 0o700


class BackupFolder(Protocol):
    """Access to files by relative path. The methods propagate the underlying system's errors."""

    def files(self, folder: str) -> Iterable[tuple[str, int]]:
        """List the base name and the size of each file below a folder.

        The list is empty if the folder does not exist.
        """

    def open(self, path: str) -> IO[bytes]:
        """Open a file for reading; it must be seekable."""

    def create(self, path: str) -> IO[bytes] | NewFile:
        """Create a new file for writing."""

    def writing(self, path: str, scratch: str) -> AbstractContextManager[IO[bytes] | NewFile]:
        """Open a file that appears at `path` only on success.

        Until then, it may be at `scratch`.
        """

    def remove(self, paths: Sequence[str]) -> None:
        """Delete the given files, ignoring those that do not exist."""


class TargetFailed(PeerdiscoError):
    """An operation on the folder or object store that holds the backups has failed."""


class Missing(TargetFailed):
    """A file in the backup target does not exist."""


class BackupTarget:
    """The folder or object store that holds backups.

    This class is thread-safe. Its methods raise TargetFailed if an operation fails.

    Attributes:
        name: The display name, without a password.
    """

    def __init__(self, place: str | os.PathLike[str]) -> None:
        text = os.fspath(place)
        self.name = re.sub(r"(?<=://)[^/]*@|(?<=\?).*", "", text) if "://" in text else text
        if not text or text.startswith(("ddfs://", "tag://")):
            raise BadInput(f"backups need a folder or a URL outside the cluster; got {text!r}")
        self._folder: BackupFolder
        if text.startswith(FILE) or "://" not in text:
            self._folder = _Local(Path(file_path(text) if text.startswith(FILE) else text))
        else:
            self._folder = _open_remote(text, self.name)

    def files(self, folder: str) -> Iterator[tuple[str, int]]:
        with self.errors("list", folder):
            yield from self._folder.files(folder)

    def open(self, path: str, check: Callable[[], None] = lambda: None) -> BinaryIO:
        """Open a file for reading.

        Errors are never OSError, which uploads would blame on the network.

        `check` is called before each read, and may raise an exception to abort a long transfer.
        """
        with self.errors("read", path):
            return io.BufferedReader(_Reader(self, path, self._folder.open(path), check))

    def write(self, path: str, blocks: Iterable[bytes]) -> None:
        """Write a file atomically; errors raised by `blocks` pass through unchanged."""
        check_write(self.name)
        with ExitStack() as writing:
            with self.errors("write", path):
                scratch = f"{PARTIAL}/{secrets.token_hex(16)}.part"
                file = writing.enter_context(self._folder.writing(path, scratch))
            for block in blocks:
                with self.errors("write", path):
                    file.write(block)
            with self.errors("write", path):
                writing.close()

    def touch(self, path: str) -> None:
        """Create an empty file.

        This is always the first write to a target, so it also checks that the bucket exists.
        """
        check_write(self.name)
        with self.errors("write", path):
            if isinstance(self._folder, Store) and (bucket := self._folder.missing_bucket()):
                raise BadInput(f"{bucket} does not exist: create it first")
            self._folder.create(path).close()

    def remove(self, path: str) -> None:
        check_write(self.name)
        with self.errors("delete", path):
            self._folder.remove([path])

    def sync(self) -> None:
        """Make new files and deletions survive a power cut."""
        if isinstance(self._folder, _Local):
            self._folder.sync()

    @contextmanager
    def errors(self, verb: str, path: str) -> Iterator[None]:
        """Convert any storage library's errors to TargetFailed, naming the action and the file."""
        try:
            yield
        except PeerdiscoError:
            raise
        except NoBucket as error:
            raise BadInput(str(error)) from error
        except Exception as error:
            kind = Missing if isinstance(error, FileNotFoundError) else TargetFailed
            reason = getattr(error, "strerror", None) or f"{type(error).__name__}: {error}"
            raise kind(f"cannot {verb} {self.name.rstrip('/')}/{path}: {reason}") from error


class _Reader(RangeFile):
    def __init__(
        self, target: BackupTarget, path: str, file: IO[bytes], check: Callable[[], None]
    ) -> None:
        self._target = target
        self._path = path
        self._file = file
        self._check = check

    @property
    def size(self) -> int:  # type: ignore[override]  # asked only when it is needed
        with self._target.errors("read", self._path):
            self._file.seek(0, io.SEEK_END)
            return self._file.tell()

    def read_at(self, offset: int, size: int) -> bytes:
        self._check()
        with self._target.errors("read", self._path):
            if self._file.tell() != offset:  # a seek may drop what was read ahead
                self._file.seek(offset)
            return self._file.read(size)

    def close(self) -> None:
        self._file.close()
        super().close()


class _Local:
    """A local backup folder, whose contents only their owner can read, as they are unencrypted."""

    def __init__(self, root: Path) -> None:
        self._root = root.expanduser().absolute()
        self._changed_folders: set[Path] = set()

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
        return open(self._with_folder(path), "xb", opener=partial(os.open, mode=FILE_MODE))

    @contextmanager
    def writing(self, path: str, scratch: str) -> Iterator[IO[bytes]]:
        file = self.create(scratch)
        try:
            yield file
            file.close()
            _sync(self._root / scratch)
            (self._root / scratch).replace(self._with_folder(path))
        except BaseException:
            with suppress(OSError):
                file.close()
            with suppress(OSError):
                self.remove([scratch])
            raise

    def remove(self, paths: Sequence[str]) -> None:
        for path in paths:
            (self._root / path).unlink(missing_ok=True)
            self._changed_folders.add((self._root / path).parent)

    def sync(self) -> None:
        for folder in {
            affected
            for changed in list(self._changed_folders)
            for affected in (changed, changed.parent)
        }:
            with suppress(OSError):  # not every file system can sync a folder
                _sync(folder)

    def _with_folder(self, path: str) -> Path:
        file = self._root / path
        if file.parent not in self._changed_folders or not file.parent.is_dir():
            if not self._root.parent.is_dir():
                raise BadInput(f"{self._root.parent} is not a folder: create it, or mount its disk")
            self._root.mkdir(FOLDER_MODE, exist_ok=True)
            for inner in reversed(Path(path).parents[:-1]):
                (self._root / inner).mkdir(FOLDER_MODE, exist_ok=True)
            if not self._changed_folders:
                self._close_earlier_folders()
            self._changed_folders.add(file.parent)
        return file

    def _close_earlier_folders(self) -> None:
        """Protect the backups that an earlier release has left readable by every user."""
        for name in (BLOBS, MANIFESTS, PARTIAL):
            with suppress(OSError):  # It may be missing, or its file system may have no modes.
                if (self._root / name).stat().st_mode & 0o007:
                    (self._root / name).chmod(FOLDER_MODE)


def _sync(path: Path) -> None:
    # Windows syncs only files that are open for writing.
    with closing_descriptor(
        os.open(path, os.O_RDWR if is_windows() else os.O_RDONLY)
    ) as descriptor:
        os.fsync(descriptor)


def _open_remote(url: str, name: str) -> BackupFolder:
    if not find_spec("fsspec"):
        raise BadInput(f"{name} needs fsspec: pip install fsspec")
    try:
        store = open_store(url)
    except Exception as error:
        raise BadInput(f"cannot open {name}: {error}") from error
    if has_magic(store.root):  # fsspec would take it for a pattern
        raise BadInput(f"the path of {name} must not contain the characters * ? [")
    return store
