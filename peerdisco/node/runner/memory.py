"""Keeps a node's tasks from exhausting its memory.

There are two thresholds. While memory is *short*, the node ends the processes that it keeps for
later queries, and then asks for fewer tasks (see `Intake`). When memory and swap are *spent*, the
node ends its idle processes, then the tasks in extra slots, and then its largest task that has no
`memory=` option. Otherwise, in a container, the kernel would kill the node together with the task.
The largest task's error reports how much to reserve for the next attempt (see
`coordination/state/parts/reservations.py`).

A node kills processes only if they hold more than half of the memory in use. Its tasks are
therefore not killed for what other programs use, and of several nodes on one machine, at most one
kills tasks.
"""

import asyncio
import enum
import logging
import math
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from peerdisco.machine import MemoryLevel
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.pool import PooledWorker, WorkerPool
from peerdisco.spec.messages.task_messages import Assignment, ErrorKind, TaskError
from peerdisco.spec.reports.statement_reports import GIVES_UP, LACKS_MEMORY
from peerdisco_common.background import set_within
from peerdisco_common.units import format_size

logger = logging.getLogger(__name__)

SPARE_BYTES_MIN = 64 << 20
SPARE_BYTES_MAX = 1 << 30
SHORT_FACTOR = 4
"""Memory is short below this multiple of the spare memory."""
GROWTH_BYTES_PER_S = 2 << 30
"""How fast a task is assumed to fill memory. The polling interval is derived from this rate, so
that the next check comes before memory is spent."""
POLL_S_MIN = 0.01
POLL_S_MAX = 1.0
SPENT_POLL_S = 0.25
"""The polling interval while memory is spent, but ending this node's processes would not help."""
IDLE_POLL_S = 1.0


class Intake(enum.Enum):
    """How many new tasks a node requests from coordinators, given its free memory."""

    FULL = "full"
    NONE = "none"
    ONE_OF_EACH_JOB = "one_of_each_job"
    """Memory is short, and waiting does not help. The limit applies per job, because a task may be
    waiting for another job."""


