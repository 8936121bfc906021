"""`DetailReader`: reads a job's task details from its coordinator, or else from the archive."""

from contextlib import suppress

from peerdisco.node.coordination import calls
from peerdisco.node.coordination.catalog.archive import RECORD_BYTES_MAX
from peerdisco.node.coordination.details.description import describe_spec
from peerdisco.node.coordination.details.messages import (
    Description,
    DescriptionRequest,
    JobStatistics,
    StackRequest,
    TaskArchive,
    TaskDetail,
    TaskPage,
    TasksRequest,
)
from peerdisco.node.coordination.details.tasks import build_task_page
from peerdisco.node.coordination.errors import JobOver, JobUnreachable, NoSuchJob
from peerdisco.node.coordination.jobs import Jobs
from peerdisco.node.coordination.leader_client import LeaderClient
from peerdisco.node.coordination.ports import STORAGE_ERRORS, Ports
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.state.messages import JobRequest
from peerdisco.node.coordination.state.task_blocks import BLOCK_TASKS
from peerdisco.spec.reports.error_groups import ErrorGroup
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.codec import BadMessage, decode

STACK_TIMEOUT_S = 8.0
CACHED_MAX = 4
"""How many archived jobs have their details cached. The details of a large job take 20 MB."""


class DetailReader:
    """Reads the task details of any job, whether it is active or has ended.

    Methods raise NoSuchJob for an unknown name, and JobUnreachable if no voter responds.
    """

    def __init__(self, ports: Ports, config: CoordinationConfig, jobs: Jobs) -> None:
        self._ports = ports
        self._timeout_s = config.status_timeout_s
        self._jobs = jobs
        self._leader_client = LeaderClient(ports, config)
        self._cache: BoundedDict[str, TaskArchive] = BoundedDict(CACHED_MAX)
        ports.on_forgetting(self._cache.clear)

    async def read_statistics(self, job: str) -> JobStatistics:
        """Return the timeline and the statistics of a job's attempts."""
        try:
            return await self._leader_client.call(
                calls.SURVEY, JobRequest(job), timeout_s=self._timeout_s
            )
        except JobOver:
            return (await self._read_archive(job)).survey

    async def tasks(self, request: TasksRequest) -> TaskPage:
        """Return a page of one stage's tasks. The page is empty if the stage has not begun."""
        try:
            return await self._leader_client.call(calls.TASKS, request, timeout_s=self._timeout_s)
        except JobOver:
            archive = await self._read_archive(request.job)
        if not 0 <= request.stage < len(archive.blocks) or not archive.blocks[request.stage]:
            return TaskPage((), 0)
        blocks = archive.blocks[request.stage]
        decoded: dict[int, tuple[TaskDetail, ...]] = {}

        def read_task(number: int) -> TaskDetail:
            block, index = divmod(number, BLOCK_TASKS)
            if block not in decoded:
                decoded[block] = decode(blocks[block], tuple[TaskDetail, ...])
            return decoded[block][index]

        return build_task_page(
            request,
            archive.survey,
            running=(),
            task_count=archive.survey.stages[request.stage].tasks,
            read_task=read_task,
        )

    async def stack(self, job: str, node: str, attempt: int) -> str:
        """Return a running attempt's stack traces, or a message that explains their absence."""
        request = StackRequest(job, attempt)
        try:
            stack = await calls.call(self._ports.rpc, node, calls.STACK, request, STACK_TIMEOUT_S)
        except OSError, BadMessage:
            return "The task's node does not respond."
        return stack.text

    async def errors(self, job: str) -> tuple[ErrorGroup, ...] | None:
        """Return a job's errors, or None if an earlier release archived the job without them."""
        request = JobRequest(job)
        route = self._jobs.route(job)
        try:
            response = await self._leader_client.call(
                calls.ERRORS, request, route, timeout_s=self._timeout_s
            )
        except JobOver:
            return (await self._jobs.archived(job)).errors
        return response.groups

    async def description(self, request: DescriptionRequest, *, is_served: bool) -> Description:
        """Return a job's specification with one page of its inputs.

        If `is_served` is False, only the archive is read, and no coordinator is asked.
        """
        if is_served:
            route = self._jobs.route(request.job)
            with suppress(JobOver):
                return await self._leader_client.call(
                    calls.DESCRIPTION, request, route, timeout_s=self._timeout_s
                )
        try:
            return describe_spec((await self._jobs.archived(request.job)).spec, request)
        except NoSuchJob:
            return Description(None)

    async def _read_archive(self, job: str) -> TaskArchive:
        """Return an ended job's task details from the archive.

        The details are empty if the job was archived by an old release.
        """
        if (cached := self._cache.use(job)) is not None:
            return cached
        record = await self._jobs.archived(job)
        data = record.tasks
        try:
            if record.tasks_blob:
                limit = RECORD_BYTES_MAX
                data = await self._ports.blobs.read(record.tasks_blob, limit_bytes=limit)
            archive = decode(data, TaskArchive) if data else TaskArchive(JobStatistics(0.0), ())
        except STORAGE_ERRORS as error:
            raise JobUnreachable(f"cannot read the tasks of job {job!r}: {error}") from None
        self._cache[job] = archive
        return archive
