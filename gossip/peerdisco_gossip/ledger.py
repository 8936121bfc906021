"""The merge rule: which claims a node believes, what follows from them, and how it refutes some.

Every change of a member goes through here: rumours, the node's own probes, rosters. A claim that is
newer in the order of `members.py` is believed and forwarded; an equal or older one changes nothing,
so rumours die out. A node refutes a claim against itself by raising its incarnation.

This is safe because claims are ordered, not because senders are trusted: a node can always
supersede what others say about it. The README says what a malicious insider can still do.

This module is pure.
"""

from __future__ import annotations

import math
from typing import Final, assert_never

from peerdisco_gossip.awareness import Awareness
from peerdisco_gossip.broadcast import BroadcastQueue
from peerdisco_gossip.config import GossipConfig
from peerdisco_gossip.limits import (
    COUNT_MAX,
    INCARNATION_JUMP_MAX,
    METADATA_KEY_BYTES_MAX,
    METADATA_KEYS_MAX,
    METADATA_VALUE_BYTES_MAX,
)
from peerdisco_gossip.members import (
    Address,
    MemberChanged,
    Members,
    MemberState,
    Record,
    precedence_of,
)
from peerdisco_gossip.messages import (
    Alive,
    Claim,
    Dead,
    Entry,
    Left,
    Metadata,
    Roster,
    Row,
    Suspect,
    Update,
)
from peerdisco_gossip.outbox import Outbox
from peerdisco_gossip.suspicion import Suspicion, begin

ISOLATION_PERIODS: Final = 3
"""A node that received nothing for this many probe intervals was cut off."""

STATS: Final = (
    "refuted",
    "implausible",
    "members_refused",
    "metadata_refused",
    "suspected",
    "declared_dead",
    "outlived_generation",
    "duplicate_claims",
)


