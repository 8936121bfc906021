"""The routes of Disco's REST API that upload and download blobs.

The node that receives a blob creates all its replicas. `new_blob` therefore returns one upload URL,
whereas Disco returned one for each replica. If that node fails, Disco's clients ask again, and name
the failed node in the parameter `exclude`.
"""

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
"""A blob name that is longer than this is replaced by its hash, as in Disco."""
CONVERTED_BYTES_MAX = 128 << 20
"""A text chunk is held in memory during its conversion, so a larger chunk is served unconverted."""
LIVING = (MemberState.ALIVE, MemberState.SUSPECT)

_NAME = re.compile(r"[A-Za-z0-9_\-@:]{1,511}")
_NAME_WITH_TIMESTAMP = re.compile(r"[A-Za-z0-9_\-@:]{1,511}\$[0-9a-f\-]{1,64}")
_DOWNLOAD_NAME = re.compile(r"[A-Za-z0-9_\-@:$]{1,600}")


def check_name(name: str) -> str:
    """Return a tag name or a blob name unchanged. Raises Refused if the name is invalid."""
    if _NAME.fullmatch(name) is None:
        raise Refused(403, "Invalid tag")
    return name


class DiscoBlobs:
    """Serves the routes for blobs under `/ddfs/`.

    Args:
        wall_time: Returns the seconds since the epoch, for the names of new blobs.
        identify_caller: Returns the caller of a request.
    """

    def __init__(
        self,
        blobs: BlobsApi,
        members: Callable[[], Sequence[MemberView]],
        wall_time: Callable[[], float],
        identify_caller: Callable[[web.Request], Caller],
    ) -> None:
        self._blobs = blobs
        self._members = members
        self._wall_time = wall_time
        self._identify_caller = identify_caller

    def routes(self) -> tuple[Route, ...]:
        return (
            Route("GET", "/ddfs/new_blob/{name}", self._handle_new_blob, Access.WRITE),
            Route("PUT", "/ddfs/{name}", self._handle_upload, Access.WRITE),
            Route("GET", "/ddfs/{volume}/blob/{id}/{name}", self._handle_download, Access.READ),
        )

    async def _handle_new_blob(self, request: web.Request) -> web.StreamResponse:
        """Return the URL to which the client should upload a blob with this name."""
        name = check_name(request.match_info["name"])
        if len(name) > LONG_NAME:
            name = hashlib.md5(name.encode(), usedforsecurity=False).hexdigest()
        replicas = query_int(request, "replicas", 0, most=COUNT_MAX)
        living = [member for member in self._members() if member.state in LIVING]
        if replicas > sum(member.storage for member in living):
            raise Refused(403, "Not enough nodes for replicas.")
        url = f"{request.scheme}://{_choose_receiver(request, living)}/ddfs/{name}"
        suffix = f"?replicas={replicas}" if replicas else ""
        return json_response([f"{url}${stamp(self._wall_time())}{suffix}"])

    async def _handle_upload(self, request: web.Request) -> web.StreamResponse:
        """Store the body, and respond with the blob's URL."""
        name = request.match_info["name"]
        if _NAME_WITH_TIMESTAMP.fullmatch(name) is None:
            raise Refused(403, "Invalid blob name")
        async with self._blobs.body(request) as body:
            blob = await self._blobs.put(
                body,
                replicas=query_int(request, "replicas", 0, most=COUNT_MAX) or None,
                durability=query_durability(request),
                size=request.content_length or 0,
                caller=self._identify_caller(request),
            )
        return json_response(disco_blob_url(without_port(request.host), blob.id, name), status=201)

    async def _handle_download(self, request: web.Request) -> web.StreamResponse:
        """Send a blob or a byte range of it. A text chunk is converted to Disco's format."""
        name = request.match_info["name"]
        if _DOWNLOAD_NAME.fullmatch(name) is None:
            raise Refused(403, "Invalid blob name")
        blob = await self._blobs.stat(request.match_info["id"])
        may_be_chunk = len(lines.MAGIC) < blob.size <= CONVERTED_BYTES_MAX
        if may_be_chunk and await self._blobs.read_start(blob.id, len(lines.MAGIC)) == lines.MAGIC:
            return await _send_lines(request, await self._blobs.read_start(blob.id, blob.size))
        return await self._blobs.send(request, blob.id, name, lenient=True)


async def _send_lines(request: web.Request, chunk: bytes) -> web.StreamResponse:
    """Send a stored chunk of text in the format that Disco's `chain_reader` reads.

    The converted size is not known in advance, so byte ranges are not supported.
    """
    response = web.StreamResponse(headers={hdrs.CONTENT_DISPOSITION: "attachment"})
    response.content_type = "application/octet-stream"
    if request.method == hdrs.METH_HEAD:
        return response
    await response.prepare(request)
    try:
        for hunk in hunks_of_text(buffered(lines.LinesStream(io.BytesIO(chunk)))):
            await write_piece(response, hunk)
            await asyncio.sleep(0)  # Writes to a fast reader never wait, so let other tasks run.
    except (OSError, CorruptRecords, UnreadableKind) as error:
        log.warning(f"chunk_stream_broken id={request.match_info['id']} error={error!r}")
        # A truncated response must not look complete.
        if request.transport is not None:
            request.transport.abort()
    return response


def _choose_receiver(request: web.Request, living: list[MemberView]) -> str:
    """Return the `host:port` of the node that should receive a blob.

    A node with a full disk is chosen last. Otherwise this node is preferred, and then the node with
    the most free space. The parameters `include` and `exclude` may name a node by its host, as
    Disco's programs do, or by its display name.
    """
    excluded = _parse_hosts(request, "exclude")
    included = _parse_hosts(request, "include")
    candidates = []
    for member in living:
        address = request.host if member.me else member.http
        names = (member.name, without_port(address))
        is_included = not included or any(name in included for name in names)
        if address and is_included and not any(name in excluded for name in names):
            candidates.append((member.space != READ_ONLY, member.me, member.free_bytes, address))
    if not candidates:
        raise Refused(403, "Not enough nodes for replicas.")
    return max(candidates)[-1]


def _parse_hosts(request: web.Request, key: str) -> list[str]:
    return [host for host in request.query.get(key, "").split(",") if host]
