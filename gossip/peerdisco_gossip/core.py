"""`Core`: the membership protocol of one node, as a state machine. Start reading here.

Every node keeps its own table of the cluster's members. Four mechanisms keep the tables accurate:

- Failure detection (`detector.py`). Each node pings one member per interval. A member that does not
  respond is suspected, and is declared dead unless it refutes the suspicion in time.
- Gossip (`merger.py`, `broadcast.py`). A node that learns something new passes it on, both on its
  probe packets and in extra packets to a few random members.
- Push-pull (`checksums.py`). Now and then, two nodes compare their tables over TCP, to repair
  whatever gossip has missed. This is also how a node joins.
- Reconnection (`Core._reconnect`). Dead members are pinged occasionally, so that partitions heal.

This module is pure: it has no clock, network or tasks. Each input is a method that receives the
current time and returns effects, which the driver (`membership.py`) performs in order. The driver
calls `tick` once `deadline` has passed, and does so before it delivers any later message. A late
tick thus tells the core that this node has stalled, and must not blame others for their silence.
"""

import math
import random
from typing import NamedTuple

from msgspec.structs import replace

from peerdisco_gossip.awareness import Awareness
from peerdisco_gossip.broadcast import BroadcastQueue
from peerdisco_gossip.checksums import find_differing_buckets
from peerdisco_gossip.config import GossipConfig
from peerdisco_gossip.detector import Detector
from peerdisco_gossip.duplicates import KNOWN_S, Duplicate, known_s, may_continue
from peerdisco_gossip.members import (
    Address,
    MemberChanged,
    MemberState,
    MemberTable,
    Record,
    SaysEphemeral,
)
from peerdisco_gossip.merger import ClaimMerger
from peerdisco_gossip.messages import (
    Ack,
    Alive,
    Body,
    Gossip,
    MemberList,
    Nack,
    Ping,
    PingRequest,
    Row,
    StartInfo,
    Update,
)
from peerdisco_gossip.outbox import Effect, Outbox

DEPART_FANOUT = 32
"""The number of members that a departing node notifies directly."""

RESTORED_TRIES = 3
"""How many peers from the saved member list are contacted in each reconnect interval."""

RETURN_COMPARISONS_PER_S = 50
"""The average rate at which the cluster starts push-pulls with a member that has come back."""


class Received(NamedTuple):
    """An incoming gossip packet that has been authenticated and decoded.

    Attributes:
        address: The packet's source address, to which responses are sent.
    """

    sender: str
    address: Address
    body: Body
    updates: tuple[Update, ...] = ()


