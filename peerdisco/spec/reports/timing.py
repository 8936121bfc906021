"""Measures how much time task attempts spend in each phase, such as fetching or sorting."""

import enum
from collections.abc import Callable
from contextvars import ContextVar

from peerdisco.spec.running_task import RUNNING
from peerdisco_common.codec import Message

MICROSECONDS = 1_000_000
IS_TIMED = ContextVar("is_timed", default=True)
"""False in a thread that works beside the task's functions, and so enters no phase."""


class Timing(Message, frozen=True, array_like=True, gc=False):
    """The time that one or several attempts have spent in each phase.

    Times are whole microseconds, because integers have a shorter encoding.

    Attributes:
        loading: Starting a process, imports, the job's functions and `per_process` objects.
        fetching: Waiting for inputs from other nodes and servers.
        functions: The job's functions, with the reading and parsing of their records.
        sorting: Partitioning, combining, sorting and spilling records.
        storing: Writing and replicating results, and filling or reading the cache.
        cpu: The CPU time of the task's process, and of the programs that it has waited for.
        peak_bytes: The most memory that the task's process has had; of many attempts, the largest.
        gpu_idle: For a task with a GPU, the time since its process ended the task before.
    """

    loading: int = 0
    fetching: int = 0
    functions: int = 0
    sorting: int = 0
    storing: int = 0
    cpu: int = 0
    peak_bytes: int = 0
    gpu_idle: int = 0

    @property
    def total(self) -> int:
        return self.loading + self.fetching + self.functions + self.sorting + self.storing

    def plus(self, other: Timing | None, times: int = 1) -> Timing:
        if other is None:
            return self
        return Timing(
            self.loading + times * other.loading,
            self.fetching + times * other.fetching,
            self.functions + times * other.functions,
            self.sorting + times * other.sorting,
            self.storing + times * other.storing,
            self.cpu + times * other.cpu,
            max(self.peak_bytes, other.peak_bytes),
            self.gpu_idle + times * other.gpu_idle,
        )


class Phase(enum.IntEnum):
    """A phase of a task's work, which can be used as a context manager to measure time.

    For example, `with Phase.SORTING:` counts the block's duration for the running task, if there is
    one.

    That reads a clock twice, so it goes around chunks and never around single records.
    """

    LOADING = 0
    FETCHING = 1
    FUNCTIONS = 2
    SORTING = 3
    STORING = 4
    WRITING = 5
    """Counts as storing for results, and as sorting for the inputs of another stage."""

    def __enter__(self) -> None:
        if (stopwatch := RUNNING.stopwatch) is not None and IS_TIMED.get():
            stopwatch.enter(self)

    def __exit__(self, *_: object) -> None:
        if (stopwatch := RUNNING.stopwatch) is not None and IS_TIMED.get():
            stopwatch.leave(self)


class Stopwatch:
    """Measures how much time a task spends in each phase.

    Elapsed time counts for the phase that was entered most recently, by any thread.
    """

    def __init__(self, clock: Callable[[], float], first: Phase) -> None:
        self._clock = clock
        self._spent_s = [0.0] * len(Phase)
        self._first = first
        self._entered: list[Phase] = []
        """The active phases, with the most recently entered first."""
        self._counted_at = clock()

    @property
    def phase(self) -> Phase:
        return next(iter(self._entered), self._first)

    def enter(self, phase: Phase) -> None:
        self._count()
        self._entered.insert(0, phase)

    def leave(self, phase: Phase) -> None:
        self._count()
        try:
            self._entered.remove(phase)
        except ValueError:  # a thread has entered it during an earlier task
            return

    def timing(self, cpu_s: float = 0.0, peak_bytes: int = 0, *, is_final: bool = False) -> Timing:
        """Return the time spent in each phase so far.

        Pass `is_final` if the task writes job results.
        """
        self._count()
        *spent_s, writing_s = self._spent_s
        spent_s[Phase.STORING if is_final else Phase.SORTING] += writing_s
        fields = [
            *(max(0, int(seconds * MICROSECONDS)) for seconds in (*spent_s, cpu_s)),
            peak_bytes,
        ]
        return Timing(*fields)

    def _count(self) -> None:
        now = self._clock()
        passed_s = now - self._counted_at
        self._counted_at = now
        self._spent_s[self.phase] += passed_s


def with_node(worker: Timing, node: Timing) -> Timing:
    """Add the time that a node spent preparing an attempt to the worker's timing.

    The node counts the worker's whole run as loading, so the worker's total is subtracted.
    """
    return worker.plus(Timing(max(0, node.loading - worker.total), node.fetching))
