"""Files under a data directory, with the syncs that make them survive a power cut.

Blocking calls run in a small pool of threads, so several syncs may be in flight: eight concurrent
fsyncs finish almost as fast as one. The guarantees are those of `peerdisco.machine.Disk`.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import fcntl
import itertools
import os
import shutil
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

from peerdisco.host.storage.reserve import Reserve
from peerdisco.machine import Space
from peerdisco.security.private_dirs import make_private
from peerdisco.spec.disk_space import NO_SPACE, check_space

T = TypeVar("T")

THREADS_MAX = 8
TEMPORARY_SUFFIX = ".new"
REMOVE_TRIES = 100
SYNC_AHEAD_BYTES = 32 << 20
"""After this many bytes a sync begins in the background, while writing continues."""
IOV_MAX = 512
"""Buffers per writev call; Linux and macOS allow 1024."""
UNSUPPORTED = (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL)


class HostDisk:
    """The operating system's files below one directory.

    On a full disk the `reserve` is shrunk to make space for small files.
    """

    def __init__(self, root: Path, reserve: Reserve | None = None) -> None:
        self._root = root
        self._reserve = reserve
        self._directories = _Directories(root)
        self._threads = ThreadPoolExecutor(THREADS_MAX, thread_name_prefix="disk")

    def close(self) -> None:
        """Wait for calls in flight and end the threads."""
        self._threads.shutdown()

    async def read(self, path: str, offset: int = 0, size: int | None = None) -> bytes:
        return await self.begin(_read, self._resolve(path), offset, size)

    async def write(self, path: str, data: bytes) -> None:
        await self.begin(self._write, self._resolve(path), data)

    async def save(self, path: str, data: bytes) -> None:
        await self.begin(_save, self._resolve(path), data)

    async def create(self, path: str, *, durable: bool = False, cached: bool = True) -> HostWriter:
        file = await self.begin(_create_file, self._resolve(path))
        return HostWriter(self, file, durable=durable, cached=cached)

    async def sync(self, path: str) -> None:
        await self.begin(_sync_path, self._resolve(path))

    async def rename(self, source: str, target: str) -> None:
        paths = self._resolve(source), self._resolve(target)
        await self.begin(_rename_durably, self._directories, *paths)

    async def link(self, source: str, target: str) -> None:
        await self.begin(_link, self._resolve(source), self._resolve(target))

    async def remove(self, path: str) -> None:
        await self.begin(_remove, self._resolve(path))

    async def remove_tree(self, *paths: str) -> None:
        await self.begin(_remove_trees, self._directories, list(map(self._resolve, paths)))

    async def size(self, path: str) -> int | None:
        return await self.begin(_size, self._resolve(path))

    async def list(self, directory: str) -> list[str]:
        return await self.begin(_list, self._resolve(directory))

    async def space(self) -> Space:
        return await self.begin(self._space)

    def _write(self, path: Path, data: bytes) -> None:
        while True:
            try:
                _write_durably(self._directories, path, data)
            except OSError as error:
                if (
                    error.errno in NO_SPACE
                    and self._reserve is not None
                    and self._reserve.release()
                ):
                    continue
                raise
            return

    def _space(self) -> Space:
        """Refill the reserve as far as possible, then measure the disk."""
        missing = 0
        if self._reserve is not None:
            self._reserve.fill()
            missing = self._reserve.missing_bytes
        usage = shutil.disk_usage(self._root)
        return Space(max(0, usage.free - missing), usage.total, str(self._root))

    def _resolve(self, path: str) -> Path:
        """The absolute path of a name inside the data directory, or ValueError."""
        parts = {*path.split("/")}
        if path.startswith("/") or ".." in parts or "\0" in path or parts <= {"", "."}:
            raise ValueError(f"path outside the data directory: {path!r}")
        return self._root / path

    def begin(self, function: Callable[..., T], *arguments: object) -> asyncio.Future[T]:
        """Call a blocking function in one of the disk's threads."""
        return asyncio.get_running_loop().run_in_executor(self._threads, function, *arguments)


class _Directories:
    """The directories that survive a power cut: those whose parents have been synced.

    A file is only as safe as every directory above it.
    """

    def __init__(self, root: Path) -> None:
        self._safe = {root}
        self._lock = threading.Lock()

    def make(self, directory: Path) -> None:
        """Make a directory and its parents durably."""
        make_private(directory)
        with self._lock:
            lineage = (directory, *directory.parents)
            unsafe = list(itertools.takewhile(lambda one: one not in self._safe, lineage))
            for one in unsafe:
                sync_directory(one.parent)
            self._safe.update(unsafe)

    def forget(self, tree: Path) -> None:
        """Forget a tree that is about to be removed, since it may be made again."""
        with self._lock:
            if tree in self._safe:  # else nothing below it is
                self._safe = {one for one in self._safe if not one.is_relative_to(tree)}


