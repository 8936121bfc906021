"""`Port`: a plain UDP socket, built on aioudp (`open_aioudp_port`) or on asyncio alone.

Both implementations behave the same. Neither authenticates packets (see `cipher.py`) or retries. If
a buffer is full, packets are dropped and counted.

Most of this file works around limitations of aioudp 2.0. Comments and tests refer to them by
number:

1. `remote_address` is None on the server. We read the sender from the keywords of `send_func`.
2. aioudp keeps a task and a queue for each source address forever. We keep such a session only
   after an authentic datagram, limit the number of sessions, and close idle ones.
3. Datagrams that arrive while a handler is returning are lost. We deliver them from a callback that
   runs just before aioudp drops the queue.
4. A bounded queue raises QueueFull into the event loop and breaks closing. We leave the queue
   unbounded and trim it ourselves, which suffices because the handler awaits nothing else.
5. Exceptions in handlers are lost. We count them and pass them to the loop's exception handler.
6. `error_received` raises, either from `send` or into the loop. We guard sends, and put a small
   protocol in front of aioudp's to catch the rest.
7. aioudp cannot send to a peer that has not sent anything. We use the transport's `sendto`.
8. aioudp hides its socket, and the port number that it got for port 0. We choose the number first,
   and find the transport by sending a greeting to our own port.
9. Leaving `serve()` does not wait for the handlers. Our `aclose` does.
"""

import asyncio
import errno
import functools
import logging
import socket
from collections import OrderedDict
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Any, Final, Protocol

from peerdisco_common.background import set_within, try_set_result
from peerdisco_gossip.limits import PACKET_BYTES_MAX

if TYPE_CHECKING:
    import aioudp

_log = logging.getLogger(__name__)

Address = tuple[str, int]
type OnDatagram = Callable[[Address, bytes], bool]
"""A callback that handles a datagram and returns True if it is authentic. It must not block."""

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
        """The host and port to which the socket is bound. The port is the real one, never 0."""

    @property
    def stats(self) -> dict[str, int]:
        """The numbers of sent, received and dropped datagrams and of socket errors, by name."""

    def send(self, address: Address, data: bytes) -> bool:
        """Send one datagram, and return False if it was dropped. Network errors do not raise."""

    async def aclose(self) -> None:
        """Close the socket and wait for its tasks to end. Calling this again has no effect."""


class OpenPort(Protocol):
    """A function that opens a UDP socket, such as `open_aioudp_port` or `open_asyncio_port`."""

    async def __call__(self, host: str, port: int, on_datagram: OnDatagram) -> Port:
        """Bind a UDP socket that passes incoming datagrams to `on_datagram`.

        If `port` is 0, any free port is used. Raises OSError if the socket cannot be bound.
        """


async def open_asyncio_port(host: str, port: int, on_datagram: OnDatagram) -> Port:
    """Open a UDP port with asyncio alone. Raises OSError if it cannot be bound."""
    opened = _AsyncioPort(on_datagram)
    transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(
        lambda: opened, local_addr=(_ANY_HOSTS.get(host, host), port)
    )
    opened.attach(transport)
    return opened


async def open_aioudp_port(host: str, port: int, on_datagram: OnDatagram) -> Port:
    """Open a UDP port with aioudp. Raises OSError if it cannot be bound or does not receive."""
    host = _ANY_HOSTS.get(host, host)
    tries = 1 if port else PORT_TRIES
    while True:
        tries -= 1
        opened = _AioudpPort(on_datagram)
        try:
            await opened.open(host, port or await _find_free_port(host))
        except BaseException as error:
            await opened.aclose()
            # Another process may have taken the port that was free a moment ago.
            is_taken = isinstance(error, OSError) and error.errno == errno.EADDRINUSE
            if not tries or not is_taken:
                raise
        else:
            return opened


