"""The routes for jobs that apply a function to items, such as the jobs of `map`."""

from aiohttp import web

from peerdisco import jobpack
from peerdisco.messages import Block
from peerdisco.node.api.jobs.jobs import WAIT_S_MAX, JobsApi, translate_job_errors
from peerdisco.node.api.jobs.views import STATES, describe_error
from peerdisco.node.api.masking import choose_mask
from peerdisco.node.api.redaction import SHELL_FUNCTION
from peerdisco.node.coordination import JobPhase
from peerdisco.node.coordination.item_jobs import ItemJobs
from peerdisco.node.coordination.state.captured_output import PRINTED
from peerdisco.node.coordination.state.messages import AddItems, DoneRequest
from peerdisco_common.rest import errors
from peerdisco_common.rest.jobs import DoneBatch, DoneBatches, NewItems, Said
from peerdisco_webui.http.parameters import Count, Query, flag, long_poll
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access, may_write, refuse_read_only
from peerdisco_webui.http.wire import json_response, query_int, query_seconds, read_json

NUMBER_MAX = 1 << 53


class ItemsApi:
    """Serves `map` and Executor jobs: adds function calls to them, and lists finished calls."""

    def __init__(self, jobs: ItemJobs, views: JobsApi) -> None:
        self._jobs = jobs
        self._views = views

    @Operation("add_items", "POST /api/v1/jobs/{name}/items", Access.WRITE, body=NewItems)
    async def _handle_add(self, request: web.Request) -> web.Response:
        """Add items (arguments of calls) to a job, or close the job to further items.

        Status 409 means that the job accepts no more items.
        """
        name = request.match_info["name"]
        new = await read_json(request, NewItems)
        blocks = tuple(
            Block(block.count, block.url, block.data, block.values) for block in new.blocks
        )
        if not 0 <= new.first <= NUMBER_MAX:
            raise errors.BadRequest(f"first must be a number from 0 to {NUMBER_MAX}")
        try:
            jobpack.check_blocks(blocks)
        except jobpack.BadPack as error:
            raise errors.BadRequest(str(error)) from None
        with translate_job_errors():
            is_accepted = await self._jobs.add(AddItems(name, new.first, blocks, new.close))
        if not is_accepted:
            raise errors.Conflict(f"job {name!r} accepts no more items: submit a new job")
        return web.Response(status=204)

    @Operation(
        "list_batches",
        "GET /api/v1/jobs/{name}/batches",
        Access.READ,
        parameters=(
            Query("after", "The number of batches to skip.", Count, 0),
            long_poll("a new batch", 0.0, WAIT_S_MAX),
            Query("said_after", "Include the calls' warnings after this number.", Count),
            flag("lines", "With `said_after`, also include the lines that the calls printed."),
        ),
        returns=DoneBatches,
        errors=(409,),
    )
    async def _handle_list_batches(self, request: web.Request) -> web.Response:
        """List a job's finished batches of calls."""
        after = query_int(request, "after", 0, most=NUMBER_MAX)
        wait_s = query_seconds(request, "wait_s", 0.0, most=WAIT_S_MAX)
        wants_output = "said_after" in request.query
        said_after = query_int(request, "said_after", 0, most=NUMBER_MAX) if wants_output else -1
        with_lines = bool(query_int(request, "lines", 0, most=1))
        done_request = DoneRequest(
            request.match_info["name"], after, wait_s, said_after, with_lines
        )
        with translate_job_errors():
            page = await self._jobs.done(done_request)
        mask = choose_mask(request)
        job = None if may_write(request) else await self._views.status(done_request.job)
        if job and job.function == SHELL_FUNCTION:
            refuse_read_only(request)  # The results include the commands' error output.
        batches = tuple(
            DoneBatch(
                first=batch.first,
                count=batch.count,
                url=batch.url,
                error=describe_error(batch.error, mask) if batch.error else None,
                work_s=batch.work_s,
                size=batch.size,
                failed=batch.failed,
                has_files=batch.has_files,
            )
            for batch in page.batches
        )
        return json_response(
            DoneBatches(
                items=page.items,
                batches=batches,
                next=after + len(batches),
                state=STATES[page.phase],
                error=describe_error(page.error, mask) if page.error else None,
                is_last=page.phase is not JobPhase.ACTIVE and not page.has_more,
                warnings=tuple(map(mask, page.warnings)),
                said=tuple(
                    Said(
                        number=line.number,
                        text=line.message
                        if line.message.startswith(PRINTED)
                        else mask(line.message),
                    )
                    for line in page.said
                ),
                lacks_lines=page.lacks_lines,
            )
        )