class Ledger:
    """What is known of all members. `me` is the record of this node, never suspect or dead."""

    def __init__(
        self,
        me: Record,
        members: Members,
        queue: BroadcastQueue,
        outbox: Outbox,
        awareness: Awareness,
        config: GossipConfig,
    ) -> None:
        self.me = me
        self.members = members
        self._queue = queue
        self._outbox = outbox
        self._awareness = awareness
        self._config = config
        self.is_leaving = False
        self.stats = dict.fromkeys(STATS, 0)
        self.returned: Record | None = None
        """A member that was believed dead and has refuted it."""
        self.duplicate_at: Address = ("", 0)
        """Where another node is said to run with this id."""
        self.next_death = math.inf
        """No suspicion times out before this time."""
        self._heard_at = me.since
        self._caught_up_at = me.since
        members.add(me)
        queue.put(me.claim())

    # -- updates from others

    def hear(self, now: float) -> None:
        """Note that a message arrived.

        After a silence, delayed messages arrive in a burst. Their accusations prove nothing: the
        accusers may have been cut off together with this node, and the refutations arrive last.
        """
        if self._is_isolated(now):
            self._caught_up_at = now + self._config.probe_timeout_s
            self.next_death = min(self.next_death, self._caught_up_at)
        self._heard_at = now

    def _is_isolated(self, now: float) -> bool:
        return now - self._heard_at > ISOLATION_PERIODS * self._config.probe_interval_s

    def apply(self, update: Update, now: float) -> None:
        """Believe an update if it is newer than what is known."""
        match update:
            case Metadata():
                self._apply_metadata(update)
            case Alive() | Suspect() | Dead() | Left():
                self._apply_claim(update, now)
            case _:
                assert_never(update)

    def _apply_claim(self, claim: Claim, now: float) -> None:
        if claim.id == self.me.id:
            self._on_claim_about_me(claim)
            return
        record = self.members.get(claim.id)
        if record is None:
            self._admit(claim, now)
            return
        new, known = precedence_of(claim), record.precedence
        if new <= known:
            if new == known and isinstance(claim, Suspect):
                self._confirm(claim, record, now)
        elif not _is_plausible(claim, record):
            self.stats["implausible"] += 1
        elif claim.generation == record.generation or not isinstance(claim, Suspect):
            # A suspicion of a later generation is ignored: this node lacks the member's new
            # address, so other nodes have to judge it.
            self._believe(claim, record, now)
            self._queue.put(claim)

    def _confirm(self, claim: Suspect, record: Record, now: float) -> None:
        """Count an independent accuser, and forward its claim (Lifeguard)."""
        assert record.suspicion is not None
        if now < self._caught_up_at:
            return
        if record.suspicion.confirm(claim.by, now + self._config.probe_timeout_s):
            self._watch(record.suspicion, now)
            self._queue.put(claim)

    def _admit(self, claim: Claim, now: float) -> None:
        if not isinstance(claim, Alive):
            return  # without an address there is nothing to remember
        if self._add(_new_record(claim, MemberState.ALIVE, now)):
            self._queue.put(claim)

    def _add(self, record: Record) -> bool:
        if len(self.members) >= self._config.members_max and not self._evict_for(record):
            self.stats["members_refused"] += 1
            return False
        self.members.add(record)
        self._outbox.changed(MemberChanged(record.snapshot(), None))
        return True

    def _evict_for(self, newcomer: Record) -> bool:
        """Forget the member that has been absent longest, unless the new one has been longer."""
        oldest = self.members.first_absent(besides=self.me)
        if oldest is None or not (newcomer.is_present or oldest.since < newcomer.since):
            return False
        self.members.forget(oldest.id)
        return True

    def _believe(self, claim: Claim, record: Record, now: float) -> None:
        """Write a winning claim into the record. The only place where a state changes."""
        before = (record.state, record.generation, record.address)
        if claim.generation > record.generation:
            record.metadata = {}  # the metadata belonged to an earlier start
        record.generation = claim.generation
        record.incarnation = claim.incarnation
        record.state = MemberState(claim.state)
        record.since = now
        record.back_by = None
        record.suspicion = None
        record.accuser = ""
        match claim:
            case Alive():
                record.address = (claim.host, claim.port)
            case Suspect():
                record.accuser = claim.by
                present = self.members.present_count
                record.suspicion = begin(claim.by, present, self._config, now)
                self._watch(record.suspicion, now)
            case Dead():
                record.accuser = claim.by
                if claim.by == claim.id and claim.back_in_s > 0:
                    record.back_by = now + claim.back_in_s
            case Left():
                pass
            case _:
                assert_never(claim)
        self.members.changed(record)
        if before[0] >= MemberState.DEAD and record.is_present and before[1] == record.generation:
            # A partition may have healed, so the views must be compared. A restarted node needs no
            # such comparison: it has no view yet, and asks for ours.
            self.returned = record
        if before != (record.state, record.generation, record.address):
            self._outbox.changed(MemberChanged(record.snapshot(), before[0]))

    # -- claims of others about this node

    def _on_claim_about_me(self, claim: Claim) -> None:
        """Refute a claim about this node by raising its numbers, unless it is old or our own."""
        if self.is_leaving or self.is_refuted(claim) or claim == self.me.claim():
            return
        if claim.generation == self.me.generation and not _is_plausible(claim, self.me):
            self.stats["implausible"] += 1
            return
        if isinstance(claim, Alive) and (claim.host, claim.port) != self.me.address:
            # An earlier start of this node, or a duplicate, made the claim: a push-pull decides.
            self.stats["duplicate_claims"] += 1
            self.duplicate_at = (claim.host, claim.port)
            self._outbox.push_pull(self.duplicate_at)
        if claim.generation > self.me.generation:
            # Our data directory is an old copy: the cluster knows a later start of this node.
            self.stats["outlived_generation"] += 1
        if not isinstance(claim, Alive):
            self._awareness.worsen()
        self._raise_incarnation(claim.generation, claim.incarnation)
        self.stats["refuted"] += 1
        self._queue.put(self.me.claim())

    def announce(self) -> None:
        """Spread only this node's own state: what a joining node learns is not news to others."""
        self._queue.clear()
        for update in (self.me.claim(), *self.own_metadata()):
            self._queue.put(update)

    def is_refuted(self, update: Update) -> bool:
        """Whether this is a claim about this node that it has refuted already."""
        return (
            not isinstance(update, Metadata)
            and update.id == self.me.id
            and precedence_of(update) < self.me.precedence
        )

    def _raise_incarnation(self, generation: int, incarnation: int) -> None:
        """Raise this node's numbers above the given ones; an overflow starts a new generation.

        A new generation also begins if the given one is later than this node's: within the given
        generation, other nodes would keep believing the metadata of that unknown start.
        """
        is_unknown_start = self.me.generation < generation < COUNT_MAX
        if incarnation < COUNT_MAX and not is_unknown_start:
            self.me.generation, self.me.incarnation = generation, incarnation + 1
        else:
            self.me.generation, self.me.incarnation = min(generation + 1, COUNT_MAX), 0
            for update in self.own_metadata():
                self._queue.put(update)
        self.members.changed(self.me)

    # -- claims of this node

    def suspect(self, record: Record, now: float, *, due_by: float = math.inf) -> None:
        """Suspect a member that did not respond; `due_by` ends the suspicion earlier."""
        if not record.is_present:
            return
        claim = Suspect(record.id, record.generation, record.incarnation, self.me.id)
        if record.state == MemberState.ALIVE:
            self.stats["suspected"] += 1
        self._apply_claim(claim, now)
        assert record.suspicion is not None
        record.suspicion.hasten(due_by)
        self._watch(record.suspicion, now)

    def declare_overdue_dead(self, now: float) -> None:
        """Declare suspects dead whose suspicion has timed out."""
        if now < self.next_death:
            return
        self.next_death = math.inf
        for record in self.members.suspects():
            assert record.suspicion is not None
            due = self._due(record.suspicion, now)
            if due <= now:
                self.stats["declared_dead"] += 1
                claim = Dead(record.id, record.generation, record.incarnation, self.me.id)
                self._apply_claim(claim, now)
            else:
                self.next_death = min(self.next_death, due)

    def _watch(self, suspicion: Suspicion, now: float) -> None:
        self.next_death = min(self.next_death, max(now, self._due(suspicion, now)))

    def _due(self, suspicion: Suspicion, now: float) -> float:
        """When a suspect is declared dead.

        A node that hears none of several others is probably cut off, so it waits longer: until it
        has heard the refutations that arrive after the silence, or for another longest timeout.
        """
        if suspicion.wanted < max(1, self._config.confirmations):
            return suspicion.deadline
        if self._is_isolated(now):
            return suspicion.deadline + suspicion.longest_s
        return max(suspicion.deadline, self._caught_up_at)

    def postpone(self, seconds: float, earliest: float) -> None:
        """Extend all suspicions by the time in which this node could hear no refutation."""
        for record in self.members.suspects():
            assert record.suspicion is not None
            record.suspicion.postpone(seconds, earliest)

    def depart(self, now: float, back_in_s: float | None) -> None:
        """Announce that this node leaves permanently, or stops for `back_in_s` seconds."""
        self.is_leaving = True
        self._raise_incarnation(self.me.generation, self.me.incarnation)
        me = self.me
        claim: Claim = Left(me.id, me.generation, me.incarnation)
        if back_in_s is not None:
            claim = Dead(me.id, me.generation, me.incarnation, me.id, back_in_s)
        self._believe(claim, me, now)
        self._queue.put(claim)

    def move(self, address: Address) -> None:
        """Announce a new address of this node, with a higher incarnation."""
        if self.is_leaving:
            return
        self.me.address = address
        self._raise_incarnation(self.me.generation, self.me.incarnation)
        self._queue.put(self.me.claim())
        self._outbox.changed(MemberChanged(self.me.snapshot(), self.me.state))

    def forget_old(self, now: float) -> None:
        """Forget members that died or left long enough ago."""
        for record in self.members.absent():
            remember_s = self._remember_s(record.is_ephemeral)
            if record is not self.me and now - record.since > remember_s:
                self.members.forget(record.id)

    def _remember_s(self, is_ephemeral: bool) -> float:
        return self._config.remember_ephemeral_s if is_ephemeral else self._config.remember_s

    # -- metadata

    def set_metadata(self, key: str, value: bytes) -> None:
        """Change this node's metadata and announce it.

        Raises ValueError, and changes nothing, if it exceeds the limits of `limits.py`.
        """
        if not 0 < len(key) <= METADATA_KEY_BYTES_MAX or len(value) > METADATA_VALUE_BYTES_MAX:
            raise ValueError(f"metadata {key!r} is too long: {len(value)} bytes")
        known = self.me.metadata.get(key)
        if known is not None and known[1] == value:
            return
        if known is None and len(self.me.metadata) >= METADATA_KEYS_MAX:
            raise ValueError(f"too many metadata keys: a node can have at most {METADATA_KEYS_MAX}")
        self._write_metadata(key, value, self._last_version(self.me) + 1)

    def _write_metadata(self, key: str, value: bytes, version: int) -> None:
        self.me.metadata[key] = (version, value)
        self.members.changed(self.me)
        self._queue.put(Metadata(self.me.id, self.me.generation, version, key, value))
        self._outbox.changed(MemberChanged(self.me.snapshot(), self.me.state))

    def own_metadata(self) -> list[Metadata]:
        return [
            Metadata(self.me.id, self.me.generation, version, key, value)
            for key, (version, value) in sorted(self.me.metadata.items())
        ]

    def _apply_metadata(self, update: Metadata) -> None:
        record = self.members.get(update.id)
        if record is None or update.generation != record.generation:
            return  # the member sends it again with its next response to a ping
        known = record.metadata.get(update.key)
        if known is not None and known[0] >= update.version:
            return
        if known is None and len(record.metadata) >= METADATA_KEYS_MAX:
            self.stats["metadata_refused"] += 1
        elif record is self.me:
            self._reassert_metadata(update)
        else:
            record.metadata[update.key] = (update.version, update.value)
            self.members.changed(record)
            self._queue.put(update)
            self._outbox.changed(MemberChanged(record.snapshot(), record.state))

    def _reassert_metadata(self, update: Metadata) -> None:
        """Overrule metadata of this node that it did not write."""
        mine = self.me.metadata.get(update.key)
        if mine is not None:
            version = max(update.version, self._last_version(self.me)) + 1
            self._write_metadata(update.key, mine[1], min(version, COUNT_MAX))

    @staticmethod
    def _last_version(record: Record) -> int:
        return max((version for version, _ in record.metadata.values()), default=0)

    # -- rosters

    def roster(self, now: float) -> Roster:
        """All members, for a push-pull."""
        return Roster(self.me.id, self._rows(self.members.all(), now))

    def roster_of(self, buckets: str, now: float) -> Roster:
        """The members in some buckets."""
        records = [record for record in self.members.all() if record.id[0] in buckets]
        return Roster(self.me.id, self._rows(records, now), buckets=buckets)

    @staticmethod
    def _rows(records: list[Record], now: float) -> tuple[Row, ...]:
        return tuple(record.row(now) for record in records)

    def merge(self, roster: Roster, now: float) -> None:
        """Merge a roster, the longest absent member first, as that is the order of eviction."""
        for row in sorted(roster.rows, key=lambda row: -row.absent_s):
            self._merge_row(row, roster.sender, now)

    def _merge_row(self, row: Row, sender: str, now: float) -> None:
        record = self.members.get(row.id)
        if record is not None and record.agrees_with(row):
            return
        state = MemberState(row.state)
        alive = Alive(row.id, row.generation, row.incarnation, row.host, row.port)
        if record is None and state >= MemberState.DEAD:
            self._remember_absent(alive, row, sender, now)
        else:
            # The Alive claim is applied first, because only it carries the address.
            self._apply_claim(alive, now)
            record = self.members.get(row.id)
        if state != MemberState.ALIVE and record is not None:
            self._apply_claim(_second_hand(row, state, record, sender), now)
        for entry in row.metadata:
            self._apply_metadata(_as_update(row, entry))

    def _remember_absent(self, alive: Alive, row: Row, sender: str, now: float) -> None:
        """Add a member that died or left before this node knew it, so that it is retried.

        The member may also be one that this node has forgotten and the sender has not. Both nodes
        count its absence from the same time, or they would remind each other of it forever.
        """
        is_ephemeral = self.members.is_ephemeral((one.key, one.value) for one in row.metadata)
        if row.absent_s > self._remember_s(is_ephemeral):
            return
        record = _new_record(alive, MemberState(row.state), now - row.absent_s)
        record.accuser = sender
        record.back_by = now + row.back_in_s if row.back_in_s > 0 else None
        self._add(record)


def _new_record(alive: Alive, state: MemberState, now: float) -> Record:
    address = (alive.host, alive.port)
    return Record(alive.id, address, alive.generation, alive.incarnation, state, now)


def _second_hand(row: Row, state: MemberState, record: Record, sender: str) -> Claim:
    """Turn the state in a row into a claim. A death not seen here becomes a suspicion."""
    if state == MemberState.LEFT:
        return Left(row.id, row.generation, row.incarnation)
    if state == MemberState.DEAD and row.back_in_s > 0:
        return Dead(row.id, row.generation, row.incarnation, row.id, row.back_in_s)
    if state == MemberState.DEAD and not record.is_present:
        return Dead(row.id, row.generation, row.incarnation, sender)
    return Suspect(row.id, row.generation, row.incarnation, sender)


def _as_update(row: Row, entry: Entry) -> Metadata:
    return Metadata(row.id, row.generation, entry.version, entry.key, entry.value)


def _is_plausible(claim: Claim, record: Record) -> bool:
    """Whether a claim raises the incarnation by at most `INCARNATION_JUMP_MAX`."""
    if claim.generation != record.generation:
        return True
    return claim.incarnation <= record.incarnation + INCARNATION_JUMP_MAX
