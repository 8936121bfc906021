"""Starts and controls the processes that run tasks. Their own code is in `worker/process/`.

The node does not fork these processes itself. It keeps one *parent* process running, and sends it a
request for each task process. Every task process has its own socket for messages. Its output comes
through a pipe, so that the output arrives immediately and survives a crash of the task.

The parent adopts and kills orphans. If the parent itself is killed, the node kills the remaining
processes (`leftovers.py`).
"""

import asyncio
import contextlib
import os
import signal
import socket
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import IO, Protocol

import msgspec

from peerdisco.host.hardware.free_memory import memory_of_tree
from peerdisco.host.processes.leftovers import kill_leftovers, process_marker
from peerdisco.host.processes.oom_kills import OomKills
from peerdisco.host.processes.variables import worker_variables
from peerdisco.host.socket_pairs import connect_to_child
from peerdisco.machine import PrintSink
from peerdisco.spec.resources import Variables
from peerdisco.worker.foreign.user import WorkerUser
from peerdisco.worker.messages import END_OF_JOB
from peerdisco.worker.process.handover import SYSTEM_CANNOT_FORK, Descriptors, ProcessRequest, send
from peerdisco.worker.process.stacks import ASK, INSIST, LISTENER, send_request

FRAME_BYTES_MAX = 64 * 1024 * 1024
"""A longer frame means that the worker is broken."""

SEND_TIMEOUT_S = 5.0

WORKER = "peerdisco.worker"

READ_BYTES = 1 << 16
READS_MAX = 64
"""The limit on consecutive reads of a process's output, so that the loop is not starved."""

NOT_FORKED = "" if sys.platform == "linux" else SYSTEM_CANNOT_FORK

STACKS_WAIT_S = 1.5
"""How long a process has to write its stack traces after each signal."""
STACKS_POLL_S = 0.02
STACKS_END = b" in run_tasks\n"
"""Marks a dump as complete: this is the outermost relevant frame of the last thread in it."""


class _Child(Protocol):
    @property
    def returncode(self) -> int | None: ...

    async def wait(self) -> object: ...


class WorkersParent(msgspec.Struct, frozen=True):
    """The node's handle on the process that forks the workers."""

    process: _Child
    control: socket.socket
    log: IO[bytes]


