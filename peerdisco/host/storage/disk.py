"""Implements `peerdisco.machine.Disk`, including the syncs that make files survive a power cut.

Blocking calls run in a small thread pool, so that several syncs can be in flight. Eight concurrent
fsyncs finish almost as fast as one.
"""

import asyncio
import builtins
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
from functools import partial
from pathlib import Path

from peerdisco.host.descriptors import closing_descriptor
from peerdisco.host.storage.reserve import Reserve
from peerdisco.machine import Space
from peerdisco.security.private_dirs import make_private
from peerdisco.spec.disk_space import NO_SPACE, check_space

THREADS_MAX = 8
REMOVE_TRIES = 100
SYNC_AHEAD_BYTES = 32 << 20
"""A durable file is synced in the background whenever this many new bytes have been written."""
IOV_MAX = 512
"""The maximum number of buffers in one writev call. Linux and macOS allow 1024."""
UNSUPPORTED = (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL)


class HostDisk:
    """The `Disk` of a real node, which gives access to the files below `root`.

    If `write` finds the disk full, it frees some of the disk space held by `reserve`, and tries
    again.
    """

    def __init__(self, root: Path, reserve: Reserve | None = None) -> None:
        self._root = root
        self._reserve = reserve
        self._directories = _DurableDirectories(root)
        self._threads = ThreadPoolExecutor(THREADS_MAX, thread_name_prefix="disk")

    def close(self) -> None:
        """Wait for the running disk operations to finish, and stop their threads."""
        self._threads.shutdown()

    async def read(self, path: str, offset: int = 0, size: int | None = None) -> bytes:
        return await self.run_in_thread(_read, self._resolve(path), offset, size)

    async def read_ranges(self, ranges: Sequence[tuple[str, int, int]]) -> bytes:
        resolved = [(f"{self._root}/{_checked(path)}", start, size) for path, start, size in ranges]
        return await self.run_in_thread(_read_ranges, resolved)

    async def write(self, path: str, data: bytes) -> None:
        await self.run_in_thread(self._write, self._resolve(path), data)

    async def save(self, path: str, data: bytes) -> None:
        await self.run_in_thread(_save, self._resolve(path), data)

    async def create(self, path: str, *, durable: bool = False, cached: bool = True) -> HostWriter:
        file = await self.run_in_thread(_create_file, self._resolve(path))
        return HostWriter(self, file, durable=durable, cached=cached)

    async def sync(self, path: str) -> None:
        await self.run_in_thread(_sync_path, self._resolve(path))

    async def rename(self, source: str, target: str) -> None:
        paths = self._resolve(source), self._resolve(target)
        await self.run_in_thread(_rename_durably, self._directories, *paths)

    async def link(self, source: str, target: str) -> None:
        await self.run_in_thread(_link, self._resolve(source), self._resolve(target))

    async def remove(self, path: str) -> None:
        await self.run_in_thread(partial(self._resolve(path).unlink, missing_ok=True))

    async def remove_tree(self, *paths: str) -> None:
        await self.run_in_thread(_remove_trees, self._directories, list(map(self._resolve, paths)))

    async def size(self, path: str) -> int | None:
        return await self.run_in_thread(_size, self._resolve(path))

    async def sizes(self, paths: Sequence[str]) -> Sequence[int | None]:
        return await self.run_in_thread(_find_sizes, list(map(self._resolve, paths)))

    async def list(self, directory: str) -> builtins.list[str]:
        return await self.run_in_thread(_list, self._resolve(directory))

    async def space(self) -> Space:
        return await self.run_in_thread(self._space)

    def _write(self, path: Path, data: bytes) -> None:
        while True:
            try:
                _write_durably(self._directories, path, data)
            except OSError as error:
                if error.errno not in NO_SPACE or self._reserve is None:
                    raise
                if not self._reserve.release():
                    raise
            else:
                return

    def _space(self) -> Space:
        """Top up the space reserved for metadata, then return the disk's free and total space."""
        missing_bytes = 0
        if self._reserve is not None:
            self._reserve.fill()
            missing_bytes = self._reserve.missing_bytes
        usage = shutil.disk_usage(self._root)
        return Space(
            free_bytes=max(0, usage.free - missing_bytes),
            total_bytes=usage.total,
            where=str(self._root),
        )

    def _resolve(self, path: str) -> Path:
        """Join a relative path to the root. Raises ValueError unless it lies below the root."""
        return self._root / _checked(path)

    def run_in_thread[T](self, function: Callable[..., T], *arguments: object) -> asyncio.Future[T]:
        """Call a blocking function in one of the disk's threads."""
        return asyncio.get_running_loop().run_in_executor(self._threads, function, *arguments)


