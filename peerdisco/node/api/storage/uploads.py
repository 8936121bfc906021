"""Resumable uploads, in which the bytes of one blob may arrive in several requests.

When a connection breaks, the node keeps the bytes that it has received and hashed. For example:

1. The client sends 100 MB under a random upload name, and the connection breaks after 60 MB.

2. The client calls `interrupt`, which closes the old connection and returns the offset 60 MB.

3. The client calls `resume` with the other 40 MB, and receives the response for the whole blob.

A blob is invisible until its last byte has arrived, and an abandoned upload deletes its data.
"""

import asyncio
import logging
import re
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing

import msgspec
from aiohttp import web

from peerdisco.machine import Movers
from peerdisco.node.api.storage.bodies import count_body_bytes, read_blob_pieces, stop_mover
from peerdisco_common.background import set_within, try_set_exception
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.errors import BadRequest, Conflict, NotFound, TooSlow, Unavailable
from peerdisco_common.rest.messages import UPLOAD_HEADER, BlobView
from peerdisco_dht.blobs.moving import Piece

SUSPENDED_TIMEOUT_S = 180.0
"""How long an upload waits for its client after its connection broke."""
SUSPENDED_MAX = 4
"""The maximum number of suspended uploads. Each occupies a file and an upload slot."""
MOVER_WAIT_S = 2.0
"""How long an interrupted upload waits to learn what its mover has received."""
STORED_MAX = 1000
"""How many results are kept for clients that did not receive the response."""

_NAME = re.compile(r"[A-Za-z0-9_\-]{16,64}")

log = logging.getLogger(__name__)

type Put = Callable[[AsyncIterator[Piece]], Awaitable[BlobView]]


class _Delivery(msgspec.Struct, frozen=True, eq=False):
    """One HTTP request that carries part of a resumable upload, with a future for its response."""

    request: web.Request
    response: asyncio.Future[BlobView]

    def fail(self, reason: Exception) -> None:
        try_set_exception(self.response, reason)


class _Upload(msgspec.Struct, eq=False):
    """An unfinished upload, of which `size` out of `total` bytes have arrived.

    The upload is *suspended* while `delivery` is None, which means that no request supplies bytes.
    """

    total: int
    size: int = 0
    delivery: _Delivery | None = None
    has_delivery: asyncio.Event = msgspec.field(default_factory=asyncio.Event)
    task: asyncio.Task[None] | None = None


