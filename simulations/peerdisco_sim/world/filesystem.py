"""A simulated file system with a page cache, which loses unsynced data in a power cut.

Bytes are durable once their file was synced, names once a directory was. At a power cut every
write that was not synced is lost, kept or torn at a sector, each independently, and directory
changes survive up to a random point of the journal: so a rename may outlive the bytes it names. A
failed sync forgets its bytes: a later one reports success although they never reach the disk, as
Linux does.

Synchronous and without time; `disk.py` gives it delays and errors, `files.py` a worker's view.
"""

import builtins
import errno
import functools
import os
import random
from collections.abc import Callable
from pathlib import PurePosixPath
from typing import NoReturn

_SECTOR_BYTES = 512
_LOST, _TORN = 0.4, 0.7
_pure = functools.lru_cache(4096)(PurePosixPath)


class Inode:
    """The content of one simulated file, both in the page cache and on the disk."""

    __slots__ = ("data", "durable", "pending")

    def __init__(self) -> None:
        self.data = bytearray()
        self.durable = bytearray()
        self.pending: list[tuple[int, int]] = []

    def write(self, offset: int, data: bytes) -> None:
        """Put bytes into the page cache."""
        self.data[offset : offset + len(data)] = data
        self.pending.append((offset, len(data)))

    def sync(self) -> None:
        """Make everything durable."""
        for offset, size in self.pending:
            self._flush(offset, size)
        self.pending.clear()

    def fail_sync(self) -> None:
        """Simulate a failed sync: mark the dirty pages as clean without writing them."""
        self.pending.clear()

    def lose_power(self, draws: random.Random) -> None:
        """Decide whether each unsynced write is lost, torn or kept."""
        for offset, size in self.pending:
            fate = draws.random()
            if fate < _LOST:
                continue
            if fate < _TORN:
                size = draws.randrange(size + 1) // _SECTOR_BYTES * _SECTOR_BYTES
            self._flush(offset, size)
        self.pending.clear()
        self.data = bytearray(self.durable)

    def corrupt(self, draws: random.Random) -> None:
        """Flip one bit, on the disk and in the cache."""
        if not self.data:
            return
        position, bit = draws.randrange(len(self.data)), 1 << draws.randrange(8)
        self.data[position] ^= bit
        if position < len(self.durable):
            self.durable[position] = self.data[position]

    def _flush(self, offset: int, size: int) -> None:
        if len(self.durable) < offset:
            self.durable.extend(bytes(offset - len(self.durable)))
        self.durable[offset : offset + size] = self.data[offset : offset + size]


type Directory = dict[str, "Inode | Directory"]
type Change = Callable[["Tree"], None]


class Tree:
    """Maps paths to files and directories. Parents are created on demand."""

    def __init__(self) -> None:
        self._root: Directory = {}

    def find(self, path: str) -> Inode | Directory | None:
        """Return the file or directory at a path, or None if there is none."""
        entry: Inode | Directory = self._root
        for part in _parts(path):
            if not isinstance(entry, dict) or part not in entry:
                return None
            entry = entry[part]
        return entry

    def link(self, path: str, entry: Inode | Directory) -> None:
        """Store a file or directory at a path, replacing any file that is there."""
        *parents, name = _parts(path)
        directory = self._root
        for part in parents:
            below = directory.setdefault(part, {})
            if not isinstance(below, dict):
                _fail(errno.ENOTDIR, path)
            directory = below
        if isinstance(directory.get(name), dict) and not isinstance(entry, dict):
            _fail(errno.EISDIR, path)
        directory[name] = entry

    def unlink(self, path: str) -> None:
        """Remove a path and everything below it. A missing path is not an error."""
        *parents, name = _parts(path)
        directory = self.find("/".join(parents)) if parents else self._root
        if isinstance(directory, dict):
            directory.pop(name, None)

    def rename(self, source: str, target: str) -> None:
        """Rename a file or directory, replacing any file at the target path."""
        entry = self.find(source)
        if entry is None:
            _fail(errno.ENOENT, source)
        self.link(target, entry)
        self.unlink(source)

    def inodes(self) -> list[Inode]:
        return _inodes(self._root)

    def copy(self) -> Tree:
        copy = Tree()
        copy._root = _copy(self._root)
        return copy


