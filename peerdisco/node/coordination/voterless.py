"""`VoterlessJobs`: reports active jobs whose Raft groups have lost most of their voters.

Such a job has no coordinator, and only its job record is still available. The nodes that store a
replica of the record therefore report the job in listings and in the cluster's status.

The job continues if its voters return. Once they count as lost (`leader_client.py`), requests about
the job fail with `JobLost`, and a kill ends the job without involving its group.
"""

import asyncio
import logging
from collections.abc import Callable

from peerdisco.node.coordination import calls
from peerdisco.node.coordination.catalog.archive import Archive
from peerdisco.node.coordination.catalog.fence import Fence
from peerdisco.node.coordination.catalog.job_records import PREFIX, JobRecords, active_record
from peerdisco.node.coordination.inputs.pins import InputPins
from peerdisco.node.coordination.ports import Ports
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.messages import Over
from peerdisco.node.coordination.state.record_messages import JobRecord, RecordState
from peerdisco.node.coordination.state.status_messages import (
    ArchivedJob,
    Event,
    JobStatus,
    JobSummaries,
    ListedJob,
)
from peerdisco_common.background import each, set_within

logger = logging.getLogger(__name__)

KILLED = "WARN: Job killed; its events and tasks were lost with the nodes that held its log"


class VoterlessJobs:
    """Finds active jobs whose Raft groups have lost most of their voters.

    It examines the job records that are stored on this node. It also kills such jobs on request.
    """

    def __init__(self, ports: Ports, config: CoordinationConfig) -> None:
        self._ports = ports
        self._config = config
        self._job_records = JobRecords(ports.registers, config.wire)
        self._archive = Archive(ports.blobs, ports.tags, records_cached_max=0)
        self._active = ports.registers.watch(PREFIX, active_record)

    async def run(self) -> None:
        """Keep rereading the records of jobs that have lost most voters, until cancelled.

        This node's own copy of such a record may be stale, so the job may have ended already.
        """
        await self._active.load()
        changed = asyncio.Event()
        self._ports.members.subscribe(lambda _change: changed.set())
        while True:
            changed.clear()
            await each([*self._find_voterless(self._ports.members.usable)], self._active.refresh)
            await set_within(changed, self._config.sweep_interval_s)

    def groups(self) -> list[str]:
        """Return the names of the jobs' Raft groups that have lost most of their voters."""
        return sorted(PREFIX + job for job in self._find_voterless(self._ports.members.alive))

    def summaries(self) -> JobSummaries:
        """Return listing rows, built from job records, for jobs that have lost most voters.

        A faulty voter counts as lost here, because listings do not ask it.
        """
        jobs = (
            ListedJob(
                name=job,
                owner=record.owner,
                status=JobPhase.ACTIVE,
                submitted=record.submitted,
                is_voterless=True,
            )
            for job, record in self._find_voterless(self._ports.members.usable).items()
        )
        return JobSummaries(tuple(jobs), whole=self._active.is_complete)

    def _find_voterless(self, list_nodes: Callable[[], list[str]]) -> dict[str, JobRecord]:
        active = self._active.found
        present = dict.fromkeys(list_nodes() if active else ())
        return {
            job: record
            for job, record in active.items()
            if 2 * sum(node in present for node in record.voters) < len(record.voters)
        }

    async def kill(self, job: str, record: JobRecord) -> None:
        """Archive a job as killed, because it has lost the majority of its Raft voters.

        This is idempotent, and raises storage errors. If the voters return later, they learn from
        the job record that the job is over.
        """
        fence = Fence.of(record)
        try:
            await self._archive.read(job)  # the job may have ended just before its voters were lost
        except LookupError:
            killed = ArchivedJob(self._make_killed_status(job, record), None, "")
            await self._archive.write(killed, fence)
        await InputPins(job, self._ports, is_new=False).release(fence)
        if not await self._job_records.finish(job, RecordState.DONE):
            await self._archive.delete(job)  # the job was purged meanwhile
        logger.info("event=lost_job_killed job=%s", job)

        async def notify(node: str) -> None:  # a node that misses the notice sweeps later
            timeout_s = self._config.call_timeout_s
            await calls.notify(self._ports.rpc, node, calls.OVER, Over(job), timeout_s)

        await each(self._ports.members.alive(), notify)

    def _make_killed_status(self, job: str, record: JobRecord) -> JobStatus:
        now = self._ports.wall_time()
        return JobStatus(
            name=job,
            owner=record.owner,
            status=JobPhase.KILLED,
            version=1,
            voters=record.voters,
            submitted=record.submitted,
            ended=now,
            events=(Event(at=now, node="", message=KILLED, number=1),),
            events_total=1,
        )