class _File:
    """A descriptor that is closed when no thread uses it any more.

    A cancelled call continues in its thread. If the file were closed meanwhile, its number would
    soon name another file, which would get the bytes.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._users = 1
        self._lock = threading.Lock()

    @contextlib.contextmanager
    def used(self) -> Iterator[int]:
        """Yield the descriptor, and keep it open within the block."""
        with self._lock:
            if not self._users:
                raise OSError(errno.EBADF, "the file was closed before its turn came")
            self._users += 1
        try:
            yield self._descriptor
        finally:
            self.release()

    def release(self) -> None:
        """Drop one reference; the last one closes the file."""
        with self._lock:
            self._users -= 1
            if not self._users:
                os.close(self._descriptor)

    def __del__(self) -> None:
        """Close a file that was never released, because its task was cancelled."""
        if self._users:
            os.close(self._descriptor)


class HostWriter:
    """A file being written from its beginning.

    A long file that must last is synced in the background, so that the final sync has little to do.
    """

    def __init__(self, disk: HostDisk, file: _File, *, durable: bool, cached: bool) -> None:
        self._disk = disk
        self._file: _File | None = file
        self._durable = durable
        self._cached = cached
        self._unsynced = 0
        self._ahead: asyncio.Future[None] | None = None

    async def write(self, chunks: Sequence[bytes]) -> None:
        await self._disk.begin(_write_bulk, self._open(), chunks)
        await self._grown(sum(map(len, chunks)))

    def fileno(self) -> int:
        """The descriptor, for another process that writes from `tell` on and does not seek."""
        with self._open().used() as descriptor:
            return descriptor

    def tell(self) -> int:
        return os.lseek(self.fileno(), 0, os.SEEK_CUR)

    async def skip(self, size: int) -> None:
        """Go on behind bytes that another process has written."""
        os.lseek(self.fileno(), size, os.SEEK_CUR)
        await self._grown(size)

    async def _grown(self, size: int) -> None:
        self._unsynced += size
        due = self._durable and self._unsynced >= SYNC_AHEAD_BYTES
        if due and (self._ahead is None or self._ahead.done()):
            await self._synced_ahead()
            self._unsynced = 0
            self._ahead = self._disk.begin(_sync, self._open(), self._cached)

    async def sync(self) -> None:
        await self._synced_ahead()
        await self._disk.begin(_sync, self._open(), self._cached)

    async def close(self) -> None:
        if self._file is not None:
            self._file.release()
            self._file = None
        if self._ahead is not None:
            self._ahead.add_done_callback(_discard_failure)

    async def _synced_ahead(self) -> None:
        """Wait for the background sync: the system reports a failure only once."""
        if self._ahead is not None:
            await self._ahead

    def _open(self) -> _File:
        assert self._file is not None, "the writer is closed"
        return self._file


def _discard_failure(ahead: asyncio.Future[None]) -> None:
    """Retrieve a failure that no longer matters, so that asyncio does not log it."""
    if not ahead.cancelled():
        ahead.exception()


def _read(path: Path, offset: int, size: int | None) -> bytes:
    with path.open("rb") as file:
        file.seek(offset)
        return file.read(-1 if size is None else size)


def _write_durably(directories: _Directories, path: Path, data: bytes) -> None:
    temporary = path.with_name(path.name + TEMPORARY_SUFFIX)
    descriptor = _create(temporary)
    try:
        _write_all(descriptor, [data])
        sync_descriptor(descriptor)
    finally:
        os.close(descriptor)
    _rename_durably(directories, temporary, path)


def _create(path: Path) -> int:
    make_private(path.parent)
    return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)


def _create_file(path: Path) -> _File:
    return _File(_create(path))


def _save(path: Path, data: bytes) -> None:
    file = _create_file(path)
    try:
        _write_bulk(file, [data])
    finally:
        file.release()


def _write_bulk(file: _File, chunks: Sequence[bytes]) -> None:
    with file.used() as descriptor:
        check_space(descriptor, sum(map(len, chunks)))
        _write_all(descriptor, chunks)


def _sync(file: _File, cached: bool) -> None:
    """Sync a file, and drop it from the page cache unless it is `cached`.

    A long uncached file then reuses the same few pages. A virtual machine that has returned its
    free memory to the host pays a page fault there for each page that it uses again:
    2 CPU seconds per GiB were measured, and writing took twice as long.
    """
    with file.used() as descriptor:
        sync_descriptor(descriptor)
        if not cached and sys.platform == "linux":
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)


def _write_all(descriptor: int, chunks: Sequence[bytes]) -> None:
    waiting = [memoryview(chunk) for chunk in chunks if chunk]
    while waiting:
        written = os.writev(descriptor, waiting[:IOV_MAX])
        while written:
            first = waiting[0]
            if written < len(first):
                waiting[0] = first[written:]
                break
            written -= len(first)
            waiting.pop(0)


def _rename_durably(directories: _Directories, source: Path, target: Path) -> None:
    directories.make(target.parent)
    source.replace(target)
    sync_directory(target.parent)
    if source.parent != target.parent:
        sync_directory(source.parent)


def sync_directory(directory: Path) -> None:
    """Make the names in a directory survive a power cut. Raises OSError."""
    _sync_path(directory)


def _sync_path(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        sync_descriptor(descriptor)
    finally:
        os.close(descriptor)


def sync_descriptor(descriptor: int) -> None:
    """Make an open file survive a power cut. Raises OSError.

    On macOS `fsync` returns as soon as the bytes are in the drive's cache.
    """
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in UNSUPPORTED:  # a failure is reported only once
                raise
        else:
            return
    os.fsync(descriptor)


def _link(source: Path, target: Path) -> None:
    make_private(target.parent)
    target.hardlink_to(source)


def _remove(path: Path) -> None:
    with contextlib.suppress(FileNotFoundError):
        path.unlink()


def _remove_trees(directories: _Directories, paths: Sequence[Path]) -> None:
    for path in paths:
        directories.forget(path)
        _remove_tree(path)


def _remove_tree(path: Path) -> None:
    for _ in range(REMOVE_TRIES):
        try:
            shutil.rmtree(path)
        except FileNotFoundError:
            if not path.exists():
                return
            # An entry was removed meanwhile: remove the rest.
        else:
            return
    raise OSError(f"cannot remove {path}: it keeps changing")


def _size(path: Path) -> int | None:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return None


def _list(directory: Path) -> list[str]:
    try:
        return sorted(entry.name for entry in directory.iterdir())
    except FileNotFoundError:
        return []
