"""The process that runs a job's tasks.

It runs a single task, several short tasks of one job, the tasks of a whole stage, or the SQL of one
query after another (`sharing.py`).

It leads its own session and has the ordinary standard streams. Each task gets its own working
directory, unless the process is persistent (`persistent.py`). The node ends the process when it is
no longer needed, and everything that it started ends with it.
"""

import builtins
import io
import multiprocessing.process
import os
import random
import resource
import select
import shutil
import socket
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from io import BytesIO
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, NoReturn

import msgspec

from peerdisco import functions as ready
from peerdisco import native
from peerdisco.dataflow import read_records
from peerdisco.functions.task import ANY
from peerdisco.program.per_process import Objects
from peerdisco.security.private_dirs import make_private
from peerdisco.spec.calls.call_limits import CallGrant, CallRequest, CallResponse
from peerdisco.spec.reports.masking import Mask
from peerdisco.spec.reports.statement_reports import PERCENT
from peerdisco.spec.reports.timing import Phase
from peerdisco.spec.reports.warning_texts import NOT_ENFORCED
from peerdisco.spec.running_task import RUNNING
from peerdisco.spec.shuffle.contributions import MARK, Wanted
from peerdisco.worker import call_warnings
from peerdisco.worker.foreign.task import ForeignTask
from peerdisco.worker.loading import FunctionCache
from peerdisco.worker.local_files import LocalFiles
from peerdisco.worker.messages import (
    END_OF_JOB,
    Completed,
    Extent,
    ExtentWanted,
    InputsArrived,
    InputsWanted,
    Response,
    RunTask,
    SideResultFound,
    SideResultWanted,
    Waiting,
    decode_request,
)
from peerdisco.worker.process.allocators import slack_bytes
from peerdisco.worker.process.call_marks import CallMarks
from peerdisco.worker.process.call_resources import exempt_stack_bytes
from peerdisco.worker.process.children import adopt_orphans
from peerdisco.worker.process.environment import given_variables
from peerdisco.worker.process.main_shim import PACK_VARIABLE
from peerdisco.worker.process.program import is_in_environment
from peerdisco.worker.process.search_path import SearchPath
from peerdisco.worker.process.settings import process_settings
from peerdisco.worker.process.sharing import WARM_S, release_free_memory, reset_process
from peerdisco.worker.process.stacks import serve_stacks
from peerdisco.worker.process.subprocesses import pipe
from peerdisco.worker.process.usage import time_imports, usage
from peerdisco.worker.process.waits import WAITS
from peerdisco.worker.service import Service
from peerdisco_common.codec import LENGTH, decode, encode_frame

if TYPE_CHECKING:
    from peerdisco.worker.process.event_loop import EventLoop

FRAME_BYTES_MAX = 64 << 20

SHORT_TASK_S = 0.05
"""After a task that took less than this, its process may run another one of the job.
Starting a new process costs about a fifth of this time.
"""

RANDOM_STATES = {"numpy.random": "seed", "torch": "seed"}
"""The function that reseeds each library's random state, by module."""

CLUSTER_VARIABLE = "PEERDISCO"
"""Names the cluster for clients: those in a task use the node that runs it."""

OOM_SCORE = b"500"
"""Makes the kernel's OOM killer add half of the machine's memory to a task's usage."""
EXTRA_OOM_SCORE = b"1000"
"""The highest score, with which the kernel kills a task in an extra slot before other tasks."""

_OOM_FILE = Path("/proc/self/oom_score_adj")
_uncounted_bytes: list[int] = []


def run_tasks(
    root: Path, functions: FunctionCache, frames: int, output: int, stacks: int, *warnings: str
) -> NoReturn:
    """Run the tasks that the node sends, until the node closes the socket.

    Every task reports the given `warnings`.
    """
    adopt_orphans()
    _set_oom_score(OOM_SCORE)
    if native.loops is not None:
        native.loops.use_huge_pages()
    redirect_output(output)
    call_warnings.intercept()
    time_imports()
    _reseed_random_states()
    # Disco's programs use these without importing them. The template of such a program has already
    # installed its own versions.
    for name in ready.__all__:
        vars(builtins).setdefault(name, getattr(ready, name))
    os.set_inheritable(frames, False)  # a subprocess would keep the socket open
    if native.missing and is_in_environment():
        warnings += (f"tasks run without the compiled module, which is slower: {native.missing}",)
    with socket.socket(fileno=frames) as connection:
        process = _TaskProcess(root, functions, connection, warnings)
        serve_stacks(stacks, process.tick, process.stacks_of_calls)
        process.run()
        process.close_objects()
    os._exit(0)


