"""The node's end of task processes: requested from a parent process, each with its own socket.

What a task prints comes through a pipe, so it arrives at once and survives the task. The other end
is in `peerdisco/worker/process/`.

The parent of all task processes adopts and kills orphans. If it is killed itself they survive, but
still have the mark in their environment that it got from the node. The node kills these leftovers
when it notices that, and before it starts a new parent (Linux only).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
import sys
import tempfile
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from peerdisco.host.hardware.free_memory import memory_of_tree
from peerdisco.machine import PrintSink
from peerdisco.spec.resources import Variables
from peerdisco.worker.foreign.user import WorkerUser
from peerdisco.worker.process.allocators import allocator_variables
from peerdisco.worker.process.handover import OWNER_VARIABLE, Descriptors, ProcessRequest, send
from peerdisco.worker.process.stacks import ASK, INSIST, LISTENER, send_request

FRAME_BYTES_MAX = 64 * 1024 * 1024
"""A longer frame means that the worker is broken."""

SEND_TIMEOUT_S = 5.0

WORKER = "peerdisco.worker"

READ_BYTES = 1 << 16
READS_MAX = 64
"""Maximum number of reads of a process's output before the loop runs something else."""

NOT_FORKED = "" if sys.platform == "linux" else "processes cannot be forked safely on this system"

MATHS_THREADS = (
    "OMP_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "POLARS_MAX_THREADS",
)
"""Set to 1 by default, since a task without `cpus` has one slot. Libraries that start a thread
per core on import would use the cores of all other slots, and could not be forked."""

OOM_COUNTERS = ("memory.events", "memory.oom_control")
"""The files with a control group's count of out-of-memory kills, in cgroup v2 and v1."""

STACKS_WAIT_S = 1.5
STACKS_POLL_S = 0.02
"""How long a process has to write its stacks after each signal, and how often they are read."""
STACKS_END = b" in run_tasks\n"
"""The outermost frame that matters, of the thread that is written last."""

SCANS_MAX = 10
"""Scans for leftover processes repeat, since one may start another just before it is killed."""


@dataclass(frozen=True, slots=True)
class _Parent:
    process: asyncio.subprocess.Process
    control: socket.socket
    log: IO[bytes]


