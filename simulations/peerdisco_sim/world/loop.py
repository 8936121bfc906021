"""A simulated node's event loop: asyncio's own loop on the world's clock, queues and network.

Everything above the operating system is inherited from `BaseEventLoop` (servers, connecting, name
resolution order, TLS, the sendfile fallback and argument checks), so it cannot diverge from
production. Only the clock, the queues and the few private methods that access sockets are replaced.
Operations that are not simulated raise `EscapedSimulation`.
"""

import asyncio
import collections
import contextvars
import math
import socket
import ssl as ssl_module
from asyncio import base_events, sslproto
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, NoReturn, override

from peerdisco_sim.network import addresses
from peerdisco_sim.network.handshake import Dial, Listener
from peerdisco_sim.network.sockets import SimSocket
from peerdisco_sim.network.tcp_transport import TcpTransport
from peerdisco_sim.network.udp import UdpTransport
from peerdisco_sim.world.failures import describe

if TYPE_CHECKING:
    from peerdisco_sim.network.tcp import End
    from peerdisco_sim.world.node import SimNode

_EXECUTOR_S_MIN = 50e-6
_EXECUTOR_S_MAX = 500e-6


class NodeLoop(base_events.BaseEventLoop):
    """The asyncio event loop of one process on a simulated machine.

    Attributes:
        dead: The process is gone: no handle of this loop will ever run again.
        busy_until: World time until which the process gets no CPU.
        cost_s: CPU time that every handle takes; 0 for a node without load.
        held: Handles that wait until the process gets CPU again.
    """

    def __init__(self, node: SimNode) -> None:
        super().__init__()
        self.node = node
        self.world = node.world
        self.number = node.number
        self.dead = False
        self.busy_until = 0.0
        self.cost_s = 0.0
        self.held: collections.deque[asyncio.Handle] = collections.deque()
        self.generator_hooks = (self._asyncgen_firstiter_hook, self._asyncgen_finalizer_hook)  # type: ignore[attr-defined]  # private to asyncio
        self._executor_delays = node.stream("executor")

    # -- scheduling --------------------------------------------------------------------------

    def time(self) -> float:
        """Return the time on this node's monotonic clock, which drifts from the world's clock."""
        node = self.node
        return self.world.now * node.clock_rate + node.clock_offset

    def call_soon(  # type: ignore[override]  # typeshed's variadic signature
        self,
        callback: Callable[..., object],
        *args: Any,
        context: contextvars.Context | None = None,
    ) -> asyncio.Handle:
        """Schedule a callback after all callbacks that are already ready on any node."""
        handle = asyncio.Handle(callback, args, self, context)
        self.world.ready.append(handle)
        return handle

    call_soon_threadsafe = call_soon  # type: ignore[assignment]  # there are no threads here

    def call_at(  # type: ignore[override]  # typeshed's variadic signature
        self,
        when: float,
        callback: Callable[..., object],
        *args: Any,
        context: contextvars.Context | None = None,
    ) -> asyncio.TimerHandle:
        """Schedule a callback for the time `when` on this node's clock. It never fires early."""
        timer = asyncio.TimerHandle(when, callback, args, self, context)
        node = self.node
        now = self.world.now
        at = (when - node.clock_offset) / node.clock_rate
        # Rounding must not let the timer fire slightly early: a caller that waits again for the
        # rest would spin at one instant forever.
        while at * node.clock_rate + node.clock_offset < when:
            at = math.nextafter(at, math.inf)
        self.world.push_timer(max(at, now), timer)
        timer._scheduled = True  # type: ignore[attr-defined]  # private to asyncio
        return timer

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        if handle._scheduled:  # type: ignore[attr-defined]  # private to asyncio
            self.world.timer_cancelled()

    def create_task[T](  # type: ignore[override]  # newer versions pass more keywords
        self,
        coro: Coroutine[Any, Any, T],
        *,
        name: str | None = None,
        context: contextvars.Context | None = None,
        **_: Any,
    ) -> asyncio.Task[T]:
        """Create a task with a reproducible hash.

        Tasks never start eagerly, so that all Python versions run them in the same order.
        """
        order = self.world.next_order()
        name = name or f"{self.node.name}#{order}"
        task = SimTask(coro, order=order, loop=self, name=name, context=context)
        self.world.tasks.add(task)
        if self.dead:
            # A finalizer of the dead process has started this task, which must never run.
            coro.close()
            task._log_destroy_pending = False  # type: ignore[attr-defined]  # private to asyncio
        return task

    def create_future(self) -> asyncio.Future[Any]:
        return SimFuture(loop=self)

    @override
    def run_in_executor[T](  # type: ignore[override]  # typeshed's variadic signature
        self, executor: Any, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        """Run the function on this thread after a short delay, as threads are not simulated."""
        future: asyncio.Future[T] = self.create_future()
        context = contextvars.copy_context()
        delay = self._executor_delays.uniform(_EXECUTOR_S_MIN, _EXECUTOR_S_MAX)

        def run() -> None:
            if future.cancelled():
                return
            try:
                result = context.run(func, *args)
            except SystemExit, KeyboardInterrupt:
                raise
            except StopIteration as error:
                future.set_exception(RuntimeError(f"{func!r} raised {error!r}"))
            except BaseException as error:
                future.set_exception(error)
            else:
                future.set_result(result)

        self.call_later(delay, run)
        return future

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        """Do nothing, because the simulated loop has no threads."""

    # -- lifecycle ---------------------------------------------------------------------------

    def is_running(self) -> bool:
        """Return True if one of this loop's callbacks is being executed."""
        return asyncio._get_running_loop() is self

    def is_closed(self) -> bool:
        """Return True if the loop's process has ended."""
        return self.dead

    def _check_closed(self) -> None:
        if self.dead:
            raise RuntimeError("Event loop is closed")

    def close(self) -> None:
        """Do nothing, because only the world may close a node's loop."""

    def stop(self) -> None:
        """Raise EscapedSimulation. A node must end by returning from its main coroutine."""
        self.world.escaped("loop.stop")

    def get_debug(self) -> bool:
        """Always return False, to keep asyncio's debug mode off.

        Debug mode would read clocks and stack traces for every callback.
        """
        return False

    def run_forever(self) -> None:
        """Raise EscapedSimulation, because only the world may run a node's loop."""
        self.world.escaped("loop.run_forever")

    @override
    def run_until_complete(self, future: Any) -> NoReturn:
        """Raise EscapedSimulation, because only the world may run a node's loop."""
        self.world.escaped("loop.run_until_complete")

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Record an unhandled exception as a failure of the run."""
        if not self.dead:
            self.world.fail("unhandled exception", describe(context), self.node.name)

    def __del__(self) -> None:
        """Suppress asyncio's warning about unclosed loops, as this loop has no file descriptors."""

    # -- names and sockets -------------------------------------------------------------------

    @override
    async def getaddrinfo(
        self,
        host: Any,
        port: Any,
        *,
        family: int = 0,
        type: int = 0,
        proto: int = 0,
        flags: int = 0,
    ) -> list[tuple[Any, ...]]:
        """Resolve a node name, an IPv4 literal or `localhost` to a simulated address."""
        await asyncio.sleep(0)
        ip = addresses.resolve(self.world, host)
        kind = socket.SocketKind(type or socket.SOCK_STREAM)
        return [(socket.AF_INET, kind, proto, "", (ip, int(port or 0)))]

    @override
    async def getnameinfo(self, sockaddr: Any, flags: int = 0) -> tuple[str, str]:
        """Return the numeric address and port: the world has no reverse lookup."""
        return str(sockaddr[0]), str(sockaddr[1])

    async def sock_connect(self, sock: Any, address: Any) -> None:
        """Connect a simulated socket. TCP performs a handshake, and UDP only records the peer."""
        ip = addresses.resolve(self.world, address[0])
        if sock.type == socket.SOCK_DGRAM:
            sock.connect_datagrams((ip, address[1]))
            return
        dial = Dial(sock, (ip, address[1]), self.create_future())
        dial.start()
        await dial.established

    def _make_socket_transport(
        self,
        sock: SimSocket,
        protocol: asyncio.BaseProtocol,
        waiter: asyncio.Future[None] | None = None,
        *,
        extra: dict[str, Any] | None = None,
        server: Any = None,
        **_: Any,
    ) -> TcpTransport:
        return TcpTransport(self, sock, protocol, waiter, extra, server)

    def _make_ssl_transport(
        self,
        rawsock: SimSocket,
        protocol: asyncio.BaseProtocol,
        sslcontext: ssl_module.SSLContext,
        waiter: asyncio.Future[None] | None = None,
        *,
        server_side: bool = False,
        server_hostname: str | None = None,
        extra: dict[str, Any] | None = None,
        server: Any = None,
        ssl_handshake_timeout: float | None = None,
        ssl_shutdown_timeout: float | None = None,
        **_: Any,
    ) -> asyncio.BaseTransport:
        tls = sslproto.SSLProtocol(
            self,
            protocol,
            sslcontext,
            waiter,  # type: ignore[arg-type]  # the accepting side has none
            server_side,
            server_hostname,
            ssl_handshake_timeout=ssl_handshake_timeout,  # type: ignore[arg-type]  # None is the default
            ssl_shutdown_timeout=ssl_shutdown_timeout,
        )
        TcpTransport(self, rawsock, tls, None, extra, server)
        return tls._app_transport

    def _make_datagram_transport(
        self,
        sock: SimSocket,
        protocol: asyncio.DatagramProtocol,
        address: Any = None,
        waiter: asyncio.Future[None] | None = None,
        extra: dict[str, Any] | None = None,
    ) -> UdpTransport:
        del address  # the socket knows its peer
        return UdpTransport(self, sock, protocol, waiter, extra)

    def _start_serving(
        self,
        protocol_factory: Callable[[], asyncio.BaseProtocol],
        sock: SimSocket,
        sslcontext: ssl_module.SSLContext | None = None,
        server: Any = None,
        backlog: int = 100,
        *_: Any,
        **__: Any,
    ) -> None:
        context = contextvars.copy_context()

        def accept(end: End) -> None:
            listener.waiting -= 1
            if sock.listener is not listener:
                end.reset()
                return
            protocol = protocol_factory()
            accepted = SimSocket.of_end(end)
            extra = {"peername": end.peer_address}
            if sslcontext is None:
                self._make_socket_transport(accepted, protocol, extra=extra, server=server)
            else:
                self._make_ssl_transport(
                    accepted, protocol, sslcontext, server_side=True, extra=extra, server=server
                )

        def queue(end: End) -> None:
            listener.waiting += 1
            self.call_soon(accept, end, context=context)

        listener = Listener(self, queue, backlog)
        sock.listener = listener

    def _stop_serving(self, sock: SimSocket) -> None:
        sock.close()


def _escape(self: NodeLoop, *_: Any, **__: Any) -> NoReturn:
    self.world.escaped("raw sockets, pipes, threads and subprocesses")


_NOT_SIMULATED = (
    "add_reader add_writer remove_reader remove_writer "
    "_add_reader _add_writer _remove_reader _remove_writer "
    "sock_recv sock_recv_into sock_recvfrom sock_recvfrom_into "
    "sock_sendall sock_sendto sock_accept sock_sendfile "
    "subprocess_exec subprocess_shell connect_read_pipe connect_write_pipe "
    "create_unix_connection create_unix_server connect_accepted_socket "
    "add_signal_handler remove_signal_handler"
)
for _name in _NOT_SIMULATED.split():
    setattr(NodeLoop, _name, _escape)


class SimTask[T](asyncio.Task[T]):
    """An asyncio task whose hash is a serial number, so that it is the same in every replay.

    `TaskGroup`, `all_tasks` and `asyncio.wait` keep tasks in sets, and a set's order follows the
    hashes. By default those are memory addresses, which differ from process to process.
    """

    __slots__ = ("_order",)

    def __init__(
        self,
        coroutine: Coroutine[Any, Any, T],
        *,
        order: int,
        loop: asyncio.AbstractEventLoop,
        name: str,
        context: contextvars.Context | None,
    ) -> None:
        self._order = order  # set first: Task's constructor hashes the task
        super().__init__(coroutine, loop=loop, name=name, context=context)

    def __hash__(self) -> int:
        return self._order


class SimFuture[T](asyncio.Future[T]):
    """An asyncio future whose hash is a serial number, so that it is the same in every replay.

    The number is assigned on first use, which is rare: few futures are ever put into a set.
    """

    __slots__ = ("_order",)

    def __hash__(self) -> int:
        try:
            return self._order
        except AttributeError:
            loop: NodeLoop = self.get_loop()  # type: ignore[assignment]  # made by that loop alone
            self._order: int = loop.world.next_order()
            return self._order
