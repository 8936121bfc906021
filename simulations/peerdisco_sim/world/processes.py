"""Simulates worker processes by running the real worker's code in this process, in virtual time.

A worker is a `Service`, which synchronously turns one request frame into response frames. Each
response is delayed by a modelled cost: a base cost, a cost per byte of the request and of the files
read and written, and the time that the job's functions `spend`. A worker can be killed, hang or
crash, and it exits with its node's daemon. As with a real pipe, responses that were written before
a kill can still be read. Rate-limited calls run concurrently, on a `CallLoop`.
"""

import asyncio
import collections
import io
import signal
import traceback
from collections.abc import Callable, Generator, Iterator
from contextlib import redirect_stderr, redirect_stdout, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Protocol

from peerdisco.machine import MemoryLevel, PrintSink
from peerdisco.spec.resources import Variables
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.messages import Progress, encode, waits_for_node
from peerdisco_sim.world.call_loop import CallLoop
from peerdisco_sim.world.files import SimFiles
from peerdisco_sim.world.installation import portable, portable_response
from peerdisco_sim.world.node import Device, SimNode

if TYPE_CHECKING:
    from peerdisco_sim.world.disk import SimDisk

_OUTBOX_FRAMES_MAX = 16
_INBOX_BYTES_MAX = 64 * 1024
_FIRST_PID = 1000
_LIES = (-1, 0, 7, 1 << 60)


class WorkerService(Protocol):
    """The code inside a worker (`peerdisco.worker.service.Service`)."""

    def handle(self, frame: bytes) -> Generator[bytes, bytes | None]:
        """Handle a request frame, and yield the response frames."""


type ServiceFactory = Callable[[SimFiles], WorkerService]


@dataclass(frozen=True, slots=True)
class WorkerCosts:
    """The virtual seconds that a simulated worker needs to start and to respond.

    Attributes:
        start_s: From start to ready.
        frame_s: Per response frame.
        byte_s: Per byte of the request and of the files read and written.
        jitter: Each duration is multiplied by a factor between 1 and 1 + jitter.
    """

    start_s: float = 0.15
    frame_s: float = 0.002
    byte_s: float = 1 / 50e6
    jitter: float = 0.5


@dataclass(slots=True)
class WorkerFaults:
    """The probabilities of faults in a node's workers, which apply to each response frame.

    Attributes:
        hang: Probability that the worker stops responding.
        crash: Probability that it dies with a segmentation fault.
        leak: Share of its memory limit that it leaks with each response; when nothing
            is left, the kernel kills it. The limit is the machine's memory, if that is known.
        lie: Probability that it first claims progress that it has not made.
        slowness: Factor on every duration.
    """

    hang: float = 0.0
    crash: float = 0.0
    leak: float = 0.0
    lie: float = 0.0
    slowness: float = 1.0


class SimProcesses(Device):
    """The `peerdisco.machine.Processes` of a simulated node."""

    def __init__(
        self,
        node: SimNode,
        disk: SimDisk,
        service: ServiceFactory,
        costs: WorkerCosts | None = None,
    ) -> None:
        self.node = node
        self.costs = costs or WorkerCosts()
        self.faults = WorkerFaults()
        self.memory_bytes = self.foreign_bytes = self.swap_bytes = 0
        """The machine's memory (0 if unknown), the part that other programs use, and its swap."""
        self.running: dict[int, SimProcess] = {}
        """The running workers by process id, among which faults choose their victims."""
        self.on_task: Callable[[bytes], None] | None = None
        """Called with each request, just before a worker begins with it."""
        self._disk = disk
        self._service = service
        self._draws = node.world.stream(node.name, "workers")
        self._next_pid = _FIRST_PID

    @property
    def started(self) -> range:
        """The process IDs of all workers started so far, including those that have exited."""
        return range(_FIRST_PID + 1, self._next_pid + 1)

    async def prepare(self) -> None:
        pass

    def forget(self, pack: str) -> None:
        pass

    async def close(self) -> None:
        """Do nothing, because the pool has already stopped the workers."""

    async def start_worker(
        self,
        pack: str,
        path: str,
        variables: Variables = (),
        inherited: Variables = (),
        stage: int | None = None,
    ) -> SimProcess:
        del pack, path, variables, inherited, stage
        await asyncio.sleep(self._jittered(self.costs.start_s))
        self._next_pid += 1
        process = SimProcess(self, self._next_pid, SimFiles(self._disk), self._service)
        self.running[process.pid] = process
        return process

    def memory_levels(self) -> list[MemoryLevel]:
        if not self.memory_bytes:
            return []
        used = self.foreign_bytes + sum(process.memory_bytes() for process in self.running.values())
        free = self.memory_bytes - used
        return [
            MemoryLevel(self.memory_bytes, max(0, free), max(0, self.swap_bytes + min(0, free)))
        ]

    def duration(self, size: int) -> float:
        """Return the virtual seconds that a worker needs to handle `size` bytes and respond."""
        return self._jittered(self.costs.frame_s + size * self.costs.byte_s)

    def fate(self) -> str:
        """Choose at random which fault, if any, strikes before a worker's next response.

        Returns `run` for no fault, or else `hang` or `crash`.
        """
        if self.faults.hang and self._draws.random() < self.faults.hang:
            return "hang"
        if self.faults.crash and self._draws.random() < self.faults.crash:
            return "crash"
        return "run"

    def lies(self) -> Iterator[bytes]:
        """Sometimes yield a progress report with false numbers, if the `lie` fault is active."""
        if self.faults.lie and self._draws.random() < self.faults.lie:
            yield encode(Progress(self._draws.choice(_LIES), self._draws.choice(_LIES)))

    def process_died(self) -> None:
        """End all workers, because real workers exit when their daemon does."""
        for process in list(self.running.values()):
            process.kill()

    def _jittered(self, seconds: float) -> float:
        factor = 1.0 + self.costs.jitter * self._draws.random()
        return seconds * factor * self.faults.slowness


