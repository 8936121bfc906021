"""Simulates the links between nodes, with delays, packet loss and partitions.

This file decides only whether and when packets arrive. Datagrams are in `udp.py`, connections in
`tcp.py`. All faults are directed: a cut from a to b leaves b to a open.
"""

import math
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import product
from typing import TYPE_CHECKING

from peerdisco_sim.network.addresses import ANY, Address, is_loopback
from peerdisco_sim.streams import Stream

if TYPE_CHECKING:
    from peerdisco_sim.world.node import SimNode
    from peerdisco_sim.world.world import World

_LOOPBACK_S = 20e-6
_REORDER_FACTOR_MAX = 10.0
_FRAGMENT_BYTES = 1472


@dataclass(frozen=True, slots=True)
class Conditions:
    """The latency, loss and bandwidth of a network link.

    Attributes:
        latency_s_min: Minimum one-way delay.
        latency_s_max: Maximum one-way delay; delays are uniformly distributed.
        loss: Probability that a packet is lost (a big datagram consists of several).
        duplicate: Probability that a datagram arrives twice.
        reorder: Probability that a datagram is held back for up to ten times its delay.
        bytes_per_s: The bandwidth of the sender's link; 0 for no limit.
    """

    latency_s_min: float = 0.0002
    latency_s_max: float = 0.001
    loss: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    bytes_per_s: float = 0.0


LAN = Conditions()
"""The conditions of a healthy local network."""


