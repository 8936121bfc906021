"""Simulates the TCP handshake: SYN, SYN-ACK and ACK.

A live node without a listener refuses immediately. A node without power, a cut link or a full
backlog does not respond, and the SYN is retransmitted after 1, 2, 4, ... seconds until the attempt
times out.
"""

import asyncio
import errno
from collections.abc import Callable
from typing import TYPE_CHECKING

from peerdisco_sim.network.addresses import Address
from peerdisco_sim.network.tcp import HEADER_BYTES, Connection, End

if TYPE_CHECKING:
    from peerdisco_sim.network.sockets import SimSocket
    from peerdisco_sim.world.loop import NodeLoop
    from peerdisco_sim.world.node import SimNode

_FIRST_RETRY_S = 1.0
_GIVE_UP_S = 63.0


class Listener:
    """A simulated listening socket, on which an event loop accepts connections.

    Attributes:
        accept: Hands an established connection to the node.
        backlog: The maximum number of connections that wait to be accepted.
        waiting: How many connections wait to be accepted now.
    """

    def __init__(self, loop: NodeLoop, accept: Callable[[End], None], backlog: int) -> None:
        self.loop = loop
        self.accept = accept
        self.backlog = backlog
        self.waiting = 0


class Dial:
    """One attempt to open a simulated TCP connection.

    The future `established` succeeds or fails in the same way as a real `connect()`.
    """

    def __init__(
        self, sock: SimSocket, address: Address, established: asyncio.Future[None]
    ) -> None:
        self.established = established
        self._sock = sock
        self._node: SimNode = sock.node
        self._world = sock.node.world
        self._network = sock.node.world.network
        self._target, self._address = self._network.route(sock.node, address)
        local = sock.bind_towards(self._address[0])
        own = self._address[0] if self._target is self._node else self._node.ip
        self._local = (own, local[1])
        self._retry_s = _FIRST_RETRY_S
        self._waited_s = 0.0

    def start(self) -> None:
        self._send_syn(None)

    @property
    def _is_over(self) -> bool:
        return self.established.done() or self._node.loop is not self.established.get_loop()

    def _send_syn(self, _: None) -> None:
        if self._is_over:
            return
        if self._waited_s >= _GIVE_UP_S:
            error = TimeoutError(errno.ETIMEDOUT, f"Connect call failed {self._address}")
            self.established.set_exception(error)
            return
        world = self._world
        target = self._target
        if target is not None and not self._is_syn_dropped(target):
            delay = self._network.delay(self._node.ip, target.ip, HEADER_BYTES)
            world.push(world.now + delay, self._syn_arrives, target)
        world.push(world.now + self._retry_s, self._send_syn, None)
        self._waited_s += self._retry_s
        self._retry_s *= 2

    def _is_syn_dropped(self, target: SimNode) -> bool:
        is_filtered = (self._node.ip, target.ip) in self._network.dial_cuts
        return is_filtered or self._is_dropped(self._node, target)

    def _is_dropped(self, source: SimNode, target: SimNode) -> bool:
        return self._network.is_cut(source.ip, target.ip) or self._network.is_lost(
            source.ip, target.ip, HEADER_BYTES
        )

    def _syn_arrives(self, target: SimNode) -> None:
        if self._is_over or not target.is_powered or self._is_dropped(target, self._node):
            return
        sock = target.tcp_ports.find(*self._address)
        listener = None if sock is None else sock.listener
        if listener is not None and listener.waiting >= listener.backlog:
            return
        delay = self._network.delay(target.ip, self._node.ip, HEADER_BYTES)
        self._world.push(self._world.now + delay, self._response_arrives, (target, listener))

    def _response_arrives(self, response: tuple[SimNode, Listener | None]) -> None:
        target, listener = response
        if self._is_over:
            return
        if listener is None:
            error = ConnectionRefusedError(
                errno.ECONNREFUSED, f"Connect call failed {self._address}"
            )
            self.established.set_exception(error)
            return
        connection = Connection(self._world, (self._node, self._local), (target, self._address))
        self._sock.end = connection.ends[0]
        self._sock.peer = self._address
        connection.acknowledge(listener)
        self.established.set_result(None)
