"""`Groups`: runs all Raft groups of one node, and connects them to the clock, disk and network.

One task does the work in rounds, called turns. A turn handles completed disk writes, expired
timers, incoming frames and queued proposals, in that order. It ends by sending each peer the
messages of all groups in as few frames as possible. The work per turn is limited, so that the event
loop still serves sockets and heartbeats under load.

A second task writes to disk (`writer.py`). Idle groups cost nothing, because heartbeats are
exchanged between nodes instead of groups (`peer_monitor.py`).

Start reading at `Groups._turn`. `group.py` performs the effects of a single group.
"""

import asyncio
import heapq
import itertools
import logging
import random
import zlib
from collections import deque
from collections.abc import Callable, Sequence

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
    AppendResponse,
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
    SnapshotResponse,
    VoteRequest,
    VoteResponse,
)
from peerdisco_election.peer_monitor import GroupRole, PeerMonitor
from peerdisco_election.recovery import describe
from peerdisco_election.status import Cause

logger = logging.getLogger(__name__)


TURN_FRAME_BYTES = 1 << 20
"""Bytes of frames handled in one turn; further frames wait for the next turn."""

STALL_MIN = 0.02
"""This node has stalled if a turn takes this many seconds, or if a timer is this late."""

TURN_PROPOSALS = 1024
"""Proposals taken in one turn; further groups wait for the next."""


type Part = Envelope | NodeHeartbeat | NodeHeartbeatResponse | LedGroups

Response = (
    NodeHeartbeatResponse | AppendResponse | HeartbeatResponse | SnapshotResponse | VoteResponse
)

PART_BYTES = 96
"""Approximate size of a message without its data."""


