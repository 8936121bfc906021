"""The membership protocol of one node, without clock, network or tasks. Pure.

Inputs are methods that take `now`; each returns the effects that the driver performs in order. The
driver calls `tick` when `deadline` has passed, and before it delivers a message that arrived
later than the deadline. A late tick shows that this node stalled: probes and suspicions are then
extended by the time in which it could not listen.

Start reading here. `ledger.py` decides what to believe, `detector.py` which members to probe,
`outbox.py` what to send. The driver is `membership.py`.
"""

from __future__ import annotations

import math
import random
from typing import NamedTuple

from msgspec.structs import replace

from peerdisco_gossip.awareness import Awareness
from peerdisco_gossip.broadcast import BroadcastQueue
from peerdisco_gossip.config import GossipConfig
from peerdisco_gossip.detector import Detector
from peerdisco_gossip.duplicates import KNOWN_S, Duplicate, continues, known_s
from peerdisco_gossip.ledger import Ledger
from peerdisco_gossip.members import (
    Address,
    MemberChanged,
    Members,
    MemberState,
    Record,
    SaysEphemeral,
)
from peerdisco_gossip.messages import (
    Ack,
    Alive,
    Body,
    Gossip,
    Nack,
    Ping,
    PingRequest,
    Roster,
    Row,
    Start,
    Update,
)
from peerdisco_gossip.outbox import Effect, Outbox
from peerdisco_gossip.rosters import differing

DEPART_FANOUT = 32
"""Members that a leaving node notifies directly."""

RESTORED_TRIES = 3
"""Peers from before a restart that are contacted per reconnect interval."""

RETURN_COMPARISONS_PER_S = 50
"""All members compare views with one that returns; at most this many do so per second."""


class Received(NamedTuple):
    """An authenticated, well-formed packet.

    Attributes:
        address: The packet's source address, to which responses go.
    """

    sender: str
    address: Address
    body: Body
    updates: tuple[Update, ...] = ()


