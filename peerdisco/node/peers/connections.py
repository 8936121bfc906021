"""Keeps one lasting WebSocket to each peer, which concurrent requests share.

A TLS handshake costs far more than a small request, so a pause does not close a connection. Pings
keep an unused connection known to firewalls, and close it if the peer has vanished.
"""

import abc
import asyncio
import contextlib
import logging
import math
from collections.abc import AsyncIterator, Callable

import aiohttp

from peerdisco.node.peers.links import Connect
from peerdisco_common.background import Spawn, background, try_set_result

logger = logging.getLogger(__name__)

KEPT_MAX = 64
"""With connections to more peers than this, those that are unused for `IDLE_S` are closed."""
IDLE_S = 50.0
PING_S = 60.0
"""A silent connection is pinged after this time. Each reply restarts the wait for `IDLE_S`, which
must therefore be shorter."""


class NotServed(ConnectionError):
    """Raised when a peer does not know the called method."""


class WentSilent(TimeoutError, ConnectionError):
    """Raised when a request times out on a connection that has worked, and is now silent.

    A firewall may have forgotten the connection, so a new attempt on a new connection can succeed.
    """


class Connection(abc.ABC):
    """The connection to one peer, which may still be opening, and its pending requests."""

    task: asyncio.Future[None]

    def __init__(self) -> None:
        loop = asyncio.get_running_loop()
        self.opened: asyncio.Future[aiohttp.ClientWebSocketResponse] = loop.create_future()
        self.received_at = loop.time()
        self.has_received = False
        self.waits_since = math.inf
        """When the first request began after which nothing has arrived."""

    @property
    @abc.abstractmethod
    def is_used(self) -> bool:
        """True if requests are pending."""

    @abc.abstractmethod
    def deliver(self, message: bytes) -> None:
        """Pass a message from the peer to the requests that are waiting for it."""

    def start(self, socket: aiohttp.ClientWebSocketResponse, _spawn: Spawn) -> None:
        """Begin to use the opened socket. Spawned tasks end with the connection."""
        try_set_result(self.opened, socket)

    def fail(self, error: Exception) -> None:
        """Fail all pending requests because the connection was lost. The peer may have run them."""
        if not self.opened.done():
            self.opened.set_exception(error)
            # Mark the exception as retrieved. If the caller is gone, asyncio would log it.
            self.opened.exception()

    def build_timeout_error(self) -> TimeoutError:
        """Return the error of a request during which nothing has arrived on this connection."""
        kind = WentSilent if self.has_received else TimeoutError
        return kind("no response in time")

    async def wait_until_open(self) -> aiohttp.ClientWebSocketResponse:
        """Return the socket. Raises OSError if it could not be opened."""
        if not self.opened.done():
            # On Python 3.14, `asyncio.shield` would log a failure after a cancelled wait.
            await asyncio.wait([self.opened])
        return self.opened.result()


class Connections[C: Connection]:
    """This node's connections of one kind. The first request to a peer opens the connection.

    Attributes:
        current: The connection that new requests to each peer use.
    """

    def __init__(self, connect: Connect, create: Callable[[], C]) -> None:
        self._connect = connect
        self._create = create
        self._spawn: Spawn | None = None
        self.current: dict[str, C] = {}

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Allow requests to peers within the `with` block, and then close all connections."""
        async with background() as self._spawn:
            try:
                yield
            finally:
                self._spawn = None

    def get(self, peer: str) -> C:
        """Return the connection to a peer, and start to open one if there is none."""
        if connection := self.current.get(peer):
            connection.waits_since = min(connection.waits_since, asyncio.get_running_loop().time())
            return connection
        if self._spawn is None:
            raise ConnectionError("this node is stopping")
        connection = self.current[peer] = self._create()
        connection.task = self._spawn(self._keep(peer, connection))
        # A task that is cancelled before its first step runs no `finally`.
        connection.task.add_done_callback(lambda _: self._forget(peer, connection))
        return connection

    def retire(self, peer: str, connection: C) -> None:
        """Stop using a connection for new requests, so that the next request opens another."""
        if self.current.get(peer) is connection:
            del self.current[peer]

    def close_silent(self, silent_s: float) -> bool:
        """Close the connections that have worked, but have ignored a request for `silent_s`.

        Returns True if there were any.
        """
        limit = asyncio.get_running_loop().time() - silent_s
        silent = {
            peer: connection
            for peer, connection in self.current.items()
            if connection.has_received and connection.waits_since <= limit
        }
        for peer, connection in silent.items():
            self.retire(peer, connection)
            connection.task.cancel()
        return bool(silent)

    def _forget(self, peer: str, connection: C, error: OSError | None = None) -> None:
        self.retire(peer, connection)
        connection.fail(error or ConnectionError("the connection was closed"))

    async def _keep(self, peer: str, connection: C) -> None:
        """Open a connection to a peer, and deliver the peer's messages until it ends."""
        try:
            async with self._connect(peer) as socket, background() as spawn:
                connection.start(socket, spawn)
                while await self._receive(connection, socket):
                    pass
                self._forget(peer, connection)  # Closing the socket may take a while.
        except OSError as error:
            logger.debug("connection_lost peer=%s error=%r", peer, error)
            self._forget(peer, connection, error)

    async def _receive(self, connection: C, socket: aiohttp.ClientWebSocketResponse) -> bool:
        """Receive and deliver one message. Return False if the connection is to be closed."""
        try:
            message = await socket.receive(IDLE_S)
            if message.type is not aiohttp.WSMsgType.BINARY:
                return False
            connection.received_at = asyncio.get_running_loop().time()
            connection.has_received = True
            connection.waits_since = math.inf
            connection.deliver(message.data)
        except TimeoutError:
            return connection.is_used or len(self.current) <= KEPT_MAX
        except (OSError, ValueError) as error:  # a pong could not be sent, or a malformed message
            logger.debug("connection_lost error=%r", error)
            return False
        return True