class _Computing:
    """Holds the simulated worker process whose code is currently running."""

    process: SimProcess | None = None


def computing() -> SimProcess:
    """Return the simulated worker process in which the calling job function runs."""
    assert _Computing.process is not None
    return _Computing.process


class SimProcess:
    """The `peerdisco.machine.Process` of a simulated worker.

    Attributes:
        request: The request frame that the worker is handling; empty while it is idle.
        response: The last response frame that the worker has sent for `request`.
        spent_s: The process's clock, which only `spend` and waits for calls advance.
        held_bytes: The memory that its code says it has.
        is_doomed: Whether it crashes instead of sending its next response.
    """

    def __init__(
        self, processes: SimProcesses, pid: int, files: SimFiles, factory: ServiceFactory
    ) -> None:
        loop = asyncio.get_running_loop()
        self._processes = processes
        self.world = processes.node.world
        self.pid = pid
        self._files = files
        self._factory = factory
        self._service: WorkerService | None = None
        self._inbox: collections.deque[bytes] = collections.deque()
        self._outbox: collections.deque[bytes] = collections.deque()
        self._responses: Generator[bytes, bytes | None] | None = None
        self.request = self.response = b""
        self.spent_s = 0.0
        self.is_doomed = False
        self.held_bytes = self._request_bytes = 0
        self._wants_input = False
        self._computing = False
        self._hanging = False
        self._leaked = 0.0
        self._status: asyncio.Future[int] = loop.create_future()
        self._changed = asyncio.Event()
        self._printed = _Printed()
        self._call_loop: CallLoop | None = None
        self._asking: asyncio.Future[bytes] | None = None

    # -- the interface -----------------------------------------------------------------------

    async def send(self, frame: bytes, output: PrintSink) -> None:
        self._check_alive()
        self._printed.output = output
        if (asking := self._asking) is not None:
            self._asking = None
            asking.set_result(bytes(frame))
            return
        self._inbox.append(bytes(frame))
        self._continue()
        while sum(map(len, self._inbox)) > _INBOX_BYTES_MAX and not self._status.done():
            await self._wait_for_change()
        self._check_alive()

    async def receive(self) -> bytes | None:
        while not self._outbox and not self._status.done():
            await self._wait_for_change()
        if not self._outbox:
            return None
        frame = self._outbox.popleft()
        self._continue()
        return frame

    def end_job(self) -> None:
        self._service = None

    def kill(self) -> None:
        self._end(-signal.SIGKILL)

    def terminate(self) -> None:
        self._end(-signal.SIGTERM)

    async def wait(self) -> int:
        return await asyncio.shield(self._status)

    def ran_out_of_memory(self) -> bool:
        return self._leaked >= 1.0

    async def stacks(self) -> bytes:
        return b""

    def memory_bytes(self) -> int:
        return self.held_bytes + int(self._leaked * self._processes.memory_bytes)

    # -- faults ------------------------------------------------------------------------------

    def hang(self) -> None:
        """Make the worker stop responding without exiting."""
        self._hanging = True
        self._stop_calls()

    def crash(self, status: int = -signal.SIGSEGV) -> None:
        self._printed.write(f"worker {self.pid} ended with status {status}\n")
        self._end(status)

    # -- computing ---------------------------------------------------------------------------

    def spend(self, seconds: float) -> None:
        """Simulate `seconds` of computation, which delays the process's next response."""
        self.spent_s += seconds * self._processes.faults.slowness

    def _continue(self) -> None:
        """Compute the next response, if one is due and the outbox has space."""
        if self._computing or self._status.done() or self._hanging:
            return
        needs_frame = self._responses is None or self._wants_input
        if len(self._outbox) >= _OUTBOX_FRAMES_MAX or (needs_frame and not self._inbox):
            return
        self._computing = True
        self.world.push(self.world.now, self._compute, None)

    def _compute(self, _: None) -> None:
        """Run the worker's code until it produces its next response.

        The response is sent once the simulated computing time has passed.
        """
        if self._status.done() or self._hanging:
            return
        if self._responses is None:
            if self._processes.on_task is not None:
                self._processes.on_task(self._inbox[0])
            self.request = self._inbox[0]
        before = self._files.traffic_bytes
        spent_before = self.spent_s
        _Computing.process = self
        call_host, RUNNING.call_host = RUNNING.call_host, self._call_host
        printed = self._printed
        with (
            self.world.acting(self._processes.node),
            redirect_stdout(printed),
            redirect_stderr(printed),
        ):
            try:
                response = self._respond()
            except Exception as error:
                printed.write("".join(traceback.format_exception(error)))
                self._end(1)
                return
            finally:
                _Computing.process = None
                RUNNING.call_host = call_host
        size = self._files.traffic_bytes - before + self._request_bytes
        self._request_bytes = 0
        delay = self._processes.duration(size) if response is not None else 0.0
        delay += self.spent_s - spent_before
        self.world.push(self.world.now + delay, self._emit, response)

    def _respond(self) -> bytes | None:
        """Run the worker's code and return its next response, or None if it has finished."""
        if self._service is None:
            self._service = self._factory(self._files)
        next_input = None
        if self._responses is None:
            self._responses = self._service.handle(self._next_frame())
        elif self._wants_input:
            next_input = self._next_frame()
        response = (
            next(self._responses, None) if next_input is None else self._responses.send(next_input)
        )
        self._wants_input = response is not None and waits_for_node(response)
        return response and portable_response(response)

    def _next_frame(self) -> bytes:
        frame = self._inbox.popleft()
        self._request_bytes = len(frame)
        return frame

    def _emit(self, response: bytes | None) -> None:
        if self._status.done():
            return
        self._computing = False
        fate = self._processes.fate() if response is not None else "run"
        if fate == "crash" or self.is_doomed:
            self.crash()
            return
        self._leaked += self._processes.faults.leak
        if self._leaked >= 1.0:
            self.kill()
            return
        if fate == "hang":
            self.hang()
        if self._hanging:
            return
        if response is None:
            self._responses = None
            self.request = b""
            self.response = b""
        else:
            self.response = response
            self._outbox += (*self._processes.lies(), response)
        self._notify()
        self._continue()

    # -- calls with limits -------------------------------------------------------------------

    @property
    def is_draining(self) -> bool:
        """Whether the task has reported that it is only waiting for calls in flight."""
        return self._call_loop is not None and self._call_loop.is_draining

    @property
    def was_held_back(self) -> bool:
        """Whether the task has had to wait because of its job's call limits."""
        return self._call_loop is not None and self._call_loop.was_held_back

    def _call_host(self) -> CallLoop:
        self._call_loop = self._call_loop or CallLoop(self._processes.node, self._ask, self._idle)
        return self._call_loop

    async def _ask(self, frame: bytes) -> bytes:
        await asyncio.sleep(self._processes.duration(len(frame)))
        self._asking = asking = asyncio.get_running_loop().create_future()
        self._outbox.append(frame)
        self._notify()
        response: bytes = await asking
        return response

    def _idle(self, seconds: float) -> None:
        self.spent_s += seconds

    def _stop_calls(self) -> None:
        if self._call_loop is not None:
            self._call_loop.bury()

    # -- ending ------------------------------------------------------------------------------

    def _end(self, status: int) -> None:
        if self._status.done():
            return
        self._processes.running.pop(self.pid, None)
        self._files.revoke()
        self._stop_calls()
        self._status.set_result(status)
        self._inbox.clear()
        responses, self._responses = self._responses, None
        if responses is not None:
            # The worker's files are revoked, so its clean-up cannot change the world.
            with suppress(BaseException):
                responses.close()
        self._notify()

    def _check_alive(self) -> None:
        if self._status.done():
            raise BrokenPipeError(f"worker {self.pid} is gone")

    async def _wait_for_change(self) -> None:
        self._changed.clear()
        await self._changed.wait()

    def _notify(self) -> None:
        self._changed.set()


class _Printed(io.TextIOBase):
    """A text stream that forwards a worker's printed output to its node."""

    def __init__(self) -> None:
        super().__init__()
        self.output: PrintSink | None = None

    def write(self, text: str) -> int:
        if self.output is not None:
            self.output.write(portable(text).encode("utf-8", "backslashreplace"))
        return len(text)

    def writable(self) -> bool:
        return True