class MemoryWatch:
    """Polls a node's free memory, and limits or evicts tasks when it runs low.

    Attributes:
        intake: How many new tasks the node may request from coordinators.
        changed: An event that is set when `intake` changes. The code that requests tasks clears it.
    """

    def __init__(
        self, name: str, levels: Callable[[], Sequence[MemoryLevel]], config: ExecutionConfig
    ) -> None:
        self._name = name
        self._levels = levels
        self._config = config
        self._stopped_until = self._recovered_at = -math.inf
        self._beside_evicted: dict[PooledWorker, int] = {}
        """The workers that were busy at the last eviction, with their task counts at that time."""
        self._evicted_bytes = 0
        self.intake = Intake.FULL
        self.changed = asyncio.Event()

    def warnings(self, since: float) -> tuple[str, ...]:
        """Return a warning if this node has been low on memory at any time after `since`.

        The text contains no figures, so that identical warnings from a job's tasks can be merged.
        """
        text = f"{self._name} is short of memory, and runs fewer tasks than it has slots"
        return () if self.intake is Intake.FULL and self._recovered_at <= since else (text,)

    def measure_available(self) -> float:
        """Return how many more bytes tasks can use before memory is short, or infinity."""
        levels = self._levels() if self._config.memory_spare else ()
        available = (level.free_bytes - self._short_bytes(level) for level in levels)
        return max(0, min(available, default=math.inf))

    async def run(self, pool: WorkerPool) -> None:
        """Poll the free memory until cancelled.

        Returns at once if memory monitoring is disabled, or if the free memory cannot be measured.
        """
        if not self._config.memory_spare or not self._levels():
            return
        while True:
            pause_s = self._check(pool)
            if not pool.has_tasks.is_set():
                await set_within(pool.has_tasks, IDLE_POLL_S)
                pause_s = POLL_S_MIN
            await asyncio.sleep(pause_s)

    def _check(self, pool: WorkerPool) -> float:
        """Check the free memory, and limit or kill tasks if it is low.

        Returns the seconds until the next check.
        """
        levels = self._levels()
        # The memory that an eviction freed was too little for the evicted task. While any task from
        # that time still runs, require twice as much, or the next task would be evicted too.
        is_crowded = any(self._beside_evicted.get(worker) == worker.tasks for worker in pool.busy)
        wanted = 2 * self._evicted_bytes if is_crowded else 0
        short = [
            level for level in levels if level.free_bytes < max(wanted, self._short_bytes(level))
        ]
        if short and pool.end_jobless():
            return POLL_S_MIN
        # Waiting for a run to end is useless, because the run may be waiting for its own jobs.
        self._set_intake(short, is_busy=pool.has_tasks_besides_runs)
        spent = [level for level in levels if self._left_bytes(level) < 0]
        if spent:
            return POLL_S_MIN if pool.is_freeing or self._free_memory(pool, spent) else SPENT_POLL_S
        left_bytes = min(map(self._left_bytes, levels), default=math.inf)
        pause_s = left_bytes / GROWTH_BYTES_PER_S / max(1, len(pool.busy), self._config.slots)
        return min(max(pause_s, POLL_S_MIN), POLL_S_MAX)

    def _spare_bytes(self, level: MemoryLevel) -> int:
        """Return how many bytes of memory the node keeps free as a safety margin.

        The margin is needed because tasks keep allocating memory between two checks.
        """
        share = max(int(level.total_bytes * self._config.memory_spare), SPARE_BYTES_MIN)
        return min(share, SPARE_BYTES_MAX, level.total_bytes // 16)

    def _short_bytes(self, level: MemoryLevel) -> int:
        return min(SHORT_FACTOR * self._spare_bytes(level), level.total_bytes // 8)

    def _left_bytes(self, level: MemoryLevel) -> float:
        """Return the bytes of free memory and swap that remain beyond the safety margin."""
        return level.free_bytes + level.swap_bytes - self._spare_bytes(level)

    def _set_intake(self, short: Sequence[MemoryLevel], *, is_busy: bool) -> None:
        now = asyncio.get_running_loop().time()
        if self.intake is Intake.FULL:
            self._stopped_until = now + self._config.memory_wait_s
        if not short:
            intake = Intake.FULL
        elif is_busy and now < self._stopped_until and self.intake is not Intake.ONE_OF_EACH_JOB:
            intake = Intake.NONE
        else:
            intake = Intake.ONE_OF_EACH_JOB
        if intake is self.intake:
            return
        if not short:
            self._recovered_at = now
            logger.info("event=memory_recovered")
        elif self.intake is Intake.FULL:
            free = short[0].free_bytes >> 20
            total = short[0].total_bytes >> 20
            logger.warning("event=memory_short free_mib=%d total_mib=%d", free, total)
        self.intake = intake
        self.changed.set()

    def _free_memory(self, pool: WorkerPool, spent: Sequence[MemoryLevel]) -> bool:
        """Free memory by ending the idle worker processes or killing one task, if that helps.

        Returns True if any process was ended.
        """
        idle_bytes = sum(worker.process.memory_bytes() for worker in pool.idle)
        sizes = {worker: worker.process.memory_bytes() for worker in pool.busy}
        own_bytes = idle_bytes + sum(sizes.values())
        level = min(spent, key=lambda level: level.total_bytes - level.free_bytes)
        # Other programs hold at least half of the used memory, so our tasks are not the cause.
        if 2 * own_bytes <= level.total_bytes - level.free_bytes:
            return False
        if idle_bytes >= self._spare_bytes(level):
            pool.end_all_idle()
            return True
        if extra := [worker for worker in sizes if worker.is_extra]:
            largest = max(extra, key=sizes.__getitem__)
            logger.info("event=extra_task_evicted job=%s", largest.allocation.job)
            pool.evict(largest, "the node needed the memory", max(1, sizes[largest]))
            return True
        evictable = {worker: size for worker, size in sizes.items() if not worker.has_own_memory}
        over_reservation = {
            worker: size
            for worker, size in evictable.items()
            if size > worker.allocation.resources.memory_bytes
        }
        # A task that stays within its reservation is the last to be evicted.
        for candidates in (over_reservation, evictable):
            if sum(candidates.values()) >= self._spare_bytes(level):
                largest = max(candidates, key=candidates.__getitem__)
                self._evict(pool, largest, candidates[largest], level)
                return True
        return False  # the tasks without `memory=` hold too little to make a difference

    def _evict(
        self, pool: WorkerPool, worker: PooledWorker, peak_bytes: int, level: MemoryLevel
    ) -> None:
        tasks = (other for other in pool.busy if not other.allocation.resources.is_run)
        self._beside_evicted = {other: other.tasks for other in tasks if other is not worker}
        self._evicted_bytes = peak_bytes
        allocation = worker.allocation
        logger.warning(
            "event=task_ended_for_memory job=%s stage=%d peak_mib=%d total_mib=%d",
            *(allocation.job, allocation.stage, peak_bytes >> 20, level.total_bytes >> 20),
        )
        reason = (
            f"{self._name} ran out of memory and ended the task, which had "
            f"{format_size(peak_bytes)} of its {format_size(level.total_bytes)}"
        )
        pool.evict(worker, reason, peak_bytes)


def explain_eviction(
    error: TaskError, assignment: Assignment, peak_bytes: int, memory_bytes: int
) -> TaskError:
    """Return the error to report for a task that the node has killed to free memory.

    `memory_bytes` is the node's total memory. If the task was running alone, the error is an
    out-of-memory failure. Otherwise the error does not count against the task's retry limit, and
    the next attempt reserves at least twice as much memory. The task therefore eventually has
    enough memory, or runs alone.
    """
    reserved_bytes = assignment.resources.memory_bytes
    was_alone = 0 < memory_bytes < reserved_bytes
    return replace(
        error,
        kind=ErrorKind.WORKER_LOST if was_alone else ErrorKind.NODE,
        out_of_memory=was_alone,
        is_transient=not was_alone,
        reserve_bytes=2 * max(peak_bytes, 0 if was_alone else reserved_bytes),
    )


def give_up_statement(error: TaskError, assignment: Assignment) -> TaskError:
    """Make a statement's lack of memory permanent, if a client can run the query by stages."""
    may_give_up = assignment.statement is not None and assignment.statement.may_give_up
    if not (may_give_up and (error.out_of_memory or error.reserve_bytes)):
        return error
    message = GIVES_UP.format(LACKS_MEMORY)
    return TaskError(ErrorKind.USER, message, node=error.node, shortage=LACKS_MEMORY)


def grant_memory(error: TaskError, assignment: Assignment, memory_bytes: int) -> TaskError:
    """Return the error to report for a task that may have asked to run again with more memory.

    `memory_bytes` is the node's total memory. While the task can receive more, its error does not
    count as a lack of memory. A task with a memory limit never receives more.
    """
    if not error.reserve_bytes or (0 < memory_bytes <= assignment.grown_bytes):
        return error
    if assignment.memory_bytes:
        return replace(error, reserve_bytes=0)
    return replace(
        error,
        message=f"{error.message}, and runs again with more",
        traceback="",
        out_of_memory=False,
        is_transient=True,
    )