def _set_oom_score(score: bytes) -> None:
    """Set how strongly the kernel's OOM killer prefers this process to the node.

    The score never falls below the node's, which Kubernetes may have raised.
    """
    with suppress(OSError):  # Only Linux has this file.
        _OOM_FILE.write_bytes(max(score, _read_inherited_oom_score(), key=int))


@cache
def _read_inherited_oom_score() -> bytes:
    return _OOM_FILE.read_bytes()


def redirect_output(output: int) -> None:
    """Redirect standard output and standard error to the file descriptor `output`.

    `sys.stdout` and `sys.stderr` are replaced with ordinary streams that write there.
    """
    nothing = os.open(os.devnull, os.O_RDONLY)
    for source, target in ((nothing, 0), (output, 1), (output, 2)):
        os.dup2(source, target)
    os.close(nothing)
    os.close(output)
    for number, name in enumerate(("stdout", "stderr"), 1):
        stream = _stream(number)
        setattr(sys, name, stream)
        setattr(sys, f"__{name}__", stream)


def _stream(descriptor: int) -> io.TextIOWrapper:
    """Open a line-buffered standard stream that escapes characters that it cannot encode."""
    file = open(descriptor, "wb", closefd=False)  # noqa: SIM115 - it lasts as long as the process
    return io.TextIOWrapper(file, "utf-8", "backslashreplace", line_buffering=True)


def _reseed_random_states() -> None:
    """Reseed after a fork, or all tasks would draw the same random numbers."""
    random.seed()
    for module, function in RANDOM_STATES.items():
        if module in sys.modules:
            getattr(sys.modules[module], function)()


@contextmanager
def beyond_memory_limits() -> Iterator[None]:
    """Exempt the memory allocated in the block from the limits of tasks that are forked later."""
    before = _data_bytes()
    yield
    _uncounted_bytes.append(max(0, _data_bytes() - before))


def _data_bytes() -> int:
    """Return the size of this process's data segment and stack, as Linux reports it."""
    return int(Path("/proc/self/statm").read_text().split()[5]) * resource.getpagesize()


def _limit_memory(allowed: int) -> tuple[str, ...]:
    """Make allocations beyond the job's memory limit fail, or return a warning.

    This works only on Linux, because macOS would refuse the limit.
    """
    if allowed and sys.platform != "linux":
        return (NOT_ENFORCED,)
    if allowed:
        allowed += sum(_uncounted_bytes) + slack_bytes() + exempt_stack_bytes()
        _, most = resource.getrlimit(resource.RLIMIT_DATA)
        limit = allowed if most == resource.RLIM_INFINITY else min(allowed, most)
        resource.setrlimit(resource.RLIMIT_DATA, (limit, most))
    return ()


