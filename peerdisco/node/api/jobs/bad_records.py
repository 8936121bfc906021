"""The route that lists the bad records which a job has skipped.

Each task stores the records that it skips in its side results, which this module reads.
"""

from aiohttp import web
from msgspec.structs import replace

from peerdisco.node.api.failures import translate_storage_errors
from peerdisco.node.api.jobs.jobs import translate_job_errors
from peerdisco.node.api.masking import Mask, choose_mask, mask_credentials
from peerdisco.node.coordination.jobs import Jobs
from peerdisco.spec.bad_records import LISTED_MAX, SetAside, bad_records_in
from peerdisco.spec.messages.task_messages import SideResults
from peerdisco_common.background import each
from peerdisco_common.codec import decode
from peerdisco_common.rest.bad_records import BadRecordList, BadRecordView
from peerdisco_common.urls import blob_id
from peerdisco_dht import Blobs
from peerdisco_webui.http.parameters import page_limit
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, query_int

READS_AT_ONCE = 8


class BadRecordsApi:
    """Lists the records that a running or finished job has skipped."""

    def __init__(self, jobs: Jobs, blobs: Blobs) -> None:
        self._jobs = jobs
        self._blobs = blobs

    @Operation(
        "list_bad_records",
        "GET /api/v1/jobs/{name}/bad-records",
        Access.READ,
        parameters=(page_limit(LISTED_MAX, LISTED_MAX),),
        returns=BadRecordList,
        errors=(409,),
    )
    async def _handle_list(self, request: web.Request) -> web.Response:
        """Count the records that a job has skipped, and list the first 1,000."""
        limit = query_int(request, "limit", LISTED_MAX, least=1, most=LISTED_MAX)
        return json_response(
            await self.first(request.match_info["name"], limit, choose_mask(request))
        )

    async def first(self, name: str, limit: int, mask: Mask = mask_credentials) -> BadRecordList:
        """Return the first `limit` input records that a job has skipped because of errors.

        Only as many tasks' records are read as are needed.
        """
        with translate_job_errors():
            job = await self._jobs.status(name)
        with_bad_records = (result for result in job.side_results if result.bad_records)
        tasks = sorted(with_bad_records, key=lambda result: (result.stage, result.task))[:limit]
        records_by_task: dict[SideResults, tuple[SetAside, ...]] = {}

        async def fetch(task: SideResults) -> None:
            # Tasks are fetched in order, so all records read so far precede those of this task.
            if sum(map(len, records_by_task.values())) < limit:
                records_by_task[task] = (await self._read_records(task))[:limit]

        with translate_storage_errors(f"the bad records of {name}"):
            await each(tasks, fetch, READS_AT_ONCE)
        found = [(task, record) for task in tasks for record in records_by_task.get(task, ())][
            :limit
        ]
        views = (record.view(job.stages[task.stage].name, task.task) for task, record in found)
        return BadRecordList(
            records=tuple(_mask_record(view, mask) for view in views),
            total=sum(bad_records_in(stage.counters) for stage in job.stages),
        )

    async def _read_records(self, task: SideResults) -> tuple[SetAside, ...]:
        assert task.bad_records is not None
        start, end = task.bad_records
        async with self._blobs.get(blob_id(task.url), offset=start, size=end - start) as pieces:
            return decode(b"".join([piece async for piece in pieces]), tuple[SetAside, ...])


def _mask_record(record: BadRecordView, mask: Mask) -> BadRecordView:
    fields = ("file", "text", "error", "code")
    return replace(record, **{field: mask(getattr(record, field)) for field in fields})
