"""REST of blobs: stream in, stream out, byte ranges.

A blob never changes, so responses can be cached indefinitely. If a stream fails on our side the
connection is aborted, so that a truncated response never looks complete.
"""

from __future__ import annotations

import asyncio
import io
import logging
import re
from codecs import BOM_UTF8
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from urllib.parse import quote

from aiohttp import hdrs, web

from peerdisco.dataflow.texts.decoding import MARK_BYTES, encoding_of
from peerdisco.dataflow.texts.lines import FRAME_BYTES, LinesWriter
from peerdisco.dataflow.texts.streams import blocks_of_lines
from peerdisco.machine import Movers, NoMovers
from peerdisco.node.api.failures import translated
from peerdisco.node.api.storage.bodies import body_of
from peerdisco.node.api.storage.packs import has_pack
from peerdisco.node.api.storage.relays import relay_if_large
from peerdisco.node.api.storage.uploads import Uploads
from peerdisco_common.background import each
from peerdisco_common.rest import messages
from peerdisco_common.rest.errors import ApiError, BadRequest, NotFound, RangeNotSatisfiable
from peerdisco_common.rest.exports import TagCopies
from peerdisco_common.rest.file_names import printable_name
from peerdisco_common.rest.messages import (
    LISTED_BLOBS_MAX,
    RELAY_PATH,
    UPLOAD_HEADER,
    BlobList,
    BlobView,
    UploadView,
)
from peerdisco_dht import TAG_OWNER, Durability, Storage
from peerdisco_dht.blobs.identity import CHUNK_BYTES
from peerdisco_dht.blobs.moving import Piece
from peerdisco_webui.http.conditions import byte_range, check_match, not_modified, range_holds
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access, may_write, refuse_read_only
from peerdisco_webui.http.wire import (
    ANONYMOUS,
    Caller,
    caller_of,
    json_response,
    query_durability,
    query_int,
    slices,
)

COUNT_MAX = 1 << 53
"""A bound for parsing `replicas`; the storage enforces the real limit."""
OWNER_MAX = 255
OFFSET_MAX = 1 << 60
READER_TIMEOUT_S = 3600.0
"""Downloads are aborted if the client reads nothing for this time; programs may be slow."""
_BLOB = re.compile("b3-[0-9a-f]{64}")
_PLAIN = re.compile(r"[A-Za-z0-9 _.,:;=@$+()\-]+")
_OWNER = re.compile(rf"[A-Za-z0-9_.:@\-]{{0,{OWNER_MAX}}}")

log = logging.getLogger(__name__)


