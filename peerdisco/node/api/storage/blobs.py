"""The routes that upload and download blobs.

A blob never changes, so clients may cache a response indefinitely. If reading a blob fails during a
download, the connection is aborted, so that a truncated response never looks complete.
"""

import asyncio
import io
import logging
import re
from codecs import BOM_UTF8
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from urllib.parse import quote

from aiohttp import hdrs, web

from peerdisco.dataflow.texts.decoding import MARK_BYTES, encoding_of
from peerdisco.dataflow.texts.lines import FRAME_BYTES, LinesWriter
from peerdisco.dataflow.texts.streams import blocks_of_lines
from peerdisco.machine import Movers, NoMovers
from peerdisco.node.api.failures import name_full_disks, translate_storage_errors
from peerdisco.node.api.storage.bodies import read_blob_pieces
from peerdisco.node.api.storage.packs import has_pack
from peerdisco.node.api.storage.relays import relay_if_large
from peerdisco.node.api.storage.uploads import Uploads
from peerdisco_common.background import each, yield_once
from peerdisco_common.rest import messages
from peerdisco_common.rest.errors import (
    ApiError,
    BadRequest,
    Forbidden,
    NotFound,
    RangeNotSatisfiable,
)
from peerdisco_common.rest.exports import TagCopies
from peerdisco_common.rest.file_names import printable_name
from peerdisco_common.rest.messages import (
    LISTED_BLOBS_MAX,
    PINNED_BLOBS_MAX,
    RELAY_PATH,
    UPLOAD_HEADER,
    BlobIds,
    BlobList,
    BlobView,
    UploadView,
)
from peerdisco_common.urls import HIDDEN_URL, blob_url, is_blob_id
from peerdisco_dht import TAG_OWNER, Durability, Storage
from peerdisco_dht.blobs.identity import CHUNK_BYTES
from peerdisco_dht.blobs.moving import Piece
from peerdisco_webui.http.conditions import byte_range, check_match, not_modified, range_holds
from peerdisco_webui.http.parameters import BLOB_READ, DURABILITY, USER, Count, Header, Query
from peerdisco_webui.http.routes import BYTES, Operation
from peerdisco_webui.http.security import Access, may_write, refuse_read_only
from peerdisco_webui.http.wire import (
    ANONYMOUS,
    Caller,
    caller_of,
    json_response,
    query_durability,
    query_int,
    read_json,
    slices,
)

COUNT_MAX = 1 << 53
"""The upper bound for parsing the parameter `replicas`. The storage enforces the real limit."""
OWNER_MAX = 255
OFFSET_MAX = 1 << 60
READER_TIMEOUT_S = 3600.0
"""A download is aborted if the client reads nothing for this long. Clients may be slow programs."""
_BLOB_OWNER = Query("owner", "The owner of the blobs. A job's blobs are deleted when it is purged.")
UPLOAD_OPTIONS = (
    _BLOB_OWNER,
    Query("replicas", "The number of copies that the upload creates.", Count),
    DURABILITY,
    Query("tag", "The tag that will list the blob, so that a quota can reject it early."),
)
BLOB_IDS = Query("ids", "The IDs of the blobs, separated by commas.")
_PLAIN_FILENAME = re.compile(r"[A-Za-z0-9 _.,:;=@$+()\-]+")
_OWNER = re.compile(rf"[A-Za-z0-9_.:@\-]{{0,{OWNER_MAX}}}")

log = logging.getLogger(__name__)


