"""The simulated replacement for `socket.socket`, which holds an address but does no I/O.

asyncio creates, binds and listens on sockets itself; all data moves through the transports of
`udp.py` and `tcp_transport.py`. Reading or writing a socket directly raises EscapedSimulation.
"""

import errno
import socket
from typing import TYPE_CHECKING, Any, NoReturn, Self

from peerdisco_sim.errors import EscapedSimulation
from peerdisco_sim.network.addresses import ANY, LOCALHOST, Address, is_loopback, resolve
from peerdisco_sim.network.ambient import running_world

if TYPE_CHECKING:
    from peerdisco_sim.network.handshake import Listener
    from peerdisco_sim.network.tcp import End
    from peerdisco_sim.network.udp import UdpTransport
    from peerdisco_sim.world.node import SimNode

_EPHEMERAL_FIRST = 32_768
_EPHEMERAL_LAST = 60_999
_REAL_SOCKET = socket.socket


class Ports:
    """The table of a node's bound sockets for one protocol, UDP or TCP."""

    def __init__(self) -> None:
        self.forwarded: tuple[int, ...] = ()
        """Ports whose loopback listener other machines reach, as through an SSH tunnel."""
        self._bound: dict[Address, SimSocket] = {}
        self._next = _EPHEMERAL_FIRST

    def bind(self, sock: SimSocket, ip: str, port: int) -> Address:
        """Bind a socket to `port`, or to a free port if it is 0. Raises OSError if it is in use."""
        port = port or self.free_port()
        clash = [key for key in self._bound if key[1] == port and ANY in (ip, key[0])]
        if clash or (ip, port) in self._bound:
            raise OSError(errno.EADDRINUSE, f"Address already in use: {ip}:{port}")
        self._bound[ip, port] = sock
        return ip, port

    def free_port(self) -> int:
        taken = {port for _, port in self._bound}
        for _ in range(_EPHEMERAL_LAST - _EPHEMERAL_FIRST):
            self._next += 1
            if self._next > _EPHEMERAL_LAST:
                self._next = _EPHEMERAL_FIRST
            if self._next not in taken:
                return self._next
        raise OSError(errno.EADDRNOTAVAIL, "no ephemeral port is free")

    def find(self, ip: str, port: int) -> SimSocket | None:
        """Return the socket that receives packets for this address, or None."""
        sock = self._bound.get((ip, port)) or self._bound.get((ANY, port))
        if sock is None and port in self.forwarded:
            return self._bound.get((LOCALHOST, port))
        return sock

    def release(self, address: Address, sock: SimSocket) -> None:
        if self._bound.get(address) is sock:
            del self._bound[address]

    def clear(self) -> None:
        """Release all ports, since the node's process has ended."""
        self._bound.clear()


class SimSocket:
    """An IPv4 socket of a node, with only the methods that asyncio uses."""

    def __new__(cls, *args: Any, **options: Any) -> Any:
        """Create a simulated socket, or a real socket in threads outside the simulation."""
        return _REAL_SOCKET(*args, **options) if running_world() is None else super().__new__(cls)

    def __init__(
        self,
        family: int = socket.AF_INET,
        type: int = socket.SOCK_STREAM,  # noqa: A002 - the signature of socket.socket
        proto: int = 0,
        fileno: int | None = None,
    ) -> None:
        world = running_world()
        if world is None or world.current is None:
            raise EscapedSimulation("a simulated socket needs a node")
        if fileno is not None:
            world.escaped("a socket around a file descriptor")
        if family not in (socket.AF_INET, -1):
            raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
        self.family = socket.AF_INET
        self.type = socket.SocketKind(type & 0xF)
        self.proto = proto
        self.node: SimNode = world.current
        self.local: Address | None = None
        self.peer: Address | None = None
        self.listener: Listener | None = None
        self.end: End | None = None
        self.endpoint: UdpTransport | None = None

    @classmethod
    def of_end(cls, end: End) -> SimSocket:
        """Create the socket for an accepted connection."""
        sock = cls()
        sock.end, sock.local, sock.peer = end, end.address, end.peer_address
        return sock

    @property
    def ports(self) -> Ports:
        """The node's table of bound sockets for this socket's protocol."""
        node = self.node
        return node.udp_ports if self.type == socket.SOCK_DGRAM else node.tcp_ports

    def bind(self, address: Any) -> None:
        ip = resolve(self.node.world, address[0])
        if ip not in (ANY, self.node.ip) and not is_loopback(ip):
            raise OSError(errno.EADDRNOTAVAIL, f"Cannot assign requested address: {ip}")
        self.local = self.ports.bind(self, ip, int(address[1]))

    def bind_towards(self, ip: str) -> Address:
        """Return the socket's local address.

        An unbound socket is first bound to an address from which it can reach `ip`.
        """
        if self.local is None:
            own = LOCALHOST if is_loopback(ip) else self.node.ip
            self.local = self.ports.bind(self, own, 0)
        return self.local

    def connect_datagrams(self, address: Address) -> None:
        self.bind_towards(address[0])
        self.peer = address

    def listen(self, backlog: int = 100) -> None:  # noqa: ARG002 - the listener has it
        """Bind an unbound socket. Connections are accepted once the event loop serves it."""
        if self.local is None:
            self.bind((ANY, 0))

    def close(self) -> None:
        """Release the socket's address.

        A connection is closed too, unless it already belongs to a transport.
        """
        self.listener = None
        if self.local is not None:
            self.ports.release(self.local, self)
        if self.end is not None and self.end.transport is None:
            self.end.close()

    def getsockname(self) -> Address:
        return self.local or (ANY, 0)

    def getpeername(self) -> Address:
        if self.peer is None:
            raise OSError(errno.ENOTCONN, "Transport endpoint is not connected")
        return self.peer

    def fileno(self) -> int:
        return -1

    def setsockopt(self, *_: Any) -> None:
        """Ignore socket options."""

    def getsockopt(self, *_: Any) -> int:
        return 0

    def setblocking(self, flag: bool) -> None:
        """Do nothing: every simulated socket is non-blocking."""

    def settimeout(self, value: float | None) -> None:
        """Do nothing: every simulated socket is non-blocking."""

    def gettimeout(self) -> float:
        return 0.0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _escape(self, *_: Any, **__: Any) -> NoReturn:
        self.node.world.escaped("direct socket I/O")

    connect = connect_ex = accept = send = sendall = sendto = sendmsg = _escape
    recv = recv_into = recvfrom = recvfrom_into = recvmsg = makefile = sendfile = _escape
