"""`ClaimMerger`: decides which gossip about members to accept, and refutes false gossip.

Every change to a member passes through here, whether it comes from gossip, from this node's own
probes or from a push-pull. A claim that is greater than the known one, in the order that
`members.py` defines, is accepted and gossiped on. Other claims change nothing, so every rumour dies
out, and all nodes reach the same state whatever the order of arrival (SWIM, section 4.2).

Suppose that A's record of C says "alive", with generation 1 and incarnation 0, written 1.0:

    C is suspect, 1.0, says B    accepted: SUSPECT outranks ALIVE. A starts a timer.
    C is suspect, 1.0, says D    a confirmation: A shortens the timer.
    C is alive, 1.1              accepted: C has refuted the suspicion. The timer is dropped.
    C is dead, 1.0, says B       ignored: 1.0 is less than 1.1.

Had the timer expired before the refutation arrived, A would have declared C dead itself
(`declare_overdue_dead`). The refutation would still have revived C.

Safety comes from this order, not from trust in the sender: a running node can always overrule what
others say about it. The README lists what a malicious insider can still do.

This module is pure.
"""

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
    MemberState,
    MemberTable,
    Record,
    precedence_of,
)
from peerdisco_gossip.messages import (
    Alive,
    Claim,
    Dead,
    Entry,
    Left,
    MemberList,
    Metadata,
    Row,
    Suspect,
    Update,
)
from peerdisco_gossip.outbox import Outbox
from peerdisco_gossip.suspicion import Suspicion, start_suspicion

ISOLATION_PERIODS: Final = 3
"""A node that receives nothing for this many probe intervals assumes that it is cut off."""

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


