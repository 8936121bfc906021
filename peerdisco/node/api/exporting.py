"""Runs the exporter processes that generate previews and downloads, and limits their number.

The daemon never unpickles data, so a short-lived process converts it. That process is not a task,
and uses no slot. It requests its input with `Open` and `Read` messages, and returns its output in
`ExportPiece` messages. This module forwards those bytes without parsing the input.

The routes are in `exports.py`, and the exporter itself is in `peerdisco/exporter/`.
"""

import asyncio
import logging
import socket
import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from typing import NamedTuple, assert_never

import msgspec
from aiohttp import HttpVersion11, hdrs, web

from peerdisco.machine import Exporter, StartExporter
from peerdisco.node.api.jobs.outputs import RECOMPUTING, OutputsApi, ReadSegment
from peerdisco.node.api.storage.blobs import BlobsApi, build_download_headers
from peerdisco.node.runner.config import ExportConfig
from peerdisco.spec.messages.export_messages import (
    READ_BYTES_MAX,
    Export,
    ExportPiece,
    FromExporter,
    Open,
    Opened,
    Read,
    Refusal,
)
from peerdisco.spec.writing.written_output import FORMATS
from peerdisco_common.background import Spawn, background, both, set_within
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.codec import convert, encode, load
from peerdisco_common.rest import errors
from peerdisco_common.rest.exports import Preview, PreviewKind
from peerdisco_common.urls import BLOB, JOB, blob_id
from peerdisco_webui.http.wire import slices

CLIENT_CHECK_INTERVAL_S = 0.25
PREVIEWS_WAITING_MAX = 16
PREVIEWS_CACHED_MAX = 64
RETRY_AFTER_S = 10.0
"""How long a failed preview stays cached if the failure may be transient."""
RETRY_SLOW_AFTER_S = 300.0
"""How long a preview that has timed out stays cached."""
PENDING = Preview(kind=PreviewKind.PENDING)
MEDIA_TYPES = {
    "": "application/octet-stream",
    "text": "text/plain; charset=utf-8",
    "csv": "text/csv; charset=utf-8",
    "jsonl": "application/jsonl",
    "parquet": "application/vnd.apache.parquet",
}
LOST = (
    "a temporary result is lost, or its node cannot be reached. It is recomputed when it is read "
    "with a token that may write; retry then"
)

log = logging.getLogger(__name__)


class ExportInput(NamedTuple):
    """Describes the data from which a preview or a download is generated.

    Attributes:
        what: A description of the data, for error messages.
        export: The request that is sent to the exporter process.
        sources: The URLs to read. If a call of `map` has no result because its worker was lost, the
            call's number and error message take the place of its URL.
        name: The file name of the download if the data is not converted.
        stem: The file name without an extension, which is used if the data is converted.
        output: The tag or folder that a job has written. It is set if `sources` contain only a list
            of the written files.
        recomputes: Whether reading may start the recomputation of lost temporary results.
    """

    what: str
    export: Export
    sources: Sequence[str | tuple[int, str]]
    name: str
    stem: str
    output: str = ""
    recomputes: bool = False


class _CachedPreview(NamedTuple):
    preview: Preview
    expires_at: float


