"""Many protocol cores in one process, with virtual time and a network that can fail.

Every message is encoded and decoded on the way. Nothing here awaits anything. Tests and
`benchmarks/scale_parts/gossip.py` use it.
"""

import functools
import heapq
import random
from collections.abc import Callable
from dataclasses import dataclass, field

from peerdisco_common.codec import encode
from peerdisco_gossip.core import Core, Received
from peerdisco_gossip.keys import id_from_bytes
from peerdisco_gossip.limits import PAYLOAD_BYTES_MAX
from peerdisco_gossip.members import Address, MemberChanged, MemberState
from peerdisco_gossip.messages import decode_member_list, decode_packet
from peerdisco_gossip.outbox import PushPull, Send


@functools.cache
def node_id(name):
    """A readable id: the name in front, dashes not being base32, padded with 'z'."""
    return name.ljust(32, "z") if name.isalpha() else id_from_bytes(name.encode().ljust(20))


@dataclass(slots=True)
class Event:
    """A membership change as one node saw it."""

    time: float
    node: str
    about: str
    state: MemberState
    previous: MemberState | None


@dataclass(slots=True)
class Node:
    """A core and what the world does to it."""

    name: str
    address: Address
    core: Core
    generation: int
    crashed: bool = False
    busy_until: float = 0.0
    held_until: float = 0.0
    ticks_at: float = field(default=float("inf"))