class Groups:
    """Creates, runs and deletes all the Raft groups that one node belongs to.

    The groups make progress only while `run` is running.

    Args:
        store: The node's key-value store, which the groups share with other components.
        generation: How many times this node has started, so that peers notice a restart at once.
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
        self._stored = dict.fromkeys(storage.list_groups(store))
        self._monitor = PeerMonitor(generation, self._config)
        self._changed_groups: dict[Group, None] = {}
        self._outbox = Outbox(network.links, self._config.frame_bytes_max)
        self._inbox: deque[tuple[str, bytes]] = deque()
        self._woken: dict[Group, None] = {}
        self._completed: list[tuple[Group, int]] = []
        self._timers: Timers[Group] = Timers()
        self._timer: asyncio.TimerHandle | None = None
        self._wake_up = asyncio.Event()
        self._timer_at = float("inf")
        self._writer = Writer(store, self._on_stored)
        self._stop_reason = ""
        if network.datagrams is not None:
            network.datagrams.subscribe(CHANNEL, self._receive_datagram)

    # What the node calls.

    async def run(self) -> None:
        """Run all of this node's Raft groups until cancelled.

        If writing to disk fails, this raises an ExceptionGroup that contains the OSError.
        """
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
        """Create this node's member of a group, or find the existing member, and return it.

        The call returns once the member is on disk. To form a new group, call this on every voter's
        node. Raises Dropped if the driver has stopped, and CorruptLog if the stored copy is
        damaged.

        Args:
            name: The name of the group, which is the same on all nodes.
            voters: The initial voters. A node that joins an existing group passes none, and learns
                them from the leader.
            machine: A new state machine, to which the group applies its committed commands.
            campaign: If true, this node starts an election at once. Unless `candidate` is used, the
                other voters must have created the group before.
            candidate: The voter that campaigns. If all nodes pass the same candidate, they vote for
                it without being asked, which saves a round trip and a disk sync.
            recoveries: How many forced recoveries the group has had. A local copy with fewer is
                deleted first.
            floor: When joining, a member's `known_commit`. This node then votes for no candidate
                that lacks that entry, in case it was a member before and has deleted its log.
        """
        if self._stop_reason:
            raise Dropped(self._stop_reason)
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
            group = self._create_group(name, new, machine)
            if campaign:
                group.campaign(Cause.CREATED_FOR if candidate == self.me else Cause.CREATED)
            elif candidate:
                # Act as if the candidate's request had arrived, so the vote shares the first sync.
                group.step(candidate, VoteRequest(term=1, last_index=0, last_term=0), self.now())
        if group.formed is not None:
            await outcomes.wait_shared(group.formed)
        return group

    def open(self, name: str, machine: StateMachine) -> Group:
        """Load a group from the store, and replay its committed entries into `machine`.

        Raises KeyError if this node has no such group, and CorruptLog if its data is damaged.
        """
        if name in self._groups:
            return self._groups[name]
        # What was dissolved a moment ago may still be in the store.
        recovered = storage.load(self._store, name) if name in self._stored else None
        if recovered is None:
            raise KeyError(name)
        return self._admit(name, recovered, machine)

    def names(self) -> list[str]:
        """Return the sorted names of this node's groups, including those not yet opened."""
        return sorted({**self._stored, **self._groups})

    def get(self, name: str) -> Group | None:
        return self._groups.get(name)

    async def dissolve(self, name: str) -> None:
        """Delete this node's copy of a group, if any, and wait until the deletion is durable."""
        group = self._groups.pop(name, None)
        if group is not None:
            group.close("the group was deleted on this node")
            self._timers.set(group, None)
            self._monitor.set_role(name, None, self.now())
        self._stored.pop(name, None)
        if self._stop_reason:
            raise Dropped(self._stop_reason)
        self._wake_up.set()
        await self._writer.erase(name)

    async def recover(self, name: str, *, timeout: float) -> Recovery:
        """Force this node to become the only member of a group that has lost its majority.

        Waits until the group works again, and returns what was kept and lost. Raises KeyError for
        an unknown group, Dropped if recovery is not allowed, and Unknown after `timeout` seconds.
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
        """Queue a frame of Raft messages from a peer, or drop it if the queue is full."""
        if len(self._inbox) >= self._config.inbox_frames_max:
            self.counters.full_inbox += 1
            return
        self._inbox.append((peer, frame))
        self._wake_up.set()

    def link_lost(self, peer: str) -> None:
        """Treat `peer` as failed, because its connection closed and reconnecting was refused."""
        self.failure_hint(peer, suspected=True)
        for group in self._led_with(peer):
            group.on_peer_unreachable(peer)

    def failure_hint(self, peer: str, suspected: bool) -> None:
        """Tell this node's Raft groups whether `peer` is suspected of having failed.

        The groups that the peer leads schedule an early election, or cancel it.
        """
        if self._stop_reason:
            return
        self._update_monitor()
        now = self.now()
        if suspected:
            self._monitor.note_failure_hint(peer, now)
        else:
            self._monitor.trust(peer, now)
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

    def update_timer(self, group: Group) -> None:
        if self._timers.set(group, None if group.closed else group.core.deadline):
            self._wake_up.set()

    def leadership_changed(self, group: Group) -> None:
        self._changed_groups[group] = None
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
        """Process all pending disk completions, timers, messages and proposals of all groups once.

        Timers come before messages, so that a flood of messages cannot postpone an election.
        """
        now = self.now()
        self._excuse_stall(now - self._timer_at)
        completed = self._completed
        self._completed = []
        for group, number in completed:
            if not group.closed:
                group.on_persisted(number, now)
        self._run_timers(now)
        taken = 0
        while self._inbox and taken < TURN_FRAME_BYTES:
            peer, frame = self._inbox.popleft()
            taken += len(frame)
            self._receive(peer, frame, now)
        self._flush(now)
        self._update_monitor()
        self.counters.full_links += self._outbox.flush(
            lambda peer, size: self._monitor.note_frame_sent(peer, size, now)
        )
        self._excuse_stall(self.now() - now)
        self._schedule_wake_up()

    def _excuse_stall(self, stall: float) -> None:
        """Extend the peer and disk timeouts, because this node was frozen for `stall` seconds.

        Otherwise a busy node would blame its own delay on healthy leaders, and start needless
        elections.
        """
        if stall >= STALL_MIN:
            self._monitor.on_stall(stall)
            for group in self._timers.armed():
                group.on_stall(stall)

    def _flush(self, now: float) -> None:
        """Pass the queued proposals and reads to their Raft groups, in the order of arrival."""
        woken = self._woken
        self._woken = {}
        taken = 0
        for group in woken:
            if taken < TURN_PROPOSALS:
                taken += group.flush(now)
            else:
                self._woken[group] = None

    def _run_timers(self, now: float) -> None:
        self._update_monitor()
        due = self._monitor.tick(now)
        for peer, also_link in due.heartbeats:
            self._send_node_message(peer, self._monitor.heartbeat(peer), link=also_link)
        for peer in due.silent:
            for group in self._led_with(peer):
                group.on_peer_silent(peer)
        for peer in due.missing:
            for group in self._led_by(peer):
                group.suspect(Cause.TIMEOUT, soon=False)
        while (due_group := self._timers.due(now)) is not None:
            due_group.tick(now)

    def _schedule_wake_up(self) -> None:
        deadline = self._timers.deadline
        if self._monitor.deadline is not None:
            deadline = min(deadline, self._monitor.deadline)
        # A timer that fires too early only costs a turn, so it is not moved for every turn.
        if self._timer is not None and self.now() < self._timer_at <= deadline:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None
        self._timer_at = deadline
        if deadline < float("inf"):
            self._timer = asyncio.get_running_loop().call_at(deadline, self._wake_up.set)

    def _receive(self, peer: str, frame: bytes, now: float) -> None:
        try:
            parts = decode(frame, Frame).parts
        except BadMessage as error:
            self.counters.bad_frames += 1
            logger.debug("event=bad_frame peer=%s error=%s", peer, error)
            return
        self._note_message(peer, now, proves_link=any(map(_is_response, parts)))
        for part in parts:
            match part:
                case Envelope():
                    self._deliver(peer, part, now)
                case LedGroups():
                    self._on_led_groups(peer, part, now)
                case NodeHeartbeat() | NodeHeartbeatResponse():
                    self._on_node_message(peer, part, now, link=True)

    def _deliver(self, peer: str, envelope: Envelope, now: float) -> None:
        group = self._groups.get(envelope.group)
        if group is None:
            self.counters.unknown_groups += 1
        elif group.accepts_generation(envelope.recoveries):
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
        if not self._stop_reason:
            now = self.now()
            # Usually a heartbeat changes nothing, so it is handled without a turn.
            self._note_message(peer, now)
            self._on_node_message(peer, message, now, link=False)

    # Heartbeats between nodes.

    def _note_message(self, peer: str, now: float, *, proves_link: bool = False) -> None:
        if self._monitor.note_message(peer, now, proves_link=proves_link):
            for group in self._led_with(peer):
                group.on_peer_heard(peer)
            self._wake_up.set()  # the timer must watch for the peer's silence again

    def _on_node_message(self, peer: str, message: PairMessage, now: float, *, link: bool) -> None:
        self._update_monitor()
        if isinstance(message, NodeHeartbeat):
            response, is_trusted_again = self._monitor.on_heartbeat(peer, message, now)
            if is_trusted_again:
                for group in self._led_by(peer):
                    group.trust()
            self._send_node_message(peer, response, link=link)
        elif not self._monitor.on_response(peer, message):
            led = self._led_with(peer)
            terms = tuple((group.name, group.term) for group in led)
            recoveries = tuple((group.name, group.recoveries) for group in led if group.recoveries)
            self._outbox.add(peer, LedGroups(self._generation, terms, recoveries))
            self._wake_up.set()

    def _on_led_groups(self, peer: str, led_groups: LedGroups, now: float) -> None:
        """Handle a peer's list of the Raft groups that it currently leads.

        If we follow the peer in a group that is not listed, an election is scheduled for that
        group.
        """
        self._update_monitor()
        is_trusted_again = self._monitor.note_group_list(peer, led_groups.generation, now)
        terms = dict(led_groups.groups)
        recoveries = dict(led_groups.recoveries)
        for group in self._led_by(peer):
            if group.name not in terms:
                group.on_leader_resigned()
            elif is_trusted_again:
                group.trust()
        for name, term in led_groups.groups:
            listed = self._groups.get(name)
            if listed is not None and (listed.leader, listed.term) != (peer, term):
                # Treat the claim as a heartbeat. We then follow the peer, or tell it our newer
                # term.
                self._deliver(peer, Envelope(name, Heartbeat(term), recoveries.get(name, 0)), now)

    def _send_node_message(self, peer: str, message: PairMessage, *, link: bool) -> None:
        datagrams = self._network.datagrams
        address = self._network.address_of(peer)
        if datagrams is not None and address is not None:
            datagrams.send(address, CHANNEL, encode(Datagram(message)))
        else:
            link = True
        if link:
            self._outbox.add(peer, message)
            self._wake_up.set()

    def _update_monitor(self) -> None:
        """Tell the heartbeat monitor about the groups whose leader or members have changed."""
        while self._changed_groups:
            changed = self._changed_groups
            self._changed_groups = {}
            for group in changed:
                if group.closed:
                    continue
                if group.is_leader:
                    role = GroupRole(group.term, led=self._other_members(group))
                else:
                    role = GroupRole(group.term, followed=group.leader)
                for peer in self._monitor.set_role(group.name, role, self.now()):
                    group.on_peer_silent(peer)

    def _other_members(self, group: Group) -> tuple[str, ...]:
        return tuple(
            peer for peer in quorum.all_members(group.core.configuration) if peer != self.me
        )

    def _led_by(self, peer: str) -> list[Group]:
        self._update_monitor()
        return [self._groups[name] for name in self._monitor.led_by(peer)]

    def _led_with(self, peer: str) -> list[Group]:
        self._update_monitor()
        return [self._groups[name] for name in self._monitor.led_with(peer)]

    # Adding and removing groups.

    def _create_group(self, name: str, new: Recovered, machine: StateMachine) -> Group:
        group = self._admit(name, new, machine)
        group.formed = asyncio.get_running_loop().create_future()
        self.persist(
            group, 0, storage.encode_descriptor(name, new.configuration, new.recoveries, new.floor)
        )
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
        self._stop_reason = reason
        if self._timer is not None:
            self._timer.cancel()
        for group in self._groups.values():
            group.close(reason)
        self._writer.end(reason)


class Timers[G]:
    """A priority queue of deadlines, with at most one deadline for each group.

    A deadline that is changed or removed stays in the heap, and is skipped when it reaches the top.
    """

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, G]] = []
        self._armed: dict[G, float] = {}
        self._numbers = itertools.count()

    def set(self, group: G, deadline: float | None) -> bool:
        """Set a group's deadline, or remove it if None. Returns True if a new deadline was set."""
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
        """The earliest deadline of any group, or infinity if there is none."""
        while self._heap and self._armed.get(self._heap[0][2]) != self._heap[0][0]:
            heapq.heappop(self._heap)
        return self._heap[0][0] if self._heap else float("inf")

    def due(self, now: float) -> G | None:
        """Remove and return a group whose deadline has passed, or return None if there is none."""
        if self.deadline > now:
            return None
        _, _, group = heapq.heappop(self._heap)
        del self._armed[group]
        return group


