"""Sends remote procedure calls to each peer over one shared WebSocket.

This module also executes the calls that a node addresses to itself.

A separate HTTP request would cost about ten times as much as a small call itself. Calls are
therefore sent as frames on a WebSocket that the caller opens. Responses may return in any order,
and are matched to requests by number. Calls with long bodies use separate HTTP requests (see
`service.py`), so that they do not delay other calls.

The stream is opened by the first call and closed when it is idle. The frames are:

    request   number (8 bytes) | length of method (2) | method | body
    response  number (8 bytes) | outcome (1) | body
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import logging
import struct
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager

import aiohttp

from peerdisco.node.peers.handlers import CallHandler, Handlers

logger = logging.getLogger(__name__)

PENDING_MAX = 4096
"""Maximum number of pending calls to one peer."""
IDLE_S = 60.0
"""A stream without calls for that long is closed."""

Connect = Callable[[str], AbstractAsyncContextManager[aiohttp.ClientWebSocketResponse]]

_REQUEST = struct.Struct(">QH")
_RESPONSE = struct.Struct(">QB")


class NotServed(ConnectionError):
    """Raised when a peer does not know the called method, because it runs an earlier release."""


class CallOutcome(enum.IntEnum):
    """The status code with which a node responds to a remote procedure call."""

    DONE = 0
    NOT_SERVED = 1
    """The peer has no such method; nothing was done."""
    FAILED = 2
    """The handler failed; how far it got is unknown."""


def encode_request(number: int, method: str, body: bytes) -> bytes:
    """Encode a remote procedure call as a WebSocket message. `number` identifies the call."""
    name = method.encode()
    return _REQUEST.pack(number, len(name)) + name + body


def decode_request(frame: bytes) -> tuple[int, str, bytes]:
    """Return a request's number, method and body. Raises ValueError for a malformed frame."""
    try:
        number, length = _REQUEST.unpack_from(frame)
    except struct.error as error:
        raise ValueError(str(error)) from None
    end = _REQUEST.size + length
    return number, frame[_REQUEST.size : end].decode(), frame[end:]


def encode_response(number: int, outcome: CallOutcome, body: bytes) -> bytes:
    """Encode the response to the remote procedure call `number` as a WebSocket message."""
    return _RESPONSE.pack(number, outcome) + body


