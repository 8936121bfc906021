"""Streams the responses to all fetches from a peer over one shared WebSocket.

Calls and Raft have other connections, so they never queue behind this data. Each message is a
sequence of frames, so that the small fetches of tasks that start together share a system call:

    frame   number of the fetch (8 bytes) | kind (1) | length (4) | payload

The server cuts each response into parts, and the responses take turns. It sends at most about
`WINDOW_BYTES` of a response that the reader has not consumed. A slow reader therefore fills no
memory, and delays no other fetch.
"""

import asyncio
import contextlib
import enum
import logging
import struct
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator

import aiohttp
import msgspec

from peerdisco.node.peers.calls import PENDING_MAX
from peerdisco.node.peers.connections import Connection, Connections, NotServed
from peerdisco.node.peers.handlers import Handlers, close_stream
from peerdisco.node.peers.links import Connect
from peerdisco_common.background import Spawn, set_within

logger = logging.getLogger(__name__)

FETCHES_PER_PEER_MAX = 64
"""The maximum number of concurrent fetches from one peer; further fetches wait."""
WINDOW_BYTES = 1 << 20
PART_BYTES = 64 << 10
MESSAGE_BYTES = 256 << 10
"""A message that has reached this size is full: further parts wait for the next message."""
BACKLOG_BYTES = 16 << 20
"""The most that can arrive before a response has its turn, including the sockets' buffers."""
TIMEOUTS_MAX = 4
"""How many times its timeout a fetch may wait behind such a backlog."""

_FRAME = struct.Struct(">QBI")
_SIZE = struct.Struct(">I")


class Kind(enum.IntEnum):
    """The kinds of frames. The reader sends the first three, and the server the others."""

    OPEN = 0
    """The payload is the method, a space, and the request's body."""
    CONSUMED = 1
    """The payload is the number of further bytes that the reader has consumed."""
    CANCEL = 2
    PART = 3
    END = 4
    FAILED = 5
    NOT_SERVED = 6


def split_frames(message: bytes) -> Iterator[tuple[int, int, bytes]]:
    """Yield the number, kind and payload of each frame. Raises ValueError if one is truncated."""
    end = 0
    while end < len(message):
        start = end + _FRAME.size
        if start > len(message):
            raise ValueError("a frame's header is truncated")
        number, kind, length = _FRAME.unpack_from(message, end)
        end = start + length
        if end > len(message):
            raise ValueError("a frame's payload is truncated")
        yield number, kind, message[start:end]


class Outbox:
    """Collects frames, and sends those that have accumulated as one message."""

    def __init__(self) -> None:
        self._frames: list[bytes | memoryview] = []
        self._size = 0
        self._has_frames = asyncio.Event()
        self._waiting: deque[tuple[int, memoryview, asyncio.Event]] = deque()
        """The parts that did not fit in the next message, at most one of each response."""
        self._is_closed = False

    def put(self, number: int, kind: Kind, payload: bytes | memoryview = b"") -> None:
        """Add a frame at once. The number of fetches and their windows limit such frames."""
        if not self._is_closed:
            self._frames += _FRAME.pack(number, kind, len(payload)), payload
            self._size += len(payload)
            self._has_frames.set()

    async def put_part(self, number: int, part: memoryview) -> None:
        """Add a part of a response once there is room. Waiting responses take turns."""
        if self._size < MESSAGE_BYTES:
            self.put(number, Kind.PART, part)
        else:
            was_added = asyncio.Event()
            self._waiting.append((number, part, was_added))
            await was_added.wait()

    def _begin_message(self) -> None:
        self._frames = []
        self._size = 0
        while self._waiting and self._size < MESSAGE_BYTES:
            number, part, was_added = self._waiting.popleft()
            self.put(number, Kind.PART, part)
            was_added.set()

    def close(self) -> None:
        """Discard all further frames, and make `run` return."""
        self._is_closed = True
        self._has_frames.set()
        self._begin_message()

    async def run(self, send: Callable[[bytes], Awaitable[None]]) -> None:
        """Send messages until the outbox is closed, or the connection breaks."""
        with contextlib.suppress(OSError, aiohttp.ClientError):  # The receiving task notices, too.
            while await self._has_frames.wait() and not self._is_closed:
                message = b"".join(self._frames)
                self._has_frames.clear()
                self._begin_message()
                await send(message)
        self.close()


