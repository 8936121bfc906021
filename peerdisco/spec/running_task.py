"""`RUNNING` gives code anywhere in a process access to the task that is currently running.

Workers set it (`worker/context.py`). A job's functions see it as `Task` (`functions/task.py`).
"""

from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol

from peerdisco.spec.batch_limits import BatchLimits
from peerdisco.spec.calls.call_limits import CallGrant, CallLimits, CallRequest
from peerdisco.spec.inputs.findings import Findings
from peerdisco.spec.reports.statement_reports import OperatorReport
from peerdisco.spec.shuffle.contributions import Contributed

CALL_COUNTS: ContextVar[dict[str, int] | None] = ContextVar("call_counts", default=None)
"""The counters of one concurrent call. The task adds them to its own counters."""


class RowWatcher(Protocol):
    """The interface through which input readers report line numbers and bad records to a task."""

    unread: int
    """The number of records that the task has read in addition to its input entries."""

    @property
    def skips(self) -> bool:
        """Whether the job may skip bad records, because it has set `max_bad_records`."""

    def set_aside(
        self,
        error: Exception,
        record: object,
        *,
        count: int = 1,
        file: str = "",
        line: int = 0,
        row: int = 0,
    ) -> None:
        """Report a bad record that is being skipped. See `peerdisco/functions/bad_records.py`."""

    def follow(self, name: str, line: Callable[[], int] | None) -> None:
        """Register a function that returns an input's current line, or pass None to remove it."""


class PhaseCounter(Protocol):
    """The interface of `timing.Stopwatch`, which measures the phases of a task."""

    def enter(self, phase: Any) -> None: ...
    def leave(self, phase: Any) -> None: ...


class Signal(Protocol):
    """An event that a task's thread can wait for, with the interface of `threading.Event`."""

    def set(self) -> None: ...
    def clear(self) -> None: ...
    def wait(self, timeout: float, /) -> object: ...


class CallHost(Protocol):
    """The event loop of a task's process, for calls with limits (`worker/calls/`)."""

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine on the event loop. This may be called from any thread."""

    def soon(self, callback: Callable[[], None]) -> None:
        """Schedule a callback on the event loop. This may be called from any thread."""

    def event(self) -> Signal: ...
    def wall_time(self) -> float: ...

    async def exchange(self, request: CallRequest) -> CallGrant | None:
        """Send a request to the job's coordinator, and return its grant, or None on failure."""

    async def in_thread[T](self, work: Callable[[], T]) -> T: ...

    async def enter(self, made: Any) -> None:
        """Enter a `per_process` object once, if it is an asynchronous context manager."""


@dataclass(frozen=True, slots=True)
class TaskFacts:
    """Information about the running task, which a job's functions can read through `Task`.

    Attributes:
        jobname: The name of the job.
        host: The name of the node.
        stage: The name of the stage.
        taskid: The number of the task within its stage.
        attempt: The number of the attempt within the job.
        group_label: The partition number that a grouped task processes, or 0 for other tasks.
        inputs: The display name of each input. A chunk's name includes its position in the file.
        urls: The URL at which clients can read each input, unless the input is in a combined blob.
        side_results: The values that the task has stored with `put` so far.
        input_name: A function that returns the name of the current input, or an empty string.
        asked: The attributes that the job's functions have read. Cached outputs are reused only if
            these attributes have the same values.
        programs: The command lines of the subprocesses that received information about the task.
        job_folder: A folder that the job's tasks on this node share, if they have real files.
        counts: The task's counters so far, including peerdisco's internal counters.
    """

    jobname: str
    host: str
    stage: str
    taskid: int
    attempt: int
    group_label: int
    inputs: tuple[str, ...]
    urls: tuple[str, ...] = ()
    side_results: dict[str, bytes] = field(default_factory=dict)
    input_name: Callable[[], str] = str
    asked: dict[str, None] = field(default_factory=dict)
    asked_now: set[str] = field(default_factory=set)  # like `asked`, but only for this task
    programs: dict[str, None] = field(default_factory=dict)
    warn: Callable[[str], None] = print  # for peerdisco's own readers
    file_name: Callable[[], str] = str  # returns the name of the file being read
    setting_up: Callable[[], AbstractContextManager[None]] = nullcontext  # for `per_process`
    has_items: bool = False  # whether it belongs to a job over items
    job_folder: Path | None = None
    is_profiled: bool = False  # for `row_counts.py`
    counts: dict[str, int] = field(default_factory=dict)
    watcher: RowWatcher | None = None  # for `bad_records.py`
    findings: Findings = ()  # for `findings.py`, like the next
    reported: dict[tuple[str, bytes], None] | None = None  # None if the task may not report
    exact_formats: set[str] = field(default_factory=set)  # see `dataflow/texts/csv_exact.py`
    put_version: int | None = None  # for `values_with`
    used: dict[str, bytes] = field(default_factory=dict)  # for `Finished.used`
    is_repeated: bool = False  # for `findings.py`
    contributed: tuple[Contributed, ...] = ()  # for `contributions.py`, like the next
    sizes: dict[str, int] = field(default_factory=dict)  # of the task's own contributions
    marks: dict[str, bytes] = field(default_factory=dict)  # likewise
    prefetched: dict[tuple[str, str], bytes] = field(default_factory=dict)  # by name and version
    contributed_records: dict[str, int] = field(default_factory=dict)
    calls: Mapping[int, CallLimits] = field(default_factory=dict)  # for datasets, like the rest
    retries: int | None = None
    retry_on: tuple[type[Exception], ...] = ()
    batch_limits: BatchLimits = field(default_factory=BatchLimits)
    operators: list[OperatorReport] = field(default_factory=list)


