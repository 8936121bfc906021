"""Limits unauthenticated connections: if there are too many, the oldest are closed.

A connection occupies a file descriptor as soon as it is accepted, long before TLS and HTTP
authenticate it. It therefore counts towards the limit from then until one of its requests is
authorized.
"""

import asyncio
import logging
import socket
import ssl
import traceback
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from typing import cast

from aiohttp import web

from peerdisco_common.addresses import is_loopback

UNAUTHENTICATED_MAX = 200
"""The limit on unauthenticated connections per port; a process may have only 1,024 descriptors."""
UNAUTHENTICATED_PER_ADDRESS_MAX = 50
"""The limit on unauthenticated connections per client address; loopback is exempt."""
HANDSHAKE_TIMEOUT_S = 30.0
LOG_INTERVAL_S = 60.0
"""The minimum time between two log lines about closed connections."""
BACKLOG = 128

log = logging.getLogger(__name__)


class UnauthenticatedConnections:
    """Tracks the unauthenticated connections of one port, and closes the oldest beyond a limit."""

    def __init__(self) -> None:
        self._waiting: dict[object, asyncio.Transport] = {}
        self._dropped = 0
        self._logged_at = float("-inf")
        self._handshakes: asyncio.TaskGroup | None = None

    async def serve(self, _: web.Application) -> AsyncIterator[None]:
        """Accept connections while the web application runs, and close any that remain after it."""
        async with asyncio.TaskGroup() as self._handshakes:
            yield
            for transport in self._waiting.values():
                transport.abort()
            self._waiting.clear()

    def start_handshake(self, handshake: Coroutine[object, object, None]) -> None:
        """Run a connection's TLS handshake in the background."""
        assert self._handshakes is not None, "the application is not serving"
        self._handshakes.create_task(handshake)

    def add(self, transport: asyncio.Transport) -> None:
        """Track a new connection. If that exceeds a limit, close the oldest unauthenticated one."""
        host = _get_client_host(transport)
        self._waiting[_get_endpoints(transport)] = transport
        if not is_loopback(host):
            self._enforce_limit(UNAUTHENTICATED_PER_ADDRESS_MAX, host)
        self._enforce_limit(UNAUTHENTICATED_MAX, None)

    def mark_authorized(self, request: web.Request) -> None:
        """Stop counting a request's connection towards the limits, because it was authorized."""
        if self._waiting and request.transport is not None:
            self._waiting.pop(_get_endpoints(request.transport), None)

    def _enforce_limit(self, maximum: int, host: str | None) -> None:
        """Close the oldest unauthenticated connections, until at most `maximum` remain.

        Only the connections from `host` are considered, or all connections if `host` is None.
        """
        if len(self._waiting) <= maximum:
            return
        for endpoints in [
            endpoints for endpoints, transport in self._waiting.items() if transport.is_closing()
        ]:
            del self._waiting[endpoints]
        matching = [
            endpoints
            for endpoints, transport in self._waiting.items()
            if host in (None, _get_client_host(transport))
        ]
        for endpoints in matching[: max(0, len(matching) - maximum)]:
            self._waiting.pop(endpoints).abort()
            self._dropped += 1
            self._log_closed(host)

    def _log_closed(self, host: str | None) -> None:
        now = asyncio.get_running_loop().time()
        if now - self._logged_at >= LOG_INTERVAL_S:
            source = "all addresses" if host is None else host
            log.warning(f"idle_connections_closed count={self._dropped} from={source}")
            self._logged_at = now
            self._dropped = 0


UNAUTHENTICATED = web.AppKey("unauthenticated", UnauthenticatedConnections)


class RelayedConnections:
    """Serves unencrypted connections that another process relays after terminating TLS."""

    def __init__(self) -> None:
        self.runner: web.AppRunner | None = None
        """The application's runner, which is set when the application starts to serve."""

    async def serve(self, plain: socket.socket, client: asyncio.BaseTransport) -> None:
        """Serve HTTP on a plain socket through which a client's TLS connection is relayed.

        Its requests appear to have the addresses and the URL scheme of the original connection,
        `client`.
        """
        assert self.runner is not None
        extra_info = {
            name: client.get_extra_info(name) for name in ("peername", "sockname", "sslcontext")
        }
        acceptor = _Acceptor(self.runner, self.runner.app[UNAUTHENTICATED], None, extra_info)
        await asyncio.get_running_loop().connect_accepted_socket(lambda: acceptor, plain)


