"""Simulates a TCP connection between two kernels, including the ways in which it can fail.

Packet loss costs retransmission time. A cut link stalls the connection, and after about 15 minutes
without progress the sender fails with ETIMEDOUT, as on Linux. A killed process resets its
connections. A node without power is silent, and resets its old connections once it is back. If only
the reverse direction is cut, data arrives but acknowledgements do not, so the sender times out
although the receiver has everything.

The two kernels together buffer at most `PIPE_BYTES` per direction, so a receiver that does not read
blocks the sender. Window updates use no bandwidth, and there is no congestion control. The asyncio
transport is in `tcp_transport.py`.
"""

import collections
import enum
import errno
from typing import TYPE_CHECKING

from peerdisco_sim.network.addresses import Address

if TYPE_CHECKING:
    from peerdisco_sim.network.handshake import Listener
    from peerdisco_sim.network.tcp_transport import TcpTransport
    from peerdisco_sim.world.node import SimNode
    from peerdisco_sim.world.world import World

HEADER_BYTES = 40
PIPE_BYTES = 256 * 1024
_SEGMENT_BYTES_MAX = 64 * 1024
_SPLIT_PROBABILITY = 0.05
_RETRY_S_MIN = 0.2
_RETRY_S_MAX = 120.0
_TIMEOUT_S = 924.0
"""The timeout that results from Linux's default `tcp_retries2` of 15."""

_WIRE_TCP = 2


class Flag(enum.Enum):
    """The flag of a TCP segment that carries no data."""

    ACK = b"ack"
    FIN = b"fin"


type Item = bytes | Flag


class End:
    """One endpoint of a simulated TCP connection, as its machine's kernel sees it.

    Attributes:
        address: Own address as the peer sees it.
        transport: The asyncio transport, while one is attached.
        received: Bytes that have arrived and were not read yet.
        held: Bytes accepted for sending that the peer's process has not read yet.
        is_closed: The socket is gone; arriving data causes a reset.
        saw_end: The peer's FIN has arrived.
        error: What the next read or write will raise.
    """

    def __init__(self, connection: Connection, side: int, node: SimNode, address: Address) -> None:
        self.connection = connection
        self.side = side
        self.node = node
        self.address = address
        self.peer_address: Address = ("", 0)
        self.kernel_boot = node.kernel_boot
        self.transport: TcpTransport | None = None
        self.received: collections.deque[bytes] = collections.deque()
        self.held = 0
        self.is_closed = False
        self.saw_end = False
        self.error: OSError | None = None
        self._finished = False
        # Sending: queued segments, those in flight, and the number of the current transmission.
        self.waiting: collections.deque[Item] = collections.deque()
        self.in_flight: collections.deque[Item] = collections.deque()
        self.transmission = 0
        self.last_arrival = 0.0
        self.unconfirmed = 0
        self.awaits_ack = False
        self.stalled_since: float | None = None
        node.ends[self] = None

    @property
    def is_orphan(self) -> bool:
        """Whether the machine has lost power since this connection was opened."""
        return not self.node.is_powered or self.node.kernel_boot != self.kernel_boot

    def free_bytes(self) -> int:
        """Return the free space in the send buffer."""
        return PIPE_BYTES - self.held

    def send(self, data: bytes) -> None:
        """Queue bytes for sending. The caller must not pass more than `free_bytes()`."""
        self.held += len(data)
        draws = self.node.segment_draws
        while data:
            size = min(len(data), _SEGMENT_BYTES_MAX)
            if size > 1 and draws.random() < _SPLIT_PROBABILITY:
                size = draws.randrange(1, size)
            self.waiting.append(data[:size])
            data = data[size:]
        self.connection.transmit(self)

    def finish(self) -> None:
        """Queue a FIN. Idempotent."""
        if not self._finished:
            self._finished = True
            self.waiting.append(Flag.FIN)
            self.connection.transmit(self)

    def consumed(self, size: int) -> None:
        """Report that the process has read `size` bytes, so that the peer may send more."""
        self.connection.confirm(self.connection.other(self), size)

    def close(self) -> None:
        """Close the socket: send a FIN after all data, or a reset if received data is unread."""
        if self.is_closed:
            return
        if self.received:
            self.reset()
        else:
            self.finish()
            self._forget()

    def reset(self) -> None:
        """Close the socket and reset the connection."""
        if not self.is_closed:
            self._forget()
            self.waiting.clear()
            self.connection.send_reset(self)

    def vanish(self) -> None:
        """Drop the connection without sending a packet, as in a power cut."""
        self._forget()
        self.waiting.clear()

    def fail(self, error: OSError) -> None:
        """Break the connection; the process gets the error at its next read or write."""
        self.error = error
        self.waiting.clear()
        self.in_flight.clear()
        self.transmission += 1
        self.wake()

    def wake(self) -> None:
        """Notify the transport that something can be read."""
        if self.transport is not None:
            self.transport.readable()

    def _forget(self) -> None:
        self.is_closed = True
        self.transport = None
        self.received.clear()
        self.node.ends.pop(self, None)