type Ask = Callable[[str], Mapping[str, bytes]]
"""Returns the side results that a request names, and perhaps others."""
type Pipe = Callable[[str, Iterator[bytes], Sequence[int], Mapping[str, str]], Iterator[bytes]]


def _no_programs(line: str, *_: object) -> Iterator[bytes]:
    raise OSError(f"{line!r} cannot run here: only task processes start programs")


def _no_loop() -> CallHost:
    raise OSError("calls with limits cannot run here: only task processes have an event loop")


@dataclass(slots=True)
class CurrentTask:
    """The state of the running task. All threads of the process share it.

    Attributes:
        facts: None outside a task.
        counts: The counters of `facts`, one lookup closer, since they may change for each record.
        is_forked: Whether this process is a child of the task's, whose counts would be lost.
        stopwatch: Gets the phases of the task, if its process measures them.
        ask: Gets side results of other tasks.
        pipe: Runs a shell command; see `peerdisco/worker/process/subprocesses.py`.
        call_host: Returns the process's event loop, which it starts at the first use.
        building: Returns a context in which a thread builds or awaits a `per_process` object.
        temporary_folder: Where the task creates its own files. A worker uses its working directory.
        may_start_threads: Whether this is a real worker, whose SQL may use several threads.
        find_percent: While the task runs a query as one statement, returns its progress.
        generators: Keeps the random number generators that a task has loaded alive until its end,
            when `program/generators.py` checks them.
    """

    facts: TaskFacts | None = None
    counts: dict[str, int] = field(default_factory=dict)
    is_forked: bool = False
    stopwatch: PhaseCounter | None = None
    ask: Ask = field(default=lambda _: {})
    pipe: Pipe = field(default=_no_programs)
    call_host: Callable[[], CallHost] = field(default=_no_loop)
    building: Callable[[], AbstractContextManager[None]] = field(default=nullcontext)
    temporary_folder: str = "."
    may_start_threads: bool = False
    find_percent: Callable[[], int] | None = None
    generators: list[object] = field(default_factory=list)
    _stepping: ContextVar[TaskFacts | None] = field(
        default_factory=lambda: ContextVar("stepping", default=None)
    )

    @property
    def watcher(self) -> RowWatcher | None:
        """The `RowWatcher` to which input readers report line numbers and bad rows.

        The value is None outside a `step` block.
        """
        facts = self._stepping.get()
        return facts.watcher if facts else None

    @property
    def warn(self) -> Callable[[str], None] | None:
        """The function that reports a warning as a job event.

        It is None outside a `step`, and in jobs over items, which use ordinary Python warnings.
        """
        facts = self._stepping.get()
        return facts.warn if facts and not facts.has_items else None

    @property
    def batch_limits(self) -> BatchLimits:
        """The limits on the running task's batches. Outside a `step`, nothing is limited."""
        facts = self._stepping.get()
        return facts.batch_limits if facts else BatchLimits()

    def enter(self, facts: TaskFacts | None) -> None:
        """Make this the running task."""
        self.facts = facts
        self.counts = facts.counts if facts else {}
        self.is_forked = False

    @contextmanager
    def step(self, facts: TaskFacts) -> Iterator[None]:
        """Make a task current while it runs one step.

        Reads by other threads are not attributed to it.
        """
        self.enter(facts)  # in the simulator, other tasks ran since its last step
        with self._stepping.set(facts):
            yield

    @contextmanager
    def lent(
        self, ask: Ask, pipe: Pipe, call_host: Callable[[], CallHost], temporary_folder: str = "."
    ) -> Iterator[None]:
        """Temporarily set the running task's callbacks, for a job that runs in this process.

        When the `with` block ends, the previous task and its attributes are restored.
        """
        outer = self.facts
        before = self.ask, self.pipe, self.call_host, self.temporary_folder
        self.ask = ask
        self.pipe = pipe
        self.call_host = call_host
        self.temporary_folder = temporary_folder
        try:
            yield
        finally:
            self.ask, self.pipe, self.call_host, self.temporary_folder = before
            self.enter(outer)

    def note_fork(self) -> None:
        """Record that this process is a forked child, in which updating a counter is an error.

        Call this in the child, after the fork.
        """
        self.counts, self.is_forked = {}, self.facts is not None


RUNNING = CurrentTask()