RELAYED = web.AppKey("relayed", RelayedConnections)


def _get_endpoints(transport: asyncio.BaseTransport) -> object:
    """Return a connection's two addresses, which identify it before and after the TLS handshake."""
    return transport.get_extra_info("peername"), transport.get_extra_info("sockname")


def _get_client_host(transport: asyncio.BaseTransport) -> str:
    peer = transport.get_extra_info("peername")
    return str(peer[0]) if peer else ""


@asynccontextmanager
async def listening(
    runner: web.AppRunner,
    unauthenticated: UnauthenticatedConnections,
    host: str | None,
    port: int,
    context: ssl.SSLContext | None,
) -> AsyncIterator[tuple[str, int]]:
    """Accept connections on a port for a runner, and yield the bound host and port.

    The runner is set up first. At the end, it is cleaned up, and open connections are aborted.
    """

    def acceptor() -> _Acceptor:
        return _Acceptor(runner, unauthenticated, context)

    # asyncio binds "::" to IPv6 only, but None to both IPv4 and IPv6.
    bind_host = None if host == "::" else host
    await runner.setup()
    server = None
    try:
        server = await asyncio.get_running_loop().create_server(
            acceptor, bind_host, port, backlog=BACKLOG
        )
        try:
            bound = server.sockets[0].getsockname()
            yield bound[0], bound[1]
        finally:
            await _close(server)
    finally:
        await runner.cleanup()
        # A TLS connection waits for its client to confirm the close, which a silent one never does.
        if server is not None:
            server.abort_clients()


async def _close(server: asyncio.Server) -> None:
    """Stop accepting connections, and then close the server.

    Calling `close` alone would leak a connection that has just been accepted.
    """
    try:
        loop = server.get_loop()
        if isinstance(loop, asyncio.SelectorEventLoop):
            for listener in server.sockets:
                loop.remove_reader(listener.fileno())
            await asyncio.sleep(0)
    finally:
        server.close()


class _Acceptor(asyncio.Protocol):
    """Holds a new connection during its TLS handshake, if any, and then passes it to aiohttp."""

    def __init__(
        self,
        runner: web.AppRunner,
        unauthenticated: UnauthenticatedConnections,
        context: ssl.SSLContext | None,
        extra_info: dict[str, object] | None = None,
    ) -> None:
        self._extra_info = extra_info
        self._runner = runner
        self._unauthenticated = unauthenticated
        self._context = context
        self._early_data = bytearray()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        plain = cast("asyncio.Transport", transport)
        if self._extra_info:  # asyncio has no public way to set this on its own transports
            plain._extra.update(self._extra_info)  # type: ignore[attr-defined]  # noqa: SLF001
        self._unauthenticated.add(plain)
        if self._context is None:
            self._hand_over(plain)
        else:
            plain.pause_reading()  # the next bytes belong to the TLS handshake
            self._unauthenticated.start_handshake(self._run_handshake(plain, self._context))

    def data_received(self, data: bytes) -> None:
        """Buffer data that arrived together with the end of the handshake."""
        self._early_data += data

    async def _run_handshake(self, plain: asyncio.Transport, context: ssl.SSLContext) -> None:
        try:
            secure = await asyncio.get_running_loop().start_tls(
                plain, self, context, server_side=True, ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S
            )
        except Exception as error:  # a client may send anything instead of TLS
            log.debug(f"handshake_failed peer={_get_client_host(plain)} error={error!r}")
            plain.abort()
            # The frames and the error form a cycle, which would hold 256 KiB until the next garbage
            # collection.
            traceback.clear_frames(error.__traceback__)
            return
        if secure is not None and not secure.is_closing():
            self._hand_over(secure)

    def _hand_over(self, transport: asyncio.Transport) -> None:
        server = self._runner.server
        if server is None:  # the listener has just stopped
            transport.abort()
            return
        handler = server()
        transport.set_protocol(handler)
        handler.connection_made(transport)
        if self._early_data:
            handler.data_received(bytes(self._early_data))