class _Stream:
    """The connection to one peer, which may still be opening, and its pending calls."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self.opened: asyncio.Future[aiohttp.ClientWebSocketResponse] = loop.create_future()
        self.pending: dict[int, asyncio.Future[bytes]] = {}
        self.received_at = loop.time()
        self.task: asyncio.Task[None] | None = None

    def deliver(self, frame: bytes) -> None:
        """Deliver a response to its caller, if the caller is still waiting."""
        self.received_at = self._loop.time()
        if len(frame) < _RESPONSE.size:
            return
        number, outcome = _RESPONSE.unpack_from(frame)
        future = self.pending.pop(number, None)
        if future is None or future.done():
            return
        if outcome == CallOutcome.DONE:
            future.set_result(frame[_RESPONSE.size :])
        elif outcome == CallOutcome.NOT_SERVED:
            future.set_exception(NotServed("the peer does not support this call"))
        else:
            future.set_exception(ConnectionResetError("the peer failed to handle the call"))

    def fail(self, error: Exception) -> None:
        """Fail all pending calls because the connection was lost. The peer may have run them."""
        if not self.opened.done():
            self.opened.set_exception(error)
            # Mark the exception as retrieved. If the caller is gone, asyncio would log it.
            self.opened.exception()
        pending, self.pending = self.pending, {}
        for future in pending.values():
            if not future.done():
                future.set_exception(ConnectionResetError(f"connection lost: {error}"))
                future.exception()  # mark it as retrieved, as above


class Calls:
    """Sends this node's remote calls, over one WebSocket stream for each peer."""

    def __init__(self, connect: Connect) -> None:
        self._connect = connect
        self._streams: dict[str, _Stream] = {}
        self._tasks: asyncio.TaskGroup | None = None
        self._number = 0

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Allow calls to peers within the `with` block, and then close all connections."""
        async with asyncio.TaskGroup() as self._tasks:
            try:
                yield
            finally:
                self._tasks = None
                streams = list(self._streams.values())
                for stream in streams:
                    assert stream.task is not None
                    stream.task.cancel()

    async def call(self, peer: str, method: str, body: bytes, timeout: float) -> bytes:
        """Call a peer and return its response. Raises the same errors as `Peers.call`."""
        stream = self._streams.get(peer) or self._open(peer)
        if len(stream.pending) >= PENDING_MAX:
            raise ConnectionError(f"too many pending calls to {peer} (limit {PENDING_MAX})")
        loop = asyncio.get_running_loop()
        began = loop.time()
        self._number = number = self._number + 1
        try:
            async with asyncio.timeout(timeout):
                if not stream.opened.done():
                    # On Python 3.14, `asyncio.shield` would log a failure after a cancelled wait.
                    await asyncio.wait([stream.opened])
                socket = stream.opened.result()
                response: asyncio.Future[bytes] = loop.create_future()
                stream.pending[number] = response
                await socket.send_bytes(encode_request(number, method, body))
                return await response
        except TimeoutError:
            # Nothing at all has arrived since this call began, so the connection may be dead. After
            # a partition, reconnecting is faster than waiting for TCP to recover.
            if stream.opened.done() and stream.received_at < began:
                self._give_up(peer, stream)
            raise
        finally:
            stream.pending.pop(number, None)

    def _open(self, peer: str) -> _Stream:
        if self._tasks is None:
            raise ConnectionError("this node is stopping")
        stream = self._streams[peer] = _Stream(asyncio.get_running_loop())
        stream.task = self._tasks.create_task(self._keep(peer, stream))
        # A task that is cancelled before its first step runs no `finally`.
        stream.task.add_done_callback(lambda _: self._forget(peer, stream))
        return stream

    def _give_up(self, peer: str, stream: _Stream) -> None:
        """Abandon the connection to a peer, so that the next call opens a new one."""
        if self._streams.get(peer) is stream:
            del self._streams[peer]
        if stream.task is not None:
            stream.task.cancel()

    def _forget(self, peer: str, stream: _Stream) -> None:
        if self._streams.get(peer) is stream:
            del self._streams[peer]
        stream.fail(ConnectionError("this node closed the connection"))

    async def _keep(self, peer: str, stream: _Stream) -> None:
        """Open a stream to a peer, and pass responses to their callers until the stream ends."""
        try:
            async with self._connect(peer) as socket:
                if not stream.opened.done():
                    stream.opened.set_result(socket)
                while await self._receive(stream, socket):
                    pass
                # From here on a new call opens a new stream.
                self._forget(peer, stream)
        except OSError as error:
            logger.debug("connection_lost peer=%s error=%r", peer, error)
            stream.fail(error)

    async def _receive(self, stream: _Stream, socket: aiohttp.ClientWebSocketResponse) -> bool:
        """Receive one response from a peer, and deliver it to its caller.

        Returns False if the connection has ended or is idle.
        """
        try:
            message = await socket.receive(IDLE_S)
        except TimeoutError:
            return bool(stream.pending)
        if message.type is aiohttp.WSMsgType.BINARY:
            stream.deliver(message.data)
            return True
        return False


class OwnCalls:
    """Executes the remote procedure calls that this node addresses to itself, without a network.

    As on another node, a handler runs to completion even if its caller times out or is cancelled.
    Otherwise it could release its locks while its write to disk was still in progress.
    """

    def __init__(self, me: str, handlers: Handlers, failures: tuple[type[Exception], ...]) -> None:
        self._me = me
        self._handlers = handlers
        self._failures = failures
        self._tasks: asyncio.TaskGroup | None = None
        self._running: dict[asyncio.Task[bytes | Exception], None] = {}

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Allow this node to call itself during the `with` block.

        Calls that are still running at the end of the block are cancelled.
        """
        async with asyncio.TaskGroup() as self._tasks:
            try:
                yield
            finally:
                self._tasks = None
                for task in list(self._running):
                    task.cancel()

    async def call(self, method: str, body: bytes, timeout: float) -> bytes:
        """Run a local handler and return its response. Raises the same errors as `Peers.call`."""
        handler = self._handlers.calls.get(method)
        if handler is None:
            raise ConnectionError(f"this node does not support {method}")
        if self._tasks is None:
            raise ConnectionError("this node is stopping")
        if len(self._running) >= PENDING_MAX:
            raise ConnectionError(
                f"too many pending calls of this node to itself (limit {PENDING_MAX})"
            )
        task = self._tasks.create_task(self._handle(method, handler, body))
        self._running[task] = None
        task.add_done_callback(lambda done: self._running.pop(done))
        await asyncio.wait([task], timeout=timeout)
        if not task.done():
            raise TimeoutError(f"{method}: no response within {timeout} s")
        if task.cancelled():
            raise ConnectionResetError(f"{method}: this node stopped")
        response = task.result()
        if not isinstance(response, Exception):
            return response
        if isinstance(response, OSError) or not isinstance(response, self._failures):
            raise response
        # Report an expected failure in the same way as a remote peer's failure.
        raise ConnectionResetError(f"{method}: {response}") from response

    async def _handle(self, method: str, handler: CallHandler, body: bytes) -> bytes | Exception:
        """Run a handler, and return its response or its exception.

        Raising the exception would cancel the whole task group. It is logged here because the
        caller may no longer be waiting.
        """
        try:
            return await handler(self._me, body)
        except self._failures as error:
            logger.debug("own_call_failed method=%s error=%r", method, error)
            return error
        except Exception as error:
            logger.exception("own_handler_crashed method=%s", method)
            return error