class BlobsApi:
    """Stores and serves blobs, whichever nodes hold their replicas."""

    def __init__(
        self, storage: Storage, movers: Movers | None = None, name_of: Callable[[str], str] = str
    ) -> None:
        self._name_of = name_of
        self._storage = storage
        self._movers = movers or NoMovers()
        self.uploads = Uploads(self._movers)

    @Operation(
        "upload_blob",
        "POST /api/v1/blobs",
        Access.WRITE,
        parameters=(
            *UPLOAD_OPTIONS,
            Header(UPLOAD_HEADER, "A random name of 16 to 64 characters for a resumable upload."),
            USER,
        ),
        body=BYTES,
        returns={201: BlobView},
    )
    async def _handle_upload(self, request: web.Request) -> web.Response:
        """Store the request body as a blob.

        To make the upload resumable, send the headers `Content-Length` and `X-Peerdisco-Upload`.
        After a lost connection, call `interrupt_upload` and then `resume_upload`.
        """
        put = partial(self.prepare_put(request), size=request.content_length or 0)
        name = request.headers.get(UPLOAD_HEADER)
        if name is None:
            async with self.body(request) as body:
                return json_response(await put(body), status=201)
        return json_response(await self.uploads.begin(name, request, put), status=201)

    @Operation(
        "pin_blobs",
        "POST /api/v1/pins",
        Access.WRITE,
        parameters=(_BLOB_OWNER,),
        body=BlobIds,
        returns=BlobIds,
    )
    async def _handle_pin(self, request: web.Request) -> web.Response:
        """Keep up to 1,000 existing blobs for an owner, and list those that need no upload."""
        owner = _parse_owner(request) or TAG_OWNER
        ids = (await read_json(request, BlobIds)).ids
        if len(ids) > PINNED_BLOBS_MAX:
            raise BadRequest(f"too many ids: pin at most {PINNED_BLOBS_MAX} blobs at a time")
        with translate_storage_errors("the blobs"):
            pinned = await self._storage.blobs.pin_existing(ids, owner=owner)
        return json_response(BlobIds(ids=tuple(pinned)))

    @Operation("relay_connection", f"GET {RELAY_PATH}", Access.WRITE)
    async def _handle_relay(self, request: web.Request) -> web.Response:
        """Prepare a large upload, by passing the TLS connection to a data transfer process.

        Only peerdisco's own clients can ask for this. For other clients, the request does nothing.
        """
        await relay_if_large(request, self._movers)
        return web.Response(status=204)

    @Operation("interrupt_upload", "POST /api/v1/uploads/{name}", Access.WRITE, returns=UploadView)
    async def _handle_interrupt(self, request: web.Request) -> web.Response:
        """Tell a client that lost its connection how many bytes of its upload have arrived.

        If the status is 404, restart the upload. A node keeps its four most recent interrupted
        uploads for 180 seconds. During that time the blob is invisible, but it still uses quota,
        disk space and one of the node's `transfers_max` slots. The files of abandoned uploads are
        deleted.
        """
        size = await self.uploads.interrupt(request.match_info["name"])
        return json_response(UploadView(size=size))

    @Operation(
        "resume_upload",
        "PUT /api/v1/uploads/{name}",
        Access.WRITE,
        parameters=(Query("offset", "The size that `interrupt_upload` returned.", Count, 0),),
        body=BYTES,
        returns={201: BlobView},
    )
    async def _handle_resume(self, request: web.Request) -> web.Response:
        """Send the remaining bytes of an interrupted upload."""
        offset = query_int(request, "offset", 0, most=OFFSET_MAX)
        blob = await self.uploads.resume(request.match_info["name"], offset, request)
        return json_response(blob, status=201)

    @Operation(
        "list_blobs",
        "GET /api/v1/blobs",
        Access.READ,
        parameters=(BLOB_IDS,),
        returns=BlobList,
    )
    async def _handle_list(self, request: web.Request) -> web.Response:
        """List the sizes of up to 100 blobs, omitting any missing blob."""
        ids = parse_ids(request)
        found: dict[str, BlobView] = {}

        async def look_up(blob: str) -> None:
            with suppress(ApiError):
                found[blob] = await self.stat(blob)

        await each(ids, look_up)
        return json_response(BlobList(blobs=tuple(found[blob] for blob in ids if blob in found)))

    @Operation(
        "download_blob",
        "GET /api/v1/blobs/{id}",
        Access.READ,
        parameters=(Query("name", "The file name under which a browser saves it."), *BLOB_READ),
        returns={200: BYTES, 206: BYTES, 304: None},
        errors=(412, 416),
    )
    async def _handle_download(self, request: web.Request) -> web.StreamResponse:
        """Download a blob or a byte range."""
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
        """Respond with a blob or a byte range of it, or with status 304 if the client has it.

        Args:
            request: The request, whose range and conditional headers are obeyed.
            blob_id: The blob to send.
            filename: The name under which a browser saves the blob.
            lenient: Whether an invalid range is ignored, as HTTP allows, instead of rejected.
            shown_as: A media type that lets a browser display the blob instead of saving it.
        """
        blob = await self.stat_readable(request, blob_id)
        check_match(request.headers, blob.id)
        if not_modified(request.headers, blob.id):
            return web.Response(status=304, headers=_build_blob_headers(blob, filename))
        span = _parse_range(request, blob, lenient=lenient)
        start, stop = span or (0, blob.size)
        response = web.StreamResponse(status=206 if span else 200)
        response.content_type = "application/octet-stream"
        response.content_length = stop - start
        response.headers.update(_build_blob_headers(blob, filename))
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
            # The client would mistake an error message at this point for part of the blob.
            is_bug = not isinstance(error, OSError | ApiError)
            # A client that needs only the first rows closes its connection early.
            has_client_left = request.transport is None or request.transport.is_closing()
            report = log.debug if has_client_left and not is_bug else log.warning
            report(f"blob_stream_broken id={blob.id} error={error!r}", exc_info=is_bug)
            if request.transport is not None:
                request.transport.abort()
        return response

    async def _send_range(
        self, request: web.Request, response: web.StreamResponse, blob: str, start: int, stop: int
    ) -> None:
        """Send bytes `start` to `stop` of a blob to the client.

        A data transfer process sends most of a large range. The daemon always sends the first chunk
        itself, so that it can still respond with an error status if the blob is unreadable.
        """

        async def stream(start: int, stop: int) -> None:
            async with self.open(blob, offset=start, size=stop - start) as pieces:
                await response.prepare(request)
                async for piece in pieces:
                    await write_piece(response, piece)

        client = request.transport
        boundary = start - start % CHUNK_BYTES + CHUNK_BYTES
        if stop - boundary >= self._movers.bytes_min and client and self._movers.takes(client):
            await stream(start, boundary)
            await flush(request, client)
            with translate_storage_errors(f"the blob {blob}"):
                async with self._storage.blobs.open(blob) as reader:
                    moved = reader.move(boundary, stop - boundary, client)
                    start = boundary + sum([size async for size in moved])
        if start < stop:
            await stream(start, stop)

    def body(self, request: web.Request) -> aclosing[AsyncGenerator[Piece]]:
        """Return a context manager that streams a request's body, for storing it as a blob."""
        return aclosing(read_blob_pieces(request, self._movers))

    def prepare_put(self, request: web.Request) -> Callable[..., Awaitable[BlobView]]:
        """Return `put`, bound to a request's caller and UPLOAD_OPTIONS. Raises BadRequest."""
        return partial(
            self.put,
            replicas=query_int(request, "replicas", 0, most=COUNT_MAX) or None,
            owner=_parse_owner(request),
            durability=query_durability(request),
            tag=request.query.get("tag", ""),
            caller=caller_of(request),
        )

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
        """Store a stream as a blob. If the source raises an exception, nothing is stored.

        `tag` is the tag that will list the blob, and `size` is the blob's length. If they are
        known, a quota can raise OverQuota before the first byte is read. `durability` defaults to
        the tag's attribute `ddfs:durability`.
        """
        with translate_storage_errors("new blobs"):
            async with name_full_disks(self._storage, self._name_of, tag):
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
        """Store complete lines of UTF-8 text as one chunk, in the format that jobs read.

        The chunk has exactly the bytes that `peerdisco ddfs chunk` would produce.
        """
        lines = _require_utf8(lines)
        file = io.BytesIO()
        writer = LinesWriter(file)
        for block in blocks_of_lines(io.BytesIO(lines), len(lines), FRAME_BYTES):
            writer.write(block)
            await asyncio.sleep(0)  # Each frame takes milliseconds, so let other tasks run.
        writer.close()
        stored = file.getvalue()
        return await self.put(
            yield_once(stored),
            replicas=None,
            durability=durability,
            tag=tag,
            size=len(stored),
            caller=caller,
        )

    async def stat(self, blob: str) -> BlobView:
        """Return a blob's size. Raises NotFound if the ID is invalid or the blob does not exist."""
        if not is_blob_id(blob):
            raise NotFound(f"invalid blob id {blob!r}: expected b3- and 64 hexadecimal digits")
        with translate_storage_errors(f"the blob {blob}"):
            return BlobView(id=blob, size=await self._storage.blobs.size(blob))

    async def stat_readable(self, request: web.Request, blob_id: str) -> BlobView:
        """Like `stat`, but also raise Forbidden if the caller must not download the blob."""
        if blob_url(blob_id) == HIDDEN_URL:
            raise Forbidden(
                "this data may contain exceptions or error output, which a read-only token cannot "
                "read. Read a map's results with peerdisco.Map or in the web UI, or use a token "
                "with full access"
            )
        blob = await self.stat(blob_id)
        if not may_write(request):
            with translate_storage_errors(f"the blob {blob.id}"):
                is_pack = await has_pack(self._storage, blob.id, blob.size)
            if is_pack:
                refuse_read_only(request)
        return blob

    async def copies(
        self, blobs: Sequence[str], attributes: Mapping[str, str], *, has_more: bool
    ) -> TagCopies:
        """Count the replicas of some of a tag's blobs, and compare them with the desired number.

        The tag's `attributes` determine that number. `has_more` states that the tag has further
        blobs, and is only copied into the result.
        """
        valid = [blob for blob in blobs if is_blob_id(blob)]
        with translate_storage_errors("the blobs"):
            copies = await self._storage.health.copies(valid, attributes)
        return TagCopies(
            wanted=copies.wanted,
            blobs=len(valid),
            has_more=has_more,
            fewest=min(copies.found, default=0),
            lacking=sum(found < copies.wanted for found in copies.found),
            silent=copies.silent,
        )

    async def read_start(self, blob: str, size: int) -> bytes:
        """Return the first `size` bytes of a blob."""
        async with self.open(blob, offset=0, size=size) as pieces:
            return b"".join([piece async for piece in pieces])

    @asynccontextmanager
    async def open(
        self, blob: str, *, offset: int, size: int
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """Stream `size` verified bytes of a blob from `offset`. A short read raises an error."""
        with translate_storage_errors(f"the blob {blob}"):
            async with self._storage.blobs.get(blob, offset=offset, size=size) as pieces:
                yield pieces


def parse_ids(request: web.Request) -> list[str]:
    """Return the parameter BLOB_IDS of a request. Raises BadRequest if it has too many IDs."""
    ids = request.query.get("ids", "").split(",")
    if len(ids) > LISTED_BLOBS_MAX:
        raise BadRequest(f"too many ids: ask for at most {LISTED_BLOBS_MAX} blobs at a time")
    return ids


def _parse_owner(request: web.Request) -> str:
    owner = request.query.get("owner", "")
    if _OWNER.fullmatch(owner) is None:
        raise BadRequest(
            f"invalid owner: use at most {OWNER_MAX} characters from A-Z a-z 0-9 _ . : @ -"
        )
    return owner


def _require_utf8(text: bytes) -> bytes:
    """Return text without its byte order mark. Raises BadRequest for UTF-16 and UTF-32 text."""
    encoding = encoding_of(text[:MARK_BYTES])
    if encoding != "utf-8":
        raise BadRequest(
            f"the text is encoded in {encoding.upper()}: send UTF-8, or use `peerdisco ddfs chunk`"
        )
    return text.removeprefix(BOM_UTF8)


async def write_piece(response: web.StreamResponse, piece: bytes) -> None:
    """Write bytes to a response. Raises TimeoutError if the client stops reading."""
    for part in slices(piece):
        async with asyncio.timeout(READER_TIMEOUT_S):
            await response.write(part)


async def flush(request: web.Request, client: asyncio.Transport) -> None:
    """Wait until a response's buffered bytes have been written to the client's socket.

    Another process can then send the rest of the response. Raises TimeoutError if the client stops
    reading, and ConnectionResetError if it disconnects.
    """
    low, high = client.get_write_buffer_limits()
    client.set_write_buffer_limits(0)
    async with asyncio.timeout(READER_TIMEOUT_S):
        await request.writer.drain()
    if client.is_closing() or client.get_write_buffer_size():
        raise ConnectionResetError("the client has disconnected")
    client.set_write_buffer_limits(high, low)


def _build_blob_headers(blob: BlobView, filename: str) -> dict[str, str]:
    return {
        hdrs.ACCEPT_RANGES: "bytes",
        hdrs.ETAG: f'"{blob.id}"',
        hdrs.CACHE_CONTROL: "private, max-age=31536000, immutable",
        **build_download_headers(filename, blob.id),
    }


def build_download_headers(filename: str, default: str = "download") -> dict[str, str]:
    """Return the headers that make a browser save a file instead of displaying it.

    A stored file may contain anything, including scripts that the browser must not run.
    """
    parameter = _format_filename(filename) or _format_filename(default)
    return {
        hdrs.CONTENT_DISPOSITION: f"attachment; {parameter}",
        "Content-Security-Policy": "default-src 'none'; sandbox",
    }


def _format_filename(name: str) -> str:
    """Return the `filename` parameter of Content-Disposition (RFC 6266), or "" for no name."""
    name = printable_name(name).rpartition("/")[2].replace("\\", "_")
    if name in ("", ".", ".."):
        return ""
    if _PLAIN_FILENAME.fullmatch(name):
        return f'filename="{name}"'
    quoted = quote(name, safe="")
    return f"filename=\"{quoted}\"; filename*=UTF-8''{quoted}"


def _parse_range(request: web.Request, blob: BlobView, *, lenient: bool) -> tuple[int, int] | None:
    """Return the requested byte range as (start, exclusive end), or None for the whole blob."""
    if request.method != hdrs.METH_GET or not range_holds(request.headers, blob.id):
        return None
    try:
        return byte_range(request.headers.get(hdrs.RANGE, ""), blob.size)
    except BadRequest, RangeNotSatisfiable:
        if lenient:
            return None
        raise