class HostProcesses:
    """Starts processes through `python -m peerdisco.worker`, which it keeps running.

    Args:
        worker_user: Runs workers in other languages, if not the node's own user.
        environment: The folder of a virtual environment to run in, instead of the node's own.
    """

    def __init__(
        self, root: Path, worker_user: WorkerUser | None = None, environment: Path | None = None
    ) -> None:
        self._root = root
        self._environment = environment
        self._is_closed = False
        self._worker_user = worker_user.variable() if worker_user else {}
        self._parent: _Parent | None = None
        self._starting = asyncio.Lock()
        self._fresh: dict[str, dict[Variables, str]] = {}
        """Why the processes of a job's pack, with these variables, cannot be forked."""
        self._oom_kills = OomKills()

    async def prepare(self) -> None:
        await self._running_parent()

    async def start_worker(
        self, pack: str, path: str, variables: Variables = (), inherited: Variables = ()
    ) -> HostProcess:
        parent = await self._running_parent()
        fresh = NOT_FORKED or self._fresh.get(pack, {}).get(variables, "")
        frames, theirs = socket.socketpair()
        frames.setblocking(False)
        output, their_output = os.pipe()
        status, their_status = os.pipe()
        stacks, their_stacks = os.pipe()
        descriptors = Descriptors(theirs.detach(), their_output, their_status, their_stacks)
        try:
            request = ProcessRequest(pack, path, fresh, variables, self._environment_of(inherited))
            _send_whole(parent.control, request, descriptors)
        except BaseException:
            frames.close()
            os.close(output)
            os.close(status)
            os.close(stacks)
            raise
        finally:
            descriptors.close()

        def on_fresh(why: str) -> None:
            self._fresh.setdefault(pack, {})[variables] = why

        return HostProcess(frames, output, status, stacks, self._oom_kills, on_fresh)

    def _environment_of(self, inherited: Variables) -> dict[bytes, bytes] | None:
        """Return the environment that the parent would have if it started with these variables."""
        if not inherited:
            return None
        variables = worker_variables(self._environment, dict(inherited))
        variables |= self._mark() | self._worker_user
        return {os.fsencode(name): os.fsencode(value) for name, value in variables.items()}

    def forget(self, pack: str) -> None:
        self._fresh.pop(pack, None)
        if self._parent is not None:
            with contextlib.suppress(OSError):  # the parent is gone, and all its children
                send(self._parent.control, ProcessRequest(pack))

    async def close(self) -> None:
        self._is_closed = True
        async with self._starting:
            if (parent := self._parent) is not None:
                self._parent = None
                self._disconnect(parent)  # the parent then kills its children and exits
                parent.log.close()
                await parent.process.wait()

    async def _running_parent(self) -> _Parent:
        async with self._starting:
            if self._is_closed:
                raise OSError("the parent process of its workers has been ended")
            parent = self._parent
            if parent is not None and parent.process.returncode is not None:
                self._parent = None
                self._disconnect(parent)
                with parent.log:
                    parent.log.seek(0)
                    printed = parent.log.read().decode(errors="replace").strip()
                parent = None
                if printed:
                    raise OSError(
                        f"the parent process of all tasks exited: {printed.splitlines()[-1]}"
                    )
            if parent is None:
                parent = self._parent = await self._start_parent()
                # The parent never writes here, so a readable socket means that it has closed.
                loop = asyncio.get_running_loop()
                loop.add_reader(parent.control, self._on_parent_gone, parent)
            return parent

    def _on_parent_gone(self, parent: _Parent) -> None:
        """Kill the dead parent's leftover processes now: this node may never start a new parent."""
        asyncio.get_running_loop().remove_reader(parent.control)
        kill_leftovers(self._mark())

    def _mark(self) -> dict[str, str]:
        return mark_of(self._root, self._environment.name if self._environment else None)

    @staticmethod
    def _disconnect(parent: _Parent) -> None:
        asyncio.get_running_loop().remove_reader(parent.control)
        parent.control.close()

    async def _start_parent(self) -> _Parent:
        mark, environment = self._mark(), self._environment
        kill_leftovers(mark)
        control, theirs = socket.socketpair()
        control.setblocking(False)
        log = tempfile.TemporaryFile("ab+", dir=self._root, prefix="worker-")  # noqa: SIM115 - kept
        try:
            process = await asyncio.create_subprocess_exec(
                environment / "bin/python" if environment else sys.executable,
                "-m",
                WORKER,
                str(theirs.fileno()),
                stdin=asyncio.subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self._root,
                env=worker_variables(environment) | mark | self._worker_user,
                pass_fds=(theirs.fileno(),),
                start_new_session=True,
            )
        except BaseException:
            control.close()
            log.close()
            raise
        finally:
            theirs.close()
        return _Parent(process, control, log)


