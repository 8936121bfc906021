"""One UDP socket, on aioudp (`open_aioudp_port`) or on asyncio alone (`open_asyncio_port`).

Both behave the same. Neither authenticates (see `seal.py`) or retries: if a buffer is full, packets
are dropped and counted.

Most of this file works around limits of aioudp 2.0. The tests use these numbers:

1. `remote_address` is None on the server. The sender is in the keywords of `send_func`.
2. Each source address gets a task and a queue forever. Here it keeps them only after an authentic
   datagram, and sessions are capped and closed when idle.
3. Datagrams that arrive while a handler returns are lost. A callback that runs just before aioudp
   drops the queue takes them out.
4. A bounded queue raises QueueFull into the loop and breaks closing. So aioudp's stays unbounded,
   and is trimmed here; that is enough, because the handler never awaits anything else.
5. Exceptions of handlers are lost. Here they are counted and go to the loop's exception handler.
6. `error_received` raises, from `send` or into the loop. Sends are guarded, and a small protocol in
   front of aioudp's catches the rest.
7. It cannot send to a peer that has not sent anything. The transport's `sendto` can.
8. It hides its socket and the port that it got for port 0. The port is chosen first, and the
   transport found by sending a greeting to the port itself.
9. Leaving `serve()` does not wait for handlers. `aclose` does.
"""

from __future__ import annotations

import asyncio
import errno
import functools
import logging
import socket
from collections import OrderedDict
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Any, Final, Protocol

from peerdisco_gossip.limits import PACKET_BYTES_MAX

if TYPE_CHECKING:
    import aioudp

_log = logging.getLogger(__name__)

Address = tuple[str, int]
OnDatagram = Callable[[Address, bytes], bool]
"""Takes a datagram and returns whether it is authentic. It must not block."""

SESSIONS_MAX: Final = 4096
SESSION_IDLE_S: Final = 60.0
SESSION_QUEUE_MAX: Final = 256
SEND_BUFFER_BYTES_MAX: Final = 256 * 1024
RECEIVE_BUFFER_BYTES: Final = 2 * 1024 * 1024
GREETING_TRIES: Final = 20
GREETING_INTERVAL_S: Final = 0.1
PORT_TRIES: Final = 20

_ADDRESSES_CACHED_MAX: Final = 16_384
_GREETING: Final = b"peerdisco: is this my own port?"
_MAPPED: Final = "::ffff:"
_ANY_HOSTS: Final = {"": "0.0.0.0", "*": "0.0.0.0"}  # noqa: S104 - the caller asks for all
_LOOPBACK_OF: Final = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - only compared


class Port(Protocol):
    """A bound UDP socket."""

    @property
    def local_address(self) -> Address:
        """The address to which it is bound; the port is never 0."""

    @property
    def stats(self) -> dict[str, int]:
        """Counters, by name."""

    def send(self, address: Address, data: bytes) -> bool:
        """Send one datagram; False if it was dropped. Network errors do not raise."""

    async def aclose(self) -> None:
        """Close the socket and end its tasks. Idempotent."""


class OpenPort(Protocol):
    """Opens a port: `open_aioudp_port` or `open_asyncio_port`."""

    async def __call__(self, host: str, port: int, on_datagram: OnDatagram) -> Port:
        """Bind to the host and port (0: any); raises OSError."""


async def open_asyncio_port(host: str, port: int, on_datagram: OnDatagram) -> Port:
    """Open a UDP port with asyncio alone. Raises OSError if it cannot be bound."""
    opened = _AsyncioPort(on_datagram)
    transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(
        lambda: opened, local_addr=(_ANY_HOSTS.get(host, host), port)
    )
    opened.sender.attach(transport)
    return opened


async def open_aioudp_port(host: str, port: int, on_datagram: OnDatagram) -> Port:
    """Open a UDP port with aioudp. Raises OSError if it cannot be bound or does not receive."""
    host = _ANY_HOSTS.get(host, host)
    tries = 1 if port else PORT_TRIES
    while True:
        tries -= 1
        opened = _AioudpPort(on_datagram)
        try:
            await opened.open(host, port or await _free_port(host))
        except BaseException as error:
            await opened.aclose()
            # Another process may have taken the port that was free a moment ago.
            is_taken = isinstance(error, OSError) and error.errno == errno.EADDRINUSE
            if not tries or not is_taken:
                raise
        else:
            return opened