class Core:
    """The SWIM membership state machine of one node, which performs no I/O.

    Its methods return effects, such as packets to send, which the caller must perform in order.

    Args:
        generation: How many times this node has started, including this start.
        advertise: The IP address and port at which other nodes reach this node.
        rng: A random number generator that nothing else uses.
        now: The current event loop time. No timer runs until `start` is called.
        says_ephemeral: Recognises short-lived members by their metadata. By default there are none.
    """

    def __init__(
        self,
        me: str,
        generation: int,
        advertise: Address,
        config: GossipConfig,
        rng: random.Random,
        now: float,
        says_ephemeral: SaysEphemeral | None = None,
    ) -> None:
        self._config = config
        self._rng = rng
        self.awareness = Awareness(config.awareness_max)
        self._queue = BroadcastQueue(
            config.queue_bytes_max, config.metadata_share, config.retransmit_mult
        )
        self.members = MemberTable(says_ephemeral)
        self._outbox = Outbox(self._queue, self.members)
        record = Record(
            id=me,
            address=advertise,
            generation=generation,
            incarnation=0,
            state=MemberState.ALIVE,
            since=now,
        )
        self.merger = ClaimMerger(
            me=record,
            members=self.members,
            queue=self._queue,
            outbox=self._outbox,
            awareness=self.awareness,
            config=config,
        )
        self.detector = Detector(self.merger, self._outbox, self.awareness, config, rng)
        self._next_gossip = self._next_push_pull = self._next_reconnect = math.inf
        self._push_pull_pause = config.probe_interval_s / 2
        """The pause doubles after each push-pull, so that a new cluster converges quickly."""
        self._returned: Record | None = None
        self._timer_due_at = math.inf
        """The next deadline apart from gossip. A tick long after it reveals a stall."""
        self.deadline = math.inf
        """The time at which the driver must next call `tick`."""
        self._restored: dict[str, Row] = {}
        self._started_at = now
        self._known_since = now
        """The time since which other nodes have seen this node without interruption."""
        self._was_away = False
        self.duplicate: Duplicate | None = None
        self.must_stop = False
        """True if this node must stop because another node has the same ID."""
        self.stats = {"stalls": 0, "push_pulls": 0, "reconnects": 0}

    # Timers.

    def start(self, now: float) -> None:
        """Start the protocol's timers, at random offsets so that nodes do not act in lockstep."""
        self.detector.start(now)
        self._next_gossip = now + self._rng.random() * self._config.gossip_interval_s
        self._next_push_pull = now + self._rng.random() * self._push_pull_pause
        self._next_reconnect = now
        self._update_deadline()

    def _update_deadline(self) -> None:
        """Recompute when `tick` must next be called, after handling a packet, timer or request."""
        # Gossip is left out, because its timer is idle while the queue is empty. A new rumour may
        # find it long overdue, and that is no sign of a stall.
        self._timer_due_at = min(
            self.detector.deadline,
            self.merger.next_timeout,
            self._next_push_pull,
            self._next_reconnect,
        )
        has_rumours = self._queue.has_rumours
        self.deadline = (
            min(self._timer_due_at, self._next_gossip) if has_rumours else self._timer_due_at
        )

    def tick(self, now: float) -> list[Effect]:
        """Run all due probes, suspicion timeouts, gossip, member list exchanges and reconnects."""
        self._handle_stall(now)
        if self.members.present_count == 1 and (len(self.members) > 1 or self._restored):
            self._known_since = now  # other nodes exist, and they do not see this one
        self.detector.tick(now)
        self.merger.declare_overdue_dead(now)
        if self._next_gossip <= now and self.has_rumours:
            self._next_gossip = now + self._config.gossip_interval_s
            self._gossip(self._config.gossip_fanout, now)
        if self._next_push_pull <= now:
            self._push_pull_pause = min(2 * self._push_pull_pause, self._push_pull_interval())
            self._next_push_pull = now + self._push_pull_pause
            self._start_periodic_push_pull()
        if self._next_reconnect <= now:
            self._next_reconnect = now + self._config.reconnect_interval_s
            self._reconnect(now)
            self.merger.forget_old(now)
        return self._collect_effects()

    def _handle_stall(self, now: float) -> None:
        """If this node was stalled, extend its probe and suspicion timeouts by the lost time.

        A node that was paused or overloaded could not read responses. Without the extension, it
        would wake up and accuse healthy members.
        """
        late_s = now - self._timer_due_at
        if late_s <= self._config.stall_tolerance_s:
            return
        self.stats["stalls"] += 1
        if self._is_dead_to_others(now):
            self._known_since = now
            self._was_away = True
        self.awareness.worsen()
        # The stall may have begun well before the deadline, and responses are still unread. So
        # every timeout gets at least one more probe timeout.
        earliest = now + self._config.probe_timeout_s
        self.detector.postpone(late_s, earliest)
        self.merger.postpone(late_s, earliest)

    # Incoming packets.

    def receive(self, message: Received, now: float) -> list[Effect]:
        """Process an incoming packet, and return the effects to perform."""
        self.merger.note_message_received(now)
        # Updates come first, so that an Ack can already carry the refutation of an accusation.
        for update in message.updates:
            self.merger.apply(update, now)
            self._queue.note_known_by(update, message.sender)
        if not self.merger.is_leaving:
            self._dispatch(message, now)
        return self._collect_effects()

    def _dispatch(self, message: Received, now: float) -> None:
        match message.body:
            case Ping():
                has_stale_claim = any(map(self.merger.is_refuted, message.updates))
                self.detector.on_ping(
                    message.sender, message.address, message.body, has_stale_claim
                )
            case Ack():
                self.detector.on_ack(message.sender, message.body)
            case PingRequest():
                self.detector.on_ping_request(message.address, message.body, now)
            case Nack():
                self.detector.on_nack(message.sender, message.body)
            case Gossip():
                pass

    def member_list(self, now: float) -> MemberList:
        return self.merger.member_list(now)

    def merge(self, member_list: MemberList, now: float) -> list[Effect]:
        self.merger.merge(member_list, now)
        return self._collect_effects()

    # Push-pull. `checksums.py` shows a whole exchange.

    def begin_push_pull(self, now: float) -> MemberList:
        """Return the request that starts comparing member lists with a peer.

        It contains only checksums of this node's list.
        """
        return MemberList(
            sender=self.merger.me.id,
            rows=(),
            checksums=self.members.checksums(),
            start=self._describe_start(now),
        )

    def answer_push_pull(self, request: MemberList, now: float) -> tuple[MemberList, list[Effect]]:
        """Handle a peer's request to exchange member lists. Return the response and the effects.

        The members are grouped into buckets by ID. If the request contains checksums, the response
        names the buckets that differ. If it contains members, they are merged into our list, and
        the response contains our members in the same buckets.
        """
        self.merger.note_message_received(now)
        my_id = self.merger.me.id
        if request.sender == my_id:
            start = self._describe_start(now)
            response = MemberList(sender=my_id, rows=(), start=start)
            return response, self._resolve_duplicate_id(start, request, now)
        if request.checksums:
            buckets = find_differing_buckets(self.members.checksums(), request.checksums)
            return MemberList(sender=my_id, rows=(), buckets=buckets), self._collect_effects()
        # Select before merging, or the peer's own suspicions would return to it as confirmations.
        response = self.merger.member_list(now, request.buckets)
        return response, self.merge(request, now)

    def continue_push_pull(
        self, request: MemberList, response: MemberList, now: float
    ) -> tuple[MemberList | None, list[Effect]]:
        """Merge a peer's response to our request to exchange member lists.

        Returns the next request, or None if the exchange is complete, and the effects to perform. A
        peer with protocol version 1 does not understand checksums. It responds with its whole
        member list, and then receives ours.
        """
        self.merger.note_message_received(now)
        if response.sender == self.merger.me.id:
            return None, self._resolve_duplicate_id(
                request.start or self._describe_start(now), response, now
            )
        self.detector.on_push_pull_response(response.sender, now)
        is_joining = len(self.members) == 1
        effects = self.merge(response, now)
        if is_joining:
            self.merger.announce_self()
        if not request.checksums or response.buckets == "":
            return None, effects
        return self.merger.member_list(now, response.buckets), effects

    # Duplicate node IDs. `duplicates.py` explains the rule.

    def _describe_start(self, now: float) -> StartInfo:
        """Report when this node started and how long the cluster has known it.

        If two nodes have the same ID, they compare these reports to decide which must stop.
        """
        me = self.merger.me
        known_for_s = now - self._known_since
        has_just_woken = self._was_away and known_for_s < KNOWN_S
        if self.merger.is_leaving or has_just_woken or self._is_dead_to_others(now):
            # The other node may be this one's replacement, so let it win.
            known_for_s = 0.0
        return StartInfo(
            claim=Alive(me.id, me.generation, me.incarnation, *me.address),
            started_at=self._started_at,
            known_s=known_for_s,
        )

    def _is_dead_to_others(self, now: float) -> bool:
        """Return True if this node has stalled so long that others may consider it dead."""
        return (
            now - self._timer_due_at > self._config.suspicion_mult * self._config.probe_interval_s
        )

    def _resolve_duplicate_id(
        self, ours: StartInfo, member_list: MemberList, now: float
    ) -> list[Effect]:
        """Decide whether this node must stop, after meeting a node that has the same ID."""
        theirs = member_list.start
        if self.merger.is_leaving or (theirs is not None and theirs.started_at == ours.started_at):
            return self._collect_effects()  # this node has contacted itself
        claim = theirs and theirs.claim
        address = (claim.host, claim.port) if claim else self.merger.duplicate_at
        self.duplicate = Duplicate(address, stays=may_continue(known_s(theirs), ours.known_s))
        if may_continue(ours.known_s, known_s(theirs)):
            if theirs is not None:
                # Refute the duplicate's claim, so that the cluster returns to our address.
                self.merger.apply(theirs.claim, now)
        else:
            # Stop without announcing a departure, which would also apply to the other node.
            self.must_stop = True
            self.merger.is_leaving = True
            self._stop_timers()
            self._queue.clear()
        return self._collect_effects()

    def _stop_timers(self) -> None:
        self.detector.stop()
        self._next_push_pull = self._next_reconnect = math.inf

    # Peers from before a restart.

    def restore(self, member_list: MemberList, now: float) -> None:
        """Start contacting the peers in a member list that was saved before this node restarted.

        The list may be outdated, so a saved peer becomes a member only when a running node confirms
        that it exists.
        """
        for row in member_list.rows[: self._config.members_max]:
            if row.state != MemberState.LEFT and row.id != self.merger.me.id:
                self._restored[row.id] = row
        if self._next_reconnect < math.inf:
            self._next_reconnect = now
            self._update_deadline()

    def uncontacted_peers(self, now: float) -> list[Row]:
        """Return the peers from the saved member list that we have not heard of since starting.

        Like dead members, they are dropped after an absence of `remember_s`. Only time during which
        this node was running counts as absence.
        """
        running_s = now - self._started_at
        return [
            replace(row, absent_s=row.absent_s + running_s)
            for row in self._restored.values()
            if self.members.get(row.id) is None
            and row.absent_s + running_s <= self._config.remember_s
        ]

    def list_to_save(self, now: float) -> MemberList:
        """Return the member list to save, so that this node finds its peers after a restart.

        It omits ephemeral members, and includes previously saved peers that have not been heard of
        yet.
        """
        rows = (record.row(now) for record in self.members.all() if not record.is_ephemeral)
        return MemberList(self.merger.me.id, (*rows, *self.uncontacted_peers(now)))

    # Requests from the rest of this node.

    def suspect(self, node_id: str, now: float) -> list[Effect]:
        """Probe a member at once, after a sign of failure such as a refused connection."""
        record = self.members.get(node_id)
        if record is not None and record.is_present and record is not self.merger.me:
            self.detector.probe_after_hint(record, now)
        return self._collect_effects()

    def set_metadata(self, key: str, value: bytes) -> list[Effect]:
        self.merger.set_metadata(key, value)
        return self._collect_effects()

    def move(self, address: Address) -> list[Effect]:
        self.merger.move(address)
        return self._collect_effects()

    def depart(self, now: float, back_in_s: float | None) -> list[Effect]:
        """Announce to the cluster that this node is stopping.

        The node expects to return in `back_in_s` seconds. None means that it is leaving for good.

        The node stops probing and answering probes. Only a restart can undo this.
        """
        if not self.merger.is_leaving:
            self.merger.depart(now, back_in_s)
            self._stop_timers()
            self._gossip(DEPART_FANOUT, now)
        return self._collect_effects()

    @property
    def has_rumours(self) -> bool:
        return self._queue.has_rumours

    @property
    def rumours_dropped(self) -> int:
        return self._queue.dropped

    # Gossip, periodic push-pulls and reconnection.

    def _gossip(self, fanout: int, now: float) -> None:
        """Send queued updates to at most `fanout` random members that may not have them yet.

        Recently dead members are included, so that a member that was wrongly declared dead finds
        out and can refute the claim.
        """
        dead_since = now - self._config.gossip_to_dead_s
        me = self.merger.me
        live_count = self.members.present_count

        def needs_gossip(record: Record) -> bool:
            is_recently_dead = record.state == MemberState.DEAD and record.since > dead_since
            may_be_running = record is not me and (record.is_present or is_recently_dead)
            return may_be_running and self._queue.has_rumours_for(record.id, live_count)

        receivers = self.members.sample(fanout, needs_gossip, self._rng)
        if not receivers:
            self._queue.clear()  # a node that joins later receives the whole member list anyway
        for record in receivers:
            if not self.has_rumours:
                return
            self._outbox.send(record.address, Gossip(), record.claims_to_refute(), to=record.id)

    def _push_pull_interval(self) -> float:
        """Return the seconds between member list exchanges, which grow with the cluster size."""
        count = self.members.present_count
        scale = 1 if count <= 32 else math.ceil(math.log2(count) - 5) + 1
        return self._config.push_pull_interval_s * scale

    def _start_periodic_push_pull(self) -> None:
        """Start the periodic comparison of member lists with one peer.

        The peer is a member that has just come back, if there is one, and otherwise a random
        member.
        """
        returned = self._returned
        self._returned = None
        if returned is not None and returned.is_present:
            self._push_pull(returned.address)
            return

        def is_live_peer(record: Record) -> bool:
            return record.is_present and record is not self.merger.me

        for record in self.members.sample(1, is_live_peer, self._rng):
            self._push_pull(record.address)

    def _push_pull(self, address: Address) -> None:
        self.stats["push_pulls"] += 1
        self._outbox.push_pull(address)

    def _reconnect(self, now: float) -> None:
        """Try to reach dead members, and saved peers that have not been heard of since the restart.

        Without this, the two sides of a healed partition would never talk again, because each has
        declared the other dead.
        """
        all_dead = [record for record in self.members.absent() if record.state == MemberState.DEAD]
        # Ephemeral members are drawn separately, so that many dead ones cannot keep permanent
        # members from finding each other.
        for is_ephemeral in (False, True):
            dead = [record for record in all_dead if record.is_ephemeral is is_ephemeral]
            # With this probability, the cluster as a whole pings each dead member about once.
            if dead and self._rng.random() < len(dead) / max(1, self.members.present_count):
                self.stats["reconnects"] += 1
                self.detector.ping_dead_member(self._rng.choice(dead))
        self._restored = {row.id: self._restored[row.id] for row in self.uncontacted_peers(now)}
        addresses = [(row.host, row.port) for row in self._restored.values()]
        for address in self._rng.sample(addresses, min(RESTORED_TRIES, len(addresses))):
            self._push_pull(address)

    def _collect_effects(self) -> list[Effect]:
        """Update the timer deadline, and return the queued effects, such as packets to send."""
        returned = self.merger.returned
        self.merger.returned = None
        if returned is not None and not self.merger.is_leaving:
            # All members hear of the return at once. A random delay keeps their push-pulls from
            # overwhelming the member that has come back.
            spread_s = len(self.members) / RETURN_COMPARISONS_PER_S
            due = returned.since + self._rng.random() * spread_s
            self._returned = returned
            self._next_push_pull = min(self._next_push_pull, due)
        effects = self._outbox.drain()
        for effect in effects:
            if isinstance(effect, MemberChanged):
                self.detector.add_member(effect.member)
        self._update_deadline()
        return effects