class ExportRunner:
    """Generates previews and downloads of results and tags in subprocesses, and caches previews."""

    def __init__(
        self,
        start: StartExporter,
        config: ExportConfig,
        blobs: BlobsApi,
        outputs: OutputsApi,
        read_segment: ReadSegment,
    ) -> None:
        self._start_exporter = start
        self._config = config
        self._create_reader = partial(
            _SourceReader, blobs=blobs, outputs=outputs, read_segment=read_segment
        )
        self._preview_slots = asyncio.Semaphore(config.previews_max)
        self._download_slots = asyncio.Semaphore(config.downloads_max)
        self._cached: BoundedDict[str, _CachedPreview] = BoundedDict(PREVIEWS_CACHED_MAX)
        self._pending: dict[str, asyncio.Event] = {}
        self._spawn: Spawn | None = None

    async def serve(self, _: web.Application) -> AsyncIterator[None]:
        """Allow previews to be generated in the background for as long as the web server runs."""
        async with background() as self._spawn:
            yield

    async def preview(
        self, key: str, find_input: Callable[[], Awaitable[ExportInput]], wait_s: float
    ) -> Preview:
        """Return the preview that is cached under `key`, and generate it first if necessary.

        If the preview is not ready within `wait_s` seconds, the result is an expired preview or a
        placeholder of the kind `PENDING`. Concurrent callers share one generation, which continues
        even if they stop waiting. `find_input` is called only if a new preview is needed.
        """
        assert self._spawn is not None, "requests come while the application serves"
        cached = self._cached.use(key)
        if cached is None or cached.expires_at <= asyncio.get_running_loop().time():
            if key not in self._pending:
                if len(self._pending) >= PREVIEWS_WAITING_MAX:
                    return cached.preview if cached else PENDING
                self._pending[key] = asyncio.Event()
                self._spawn(self._generate_preview(key, find_input))
            await set_within(self._pending[key], wait_s)
            cached = self._cached.get(key)
        return cached.preview if cached else PENDING

    async def _generate_preview(
        self, key: str, find_input: Callable[[], Awaitable[ExportInput]]
    ) -> None:
        pieces: list[ExportPiece] = []
        limit_s = self._config.preview_timeout_s
        cache_s = float("inf")

        async def collect(piece: ExportPiece) -> None:
            pieces.append(piece)

        try:
            async with self._preview_slots, asyncio.timeout(limit_s):
                export_input = await find_input()
                export = msgspec.structs.replace(export_input.export, is_preview=True)
                await self._run_exporter(export_input._replace(export=export), collect)
            preview = msgspec.json.decode(pieces[0].data, type=Preview)
            preview = msgspec.structs.replace(preview, output=export_input.output)
        # A failed preview must not end the task group, which all previews share.
        except Exception as error:
            is_slow = isinstance(error, TimeoutError)
            if not isinstance(error, errors.ApiError | OSError):
                log.exception("preview_failed")
            if not isinstance(error, errors.NotConvertible):
                cache_s = RETRY_SLOW_AFTER_S if is_slow else RETRY_AFTER_S
            message = f"a preview takes more than {limit_s:g} seconds" if is_slow else str(error)
            preview = Preview(kind=PreviewKind.NONE, message=message)
        finally:
            self._pending.pop(key).set()
        self._cached.put(key, _CachedPreview(preview, asyncio.get_running_loop().time() + cache_s))

    async def download(self, request: web.Request, export_input: ExportInput) -> web.StreamResponse:
        """Stream a download to the client.

        A failure before the first byte is raised. A later failure aborts the connection, because
        the status has already been sent.
        """
        response = web.StreamResponse()
        config = self._config

        async def send_piece(piece: ExportPiece) -> None:
            if not response.prepared:
                name = f"{export_input.stem}.{FORMATS[piece.form]}" if piece.form else ""
                response.headers.update(build_download_headers(name or export_input.name))
                response.headers[hdrs.CONTENT_TYPE] = MEDIA_TYPES[piece.form]
                response.headers[hdrs.CACHE_CONTROL] = "no-store"
                if piece.is_last:
                    response.content_length = len(piece.data)
                if request.method == hdrs.METH_HEAD:
                    raise _DownloadFinished
                await response.prepare(request)
            for part in slices(piece.data):
                async with asyncio.timeout(config.stall_timeout_s):
                    await response.write(part)

        async def run() -> None:
            async with self._acquire_download_slot(), asyncio.timeout(config.download_timeout_s):
                await self._run_exporter(export_input, send_piece)
            raise _DownloadFinished

        try:
            with suppress(_DownloadFinished):
                await both(run, lambda: _watch_for_disconnect(request))
        except Exception as error:
            if not response.prepared:
                if isinstance(error, TimeoutError):
                    message = f"exporting {export_input.what} takes too long; read it in Python"
                    raise errors.Unavailable(message) from None
                raise
            is_bug = not isinstance(error, OSError | errors.ApiError)
            level = logging.DEBUG if isinstance(error, ConnectionError) else logging.WARNING
            log.log(
                level, f"download_broken of={export_input.what!r} error={error!r}", exc_info=is_bug
            )
            _abort_connection(request)
        return response

    async def check(self, export_input: ExportInput) -> None:
        """Run an export that has no output. Raises NotConvertible if the exporter refuses it."""
        async with self._acquire_download_slot():
            await self._run_exporter(export_input, lambda _: asyncio.sleep(0))

    @asynccontextmanager
    async def _acquire_download_slot(self) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(self._config.queue_timeout_s):
                await self._download_slots.acquire()
        except TimeoutError:
            raise errors.Unavailable(
                f"this node is already serving {self._config.downloads_max} other downloads: "
                "retry later, or ask another node"
            ) from None
        try:
            yield
        finally:
            self._download_slots.release()

    async def _run_exporter(
        self, export_input: ExportInput, on_piece: Callable[[ExportPiece], Awaitable[None]]
    ) -> None:
        """Generate a preview or a download in a subprocess, and pass its output to `on_piece`.

        This node reads the input data on behalf of that subprocess.
        """
        reader = self._create_reader(export_input)
        async with self._start_exporter(self._config.memory_bytes_max) as process:
            await process.send(encode(export_input.export))
            while True:
                message = await self._receive(process, export_input.what)
                match message:
                    case Open():
                        await process.send(encode(await reader.open(message.source)))
                    case Read():
                        await process.send(await reader.read(message))
                    case ExportPiece():
                        await on_piece(message)
                        if message.is_last:
                            return
                    case Refusal():
                        if message.trace:
                            log.warning(
                                f"export_failed what={export_input.what!r}\n{message.trace}"
                            )
                        raise UnreadableData(export_input.what, message.message)
                    case _:
                        assert_never(message)

    async def _receive(self, process: Exporter, what: str) -> FromExporter:
        async with asyncio.timeout(self._config.stall_timeout_s):
            frame = await process.receive()
        if frame is None:
            raise errors.Unavailable(
                f"the process that reads {what} has ended, perhaps because it reached its limit "
                f"of {self._config.memory_bytes_max >> 20} MiB of memory; read it in Python "
                "instead"
            )
        message: FromExporter = convert(load(frame), FromExporter)  # type: ignore[arg-type]  # union
        return message


