"""Samples the nodes of a run and records their messages, for the timeline.

It changes nothing: samples are events outside of every node, and taps forward every call unchanged.
"""

import collections
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from peerdisco.node.assembly import Node
from peerdisco_common import codec
from peerdisco_election import messages as raft
from peerdisco_gossip import messages as gossip
from peerdisco_sim.checkers.taps import before
from peerdisco_sim.run.arena import Arena
from peerdisco_webui.timeline import Bar, Look

SAMPLE_S = 0.05
MESSAGES_MAX = 8000
GOSSIP, DHT, HEARTBEAT = 0, 1, 2
"""The channel numbers of datagrams."""

STATES: Mapping[str, Look] = {
    "up": Look.GOOD,
    "starting": Look.WARNING,
    "paused": Look.QUIET,
    "down": Look.ABSENT,
    "without power": Look.ABSENT,
}
LEADS = Look.CHANGE
RUNS = Look.ACTIVE


@dataclass(frozen=True, slots=True)
class SentMessage:
    """A message between two named nodes, at the time it was sent; it may have been lost."""

    at: float
    source: str
    target: str
    what: str
    size: int


class Sampler:
    """An `execute.Watcher` that samples the nodes of a run.

    Attributes:
        bars: The bars of each node: its states without gaps, the groups that it led, its tasks.
        sent: The last messages before the end, or before the first violation.
    """

    def __init__(self, messages_max: int = MESSAGES_MAX) -> None:
        self.bars: dict[str, list[Bar]] = {}
        self.sent: collections.deque[SentMessage] = collections.deque(maxlen=messages_max)
        self._open: dict[str, dict[str, Bar]] = {}

    def begin(self, arena: Arena) -> None:
        self._arena = arena
        arena.observe(self._tap)
        self._sample()

    def finish(self, now: float) -> None:
        """End all timeline bars that are still open, and sort the bars."""
        for name in self.bars:
            self._note(name, {}, now)
            self.bars[name].sort(key=lambda bar: (bar.start, bar.text not in STATES))

    # -- states ------------------------------------------------------------------------------

    def _sample(self) -> None:
        for name in self._arena.cluster.names:
            state = self._state(name)
            node = self._arena.node(name)
            current = {state: STATES[state]}
            if node is not None:
                current |= dict.fromkeys(_roles(node), LEADS) | dict.fromkeys(_tasks(node), RUNS)
            self._note(name, current, self._arena.world.now)
        self._arena.world.after(SAMPLE_S, self._sample)

    def _note(self, name: str, current: Mapping[str, Look], now: float) -> None:
        """Update a node's timeline bars: end those that no longer apply, and begin new ones."""
        now = round(now, 4)
        bars = self.bars.setdefault(name, [])
        known = self._open.setdefault(name, {})
        for text in [text for text in known if text not in current]:
            bar = known.pop(text)
            if bar.start < now:
                bars.append(Bar(bar.start, now, bar.look, text))
        for text, look in current.items():
            known.setdefault(text, Bar(now, now, look, text))

    def _state(self, name: str) -> str:
        machine = self._arena.cluster.node(name)
        if not machine.is_powered:
            return "without power"
        if not machine.is_running:
            return "down"
        if machine.loop is not None and machine.loop.busy_until > self._arena.world.now + SAMPLE_S:
            return "paused"
        return "up" if self._arena.node(name) is not None else "starting"

    # -- messages ----------------------------------------------------------------------------

    def _tap(self, name: str, node: Node) -> None:
        if not isinstance(node, Node):  # scripted scenarios run only a part of a node
            return

        def datagram(address: tuple[str, int], channel: int, payload: bytes) -> None:
            self._sent(name, self._host(address[0]), _datagram(channel, payload), len(payload))

        def frame(peer: str, data: bytes) -> None:
            self._sent(name, self._arena.name_of(peer), _frame(data), len(data))

        def call(peer: str, method: str, body: bytes, *_: Any, **__: Any) -> None:
            self._sent(name, self._arena.name_of(peer), method, len(body))

        before(node.reachability._datagrams, "send", datagram)
        before(node.peers.links, "send", frame)
        for method in ("call", "fetch", "push"):
            before(node.peers, method, call)

    def _sent(self, source: str, target: str, what: str, size: int) -> None:
        if source != target and not self._arena.world.failures:
            self.sent.append(SentMessage(self._arena.world.now, source, target, what, size))

    def _host(self, ip: str) -> str:
        host = self._arena.world.network.hosts.get(ip)
        return ip if host is None else host.name


def _roles(node: Node) -> list[str]:
    groups = [(name, node.groups.get(name)) for name in node.groups.names()]
    return [
        f"leads {name} in term {group.term}"
        for name, group in groups
        if group is not None and group.is_leader
    ]


def _tasks(node: Node) -> list[str]:
    return [
        f"{run.assignment.stage_name} {run.assignment.task} of {run.assignment.job}, "
        f"attempt {run.assignment.attempt}"
        for run in node.runner.running()
    ]


def _datagram(channel: int, payload: bytes) -> str:
    if channel == GOSSIP:
        return _decoded(lambda: type(gossip.decode_packet(payload)[0]).__name__, "gossip")
    if channel == HEARTBEAT:
        return _decoded(
            lambda: type(codec.decode(payload, raft.Datagram).part).__name__, "heartbeat"
        )
    return "dht lookup" if channel == DHT else f"datagram on channel {channel}"


def _frame(data: bytes) -> str:
    def parts() -> str:
        return ", ".join(map(_part, codec.decode(data, raft.Frame).parts))

    return _decoded(parts, "frame")


def _part(part: object) -> str:
    if isinstance(part, raft.Envelope):
        return f"{type(part.message).__name__} of {part.group}"
    return type(part).__name__


def _decoded(decode: Callable[[], str], otherwise: str) -> str:
    """Return the message description from `decode()`, or `otherwise` if decoding fails."""
    try:
        return decode()
    except ValueError:
        return otherwise