class Core:
    """One node's view of the cluster, and its part in the protocol.

    Args:
        generation: How often this node has started, including this one.
        advertise: The IP address and port at which other nodes reach this node.
        rng: A random stream that is not shared.
        now: The loop's time. Nothing is due before `start`.
        says_ephemeral: Recognises ephemeral members by their metadata; by default there are none.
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
        self.members = Members(says_ephemeral)
        self._outbox = Outbox(self._queue, self.members)
        record = Record(me, advertise, generation, 0, MemberState.ALIVE, now)
        self.ledger = Ledger(
            record, self.members, self._queue, self._outbox, self.awareness, config
        )
        self.detector = Detector(self.ledger, self._outbox, self.awareness, config, rng)
        self._next_gossip = self._next_push_pull = self._next_reconnect = math.inf
        self._push_pull_pause = config.probe_interval_s / 2
        """The pause doubles after each push-pull, so that a new cluster converges quickly."""
        self._returned: Record | None = None
        self.deadline = self._planned = math.inf
        """When to call `tick` at the latest."""
        self._restored: dict[str, Row] = {}
        self._born = now
        self._known_at = now
        """Since when other nodes have seen this one without interruption."""
        self._was_away = False
        self.duplicate: Duplicate | None = None
        self.must_stop = False
        """Whether this node has to stop because another node has the same id."""
        self.stats = {"stalls": 0, "push_pulls": 0, "reconnects": 0}

    # -- time

    def start(self, now: float) -> None:
        """Start the timers at random phases: nodes that start together must not tick in step."""
        self.detector.start(now)
        self._next_gossip = now + self._rng.random() * self._config.gossip_interval_s
        self._next_push_pull = now + self._rng.random() * self._push_pull_pause
        self._next_reconnect = now
        self._plan()

    def _plan(self) -> None:
        """Compute the next deadline. Every input calls this last.

        `_planned` leaves out gossip: a rumour may arrive long after the interval has passed, and
        sending it late is no sign of a stall.
        """
        self._planned = min(
            self.detector.deadline,
            self.ledger.next_death,
            self._next_push_pull,
            self._next_reconnect,
        )
        has_news = self._queue.has_news
        self.deadline = min(self._planned, self._next_gossip) if has_news else self._planned

    def tick(self, now: float) -> list[Effect]:
        """Run the probes, gossip, push-pulls and reconnects that are due."""
        self._notice_stall(now)
        if self.members.present_count == 1 and (len(self.members) > 1 or self._restored):
            self._known_at = now  # other nodes exist, and they do not see this one
        self.detector.tick(now)
        self.ledger.declare_overdue_dead(now)
        if self._next_gossip <= now and self.has_news:
            self._next_gossip = now + self._config.gossip_interval_s
            self._gossip(self._config.gossip_fanout, now)
        if self._next_push_pull <= now:
            self._push_pull_pause = min(2 * self._push_pull_pause, self._push_pull_interval())
            self._next_push_pull = now + self._push_pull_pause
            self._compare()
        if self._next_reconnect <= now:
            self._next_reconnect = now + self._config.reconnect_interval_s
            self._reconnect(now)
            self.ledger.forget_old(now)
        return self._finish()

    def _notice_stall(self, now: float) -> None:
        """After a late tick, extend probes and suspicions: this node could not receive responses.

        The lateness is only the part of the stall after the deadline, and responses that arrived
        meanwhile are still unread. So every deadline is at least one probe timeout away.
        """
        late = now - self._planned
        if late <= self._config.stall_tolerance_s:
            return
        self.stats["stalls"] += 1
        if self._is_dead_to_others(now):
            self._known_at, self._was_away = now, True
        self.awareness.worsen()
        earliest = now + self._config.probe_timeout_s
        self.detector.postpone(late, earliest)
        self.ledger.postpone(late, earliest)

    # -- messages

    def receive(self, message: Received, now: float) -> list[Effect]:
        """Process a packet: its rumours first, since they may change the response."""
        self.ledger.hear(now)
        for update in message.updates:
            self.ledger.apply(update, now)
            self._queue.heard(update, message.sender)
        if not self.ledger.is_leaving:
            self._process(message, now)
        return self._finish()

    def _process(self, message: Received, now: float) -> None:
        match message.body:
            case Ping():
                is_behind = any(map(self.ledger.is_refuted, message.updates))
                self.detector.hear_ping(message.sender, message.address, message.body, is_behind)
            case Ack():
                self.detector.hear_ack(message.sender, message.body)
            case PingRequest():
                self.detector.hear_request(message.address, message.body, now)
            case Nack():
                self.detector.hear_nack(message.sender, message.body)
            case Gossip():
                pass

    def roster(self, now: float) -> Roster:
        return self.ledger.roster(now)

    def merge(self, roster: Roster, now: float) -> list[Effect]:
        self.ledger.merge(roster, now)
        return self._finish()

    # -- push-pull: both sides of comparing two views (see `rosters.py`)

    def ask(self, now: float) -> Roster:
        """The first request of a push-pull, which asks which buckets differ."""
        return Roster(self.ledger.me.id, (), self.members.sums(), start=self._present(now))

    def respond(self, request: Roster, now: float) -> tuple[Roster, list[Effect]]:
        """Respond to a push-pull with the buckets that differ, or with the requested rows."""
        self.ledger.hear(now)
        if request.sender == self.ledger.me.id:
            present = self._present(now)
            return Roster(request.sender, (), start=present), self._meet(present, request, now)
        if request.sums:
            buckets = differing(self.members.sums(), request.sums)
            return Roster(self.ledger.me.id, (), buckets=buckets), self._finish()
        ours = self._state(request.buckets, now)
        return ours, self.merge(request, now)

    def conclude(
        self, request: Roster, response: Roster, now: float
    ) -> tuple[Roster | None, list[Effect]]:
        """Process the response to a request; returns the next request, if there is one.

        A node of wire version 1 does not know the first request. It responds with its whole view,
        and gets ours.
        """
        self.ledger.hear(now)
        if response.sender == self.ledger.me.id:
            return None, self._meet(request.start or self._present(now), response, now)
        self.detector.hear_exchange(response.sender, now)
        is_first = len(self.members) == 1
        effects = self.merge(response, now)
        if is_first:
            self.ledger.announce()
        if not request.sums or response.buckets == "":
            return None, effects
        return self._state(response.buckets, now), effects

    def _state(self, buckets: str | None, now: float) -> Roster:
        if buckets is None:
            return self.ledger.roster(now)
        return self.ledger.roster_of(buckets, now)

    # -- another node with the same id (see `duplicates.py`)

    def _present(self, now: float) -> Start:
        """Describe this start of the node, so that it and a duplicate can decide which stays."""
        me, known_s = self.ledger.me, now - self._known_at
        has_just_woken = self._was_away and known_s < KNOWN_S
        if self.ledger.is_leaving or has_just_woken or self._is_dead_to_others(now):
            known_s = 0.0
        claim = Alive(me.id, me.generation, me.incarnation, *me.address)
        return Start(claim, self._born, known_s)

    def _is_dead_to_others(self, now: float) -> bool:
        """Whether this node has stalled for as long as the shortest suspicion."""
        return now - self._planned > self._config.suspicion_mult * self._config.probe_interval_s

    def _meet(self, mine: Start, roster: Roster, now: float) -> list[Effect]:
        """Decide whether this node continues, or the other node that has the same id."""
        theirs = roster.start
        if self.ledger.is_leaving or (theirs is not None and theirs.born == mine.born):
            return self._finish()  # this node has contacted itself
        claim = theirs and theirs.claim
        address = (claim.host, claim.port) if claim else self.ledger.duplicate_at
        self.duplicate = Duplicate(address, continues(known_s(theirs), mine.known_s))
        if continues(mine.known_s, known_s(theirs)):
            if theirs is not None:
                self.ledger.apply(theirs.claim, now)
        else:
            self.must_stop = self.ledger.is_leaving = True
            self._fall_silent()
            self._queue.clear()
        return self._finish()

    def _fall_silent(self) -> None:
        self.detector.stop()
        self._next_push_pull = self._next_reconnect = math.inf

    # -- peers from before a restart

    def restore(self, roster: Roster, now: float) -> None:
        """Contact the members of a saved roster, some of them at once.

        A saved peer becomes a member only when a running node confirms that it exists.
        """
        for row in roster.rows[: self._config.members_max]:
            if row.state != MemberState.LEFT and row.id != self.ledger.me.id:
                self._restored[row.id] = row
        if self._next_reconnect < math.inf:
            self._next_reconnect = now
            self._plan()

    def unmet(self, now: float) -> list[Row]:
        """Restored peers that have not been heard from since the start.

        Their absence is counted only while this node runs, summed over all its starts. They are
        remembered for as long as dead members.
        """
        running_s = now - self._born
        return [
            replace(row, absent_s=row.absent_s + running_s)
            for row in self._restored.values()
            if self.members.get(row.id) is None
            and row.absent_s + running_s <= self._config.remember_s
        ]

    def saved(self, now: float) -> Roster:
        """The roster to save for the next start: all permanent members, and the unmet peers."""
        rows = (record.row(now) for record in self.members.all() if not record.is_ephemeral)
        return Roster(self.ledger.me.id, (*rows, *self.unmet(now)))

    # -- inputs from this node

    def suspect(self, node_id: str, now: float) -> list[Effect]:
        """Probe a member at once, because of a failure hint from outside the protocol."""
        record = self.members.get(node_id)
        if record is not None and record.is_present and record is not self.ledger.me:
            self.detector.probe_after_hint(record, now)
        return self._finish()

    def set_metadata(self, key: str, value: bytes) -> list[Effect]:
        self.ledger.set_metadata(key, value)
        return self._finish()

    def move(self, address: Address) -> list[Effect]:
        self.ledger.move(address)
        return self._finish()

    def depart(self, now: float, back_in_s: float | None) -> list[Effect]:
        """Leave permanently (None), or stop and announce a return in `back_in_s` seconds.

        A departure cannot be undone until the node restarts.
        """
        if not self.ledger.is_leaving:
            self.ledger.depart(now, back_in_s)
            self._fall_silent()
            self._gossip(DEPART_FANOUT, now)
        return self._finish()

    @property
    def has_news(self) -> bool:
        return self._queue.has_news

    @property
    def rumours_dropped(self) -> int:
        return self._queue.dropped

    # -- dissemination

    def _gossip(self, fanout: int, now: float) -> None:
        """Send rumours to members that lack them, also to recently dead ones, which may refute."""
        dead_since = now - self._config.gossip_to_dead_s
        me, present = self.ledger.me, self.members.present_count

        def listens(record: Record) -> bool:
            is_dead = record.state == MemberState.DEAD and record.since > dead_since
            is_there = record is not me and (record.is_present or is_dead)
            return is_there and self._queue.has_news_for(record.id, present)

        listeners = self.members.sample(fanout, listens, self._rng)
        if not listeners:
            self._queue.clear()  # a node that joins later gets the whole view
        for record in listeners:
            if not self.has_news:
                return
            self._outbox.send(record.address, Gossip(), record.accusation(), to=record.id)

    def _push_pull_interval(self) -> float:
        """The time between push-pulls, which grows with the cluster to bound the traffic."""
        count = self.members.present_count
        scale = 1 if count <= 32 else math.ceil(math.log2(count) - 5) + 1
        return self._config.push_pull_interval_s * scale

    def _compare(self) -> None:
        """Compare views with a member that has returned, or with a random one."""
        me, returned, self._returned = self.ledger.me, self._returned, None
        found = [returned] if returned is not None and returned.is_present else None
        for record in found or self.members.sample(
            1, lambda record: record.is_present and record is not me, self._rng
        ):
            self._push_pull(record.address)

    def _push_pull(self, address: Address) -> None:
        self.stats["push_pulls"] += 1
        self._outbox.push_pull(address)

    def _reconnect(self, now: float) -> None:
        """Retry dead members, so that partitions heal, and saved peers not met since the start.

        The live nodes together retry each dead member about once per interval. Ephemeral ones are
        drawn separately: many of them must not keep permanent ones from finding each other.
        """
        all_dead = [record for record in self.members.absent() if record.state == MemberState.DEAD]
        for is_ephemeral in (False, True):
            dead = [record for record in all_dead if record.is_ephemeral is is_ephemeral]
            if dead and self._rng.random() < len(dead) / max(1, self.members.present_count):
                self.stats["reconnects"] += 1
                self.detector.retry(self._rng.choice(dead))
        self._restored = {row.id: self._restored[row.id] for row in self.unmet(now)}
        unmet = [(row.host, row.port) for row in self._restored.values()]
        for address in self._rng.sample(unmet, min(RESTORED_TRIES, len(unmet))):
            self._push_pull(address)

    def _finish(self) -> list[Effect]:
        """Plan what follows from an input, and return its effects."""
        returned, self.ledger.returned = self.ledger.returned, None
        if returned is not None and not self.ledger.is_leaving:
            # Compare views at a random moment, as all members have just heard of this return.
            spread_s = len(self.members) / RETURN_COMPARISONS_PER_S
            due = returned.since + self._rng.random() * spread_s
            self._returned, self._next_push_pull = returned, min(self._next_push_pull, due)
        effects = self._outbox.drain()
        for effect in effects:
            if isinstance(effect, MemberChanged):
                self.detector.notice(effect.member)
        self._plan()
        return effects