class HostProcesses:
    """Starts a real node's workers from a long-lived parent, `python -m peerdisco.worker`.

    Args:
        worker_user: The user that runs non-Python workers, or None for the node's own user.
        environment: The folder of the virtual environment to run in, or None for the node's own.
        niceness: The niceness of the workers, or 0 for the node's own.
    """

    def __init__(
        self,
        root: Path,
        worker_user: WorkerUser | None = None,
        environment: Path | None = None,
        *,
        niceness: int = 0,
    ) -> None:
        self._niceness = niceness
        self._root = root
        self._environment = environment
        self._is_closed = False
        self._worker_user = worker_user.variable() if worker_user else {}
        self._parent: WorkersParent | None = None
        self._starting = asyncio.Lock()
        self._no_fork_reasons: dict[str, dict[Variables, str]] = {}
        """The reason why workers need a fresh interpreter, by job pack and variables."""
        self._oom_kills = OomKills()

    async def prepare(self) -> None:
        await self._ensure_parent()

    async def start_worker(
        self,
        pack: str,
        path: str,
        variables: Variables = (),
        inherited: Variables = (),
        stage: int | None = None,
    ) -> HostProcess:
        parent = await self._ensure_parent()
        no_fork_reason = NOT_FORKED or self._no_fork_reasons.get(pack, {}).get(variables, "")
        frames, their_frames = connect_to_child()
        frames.setblocking(False)
        output, their_output = os.pipe()
        status, their_status = os.pipe()
        stacks, their_stacks = os.pipe()
        descriptors = Descriptors(their_frames.fileno(), their_output, their_status, their_stacks)
        try:
            environment = self._build_environment(inherited)
            request = ProcessRequest(pack, path, no_fork_reason, variables, environment, stage)
            _send_blocking(parent.control, request, descriptors)
        except BaseException:
            frames.close()
            their_frames.close()
            os.close(output)
            os.close(status)
            os.close(stacks)
            raise
        finally:
            for pipe in (their_output, their_status, their_stacks):
                os.close(pipe)

        def on_fresh(reason: str) -> None:
            self._no_fork_reasons.setdefault(pack, {})[variables] = reason

        return HostProcess(
            frames=frames,
            their_frames=their_frames,
            output=output,
            status=status,
            stacks=stacks,
            oom_kills=self._oom_kills,
            on_fresh=on_fresh,
        )

    def _build_environment(self, inherited: Variables) -> dict[bytes, bytes] | None:
        """Return the environment variables for a worker process, starting from `inherited`.

        Returns None if `inherited` is empty. The worker then keeps the variables of the process
        that forks it.
        """
        if not inherited:
            return None
        variables = worker_variables(self._environment, dict(inherited))
        variables |= self._marker() | self._worker_user
        return {os.fsencode(name): os.fsencode(value) for name, value in variables.items()}

    def forget(self, pack: str) -> None:
        self._no_fork_reasons.pop(pack, None)
        if self._parent is not None:
            with contextlib.suppress(OSError):  # the parent is gone, and all its children
                send(self._parent.control, ProcessRequest(pack))

    async def close(self) -> None:
        self._is_closed = True
        async with self._starting:
            parent = self._parent
            if parent is not None:
                self._parent = None
                self._disconnect(parent)  # the parent then kills its children and exits
                parent.log.close()
                await parent.process.wait()

    async def _ensure_parent(self) -> WorkersParent:
        """Return the process that forks the workers, starting it if necessary. Raises OSError."""
        async with self._starting:
            if self._is_closed:
                raise OSError(
                    "cannot start a worker, because the process that forks the workers has been "
                    "shut down"
                )
            if self._parent is not None and self._parent.process.returncode is not None:
                self._discard_dead_parent(self._parent)
            parent = self._parent
            if parent is None:
                parent = await self._start_parent()
                self._parent = parent
                # The parent never writes here, so a readable socket means that it has closed.
                asyncio.get_running_loop().add_reader(parent.control, self._on_parent_gone, parent)
            return parent

    def _discard_dead_parent(self, parent: WorkersParent) -> None:
        """Clean up after the process that forks the workers has exited.

        If that process printed anything, the text is raised as an OSError.
        """
        self._parent = None
        self._disconnect(parent)
        with parent.log:
            parent.log.seek(0)
            output = parent.log.read().decode(errors="replace").strip()
        if output:
            raise OSError(f"the parent process of all tasks exited: {output.splitlines()[-1]}")

    def _on_parent_gone(self, parent: WorkersParent) -> None:
        """Kill the remaining workers after the process that forked them has exited.

        This is done at once, because the node may never start another such process.
        """
        asyncio.get_running_loop().remove_reader(parent.control)
        kill_leftovers(self._marker())

    def _marker(self) -> dict[str, str]:
        return process_marker(self._root, self._environment.name if self._environment else None)

    @staticmethod
    def _disconnect(parent: WorkersParent) -> None:
        asyncio.get_running_loop().remove_reader(parent.control)
        parent.control.close()

    async def _start_parent(self) -> WorkersParent:
        marker = self._marker()
        environment = self._environment
        kill_leftovers(marker)
        control, theirs = connect_to_child()
        control.setblocking(False)
        log = tempfile.TemporaryFile("ab+", dir=self._root, prefix="worker-")  # noqa: SIM115 - kept
        try:
            process = await asyncio.create_subprocess_exec(
                environment / "bin/python" if environment else sys.executable,
                "-m",
                WORKER,
                str(theirs.fileno()),
                str(self._niceness),
                stdin=asyncio.subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self._root,
                env=worker_variables(environment) | marker | self._worker_user,
                pass_fds=(theirs.fileno(),),
                start_new_session=True,
            )
        except BaseException:
            control.close()
            log.close()
            raise
        finally:
            theirs.close()
        return WorkersParent(process, control, log)


