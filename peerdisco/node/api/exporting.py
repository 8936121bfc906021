"""`Exporting`: runs the processes that make previews and downloads, within limits.

These processes are not tasks, and take no slots. This module passes on their input and output
without looking into either. Next: `exports.py` for the routes, and `peerdisco/exporter/`.
"""

from __future__ import annotations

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
from peerdisco.node.api.storage.blobs import BlobsApi, download_headers
from peerdisco.node.runner.config import ExportConfig
from peerdisco.spec.export_messages import (
    READ_BYTES_MAX,
    Export,
    ExportPiece,
    FromExporter,
    Open,
    Opened,
    Read,
    Refusal,
)
from peerdisco.spec.written_output import FORMATS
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
RETRY_AFTER_S, RETRY_SLOW_AFTER_S = 10.0, 300.0
"""How long until a preview is tried again: after a transient failure, and after a timeout."""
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


class Exported(NamedTuple):
    """The data that a preview or a download is made of.

    Attributes:
        what: A description for error messages.
        sources: Each is a URL, or the number and error of an item whose worker was lost.
        name: The file name of a download without conversion.
        stem: The file name, without extension, of a download in a format.
        output: The tag or folder that a job wrote, if the sources only list the parts in it.
        recomputes: Whether reading may start the recomputation of lost temporary results.
    """

    what: str
    export: Export
    sources: Sequence[str | tuple[int, str]]
    name: str
    stem: str
    output: str = ""
    recomputes: bool = False


class _Cached(NamedTuple):
    preview: Preview
    expires_at: float


class Exporting:
    """The exports of one node."""

    def __init__(
        self,
        start: StartExporter,
        config: ExportConfig,
        blobs: BlobsApi,
        outputs: OutputsApi,
        read_segment: ReadSegment,
    ) -> None:
        self._start = start
        self._config = config
        self._reader = partial(_Reader, blobs=blobs, outputs=outputs, read_segment=read_segment)
        self._previews = asyncio.Semaphore(config.previews_max)
        self._downloads = asyncio.Semaphore(config.downloads_max)
        self._cached: BoundedDict[str, _Cached] = BoundedDict(PREVIEWS_CACHED_MAX)
        self._making: dict[str, asyncio.Event] = {}
        self._spawn: Spawn | None = None

    async def serve(self, _: web.Application) -> AsyncIterator[None]:
        """Run the background tasks that make previews while the application serves."""
        async with background() as self._spawn:
            yield

    async def preview(
        self, key: str, subject: Callable[[], Awaitable[Exported]], wait_s: float
    ) -> Preview:
        """The preview of the content that a key names; pending if it takes longer than `wait_s`.

        Concurrent callers share one preview, which is completed even if they stop waiting.
        """
        assert self._spawn is not None, "requests come while the application serves"
        cached = self._cached.use(key)
        if cached is None or cached.expires_at <= asyncio.get_running_loop().time():
            if key not in self._making:
                if len(self._making) >= PREVIEWS_WAITING_MAX:
                    return cached.preview if cached else PENDING
                self._making[key] = asyncio.Event()
                self._spawn(self._make(key, subject))
            await set_within(self._making[key], wait_s)
            cached = self._cached.get(key)
        return cached.preview if cached else PENDING

    async def _make(self, key: str, find: Callable[[], Awaitable[Exported]]) -> None:
        pieces: list[ExportPiece] = []
        limit_s, life_s = self._config.preview_timeout_s, float("inf")

        async def take(piece: ExportPiece) -> None:
            pieces.append(piece)

        try:
            async with self._previews, asyncio.timeout(limit_s):
                subject = await find()
                export = msgspec.structs.replace(subject.export, is_preview=True)
                await self._run(subject._replace(export=export), take)
            preview = msgspec.json.decode(pieces[0].data, type=Preview)
            preview = msgspec.structs.replace(preview, output=subject.output)
        except Exception as error:  # a failed preview must not end the service
            is_slow = isinstance(error, TimeoutError)
            if not isinstance(error, errors.ApiError | OSError):
                log.exception("preview_failed")
            if not isinstance(error, errors.NotConvertible):
                life_s = RETRY_SLOW_AFTER_S if is_slow else RETRY_AFTER_S
            message = f"a preview takes more than {limit_s:g} seconds" if is_slow else str(error)
            preview = Preview(kind=PreviewKind.NONE, message=message)
        finally:
            self._making.pop(key).set()
        self._cached.put(key, _Cached(preview, asyncio.get_running_loop().time() + life_s))

    async def download(self, request: web.Request, subject: Exported) -> web.StreamResponse:
        """Stream a download. After its first byte, any failure breaks the connection."""
        response, config = web.StreamResponse(), self._config

        async def take(piece: ExportPiece) -> None:
            if not response.prepared:
                name = f"{subject.stem}.{FORMATS[piece.form]}" if piece.form else ""
                response.headers.update(download_headers(name or subject.name))
                response.headers[hdrs.CONTENT_TYPE] = MEDIA_TYPES[piece.form]
                response.headers[hdrs.CACHE_CONTROL] = "no-store"
                if piece.is_last:
                    response.content_length = len(piece.data)
                if request.method == hdrs.METH_HEAD:
                    raise _Done
                await response.prepare(request)
            for part in slices(piece.data):
                async with asyncio.timeout(config.stall_timeout_s):
                    await response.write(part)

        async def run() -> None:
            async with self._turn(), asyncio.timeout(config.download_timeout_s):
                await self._run(subject, take)
            raise _Done

        try:
            with suppress(_Done):
                await both(run, lambda: _watch(request))
        except Exception as error:
            if not response.prepared:
                if isinstance(error, TimeoutError):
                    message = f"exporting {subject.what} takes too long; read it in Python"
                    raise errors.Unavailable(message) from None
                raise
            is_bug = not isinstance(error, OSError | errors.ApiError)
            level = logging.DEBUG if isinstance(error, ConnectionError) else logging.WARNING
            log.log(level, f"download_broken of={subject.what!r} error={error!r}", exc_info=is_bug)
            _break(request)
        return response

    @asynccontextmanager
    async def _turn(self) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(self._config.queue_timeout_s):
                await self._downloads.acquire()
        except TimeoutError:
            raise errors.Unavailable(
                f"this node is making {self._config.downloads_max} other downloads: retry later, "
                "or ask another node"
            ) from None
        try:
            yield
        finally:
            self._downloads.release()

    async def _run(self, subject: Exported, take: Callable[[ExportPiece], Awaitable[None]]) -> None:
        """Run an exporter process, and return after it has sent its last piece."""
        reader = self._reader(subject)
        async with self._start(self._config.memory_bytes_max) as process:
            await process.send(encode(subject.export))
            while True:
                match message := await self._receive(process, subject.what):
                    case Open():
                        await process.send(encode(await reader.open(message.source)))
                    case Read():
                        await process.send(await reader.read(message))
                    case ExportPiece():
                        await take(message)
                        if message.is_last:
                            return
                    case Refusal():
                        if message.trace:
                            log.warning(f"export_failed what={subject.what!r}\n{message.trace}")
                        raise errors.NotConvertible(
                            f"cannot read {subject.what}: {message.message}"
                        )
                    case _:
                        assert_never(message)

    async def _receive(self, process: Exporter, what: str) -> FromExporter:
        async with asyncio.timeout(self._config.stall_timeout_s):
            frame = await process.receive()
        if frame is None:
            raise errors.Unavailable(
                f"the process that reads {what} has ended, perhaps at its limit of "
                f"{self._config.memory_bytes_max >> 20} MiB of memory; read it in Python"
            )
        message: FromExporter = convert(load(frame), FromExporter)  # type: ignore[arg-type]  # union
        return message