class UnreadableData(errors.NotConvertible):
    """Raised when the exporter refuses its input, for the given `reason`."""

    def __init__(self, what: str, reason: str) -> None:
        super().__init__(f"cannot read {what}: {reason}")
        self.reason = reason


class _DownloadFinished(Exception):
    """Signals that a download has succeeded.

    Raising it cancels the task that watches whether the client has disconnected.
    """


async def _watch_for_disconnect(request: web.Request) -> None:
    """Wait until the client disconnects, and then raise ConnectionResetError.

    This is needed because aiohttp does not raise an error at that point.
    """
    while request.transport is not None and not request.transport.is_closing():  # noqa: ASYNC110
        await asyncio.sleep(CLIENT_CHECK_INTERVAL_S)
    raise ConnectionResetError("the client has disconnected")


def _abort_connection(request: web.Request) -> None:
    """Abort the connection, so that the client notices that the response is incomplete."""
    transport = request.transport
    if transport is None:
        return
    # In HTTP/1.0, closing the connection ends the body normally. Only a reset marks a failure.
    if request.version < HttpVersion11:
        with suppress(OSError, AttributeError):
            linger = struct.pack("ii", 1, 0)
            transport.get_extra_info("socket").setsockopt(
                socket.SOL_SOCKET, socket.SO_LINGER, linger
            )
    transport.abort()


class _SourceReader:
    """Reads blobs and temporary job results for a subprocess that makes a preview or download."""

    def __init__(
        self,
        export_input: ExportInput,
        blobs: BlobsApi,
        outputs: OutputsApi,
        read_segment: ReadSegment,
    ) -> None:
        self._input = export_input
        self._blobs = blobs
        self._outputs = outputs
        self._read_segment = read_segment
        self._segments: dict[str, str] = {}

    async def open(self, number: int) -> Opened:
        """Open one source of a preview or download, and return its size.

        `number` is the index of the source. If the source has no data, the result contains the
        reason.
        """
        url = self._input.sources[number]
        if not isinstance(url, str):
            return Opened(0, url)
        if url.startswith(BLOB):
            return Opened((await self._blobs.stat(blob_id(url))).size)
        async with aclosing(self._read_segment(await self._locate_segment(url), 0)) as pieces:
            return Opened(int.from_bytes(await anext(pieces), "big"))

    async def read(self, request: Read) -> bytes:
        """Return a byte range of a blob or result that is being previewed or downloaded.

        Raises Unavailable if the data ends early.
        """
        url = self._input.sources[request.source]
        data = bytearray()
        assert isinstance(url, str)
        assert request.size <= READ_BYTES_MAX
        if url.startswith(BLOB):
            async with self._blobs.open(
                blob_id(url), offset=request.offset, size=request.size
            ) as pieces:
                async for piece in pieces:
                    data += piece
        else:
            async with aclosing(
                self._read_segment(await self._locate_segment(url), request.offset)
            ) as pieces:
                await anext(pieces)  # The first 8 bytes contain the segment's size.
                while len(data) < request.size:
                    next_piece = await anext(pieces, None)
                    if next_piece is None:
                        break
                    data += next_piece
        if len(data) < request.size:
            raise errors.Unavailable(f"cannot read {self._input.what}: {url} has ended early")
        return bytes(data[: request.size])

    async def _locate_segment(self, url: str) -> str:
        """Return the URL at which a node currently stores a temporary result."""
        if not url.startswith(JOB):
            raise UnreadableData(
                self._input.what, f"{url:.200} is not stored in the cluster; use `result_iterator`"
            )
        if url not in self._segments:
            segment = await self._outputs.locate(url, recomputes=self._input.recomputes)
            if segment is None:
                raise errors.Unavailable(RECOMPUTING if self._input.recomputes else LOST)
            self._segments[url] = segment
        return self._segments[url]