class Connection:
    """A TCP connection: its two ends, and the segments in flight between them."""

    def __init__(
        self, world: World, client: tuple[SimNode, Address], server: tuple[SimNode, Address]
    ) -> None:
        self._world = world
        self._network = world.network
        self._listener: Listener | None = None
        self.ends = (End(self, 0, *client), End(self, 1, *server))
        for end in self.ends:
            end.peer_address = self.other(end).address

    def other(self, end: End) -> End:
        return self.ends[1 - end.side]

    def acknowledge(self, listener: Listener) -> None:
        """Send the client's ACK, which completes the handshake.

        When it arrives, the listener receives the server's end of the connection.
        """
        self._listener = listener
        self.ends[0].waiting.append(Flag.ACK)
        self.transmit(self.ends[0])

    # -- sending -----------------------------------------------------------------------------

    def transmit(self, end: End) -> None:
        """Send all queued segments, unless the link is cut."""
        network = self._network
        world = self._world
        source = end.node.ip
        target = self.other(end).node.ip
        while end.waiting:
            if network.is_cut(source, target):
                self._stall(end)
                return
            item = end.waiting.popleft()
            size = HEADER_BYTES + (len(item) if isinstance(item, bytes) else 0)
            when = world.now + network.delay(source, target, size)
            retry_s = _RETRY_S_MIN
            while retry_s < _RETRY_S_MAX and network.is_lost(source, target, 0):
                when += retry_s
                retry_s *= 2
            end.last_arrival = when = max(when, end.last_arrival)
            end.in_flight.append(item)
            world.push(when, self._arrive, (end, end.transmission))

    def send_reset(self, end: End) -> None:
        """Send a reset to the other end; it is lost if the link is cut."""
        source = end.node.ip
        target = self.other(end).node.ip
        if not self._network.is_cut(source, target):
            when = self._world.now + self._network.delay(source, target, HEADER_BYTES)
            self._world.push(max(when, end.last_arrival), self._reset_arrives, self.other(end))

    # -- arriving ----------------------------------------------------------------------------

    def _arrive(self, packet: tuple[End, int]) -> None:
        sender, transmission = packet
        if transmission != sender.transmission:
            return
        receiver = self.other(sender)
        if not receiver.node.is_powered or self._network.is_cut(sender.node.ip, receiver.node.ip):
            self._requeue_in_flight(sender)
            return
        if self._network.is_cut(receiver.node.ip, sender.node.ip):
            sender.awaits_ack = True
            self._stall(sender)
        else:
            sender.stalled_since = None
        item = sender.in_flight.popleft()
        data = item if isinstance(item, bytes) else item.value
        self._world.record_wire(_WIRE_TCP, sender.address[1], receiver.address[1], data)
        if receiver.is_closed or receiver.is_orphan:
            if isinstance(item, bytes):
                self.send_reset(receiver)
        elif isinstance(item, bytes):
            receiver.received.append(item)
            receiver.wake()
        elif item is Flag.FIN:
            receiver.saw_end = True
            receiver.wake()
        else:
            self._accept_arrives(receiver)

    def _accept_arrives(self, server: End) -> None:
        listener = self._listener
        if listener is None or listener.loop.dead:
            server.reset()
        else:
            listener.accept(server)

    def _reset_arrives(self, end: End) -> None:
        if end.is_closed or end.is_orphan or end.error is not None:
            return
        end.fail(ConnectionResetError(errno.ECONNRESET, "Connection reset by peer"))

    def confirm(self, sender: End, size: int) -> None:
        """Acknowledge `size` bytes, which frees that much of the sender's window.

        While the link back to the sender is cut, this is deferred.
        """
        receiver = self.other(sender)
        if self._network.is_cut(receiver.node.ip, sender.node.ip):
            sender.unconfirmed += size
            self._stall(sender)
            return
        sender.held -= size
        if sender.transport is not None:
            sender.transport.writable()

    # -- stalling ----------------------------------------------------------------------------

    def _requeue_in_flight(self, sender: End) -> None:
        """Treat the segments in flight as lost, and queue them for retransmission in order."""
        sender.waiting.extendleft(reversed(sender.in_flight))
        sender.in_flight.clear()
        sender.transmission += 1
        self._stall(sender)

    def _stall(self, sender: End) -> None:
        if sender.stalled_since is None and not sender.is_orphan:
            sender.stalled_since = self._world.now
            retry = (sender, sender.stalled_since, _RETRY_S_MIN)
            self._world.push(self._world.now + _RETRY_S_MIN, self._retry, retry)

    def _retry(self, retry: tuple[End, float, float]) -> None:
        sender, since, interval_s = retry
        if sender.stalled_since != since or sender.is_orphan or sender.error is not None:
            return
        waits = sender.awaits_ack or sender.waiting or sender.in_flight
        if waits and self._world.now - since >= _TIMEOUT_S:
            sender.fail(TimeoutError(errno.ETIMEDOUT, "Connection timed out"))
            return
        receiver = self.other(sender)
        there = self._network.is_cut(sender.node.ip, receiver.node.ip)
        back = self._network.is_cut(receiver.node.ip, sender.node.ip)
        if receiver.node.is_powered and not there:
            self.transmit(sender)
            if not back:
                sender.stalled_since = None
                sender.awaits_ack = False
                confirmed, sender.unconfirmed = sender.unconfirmed, 0
                self.confirm(sender, confirmed)
                return
        interval_s = min(interval_s * 2, _RETRY_S_MAX)
        self._world.push(self._world.now + interval_s, self._retry, (sender, since, interval_s))