class _TaskProcess:
    """The worker's side of the protocol with the node."""

    def __init__(
        self,
        root: Path,
        functions: FunctionCache,
        connection: socket.socket,
        warnings: tuple[str, ...],
    ) -> None:
        self._root = str(root)
        self._home = ""
        """The working directory of the last task, if it may become that of the next one."""
        self._functions = functions
        self._is_between_jobs = False
        self._is_extra = False
        self._connection = connection
        self._source = connection.makefile("rb")
        self._service = Service(
            LocalFiles(root),
            functions,
            name=f"peerdisco worker {os.getpid()}",
            clock=time.monotonic,
            sleep=time.sleep,  # noqa: TID251 - a task's own process
            cpu_clock=time.process_time,
            usage=usage,
            warnings=warnings,
            foreign=ForeignTask,
            ask=self._ask_for_extent,
            root=root,
        )
        self._talking = threading.RLock()
        """Guards the socket, since libraries read inputs in threads of their own."""
        self._loop: EventLoop | None = None
        self._page: dict[str, bytes] = {}
        """The contributions that the node has sent ahead, by the keys that will ask for them."""

    def run(self) -> None:
        RUNNING.ask = self._ask
        RUNNING.may_start_threads = True
        RUNNING.pipe, RUNNING.call_host = pipe, self._event_loop
        os.register_at_fork(before=_note_fork, after_in_child=self._renew_lock)
        os.register_at_fork(after_in_child=RUNNING.note_fork)
        clock = _ActiveClock()
        is_fresh = True
        while frame := self._await_task():
            began = clock.now()
            request = decode_request(frame)
            self._enter_directory(request)
            given_variables.update(request.variables)
            Mask.current = Mask(request.masked)
            marks_path = request.marks_path and f"{self._root}/{request.marks_path}"
            CallMarks.current = CallMarks(
                marks_path, request.crashes, is_retry=request.assignment.is_retry
            )
            RUNNING.building = CallMarks.current.building
            warnings = _limit_memory(request.assignment.memory_bytes)
            self._follow_slot(is_extra=request.assignment.is_extra)
            settings = process_settings() if self._service.persistent is None else None
            WAITS.begin_task(lambda jobs: self._send(Waiting(jobs)))
            responses = self._service.run(request, warnings)
            # Skip the first progress frame, which only shows that an idle process is still alive.
            is_reused = not (is_fresh or request.assignment.shares_workers)
            if is_reused and self._service.persistent is None:
                next(responses)
                _reseed_random_states()  # the last task may have set a seed
            response = next(responses, None)
            while response is not None:
                if isinstance(response, Completed):
                    WAITS.end_task()
                    self._service.progress = None
                    must_close = self._loop is not None and bool(Objects.current)
                    response = msgspec.structs.replace(response, must_close=must_close)
                if isinstance(response, Completed) and not (response.lasts and response.again):
                    self.close_objects()
                    self._leave_directory()
                    is_short = clock.now() - began < SHORT_TASK_S
                    again = response.again and is_short and not _has_threads_or_children()
                    again = again and settings == process_settings()
                    response = msgspec.structs.replace(response, again=again)
                if not isinstance(response, InputsWanted):
                    self._send(response)
                    response = next(responses, None)
                elif (frame := self._call(response)) is None:
                    return
                else:
                    response = responses.send(decode(frame, InputsArrived))
            is_fresh = False

    def _follow_slot(self, *, is_extra: bool) -> None:
        if is_extra != self._is_extra:
            self._is_extra = is_extra
            _set_oom_score(EXTRA_OOM_SCORE if is_extra else OOM_SCORE)

    def _await_task(self) -> bytes | None:
        """Return the frame of the next task, or None if the process must exit."""
        while (frame := _read_frame(self._source)) == END_OF_JOB:
            os.chdir(self._root)  # the node removes the job's directories
            self._home = ""
            self._service.persistent = None
            self._functions.clear()
            if not reset_process():
                return None
            self._is_between_jobs = True
            if not self._has_frame_within(WARM_S):
                release_free_memory()
        with self._talking:
            self._exit_if_outdated()
            self._is_between_jobs = False
        return frame

    def _has_frame_within(self, seconds: float) -> bool:
        """Return True as soon as the node sends a frame or closes the socket."""
        self._connection.setblocking(False)
        is_buffered = bool(self._source.peek(1))
        self._connection.setblocking(True)
        poll = select.poll()
        poll.register(self._connection, select.POLLIN)
        return is_buffered or bool(poll.poll(1000 * seconds))

    def _exit_if_outdated(self) -> None:
        """Exit between two jobs if the installation has changed. The node starts a new process."""
        if self._is_between_jobs and SearchPath.has_changed():
            os._exit(0)

    def tick(self) -> None:
        """Send the task's progress to the node, or end an outdated process that has no job.

        This is called from a separate thread, because the user's function may run for a long time
        without a pause.
        """
        if self._talking.acquire(blocking=False):  # it also keeps this frame before `Completed`
            try:
                self._exit_if_outdated()
                if (progress := self._service.progress) is not None:
                    report = progress()
                    busy = CallMarks.current.sample(time.monotonic()) if CallMarks.current else ()
                    find_percent = RUNNING.find_percent
                    percent = ((PERCENT, find_percent()),) if find_percent else ()
                    counters = report.counters + busy + percent
                    self._write(msgspec.structs.replace(report, counters=counters))
            finally:
                self._talking.release()

    def stacks_of_calls(self) -> str:
        return self._loop.stacks() if self._loop is not None else ""

    def close_objects(self) -> None:
        """Close the `per_process` objects, if this process has an event loop for limited calls."""
        loop, self._loop = self._loop, None
        if loop is not None:
            loop.close(Objects.current.all() if Objects.current else ())

    def _event_loop(self) -> EventLoop:
        from peerdisco.worker.process.event_loop import EventLoop  # few tasks need asyncio

        with self._talking:
            self._loop = self._loop or EventLoop(self._ask_for_calls)
            return self._loop

    def _ask_for_calls(self, request: CallRequest) -> CallGrant | None:
        with self._talking:
            self._write(request)
            frame = _read_frame(self._source)
        return decode(frame, CallResponse).grant if frame else None

    def _renew_lock(self) -> None:
        self._talking = threading.RLock()

    def _send(self, response: Response) -> None:
        """Send a response to the node, after flushing standard output and standard error.

        The node thus has the task's printed output by the time it receives the response.
        """
        for stream in (sys.stdout, sys.stderr):
            with suppress(Exception):  # the user's code may have closed or replaced it
                stream.flush()
        self._write(response)

    def _write(self, response: Response) -> None:
        with self._talking:
            self._connection.sendall(encode_frame(response))

    def _call(self, request: Response) -> bytes | None:
        """Send a request to the node, and return its response.

        Returns None if the node has closed the socket.
        """
        with self._talking, Phase.FETCHING:
            self._send(request)
            return _read_frame(self._source)

    def _ask_for_extent(self, request: ExtentWanted) -> Extent:
        return decode(self._call(request) or b"", Extent)

    def _ask(self, key: str) -> dict[str, bytes]:
        """Ask the node for the values that tasks have stored under `key` with `put`.

        `get` and `values_with` use this. The node returns contributions in pages, so the response
        to one request also serves the next ones.
        """
        if key in self._page:
            return dict(read_records(BytesIO(self._page.pop(key))))
        response = decode(self._call(SideResultWanted(key)) or b"", SideResultFound)
        if response.error:
            raise ConnectionError(response.error)
        if response.records is None:
            return {}
        if key.startswith(MARK):
            wanted = Wanted.of(key)
            page = enumerate(decode(response.records, list[bytes]), wanted.place)
            self._page = {wanted._replace(place=place).key: stream for place, stream in page}
            return self._ask(key)
        streams = decode(response.records, list[bytes]) if key.endswith(ANY) else [response.records]
        return dict(pair for stream in streams for pair in read_records(BytesIO(stream)))

    def _enter_directory(self, request: RunTask) -> None:
        """Change to the task's working directory, creating it if necessary.

        Each task has its own directory, except that the tasks of a persistent process share one.
        """
        home = f"{self._root}/{(self._service.persistent or request).work_directory}"
        if self._home and self._home != home:
            os.rename(self._home, home)
        else:
            make_private(os.path.dirname(home))
            with suppress(FileExistsError):
                os.mkdir(home)
        self._home = home
        os.chdir(home)
        # For children that `multiprocessing` spawns: where they start, and what they load.
        multiprocessing.process.ORIGINAL_DIR = home  # type: ignore[attr-defined]
        os.environ[PACK_VARIABLE] = f"{self._root}/{request.pack_path}"
        if request.client:
            os.environ[CLUSTER_VARIABLE] = request.client

    def _leave_directory(self) -> None:
        """Leave the task's working directory.

        An empty directory is kept for the next task. Any other directory is deleted.
        """
        os.chdir(self._root)
        try:
            is_empty = not os.listdir(self._home)
        except OSError:  # the task has removed it
            is_empty = False
        if not is_empty:
            shutil.rmtree(self._home, ignore_errors=True)
            self._home = ""


