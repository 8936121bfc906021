"""Resumable uploads: one put whose bytes may arrive in several requests.

When a connection breaks, the put keeps what it has spooled and hashed, and reads the rest from the
next request with the same upload name. A blob is invisible until its last byte has arrived, and an
abandoned put deletes its data, like any put whose source fails.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass, field

from aiohttp import web

from peerdisco.machine import Movers
from peerdisco.node.api.storage.bodies import body_of, size_of, stop_mover
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.errors import BadRequest, Conflict, NotFound, TooSlow, Unavailable
from peerdisco_common.rest.messages import UPLOAD_HEADER, BlobView
from peerdisco_dht.blobs.moving import Piece

SUSPENDED_TIMEOUT_S = 180.0
"""How long an upload waits for its client after its connection broke."""
SUSPENDED_MAX = 4
"""Maximum number of suspended uploads: each occupies a file and an upload slot."""
MOVER_WAIT_S = 2.0
"""How long an interrupted upload waits to learn what its mover has received."""
STORED_MAX = 1000
"""How many results are kept for clients that did not receive the response."""

_NAME = re.compile(r"[A-Za-z0-9_\-]{16,64}")

log = logging.getLogger(__name__)

Put = Callable[[AsyncIterator[Piece]], Awaitable[BlobView]]


@dataclass(frozen=True, slots=True, eq=False)
class _Delivery:
    """One request that delivers bytes of an upload, and the future of its response."""

    request: web.Request
    response: asyncio.Future[BlobView]

    def fail(self, reason: Exception) -> None:
        if not self.response.done():
            self.response.set_exception(reason)


@dataclass(slots=True, eq=False)
class _Upload:
    """A running put: `size` of `total` bytes have arrived. Without a delivery it is suspended."""

    total: int
    size: int = 0
    delivery: _Delivery | None = None
    has_delivery: asyncio.Event = field(default_factory=asyncio.Event)
    task: asyncio.Task[None] | None = None


class Uploads:
    """The resumable uploads at this node."""

    def __init__(self, movers: Movers) -> None:
        self._movers = movers
        self._group: asyncio.TaskGroup | None = None
        self._running: dict[str, _Upload] = {}
        self._stored: BoundedDict[str, BlobView] = BoundedDict(STORED_MAX)

    async def serve(self, _: web.Application) -> AsyncIterator[None]:
        """Run uploads while the application serves; abandon unfinished ones at its end."""
        async with asyncio.TaskGroup() as self._group:
            yield
            for name in list(self._running):
                self._give_up(name)

    async def begin(self, name: str, request: web.Request, put: Put) -> BlobView:
        """Put the body of a request and of those that resume it; raises like `put`."""
        if _NAME.fullmatch(name) is None:
            raise BadRequest(f"invalid {UPLOAD_HEADER}: use 16-64 characters from A-Z a-z 0-9 _ -")
        if request.content_length is None:
            raise BadRequest("a resumable upload needs a Content-Length header")
        if name in self._running or name in self._stored:
            raise Conflict("an upload with this id already exists")
        assert self._group is not None, "requests come while the application serves"
        upload = self._running[name] = _Upload(request.content_length)
        upload.task = self._group.create_task(self._run(name, upload, put))
        return await self._follow(upload, request)

    async def interrupt(self, name: str) -> int:
        """Cut off an upload's old connection, and return the number of bytes received."""
        upload = self._running.get(name)
        delivery = upload.delivery if upload and upload.size < upload.total else None
        if delivery and stop_mover(delivery.request):
            await asyncio.wait([delivery.response], timeout=MOVER_WAIT_S)
        return self._cut_off(name)

    def _cut_off(self, name: str) -> int:
        if name in self._stored:
            return self._stored[name].size
        upload = self._find(name)
        if upload.delivery is not None and upload.size < upload.total:
            older = upload.delivery.request
            if older.transport is not None:
                older.transport.abort()
                older.protocol.force_close()  # or the server would keep reading this body
            older.content.set_exception(_superseded())  # or the put would keep waiting for it
            self._suspend(name, upload, upload.delivery, _superseded())
        return upload.size

    async def resume(self, name: str, offset: int, request: web.Request) -> BlobView:
        """Resume at an offset, which must be the size that `interrupt` returned."""
        if name in self._stored and offset == self._stored[name].size:
            return self._stored[name]
        upload = self._find(name)
        if offset != self._cut_off(name) or request.content_length != upload.total - offset:
            raise Conflict(f"the upload must resume at byte {upload.size} of {upload.total}")
        return await self._follow(upload, request)

    def _find(self, name: str) -> _Upload:
        if name not in self._running:
            raise NotFound("unknown or expired upload on this node: start it again")
        return self._running[name]

    async def _follow(self, upload: _Upload, request: web.Request) -> BlobView:
        """Make a request the upload's source, and wait until the put or the request ends."""
        if upload.delivery is not None:
            upload.delivery.fail(_superseded())
        upload.delivery = _Delivery(request, asyncio.get_running_loop().create_future())
        upload.has_delivery.set()
        return await upload.delivery.response

    async def _run(self, name: str, upload: _Upload, put: Put) -> None:
        """Run the put, and respond to the request that is current when it ends.

        No reference to a failure may be kept: it holds the file that was being written, and an open
        file occupies disk space even after it was removed.
        """
        try:
            async with aclosing(self._pieces(name, upload)) as pieces:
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

    async def _pieces(self, name: str, upload: _Upload) -> AsyncGenerator[Piece, None]:
        """Yield an upload's bytes from its successive requests."""
        while upload.size < upload.total:
            try:
                async with asyncio.timeout(SUSPENDED_TIMEOUT_S):
                    await upload.has_delivery.wait()
            except TimeoutError:
                raise TooSlow(
                    f"the client did not reconnect within {SUSPENDED_TIMEOUT_S:.0f} seconds"
                ) from None
            delivery = upload.delivery
            if delivery is None:
                continue  # that request failed before this task woke up
            try:
                async with aclosing(body_of(delivery.request, self._movers, upload.size)) as pieces:
                    async for piece in pieces:
                        if upload.delivery is not delivery:
                            break  # the client was given a smaller offset, and resends these
                        upload.size += size_of(piece)
                        yield piece
                        if upload.size == upload.total:
                            return
            except Exception as error:  # after any failure, another request may deliver the rest
                self._suspend(name, upload, delivery, error)
            else:
                self._suspend(
                    name, upload, delivery, ConnectionResetError("the request body ended early")
                )

    def _suspend(self, name: str, upload: _Upload, delivery: _Delivery, reason: Exception) -> None:
        """Suspend an upload; if there are too many, abandon the oldest."""
        if upload.delivery is not delivery:
            return  # already suspended or resumed
        delivery.fail(reason)
        upload.delivery = None
        upload.has_delivery.clear()
        self._running[name] = self._running.pop(name)
        waiting = [other for other, each in self._running.items() if each.delivery is None]
        for other in waiting[:-SUSPENDED_MAX]:
            self._give_up(other)

    def _give_up(self, name: str) -> None:
        task = self._running.pop(name).task
        assert task is not None
        task.cancel()


def _superseded() -> Exception:
    return ConnectionResetError("the client resumed on a new connection")