class FileSystem:
    """A simulated file system that distinguishes durable from unsynced state.

    It has a directory tree that processes see, a tree that is durable, and a journal of the
    unsynced changes between them.
    """

    def __init__(self, draws: random.Random, capacity_bytes: int) -> None:
        self.capacity_bytes = capacity_bytes
        self.reserved_bytes = 0
        """The space that the metadata stores occupy."""
        self.foreign_bytes = 0
        """The space that other programs' files occupy."""
        self.metadata_bytes = 0
        """The reserve that only metadata may use; see `peerdisco.spec.disk_space`."""
        self._draws = draws
        self._tree = Tree()
        self._durable = Tree()
        self._journal: list[Change] = []
        self._used_bytes = 0

    @property
    def free_bytes(self) -> int:
        """The number of bytes that can still be written, excluding the reserve for metadata."""
        return max(0, self.unused_bytes - self.metadata_bytes)

    @property
    def unused_bytes(self) -> int:
        """The free space including the reserve, which only metadata may use."""
        used = self._used_bytes + self.reserved_bytes + self.foreign_bytes
        return max(0, self.capacity_bytes - used)

    def file(self, path: str) -> Inode | None:
        entry = self._tree.find(path)
        return None if isinstance(entry, dict) else entry

    def open(self, path: str) -> Inode:
        """Return the file at a path. Raises OSError if it is missing or a directory."""
        entry = self._tree.find(path)
        if entry is None:
            _fail(errno.ENOENT, path)
        if isinstance(entry, dict):
            _fail(errno.EISDIR, path)
        return entry

    def create(self, path: str) -> Inode:
        before = self.file(path)
        inode = Inode()
        self._change(lambda tree: tree.link(path, inode))
        if before is not None:
            self._used_bytes -= len(before.data)
        return inode

    def write(self, inode: Inode, offset: int, data: bytes, *, is_metadata: bool = False) -> None:
        """Write as much of `data` as fits, and raise OSError (ENOSPC) if the disk fills up."""
        available = self.unused_bytes if is_metadata else self.free_bytes
        growth = max(0, offset + len(data) - len(inode.data))
        missing = growth - available
        if missing > 0:
            data = data[: len(data) - missing]
        self._used_bytes += min(growth, available)
        if data:
            inode.write(offset, data)
        if missing > 0:
            _fail(errno.ENOSPC, "")

    def rename(self, source: str, target: str) -> None:
        if self._tree.find(source) is None:
            _fail(errno.ENOENT, source)
        if source == target:
            return
        replaced = self.file(target)
        self._change(lambda tree: tree.rename(source, target))
        if replaced is not None:
            self._used_bytes -= len(replaced.data)

    def link(self, source: str, target: str) -> None:
        """Create a hard link. Unlike on a real disk, the file's size counts once per name."""
        inode = self.open(source)
        if self._tree.find(target) is not None:
            _fail(errno.EEXIST, target)
        self._change(lambda tree: tree.link(target, inode))
        self._used_bytes += len(inode.data)

    def remove(self, path: str) -> None:
        """Remove a file or a whole directory; a missing one is not an error."""
        entry = self._tree.find(path)
        if entry is None:
            return
        gone = _inodes(entry) if isinstance(entry, dict) else [entry]
        self._change(lambda tree: tree.unlink(path))
        self._used_bytes -= sum(len(inode.data) for inode in gone)

    def paths(self, directory: str) -> builtins.list[str]:
        """Return the sorted paths of all files below a directory."""
        entry = self._tree.find(directory)
        return sorted(_paths(directory, entry)) if isinstance(entry, dict) else []

    def list(self, path: str) -> builtins.list[str]:
        """Return the sorted names in a directory."""
        entry = self._tree.find(path)
        if isinstance(entry, Inode):
            _fail(errno.ENOTDIR, path)
        return sorted(entry or {})

    def sync_names(self) -> None:
        """Make all directory changes so far durable.

        A sync cannot cover only some of them, because the journal is written in order.
        """
        for change in self._journal:
            _replay(change, self._durable)
        self._journal.clear()

    def lose_power(self) -> None:
        """Simulate a power cut: keep all durable data and a random part of the unsynced data."""
        for change in self._journal[: self._draws.randint(0, len(self._journal))]:
            _replay(change, self._durable)
        self._journal.clear()
        for inode in self._durable.inodes():
            inode.lose_power(self._draws)
        self._tree = self._durable.copy()
        self._used_bytes = sum(len(inode.data) for inode in self._tree.inodes())

    def corrupt(self, path: str) -> None:
        """Flip one bit of a file.

        If the file has replaced an older file, but not durably yet, the older file is corrupted
        too.

        Otherwise that copy, which is about to disappear, would count as a good one.
        """
        inode, older = self.open(path), self._durable.find(path)
        inode.corrupt(self._draws)
        if isinstance(older, Inode) and older is not inode:
            older.corrupt(self._draws)

    def _change(self, change: Change) -> None:
        change(self._tree)
        self._journal.append(change)


def check_path(path: str) -> str:
    """Return a path unchanged; raise ValueError if it would leave the data directory."""
    pure = _pure(path)
    if pure.is_absolute() or ".." in pure.parts or "\0" in path or not pure.parts:
        raise ValueError(f"not a path inside the data directory: {path!r}")
    return path


def _parts(path: str) -> list[str]:
    return list(_pure(path).parts)


def _replay(change: Change, tree: Tree) -> None:
    """Apply a directory change from the journal to `tree`.

    This cannot fail, because the change was valid when it was made, and all earlier changes have
    been applied.
    """
    try:
        change(tree)
    except OSError as error:
        raise AssertionError(f"the journal is out of order: {error}") from error


def _inodes(directory: Directory) -> list[Inode]:
    inodes: list[Inode] = []
    for entry in directory.values():
        inodes += _inodes(entry) if isinstance(entry, dict) else [entry]
    return inodes


def _paths(path: str, directory: Directory) -> list[str]:
    paths: list[str] = []
    for name, entry in directory.items():
        below = f"{path}/{name}"
        paths += _paths(below, entry) if isinstance(entry, dict) else [below]
    return paths


def _copy(directory: Directory) -> Directory:
    return {
        name: _copy(entry) if isinstance(entry, dict) else entry
        for name, entry in directory.items()
    }


def _fail(number: int, path: str) -> NoReturn:
    raise OSError(number, os.strerror(number), path)