class _ActiveClock:
    """A clock that stands still while this process waits for a processor."""

    def __init__(self) -> None:
        self._file = -1
        with suppress(OSError):  # Linux only
            self._file = os.open("/proc/self/schedstat", os.O_RDONLY | os.O_CLOEXEC)

    def now(self) -> float:
        try:
            waited_ns = int(os.pread(self._file, 64, 0).split()[1])
        except OSError, IndexError, ValueError:  # the task may have closed the file
            waited_ns = 0
        return time.monotonic() - waited_ns / 1e9


def _note_fork() -> None:
    """Record a fork as an external program that the running task has started.

    As with any other program, it cannot be observed which `Task` attributes the fork reads.
    """
    if (task := ready.Task.unasked) is not None:
        task.programs[""] = None


def _has_threads_or_children() -> bool:
    """Return True if the task has left threads or child processes running."""
    if threading.active_count() > 1:
        return True
    try:
        os.waitpid(-1, os.WNOHANG)
    except ChildProcessError:
        return False
    return True


def _read_frame(source: BinaryIO) -> bytes | None:
    """Read the node's next frame, or return None if the node has closed the socket."""
    head = source.read(LENGTH.size)
    if len(head) < LENGTH.size:
        return None
    (size,) = LENGTH.unpack(head)
    assert size <= FRAME_BYTES_MAX
    return source.read(size)