class HostProcess:
    """One task process.

    Args:
        frames: The socket for messages.
        output: The pipe of what it prints.
        status: The pipe of its parent's reports about it; see `handover.py`.
        stacks: The pipe to which it writes its stacks when it is asked.
        on_fresh: Called with the reason if the job's processes cannot be forked.
    """

    def __init__(
        self,
        frames: socket.socket,
        output: int,
        status: int,
        stacks: int,
        oom_kills: OomKills,
        on_fresh: Callable[[str], object],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._frames = frames
        self._received = b""
        self._output = output
        self._printed: PrintSink | None = None
        self._status = status
        self._stacks = stacks
        self._listener = 0
        self._asking = asyncio.Lock()
        self._partial_report = b""
        self._on_fresh = on_fresh
        self._pid = 0
        self._is_unwanted = False
        self._ended: asyncio.Future[int] = self._loop.create_future()
        self._oom_kills = oom_kills
        self._oom_kills_before = oom_kills.count()
        os.set_blocking(output, False)
        os.set_blocking(status, False)
        os.set_blocking(stacks, False)
        self._loop.add_reader(status, self._read_status)

    async def send(self, frame: bytes, output: PrintSink) -> None:
        if self._ended.done():
            raise ConnectionResetError("the process has exited")
        if self._printed is None:
            self._loop.add_reader(self._output, self._read_output)
        self._printed = output
        await self._loop.sock_sendall(self._frames, len(frame).to_bytes(4, "big") + frame)

    async def receive(self) -> bytes | None:
        try:
            size = int.from_bytes(await self._exactly(4), "big")
            if size > FRAME_BYTES_MAX:
                self.kill()
                return None
            return await self._exactly(size)
        except ConnectionError:
            return None
        finally:
            self._read_output()

    def kill(self) -> None:
        self._is_unwanted = True
        if self._pid and not self._ended.done():
            self._kill_group()

    def terminate(self) -> None:
        if not self._pid:
            self.kill()
        elif not self._ended.done():
            with contextlib.suppress(ProcessLookupError):
                os.kill(self._pid, signal.SIGTERM)

    async def wait(self) -> int:
        status = await asyncio.shield(self._ended)
        self._frames.close()
        return status

    def ran_out_of_memory(self) -> bool:
        is_killed = self._ended.done() and self._ended.result() == -signal.SIGKILL
        return is_killed and self._oom_kills.count() > self._oom_kills_before

    def memory_bytes(self) -> int:
        return memory_of_tree(self._pid) if self._pid and not self._ended.done() else 0

    async def stacks(self) -> bytes:
        async with self._asking:
            self._read_stacks()  # a late response to an earlier request
            dump = b""
            for number in (ASK, INSIST):
                if dump or not self._pid or self._ended.done():
                    break
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    send_request(self._pid, self._listener, number)
                deadline = self._loop.time() + STACKS_WAIT_S
                while STACKS_END not in dump and self._loop.time() < deadline:
                    await asyncio.sleep(STACKS_POLL_S)
                    dump += self._read_stacks()
            return dump

    def _read_stacks(self) -> bytes:
        data = b""
        with contextlib.suppress(BlockingIOError):
            data = b"" if self._ended.done() else os.read(self._stacks, READ_BYTES)
        if not self._listener and data.startswith(LISTENER):
            line, _, data = data.partition(b"\n")
            self._listener = int(line.removeprefix(LISTENER))
        return data

    async def _exactly(self, size: int) -> bytes:
        """Receive exactly `size` bytes. Raises ConnectionError when the process sends no more."""
        while len(self._received) < size:
            if self._frames.fileno() < 0:
                raise ConnectionResetError("the process was already waited for")
            part = await self._loop.sock_recv(self._frames, max(READ_BYTES, size))
            if not part:
                raise ConnectionResetError("the process has exited")
            self._received += part
        data, self._received = self._received[:size], self._received[size:]
        return data

    def _read_output(self) -> None:
        if self._printed is None or self._output < 0:
            return
        with contextlib.suppress(BlockingIOError):
            for _ in range(READS_MAX):
                data = os.read(self._output, READ_BYTES)
                if not data:
                    self._loop.remove_reader(self._output)
                    return
                self._printed.write(data)

    def _read_status(self) -> None:
        """Read the parent's reports; the end of that pipe means that the process has ended."""
        data = os.read(self._status, 4096)
        *lines, self._partial_report = (self._partial_report + data).split(b"\n")
        for line in lines:
            word, _, rest = line.decode().partition(" ")
            if word == "started":
                self._pid = int(rest)
                if self._is_unwanted:
                    self._kill_group()
            elif word == "fresh":
                self._on_fresh(rest)
            elif word == "ended":
                self._end(int(rest))
        if not data and not self._ended.done():
            self._end(-signal.SIGKILL)  # its parent died, which killed it

    def _end(self, status: int) -> None:
        self._ended.set_result(status)
        if self._pid:
            self._kill_group()  # the process's descendants end with it
        self._read_output()
        if self._printed is not None:
            self._loop.remove_reader(self._output)
        self._loop.remove_reader(self._status)
        os.close(self._output)
        os.close(self._status)
        os.close(self._stacks)
        self._output = -1

    def _kill_group(self) -> None:
        # A task that ran `sudo` may leave a process that only root can end.
        with contextlib.suppress(ProcessLookupError, PermissionError):
            try:
                os.killpg(self._pid, signal.SIGKILL)
            except ProcessLookupError:
                if not self._ended.done():  # the process has not created its group yet
                    os.kill(self._pid, signal.SIGKILL)


def _send_whole(control: socket.socket, request: ProcessRequest, descriptors: Descriptors) -> None:
    """Send a request. Requests with variables may fill the socket, and must not be cut off."""
    control.settimeout(SEND_TIMEOUT_S)
    try:
        send(control, request, descriptors)
    finally:
        control.setblocking(False)


def worker_variables(
    environment: Path | None = None, inherited: Mapping[str, str] = os.environ
) -> dict[str, str]:
    """The environment variables for a worker: this process's, set to import the same peerdisco.

    A virtual `environment` has its own peerdisco, so the node's Python paths are removed.
    """
    packages = str(Path(__file__).parents[3])
    known = inherited.get("PYTHONPATH", "")
    paths = [packages, *(path for path in known.split(os.pathsep) if path and path != packages)]
    variables = {
        **dict.fromkeys(MATHS_THREADS, "1"),
        **allocator_variables(),
        **inherited,
        "PYTHONPATH": os.pathsep.join(paths),
        # A partition function may call `hash`, which must agree for a string in every worker.
        "PYTHONHASHSEED": "0",
    }
    if environment is not None:
        for name in ("PYTHONPATH", "PYTHONHOME", "PYTHONPYCACHEPREFIX"):
            variables.pop(name, None)
        variables["PATH"] = os.pathsep.join(
            [str(environment / "bin"), *os.get_exec_path(inherited)]
        )
        variables["VIRTUAL_ENV"] = str(environment)
    return variables


class OomKills:
    """Counts out-of-memory kills in this process's control group, or else on the whole machine."""

    def __init__(self, proc: Path = Path("/proc"), groups: Path = Path("/sys/fs/cgroup")) -> None:
        self._file = next(
            (file for file in _oom_counter_files(proc, groups) if _oom_count(file) is not None),
            proc / "vmstat",
        )

    def count(self) -> int:
        """The number of kills so far; 0 where the system does not report it."""
        return _oom_count(self._file) or 0


def _oom_counter_files(proc: Path, groups: Path) -> list[Path]:
    """List the files that may count OOM kills: in our cgroup, or at the root in a container."""
    found = []
    for line in _text(proc / "self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers in ("", "memory"):
            root = groups / controllers
            name = OOM_COUNTERS[controllers == "memory"]
            found += [root / path.lstrip("/") / name, root / name]
    return found


def _oom_count(file: Path) -> int | None:
    for line in _text(file).splitlines():
        name, _, value = line.partition(" ")
        if name == "oom_kill":
            return int(value)
    return None


def _text(file: Path) -> str:
    try:
        return file.read_text()
    except OSError:
        return ""


def mark_of(root: Path, part: str | None = None) -> dict[str, str]:
    """The environment variable that marks a node's task processes and their descendants.

    It identifies the node's data directory, whatever path leads to it. The processes of an
    environment, and those of builds, are each a `part` with a mark of its own.
    """
    status = root.stat()
    node = f"{status.st_dev}:{status.st_ino}"
    return {OWNER_VARIABLE: node if part is None else f"{node}/{part}"}


def kill_leftovers(mark: dict[str, str], *, is_prefix: bool = False) -> None:
    """Kill all processes with that mark. Call it only while no parent of tasks is running."""
    [wanted] = [f"\0{name}={value}".encode() for name, value in mark.items()]
    wanted += b"" if is_prefix else b"\0"
    for _ in range(SCANS_MAX):
        found = False
        for entry in Path("/proc").glob("[0-9]*"):
            # The process may have ended meanwhile, or belong to another user.
            with contextlib.suppress(OSError):
                if wanted in b"\0" + (entry / "environ").read_bytes():
                    os.kill(int(entry.name), signal.SIGKILL)
                    found = True
        if not found:
            break