class BlobsApi:
    """The blobs of the cluster, wherever they are stored."""

    def __init__(self, storage: Storage, movers: Movers | None = None) -> None:
        self._storage = storage
        self._movers = movers or NoMovers()
        self.uploads = Uploads(self._movers)

    def routes(self) -> tuple[Route, ...]:
        upload = "/api/v1/uploads/{name}"
        return (
            Route("POST", "/api/v1/blobs", self._put, Access.WRITE),
            Route("GET", "/api/v1/blobs", self._list, Access.READ),
            Route("GET", "/api/v1/blobs/{id}", self._get, Access.READ),
            Route("GET", RELAY_PATH, self._relay, Access.WRITE),
            Route("POST", upload, self._interrupt, Access.WRITE),
            Route("PUT", upload, self._resume, Access.WRITE),
        )

    async def _put(self, request: web.Request) -> web.Response:
        """Store the body for an `owner`, with `replicas` copies made at once.

        `durability` sets what the response guarantees; its default is that of the tag.

        A job's blobs are deleted when the job is purged. `tag` is the tag that will list the blob,
        so that quotas can refuse it before it is sent. With a name in `X-Peerdisco-Upload` the put
        can be resumed on a new connection; see `uploads.py`.
        """
        replicas = query_int(request, "replicas", 0, most=COUNT_MAX)
        owner = request.query.get("owner", "")
        if _OWNER.fullmatch(owner) is None:
            raise BadRequest(
                f"invalid owner: use at most {OWNER_MAX} characters from A-Z a-z 0-9 _ . : @ -"
            )
        durability, caller = query_durability(request), caller_of(request)

        async def put(source: AsyncIterator[Piece]) -> BlobView:
            return await self.put(
                source,
                replicas=replicas or None,
                durability=durability,
                owner=owner,
                tag=request.query.get("tag", ""),
                size=request.content_length or 0,
                caller=caller,
            )

        name = request.headers.get(UPLOAD_HEADER)
        if name is None:
            async with self.body(request) as body:
                return json_response(await put(body), status=201)
        return json_response(await self.uploads.begin(name, request, put), status=201)

    async def _relay(self, request: web.Request) -> web.Response:
        """For peerdisco's clients, before a large upload: let a mover do the connection's TLS."""
        await relay_if_large(request, self._movers)
        return web.Response(status=204)

    async def _interrupt(self, request: web.Request) -> web.Response:
        """Tell a client that lost its connection how many bytes of its upload have arrived."""
        size = await self.uploads.interrupt(request.match_info["name"])
        return json_response(UploadView(size=size))

    async def _resume(self, request: web.Request) -> web.Response:
        """Resume an upload at byte `offset`; the response is that of the put."""
        offset = query_int(request, "offset", 0, most=OFFSET_MAX)
        blob = await self.uploads.resume(request.match_info["name"], offset, request)
        return json_response(blob, status=201)

    async def _list(self, request: web.Request) -> web.Response:
        """The sizes of up to 100 blobs, whose `ids` are separated by commas.

        Blobs that cannot be found are left out.
        """
        ids = request.query.get("ids", "").split(",")
        if len(ids) > LISTED_BLOBS_MAX:
            raise BadRequest(f"too many ids: ask for at most {LISTED_BLOBS_MAX} blobs at a time")
        found: dict[str, BlobView] = {}

        async def look_up(blob: str) -> None:
            with suppress(ApiError):
                found[blob] = await self.stat(blob)

        await each(ids, look_up)
        return json_response(BlobList(blobs=tuple(found[blob] for blob in ids if blob in found)))

    async def _get(self, request: web.Request) -> web.StreamResponse:
        """The bytes of a blob, or one range of them; a browser saves them as `name`."""
        return await self.send(request, request.match_info["id"], request.query.get("name", ""))

    async def send(
        self,
        request: web.Request,
        blob_id: str,
        filename: str = "",
        *,
        lenient: bool = False,
        shown_as: str = "",
    ) -> web.StreamResponse:
        """Respond with a blob, a range of it, or 304 if the client has it.

        With `lenient` a range that cannot be served is ignored, as HTTP allows, not refused.
        `shown_as` is the media type of a blob that a browser may display.
        """
        blob = await self.stat(blob_id)
        if not may_write(request):
            with translated(f"the blob {blob.id}"):
                is_secret = await has_pack(self._storage, blob.id, blob.size)
            if is_secret:
                refuse_read_only(request)
        check_match(request.headers, blob.id)
        if not_modified(request.headers, blob.id):
            return web.Response(status=304, headers=_headers(blob, filename))
        wanted = _range(request, blob, lenient=lenient)
        start, stop = wanted or (0, blob.size)
        response = web.StreamResponse(status=206 if wanted else 200)
        response.content_type = "application/octet-stream"
        response.content_length = stop - start
        response.headers.update(_headers(blob, filename))
        if shown_as:
            response.content_type = shown_as
            response.headers[hdrs.CONTENT_DISPOSITION] = "inline"
        if response.status == 206:
            response.headers[hdrs.CONTENT_RANGE] = f"bytes {start}-{stop - 1}/{blob.size}"
        if request.method == hdrs.METH_HEAD or start == stop:
            return response
        await relay_if_large(request, self._movers, stop - start)
        try:
            await self._send_range(request, response, blob.id, start, stop)
        except Exception as error:
            if not response.prepared:
                raise
            # An error message at this point would be taken for bytes of the blob.
            bug = not isinstance(error, OSError | ApiError)
            log.warning(f"blob_stream_broken id={blob.id} error={error!r}", exc_info=bug)
            if request.transport is not None:
                request.transport.abort()
        return response

    async def _send_range(
        self, request: web.Request, response: web.StreamResponse, blob: str, start: int, stop: int
    ) -> None:
        """A mover sends whole chunks, but not the first: if that fails, the status can say so."""

        async def stream(start: int, stop: int) -> None:
            async with self.open(blob, offset=start, size=stop - start) as pieces:
                await response.prepare(request)
                async for piece in pieces:
                    await write_piece(response, piece)

        client, border = request.transport, start - start % CHUNK_BYTES + CHUNK_BYTES
        if stop - border >= self._movers.bytes_min and client and self._movers.takes(client):
            await stream(start, border)
            await flush(request, client)
            with translated(f"the blob {blob}"):
                async with self._storage.blobs.open(blob) as reader:
                    moved = reader.move(border, stop - border, client)
                    start = border + sum([size async for size in moved])
        if start < stop:
            await stream(start, stop)

    def body(self, request: web.Request) -> aclosing[AsyncGenerator[Piece, None]]:
        """The body of a request as the source of a `put`, for the duration of a block."""
        return aclosing(body_of(request, self._movers))

    async def put(
        self,
        source: AsyncIterator[Piece],
        *,
        replicas: int | None,
        durability: messages.Durability | None = None,
        owner: str = "",
        tag: str = "",
        size: int = 0,
        caller: Caller = ANONYMOUS,
    ) -> BlobView:
        """Store a stream durably for an owner. If the source raises, nothing is stored.

        `tag` is the tag that will list it and `size` its length, as far as they are known: quotas
        use them to raise OverQuota before the first byte. `durability` defaults to the tag's
        attribute `ddfs:durability`.
        """
        with translated("new blobs"):
            info = await self._storage.put(
                source,
                tag=tag,
                user=caller.user,
                size=size,
                replicas=replicas,
                durability=None if durability is None else Durability(durability.value),
                owner=owner or TAG_OWNER,
            )
        return BlobView(id=info.id, size=info.size, copies=info.copies)

    async def put_lines(
        self,
        lines: bytes,
        *,
        tag: str,
        durability: messages.Durability | None = None,
        caller: Caller = ANONYMOUS,
    ) -> BlobView:
        """Store whole lines as one chunk, in the form in which jobs and clients read texts.

        The chunk is byte for byte what `peerdisco ddfs chunk` would make.
        """
        lines = _utf8(lines)
        file = io.BytesIO()
        writer = LinesWriter(file)
        for block in blocks_of_lines(io.BytesIO(lines), len(lines), FRAME_BYTES):
            writer.write(block)
            await asyncio.sleep(0)  # a frame takes milliseconds: do not block the loop
        writer.close()
        stored = file.getvalue()
        return await self.put(
            _once(stored),
            replicas=None,
            durability=durability,
            tag=tag,
            size=len(stored),
            caller=caller,
        )

    async def stat(self, blob: str) -> BlobView:
        if _BLOB.fullmatch(blob) is None:
            raise NotFound(f"invalid blob id {blob!r}: expected b3- and 64 hexadecimal digits")
        with translated(f"the blob {blob}"):
            return BlobView(id=blob, size=await self._storage.blobs.size(blob))

    async def copies(
        self, blobs: Sequence[str], attributes: Mapping[str, str], *, has_more: bool
    ) -> TagCopies:
        """Count the copies of some blobs of a tag with these attributes."""
        valid = [blob for blob in blobs if _BLOB.fullmatch(blob)]
        with translated("the blobs"):
            copies = await self._storage.health.copies(valid, attributes)
        return TagCopies(
            wanted=copies.wanted,
            blobs=len(valid),
            has_more=has_more,
            fewest=min(copies.found, default=0),
            lacking=sum(found < copies.wanted for found in copies.found),
            silent=copies.silent,
        )

    @asynccontextmanager
    async def open(
        self, blob: str, *, offset: int, size: int
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """Stream `size` verified bytes from the offset. Raises OSError rather than end early."""
        with translated(f"the blob {blob}"):
            async with self._storage.blobs.get(blob, offset=offset, size=size) as pieces:
                yield pieces


def _utf8(text: bytes) -> bytes:
    """A text without its byte order mark; raises BadRequest unless it is UTF-8 text."""
    encoding = encoding_of(text[:MARK_BYTES])
    if encoding != "utf-8":
        raise BadRequest(
            f"the text is encoded in {encoding.upper()}: send UTF-8, or use `peerdisco ddfs chunk`"
        )
    return text.removeprefix(BOM_UTF8)


async def _once(data: bytes) -> AsyncIterator[bytes]:
    yield data


async def write_piece(response: web.StreamResponse, piece: bytes) -> None:
    """Write a piece; raises TimeoutError if the client stops reading."""
    for part in slices(piece):
        async with asyncio.timeout(READER_TIMEOUT_S):
            await response.write(part)


async def flush(request: web.Request, client: asyncio.Transport) -> None:
    """Wait until all is in the socket, so that a mover can go on; raises like `write_piece`."""
    low, high = client.get_write_buffer_limits()
    client.set_write_buffer_limits(0)
    async with asyncio.timeout(READER_TIMEOUT_S):
        await request.writer.drain()
    if client.is_closing() or client.get_write_buffer_size():
        raise ConnectionResetError("the client is gone")
    client.set_write_buffer_limits(high, low)


def _headers(blob: BlobView, filename: str) -> dict[str, str]:
    return {
        hdrs.ACCEPT_RANGES: "bytes",
        hdrs.ETAG: f'"{blob.id}"',
        hdrs.CACHE_CONTROL: "private, max-age=31536000, immutable",
        **download_headers(filename, blob.id),
    }


def download_headers(filename: str, otherwise: str = "download") -> dict[str, str]:
    """The headers that make a browser save a file, never run it: files may hold anything."""
    return {
        hdrs.CONTENT_DISPOSITION: f"attachment; {_filename(filename) or _filename(otherwise)}",
        "Content-Security-Policy": "default-src 'none'; sandbox",
    }


def _filename(name: str) -> str:
    """The name under which a browser saves a file (RFC 6266), without any directory."""
    name = printable_name(name).rpartition("/")[2].replace("\\", "_")
    if name in ("", ".", ".."):
        return ""
    if _PLAIN.fullmatch(name):
        return f'filename="{name}"'
    quoted = quote(name, safe="")
    return f"filename=\"{quoted}\"; filename*=UTF-8''{quoted}"


def _range(request: web.Request, blob: BlobView, *, lenient: bool) -> tuple[int, int] | None:
    """The requested range as (start, end), end exclusive; None for all.

    Ranges apply to GET only.
    """
    if request.method != hdrs.METH_GET or not range_holds(request.headers, blob.id):
        return None
    try:
        return byte_range(request.headers.get(hdrs.RANGE, ""), blob.size)
    except (BadRequest, RangeNotSatisfiable):
        if lenient:
            return None
        raise
