"""A simulated disk, which implements `peerdisco.machine.Disk` on a simulated file system.

Every primitive step (write, sync, rename, directory sync) takes virtual time, so a crash can fall
between any two steps. `before_step` lets a scenario crash the node at the n-th step. A call
continues even if its caller is cancelled, as in the threads of `peerdisco.host.storage.disk`, and
stops only when its process ends. Errors are switched on and off in `faults`. The disk's contents
survive process restarts.
"""

import asyncio
import builtins
import errno
import math
import os
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from typing import Any

from peerdisco.machine import Space
from peerdisco.spec.disk_space import reserve_of
from peerdisco_common.background import try_set_exception, try_set_result
from peerdisco_sim.world.filesystem import FileSystem, Inode, check_path
from peerdisco_sim.world.node import Device, SimNode

type Step = tuple[str, str, int]
"""One primitive step of a disk: its operation, its path and its size in bytes."""

type Steps[T] = Generator[Step, None, T]
"""A disk call as a generator that yields each step. A failing step's OSError is thrown into it."""

_STEP_S = 30e-6
_BYTE_S = 1 / 500e6
_SYNC_S_MIN = 0.5e-3
_SYNC_S_MAX = 5e-3


CAPACITY_BYTES = 32 << 30
DEVICE_ERRNOS = (errno.EIO, errno.ENOSPC, errno.EROFS)
"""The errors that a simulated disk returns."""

STALL_STEP_S = 0.5
"""How often an operation on a stalled disk checks whether it can continue."""

ERROR_GRACE_S = 10.0
"""The time after a disk error in which a node may log it or exit because of it."""


@dataclass(slots=True)
class DiskFaults:
    """The current faults of a disk.

    Attributes:
        read_error: errno of every read, 0 for none.
        write_error: errno of every write, creation, rename and removal, 0 for none.
        sync_error: errno of every sync, 0 for none.
        create_error: errno of every creation of a file, 0 for none.
        read_only_folder: A folder in which every change fails with EROFS, "" for none.
        is_stalled: Whether all operations hang until this is switched off.
        slowness: Factor on every duration.
    """

    read_error: int = 0
    write_error: int = 0
    sync_error: int = 0
    create_error: int = 0
    read_only_folder: str = ""
    is_stalled: bool = False
    slowness: float = 1.0