class ClaimMerger:
    """Applies claims such as "node C is suspect" to the member table, and gossips those it accepts.

    It also declares suspects dead when their time is up, and refutes claims against this node. `me`
    is this node's own record, which other nodes' claims never make suspect or dead.
    """

    def __init__(
        self,
        me: Record,
        members: MemberTable,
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
        """A dead member that has just proved to be alive. The core reads and clears this."""
        self.duplicate_at: Address = ("", 0)
        """The address at which another node was last reported to use this node's ID."""
        self.next_timeout = math.inf
        """No suspicion times out before this time."""
        self._last_received_at = me.since
        self._caught_up_at = me.since
        members.add(me)
        queue.put(me.claim())

    # Claims about other members.

    def note_message_received(self, now: float) -> None:
        """Record that a message has arrived, which shows that this node is not cut off.

        After a long silence, delayed messages arrive in a burst. The suspicions in them are
        unreliable, because their senders may have been cut off too, and the refutations arrive
        last. For one probe timeout, this node therefore ignores other nodes' confirmations of its
        suspicions, and waits for refutations.
        """
        if self._is_isolated(now):
            self._caught_up_at = now + self._config.probe_timeout_s
            self.next_timeout = min(self.next_timeout, self._caught_up_at)
        self._last_received_at = now

    def _is_isolated(self, now: float) -> bool:
        return now - self._last_received_at > ISOLATION_PERIODS * self._config.probe_interval_s

    def apply(self, update: Update, now: float) -> None:
        """Apply gossip about a member's state or metadata to the member table, unless outdated."""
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
        precedence = precedence_of(claim)
        known_precedence = record.precedence
        if precedence <= known_precedence:
            # Old news is not forwarded, or it would circulate forever. But the same suspicion from
            # another accuser is new evidence.
            if precedence == known_precedence and isinstance(claim, Suspect):
                self._confirm(claim, record, now)
        elif not _is_plausible(claim, record):
            self.stats["implausible"] += 1
        elif claim.generation == record.generation or not isinstance(claim, Suspect):
            # The condition skips suspicions of a generation that we have not seen alive. We lack
            # the member's new address, so other nodes have to judge it.
            self._accept_claim(claim, record, now)
            self._queue.put(claim)

    def _confirm(self, claim: Suspect, record: Record, now: float) -> None:
        """Shorten a suspected member's timeout, because another node suspects that member too.

        The other node's claim is gossiped only if it is new and can still shorten the timeout
        (Lifeguard, section IV.B).
        """
        assert record.suspicion is not None
        if now < self._caught_up_at:
            return
        if record.suspicion.confirm(claim.by, now + self._config.probe_timeout_s):
            self._schedule_timeout(record.suspicion, now)
            self._queue.put(claim)

    def _admit(self, claim: Claim, now: float) -> None:
        """Add a previously unknown member to the table, if the gossip reports it as alive."""
        if not isinstance(claim, Alive):
            return  # only an Alive claim carries the address that a record needs
        if self._add(_new_record(claim, MemberState.ALIVE, now)):
            self._queue.put(claim)

    def _add(self, record: Record) -> bool:
        if len(self.members) >= self._config.members_max and not self._evict_for(record):
            self.stats["members_refused"] += 1
            return False
        self.members.add(record)
        self._outbox.report_change(MemberChanged(record.snapshot(), None))
        return True

    def _evict_for(self, newcomer: Record) -> bool:
        """Make room in a full member table by forgetting the member that has been absent longest.

        Returns False if no member is absent, or if `newcomer` has itself been absent even longer.
        """
        oldest = self.members.first_absent(excluding=self.me)
        if oldest is None or not (newcomer.is_present or oldest.since < newcomer.since):
            return False
        self.members.forget(oldest.id)
        return True

    def _accept_claim(self, claim: Claim, record: Record, now: float) -> None:
        """Set a member's state from newer gossip about it, and report the change to subscribers.

        This is the only place where a member's state changes.
        """
        old_state = record.state
        old_generation = record.generation
        old_address = record.address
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
                live_count = self.members.present_count
                record.suspicion = start_suspicion(claim.by, live_count, self._config, now)
                self._schedule_timeout(record.suspicion, now)
            case Dead():
                record.accuser = claim.by
                if claim.by == claim.id and claim.back_in_s > 0:
                    record.back_by = now + claim.back_in_s
            case Left():
                pass
            case _:
                assert_never(claim)
        self.members.changed(record)
        has_restarted = record.generation != old_generation
        if old_state >= MemberState.DEAD and record.is_present and not has_restarted:
            # A partition may have healed, so the member may know much that we have missed. A
            # restarted node needs no push-pull from us, because it starts one itself.
            self.returned = record
        if has_restarted or record.state != old_state or record.address != old_address:
            self._outbox.report_change(MemberChanged(record.snapshot(), previous=old_state))

    # Other nodes' claims about this node.

    def _on_claim_about_me(self, claim: Claim) -> None:
        """Refute gossip that this node is suspect or dead, by gossiping that it is alive.

        The refutation has a higher incarnation number, so it overrides the claim. Claims that were
        already refuted, and echoes of this node's own claim, are ignored.
        """
        if self.is_leaving or self.is_refuted(claim) or claim == self.me.claim():
            return
        if claim.generation == self.me.generation and not _is_plausible(claim, self.me):
            self.stats["implausible"] += 1
            return
        if isinstance(claim, Alive) and (claim.host, claim.port) != self.me.address:
            # Either this node used to have that address, or a duplicate runs there. A push-pull
            # with the address finds out (`duplicates.py`).
            self.stats["duplicate_claims"] += 1
            self.duplicate_at = (claim.host, claim.port)
            self._outbox.push_pull(self.duplicate_at)
        if claim.generation > self.me.generation:
            # Our data directory is an old copy: the cluster knows a later start of this node.
            self.stats["outlived_generation"] += 1
        if not isinstance(claim, Alive):
            # Being accused suggests that this node answers too slowly (Lifeguard, section IV.A).
            self._awareness.worsen()
        self._raise_incarnation(claim.generation, claim.incarnation)
        self.stats["refuted"] += 1
        self._queue.put(self.me.claim())

    def announce_self(self) -> None:
        """Replace all queued gossip with this node's own state and metadata.

        Call this after joining. Joining queues a message about every existing member, but the rest
        of the cluster knows those members already.
        """
        self._queue.clear()
        for update in (self.me.claim(), *self.own_metadata()):
            self._queue.put(update)

    def is_refuted(self, update: Update) -> bool:
        """Return True if `update` is gossip about this node's own state that is out of date."""
        return (
            not isinstance(update, Metadata)
            and update.id == self.me.id
            and precedence_of(update) < self.me.precedence
        )

    def _raise_incarnation(self, generation: int, incarnation: int) -> None:
        """Raise this node's incarnation number, so that it can override gossip about itself.

        The node's new version is higher than the pair (`generation`, `incarnation`).

        Its next claim to be alive then overrides any gossip about it that has the given version.
        """
        # If the claim is from a later start than ours, a higher incarnation is not enough: other
        # nodes would keep the metadata of that start. A new generation makes them discard it.
        is_unknown_start = self.me.generation < generation < COUNT_MAX
        if incarnation < COUNT_MAX and not is_unknown_start:
            self.me.generation = generation
            self.me.incarnation = incarnation + 1
        else:
            self.me.generation = min(generation + 1, COUNT_MAX)
            self.me.incarnation = 0
            for update in self.own_metadata():
                self._queue.put(update)
        self.members.changed(self.me)

    # Claims that this node makes.

    def suspect(self, record: Record, now: float, *, due_by: float = math.inf) -> None:
        """Mark a member that failed a probe as suspect, or confirm an existing suspicion of it.

        If `due_by` is given, the suspicion times out by that time instead of running its full
        length.
        """
        if not record.is_present:
            return
        claim = Suspect(record.id, record.generation, record.incarnation, by=self.me.id)
        if record.state == MemberState.ALIVE:
            self.stats["suspected"] += 1
        self._apply_claim(claim, now)
        assert record.suspicion is not None
        record.suspicion.shorten_to(due_by)
        self._schedule_timeout(record.suspicion, now)

    def declare_overdue_dead(self, now: float) -> None:
        """Declare every suspected member dead whose suspicion has timed out, and gossip the deaths.

        Each node runs its own timers and needs no agreement from others. A mistake is repaired when
        the member hears the claim and refutes it.
        """
        if now < self.next_timeout:
            return
        self.next_timeout = math.inf
        for record in self.members.suspects():
            assert record.suspicion is not None
            due = self._timeout_at(record.suspicion, now)
            if due <= now:
                self.stats["declared_dead"] += 1
                claim = Dead(record.id, record.generation, record.incarnation, by=self.me.id)
                self._apply_claim(claim, now)
            else:
                self.next_timeout = min(self.next_timeout, due)

    def _schedule_timeout(self, suspicion: Suspicion, now: float) -> None:
        self.next_timeout = min(self.next_timeout, max(now, self._timeout_at(suspicion, now)))

    def _timeout_at(self, suspicion: Suspicion, now: float) -> float:
        """Return the time at which a suspected member will be declared dead.

        The member is allowed extra time if this node itself may have been cut off from the network.
        """
        if suspicion.confirmations_needed < max(1, self._config.confirmations):
            # The cluster is too small for all confirmations (by default, it has under five
            # members). Silence may then well mean that all the others have failed.
            return suspicion.deadline
        if self._is_isolated(now):
            # If none of several members can be heard, the fault is probably ours.
            return suspicion.deadline + suspicion.longest_s
        # After a silence, refutations may still be among the delayed messages.
        return max(suspicion.deadline, self._caught_up_at)

    def postpone(self, seconds: float, earliest: float) -> None:
        """Extend all suspicion timeouts by `seconds`, after this node has stalled.

        No suspicion then times out before the time `earliest`.
        """
        for record in self.members.suspects():
            assert record.suspicion is not None
            record.suspicion.postpone(seconds, earliest)

    def depart(self, now: float, back_in_s: float | None) -> None:
        """Gossip that this node is stopping.

        The node expects to return in `back_in_s` seconds. None means that it is leaving for good.
        """
        self.is_leaving = True
        self._raise_incarnation(self.me.generation, self.me.incarnation)
        me = self.me
        claim: Claim = Left(me.id, me.generation, me.incarnation)
        if back_in_s is not None:
            claim = Dead(me.id, me.generation, me.incarnation, by=me.id, back_in_s=back_in_s)
        self._accept_claim(claim, me, now)
        self._queue.put(claim)

    def move(self, address: Address) -> None:
        """Gossip this node's new address, with a higher incarnation to replace the old one."""
        if self.is_leaving:
            return
        self.me.address = address
        self._raise_incarnation(self.me.generation, self.me.incarnation)
        self._queue.put(self.me.claim())
        self._outbox.report_change(MemberChanged(self.me.snapshot(), self.me.state))

    def forget_old(self, now: float) -> None:
        """Remove members that have been dead or gone for longer than the configured time."""
        for record in self.members.absent():
            if record is not self.me and now - record.since > self._remember_s(record.is_ephemeral):
                self.members.forget(record.id)

    def _remember_s(self, is_ephemeral: bool) -> float:
        return self._config.remember_ephemeral_s if is_ephemeral else self._config.remember_s

    # Metadata.

    def set_metadata(self, key: str, value: bytes) -> None:
        """Set one key of this node's metadata, and gossip the new value if it has changed.

        Raises ValueError, and changes nothing, if the key or the value is too long or there are too
        many keys.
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
        self._outbox.report_change(MemberChanged(self.me.snapshot(), self.me.state))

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
            self._outbox.report_change(MemberChanged(record.snapshot(), record.state))

    def _reassert_metadata(self, update: Metadata) -> None:
        """Override gossip that carries a wrong value for one of this node's metadata keys.

        The correct value is gossiped again, with a higher version than `update` has.
        """
        own_entry = self.me.metadata.get(update.key)
        if own_entry is not None:
            version = max(update.version, self._last_version(self.me)) + 1
            self._write_metadata(update.key, own_entry[1], min(version, COUNT_MAX))

    @staticmethod
    def _last_version(record: Record) -> int:
        return max((version for version, _ in record.metadata.values()), default=0)

    # Member lists, for push-pull.

    def member_list(self, now: float, buckets: str | None = None) -> MemberList:
        """Return a list of all known members, including dead ones, to send to a peer.

        With `buckets`, list only the members whose IDs start with one of those characters.
        """
        records = self.members.all()
        if buckets is not None:
            records = [record for record in records if record.id[0] in buckets]
        return MemberList(self.me.id, tuple(record.row(now) for record in records), buckets=buckets)

    def merge(self, member_list: MemberList, now: float) -> None:
        """Merge a peer's member list into ours, keeping the newer state of each member."""
        # The table evicts absent members in the order of insertion, so the longest absent go first.
        for row in sorted(member_list.rows, key=lambda row: -row.absent_s):
            self._merge_row(row, member_list.sender, now)

    def _merge_row(self, row: Row, sender: str, now: float) -> None:
        record = self.members.get(row.id)
        if record is not None and record.agrees_with(row):
            return
        state = MemberState(row.state)
        alive = Alive(row.id, row.generation, row.incarnation, row.host, row.port)
        if record is None and state >= MemberState.DEAD:
            self._remember_absent(alive, row, sender, now)
        else:
            # The Alive claim is applied first, because only it carries the address. If the row is
            # newer than our record of a death, the member has returned since that death. It then
            # counts as alive, so that even a DEAD row leads only to a suspicion.
            self._apply_claim(alive, now)
            record = self.members.get(row.id)
        if state != MemberState.ALIVE and record is not None:
            self._apply_claim(_claim_from_row(row, state, record, sender), now)
        for entry in row.metadata:
            self._apply_metadata(_to_update(row, entry))

    def _remember_absent(self, alive: Alive, row: Row, sender: str, now: float) -> None:
        """Record a previously unknown member that a peer reports as dead or gone.

        This node can then try to reconnect to that member.

        The record keeps the peer's time of death. If the absence were counted from now, two nodes
        could keep reminding each other of a member that both nodes should forget.
        """
        is_ephemeral = self.members.is_ephemeral((entry.key, entry.value) for entry in row.metadata)
        if row.absent_s > self._remember_s(is_ephemeral):
            return
        record = _new_record(alive, MemberState(row.state), since=now - row.absent_s)
        record.accuser = sender
        record.back_by = now + row.back_in_s if row.back_in_s > 0 else None
        self._add(record)


def _new_record(alive: Alive, state: MemberState, since: float) -> Record:
    return Record(
        id=alive.id,
        address=(alive.host, alive.port),
        generation=alive.generation,
        incarnation=alive.incarnation,
        state=state,
        since=since,
    )


def _claim_from_row(row: Row, state: MemberState, record: Record, sender: str) -> Claim:
    """Build the Suspect, Dead or Left message for a member that a peer lists as not alive."""
    if state == MemberState.LEFT:
        return Left(row.id, row.generation, row.incarnation)
    if state == MemberState.DEAD and row.back_in_s > 0:
        # The member announced this shutdown itself, so there is nothing to doubt.
        return Dead(row.id, row.generation, row.incarnation, by=row.id, back_in_s=row.back_in_s)
    if state == MemberState.DEAD and not record.is_present:
        return Dead(row.id, row.generation, row.incarnation, by=sender)
    # The death of a member that we consider alive becomes a mere suspicion. After a partition, each
    # side lists the other as dead, and accepting that would kill healthy members.
    return Suspect(row.id, row.generation, row.incarnation, by=sender)


def _to_update(row: Row, entry: Entry) -> Metadata:
    return Metadata(
        id=row.id,
        generation=row.generation,
        version=entry.version,
        key=entry.key,
        value=entry.value,
    )


def _is_plausible(claim: Claim, record: Record) -> bool:
    """Return True if gossip about a member has a plausible incarnation number.

    The number must not be far above the one that this node has recorded.

    The limit is `INCARNATION_JUMP_MAX`.
    """
    if claim.generation != record.generation:
        return True
    return claim.incarnation <= record.incarnation + INCARNATION_JUMP_MAX