class HostProcess:
    """The node's handle on one task process, which implements `Process`.

    Args:
        frames: The socket for messages.
        their_frames: The process's end of that socket. It stays open here until the parent has
            received it, because macOS may break a socket that is closed while it is being passed.
        output: The pipe that carries what the process prints.
        status: The pipe on which the parent reports the process's start and exit (`handover.py`).
        stacks: The pipe to which the process writes its stack traces on request.
        on_fresh: Called with the reason if the job's workers must be started afresh instead of
            being forked.
    """

    def __init__(
        self,
        frames: socket.socket,
        their_frames: socket.socket,
        output: int,
        status: int,
        stacks: int,
        oom_kills: OomKills,
        on_fresh: Callable[[str], object],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._frames = frames
        self._their_frames = their_frames
        self._received = b""
        self._output = output
        self._sink: PrintSink | None = None
        self._status = status
        self._stacks = stacks
        self._listener = 0
        self._stacks_lock = asyncio.Lock()
        self._partial_report = b""
        self._on_fresh = on_fresh
        self._pid = 0
        self._is_kill_requested = False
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
        if self._sink is None:
            self._loop.add_reader(self._output, self._read_output)
        self._sink = output
        await self._loop.sock_sendall(self._frames, len(frame).to_bytes(4, "big") + frame)

    async def receive(self) -> bytes | None:
        try:
            size = int.from_bytes(await self._receive_exactly(4), "big")
            if size > FRAME_BYTES_MAX:
                self.kill()
                return None
            return await self._receive_exactly(size)
        except ConnectionError:
            return None
        finally:
            self._read_output()  # whatever was printed before the frame must be delivered first

    def end_job(self) -> None:
        try:  # An idle process has read all earlier frames, so this one fits into the buffer.
            self._frames.sendall(len(END_OF_JOB).to_bytes(4, "big") + END_OF_JOB)
        except OSError:
            self.kill()

    def kill(self) -> None:
        # If the process ID is not known yet, `_read_status` kills the process when it arrives.
        self._is_kill_requested = True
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
        async with self._stacks_lock:
            self._read_stacks()  # discard a late response to an earlier request
            dump = b""
            for signal_number in (ASK, INSIST):
                if dump or not self._pid or self._ended.done():
                    break
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    send_request(self._pid, self._listener, signal_number)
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

    async def _receive_exactly(self, size: int) -> bytes:
        """Receive exactly `size` bytes. Raises ConnectionError when the process sends no more."""
        while len(self._received) < size:
            if self._frames.fileno() < 0:
                raise ConnectionResetError("the process was already waited for")
            part = await self._loop.sock_recv(self._frames, max(READ_BYTES, size))
            if not part:
                raise ConnectionResetError("the process has exited")
            self._received += part
        data = self._received[:size]
        self._received = self._received[size:]
        return data

    def _read_output(self) -> None:
        if self._sink is None or self._output < 0:
            return
        with contextlib.suppress(BlockingIOError):
            for _ in range(READS_MAX):
                data = os.read(self._output, READ_BYTES)
                if not data:
                    self._loop.remove_reader(self._output)
                    return
                self._sink.write(data)

    def _read_status(self) -> None:
        """Read the pipe on which the worker's parent reports that the worker started or exited.

        A closed pipe also means that the worker has exited.
        """
        self._their_frames.close()
        data = os.read(self._status, 4096)
        *lines, self._partial_report = (self._partial_report + data).split(b"\n")
        for line in lines:
            event, _, argument = line.decode().partition(" ")
            if event == "started":
                self._pid = int(argument)
                if self._is_kill_requested:
                    self._kill_group()
            elif event == "fresh":
                self._on_fresh(argument)
            elif event == "ended":
                self._end(int(argument))
        if not data and not self._ended.done():
            self._end(-signal.SIGKILL)  # its parent died, which killed it

    def _end(self, status: int) -> None:
        self._ended.set_result(status)
        if self._pid:
            self._kill_group()  # the process's descendants end with it
        self._read_output()
        if self._sink is not None:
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


def _send_blocking(
    control: socket.socket, request: ProcessRequest, descriptors: Descriptors
) -> None:
    """Send a request with file descriptors on the socket `control`, in blocking mode.

    A non-blocking send could truncate a large request if the socket's buffer is full.
    """
    control.settimeout(SEND_TIMEOUT_S)
    try:
        send(control, request, descriptors)
    finally:
        control.setblocking(False)