class _Done(Exception):
    """Raised when a download has succeeded, to end the task that watches its client."""


async def _watch(request: web.Request) -> None:
    """Raise when the client has gone, since aiohttp does not cancel the handler then."""
    while request.transport is not None and not request.transport.is_closing():  # noqa: ASYNC110
        await asyncio.sleep(CLIENT_CHECK_INTERVAL_S)
    raise ConnectionResetError("the client has gone")


def _break(request: web.Request) -> None:
    """End a response so that it cannot look complete."""
    if (transport := request.transport) is None:
        return
    if request.version < HttpVersion11:  # in HTTP/1.0 only a reset marks a failure
        with suppress(OSError, AttributeError):
            linger = struct.pack("ii", 1, 0)
            transport.get_extra_info("socket").setsockopt(
                socket.SOL_SOCKET, socket.SO_LINGER, linger
            )
    transport.abort()


class _Reader:
    """Reads the sources of one export."""

    def __init__(
        self, subject: Exported, blobs: BlobsApi, outputs: OutputsApi, read_segment: ReadSegment
    ) -> None:
        self._subject = subject
        self._blobs = blobs
        self._outputs = outputs
        self._read_segment = read_segment
        self._segments: dict[str, str] = {}

    async def open(self, number: int) -> Opened:
        url = self._subject.sources[number]
        if not isinstance(url, str):
            return Opened(0, url)
        if url.startswith(BLOB):
            return Opened((await self._blobs.stat(blob_id(url))).size)
        async with aclosing(self._read_segment(await self._segment(url), 0)) as pieces:
            return Opened(int.from_bytes(await anext(pieces), "big"))

    async def read(self, wanted: Read) -> bytes:
        url, data = self._subject.sources[wanted.source], bytearray()
        assert isinstance(url, str)
        assert wanted.size <= READ_BYTES_MAX
        if url.startswith(BLOB):
            async with self._blobs.open(
                blob_id(url), offset=wanted.offset, size=wanted.size
            ) as got:
                async for piece in got:
                    data += piece
        else:
            async with aclosing(self._read_segment(await self._segment(url), wanted.offset)) as got:
                await anext(got)  # the first 8 bytes are its size
                while len(data) < wanted.size and (more := await anext(got, None)) is not None:
                    data += more
        if len(data) < wanted.size:
            raise errors.Unavailable(f"cannot read {self._subject.what}: {url} has ended early")
        return bytes(data[: wanted.size])

    async def _segment(self, url: str) -> str:
        if not url.startswith(JOB):
            raise errors.NotConvertible(
                f"cannot read {self._subject.what}: {url:.200} is not stored in the cluster; "
                "use `result_iterator`"
            )
        if url not in self._segments:
            place = await self._outputs.locate(url, recomputes=self._subject.recomputes)
            if place is None:
                raise errors.Unavailable(RECOMPUTING if self._subject.recomputes else LOST)
            self._segments[url] = place
        return self._segments[url]