class Uploads:
    """Manages the resumable uploads that this node receives."""

    def __init__(self, movers: Movers) -> None:
        self._movers = movers
        self._group: asyncio.TaskGroup | None = None
        self._running: dict[str, _Upload] = {}
        self._stored: BoundedDict[str, BlobView] = BoundedDict(STORED_MAX)

    async def serve(self, _: web.Application) -> AsyncIterator[None]:
        """Run uploads while the web application runs. Abandon unfinished uploads at shutdown."""
        async with asyncio.TaskGroup() as self._group:
            yield
            for name in list(self._running):
                self._abandon(name)

    async def begin(self, name: str, request: web.Request, put: Put) -> BlobView:
        """Start a resumable upload with a request's body, and return the stored blob.

        `put` stores the blob. It keeps running if this request fails, so that `resume` can
        continue.
        """
        if _NAME.fullmatch(name) is None:
            raise BadRequest(f"invalid {UPLOAD_HEADER}: use 16-64 characters from A-Z a-z 0-9 _ -")
        if request.content_length is None:
            raise BadRequest("a resumable upload needs a Content-Length header")
        if name in self._running or name in self._stored:
            raise Conflict("an upload with this id already exists")
        assert self._group is not None, "requests come while the application serves"
        upload = self._running[name] = _Upload(request.content_length)
        upload.task = self._group.create_task(self._run(name, upload, put))
        return await self._attach_request(upload, request)

    async def interrupt(self, name: str) -> int:
        """Close an upload's old connection, and return the number of bytes that have arrived."""
        upload = self._running.get(name)
        delivery = upload.delivery if upload and upload.size < upload.total else None
        if delivery and stop_mover(delivery.request):
            await asyncio.wait([delivery.response], timeout=MOVER_WAIT_S)
        return self._close_old_connection(name)

    def _close_old_connection(self, name: str) -> int:
        if name in self._stored:
            return self._stored[name].size
        upload = self._find(name)
        if upload.delivery is not None and upload.size < upload.total:
            old_request = upload.delivery.request
            if old_request.transport is not None:
                old_request.transport.abort()
                old_request.protocol.force_close()  # Or the server would keep reading this body.
            # Without an exception, `_read_pieces` would keep waiting for the old body.
            old_request.content.set_exception(_build_superseded_error())
            self._suspend(name, upload, upload.delivery, _build_superseded_error())
        return upload.size

    async def resume(self, name: str, offset: int, request: web.Request) -> BlobView:
        """Continue an upload with a request's body. `offset` must be what `interrupt` returned."""
        if name in self._stored and offset == self._stored[name].size:
            return self._stored[name]
        upload = self._find(name)
        if (
            offset != self._close_old_connection(name)
            or request.content_length != upload.total - offset
        ):
            raise Conflict(f"the upload must resume at byte {upload.size} of {upload.total}")
        return await self._attach_request(upload, request)

    def _find(self, name: str) -> _Upload:
        if name not in self._running:
            raise NotFound("unknown or expired upload on this node: start it again")
        return self._running[name]

    async def _attach_request(self, upload: _Upload, request: web.Request) -> BlobView:
        """Continue an upload with a request's body, until the upload or the request ends."""
        if upload.delivery is not None:
            upload.delivery.fail(_build_superseded_error())
        upload.delivery = _Delivery(request, asyncio.get_running_loop().create_future())
        upload.has_delivery.set()
        return await upload.delivery.response

    async def _run(self, name: str, upload: _Upload, put: Put) -> None:
        """Store an upload as a blob, and send the result to the upload's most recent HTTP request.

        This must not keep a reference to an exception. The traceback would keep the partly written
        file open, and an open file occupies disk space even after it was deleted.
        """
        try:
            async with aclosing(self._read_pieces(name, upload)) as pieces:
                blob = await put(pieces)
        except Exception as error:
            log.info(f"upload_failed error={error!r}")
            if upload.delivery is not None:
                upload.delivery.fail(error)
        else:
            self._stored[name] = blob
            if upload.delivery is not None and not upload.delivery.response.done():
                upload.delivery.response.set_result(blob)
        finally:
            if self._running.get(name) is upload:
                del self._running[name]
            if upload.delivery is not None:
                upload.delivery.fail(Unavailable("the node is stopping"))
            upload.delivery = upload.task = None

    async def _read_pieces(self, name: str, upload: _Upload) -> AsyncGenerator[Piece]:
        """Yield the bytes of a resumable upload, across all requests that deliver them."""
        while upload.size < upload.total:
            if not await set_within(upload.has_delivery, SUSPENDED_TIMEOUT_S):
                raise TooSlow(
                    f"the client did not reconnect within {SUSPENDED_TIMEOUT_S:.0f} seconds"
                )
            delivery = upload.delivery
            if delivery is None:
                continue  # The request failed before this task woke up.
            try:
                async with aclosing(
                    read_blob_pieces(delivery.request, self._movers, upload.size)
                ) as pieces:
                    async for piece in pieces:
                        if upload.delivery is not delivery:
                            break  # The client was told an earlier offset, and resends this piece.
                        upload.size += count_body_bytes(piece)
                        yield piece
                        if upload.size == upload.total:
                            return
            # After any failure, another request may still deliver the rest.
            except Exception as error:
                self._suspend(name, upload, delivery, error)
            else:
                self._suspend(
                    name, upload, delivery, ConnectionResetError("the request body ended early")
                )

    def _suspend(self, name: str, upload: _Upload, delivery: _Delivery, reason: Exception) -> None:
        """Mark an interrupted upload as waiting for its client to resume it.

        If too many uploads are waiting, the oldest are abandoned.
        """
        if upload.delivery is not delivery:
            return  # The upload was already suspended or resumed.
        delivery.fail(reason)
        upload.delivery = None
        upload.has_delivery.clear()
        self._running[name] = self._running.pop(name)  # This moves the upload to the end.
        suspended = [key for key, other in self._running.items() if other.delivery is None]
        for oldest in suspended[:-SUSPENDED_MAX]:
            self._abandon(oldest)

    def _abandon(self, name: str) -> None:
        task = self._running.pop(name).task
        assert task is not None
        task.cancel()


def _build_superseded_error() -> Exception:
    return ConnectionResetError("the client resumed on a new connection")
