"""REST of the outputs of a job's stages.

The URL of a kept output identifies it but has no location: `/api/v1/outputs` locates and verifies
it. It has the same bytes wherever it is found, so a broken download can be resumed. Asking
for a lost one makes its task run again, so a read-only token may not ask.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from urllib.parse import quote

from aiohttp import hdrs, web

from peerdisco.node.api.storage.blobs import flush
from peerdisco.node.api.storage.relays import offers_relay, relay_if_large
from peerdisco.node.coordination import JobUnreachable
from peerdisco.node.coordination.outputs import OutputReader
from peerdisco.node.coordination.state.kept_outputs import output_urls
from peerdisco.node.peers import Peers
from peerdisco.node.runner.paths import split_segment_url
from peerdisco.node.runner.segments import SegmentMissing, place_of
from peerdisco_common.rest import errors
from peerdisco_common.rest.jobs import OutputList, OutputView
from peerdisco_common.urls import BLOB
from peerdisco_webui.http.conditions import byte_range
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, slices

ReadSegment = Callable[[str, int], AsyncGenerator[bytes, None]]
"""Takes a segment's URL and an offset; yields its size in 8 bytes, then the data."""
CheckSegment = Callable[[str, str, int], Awaitable[None]]
"""Takes a segment's URL, its digest and an offset; raises OSError unless it is intact."""
Span = tuple[int, int]

RECOMPUTING = "the output cannot be read now and is being recomputed; retry later"


class OutputsApi:
    """Outputs of the cluster's jobs, on any node."""

    def __init__(
        self, outputs: OutputReader, read: ReadSegment, check: CheckSegment, peers: Peers
    ) -> None:
        self._peers = peers
        self._outputs = outputs
        self._read = read
        self._check = check

    def routes(self) -> tuple[Route, ...]:
        return (
            Route("GET", "/api/v1/jobs/{name}/stages/{stage}", self._list, Access.WRITE),
            Route("GET", "/api/v1/outputs", self._find, Access.WRITE),
            Route("GET", "/api/v1/segments", self._send, Access.READ),
        )

    async def _list(self, request: web.Request) -> web.Response:
        """List a finished stage's output URLs; with `partial=1`, those that exist so far."""
        job, stage = request.match_info["name"], request.match_info["stage"]
        if not stage.isdecimal() or len(stage) > 9:
            raise errors.BadRequest("invalid stage: use its number, from 0")
        try:
            found = await self._outputs.outputs(job, int(stage))
        except LookupError as error:
            raise errors.NotFound(str(error.args[0])) from error
        except JobUnreachable as error:
            raise errors.Unavailable(str(error)) from error
        if not found.complete and request.query.get("partial") != "1":
            why = "is not finished" if found.is_unfinished or not found.ended_by else "is lost"
            raise errors.NotFound(f"this stage of job {job} {why}")
        urls = tuple(one.output.url for one in found.outputs)
        if not all(url.startswith(BLOB) for url in urls):  # else they are results in DDFS
            urls = tuple(dict.fromkeys(output_urls(job, int(stage), found.outputs)))
        return json_response(OutputList(outputs=urls))

    async def _find(self, request: web.Request) -> web.Response:
        """Locate the output `url`. While it is lost: status 503, or no path with `pending=1`."""
        place = await self.locate(request.query.get("url", ""))
        if place is None and request.query.get("pending") != "1":
            raise errors.Unavailable(RECOMPUTING)
        path = f"/api/v1/segments?url={quote(place, safe='')}" if place else ""
        return json_response(OutputView(path=path))

    async def locate(self, url: str, offset: int = 0, *, recomputes: bool = True) -> str | None:
        """Find and verify the segment behind an output's URL; None while the output is lost.

        `offset` says where a reader continues. Without `recomputes` a loss starts no task. Raises
        BadRequest and NotFound.
        """
        try:
            place = await self._outputs.locate(url, recomputes=recomputes)
            if place is not None:
                try:
                    await self._check(place.urls[0], place.digest, offset)
                except OSError as error:
                    if recomputes:
                        is_gone = isinstance(error, SegmentMissing)
                        await self._outputs.report(url, place, is_gone=is_gone)
                    return None
        except ValueError as error:
            raise errors.BadRequest(str(error)) from error
        except LookupError as error:
            raise errors.NotFound(str(error.args[0])) from error
        return None if place is None else place.urls[0]

    async def _send(self, request: web.Request) -> web.StreamResponse:
        return await self.send(request, request.query.get("url", ""))

    async def send(self, request: web.Request, url: str) -> web.StreamResponse:
        """The bytes of a segment, or a range of them."""
        response = web.StreamResponse()
        response.content_type = "application/octet-stream"
        try:
            wanted = await self._range(request, url)
            moved = await self._move(request, response, url, wanted)
            if moved == response.content_length:
                return response
            async with aclosing(self._read(url, moved + (wanted[0] if wanted else 0))) as pieces:
                size = int.from_bytes(await anext(pieces), "big")
                left = await _begin(request, response, wanted, size) - moved
                while left and (piece := await anext(pieces, None)) is not None:
                    for part in slices(piece[:left]):
                        await response.write(part)
                        left -= len(part)
        except ValueError as error:
            raise errors.BadRequest(str(error)) from error
        except OSError as error:
            if not response.prepared:
                raise errors.Unavailable(f"cannot read the output: {error}") from error
            if request.transport is not None:
                request.transport.abort()  # a normal close would look complete
        return response

    async def _move(
        self, request: web.Request, response: web.StreamResponse, url: str, wanted: Span | None
    ) -> int:
        """Have a mover send as much of a large segment as it can; return how much that was."""
        client, movers = request.transport, self._peers.movers
        if request.method != hdrs.METH_GET or client is None:
            return 0
        if not (movers.takes(client) or offers_relay(request)):
            return 0
        node, path = split_segment_url(url)
        file, offset, size = await place_of(self._peers, node, path) or ("", 0, 0)
        start, stop = wanted or (0, size)
        if stop > size or stop - start < movers.bytes_min:
            return 0
        await relay_if_large(request, movers, stop - start)
        if not movers.takes(client):
            return 0
        await _begin(request, response, wanted, size)
        await flush(request, client)
        moved = movers.copy(node, [(file, offset + start, stop - start)], client)
        return sum([size async for size in moved])

    async def _range(self, request: web.Request, url: str) -> Span | None:
        """The requested range as (start, end), end exclusive; None for all."""
        if hdrs.RANGE not in request.headers:
            return None
        async with aclosing(self._read(url, 0)) as pieces:
            size = int.from_bytes(await anext(pieces), "big")
        # Disco's clients read everything in ranges, even empty files.
        return byte_range(request.headers[hdrs.RANGE], size) if size else None


async def _begin(
    request: web.Request, response: web.StreamResponse, wanted: Span | None, size: int
) -> int:
    """Send the head for a segment of this size, unless that was done; return the body's length."""
    start, stop = wanted or (0, size)
    if not response.prepared:
        if wanted:
            response.set_status(206)
            response.headers[hdrs.CONTENT_RANGE] = f"bytes {start}-{stop - 1}/{size}"
        response.content_length = stop - start
        await response.prepare(request)
    return stop - start