class _Fetch(msgspec.Struct):
    """The parts of a response that have arrived, and that the reader has not consumed yet."""

    parts: list[bytes] = msgspec.field(default_factory=list)
    is_over: bool = False
    error: OSError | None = None
    changed: asyncio.Event = msgspec.field(default_factory=asyncio.Event)

    def end(self, error: OSError | None) -> None:
        if not self.is_over:
            self.is_over = True
            self.error = error
            self.changed.set()


class _FetchConnection(Connection):
    """The reader's end of a connection for fetches."""

    def __init__(self) -> None:
        super().__init__()
        self.outbox = Outbox()
        self.places = asyncio.Semaphore(FETCHES_PER_PEER_MAX)
        self.fetches: dict[int, _Fetch] = {}
        """All fetches on this connection, including those that wait for a place."""
        self._received_bytes = 0

    @property
    def is_used(self) -> bool:
        return bool(self.fetches)

    def start(self, socket: aiohttp.ClientWebSocketResponse, spawn: Spawn) -> None:
        super().start(socket, spawn)
        spawn(self.outbox.run(socket.send_bytes))

    def deliver(self, message: bytes) -> None:
        self._received_bytes += len(message)
        for number, kind, payload in split_frames(message):
            if (fetch := self.fetches.get(number)) is None:
                continue
            if kind == Kind.PART:
                fetch.parts.append(payload)
                fetch.changed.set()
            elif kind == Kind.END:
                fetch.end(None)
            elif kind == Kind.NOT_SERVED:
                fetch.end(NotServed("the peer does not support this request"))
            else:
                fetch.end(ConnectionResetError("the peer failed to complete its response"))

    def fail(self, error: Exception) -> None:
        super().fail(error)
        self.outbox.close()
        for fetch in self.fetches.values():
            fetch.end(ConnectionResetError(f"connection lost: {error}"))

    async def wait_for_news(self, fetch: _Fetch, timeout: float) -> bool:
        """Wait until more of a response arrives. Return False after `timeout` seconds.

        On a slow network, the turns of the other fetches may take longer than that. The wait is
        therefore extended while their parts arrive, until every fetch must have had its turn.
        """
        fetch.changed.clear()
        backlog_end = self._received_bytes + BACKLOG_BYTES
        for _ in range(TIMEOUTS_MAX):
            before = self._received_bytes
            await set_within(fetch.changed, timeout)
            is_backlogged = before + PART_BYTES <= self._received_bytes < backlog_end
            if fetch.changed.is_set() or not is_backlogged:
                break
        return fetch.changed.is_set()


