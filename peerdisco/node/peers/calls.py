"""Sends remote procedure calls to each peer over one shared WebSocket.

This module also executes the calls that a node addresses to itself.

A separate HTTP request would cost about ten times as much as a small call itself. Calls are
therefore sent as frames on a WebSocket that the caller opens. Responses may return in any order,
and are matched to requests by number. Calls with long bodies use separate HTTP requests (see
`service.py`), so that they do not delay other calls.

The connection is kept between calls (`connections.py`). The frames are:

    request   number (8 bytes) | length of method (2) | method | body
    response  number (8 bytes) | outcome (1) | body
"""

import asyncio
import contextlib
import enum
import logging
import struct
from collections.abc import AsyncIterator

from peerdisco.node.peers.connections import Connection, Connections, NotServed
from peerdisco.node.peers.handlers import CallHandler, Handlers
from peerdisco.node.peers.links import Connect

logger = logging.getLogger(__name__)

PENDING_MAX = 4096
"""Maximum number of pending calls to one peer."""

BULKY_BYTES = 4 << 10
SLOW_S = 0.25
"""A call with a bulky body that takes this long has probably held up the calls that followed it."""

_REQUEST = struct.Struct(">QH")
_RESPONSE = struct.Struct(">QB")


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


class _CallConnection(Connection):
    """The caller's end of a connection for calls."""

    def __init__(self) -> None:
        super().__init__()
        self.pending: dict[int, asyncio.Future[bytes]] = {}

    @property
    def is_used(self) -> bool:
        return bool(self.pending)

    def deliver(self, frame: bytes) -> None:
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
        super().fail(error)
        pending, self.pending = self.pending, {}
        for future in pending.values():
            if not future.done():
                future.set_exception(ConnectionResetError(f"connection lost: {error}"))
                future.exception()  # If the caller is gone, asyncio would log it otherwise.


class Calls(Connections[_CallConnection]):
    """Sends this node's remote calls, over one WebSocket for each peer."""

    def __init__(self, connect: Connect) -> None:
        super().__init__(connect, _CallConnection)
        self._number = 0
        self._limits: dict[int, tuple[asyncio.Timeout, float]] = {}
        """The time limit of each pending call, and its length in seconds."""

    async def call(self, peer: str, method: str, body: bytes, timeout: float) -> bytes:
        """Call a peer and return its response. Raises the same errors as `Peers.call`."""
        stream = self.get(peer)
        if len(stream.pending) >= PENDING_MAX:
            raise ConnectionError(f"too many pending calls to {peer} (limit {PENDING_MAX})")
        loop = asyncio.get_running_loop()
        began = loop.time()
        self._number = number = self._number + 1
        try:
            async with asyncio.timeout(timeout) as limit:
                self._limits[number] = limit, timeout
                socket = await stream.wait_until_open()
                response: asyncio.Future[bytes] = loop.create_future()
                stream.pending[number] = response
                await socket.send_bytes(encode_request(number, method, body))
                await response
        except TimeoutError:
            # Nothing at all has arrived since this call began, so the connection may be dead. After
            # a partition, reconnecting is faster than waiting for TCP to recover.
            if stream.opened.done() and stream.received_at < began:
                self.retire(peer, stream)
                stream.task.cancel()
                raise stream.build_timeout_error() from None
            raise
        finally:
            stream.pending.pop(number, None)
            self._limits.pop(number, None)
        if len(body) >= BULKY_BYTES and loop.time() > began + SLOW_S:
            # All connections share this node's link, and waiting for that link is no peer's fault.
            for later, (limit, seconds) in self._limits.items():
                if later > number and not limit.expired():
                    limit.reschedule(loop.time() + seconds)
        return response.result()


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
