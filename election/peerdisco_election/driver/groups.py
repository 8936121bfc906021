"""All Raft groups of one node: the driver that gives them a clock, a store and a network.

Everything happens in *turns* of one task: deadlines first, then completed writes, frames and
proposals, and at the end one frame to each peer with the messages of all groups. A turn is
bounded, so that under load the loop still gets to sockets and heartbeats. A second task commits
the writes of the turns (`writer.py`). Quiet groups cost nothing: `pairs.py` watches
nodes instead.

Start reading at `Groups._turn`. What one group does with effects is in `group.py`.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
import logging
import random
import zlib
from collections import deque
from collections.abc import Sequence
from typing import Generic, TypeVar

from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_election import quorum
from peerdisco_election.config import RaftConfig
from peerdisco_election.core import Core
from peerdisco_election.driver import outcomes, storage
from peerdisco_election.driver.group import Group
from peerdisco_election.driver.ports import CHANNEL, Address, Counters, Links, Network, StateMachine
from peerdisco_election.driver.writer import Writer
from peerdisco_election.errors import Dropped
from peerdisco_election.log import Recovered
from peerdisco_election.membership import configuration
from peerdisco_election.messages import (
    Append,
    Datagram,
    Envelope,
    Frame,
    GroupMessage,
    Heartbeat,
    HeartbeatResponse,
    LedGroups,
    NodeHeartbeat,
    NodeHeartbeatResponse,
    PairMessage,
    Recovery,
    SnapshotChunk,
    VoteRequest,
)
from peerdisco_election.pairs import Pairs, View
from peerdisco_election.recovery import describe
from peerdisco_election.status import Cause

logger = logging.getLogger(__name__)


TURN_FRAME_BYTES = 1 << 20
"""Bytes of frames handled in one turn; further frames wait for the next turn."""

STALL_MIN = 0.02
"""A turn that takes longer, or a timer that fires later, in seconds, is a stall of this node."""

TURN_PROPOSALS = 1024
"""Proposals taken in one turn; further groups wait for the next."""

G = TypeVar("G")

Part = Envelope | NodeHeartbeat | NodeHeartbeatResponse | LedGroups

PART_BYTES = 96
"""Approximate size of a message without its data."""


class Groups:
    """All Raft groups of a node. `run` must be running for anything to become durable.

    Args:
        store: The node's store, which all groups share with other components.
        generation: Counts the starts of this node, so that peers notice a restart at once.
    """

    def __init__(
        self,
        me: str,
        store: storage.Store,
        network: Network,
        rng: random.Random,
        config: RaftConfig | None = None,
        *,
        generation: int = 0,
    ) -> None:
        self.me = me
        self.counters = Counters()
        self.elections_won = 0
        """How often this node has become the leader of a group after its first term."""
        self._store = store
        self._network = network
        self._rng = rng
        self._config = config or RaftConfig()
        self._generation = generation
        self._groups: dict[str, Group] = {}
        self._stored = dict.fromkeys(storage.groups(store))
        self._pairs = Pairs(generation, self._config)
        self._changed: dict[Group, None] = {}
        self._outbox = Outbox(network.links, self._config.frame_bytes_max)
        self._inbox: deque[tuple[str, bytes]] = deque()
        self._woken: dict[Group, None] = {}
        self._completed: list[tuple[Group, int]] = []
        self._timers: Timers[Group] = Timers()
        self._timer: asyncio.TimerHandle | None = None
        self._wake_up = asyncio.Event()
        self._timer_at = float("inf")
        self._writer = Writer(store, self._on_stored)
        self._ended = ""
        if network.datagrams is not None:
            network.datagrams.subscribe(CHANNEL, self._receive_datagram)

    # What the node calls.

    async def run(self) -> None:
        """Serve until cancelled. Raises OSError, in a group, when the store fails."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._serve())
                tasks.create_task(self._writer.run())
        finally:
            self._end("this node is stopping")

    async def create(
        self,
        name: str,
        voters: Sequence[str],
        machine: StateMachine,
        *,
        campaign: bool = False,
        candidate: str = "",
        recoveries: int = 0,
        floor: tuple[int, int] = (0, 0),
    ) -> Group:
        """Form a group on this node, or return the one that is here; durable when this returns.

        Call it on each voter's node. `campaign` makes one of them start an election at once. If all
        calls name it as the `candidate`, the others vote for it with their first sync, without a
        request; otherwise they must have created the group before it. A node that joins an existing
        group creates it with no voters and learns them from the leader. `floor` is a member's
        `known_commit`: the new member votes for no candidate without that entry, as it may have
        dissolved the group before. A copy with fewer `recoveries` than the leader's is deleted
        first, and the group needs a new machine. Raises Dropped and CorruptLog.
        """
        if self._ended:
            raise Dropped(self._ended)
        group = self._groups.get(name)
        if group is None and storage.is_outdated(self._store, name, recoveries):
            await self.dissolve(name)  # the outdated copy is not read, as it may be damaged
            group = self._groups.get(name)
        if group is None and name in self._stored:
            group = self.open(name, machine)
        while group is not None and (group.superseded or group.recoveries < recoveries):
            await self.dissolve(name)
            group = self._groups.get(name)  # another call may have formed it meanwhile
        if group is None:
            new = Recovered(configuration(voters), recoveries=recoveries, floor=floor)
            group = self._form(name, new, machine)
            if campaign:
                group.campaign(Cause.CREATED_FOR if candidate == self.me else Cause.CREATED)
            elif candidate:
                group.step(candidate, VoteRequest(1, 0, 0), self.now())
        if group.formed is not None:
            await outcomes.shared(group.formed)
        return group

    def open(self, name: str, machine: StateMachine) -> Group:
        """Open a group found in the store. Raises KeyError and CorruptLog.

        The state machine is brought to the last commit index that this node had written.
        """
        if name in self._groups:
            return self._groups[name]
        # What was dissolved a moment ago may still be in the store.
        recovered = storage.recover(self._store, name) if name in self._stored else None
        if recovered is None:
            raise KeyError(name)
        return self._admit(name, recovered, machine)

    def names(self) -> list[str]:
        """All groups of this node, sorted, including those that are not open yet."""
        return sorted({**self._stored, **self._groups})

    def get(self, name: str) -> Group | None:
        return self._groups.get(name)

    async def dissolve(self, name: str) -> None:
        """Delete the group from this node, durably. Idempotent."""
        group = self._groups.pop(name, None)
        if group is not None:
            group.close("the group was deleted on this node")
            self._timers.set(group, None)
            self._pairs.see(name, None, self.now())
        self._stored.pop(name, None)
        if self._ended:
            raise Dropped(self._ended)
        self._wake_up.set()
        await self._writer.erase(name)

    async def recover(self, name: str, *, timeout: float) -> Recovery:
        """Make this node the only member of a group that lost its majority (`recovery.py`).

        Returns what was kept and lost, once that is durable and the group works again. Raises
        KeyError, Dropped when it is not allowed, and Unknown after `timeout` seconds.
        """
        group = self._groups[name]
        recovery = group.recover()
        logger.warning(
            f"event=group_recovered group={name} recovery={recovery.number} {describe(recovery)}"
        )
        await group.wait_for_leader(timeout=timeout)
        await group.read_index(timeout=timeout)
        return recovery

    def receive(self, peer: str, frame: bytes) -> None:
        """Queue a frame from an authenticated peer for the next turn; drop it if too many wait."""
        if len(self._inbox) >= self._config.inbox_frames_max:
            self.counters.full_inbox += 1
            return
        self._inbox.append((peer, frame))
        self._wake_up.set()

    def link_lost(self, peer: str) -> None:
        """Treat a peer as gone, after its stream closed and the reconnect was refused."""
        self.failure_hint(peer, suspected=True)
        for group in self._led_with(peer):
            group.unreachable(peer)

    def failure_hint(self, peer: str, suspected: bool) -> None:
        """Suspect the peer as a leader, or trust it again, as gossip does."""
        if self._ended:
            return
        self._count_pairs()
        now = self.now()
        if suspected:
            self._pairs.doubt(peer, now)
        else:
            self._pairs.trust(peer, now)
        for group in self._led_by(peer):
            if suspected:
                group.suspect(Cause.FAILURE_HINT, soon=True)
            else:
                group.trust()

    # What a group calls (its Hub).

    def now(self) -> float:
        return asyncio.get_running_loop().time()

    def wake(self, group: Group) -> None:
        self._woken[group] = None
        self._wake_up.set()

    def persist(self, group: Group, number: int, writes: Sequence[storage.Write]) -> None:
        self._writer.persist(group, number, writes)

    def post(self, to: str, group: str, message: GroupMessage) -> None:
        known = self._groups.get(group)
        self._outbox.add(to, Envelope(group, message, known.recoveries if known else 0))
        self._wake_up.set()

    def rearm(self, group: Group) -> None:
        if self._timers.set(group, None if group.closed else group.core.deadline):
            self._wake_up.set()

    def leadership_changed(self, group: Group) -> None:
        self._changed[group] = None
        self._wake_up.set()

    # Turns.

    async def _serve(self) -> None:
        while True:
            await self._wake_up.wait()
            self._turn()
            self._wake_up.clear()
            if self._inbox or self._woken or self._completed:
                # Whatever else is ready in this loop goes first: its input joins the next turn.
                self._wake_up.set()
                await asyncio.sleep(0)

    def _turn(self) -> None:
        """Run one turn: deadlines before messages, so that a flood cannot postpone an election."""
        now = self.now()
        self._discount(now - self._timer_at)
        completed, self._completed = self._completed, []
        for group, number in completed:
            if not group.closed:
                group.persisted(number, now)
        self._expire(now)
        taken = 0
        while self._inbox and taken < TURN_FRAME_BYTES:
            peer, frame = self._inbox.popleft()
            taken += len(frame)
            self._receive(peer, frame, now)
        self._flush(now)
        self._count_pairs()
        self.counters.full_links += self._outbox.flush()
        self._discount(self.now() - now)
        self._arm()

    def _discount(self, stall: float) -> None:
        """Do not count time in which this node was stalled as a failure of peers or the disk."""
        if stall >= STALL_MIN:
            self._pairs.stalled(stall)
            for group in self._timers.armed():
                group.stalled(stall)

    def _flush(self, now: float) -> None:
        """Pass the queued proposals and reads to the cores, in the order of their arrival."""
        woken, self._woken = self._woken, {}
        taken = 0
        for group in woken:
            if taken < TURN_PROPOSALS:
                taken += group.flush(now)
            else:
                self._woken[group] = None

    def _expire(self, now: float) -> None:
        self._count_pairs()
        due = self._pairs.tick(now)
        for peer, also_link in due.heartbeats:
            self._send_pair(peer, self._pairs.heartbeat(peer), link=also_link)
        for peer in due.silent:
            for group in self._led_with(peer):
                group.silent(peer)
        for peer in due.missing:
            for group in self._led_by(peer):
                group.suspect(Cause.TIMEOUT, soon=False)
        while (one := self._timers.due(now)) is not None:
            one.tick(now)

    def _arm(self) -> None:
        at = self._timers.deadline
        if self._pairs.deadline is not None:
            at = min(at, self._pairs.deadline)
        # A timer that fires too early only costs a turn, so it is not moved for every turn.
        if self._timer is not None and self.now() < self._timer_at <= at:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_at = None, at
        if at < float("inf"):
            self._timer = asyncio.get_running_loop().call_at(at, self._wake_up.set)

    def _receive(self, peer: str, frame: bytes, now: float) -> None:
        try:
            parts = decode(frame, Frame).parts
        except BadMessage as error:
            self.counters.bad_frames += 1
            logger.debug("event=bad_frame peer=%s error=%s", peer, error)
            return
        self._heard(peer, now)
        for part in parts:
            match part:
                case Envelope():
                    self._deliver(peer, part, now)
                case LedGroups():
                    self._on_leading(peer, part, now)
                case NodeHeartbeat() | NodeHeartbeatResponse():
                    self._on_pair(peer, part, now, link=True)

    def _deliver(self, peer: str, envelope: Envelope, now: float) -> None:
        group = self._groups.get(envelope.group)
        if group is None:
            self.counters.unknown_groups += 1
        elif group.admits(envelope.recoveries):
            group.step(peer, envelope.message, now)
        else:
            self.counters.other_recoveries += 1
            if envelope.recoveries < group.recoveries:
                # Any message will do: its recovery generation shows the peer that it was removed.
                self.post(peer, group.name, HeartbeatResponse(0))

    def _receive_datagram(self, peer: str, address: Address, payload: bytes) -> None:  # noqa: ARG002
        try:
            message = decode(payload, Datagram).part
        except BadMessage:
            self.counters.bad_frames += 1
            return
        if not self._ended:
            now = self.now()
            # Usually a heartbeat changes nothing, so it is handled without a turn.
            self._heard(peer, now)
            self._on_pair(peer, message, now, link=False)

    # Pairs of nodes.

    def _heard(self, peer: str, now: float) -> None:
        if self._pairs.heard(peer, now):
            for group in self._led_with(peer):
                group.audible(peer)
            self._wake_up.set()  # the timer must watch for the peer's silence again

    def _on_pair(self, peer: str, message: PairMessage, now: float, *, link: bool) -> None:
        self._count_pairs()
        if isinstance(message, NodeHeartbeat):
            response, withdrawn = self._pairs.heartbeat_received(peer, message, now)
            if withdrawn:
                for group in self._led_by(peer):
                    group.trust()
            self._send_pair(peer, response, link=link)
        elif not self._pairs.response_received(peer, message):
            led = self._led_with(peer)
            terms = tuple((group.name, group.term) for group in led)
            recoveries = tuple((group.name, group.recoveries) for group in led if group.recoveries)
            self._outbox.add(peer, LedGroups(self._generation, terms, recoveries))
            self._wake_up.set()

    def _on_leading(self, peer: str, leading: LedGroups, now: float) -> None:
        """Trust the peer in the groups that it lists as led, and disown it in all others."""
        self._count_pairs()
        withdrawn = self._pairs.listed(peer, leading.generation, now)
        terms, recoveries = dict(leading.groups), dict(leading.recoveries)
        for group in self._led_by(peer):
            if group.name not in terms:
                group.disown()
            elif withdrawn:
                group.trust()
        for name, term in leading.groups:
            listed = self._groups.get(name)
            if listed is not None and (listed.leader, listed.term) != (peer, term):
                self._deliver(peer, Envelope(name, Heartbeat(term), recoveries.get(name, 0)), now)

    def _send_pair(self, peer: str, message: PairMessage, *, link: bool) -> None:
        datagrams, address = self._network.datagrams, self._network.address_of(peer)
        if datagrams is not None and address is not None:
            datagrams.send(address, CHANNEL, encode(Datagram(message)))
        else:
            link = True
        if link:
            self._outbox.add(peer, message)
            self._wake_up.set()

    def _count_pairs(self) -> None:
        while self._changed:
            changed, self._changed = self._changed, {}
            for group in changed:
                if group.closed:
                    continue
                if group.is_leader:
                    view = View(group.term, led=self._others(group))
                else:
                    view = View(group.term, followed=group.leader)
                for peer in self._pairs.see(group.name, view, self.now()):
                    group.silent(peer)

    def _others(self, group: Group) -> tuple[str, ...]:
        return tuple(peer for peer in quorum.everyone(group.core.configuration) if peer != self.me)

    def _led_by(self, peer: str) -> list[Group]:
        self._count_pairs()
        return [self._groups[name] for name in self._pairs.led_by(peer)]

    def _led_with(self, peer: str) -> list[Group]:
        self._count_pairs()
        return [self._groups[name] for name in self._pairs.led_with(peer)]

    # Adding and removing groups.

    def _form(self, name: str, new: Recovered, machine: StateMachine) -> Group:
        group = self._admit(name, new, machine)
        group.formed = asyncio.get_running_loop().create_future()
        self.persist(group, 0, storage.describe(name, new.configuration, new.recoveries, new.floor))
        return group

    def _admit(self, name: str, recovered: Recovered, machine: StateMachine) -> Group:
        core = Core(
            self.me,
            recovered,
            self._config,
            self._rng,
            self.now(),
            watched=True,
            salt=zlib.crc32(name.encode()),
        )
        group = self._groups[name] = Group(self, name, core, machine, recovered)
        group.start()
        return group

    def _on_stored(self, group: Group, number: int) -> None:
        self._stored[group.name] = None
        self._completed.append((group, number))
        if group.formed is not None and not group.formed.done():
            group.formed.set_result(None)
        self._wake_up.set()

    def _end(self, reason: str) -> None:
        self._ended = reason
        if self._timer is not None:
            self._timer.cancel()
        for group in self._groups.values():
            group.close(reason)
        self._writer.end(reason)