class _Sender:
    """The socket's transport and counters, as both implementations of `Port` use them."""

    def __init__(self) -> None:
        self.transport: asyncio.DatagramTransport | None = None
        self.stats = {"sent": 0, "received": 0, "refused": 0, "send_drops": 0, "socket_errors": 0}
        self._is_ipv6 = False
        self._buffered: Callable[[], int] = int
        self.local_address: Address = ("", 0)

    def attach(self, transport: asyncio.DatagramTransport) -> None:
        self.transport = transport
        host, port = transport.get_extra_info("sockname")[:2]
        self.local_address = (host, port)
        self._is_ipv6 = ":" in host
        # Not every loop's transport has `get_write_buffer_size`.
        self._buffered = getattr(transport, "get_write_buffer_size", int)
        bound = transport.get_extra_info("socket")
        try:
            # A burst of a whole cluster must fit while the loop is busy elsewhere.
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
            given = bound.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)
        except (OSError, AttributeError):
            self.stats["socket_errors"] += 1  # the system's default has to suffice
        else:
            if 0 < given < RECEIVE_BUFFER_BYTES:  # Linux caps the size at net.core.rmem_max
                wanted = RECEIVE_BUFFER_BYTES
                _log.info("receive_buffer_short bytes=%d wanted_bytes=%d", given, wanted)

    def send(self, address: Address, data: bytes) -> bool:
        target = _literal(address, is_ipv6=self._is_ipv6)
        transport = self.transport
        if (
            transport is None
            or transport.is_closing()
            or target is None
            or not 0 < len(data) <= PACKET_BYTES_MAX
            or self._buffered() > SEND_BUFFER_BYTES_MAX
        ):
            self.stats["send_drops"] += 1
            return False
        try:
            transport.sendto(data, target)
        except OSError:
            self.stats["socket_errors"] += 1
            return False
        self.stats["sent"] += 1
        return True

    def deliver(self, on_datagram: OnDatagram, address: Address, data: bytes) -> bool:
        """Pass a datagram to the handler, and report its exceptions (aioudp limit 5)."""
        self.stats["received"] += 1
        try:
            genuine = on_datagram(address, data)
        except Exception as error:  # the next datagram must be received in any case
            self.stats["handler_errors"] = self.stats.get("handler_errors", 0) + 1
            asyncio.get_running_loop().call_exception_handler(
                {"message": "a datagram's handler failed", "exception": error}
            )
            return False
        if not genuine:
            self.stats["refused"] += 1
        return genuine


class _AsyncioPort(asyncio.DatagramProtocol):
    """A `Port` on asyncio alone."""

    def __init__(self, on_datagram: OnDatagram) -> None:
        self.sender = _Sender()
        self._on_datagram = on_datagram
        self._lost = asyncio.get_running_loop().create_future()

    @property
    def local_address(self) -> Address:
        return self.sender.local_address

    @property
    def stats(self) -> dict[str, int]:
        return self.sender.stats

    def send(self, address: Address, data: bytes) -> bool:
        return self.sender.send(address, data)

    async def aclose(self) -> None:
        if self.sender.transport is not None:
            self.sender.transport.close()
            await asyncio.shield(self._lost)

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        self.sender.deliver(self._on_datagram, _plain(addr), data)

    def error_received(self, _exc: Exception) -> None:
        self.stats["socket_errors"] += 1

    def connection_lost(self, _exc: Exception | None) -> None:
        if not self._lost.done():
            self._lost.set_result(None)


