"""`MemoryWatch`: keeps a node's tasks from taking the last of its memory.

While memory is *short*, the node asks for fewer tasks (`Intake`). When it is *spent*, and the swap
too, the node ends its idle processes, and then its largest task without `memory=`: in a container
the kernel would kill the node with it. The failure says what the task should reserve next time
(`coordination/state/parts/reservations.py`).

A node acts only if its tasks have most of the memory that is in use. So it does not pay for other
programs, and of several nodes on one machine at most one acts.
"""

from __future__ import annotations

import asyncio
import enum
import logging
import math
from collections.abc import Callable, Sequence
from contextlib import suppress

from msgspec.structs import replace

from peerdisco.machine import MemoryLevel
from peerdisco.messages import Assignment, ErrorKind, TaskError
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.pool import PooledWorker, WorkerPool
from peerdisco_common.units import format_size

logger = logging.getLogger(__name__)

SPARE_BYTES_MIN = 64 << 20
SPARE_BYTES_MAX = 1 << 30
SHORT_FACTOR = 4
"""Memory is short below this multiple of the spare memory."""
GROWTH_BYTES_PER_S = 2 << 30
"""How fast a task can fill memory. The next look comes before the tasks can have spent it."""
LOOK_S_MIN = 0.01
LOOK_S_MAX = 1.0
SPENT_LOOK_S = 0.25
"""The pause while memory is spent, and no task is to blame."""
IDLE_LOOK_S = 1.0


class Intake(enum.Enum):
    """How many tasks a node asks for."""

    FULL = "full"
    NONE = "none"
    ONE_OF_EACH_JOB = "one_of_each_job"
    """Waiting has not helped. For each job, since a task may wait for another job."""