class SimDisk(Device):
    """The `peerdisco.machine.Disk` of a simulated node. Its page cache outlives the process."""

    def __init__(self, node: SimNode, capacity_bytes: int = CAPACITY_BYTES) -> None:
        self.world = node.world
        self.faults = DiskFaults()
        self.before_step: Callable[[str, str], None] | None = None
        """Called with the step (`write`, `sync`, `rename`, ...) and the path before each step."""
        self.errors = 0
        """The number of errors that the disk has returned."""
        self.failed_at = -math.inf
        self.files = FileSystem(node.world.stream(node.name, "disk"), capacity_bytes)
        self.files.metadata_bytes = reserve_of(capacity_bytes)
        self._durations = node.world.stream(node.name, "disk durations")

    # -- the interface -----------------------------------------------------------------------

    async def read(self, path: str, offset: int = 0, size: int | None = None) -> bytes:

        def read() -> bytes:
            data = self.files.open(path).data
            return bytes(data[offset : len(data) if size is None else offset + size])

        return await self.call(_after(("read", check_path(path), size or 0), read))

    async def read_ranges(self, ranges: Sequence[tuple[str, int, int]]) -> bytes:
        return b"".join([await self.read(*file_range) for file_range in ranges])

    async def write(self, path: str, data: bytes) -> None:
        await self.call(self._write(check_path(path), data))

    async def save(self, path: str, data: bytes) -> None:
        await self.call(self._save(check_path(path), data))

    async def create(self, path: str, *, durable: bool = False, cached: bool = True) -> SimWriter:
        del durable, cached  # performance hints, which the simulated disk ignores
        step = ("create", check_path(path), 0)
        return SimWriter(self, path, await self.call(_after(step, lambda: self.files.create(path))))

    async def sync(self, path: str) -> None:
        await self.call(sync(self.files.open(check_path(path)), path))

    async def rename(self, source: str, target: str) -> None:
        await self.call(self._rename(check_path(source), check_path(target)))

    async def link(self, source: str, target: str) -> None:
        step = ("create", check_path(target), 0)
        await self.call(_after(step, lambda: self.files.link(check_path(source), target)))

    async def remove(self, path: str) -> None:
        await self.call(_after(("remove", check_path(path), 0), lambda: self.files.remove(path)))

    async def remove_tree(self, *paths: str) -> None:
        await self.call(self._remove_all(list(map(check_path, paths))))

    async def size(self, path: str) -> int | None:
        return (await self.sizes([path]))[0]

    async def sizes(self, paths: Sequence[str]) -> Sequence[int | None]:

        def sizes() -> Sequence[int | None]:
            inodes = map(self.files.file, map(check_path, paths))
            return [None if inode is None else len(inode.data) for inode in inodes]

        return await self.call(_after(("stat", check_path(paths[0]) if paths else "", 0), sizes))

    async def list(self, directory: str) -> builtins.list[str]:
        step = ("stat", check_path(directory), 0)
        return await self.call(_after(step, lambda: self.files.list(directory)))

    async def space(self) -> Space:
        files = self.files
        step = ("stat", "", 0)
        return await self.call(_after(step, lambda: Space(files.free_bytes, files.capacity_bytes)))

    # -- calls of several steps --------------------------------------------------------------

    def _write(self, path: str, data: bytes) -> Steps[None]:
        temporary = path + ".new"
        yield "create", temporary, 0
        inode = self.files.create(temporary)
        yield from self.append(inode, temporary, data, is_metadata=True)
        yield from sync(inode, temporary)
        yield from self._rename(temporary, path)

    def _save(self, path: str, data: bytes) -> Steps[None]:
        yield "create", path, 0
        yield from self.append(self.files.create(path), path, data)

    def _remove_all(self, paths: Sequence[str]) -> Steps[None]:
        for path in paths:
            yield "remove", path, 0
            self.files.remove(path)

    def _rename(self, source: str, target: str) -> Steps[None]:
        yield "rename", target, 0
        self.files.rename(source, target)
        yield "sync directory", target, 0
        self.files.sync_names()

    def append(
        self, inode: Inode, path: str, data: bytes, *, is_metadata: bool = False
    ) -> Steps[None]:
        """Write at the end of a file."""
        yield "write", path, len(data)
        try:
            self.files.write(inode, len(inode.data), data, is_metadata=is_metadata)
        except OSError:
            self.count_error()
            raise

    # -- time and faults ---------------------------------------------------------------------

    async def call[T](self, steps: Steps[T]) -> T:
        """Run a disk call as a series of steps, and return its result.

        Each step takes virtual time, and may fail because of an injected fault.
        """
        call = _Call(steps, asyncio.get_running_loop())
        self._begin(call, next(steps))
        result: T = await call.done
        return result

    def _begin(self, call: _Call, step: Step) -> None:
        call.step = operation, path, size = step
        if self.before_step is not None:
            self.before_step(operation, path)
        # Use a world event: a timer of the process's loop would take two dispatches.
        self.world.push(self.world.now + self.duration(operation, size), self._go_on, call)

    def _go_on(self, call: _Call) -> None:
        """Complete the current step of a disk call, and begin the next step.

        This happens even if no task is waiting for the call any more.
        """
        if call.loop.is_closed():
            return
        if self.faults.is_stalled:
            self.world.push(self.world.now + STALL_STEP_S, self._go_on, call)
            return
        operation, path, _ = call.step
        number = self.error(operation, path)
        try:
            if number:
                step = call.steps.throw(OSError(number, os.strerror(number), path))
            else:
                step = next(call.steps)
        except StopIteration as end:
            try_set_result(call.done, end.value)
        except Exception as error:
            try_set_exception(call.done, error)
        else:
            self._begin(call, step)

    def duration(self, operation: str, size: int = 0) -> float:
        """Return the virtual seconds that a disk step takes, including any current slowdown."""
        base = _STEP_S
        if operation.startswith("sync"):
            base = self._durations.uniform(_SYNC_S_MIN, _SYNC_S_MAX)
        return (base + size * _BYTE_S) * self.faults.slowness

    def error(self, operation: str, path: str = "") -> int:
        """Return the errno with which a disk operation would fail now, or 0 if it would succeed.

        A full disk still allows removals.
        """
        faults = self.faults
        number = 0
        if operation == "read":
            number = faults.read_error
        elif operation.startswith("sync"):
            number = faults.sync_error
        elif operation in ("write", "create", "rename") or (
            operation == "remove" and faults.write_error != errno.ENOSPC
        ):
            number = faults.write_error or (faults.create_error if operation == "create" else 0)
            if faults.read_only_folder and path.startswith(f"{faults.read_only_folder}/"):
                number = errno.EROFS
        if number:
            self.count_error()
        return number

    def count_error(self) -> None:
        """Record that the disk returns an error now."""
        self.errors += 1
        self.failed_at = self.world.now

    @property
    def has_just_failed(self) -> bool:
        """Whether the disk failed recently enough to explain an error on its machine."""
        return self.world.now - self.failed_at <= ERROR_GRACE_S

    def corrupt(self, path: str) -> None:
        """Flip one bit of a file, silently."""
        self.files.corrupt(path)

    def power_failed(self) -> None:
        """Lose or tear the writes that were not synced."""
        self.files.lose_power()


class _Call:
    """A disk call in progress, with the event loop of the process that made it."""

    def __init__(self, steps: Steps[Any], loop: asyncio.AbstractEventLoop) -> None:
        self.steps = steps
        self.loop = loop
        self.done: asyncio.Future[Any] = loop.create_future()
        self.step: Step = ("", "", 0)


def _after[T](step: Step, effect: Callable[[], T]) -> Steps[T]:
    yield step
    return effect()


def sync(inode: Inode, path: str) -> Steps[None]:
    """Make a file's bytes durable.

    If the sync fails, those bytes never reach the disk.
    """
    try:
        yield "sync", path, 0
    except OSError:
        inode.fail_sync()
        raise
    inode.sync()


class SimWriter:
    """The `peerdisco.machine.FileWriter` of a simulated disk."""

    def __init__(self, disk: SimDisk, path: str, inode: Inode) -> None:
        self._disk = disk
        self._path = path
        self._inode = inode
        self._closed = False

    async def write(self, chunks: Sequence[bytes]) -> None:
        self._check()
        await self._disk.call(self._disk.append(self._inode, self._path, b"".join(chunks)))

    async def skip(self, size: int) -> None:
        raise AssertionError(
            f"cannot skip {size} bytes: simulated data transfers must call `write`"
        )

    async def sync(self) -> None:
        """Make the file's content durable.

        The name of a new file becomes durable only after `Disk.rename`.
        """
        self._check()
        await self._disk.call(sync(self._inode, self._path))

    async def close(self) -> None:
        self._closed = True

    def _check(self) -> None:
        if self._closed:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF), self._path)