class Outbox:
    """Collects the outgoing messages of all groups, and sends them in as few frames as possible.

    The messages to each peer stay in order.
    """

    def __init__(self, links: Links, frame_bytes_max: int) -> None:
        self._links = links
        self._frame_bytes_max = frame_bytes_max
        self._parts: dict[str, list[Part]] = {}

    def add(self, peer: str, part: Part) -> None:
        self._parts.setdefault(peer, []).append(part)

    def flush(self, on_sent: Callable[[str, int], None]) -> int:
        """Send all queued Raft messages, and return the number of frames that were dropped.

        `on_sent` receives the peer and the size of each frame.
        """
        parts = self._parts
        self._parts = {}
        dropped = 0
        for peer, queued in parts.items():
            for frame in self._frames(queued):
                data = encode(frame)
                dropped += not self._links.send(peer, data)
                on_sent(peer, len(data))
        return dropped

    def _frames(self, parts: list[Part]) -> list[Frame]:
        frames: list[Frame] = []
        batch: list[Part] = []
        size = 0
        for part in parts:
            part_size = _size_of(part)
            if batch and size + part_size > self._frame_bytes_max:
                frames.append(Frame(tuple(batch)))
                batch = []
                size = 0
            batch.append(part)
            size += part_size
        return [*frames, Frame(tuple(batch))]


def _is_response(part: Part) -> bool:
    return isinstance(part.message if isinstance(part, Envelope) else part, Response)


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
