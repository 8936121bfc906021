"""`OutputFolders`: removes the uncommitted files that a job left in its output directory.

The removal runs on a node that could have run the job's writing tasks (`runner/discarding.py`). If
no node succeeds, the purge continues anyway, because a store that no longer exists must not make a
job impossible to purge. The next commit into that directory removes the files.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from peerdisco.messages import JobSpec
from peerdisco.node.coordination import calls
from peerdisco.node.coordination.catalog.job_records import JobRecords
from peerdisco.node.coordination.errors import NoSuchJob
from peerdisco.node.coordination.finished_work import FinishedWork
from peerdisco.node.coordination.ports import Ports
from peerdisco.node.coordination.scheduling.placement import filter_suitable
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.messages import Discard, Response, ResponseCode
from peerdisco.node.coordination.state.record_messages import RecordState
from peerdisco.node.coordination.state.status_messages import ArchivedJob, JobStatus
from peerdisco.spec.resources import resources_of
from peerdisco.spec.writing.written_output import is_folder, resumed_writers
from peerdisco_common.background import Spawn
from peerdisco_common.codec import BadMessage
from peerdisco_common.urls import FILE, JOB_TAG

logger = logging.getLogger(__name__)

NODES_MAX = 3
"""The number of nodes to try, because a node may lack a library."""
WAIT_S = 10.0
"""How long a purge waits for the removal. After that, the removal continues in the background."""
CALL_S = 2 * WAIT_S

type ReadJob = Callable[[str], Awaitable[tuple[JobSpec | None, bytes]]]
"""A function that returns the specification and the pack of an archived job."""


class OutputFolders:
    """Asks nodes to clean up output directories, and serves such requests on this node."""

    def __init__(self, ports: Ports, job_records: JobRecords, read_job: ReadJob) -> None:
        self._ports = ports
        self._job_records = job_records
        self._finished = FinishedWork(ports, job_records)
        self._read_job = read_job
        self._spawn: Spawn | None = None

    def serve(self, spawn: Spawn) -> None:
        """Start serving requests to remove jobs' files from output directories (`Discard`)."""

        async def respond(_node: str, request: Discard) -> Response:
            has_failed = asyncio.Event()
            await asyncio.wait([spawn(self._discard(request, has_failed))], timeout=WAIT_S)
            return Response(ResponseCode.REFUSED if has_failed.is_set() else ResponseCode.OK)

        self._spawn = spawn
        calls.serve(self._ports.rpc, calls.DISCARD, respond)

    async def clear(self, job: ArchivedJob) -> None:
        """Delete the files that a purged job has left in its output directory.

        Files are kept if another job could still reuse them to resume the work. If this job resumed
        other purged jobs, their files are deleted too.

        Call this after deleting the job's own saved tasks. Raises storage errors.
        """
        spec = job.spec
        if spec is None or not is_folder(spec.output):
            return
        names = list(resumed_writers(spec))
        if job.status.status is JobPhase.READY or not (names or job.status.stages[-2].opened):
            return
        unneeded = [name for name in (spec.name, *names) if await self._is_unneeded(name, job)]
        if unneeded:
            await self._ask(spec, Discard(spec.name, tuple(unneeded)))

    def ended(self, spec: JobSpec | None, phase: JobPhase) -> None:
        """Abort the unfinished object store uploads of a job that has been archived.

        The object store would otherwise keep charging for them.
        """
        if spec is None or self._spawn is None or phase is JobPhase.READY:
            return
        if is_folder(spec.output) and not spec.output.startswith(FILE):
            self._spawn(self._ask(spec, Discard(spec.name)))

    async def _ask(self, spec: JobSpec, request: Discard) -> None:
        members = self._ports.members
        need = resources_of(spec, len(spec.stages) - 2)
        suitable = filter_suitable(need, members.alive(), members.capacities())
        nodes = members.usable(suitable) or [self._ports.me]
        for node in sorted(nodes, key=lambda node: node != self._ports.me)[:NODES_MAX]:
            with suppress(OSError, BadMessage):
                response = await calls.call(self._ports.rpc, node, calls.DISCARD, request, CALL_S)
                if response.code is ResponseCode.OK:
                    return
        logger.warning("event=output_not_cleared job=%s output=%s", spec.name, spec.output)

    async def _is_unneeded(self, name: str, purged: ArchivedJob) -> bool:
        record = await self._job_records.read(name)
        is_own = name == purged.status.name
        if record is None:
            return not is_own and await self._is_forgotten(name, purged.status)
        if not is_own and record.state is not RecordState.PURGED:
            return False
        return not await self._finished.needed_until(record)

    async def _is_forgotten(self, writer: str, resumer: JobStatus) -> bool:
        """Return True if `writer`, a job that cannot be found, was purged from this cluster.

        An unknown job could also belong to another cluster, whose files must not be deleted. The
        job `writer` is known to be ours if the job `resumer` ran here and reused its files. A job
        that was restored from a backup does not count as having run here.
        """
        return (
            resumer.stages[-2].reused > 0
            and await self._job_records.read(resumer.name) is not None
            and not await self._ports.tags.exists(JOB_TAG + writer)
        )

    async def _discard(self, request: Discard, has_failed: asyncio.Event) -> None:
        try:
            spec, pack = await self._read_job(request.job)
            if spec is not None:
                await self._ports.execution.discard(spec, pack, request.jobs)
        except NoSuchJob:  # the job was purged meanwhile
            pass
        except Exception as error:  # any error of the storage, an environment or the worker
            logger.warning("event=discard_failed job=%s error=%r", request.job, error)
            has_failed.set()
