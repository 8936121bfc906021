"""The routes that list, locate and download the outputs of a job's stages.

An output that is kept on a node is stored in a *segment*. The output's URL identifies its content,
but not its location. A client first calls `/api/v1/outputs`, which locates and verifies the
segment, and then downloads it from `/api/v1/segments`. The bytes are the same at any location, so
an interrupted download can be resumed.

Locating a lost output makes its task run again, so that route needs write access.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from urllib.parse import quote

from aiohttp import hdrs, web

from peerdisco.node.api.jobs.tasks import parse_path_number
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
from peerdisco_webui.http.parameters import RANGE, Query, flag
from peerdisco_webui.http.routes import BYTES, Operation
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, slices

type ReadSegment = Callable[[str, int], AsyncGenerator[bytes]]
"""Reads the segment at a URL from an offset. Yields the size as 8 bytes, and then the data."""
type CheckSegment = Callable[[str, str, int], Awaitable[None]]
"""Verifies the segment at a URL against a digest, from an offset. Raises OSError if that fails."""
type Span = tuple[int, int]
"""A byte range as (start, stop), where `stop` is exclusive."""

RECOMPUTING = "the output cannot be read now and is being recomputed; retry later"


class OutputsApi:
    """Locates and serves the outputs of jobs, whichever node stores them."""

    def __init__(
        self, outputs: OutputReader, read: ReadSegment, check: CheckSegment, peers: Peers
    ) -> None:
        self._peers = peers
        self._outputs = outputs
        self._read_segment = read
        self._check_segment = check

    @Operation(
        "list_stage_outputs",
        "GET /api/v1/jobs/{name}/stages/{stage}",
        Access.WRITE,
        parameters=(flag("partial", "Allow a stage that is unfinished."),),
        returns=OutputList,
    )
    async def _handle_list(self, request: web.Request) -> web.Response:
        """List the URLs of a finished stage's retained outputs."""
        job = request.match_info["name"]
        stage = parse_path_number(request, "stage")
        try:
            found = await self._outputs.outputs(job, stage)
        except LookupError as error:
            raise errors.NotFound(str(error.args[0])) from error
        except JobUnreachable as error:
            raise errors.Unavailable(str(error)) from error
        if not found.complete and request.query.get("partial") != "1":
            reason = "is not finished" if found.is_unfinished or not found.ended_by else "is lost"
            raise errors.NotFound(f"this stage of job {job} {reason}")
        urls = tuple(kept.output.url for kept in found.outputs)
        # Blob URLs are results in DDFS, which clients read directly.
        if not all(url.startswith(BLOB) for url in urls):
            urls = tuple(dict.fromkeys(output_urls(job, stage, found.outputs)))
        return json_response(OutputList(outputs=urls))

    @Operation(
        "locate_output",
        "GET /api/v1/outputs",
        Access.WRITE,
        parameters=(
            Query("url", "A URL from `list_stage_outputs`.", required=True),
            flag("pending", "Return an empty `path` instead of status 503."),
        ),
        returns=OutputView,
        errors=(404,),
    )
    async def _handle_locate(self, request: web.Request) -> web.Response:
        """Verify a retained output, and return the path from which to download it.

        The status is 503 while a lost output is being recomputed, and 404 if that version of the
        output no longer exists.
        """
        segment = await self.locate(request.query.get("url", ""))
        if segment is None and request.query.get("pending") != "1":
            raise errors.Unavailable(RECOMPUTING)
        path = f"/api/v1/segments?url={quote(segment, safe='')}" if segment else ""
        return json_response(OutputView(path=path))

    async def locate(self, url: str, offset: int = 0, *, recomputes: bool = True) -> str | None:
        """Find and verify a task's output, and return its URL on its node, or None if it is lost.

        Raises BadRequest for an invalid URL, and NotFound if the output no longer exists.

        Args:
            url: The output's URL.
            offset: The position at which the reader continues.
            recomputes: Whether the task of a lost output is run again.
        """
        try:
            place = await self._outputs.locate(url, recomputes=recomputes)
            if place is not None:
                try:
                    await self._check_segment(place.urls[0], place.digest, offset)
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

    @Operation(
        "download_segment",
        "GET /api/v1/segments",
        Access.WRITE,
        parameters=(Query("url", "The URL within that path.", required=True), RANGE),
        returns={200: BYTES, 206: BYTES},
        errors=(416,),
    )
    async def _handle_download(self, request: web.Request) -> web.StreamResponse:
        """Download a retained output from the path that `locate_output` returned."""
        return await self.send(request, request.query.get("url", ""))

    async def send(self, request: web.Request, url: str) -> web.StreamResponse:
        """Respond with the intermediate output at `url`, or with the requested byte range of it."""
        response = web.StreamResponse()
        response.content_type = "application/octet-stream"
        try:
            span = await self._parse_range(request, url)
            moved = await self._send_by_mover(request, response, url, span)
            if moved == response.content_length:
                return response
            async with aclosing(
                self._read_segment(url, moved + (span[0] if span else 0))
            ) as pieces:
                size = int.from_bytes(await anext(pieces), "big")
                remaining = await _send_headers(request, response, span, size) - moved
                while remaining:
                    piece = await anext(pieces, None)
                    if piece is None:
                        break
                    for part in slices(piece[:remaining]):
                        await response.write(part)
                        remaining -= len(part)
        except ValueError as error:
            raise errors.BadRequest(str(error)) from error
        except OSError as error:
            if not response.prepared:
                raise errors.Unavailable(f"cannot read the output: {error}") from error
            if request.transport is not None:
                request.transport.abort()  # After a normal close, the body would look complete.
        return response

    async def _send_by_mover(
        self, request: web.Request, response: web.StreamResponse, url: str, span: Span | None
    ) -> int:
        """Have a data transfer process send a large task output to the client.

        Returns the number of bytes that were sent, which may be only a part of the output.
        """
        client = request.transport
        movers = self._peers.movers
        if request.method != hdrs.METH_GET or client is None:
            return 0
        if not (movers.takes(client) or offers_relay(request)):
            return 0
        node, path = split_segment_url(url)
        file, offset, size = await place_of(self._peers, node, path) or ("", 0, 0)
        start, stop = span or (0, size)
        if stop > size or stop - start < movers.bytes_min:
            return 0
        await relay_if_large(request, movers, stop - start)
        if not movers.takes(client):
            return 0
        await _send_headers(request, response, span, size)
        await flush(request, client)
        moved = movers.copy(node, [(file, offset + start, stop - start)], client)
        return sum([size async for size in moved])

    async def _parse_range(self, request: web.Request, url: str) -> Span | None:
        """Return the byte range that a request asks for, or None for the whole output."""
        if hdrs.RANGE not in request.headers:
            return None
        async with aclosing(self._read_segment(url, 0)) as pieces:
            size = int.from_bytes(await anext(pieces), "big")
        # Disco's clients read everything in ranges, even empty files.
        return byte_range(request.headers[hdrs.RANGE], size) if size else None


async def _send_headers(
    request: web.Request, response: web.StreamResponse, span: Span | None, size: int
) -> int:
    """Send the HTTP headers for a task output's download, and return the body's length.

    The headers are not sent again if they were sent before.
    """
    start, stop = span or (0, size)
    if not response.prepared:
        if span:
            response.set_status(206)
            response.headers[hdrs.CONTENT_RANGE] = f"bytes {start}-{stop - 1}/{size}"
        response.content_length = stop - start
        await response.prepare(request)
    return stop - start