class MemoryWatch:
    """Watches the memory of one node.

    Attributes:
        intake: What the node's agent may ask for.
        changed: Set when `intake` changes; the agent clears it.
    """

    def __init__(
        self, name: str, levels: Callable[[], Sequence[MemoryLevel]], config: ExecutionConfig
    ) -> None:
        self._name = name
        self._levels = levels
        self._config = config
        self._stopped_until = self._recovered_at = -math.inf
        self._beside_evicted: dict[PooledWorker, int] = {}
        """The processes that ran beside the last evicted one, each with the count of its tasks."""
        self._evicted_bytes = 0
        self.intake = Intake.FULL
        self.changed = asyncio.Event()

    def warnings(self, since: float) -> tuple[str, ...]:
        """What a job is told if memory was short since then; without figures, to be said once."""
        text = f"{self._name} is short of memory, and runs fewer tasks than it has slots"
        return () if self.intake is Intake.FULL and self._recovered_at <= since else (text,)

    async def run(self, pool: WorkerPool) -> None:
        """Watch until cancelled, if the machine says anything about its memory."""
        if not self._config.memory_spare or not self._levels():
            return
        while True:
            pause_s = self._look(pool)
            if not pool.has_tasks.is_set():
                with suppress(TimeoutError):
                    async with asyncio.timeout(IDLE_LOOK_S):
                        await pool.has_tasks.wait()
                pause_s = LOOK_S_MIN
            await asyncio.sleep(pause_s)

    def _look(self, pool: WorkerPool) -> float:
        """Act on what is free now; returns the time until the next look."""
        levels = self._levels()
        # What an eviction has freed is no room for the same task, or for one like it.
        is_crowded = any(self._beside_evicted.get(one) == one.tasks for one in pool.busy)
        wanted = 2 * self._evicted_bytes if is_crowded else 0
        short = [one for one in levels if one.free_bytes < max(wanted, self._short_bytes(one))]
        # Waiting for a run to end is useless, because the run may be waiting for its own jobs.
        self._set_intake(short, is_busy=pool.has_tasks_besides_runs)
        spent = [one for one in levels if self._left_bytes(one) < 0]
        if spent:
            return LOOK_S_MIN if pool.is_freeing or self._relieve(pool, spent) else SPENT_LOOK_S
        left_bytes = min(map(self._left_bytes, levels), default=math.inf)
        pause_s = left_bytes / GROWTH_BYTES_PER_S / max(1, len(pool.busy), self._config.slots)
        return min(max(pause_s, LOOK_S_MIN), LOOK_S_MAX)

    def _spare_bytes(self, level: MemoryLevel) -> int:
        """What must stay free, since tasks grow between two looks."""
        share = max(int(level.total_bytes * self._config.memory_spare), SPARE_BYTES_MIN)
        return min(share, SPARE_BYTES_MAX, level.total_bytes // 16)

    def _short_bytes(self, level: MemoryLevel) -> int:
        return min(SHORT_FACTOR * self._spare_bytes(level), level.total_bytes // 8)

    def _left_bytes(self, level: MemoryLevel) -> float:
        """How much more may be taken until memory is spent."""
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
            free, total = short[0].free_bytes >> 20, short[0].total_bytes >> 20
            logger.warning("event=memory_short free_mib=%d total_mib=%d", free, total)
        self.intake = intake
        self.changed.set()

    def _relieve(self, pool: WorkerPool, spent: Sequence[MemoryLevel]) -> bool:
        """End processes if they have spent the memory; whether that frees any."""
        idle_bytes = sum(worker.process.memory_bytes() for worker in pool.idle)
        sizes = {worker: worker.process.memory_bytes() for worker in pool.busy}
        own_bytes = idle_bytes + sum(sizes.values())
        level = min(spent, key=lambda one: one.total_bytes - one.free_bytes)
        if 2 * own_bytes <= level.total_bytes - level.free_bytes:
            return False
        if idle_bytes >= self._spare_bytes(level):
            pool.end_all_idle()
            return True
        unasked = {worker: size for worker, size in sizes.items() if not worker.has_own_memory}
        beyond = {one: n for one, n in unasked.items() if n > one.hold.resources.memory_bytes}
        for candidates in (beyond, unasked):  # a task within its reservation is the last to go
            if sum(candidates.values()) >= self._spare_bytes(level):
                largest = max(candidates, key=candidates.__getitem__)
                self._evict(pool, largest, candidates[largest], level)
                return True
        return False  # tasks with `memory=` have it, and ending the others would not help

    def _evict(
        self, pool: WorkerPool, worker: PooledWorker, peak_bytes: int, level: MemoryLevel
    ) -> None:
        tasks = (one for one in pool.busy if not one.hold.resources.is_run)
        self._beside_evicted = {one: one.tasks for one in tasks if one is not worker}
        self._evicted_bytes, hold = peak_bytes, worker.hold
        logger.warning(
            "event=task_ended_for_memory job=%s stage=%d peak_mib=%d total_mib=%d",
            *(hold.job, hold.stage, peak_bytes >> 20, level.total_bytes >> 20),
        )
        reason = (
            f"{self._name} ran out of memory and ended the task, which had "
            f"{format_size(peak_bytes)} of its {format_size(level.total_bytes)}"
        )
        pool.evict(worker, reason, peak_bytes)


def after_eviction(
    error: TaskError, assignment: Assignment, peak_bytes: int, memory_bytes: int
) -> TaskError:
    """The error of a task that a node with this much memory has ended.

    It has run out of memory only if it had the node to itself. Until then it uses up no retry, and
    its reservation grows each time, so that it gets there.
    """
    had_bytes = assignment.resources.memory_bytes
    was_alone = 0 < memory_bytes < had_bytes
    return replace(
        error,
        kind=ErrorKind.WORKER_LOST if was_alone else ErrorKind.NODE,
        out_of_memory=was_alone,
        is_transient=not was_alone,
        reserve_bytes=2 * max(peak_bytes, 0 if was_alone else had_bytes),
    )