class _Socket:
    """The base of both `Port` implementations, which sends and delivers datagrams."""

    def __init__(self, on_datagram: OnDatagram) -> None:
        self._on_datagram = on_datagram
        self.transport: asyncio.DatagramTransport | None = None
        self.stats = {"sent": 0, "received": 0, "refused": 0, "send_drops": 0, "socket_errors": 0}
        self._is_ipv6 = False
        self._get_buffered_bytes: Callable[[], int] = int
        self.local_address: Address = ("", 0)

    def attach(self, transport: asyncio.DatagramTransport) -> None:
        self.transport = transport
        host, port = transport.get_extra_info("sockname")[:2]
        self.local_address = (host, port)
        self._is_ipv6 = ":" in host
        # Not every loop's transport has `get_write_buffer_size`.
        self._get_buffered_bytes = getattr(transport, "get_write_buffer_size", int)
        bound = transport.get_extra_info("socket")
        try:
            # The buffer must hold a burst from the whole cluster while the event loop is busy.
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
            granted_bytes = bound.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)
        except OSError, AttributeError:
            self.stats["socket_errors"] += 1  # the system's default has to suffice
        else:
            if 0 < granted_bytes < RECEIVE_BUFFER_BYTES:  # Linux caps the size at net.core.rmem_max
                wanted = RECEIVE_BUFFER_BYTES
                _log.info("receive_buffer_short bytes=%d wanted_bytes=%d", granted_bytes, wanted)

    def send(self, address: Address, data: bytes) -> bool:
        target = _to_socket_address(address, is_ipv6=self._is_ipv6)
        transport = self.transport
        if (
            transport is None
            or transport.is_closing()
            or target is None
            or not 0 < len(data) <= PACKET_BYTES_MAX
            or self._get_buffered_bytes() > SEND_BUFFER_BYTES_MAX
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

    def _deliver(self, address: Address, data: bytes) -> bool:
        """Pass a datagram to `on_datagram`, and return True if the callback found it authentic.

        An exception from the callback is passed to the event loop's exception handler, because
        aioudp would silently discard it.
        """
        self.stats["received"] += 1
        try:
            is_authentic = self._on_datagram(address, data)
        except Exception as error:  # the next datagram must be received in any case
            self.stats["handler_errors"] = self.stats.get("handler_errors", 0) + 1
            asyncio.get_running_loop().call_exception_handler(
                {"message": "a datagram's handler failed", "exception": error}
            )
            return False
        if not is_authentic:
            self.stats["refused"] += 1
        return is_authentic


class _AsyncioPort(_Socket, asyncio.DatagramProtocol):
    """A UDP socket that implements `Port` with asyncio's own datagram transport."""

    def __init__(self, on_datagram: OnDatagram) -> None:
        super().__init__(on_datagram)
        self._lost = asyncio.get_running_loop().create_future()

    async def aclose(self) -> None:
        if self.transport is not None:
            self.transport.close()
            await asyncio.shield(self._lost)

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        self._deliver(_normalize_address(addr), data)

    def error_received(self, _exc: Exception) -> None:
        self.stats["socket_errors"] += 1

    def connection_lost(self, _exc: Exception | None) -> None:
        try_set_result(self._lost, None)


class _AioudpPort(_Socket):
    """A UDP socket that implements `Port` with the aioudp library.

    It runs one asyncio task for each remote address that has sent an authentic datagram.
    """

    def __init__(self, on_datagram: OnDatagram) -> None:
        super().__init__(on_datagram)
        self._exit_stack = AsyncExitStack()
        self._greeted = asyncio.Event()
        self._error_catcher: _ErrorCatcher | None = None
        self._handlers = 0
        self._no_handlers = asyncio.Event()
        self._no_handlers.set()
        # The queue and the time of the last datagram of each source, least recently active first.
        self._sessions: OrderedDict[Address, tuple[asyncio.Queue[bytes | None], float]] = (
            OrderedDict()
        )
        self.stats.update(sessions_evicted=0, sessions_reaped=0, queue_drops=0)

    async def open(self, host: str, port: int) -> None:
        """Bind the socket, and send it a datagram in order to obtain its asyncio transport.

        This is necessary because aioudp hides its socket, and reveals the asyncio transport only to
        the handler of an incoming datagram. Raises OSError if the datagram never arrives.
        """
        import aioudp  # imported late: a distribution may omit aioudp and use asyncio's port

        await self._exit_stack.enter_async_context(aioudp.serve(host, port, self._handle))
        async with aioudp.connect(_LOOPBACK_OF.get(host, host), port) as greeter:
            for _ in range(GREETING_TRIES):
                await greeter.send(_GREETING)
                if await set_within(self._greeted, GREETING_INTERVAL_S):
                    return
        raise OSError(
            f"the UDP port {host}:{port} does not receive packets that it sends to itself"
        )

    async def aclose(self) -> None:
        await self._exit_stack.aclose()
        if self._error_catcher is not None:
            await asyncio.shield(self._error_catcher.lost)
        await self._no_handlers.wait()
        # aioudp removes a session in a callback after its handler: let those run (limit 9).
        await asyncio.sleep(0)

    async def _handle(self, connection: aioudp.Connection) -> None:
        """Receive and deliver the datagrams from one remote address. aioudp calls this handler."""
        # These fields are typed as callables; only this function looks into them.
        send: Any = connection.send_func
        receive: Any = connection.recv_func
        queue: asyncio.Queue[bytes | None] = receive.__self__
        address = _normalize_address(send.keywords["addr"])
        if self.transport is None:
            self._attach_transport(send.func.__self__)
        self._handlers += 1
        self._no_handlers.clear()
        try:
            await self._serve(address, queue)
        finally:
            self._handlers -= 1
            if not self._handlers:
                self._no_handlers.set()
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
                self._deliver(address, data)
                self._trim(queue)
        finally:
            if self._sessions.get(address, session)[0] is queue:
                self._sessions.pop(address, None)

    def _authenticate(self, address: Address, queue: asyncio.Queue[bytes | None]) -> bool:
        """Deliver the queued datagrams from `address`, stopping after the first authentic one.

        Returns True if one was. aioudp would keep a task and a queue for every remote address
        forever. They are kept only after an authentic datagram, so that forged addresses use no
        memory.
        """
        self._trim(queue)
        while not queue.empty():
            data = queue.get_nowait()
            if data is None:
                return False
            if data == _GREETING:
                self._greeted.set()
            elif self._deliver(address, data):
                return True
        return False

    def _deliver_all(self, address: Address, queue: asyncio.Queue[bytes | None]) -> None:
        """Deliver the datagrams from `address` that are still queued after its handler ends."""
        while not queue.empty():
            self._authenticate(address, queue)

    def _open_session(
        self, address: Address, queue: asyncio.Queue[bytes | None]
    ) -> tuple[asyncio.Queue[bytes | None], float]:
        """Start tracking a remote address and its queue of incoming datagrams.

        Addresses that have been idle too long, or that exceed `SESSIONS_MAX`, are dropped first.
        """
        now = asyncio.get_running_loop().time()
        while self._sessions:
            oldest, (_, last_active_at) = next(iter(self._sessions.items()))
            if len(self._sessions) >= SESSIONS_MAX:
                self.stats["sessions_evicted"] += 1
            elif now - last_active_at > SESSION_IDLE_S:
                self.stats["sessions_reaped"] += 1
            else:
                break
            self._sessions.pop(oldest)[0].put_nowait(None)  # ends its handler
        session = self._sessions[address] = (queue, now)
        return session

    def _trim(self, queue: asyncio.Queue[bytes | None]) -> None:
        """Drop the oldest datagrams of a queue that is longer than `SESSION_QUEUE_MAX`."""
        # aioudp's own queue limit cannot be used (limit 4).
        while queue.qsize() > SESSION_QUEUE_MAX:
            if queue.get_nowait() is None:
                queue.put_nowait(None)  # the end marker stays last
                return
            self.stats["queue_drops"] += 1

    def _attach_transport(self, transport: asyncio.DatagramTransport) -> None:
        self.attach(transport)
        # aioudp limit 6.
        self._error_catcher = _ErrorCatcher(transport.get_protocol(), self.stats)
        try:
            transport.set_protocol(self._error_catcher)
        except NotImplementedError:
            # A transport without `set_protocol` has no socket, and so no socket errors.
            self._error_catcher = None


class _ErrorCatcher(asyncio.DatagramProtocol):
    """Wraps aioudp's protocol, and counts socket errors instead of letting it raise them."""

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
        try_set_result(self.lost, None)


async def _find_free_port(host: str) -> int:
    """Return a UDP port number that is free on `host` at this moment.

    aioudp cannot simply bind port 0, because it does not reveal which port it was given.
    """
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


def _normalize_address(address: tuple[str, int] | tuple[str, int, int, int]) -> Address:
    """Reduce a socket address to (host, port), and turn an IPv4-mapped host into plain IPv4."""
    host = address[0]
    return (host.removeprefix(_MAPPED) if "." in host else host, address[1])


@functools.lru_cache(_ADDRESSES_CACHED_MAX)  # called for every packet
def _to_socket_address(address: Address, *, is_ipv6: bool) -> Address | None:
    """Convert an address to the form that an IPv4 or IPv6 socket can send to.

    Returns None for an invalid port, a host name, or an IPv6 address on an IPv4 socket.
    """
    host, port = address
    if not 0 < port <= 65535:
        return None
    try:
        socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host)
    except OSError, ValueError:
        return None
    if ":" in host:
        return address if is_ipv6 else None
    return (_MAPPED + host, port) if is_ipv6 else address
