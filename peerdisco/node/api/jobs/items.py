"""REST of jobs over items: add items, and read which are done."""

from __future__ import annotations

from aiohttp import web

from peerdisco import jobpack
from peerdisco.messages import Block
from peerdisco.node.api.jobs.jobs import STATES, WAIT_S_MAX, error_view, translated_jobs
from peerdisco.node.api.masking import mask_for
from peerdisco.node.coordination import JobPhase
from peerdisco.node.coordination.item_jobs import ItemJobs
from peerdisco.node.coordination.state.messages import AddItems, DoneRequest
from peerdisco.node.coordination.state.said import PRINTED
from peerdisco_common.rest import errors
from peerdisco_common.rest.jobs import DoneBatch, DoneBatches, NewItems, Said
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, query_int, query_seconds, read_json

NUMBER_MAX = 1 << 53


class ItemsApi:
    """The handlers for the items of jobs."""

    def __init__(self, jobs: ItemJobs) -> None:
        self._jobs = jobs

    def routes(self) -> tuple[Route, ...]:
        job = "/api/v1/jobs/{name}"
        return (
            Route("POST", f"{job}/items", self._add, Access.WRITE),
            Route("GET", f"{job}/batches", self._done, Access.READ),
        )

    async def _add(self, request: web.Request) -> web.Response:
        """Add items to an open job, or close it. Status 409 means that the job takes no more."""
        name, new = request.match_info["name"], await read_json(request, NewItems)
        blocks = tuple(Block(one.count, one.url, one.data, one.values) for one in new.blocks)
        if not 0 <= new.first <= NUMBER_MAX:
            raise errors.BadRequest(f"first must be a number from 0 to {NUMBER_MAX}")
        try:
            jobpack.check_blocks(blocks)
        except jobpack.BadPack as error:
            raise errors.BadRequest(str(error)) from None
        with translated_jobs():
            is_taken = await self._jobs.add(AddItems(name, new.first, blocks, new.close))
        if not is_taken:
            raise errors.Conflict(f"job {name!r} takes no more items: submit another one")
        return web.Response(status=204)

    async def _done(self, request: web.Request) -> web.Response:
        """List the finished batches, skipping the first `after`; `wait_s` waits for a new one.

        `said_after` adds the calls' warnings after that number, and `lines=1` their printed lines.
        """
        after = query_int(request, "after", 0, most=NUMBER_MAX)
        wait_s = query_seconds(request, "wait_s", 0.0, most=WAIT_S_MAX)
        is_asked = "said_after" in request.query
        said_after = query_int(request, "said_after", 0, most=NUMBER_MAX) if is_asked else -1
        with_lines = bool(query_int(request, "lines", 0, most=1))
        asked = DoneRequest(request.match_info["name"], after, wait_s, said_after, with_lines)
        with translated_jobs():
            found = await self._jobs.done(asked)
        mask = mask_for(request)
        batches = tuple(
            DoneBatch(
                first=one.first,
                count=one.count,
                url=one.url,
                error=error_view(one.error, mask) if one.error else None,
                work_s=one.work_s,
                size=one.size,
                failed=one.failed,
            )
            for one in found.batches
        )
        return json_response(
            DoneBatches(
                items=found.items,
                batches=batches,
                next=after + len(batches),
                state=STATES[found.phase],
                error=error_view(found.error, mask) if found.error else None,
                is_last=found.phase is not JobPhase.ACTIVE and not found.has_more,
                warnings=tuple(map(mask, found.warnings)),
                said=tuple(
                    Said(
                        number=one.number,
                        text=one.message if one.message.startswith(PRINTED) else mask(one.message),
                    )
                    for one in found.said
                ),
                lacks_lines=found.lacks_lines,
            )
        )