class Fetches(Connections[_FetchConnection]):
    """Sends this node's fetches, over one WebSocket for each peer."""

    def __init__(self, connect: Connect) -> None:
        super().__init__(connect, _FetchConnection)
        self._number = 0

    @contextlib.asynccontextmanager
    async def fetch(
        self, peer: str, method: str, body: bytes, timeout: float
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """Send a request, and yield its response's pieces; see `Peers.fetch`."""
        connection = self.get(peer)
        self._number = number = self._number + 1
        fetch = connection.fetches[number] = _Fetch()
        try:
            await connection.wait_until_open()
            async with connection.places:
                if self.current.get(peer) is not connection:
                    raise ConnectionError("the connection failed before the request was sent")
                connection.outbox.put(number, Kind.OPEN, method.encode() + b" " + body)
                try:
                    yield self._read(peer, connection, number, fetch, timeout)
                finally:
                    if not fetch.is_over:
                        connection.outbox.put(number, Kind.CANCEL)
                        fetch.end(ConnectionResetError("the fetch was cancelled"))
        finally:
            del connection.fetches[number]
            if self.current.get(peer) is not connection and not connection.is_used:
                connection.task.cancel()

    async def _read(
        self, peer: str, connection: _FetchConnection, number: int, fetch: _Fetch, timeout: float
    ) -> AsyncIterator[bytes]:
        consumed = 0
        while fetch.parts or not fetch.is_over:
            if fetch.parts:
                piece = b"".join(fetch.parts)
                fetch.parts = []
                consumed += len(piece)
                if consumed >= WINDOW_BYTES // 2 and not fetch.is_over:
                    connection.outbox.put(number, Kind.CONSUMED, _SIZE.pack(consumed))
                    consumed = 0
                yield piece
                continue
            began = asyncio.get_running_loop().time()
            if not await connection.wait_for_news(fetch, timeout):
                # The connection may be dead. It stays open for the fetches that have more patience.
                if connection.received_at <= began:
                    self.retire(peer, connection)
                    raise connection.build_timeout_error()
                raise TimeoutError("no response in time")
        if fetch.error is not None:
            raise fetch.error


class _Window(msgspec.Struct):
    """How many more bytes of a response the server may send."""

    free_bytes: int = WINDOW_BYTES
    is_cancelled: bool = False
    changed: asyncio.Event = msgspec.field(default_factory=asyncio.Event)

    def cancel(self) -> None:
        self.is_cancelled = True
        self.changed.set()

    async def take(self, size: int) -> bool:
        """Wait until `size` bytes may be sent. Return False if the reader has left."""
        while self.free_bytes <= 0 and not self.is_cancelled:
            self.changed.clear()
            await self.changed.wait()
        self.free_bytes -= size
        return not self.is_cancelled


class FetchServer:
    """The server's end of a connection for fetches.

    A handler whose reader has left is not cancelled, because it may be writing to disk. It is
    closed when it yields its next piece.
    """

    def __init__(self, peer: str, handlers: Handlers, tasks: asyncio.TaskGroup) -> None:
        self._peer = peer
        self._handlers = handlers
        self._tasks = tasks
        self._windows: dict[int, _Window] = {}
        self.outbox = Outbox()

    def receive(self, message: bytes) -> None:
        """Process a message from the reader. Raises ValueError if it is malformed."""
        for number, kind, payload in split_frames(message):
            window = self._windows.get(number)
            if kind == Kind.OPEN:
                if window is not None or len(self._windows) >= PENDING_MAX:
                    raise ValueError("a repeated fetch, or too many pending fetches")
                method, _, body = payload.partition(b" ")
                name = method.decode()
                self._windows[number] = _Window()
                self._tasks.create_task(self._respond(number, name, body))
            elif window is not None and kind == Kind.CONSUMED:
                window.free_bytes += int.from_bytes(payload, "big")
                window.changed.set()
            elif window is not None:
                window.cancel()

    def close(self) -> None:
        """Abandon all responses, because the connection has ended."""
        self.outbox.close()
        for window in self._windows.values():
            window.cancel()

    async def _respond(self, number: int, method: str, body: bytes) -> None:
        try:
            self.outbox.put(number, await self._send_parts(number, method, body))
        except Exception as error:
            logger.info("fetch_aborted method=%s error=%r", method, error)
            self.outbox.put(number, Kind.FAILED)
        finally:
            del self._windows[number]

    async def _send_parts(self, number: int, method: str, body: bytes) -> Kind:
        """Run a fetch's handler and send its pieces. Return the kind of the last frame."""
        handler = self._handlers.fetches.get(method)
        if handler is None:
            return Kind.NOT_SERVED
        pieces = handler(self._peer, body)
        try:
            async for piece in pieces:
                for start in range(0, len(piece), PART_BYTES):
                    part = memoryview(piece)[start : start + PART_BYTES]
                    if not await self._windows[number].take(len(part)):
                        return Kind.FAILED
                    await self.outbox.put_part(number, part)
        finally:
            await close_stream(pieces)
        return Kind.END
