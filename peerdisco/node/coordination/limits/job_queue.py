"""A cluster-wide queue that keeps jobs from memoizing the same results at the same time.

Jobs with the same `remember` name run one after another.

One register lists the running jobs that remember results, in the order in which they joined. A job
waits only for earlier ones, so jobs with several names cannot wait for each other. A job that a
task has submitted waits only for jobs with the same parent: any other might be its ancestor, or
wait for one. Nothing needs to be released, since each job removes ended ones when it joins.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress

from peerdisco.messages import JobSpec
from peerdisco.node.coordination import calls
from peerdisco.node.coordination.catalog.job_records import JobRecords
from peerdisco.node.coordination.errors import (
    JobLost,
    JobOver,
    JobRefused,
    JobUnreachable,
    NoSuchJob,
)
from peerdisco.node.coordination.leader_client import LeaderClient
from peerdisco.node.coordination.ports import STORAGE_ERRORS, Ports
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.messages import StatusRequest
from peerdisco.node.coordination.state.record_messages import RecordState
from peerdisco_common.background import each
from peerdisco_common.codec import Message, decode, encode

REGISTER = "remember/queue"
JOBS_MAX = 500
"""The capacity of the queue. Additional jobs wait until there is room."""
POLL_S = 0.5
CONFLICT_PAUSE_S = 0.1


class QueuedJob(Message, frozen=True, array_like=True):
    """An entry in the queue of jobs that memoize results.

    It records the names of the job's result stores, and the parent job if a task submitted the job.
    """

    job: str
    names: tuple[str, ...]
    parent: str = ""


class QueuedJobs(Message, frozen=True, array_like=True):
    """The stored queue of running jobs that memoize results, oldest first."""

    jobs: tuple[QueuedJob, ...] = ()


class JobQueue:
    """Makes a job wait for earlier jobs that memoize results under the same `remember` name.

    `show` is called with a message that explains what the job is waiting for.
    """

    def __init__(
        self, job: str, ports: Ports, config: CoordinationConfig, show: Callable[[str], None]
    ) -> None:
        self._job = job
        self._ports = ports
        self._show = show
        self._leaders = LeaderClient(ports, config)
        self._records = JobRecords(ports.registers, config.wire)

    async def wait(self, spec: JobSpec, locks: ExitStack) -> list[str]:
        """Wait for the earlier jobs that memoize results under the same `remember` names.

        Jobs are skipped if waiting for them could deadlock. Returns the names of the skipped jobs.
        """
        steps = [limits for limits in spec.calls.values() if limits.remember]
        entry = QueuedJob(self._job, tuple(limits.remember for limits in steps), steps[0].parent)
        awaited = sorted({limits.remember for limits in steps if limits.waits})
        overtaken = []
        for earlier in await self._join(entry):
            shared = [name for name in awaited if name in earlier.names]
            while shared and await self._is_running(earlier.job):
                if spec.options.is_nested and not (entry.parent and entry.parent == earlier.parent):
                    overtaken.append(earlier.job)
                    break
                self._show(
                    f"waiting for job {earlier.job}, which also has remember={shared[0]!r}, to "
                    f"reuse its results. To begin now, stop it with `peerdisco job kill "
                    f"{earlier.job}`, or pass wait_for_remembered=False"
                )
                await asyncio.sleep(POLL_S)
        if not spec.options.is_nested:
            await self._lock(awaited, spec.owner, locks)
        return overtaken

    async def _lock(self, names: Sequence[str], owner: str, locks: ExitStack) -> None:
        """Lock the named stores of memoized results, in sorted order to avoid deadlocks."""
        for name in names:
            memo_store = self._ports.memo_store(name, owner)
            has_waited = False
            while holder := memo_store.try_lock(self._job, locks):
                if has_waited:  # At first, the holder may be our own previous job, just ending.
                    self._show(
                        f"waiting for {holder}, which also has remember={name!r}, to reuse its "
                        "results. To begin now, stop it, or pass wait_for_remembered=False"
                    )
                has_waited = True
                await asyncio.sleep(POLL_S)

    async def _join(self, entry: QueuedJob) -> Sequence[QueuedJob]:
        """Add the job to the queue, and return the jobs ahead of it.

        After a failover, the job is already in the queue and keeps its position.
        """
        registers = self._ports.registers
        while True:
            try:
                register = await registers.read(REGISTER)
                jobs = decode(register.value, QueuedJobs).jobs if register else ()
                if entry in jobs:
                    return jobs[: jobs.index(entry)]
                active = await self._without_ended(jobs)
                if len(active) < JOBS_MAX:
                    version = register.version if register else 0
                    value = encode(QueuedJobs((*active, entry)))
                    if await registers.compare_and_set(REGISTER, version, value):
                        return active
                    await asyncio.sleep(self._ports.rng.uniform(0, CONFLICT_PAUSE_S))
                    continue
                self._show(f"waiting, since {JOBS_MAX} jobs with remember= are running")
            except STORAGE_ERRORS:
                self._show("waiting, since the list of jobs with remember= is unavailable")
            await asyncio.sleep(POLL_S)

    async def _without_ended(self, jobs: Sequence[QueuedJob]) -> list[QueuedJob]:
        active = dict.fromkeys(jobs)

        async def check(queued: QueuedJob) -> None:
            with suppress(*STORAGE_ERRORS):
                record = await self._records.read(queued.job)
                if record is None or record.state is not RecordState.ACTIVE:
                    del active[queued]

        await each(jobs, check)
        return list(active)

    async def _is_running(self, job: str) -> bool:
        """Return True if the job is active, or if its status cannot be determined now."""
        try:
            status = await self._leaders.call(calls.STATUS, StatusRequest(job))
        except JobOver, NoSuchJob, JobLost:
            return False
        except (JobUnreachable, JobRefused, *STORAGE_ERRORS):
            # The job may only be changing its coordinator, so assume that it is still running.
            return True
        return status.status is JobPhase.ACTIVE
