"""Disco's REST API for blobs: where to upload one, the upload, and the download.

The node that receives the bytes creates all replicas, so `new_blob` returns one URL where Disco
returned one per replica. When a node fails, Disco's clients ask again with it in `exclude`.
"""

from __future__ import annotations

import asyncio
import hashlib
import io
import logging
import re
from collections.abc import Callable, Sequence

from aiohttp import hdrs, web

from peerdisco.dataflow.errors import CorruptRecords, UnreadableKind
from peerdisco.dataflow.texts import lines
from peerdisco.dataflow.texts.disco_hunks import hunks_of_text
from peerdisco.dataflow.texts.streams import buffered
from peerdisco.node.api.storage.blobs import COUNT_MAX, BlobsApi, write_piece
from peerdisco_common.fault_tolerance import READ_ONLY
from peerdisco_common.rest.disco_urls import disco_blob_url, stamp, without_port
from peerdisco_common.rest.messages import MemberState, MemberView
from peerdisco_webui.disco_errors import Refused
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import (
    Caller,
    json_response,
    query_durability,
    query_int,
)

log = logging.getLogger(__name__)

LONG_NAME = 200
"""A longer name of a blob is replaced by its hash, as in Disco."""
CONVERTED_BYTES_MAX = 128 << 20
"""A text chunk is held in memory while it is converted; a larger one is served as stored."""
LIVING = (MemberState.ALIVE, MemberState.SUSPECT)

_NAME = re.compile(r"[A-Za-z0-9_\-@:]{1,511}")
_STAMPED = re.compile(r"[A-Za-z0-9_\-@:]{1,511}\$[0-9a-f\-]{1,64}")
_READ = re.compile(r"[A-Za-z0-9_\-@:$]{1,600}")


def checked_name(name: str) -> str:
    """Return the name of a tag or a blob if it is valid. Raises Refused."""
    if _NAME.fullmatch(name) is None:
        raise Refused(403, "Invalid tag")
    return name


class DiscoBlobs:
    """Handlers of blobs below `/ddfs/`.

    Args:
        wall_time: Seconds since the epoch, for the names of new blobs.
        who: Identifies the caller of a request.
    """

    def __init__(
        self,
        blobs: BlobsApi,
        members: Callable[[], Sequence[MemberView]],
        wall_time: Callable[[], float],
        who: Callable[[web.Request], Caller],
    ) -> None:
        self._blobs = blobs
        self._members = members
        self._wall_time = wall_time
        self._who = who

    def routes(self) -> tuple[Route, ...]:
        return (
            Route("GET", "/ddfs/new_blob/{name}", self.new, Access.WRITE),
            Route("PUT", "/ddfs/{name}", self.put, Access.WRITE),
            Route("GET", "/ddfs/{volume}/blob/{id}/{name}", self.get, Access.READ),
        )

    async def new(self, request: web.Request) -> web.StreamResponse:
        """The URL to which a blob of that name should be uploaded."""
        name = checked_name(request.match_info["name"])
        if len(name) > LONG_NAME:
            name = hashlib.md5(name.encode(), usedforsecurity=False).hexdigest()
        replicas = query_int(request, "replicas", 0, most=COUNT_MAX)
        living = [member for member in self._members() if member.state in LIVING]
        if replicas > sum(member.storage for member in living):
            raise Refused(403, "Not enough nodes for replicas.")
        place = f"{request.scheme}://{_receiver(request, living)}/ddfs/{name}"
        suffix = f"?replicas={replicas}" if replicas else ""
        return json_response([f"{place}${stamp(self._wall_time())}{suffix}"])

    async def put(self, request: web.Request) -> web.StreamResponse:
        """Store the body, and respond with the blob's URL."""
        name = request.match_info["name"]
        if _STAMPED.fullmatch(name) is None:
            raise Refused(403, "Invalid blob name")
        async with self._blobs.body(request) as body:
            blob = await self._blobs.put(
                body,
                replicas=query_int(request, "replicas", 0, most=COUNT_MAX) or None,
                durability=query_durability(request),
                size=request.content_length or 0,
                caller=self._who(request),
            )
        return json_response(disco_blob_url(without_port(request.host), blob.id, name), status=201)

    async def get(self, request: web.Request) -> web.StreamResponse:
        """Respond with a blob or a range of it; a text chunk is converted to Disco's format."""
        name = request.match_info["name"]
        if _READ.fullmatch(name) is None:
            raise Refused(403, "Invalid blob name")
        blob = await self._blobs.stat(request.match_info["id"])
        may_be_chunk = len(lines.MAGIC) < blob.size <= CONVERTED_BYTES_MAX
        if may_be_chunk and await self._read(blob.id, len(lines.MAGIC)) == lines.MAGIC:
            return await _send_lines(request, await self._read(blob.id, blob.size))
        return await self._blobs.send(request, blob.id, name, lenient=True)

    async def _read(self, blob: str, size: int) -> bytes:
        async with self._blobs.open(blob, offset=0, size=size) as pieces:
            return b"".join([piece async for piece in pieces])


async def _send_lines(request: web.Request, chunk: bytes) -> web.StreamResponse:
    """Respond with a text chunk as `chain_reader` reads it. Its size is unknown: no ranges."""
    response = web.StreamResponse(headers={hdrs.CONTENT_DISPOSITION: "attachment"})
    response.content_type = "application/octet-stream"
    if request.method == hdrs.METH_HEAD:
        return response
    await response.prepare(request)
    try:
        for hunk in hunks_of_text(buffered(lines.LinesStream(io.BytesIO(chunk)))):
            await write_piece(response, hunk)
            await asyncio.sleep(0)  # yield the loop: writes to a fast reader never wait
    except (OSError, CorruptRecords, UnreadableKind) as error:
        log.warning(f"chunk_stream_broken id={request.match_info['id']} error={error!r}")
        if request.transport is not None:  # a short response must not look complete
            request.transport.abort()
    return response


def _receiver(request: web.Request, living: list[MemberView]) -> str:
    """Choose `host:port` of the node that receives a blob: this one, else the emptiest.

    The query may name a node by its host, as Disco's programs do, or by its display name.
    """
    excluded, included = (_listed(request, key) for key in ("exclude", "include"))
    places = []
    for member in living:
        address = request.host if member.me else member.http
        names = (member.name, without_port(address))
        wanted = not included or any(name in included for name in names)
        if address and wanted and not any(name in excluded for name in names):
            places.append((member.space != READ_ONLY, member.me, member.free_bytes, address))
    if not places:
        raise Refused(403, "Not enough nodes for replicas.")
    return max(places)[-1]


def _listed(request: web.Request, key: str) -> list[str]:
    return [host for host in request.query.get(key, "").split(",") if host]