class Timers(Generic[G]):
    """At most one deadline for each group.

    All deadlines share one heap. A deadline that was changed stays in the heap, and is skipped.
    """

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, G]] = []
        self._armed: dict[G, float] = {}
        self._numbers = itertools.count()

    def set(self, group: G, deadline: float | None) -> bool:
        """Set or remove the group's deadline; return whether a new one was set."""
        if deadline is None:
            self._armed.pop(group, None)
        elif self._armed.get(group) != deadline:
            self._armed[group] = deadline
            heapq.heappush(self._heap, (deadline, next(self._numbers), group))
            return True
        return False

    def armed(self) -> list[G]:
        return [*self._armed]

    @property
    def deadline(self) -> float:
        """The earliest deadline; infinity when there is none."""
        while self._heap and self._armed.get(self._heap[0][2]) != self._heap[0][0]:
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else float("inf")

    def due(self, now: float) -> G | None:
        """Remove and return the next group whose deadline has passed."""
        if self.deadline > now:
            return None
        _, _, group = heapq.heappop(self._heap)
        del self._armed[group]
        return group


class Outbox:
    """The parts of frames that wait for the end of the turn, by peer, in order.

    Each peer is sent as few frames as possible.
    """

    def __init__(self, links: Links, frame_bytes_max: int) -> None:
        self._links = links
        self._frame_bytes_max = frame_bytes_max
        self._parts: dict[str, list[Part]] = {}

    def add(self, peer: str, part: Part) -> None:
        self._parts.setdefault(peer, []).append(part)

    def flush(self) -> int:
        """Send everything; returns how many frames the links dropped."""
        parts, self._parts = self._parts, {}
        dropped = 0
        for peer, queued in parts.items():
            for frame in self._frames(queued):
                dropped += not self._links.send(peer, encode(frame))
        return dropped

    def _frames(self, parts: list[Part]) -> list[Frame]:
        frames: list[Frame] = []
        gathered: list[Part] = []
        size = 0
        for part in parts:
            weight = _size_of(part)
            if gathered and size + weight > self._frame_bytes_max:
                frames.append(Frame(tuple(gathered)))
                gathered, size = [], 0
            gathered.append(part)
            size += weight
        return [*frames, Frame(tuple(gathered))]


def _size_of(part: Part) -> int:
    if isinstance(part, LedGroups):
        return PART_BYTES * len(part.groups)
    if not isinstance(part, Envelope):
        return PART_BYTES
    match part.message:
        case Append(entries=entries):
            return PART_BYTES + sum(len(entry.data) + 16 for entry in entries)
        case SnapshotChunk(data=data):
            return PART_BYTES + len(data)
        case _:
            return PART_BYTES
