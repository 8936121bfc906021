"""REST: the records that a job has skipped, read from the side results of its tasks."""

from __future__ import annotations

from aiohttp import web
from msgspec.structs import replace

from peerdisco.messages import SideResults
from peerdisco.node.api.failures import translated
from peerdisco.node.api.jobs.jobs import translated_jobs
from peerdisco.node.api.masking import Mask, mask_for, masked
from peerdisco.node.coordination.jobs import Jobs
from peerdisco.spec.bad_records import LISTED_MAX, SetAside, bad_records_in
from peerdisco_common.background import each
from peerdisco_common.codec import decode
from peerdisco_common.rest.bad_records import BadRecordList, BadRecordView
from peerdisco_common.urls import blob_id
from peerdisco_dht import Blobs
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, query_int

READS_AT_ONCE = 8


class BadRecordsApi:
    """The bad records of jobs, also after their end."""

    def __init__(self, jobs: Jobs, blobs: Blobs) -> None:
        self._jobs = jobs
        self._blobs = blobs

    def routes(self) -> tuple[Route, ...]:
        return (Route("GET", "/api/v1/jobs/{name}/bad-records", self._get, Access.READ),)

    async def _get(self, request: web.Request) -> web.Response:
        limit = query_int(request, "limit", LISTED_MAX, least=1, most=LISTED_MAX)
        return json_response(await self.first(request.match_info["name"], limit, mask_for(request)))

    async def first(self, name: str, limit: int, mask: Mask = masked) -> BadRecordList:
        """The first bad records of a job; only the tasks that have these are read."""
        with translated_jobs():
            job = await self._jobs.status(name)
        having = (one for one in job.side_results if one.bad_records)
        tasks = sorted(having, key=lambda one: (one.stage, one.task))[:limit]
        read: dict[SideResults, tuple[SetAside, ...]] = {}

        async def fetch(task: SideResults) -> None:
            if sum(map(len, read.values())) < limit:  # all of these come before this task
                read[task] = (await self._listed(task))[:limit]

        with translated(f"the bad records of {name}"):
            await each(tasks, fetch, READS_AT_ONCE)
        found = [(task, one) for task in tasks for one in read.get(task, ())][:limit]
        views = (one.view(job.stages[task.stage].name, task.task) for task, one in found)
        return BadRecordList(
            records=tuple(_masked(one, mask) for one in views),
            total=sum(bad_records_in(stage.counters) for stage in job.stages),
        )

    async def _listed(self, task: SideResults) -> tuple[SetAside, ...]:
        assert task.bad_records is not None
        start, end = task.bad_records
        async with self._blobs.get(blob_id(task.url), offset=start, size=end - start) as pieces:
            return decode(b"".join([piece async for piece in pieces]), tuple[SetAside, ...])


def _masked(one: BadRecordView, mask: Mask) -> BadRecordView:
    return replace(one, file=mask(one.file), text=mask(one.text), error=mask(one.error))