class _DurableDirectories:
    """Creates directories that survive a power cut, and remembers which are already durable.

    A directory is durable once its parent has been synced. A synced file can still vanish in a
    power cut unless every directory above it is durable.
    """

    def __init__(self, root: Path) -> None:
        self._durable = {root}
        self._lock = threading.Lock()

    def make(self, directory: Path) -> None:
        """Create a directory and its parents if necessary, and make them all durable."""
        make_private(directory)
        with self._lock:
            ancestors = (directory, *directory.parents)
            unsynced = list(itertools.takewhile(lambda path: path not in self._durable, ancestors))
            for path in unsynced:
                sync_directory(path.parent)
            self._durable.update(unsynced)

    def forget(self, tree: Path) -> None:
        """Forget that the directories under `tree` were synced, because they are being deleted.

        If they are created again, they are then synced again.
        """
        with self._lock:
            if tree in self._durable:  # otherwise, nothing below it is durable either
                self._durable = {path for path in self._durable if not path.is_relative_to(tree)}


class _File:
    """A reference-counted file descriptor, which is closed when no thread uses it any more.

    A cancelled write continues in its thread. If the descriptor were closed meanwhile, the system
    would soon reuse its number, and the bytes would end up in another file.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._users = 1
        self._lock = threading.Lock()

    @contextlib.contextmanager
    def borrow(self) -> Iterator[int]:
        """Yield the descriptor, and keep it open within the block."""
        with self._lock:
            if not self._users:
                raise OSError(
                    errno.EBADF, "the file was closed before the queued operation could run"
                )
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
        """Close the file descriptor if a cancelled asyncio task has left it open."""
        if self._users:
            os.close(self._descriptor)


class HostWriter:
    """Writes a new file sequentially on a real node. Implements `FileWriter`.

    A large durable file is synced in the background as it grows, so that the final sync is quick.
    """

    def __init__(self, disk: HostDisk, file: _File, *, durable: bool, cached: bool) -> None:
        self._disk = disk
        self._file: _File | None = file
        self._durable = durable
        self._cached = cached
        self._unsynced_bytes = 0
        self._background_sync: asyncio.Future[None] | None = None

    async def write(self, chunks: Sequence[bytes]) -> None:
        await self._disk.run_in_thread(_write_bulk, self._require_open(), chunks)
        await self._note_written(sum(map(len, chunks)))

    def fileno(self) -> int:
        """Return the file descriptor, for a data transfer process to continue writing the file.

        That process must write at the position `tell()`, and must not seek.
        """
        with self._require_open().borrow() as descriptor:
            return descriptor

    def tell(self) -> int:
        return os.lseek(self.fileno(), 0, os.SEEK_CUR)

    async def skip(self, size: int) -> None:
        os.lseek(self.fileno(), size, os.SEEK_CUR)
        await self._note_written(size)

    async def _note_written(self, size: int) -> None:
        """Count new bytes, and start a background sync if enough of them have accumulated."""
        self._unsynced_bytes += size
        is_due = self._durable and self._unsynced_bytes >= SYNC_AHEAD_BYTES
        if is_due and (self._background_sync is None or self._background_sync.done()):
            await self._await_background_sync()
            self._unsynced_bytes = 0
            self._background_sync = self._disk.run_in_thread(
                _sync, self._require_open(), self._cached
            )

    async def sync(self) -> None:
        await self._await_background_sync()
        await self._disk.run_in_thread(_sync, self._require_open(), self._cached)

    async def close(self) -> None:
        if self._file is not None:
            self._file.release()
            self._file = None
        if self._background_sync is not None:
            self._background_sync.add_done_callback(_discard_failure)

    async def _await_background_sync(self) -> None:
        """Wait for the background sync, and raise its error if it failed.

        The system reports a failed sync only once, so a later sync would wrongly succeed.
        """
        if self._background_sync is not None:
            await self._background_sync

    def _require_open(self) -> _File:
        assert self._file is not None, "the writer is closed"
        return self._file


def _discard_failure(sync: asyncio.Future[None]) -> None:
    """Retrieve the exception of an abandoned background fsync, so that asyncio does not log it."""
    if not sync.cancelled():
        sync.exception()


def _read(path: Path, offset: int, size: int | None) -> bytes:
    with path.open("rb") as file:
        file.seek(offset)
        return file.read(-1 if size is None else size)


def _read_ranges(ranges: Sequence[tuple[str, int, int]]) -> bytes:
    parts = []
    for path, offset, size in ranges:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            parts.append(os.pread(descriptor, size, offset))
        finally:
            os.close(descriptor)
    return b"".join(parts)


def _checked(path: str) -> str:
    parts = {*path.split("/")}
    if path.startswith("/") or ".." in parts or "\0" in path or parts <= {"", "."}:
        raise ValueError(f"path outside the data directory: {path!r}")
    return path


def _write_durably(directories: _DurableDirectories, path: Path, data: bytes) -> None:
    temporary = path.with_name(path.name + ".new")
    with closing_descriptor(_create(temporary)) as descriptor:
        _write_all(descriptor, [data])
        sync_descriptor(descriptor)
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
    """Write data, but raise OSError if it would use the space that is kept free for metadata."""
    with file.borrow() as descriptor:
        check_space(descriptor, sum(map(len, chunks)))
        _write_all(descriptor, chunks)


def _sync(file: _File, cached: bool) -> None:
    """Sync a file, and drop it from the page cache unless `cached` is True.

    Dropping the pages lets a large file reuse the same few pages while it is written. That matters
    in a virtual machine that has returned its free memory to the host, where each newly used page
    causes a page fault. Those faults were measured at 2 CPU seconds per GiB, and doubled the time
    for writing.
    """
    with file.borrow() as descriptor:
        sync_descriptor(descriptor)
        if not cached and sys.platform == "linux":
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)


def _write_all(descriptor: int, chunks: Sequence[bytes]) -> None:
    buffers = [memoryview(chunk) for chunk in chunks if chunk]
    while buffers:
        written = os.writev(descriptor, buffers[:IOV_MAX])
        # Drop the bytes that were written, which may end in the middle of a buffer.
        while written:
            first = buffers[0]
            if written < len(first):
                buffers[0] = first[written:]
                break
            written -= len(first)
            buffers.pop(0)


def _rename_durably(directories: _DurableDirectories, source: Path, target: Path) -> None:
    directories.make(target.parent)
    source.replace(target)
    sync_directory(target.parent)
    if source.parent != target.parent:
        sync_directory(source.parent)


def sync_directory(directory: Path) -> None:
    """Make the names in a directory survive a power cut. Raises OSError."""
    _sync_path(directory)


def _sync_path(path: Path) -> None:
    with closing_descriptor(os.open(path, os.O_RDONLY | os.O_CLOEXEC)) as descriptor:
        sync_descriptor(descriptor)


def sync_descriptor(descriptor: int) -> None:
    """Make the contents of an open file survive a power cut. Raises OSError."""
    # On macOS, `fsync` returns as soon as the bytes are in the drive's volatile cache.
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            # Do not fall back after a real failure: it is reported once, so fsync would succeed.
            if error.errno not in UNSUPPORTED:
                raise
        else:
            return
    os.fsync(descriptor)


def _link(source: Path, target: Path) -> None:
    make_private(target.parent)
    target.hardlink_to(source)


def _remove_trees(directories: _DurableDirectories, paths: Sequence[Path]) -> None:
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
        except OSError as error:
            if error.errno != errno.ENOTEMPTY:  # An entry was added meanwhile, as by a disk probe.
                raise
        else:
            return
    raise OSError(f"cannot remove {path}: its contents keep changing")


def _size(path: Path) -> int | None:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return None


def _find_sizes(paths: Sequence[Path]) -> list[int | None]:
    sizes: list[int | None] = []
    for path in paths:
        try:
            sizes.append(path.stat().st_size)
        except OSError:
            sizes.append(None)
    return sizes


def _list(directory: Path) -> list[str]:
    try:
        return sorted(entry.name for entry in directory.iterdir())
    except FileNotFoundError:
        return []