class World:
    """Nodes, links and one heap of what happens when."""

    def __init__(self, config, seed=1, loss=0.0):
        self.config = config
        self.rng = random.Random(f"{seed}/world")
        self.seed = seed
        self.loss = loss
        self.now = 0.0
        self.nodes: dict[str, Node] = {}
        self._hosts: dict[Address, str] = {}
        self.names: dict[str, str] = {}
        self.events: list[Event] = []
        self.on_packet: Callable[[Node, Node, Received], None] | None = None
        self.packets = 0
        self.packet_bytes = 0
        self.exchanged_bytes = 0
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._order = 0
        self._cuts: dict[tuple[str, str], None] = {}

    # -- nodes

    def add(self, name, generation=1):
        """Start a node; a node of the same name is replaced, as by a restart."""
        number = len(self.nodes)
        address = (f"10.0.{number // 250}.{number % 250 + 1}", 8990)
        if name in self.nodes:
            address = self.nodes[name].address
        rng = random.Random(f"{self.seed}/{name}/{generation}")
        core = Core(node_id(name), generation, address, self.config, rng, self.now)
        node = self.nodes[name] = Node(name, address, core, generation)
        self.names[node_id(name)] = self._hosts[address] = name
        core.start(self.now)
        self._schedule_tick(node)
        return node

    def cluster(self, names):
        """Start nodes that all join through the first."""
        first: str | None = None
        for name in names:
            self.add(name)
            if first is None:
                first = name
            else:
                self.join(name, first)

    def introduce(self, names):
        """Start nodes that know each other already."""
        cores = [self.add(name).core for name in names]
        for core in cores[1:]:
            cores[0].merge(core.member_list(self.now), self.now)
        for core in cores:
            core.merge(cores[0].member_list(self.now), self.now)
            core._queue.clear()

    def join(self, name, seed):
        node = self.nodes[name]
        request = node.core.member_list(self.now)
        self._push_pull(node, self.nodes[seed].address, request)

    def crash(self, name):
        self.nodes[name].crashed = True

    def stall(self, name, seconds):
        """The node stands still; what arrives meanwhile waits."""
        self.nodes[name].busy_until = self.now + seconds

    def hold(self, name, seconds):
        """The node runs, but what it sends and what it is sent waits (Lifeguard's anomaly)."""
        self.nodes[name].held_until = self.now + seconds

    def suspect(self, name, about):
        node = self.nodes[name]
        self._perform(node, node.core.suspect(node_id(about), self.now))

    def set_metadata(self, name, key, value):
        node = self.nodes[name]
        self._perform(node, node.core.set_metadata(key, value))

    def depart(self, name, back_in_s=None):
        node = self.nodes[name]
        self._perform(node, node.core.depart(self.now, back_in_s))

    # -- links

    def cut(self, one_side, other_side):
        others = list(other_side)
        for one in one_side:
            for other in others:
                self._cuts[(one, other)] = self._cuts[(other, one)] = None

    def cut_one_way(self, source, target):
        self._cuts[(source, target)] = None

    def heal(self):
        self._cuts.clear()

    # -- time

    def run(self, seconds):
        """Let time pass."""
        end = self.now + seconds
        while self._heap and self._heap[0][0] <= end:
            self.now, _, happen = heapq.heappop(self._heap)
            happen()
        self.now = end

    def run_until(self, condition, limit):
        """Let time pass until the condition holds; the time that took. Fails at the limit."""
        start = self.now
        while not condition():
            assert self.now - start < limit, f"not within {limit} s"
            assert self._heap
            self.now, _, happen = heapq.heappop(self._heap)
            happen()
        return self.now - start

    # -- views

    def state(self, name, about):
        """What one node believes of another."""
        record = self.nodes[name].core.members.get(node_id(about))
        return record.state if record is not None else None

    def living(self):
        return [node for node in self.nodes.values() if not node.crashed]

    def all_believe(self, about, state):
        """Whether every living other node believes this."""
        others = [node.name for node in self.living() if node.name != about]
        return all(self.state(name, about) == state for name in others)

    def is_converged(self):
        """Whether every living node sees exactly the living ones as alive."""
        living = {node_id(node.name): None for node in self.living()}
        for node in self.living():
            records = node.core.members.all()
            alive = {r.id for r in records if r.state == MemberState.ALIVE}
            if alive != living.keys() or any(r.state == MemberState.SUSPECT for r in records):
                return False
        return True

    def seen(self, state, about=None):
        """The events that brought somebody into this state."""
        return [
            event
            for event in self.events
            if event.state == state
            and event.previous != state
            and (about is None or event.about == about)
        ]

    # -- machinery

    def at(self, delay, happen):
        self._order += 1
        heapq.heappush(self._heap, (self.now + delay, self._order, happen))

    def _schedule_tick(self, node):
        deadline = max(node.core.deadline, self.now)
        if deadline < node.ticks_at:
            node.ticks_at = deadline
            self.at(deadline - self.now, lambda: self._tick(node))

    def _tick(self, node):
        node.ticks_at = float("inf")
        if self._is_down(node):
            return
        if node.busy_until > self.now:
            node.ticks_at = node.busy_until
            self.at(node.busy_until - self.now, lambda: self._tick(node))
            return
        self._tick_if_due(node)
        self._schedule_tick(node)

    def _tick_if_due(self, node):
        if node.core.deadline <= self.now:
            self._perform(node, node.core.tick(self.now))

    def _is_down(self, node):
        return node.crashed or self.nodes[node.name] is not node

    def _perform(self, node, effects):
        for effect in effects:
            match effect:
                case Send():
                    self._send(node, effect)
                case PushPull():
                    self._push_pull(node, effect.address, node.core.begin_push_pull(self.now))
                case MemberChanged():
                    about = self.names[effect.member.id]
                    self.events.append(
                        Event(self.now, node.name, about, effect.member.state, effect.previous)
                    )
        self._schedule_tick(node)

    def _send(self, source, effect):
        data = encode(effect.packet)
        assert len(data) <= PAYLOAD_BYTES_MAX, len(data)
        self.packets += 1
        self.packet_bytes += len(data)
        target = self._hosts.get(effect.address)
        if target is None or (source.name, target) in self._cuts:
            return
        if self.rng.random() < self.loss:
            return
        delay = max(0.0, source.held_until - self.now) + self.rng.uniform(0.0005, 0.002)
        self.at(delay, lambda: self._deliver(source, self.nodes[target], data))

    def _deliver(self, source, target, data):
        if self._is_down(target):
            return
        if self._waits(target, lambda: self._deliver(source, target, data)):
            return
        self._tick_if_due(target)
        body, updates = decode_packet(data)
        received = Received(node_id(source.name), source.address, body, updates)
        if self.on_packet is not None:
            self.on_packet(source, target, received)
        self._perform(target, target.core.receive(received, self.now))

    def _waits(self, node, happen):
        """Whether a node cannot be reached yet; then it happens as soon as it can."""
        free_at = max(node.busy_until, node.held_until)
        if free_at > self.now:
            self.at(free_at - self.now, happen)
        return free_at > self.now

    def _push_pull(self, source, address, request, until=None):
        """Compare two views over TCP, within a timeout."""
        if address not in self._hosts:
            return
        target = self.nodes[self._hosts[address]]
        until = until or self.now + self.config.exchange_timeout_s
        data = encode(request)
        self.exchanged_bytes += len(data)
        self.at(
            max(0.0, source.held_until - self.now) + 0.003,
            lambda: self._answer(source, target, decode_member_list(data), until),
        )

    def _answer(self, source, target, request, until):
        is_cut = not self._cuts.keys().isdisjoint(
            ((source.name, target.name), (target.name, source.name))
        )
        if self._is_down(target) or is_cut or self.now > until:
            return
        if self._waits(target, lambda: self._answer(source, target, request, until)):
            return
        self._tick_if_due(target)
        answer, effects = target.core.answer_push_pull(request, self.now)
        data = encode(answer)
        self.exchanged_bytes += len(data)
        self._perform(target, effects)
        self.at(
            0.003, lambda: self._conclude(source, target, request, decode_member_list(data), until)
        )

    def _conclude(self, source, target, request, answer, until):
        if self._is_down(source) or self.now > until:
            return
        if self._waits(source, lambda: self._conclude(source, target, request, answer, until)):
            return
        self._tick_if_due(source)
        follow_up, effects = source.core.continue_push_pull(request, answer, self.now)
        self._perform(source, effects)
        if follow_up is not None:
            self._push_pull(source, target.address, follow_up, until)
