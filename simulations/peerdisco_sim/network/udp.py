"""Simulates UDP: an asyncio datagram transport, and the delivery of datagrams.

Loss, duplication and reordering are decided in `network.py`. A socket's receive buffer is
finite, as the kernel's is: what a paused node does not read in time is dropped. Sending to a live
node without a listener makes a connected sender see ConnectionRefusedError (ICMP).
"""

import asyncio
import contextvars
import errno
from asyncio import futures, trsock
from typing import TYPE_CHECKING, Any

from peerdisco_sim.network.addresses import Address, resolve

if TYPE_CHECKING:
    from peerdisco_sim.network.sockets import SimSocket
    from peerdisco_sim.world.loop import NodeLoop
    from peerdisco_sim.world.node import SimNode

_DATAGRAM_BYTES_MAX = 65_507
_RECEIVE_BUFFER_BYTES = 212_992
_WIRE_UDP = 1


class UdpTransport(asyncio.DatagramTransport):
    """The asyncio transport for one simulated UDP socket."""

    def __init__(
        self,
        loop: NodeLoop,
        sock: SimSocket,
        protocol: asyncio.DatagramProtocol,
        waiter: asyncio.Future[None] | None,
        extra: dict[str, Any] | None,
    ) -> None:
        super().__init__(extra)
        self._extra["socket"] = trsock.TransportSocket(sock)  # type: ignore[attr-defined,arg-type]  # private to asyncio
        self._extra["sockname"] = sock.getsockname()  # type: ignore[attr-defined]  # private to asyncio
        self._extra["peername"] = sock.peer  # type: ignore[attr-defined]  # private to asyncio
        self._loop = loop
        self._world = loop.world
        self._network = loop.world.network
        self._node: SimNode = loop.node
        self._sock = sock
        self._protocol = protocol
        self._context = contextvars.copy_context()
        self._closing = False
        self._connected = False
        self._buffered_bytes = 0
        sock.endpoint = self
        loop.call_soon(self._connect)
        if waiter is not None:
            loop.call_soon(futures._set_result_unless_cancelled, waiter, None)  # type: ignore[attr-defined]  # private to asyncio

    def _connect(self) -> None:
        self._connected = True
        self._protocol.connection_made(self)

    # -- sending -----------------------------------------------------------------------------

    def sendto(self, data: Any, addr: Any = None) -> None:
        """Send one datagram, or drop it silently as networks do."""
        if type(data) is not bytes:
            if not isinstance(data, bytes | bytearray | memoryview):
                raise TypeError(f"data argument must be bytes-like, not {type(data).__name__!r}")
            data = bytes(data)
        if self._closing:
            return
        peer = self._sock.peer
        if peer is not None:
            if addr not in (None, peer):
                raise ValueError(f"Invalid address: must be None or {peer}")
            target = peer
        else:
            target = (resolve(self._world, addr[0]), addr[1])
        if len(data) > _DATAGRAM_BYTES_MAX:
            self._protocol.error_received(OSError(errno.EMSGSIZE, "Message too long"))
            return
        self._send(target, data)

    def _send(self, address: Address, data: bytes) -> None:
        network = self._network
        own = self._node
        network.datagrams_sent += 1
        node, address = network.route(own, address)
        local = self._sock.local or self._sock.bind_towards(address[0])
        source = (address[0] if node is own else own.ip, local[1])
        if network.tap is not None:
            tapped = network.tap(source, address, data)
            if tapped is None:
                return
            data = tapped
        if node is None:
            return
        for delay in network.datagram_delays(own.ip, node.ip, len(data)):
            self._world.push(self._world.now + delay, _arrive, (self, node, source, address, data))

    # -- receiving ---------------------------------------------------------------------------

    def receive(self, data: bytes, source: Address) -> None:
        """Deliver an arriving datagram, or buffer it while the node is busy."""
        loop = self._loop
        if self._connected and loop.busy_until <= self._world.now and not loop.held:
            self._world.enter(loop)
            try:
                self._context.run(self._protocol.datagram_received, data, source)
            except SystemExit, KeyboardInterrupt:
                raise
            except BaseException as error:
                self._report(error, "datagram_received")
            return
        if self._buffered_bytes + len(data) > _RECEIVE_BUFFER_BYTES:
            return
        self._buffered_bytes += len(data)
        loop.call_soon(self._receive_later, data, source, context=self._context)

    def _receive_later(self, data: bytes, source: Address) -> None:
        self._buffered_bytes -= len(data)
        if not self._closing:
            self._protocol.datagram_received(data, source)

    def refuse(self) -> None:
        """Report that nothing listens on the peer's port, as an ICMP error would.

        Only a connected socket receives this error.
        """
        if self._loop.dead or self._closing or self._sock.peer is None:
            return
        error = ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        self._loop.call_soon(self._protocol.error_received, error, context=self._context)

    def _report(self, error: BaseException, where: str) -> None:
        self._loop.call_exception_handler(
            {
                "message": f"Fatal error: protocol.{where}() call failed.",
                "exception": error,
                "transport": self,
                "protocol": self._protocol,
            }
        )

    # -- the rest of the interface -----------------------------------------------------------

    def is_closing(self) -> bool:
        return self._closing

    def get_protocol(self) -> asyncio.BaseProtocol:
        return self._protocol

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        assert isinstance(protocol, asyncio.DatagramProtocol)
        self._protocol = protocol

    def get_write_buffer_size(self) -> int:
        """Return 0, because the simulated kernel accepts every datagram immediately."""
        return 0

    def abort(self) -> None:
        self.close()

    def close(self) -> None:
        """Release the port, and schedule the protocol's `connection_lost` callback."""
        if self._closing:
            return
        self._closing = True
        self._sock.close()
        self._loop.call_soon(self._protocol.connection_lost, None)


def _arrive(packet: tuple[UdpTransport, SimNode, Address, Address, bytes]) -> None:
    sender, node, source, address, data = packet
    world = node.world
    if not node.is_powered:
        return
    sock = node.udp_ports.find(*address)
    if sock is None or sock.endpoint is None:
        world.push(world.now, UdpTransport.refuse, sender)
    elif sock.peer is None or sock.peer == source:
        world.record_wire(_WIRE_UDP, source[1], address[1] ^ node.number, data)
        sock.endpoint.receive(data, source)