class _AioudpPort:
    """The port on aioudp, with one handler task per authenticated source."""

    def __init__(self, on_datagram: OnDatagram) -> None:
        self._sender = _Sender()
        self._on_datagram = on_datagram
        self._served = AsyncExitStack()
        self._greeted = asyncio.Event()
        self._guard: _Guard | None = None
        self._handlers = 0
        self._quiet = asyncio.Event()
        self._quiet.set()
        # By source: its queue, and when it sent last. The least recently active is first.
        self._sessions: OrderedDict[Address, tuple[asyncio.Queue[bytes | None], float]] = (
            OrderedDict()
        )
        self.stats.update(sessions_evicted=0, sessions_reaped=0, queue_drops=0)

    @property
    def local_address(self) -> Address:
        return self._sender.local_address

    @property
    def stats(self) -> dict[str, int]:
        return self._sender.stats

    def send(self, address: Address, data: bytes) -> bool:
        return self._sender.send(address, data)

    async def open(self, host: str, port: int) -> None:
        """Bind the socket, and find its transport by greeting it (aioudp limits 7 and 8)."""
        import aioudp  # imported late: a distribution may omit aioudp and use asyncio's port

        await self._served.enter_async_context(aioudp.serve(host, port, self._handle))
        async with aioudp.connect(_LOOPBACK_OF.get(host, host), port) as greeter:
            for _ in range(GREETING_TRIES):
                await greeter.send(_GREETING)
                try:
                    async with asyncio.timeout(GREETING_INTERVAL_S):
                        await self._greeted.wait()
                except TimeoutError:
                    continue
                return
        raise OSError(
            f"the UDP port {host}:{port} does not receive packets that it sends to itself"
        )

    async def aclose(self) -> None:
        await self._served.aclose()
        if self._guard is not None:
            await asyncio.shield(self._guard.lost)
        await self._quiet.wait()
        # aioudp removes a session in a callback after its handler: let those run (limit 9).
        await asyncio.sleep(0)

    async def _handle(self, connection: aioudp.Connection) -> None:
        """Handle the datagrams of one source address, as aioudp's connection handler."""
        # These fields are typed as callables; only this function looks into them.
        send: Any = connection.send_func
        receive: Any = connection.recv_func
        queue: asyncio.Queue[bytes | None] = receive.__self__
        address = _plain(send.keywords["addr"])
        if self._sender.transport is None:
            self._capture(send.func.__self__)
        self._handlers += 1
        self._quiet.clear()
        try:
            await self._serve(address, queue)
        finally:
            self._handlers -= 1
            if not self._handlers:
                self._quiet.set()
            if not connection.is_closing():
                # Deliver late datagrams just before aioudp drops the queue (limit 3).
                asyncio.get_running_loop().call_soon(self._deliver_all, address, queue)

    async def _serve(self, address: Address, queue: asyncio.Queue[bytes | None]) -> None:
        if not self._authenticate(address, queue):
            return
        session = self._open_session(address, queue)
        try:
            while (data := await queue.get()) is not None:
                self._sessions[address] = (queue, asyncio.get_running_loop().time())
                self._sessions.move_to_end(address)
                self._sender.deliver(self._on_datagram, address, data)
                self._trim(queue)
        finally:
            if self._sessions.get(address, session)[0] is queue:
                self._sessions.pop(address, None)

    def _authenticate(self, address: Address, queue: asyncio.Queue[bytes | None]) -> bool:
        """Deliver queued datagrams until one is authentic; returns whether one was (limit 2)."""
        self._trim(queue)
        while not queue.empty():
            data = queue.get_nowait()
            if data is None:
                return False
            if data == _GREETING:
                self._greeted.set()
            elif self._sender.deliver(self._on_datagram, address, data):
                return True
        return False

    def _deliver_all(self, address: Address, queue: asyncio.Queue[bytes | None]) -> None:
        """Handle what a queue still holds, without opening a session."""
        while not queue.empty():
            self._authenticate(address, queue)

    def _open_session(
        self, address: Address, queue: asyncio.Queue[bytes | None]
    ) -> tuple[asyncio.Queue[bytes | None], float]:
        """Add a session for a source, after closing idle ones and those beyond `SESSIONS_MAX`."""
        now = asyncio.get_running_loop().time()
        while self._sessions:
            oldest, (_, heard) = next(iter(self._sessions.items()))
            if len(self._sessions) >= SESSIONS_MAX:
                self.stats["sessions_evicted"] += 1
            elif now - heard > SESSION_IDLE_S:
                self.stats["sessions_reaped"] += 1
            else:
                break
            self._sessions.pop(oldest)[0].put_nowait(None)  # ends its handler
        session = self._sessions[address] = (queue, now)
        return session

    def _trim(self, queue: asyncio.Queue[bytes | None]) -> None:
        """Drop the oldest datagrams of a source beyond `SESSION_QUEUE_MAX` (aioudp limit 4)."""
        while queue.qsize() > SESSION_QUEUE_MAX:
            if queue.get_nowait() is None:
                queue.put_nowait(None)  # the end marker stays last
                return
            self.stats["queue_drops"] += 1

    def _capture(self, transport: asyncio.DatagramTransport) -> None:
        self._sender.attach(transport)
        self._guard = _Guard(transport.get_protocol(), self.stats)
        try:
            transport.set_protocol(self._guard)
        except NotImplementedError:
            # A transport without `set_protocol` has no socket, and so no socket errors.
            self._guard = None


class _Guard(asyncio.DatagramProtocol):
    """Catches the errors that aioudp's protocol would raise (aioudp limit 6)."""

    def __init__(self, inner: asyncio.BaseProtocol, stats: dict[str, int]) -> None:
        assert isinstance(inner, asyncio.DatagramProtocol)
        self._inner = inner
        self._stats = stats
        self.lost = asyncio.get_running_loop().create_future()

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        self._inner.datagram_received(data, addr)

    def error_received(self, _exc: Exception) -> None:
        self._stats["socket_errors"] += 1

    def connection_lost(self, _exc: Exception | None) -> None:
        self._inner.connection_lost(None)
        if not self.lost.done():
            self.lost.set_result(None)


async def _free_port(host: str) -> int:
    """Find a port number that is free at this moment (aioudp limit 8)."""
    closed = asyncio.get_running_loop().create_future()

    class Closer(asyncio.DatagramProtocol):
        def connection_lost(self, _exc: Exception | None) -> None:
            closed.set_result(None)

    transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(
        Closer, local_addr=(host, 0)
    )
    port: int = transport.get_extra_info("sockname")[1]
    transport.close()
    await closed
    return port


def _plain(address: tuple[str, int] | tuple[str, int, int, int]) -> Address:
    """Host and port without IPv6's other fields."""
    host = address[0]
    return (host.removeprefix(_MAPPED) if "." in host else host, address[1])


@functools.lru_cache(_ADDRESSES_CACHED_MAX)  # called for every packet
def _literal(address: Address, *, is_ipv6: bool) -> Address | None:
    """Convert an address to the socket's family; None if impossible, as for a host name."""
    host, port = address
    if not 0 < port <= 65535:
        return None
    try:
        socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host)
    except (OSError, ValueError):
        return None
    if ":" in host:
        return address if is_ipv6 else None
    return (_MAPPED + host, port) if is_ipv6 else address