class Network:
    """The links between all simulated machines, and their faults."""

    def __init__(self, world: World, conditions: Conditions) -> None:
        self.world = world
        self.conditions = conditions
        self.datagrams_sent = 0
        self.hosts: dict[str, SimNode] = {}
        self.tap: Callable[[Address, Address, bytes], bytes | None] | None = None
        """A hook that receives each datagram's source, target and data.

        It returns the data to deliver, or None to drop the datagram.
        """
        self._links: dict[tuple[str, str], Conditions] = {}
        self._cuts: Counter[tuple[str, str]] = Counter()
        self.tcp_cuts: Counter[tuple[str, str]] = Counter()
        """The links on which a firewall drops all TCP packets, each with the number of rules."""
        self.udp_cuts: Counter[tuple[str, str]] = Counter()
        """The links that drop all datagrams, and pass TCP."""
        self.dial_cuts: Counter[tuple[str, str]] = Counter()
        """The links on which a firewall drops only the packets that open a TCP connection."""
        self._clogged_until: dict[str, float] = {}
        self._busy_until: dict[str, float] = {}
        self._streams: dict[str, Stream] = {}

    # -- faults ------------------------------------------------------------------------------

    def set_link(self, source: SimNode, target: SimNode, conditions: Conditions) -> None:
        """Override the conditions of one direction of one link."""
        self._links[source.ip, target.ip] = conditions

    def reset_link(self, source: SimNode, target: SimNode) -> None:
        """Restore the default conditions of a link that `set_link` has changed."""
        self._links.pop((source.ip, target.ip), None)

    def cut(self, sources: Iterable[SimNode], targets: Iterable[SimNode]) -> None:
        """Drop all packets from the sources to the targets, in that direction only."""
        self._cuts += _count_links(sources, targets)

    def mend(self, sources: Iterable[SimNode], targets: Iterable[SimNode]) -> None:
        """Undo one call of `cut`. Links that another cut also includes stay cut."""
        self._cuts -= _count_links(sources, targets)

    def partition(self, left: Iterable[SimNode], right: Iterable[SimNode]) -> None:
        """Cut the links between two groups of nodes, in both directions."""
        left = list(left)
        right = list(right)
        self.cut(left, right)
        self.cut(right, left)

    def clog(self, node: SimNode, seconds: float) -> None:
        """Delay all traffic to and from a node for `seconds`, then deliver it in one burst."""
        self._clogged_until[node.ip] = self.world.now + seconds

    def heal(self) -> None:
        """Undo all link cuts, traffic delays and per-link conditions.

        Connections notice this at their next retry.
        """
        self._cuts.clear()
        self.tcp_cuts.clear()
        self.dial_cuts.clear()
        self.udp_cuts.clear()
        self._links.clear()
        self._clogged_until.clear()

    # -- losses and delays -------------------------------------------------------------------

    def route(self, source: SimNode, address: Address) -> tuple[SimNode | None, Address]:
        """Return the node that `source` reaches at `address`, and the normalized address."""
        ip, port = address
        if ip == ANY:
            ip = "127.0.0.1"
        return (source if is_loopback(ip) else self.hosts.get(ip)), (ip, port)

    def is_cut(self, source: str, target: str) -> bool:
        """Return True if TCP packets from the IP address `source` to `target` are being dropped."""
        link = source, target
        return link in self._cuts or link in self.tcp_cuts

    def delay(self, source: str, target: str, size: int) -> float:
        """Return a random delay in seconds until a packet of `size` bytes arrives."""
        if source == target:
            return _LOOPBACK_S
        return self._delay(
            source, target, size, self._conditions_of(source, target), self._stream(source)
        )

    def _delay(
        self, source: str, target: str, size: int, conditions: Conditions, draws: Stream
    ) -> float:
        low = conditions.latency_s_min
        delay = low + (conditions.latency_s_max - low) * draws.random()
        if conditions.bytes_per_s:
            delay += self._queueing(source, size / conditions.bytes_per_s)
        if self._clogged_until:
            until = max(self._clogged_until.get(ip, 0.0) for ip in (source, target))
            delay = max(delay, until - self.world.now)
        return delay

    def is_lost(self, source: str, target: str, size: int) -> bool:
        """Decide at random whether a packet is lost. Losing any fragment loses the whole packet."""
        loss = self._conditions_of(source, target).loss
        if not loss or source == target:
            return False
        return self._stream(source).random() < _loss(loss, size)

    def datagram_delays(self, source: str, target: str, size: int) -> list[float]:
        """Decide how many copies of a datagram arrive, and return the delay of each.

        The list is empty if the datagram is lost.
        """
        if source == target:
            return [_LOOPBACK_S]
        if (source, target) in self._cuts or (source, target) in self.udp_cuts:
            return []
        conditions = self._conditions_of(source, target)
        draws = self._stream(source)
        if conditions.loss and draws.random() < _loss(conditions.loss, size):
            return []
        delays = [self._delay(source, target, size, conditions, draws)]
        if conditions.reorder and draws.random() < conditions.reorder:
            delays[0] *= draws.uniform(1.0, _REORDER_FACTOR_MAX)
        if conditions.duplicate and draws.random() < conditions.duplicate:
            delays.append(delays[0] * draws.uniform(1.0, _REORDER_FACTOR_MAX))
        return delays

    def _conditions_of(self, source: str, target: str) -> Conditions:
        if self._links:
            return self._links.get((source, target), self.conditions)
        return self.conditions

    def _stream(self, source: str) -> Stream:
        draws = self._streams.get(source)
        if draws is None:
            draws = self._streams[source] = self.world.stream("network", source)
        return draws

    def _queueing(self, source: str, transmission_s: float) -> float:
        """Queue a packet on the sender's link, and return the seconds until it is sent."""
        start = max(self.world.now, self._busy_until.get(source, 0.0))
        self._busy_until[source] = start + transmission_s
        return start + transmission_s - self.world.now


def _count_links(
    sources: Iterable[SimNode], targets: Iterable[SimNode]
) -> Counter[tuple[str, str]]:
    pairs = product(sources, targets)
    return Counter((source.ip, target.ip) for source, target in pairs if source is not target)


def _loss(loss: float, size: int) -> float:
    """Return the probability that at least one fragment of a packet is lost."""
    if size <= _FRAGMENT_BYTES:
        return loss
    return 1.0 - (1.0 - loss) ** math.ceil(size / _FRAGMENT_BYTES)
