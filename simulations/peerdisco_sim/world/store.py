"""A simulated `peerdisco.machine.MetadataStore`, whose commits take virtual time.

The contents of a `StoreFile` are on the disk, and survive restarts. A commit that has returned is
durable. A group of commits that was being synced during a crash or power cut is applied entirely or
not at all, at random. The same holds for a group whose commit failed, and the store then fails
until it is reopened.
"""

import asyncio
import bisect
import copy
import errno
import os
from collections.abc import Sequence
from dataclasses import dataclass

from peerdisco.machine import Write
from peerdisco_common.background import try_set_result
from peerdisco_sim.world.disk import STALL_STEP_S, SimDisk
from peerdisco_sim.world.node import Device, SimNode

_PENDING_BATCHES_MAX = 100_000


@dataclass(frozen=True, slots=True)
class WriteBatch:
    """The writes of one `commit` call, and the future that completes when they are durable."""

    writes: tuple[Write, ...]
    done: asyncio.Future[None]

    @property
    def size_bytes(self) -> int:
        return sum(len(key) + len(value or b"") for key, value in self.writes)


class StoreFile(Device):
    """The contents of one metadata store on a node's disk, which survive restarts."""

    def __init__(self, node: SimNode, disk: SimDisk, name: str) -> None:
        self.disk = disk
        self.name = name
        self._draws = node.world.stream(node.name, "store", name)
        self._values: dict[bytes, bytes] = {}
        self._keys: list[bytes] = []
        self._undecided: list[WriteBatch] = []
        self._opened: SimStore | None = None

    def open(self) -> SimStore:
        """Open the store for a process.

        Raises OSError if it is already open, like SQLite's lock.
        """
        if self._opened is not None and not self._opened.is_closed:
            raise OSError(errno.EBUSY, os.strerror(errno.EBUSY), self.name)
        self._decide()
        self._opened = SimStore(self)
        return self._opened

    def snapshot(self) -> StoreFile:
        """Return a separate file with the data that has been committed so far."""
        file = copy.copy(self)
        file._values = dict(self._values)
        file._keys = list(self._keys)
        file._undecided = []
        file._opened = None
        return file

    def get(self, key: bytes) -> bytes | None:
        return self._values.get(key)

    def scan(
        self, start: bytes, end: bytes, limit: int, reverse: bool
    ) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` committed key-value pairs with `start <= key < end`."""
        first = bisect.bisect_left(self._keys, start)
        last = bisect.bisect_left(self._keys, end)
        keys = self._keys[max(first, last - limit) : last] if reverse else self._keys[first:last]
        if reverse:
            keys.reverse()
        return [(key, self._values[key]) for key in keys[:limit]]

    def begin(self, batches: Sequence[WriteBatch]) -> None:
        """Mark batches as being written, so that a crash may keep or lose them."""
        self._undecided = list(batches)

    def finish(self) -> None:
        """Apply the batches that were being written, which are now durable."""
        batches, self._undecided = self._undecided, []
        for batch in batches:
            for key, value in batch.writes:
                self._apply(key, value)

    def process_died(self) -> None:
        """Close the store, and decide at random whether the commit in flight survives."""
        self._opened = None
        self._decide()

    def _decide(self) -> None:
        if self._undecided and self._draws.random() < 0.5:
            self.finish()
        self._undecided = []

    def _apply(self, key: bytes, value: bytes | None) -> None:
        before = self._values.pop(key, None)
        if before is not None:
            self.disk.files.reserved_bytes -= len(key) + len(before)
        position = bisect.bisect_left(self._keys, key)
        if value is not None:
            self._values[key] = value
            self.disk.files.reserved_bytes += len(key) + len(value)
            if before is None:
                self._keys.insert(position, key)
        elif before is not None:
            del self._keys[position]


class SimStore:
    """The `peerdisco.machine.MetadataStore` of a simulated node."""

    def __init__(self, file: StoreFile) -> None:
        self._file = file
        self._pending: list[WriteBatch] = []
        self._in_flight: list[WriteBatch] = []
        self.failure: OSError | None = None
        self._idle: asyncio.Future[None] | None = None
        """The future that `close` awaits until no commit is in flight."""
        self.is_closed = False
        self.batches = 0

    def get(self, key: bytes) -> bytes | None:
        self._check_readable()
        return self._file.get(key)

    def scan(
        self, start: bytes, end: bytes, *, limit: int = 1000, reverse: bool = False
    ) -> list[tuple[bytes, bytes]]:
        self._check_readable()
        return self._file.scan(start, end, limit, reverse)

    async def commit(self, writes: Sequence[Write]) -> None:
        if self.failure is not None:
            self._file.disk.count_error()
            raise OSError(errno.EIO, f"refused after an earlier failure: {self.failure}")
        if self.is_closed:
            raise OSError(errno.EBADF, f"{self._file.name}: the store is closed")
        if len(self._pending) >= _PENDING_BATCHES_MAX:
            raise OSError(errno.EAGAIN, f"{_PENDING_BATCHES_MAX} batches already wait")
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._pending.append(WriteBatch(tuple(writes), done))
        self.batches += bool(writes)
        self._start()
        await done  # a cancelled caller stops waiting; the writes continue

    async def shrink(self) -> None:
        """Do nothing, because a simulated deletion frees its space at once."""

    async def close(self) -> None:
        if self.is_closed:
            return
        self.is_closed = True
        if self._in_flight:
            self._idle = asyncio.get_running_loop().create_future()
            await self._idle

    def _start(self) -> None:
        """Start syncing all pending batches as one group, unless a sync is already in progress."""
        if self._in_flight:
            return
        if not self._pending:
            if self._idle is not None and not self._idle.done():
                self._idle.set_result(None)
            return
        self._in_flight, self._pending = self._pending, []
        self._file.begin(self._in_flight)
        size = sum(batch.size_bytes for batch in self._in_flight)
        disk = self._file.disk
        if disk.before_step is not None:
            disk.before_step("commit", self._file.name)
        asyncio.get_running_loop().call_later(disk.duration("sync", size), self._finished, size)

    def _finished(self, size: int) -> None:
        disk = self._file.disk
        if disk.faults.is_stalled:
            asyncio.get_running_loop().call_later(STALL_STEP_S, self._finished, size)
            return
        number = disk.error("sync") or disk.error("write")
        if size > disk.files.unused_bytes:
            number = number or errno.ENOSPC
            disk.count_error()
        if number:
            self._poison(OSError(number, os.strerror(number), self._file.name))
            return
        self._file.finish()
        batches, self._in_flight = self._in_flight, []
        for batch in batches:
            try_set_result(batch.done, None)
        self._start()

    def _check_readable(self) -> None:
        """Raise an error for a node's read while its disk has a read fault.

        Reads by checkers always succeed.
        """
        disk = self._file.disk
        if not disk.faults.read_error or disk.world.current is None:
            return
        failure = OSError(disk.error("read"), os.strerror(disk.faults.read_error), self._file.name)
        self.failure = self.failure or failure
        raise failure

    def _poison(self, failure: OSError) -> None:
        """Fail the current commit and all later ones, since the disk's state is unknown."""
        self.failure = failure
        batches = self._in_flight + self._pending
        self._in_flight = []
        self._pending = []
        for batch in batches:
            if not batch.done.done():
                batch.done.set_exception(failure)
                batch.done.exception()  # mark it retrieved, in case the caller was cancelled
        self._start()
