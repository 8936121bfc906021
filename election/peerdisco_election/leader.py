"""The leader: replicates its log, counts acknowledgements, confirms reads. Pure.

Appends leave before the leader's own entries are durable; its own acknowledgement is
`Core.persisted`. Everything lost is repeated by the reminder timer, which under a driver that
watches nodes runs only while an active follower lags or a read waits. `Progress` is what it knows
of one follower, `Reads` its queue of reads; `membership.py` computes configurations.
"""

from __future__ import annotations

import enum
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from peerdisco_election import quorum
from peerdisco_election.config import RaftConfig
from peerdisco_election.effects import Changed, Proposed, ReadFailed, ReadReady
from peerdisco_election.errors import Dropped
from peerdisco_election.membership import configuration_entry, enter_joint, leave_joint
from peerdisco_election.messages import (
    Append,
    AppendResponse,
    Configuration,
    Entry,
    EntryKind,
    GroupMessage,
    Heartbeat,
    HeartbeatResponse,
    Snapshot,
    SnapshotChunk,
    SnapshotResponse,
    TimeoutNow,
)
from peerdisco_election.status import Role

if TYPE_CHECKING:
    from peerdisco_election.core import Core


class Leader:
    """The member that a quorum elected for this term."""

    name = Role.LEADER

    def __init__(self, core: Core, now: float) -> None:
        self._core = core
        self._progress: dict[str, Progress] = {}
        self._reads = Reads()
        self._transferee: str | None = None
        self._transfer_until = 0.0
        # An unfinished change of a predecessor may be anywhere in the log.
        self._change_index = core.log.last
        self._uncommitted = sum(
            len(entry.data)
            for entry in core.log.slice(core.log.committed + 1, core.log.last, 1 << 62, 1 << 62)
        )
        self._left_joint = False
        self._settling = False
        self._open_at: float | None = None
        self._remind_at: float | None = None
        self._notify_at: float | None = None
        self._check_at = now + core.config.election_timeout

    def open(self, now: float) -> None:
        """Start with an empty entry: it commits what predecessors left (sections 5.4.2 and 8).

        A group's first leader has no predecessors, so it waits a moment for a command instead.
        """
        self._meet_members(now)
        if self._core.log.last == 0 and self._core.config.first_entry_delay:
            self._open_at = now + self._core.config.first_entry_delay
        else:
            self._append_empty()

    def close(self) -> None:
        """Fail the waiting reads, since the leadership has ended."""
        if self._reads.last:
            self._core.emit(ReadFailed(self._reads.last))

    def match(self) -> dict[str, int]:
        """The index up to which each member, this one included, is known to be durable."""
        matched = {peer: progress.match for peer, progress in self._progress.items()}
        return {self._core.me: self._core.log.stable, **matched}

    def followers(self) -> tuple[str, ...]:
        """The peers that have acknowledged an entry, and were not unreachable since."""
        progress = self._progress.items()
        return tuple(peer for peer, one in progress if one.match and one.phase is not Phase.PROBE)

    @property
    def is_changing(self) -> bool:
        """Whether a change of members is under way; at first it may be a predecessor's."""
        core = self._core
        return bool(core.configuration.outgoing) or self._change_index > core.log.committed

    # Inputs.

    def propose(self, commands: Sequence[bytes], now: float) -> None:  # noqa: ARG002 - as the others
        """Append as many of the commands as the backlog allows."""
        if self._transferee is not None:
            raise Dropped("leadership transfer in progress")
        free_bytes = self._core.config.uncommitted_bytes_max - self._uncommitted
        taken: list[tuple[EntryKind, bytes]] = []
        for command in commands:
            free_bytes -= len(command)
            if free_bytes < 0:
                break
            taken.append((EntryKind.COMMAND, command))
        if not taken:
            raise Dropped("too many uncommitted bytes")
        self._propose(taken)

    def change(self, voters: Sequence[str], learners: Sequence[str], now: float) -> None:  # noqa: ARG002
        """Enter a joint configuration. One change at a time, or majorities might not overlap."""
        core = self._core
        if self._transferee is not None:
            raise Dropped("leadership transfer in progress")
        if self.is_changing:
            raise Dropped("another membership change is in progress")
        if not voters:
            raise Dropped("a group needs at least one voter")
        self._propose_configuration(enter_joint(core.configuration, voters, learners))

    def transfer(self, to: str, now: float) -> None:
        """Bring the voter up to date, then ask it to campaign. Abort after an election timeout."""
        core = self._core
        if to not in self._progress or to not in quorum.electorate(core.configuration):
            raise Dropped("leadership can only be transferred to another voter")
        self._transferee = to
        self._transfer_until = now + core.config.election_timeout
        if not self._hand_over(to):
            self._send(to, force=True)

    def read(self, token: int, now: float) -> None:  # noqa: ARG002 - as the others
        """Ask a quorum to confirm a read, or postpone it until this term has a committed entry."""
        core = self._core
        if core.log.term(core.log.committed) != core.term:
            self._reads.postpone(token)
            if self._open_at is not None:
                self._append_empty()
            return
        self._reads.add(token, core.log.committed)
        self._ask_quorum()

    def tick(self, now: float) -> None:
        """Send reminders, check the quorum, abort a transfer, detect a stuck disk."""
        core = self._core
        if self._transferee is not None and now >= self._transfer_until:
            self._transferee = None
        if self._disk_deadline is not None and now >= self._disk_deadline:
            core.become_follower(core.term, None, now)
            return
        if self._open_at is not None and now >= self._open_at:
            self._append_empty()
        if self._notify_at is not None and now >= self._notify_at:
            self._notify_at = None
            self._broadcast(notify=True)
        if self._remind_at is not None and now >= self._remind_at:
            self._remind_at = None
            self._remind()
        if not core.watched and now >= self._check_at:
            self._check_at = now + core.config.election_timeout
            for progress in self._progress.values():
                if now - progress.heard_at >= core.config.election_timeout:
                    progress.active = False
            self._check_quorum(now)

    @property
    def deadline(self) -> float | None:
        times = [self._open_at, self._notify_at, self._remind_at, self._disk_deadline]
        if self._transferee is not None:
            times.append(self._transfer_until)
        if not self._core.watched:
            times.append(self._check_at)
        return min((time for time in times if time is not None), default=None)

    def persisted(self, number: int, now: float) -> None:  # noqa: ARG002 - as the other roles
        """Count this node's own acknowledgement, now that its entries are durable."""
        self._advance(now)

    def protects_leader(self, now: float) -> bool:  # noqa: ARG002 - as the other roles
        """Whether candidates are ignored: always, unless `check_quorum` is off."""
        return self._core.config.check_quorum

    def unreachable(self, peer: str) -> None:
        """Go back to probing a peer, since the messages in flight to it may be lost."""
        progress = self._progress.get(peer)
        if progress is not None and progress.phase is Phase.REPLICATE:
            progress.become_probe()

    def silent(self, peer: str, now: float) -> None:
        """Do not count the peer, and send nothing more until it is heard."""
        progress = self._progress.get(peer)
        if progress is not None:
            progress.active = False
            self.unreachable(peer)
            self._check_quorum(now)

    def audible(self, peer: str, now: float) -> None:
        """Resume sending to a peer that was silent."""
        progress = self._progress.get(peer)
        if progress is not None and not progress.active:
            self._heard(progress, now)
            progress.paused = False
            self._send(peer, force=True)

    def reconfigured(self, now: float) -> None:
        """Track the members of a new configuration, and start sending to the new ones."""
        self._left_joint = not self._core.configuration.outgoing
        for peer in self._meet_members(now):
            self._send(peer, force=True)

    def settle(self, now: float) -> None:
        """Leave a joint configuration, step down when not needed, keep the reminder armed."""
        core = self._core
        if core.configuration.outgoing and self._change_index <= core.log.committed:
            self._propose_configuration(leave_joint(core.configuration), quiet=True)
        if self._left_joint:
            # Append an empty entry: a member that has it has also persisted that the change is
            # committed (see "Membership" in the README).
            self._left_joint, self._settling = False, True
            self._change_index = core.log.last + 1
            self._append_empty()
        if self._settling and self._change_index <= core.log.committed:
            self._settling = False
            core.emit(Changed(core.configuration))
            if not core.is_voter:
                self._retire(now)
                return
        if self._remind_at is None and (not core.watched or self._unsettled()):
            self._remind_at = now + core.config.heartbeat_interval

    def step(self, sender: str, message: GroupMessage, now: float) -> None:
        progress = self._progress.get(sender)
        if progress is None:
            return
        match message:
            case AppendResponse() if message.index <= self._core.log.last:
                self._heard(progress, now)
                self._on_append_response(sender, progress, message, now)
            case HeartbeatResponse():
                self._heard(progress, now)
                self._on_heartbeat_response(sender, progress, message)
            case SnapshotResponse():
                self._heard(progress, now)
                self._on_snapshot_response(sender, progress, message)
            case AppendResponse() | Append() | Heartbeat() | SnapshotChunk():
                # An entry that we never had, or a second leader in one term.
                self._core.refused += 1
            case _:
                # Late votes, and requests that the core handles.
                pass

    # Responses.

    def _on_append_response(
        self, peer: str, progress: Progress, response: AppendResponse, now: float
    ) -> None:
        progress.commit = max(progress.commit, response.commit)
        if response.rejected:
            # Up to hint_index the follower has no term above hint_term: skip our newer entries.
            hint = response.hint_index
            if response.hint_term:
                hint, _ = self._core.log.agree_below(response.hint_index, response.hint_term)
            if progress.reject(response.index, hint):
                self._send(peer, force=True)
            return
        news = progress.acknowledge(response.index)
        if progress.phase is Phase.PROBE or progress.has_snapshot():
            progress.become_replicate()
        if news:
            self._advance(now)
        self._fill(peer, notify=self._notify_at is None)
        if self._transferee == peer:
            self._hand_over(peer)

    def _on_heartbeat_response(
        self, peer: str, progress: Progress, response: HeartbeatResponse
    ) -> None:
        # A follower that restarted may know less than before: its commit index was not persisted.
        progress.commit = response.commit
        progress.confirmed = max(progress.confirmed, response.context)
        progress.paused = False
        if self._lags(progress):
            # Appends, or their acknowledgements, may be lost. An Append after the last one sent
            # finds out: it is acknowledged, or rejected, and then `progress` starts over.
            progress.commit_sent = progress.commit
            self._send(peer, force=True)
        self._confirm_reads()

    def _on_snapshot_response(
        self, peer: str, progress: Progress, response: SnapshotResponse
    ) -> None:
        if progress.phase is not Phase.SNAPSHOT or progress.snapshot is None:
            return
        snapshot = progress.snapshot
        # A response without progress is a duplicate or a refusal: the reminder retries.
        moves = response.received != progress.snapshot_offset
        if moves and response.index == snapshot.index and response.received <= len(snapshot.data):
            progress.snapshot_offset = response.received
            progress.paused = False
            self._send(peer)

    def _heard(self, progress: Progress, now: float) -> None:
        progress.heard_at = now
        progress.active = True

    # Sending.

    def _broadcast(self, *, notify: bool = False) -> None:
        for peer in self._progress:
            self._fill(peer, notify=notify)

    def _notify_commit(self, now: float) -> None:
        """Notify the followers of a commit: at once, or together with the next entries."""
        delay = self._core.config.notice_delay
        if not delay:
            self._broadcast(notify=True)
        elif self._notify_at is None:
            self._notify_at = now + delay

    def _fill(self, peer: str, *, notify: bool) -> None:
        """Send Appends to a follower until its window is full or nothing is left to send."""
        while self._send(peer, notify=notify) and self._progress[peer].phase is Phase.REPLICATE:
            pass

    def _send(self, peer: str, *, force: bool = False, notify: bool = False) -> bool:
        """Send the next Append to a peer; return whether anything was sent.

        Without entries it is sent only to `notify` of a new commit index, or when forced.
        """
        core, log, progress = self._core, self._core.log, self._progress.get(peer)
        if progress is None or not progress.active or not progress.may_send():
            return False
        previous = progress.next - 1
        previous_term = log.term(previous)
        if progress.phase is Phase.SNAPSHOT or previous_term is None:
            return self._send_chunk(peer, progress)
        entries: tuple[Entry, ...] = ()
        if progress.phase is Phase.PROBE or progress.has_window(core.config):
            config = core.config
            entries = log.slice(
                progress.next, log.last, config.append_bytes_max, config.append_entries_max
            )
        commit_sent = min(log.committed, previous + len(entries))
        if not entries and not force and not (notify and commit_sent > progress.commit_sent):
            return False
        core.send(peer, Append(core.term, previous, previous_term, log.committed, entries))
        progress.commit_sent = max(progress.commit_sent, commit_sent)
        last = entries[-1].index if entries else 0
        progress.sent(last, sum(len(entry.data) for entry in entries))
        return True

    def _send_chunk(self, peer: str, progress: Progress) -> bool:
        """Send the next piece of the snapshot that the follower is given (section 7)."""
        core = self._core
        if progress.snapshot is None:
            assert core.snapshot is not None, "the log is cut only after a snapshot"
            progress.become_snapshot(core.snapshot)
        snapshot = progress.snapshot
        assert snapshot is not None
        offset = progress.snapshot_offset
        chunk = SnapshotChunk(
            core.term,
            snapshot.index,
            snapshot.term,
            snapshot.configuration,
            len(snapshot.data),
            offset,
            snapshot.data[offset : offset + core.config.snapshot_chunk_bytes],
        )
        core.send(peer, chunk)
        progress.paused = True
        return True

    def _remind(self) -> None:
        core = self._core
        for peer, progress in self._progress.items():
            if not core.watched or (progress.active and (self._reads or self._lags(progress))):
                self._send_heartbeat(peer, progress)

    def _send_heartbeat(self, peer: str, progress: Progress) -> None:
        # A commit index beyond match might name an entry that the follower has differently.
        commit = min(progress.match, self._core.log.committed)
        self._core.send(peer, Heartbeat(self._core.term, commit, self._reads.latest))

    def _lags(self, progress: Progress) -> bool:
        log = self._core.log
        return progress.match < log.last or progress.commit < log.committed

    def _unsettled(self) -> bool:
        return bool(self._reads) or any(
            progress.active and self._lags(progress) for progress in self._progress.values()
        )

    @property
    def _disk_deadline(self) -> float | None:
        """When to step down for a member with a faster disk, if there is one."""
        core = self._core
        if core.writing_since is None or core.is_alone or not core.config.check_quorum:
            return None
        if all(progress.match <= core.log.stable for progress in self._progress.values()):
            return None
        return core.writing_since + core.config.election_timeout

    # Appending and committing.

    def _propose(self, items: Sequence[tuple[EntryKind, bytes]]) -> None:
        core = self._core
        core.emit(Proposed(core.log.last + 1, core.term, len(items)))
        self._append(items)
        self._broadcast()

    def _append_empty(self) -> None:
        self._append([(EntryKind.EMPTY, b"")])
        self._broadcast()

    def _append(self, items: Sequence[tuple[EntryKind, bytes]]) -> None:
        core, self._open_at = self._core, None
        first = core.log.last + 1
        core.write([Entry(first + at, core.term, *item) for at, item in enumerate(items)])
        self._uncommitted += sum(len(data) for _, data in items)

    def _propose_configuration(self, configuration: Configuration, *, quiet: bool = False) -> None:
        core = self._core
        self._change_index = core.log.last + 1
        entry = configuration_entry(self._change_index, core.term, configuration)
        if not quiet:
            core.emit(Proposed(entry.index, entry.term, 1))
        self._append([(entry.kind, entry.data)])
        self._broadcast()

    def _advance(self, now: float) -> None:
        """Commit what a quorum holds, but count only for entries of this term (section 5.4.2)."""
        core, log = self._core, self._core.log
        before = log.committed
        while True:
            index = quorum.agreed(core.configuration, self.match())
            if index <= log.committed or log.term(index) != core.term:
                break
            self._uncommitted -= core.commit_to(index, now)
        if log.committed > before:
            self._notify_commit(now)
            if self._reads.begin(log.committed):
                self._ask_quorum()

    def _ask_quorum(self) -> None:
        for peer in quorum.electorate(self._core.configuration):
            if peer in self._progress:
                self._send_heartbeat(peer, self._progress[peer])
        self._confirm_reads()

    def _confirm_reads(self) -> None:
        core = self._core
        confirmed = {peer: progress.confirmed for peer, progress in self._progress.items()}
        confirmed[core.me] = self._reads.latest
        finished = self._reads.confirm(quorum.agreed(core.configuration, confirmed))
        if finished is not None:
            core.emit(ReadReady(*finished))

    # Members.

    def _meet_members(self, now: float) -> list[str]:
        """Keep one `Progress` for each other member; returns those that are new."""
        core = self._core
        members = [peer for peer in quorum.everyone(core.configuration) if peer != core.me]
        fresh = [peer for peer in members if peer not in self._progress]
        for peer in [peer for peer in self._progress if peer not in members]:
            # Tell the peer the commit index that removes it. Losing this message is harmless.
            self._send(peer, notify=True)
            del self._progress[peer]
            if self._transferee == peer:
                self._transferee = None
        for peer in fresh:
            self._progress[peer] = Progress(core.log.last + 1, now)
        return fresh

    def _check_quorum(self, now: float) -> None:
        core = self._core
        here = {peer: progress.active for peer, progress in self._progress.items()}
        here[core.me] = True
        if core.config.check_quorum and not quorum.present(core.configuration, here):
            core.become_follower(core.term, None, now)

    def _hand_over(self, peer: str) -> bool:
        """Ask the voter to start an election, if it has all entries."""
        if self._progress[peer].match < self._core.log.last:
            return False
        self._core.send(peer, TimeoutNow(self._core.term))
        return True

    def _retire(self, now: float) -> None:
        """Step down after removing this node (section 6), naming the best successor."""
        core = self._core
        voters = [peer for peer in core.configuration.voters if self._progress[peer].active]
        if voters:
            best = max(voters, key=lambda peer: self._progress[peer].match)
            core.send(best, TimeoutNow(core.term))
        core.become_follower(core.term, None, now)


class Phase(enum.Enum):
    """How the leader sends to a follower."""

    PROBE = "probe"
    """It is unknown where the logs agree: send one Append at a time."""
    REPLICATE = "replicate"
    """The logs are known to agree: Appends stream ahead of their acknowledgements."""
    SNAPSHOT = "snapshot"
    """The entries that the follower needs are compacted: send a snapshot, chunk by chunk."""


@dataclass(slots=True)
class Progress:
    """One follower, as its leader sees it.

    Invariant: 0 <= match < next. The three phases are those of etcd/raft.

    Attributes:
        next: The next entry to send.
        heard_at: When the follower's last message arrived.
        match: The last entry known to be durable there and equal to ours.
        paused: Whether a probe or a snapshot chunk awaits its response.
        active: Whether a message arrived within an election timeout.
        commit: The follower's commit index, as last reported.
        confirmed: The latest read context that it acknowledged.
        commit_sent: The commit index in the latest Append, as far as the follower could use it.
        snapshot: The snapshot being sent.
        snapshot_offset: How many bytes of the snapshot have arrived.
        inflight: Last index and size of each unacknowledged Append.
        inflight_bytes: The total size of the unacknowledged Appends.
    """

    next: int
    heard_at: float
    match: int = 0
    phase: Phase = Phase.PROBE
    paused: bool = False
    active: bool = True
    commit: int = 0
    confirmed: int = 0
    commit_sent: int = 0
    snapshot: Snapshot | None = None
    snapshot_offset: int = 0
    inflight: deque[tuple[int, int]] = field(default_factory=deque)
    inflight_bytes: int = 0

    def may_send(self) -> bool:
        """Whether anything may be sent before earlier messages are acknowledged."""
        return self.phase is Phase.REPLICATE or not self.paused

    def has_window(self, config: RaftConfig) -> bool:
        """Whether another Append with entries fits into what may be in flight."""
        return (
            len(self.inflight) < config.inflight_appends_max
            and self.inflight_bytes < config.inflight_bytes_max
        )

    def sent(self, last: int, size: int) -> None:
        """Record an Append that was sent; `last` is 0 when it carried no entries."""
        if self.phase is Phase.PROBE:
            self.paused = True
        elif last:
            self.next = last + 1
            self.inflight.append((last, size))
            self.inflight_bytes += size

    def acknowledge(self, index: int) -> bool:
        """Record that the follower agrees up to `index`; return whether `match` advanced."""
        while self.inflight and self.inflight[0][0] <= index:
            self.inflight_bytes -= self.inflight.popleft()[1]
        news = index > self.match
        if news:
            self.match = index
            self.paused = False
        self.next = max(self.next, index + 1)
        return news

    def reject(self, rejected: int, hint: int) -> bool:
        """Back off, as the follower lacks entry `rejected`; return False for a stale response."""
        if self.phase is Phase.REPLICATE:
            # Entries up to match are certainly there: an older response overtook a newer one.
            if rejected <= self.match:
                return False
            self.become_probe()
            return True
        if self.phase is Phase.SNAPSHOT or self.next - 1 != rejected:
            return False
        if 0 < rejected == self.match:
            # The follower lost entries: its disk did not sync them, or its data is an old copy.
            self.match = min(hint, rejected - 1)
        self.next = max(min(rejected, hint + 1), self.match + 1)
        self.paused = False
        return True

    def become_probe(self) -> None:
        """Start again from the last agreed entry, one Append at a time."""
        self._reset(Phase.PROBE)
        self.next = self.match + 1

    def become_replicate(self) -> None:
        """Start streaming Appends, now that the logs agree."""
        self._reset(Phase.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, snapshot: Snapshot) -> None:
        """Send this snapshot, from its beginning; a newer one does not replace it."""
        self._reset(Phase.SNAPSHOT)
        self.snapshot = snapshot

    def has_snapshot(self) -> bool:
        """Whether the snapshot that was being sent has been installed."""
        return self.snapshot is not None and self.match >= self.snapshot.index

    def _reset(self, phase: Phase) -> None:
        self.phase = phase
        self.paused = False
        self.snapshot = None
        self.snapshot_offset = 0
        self.inflight.clear()
        self.inflight_bytes = 0


class Reads:
    """Reads that wait until a quorum has confirmed the leadership (paper, section 8).

    A leader may not trust its own state: a newer leader may have committed more. Each read notes
    the commit index, then a quorum must acknowledge a heartbeat round that carries its token.
    Tokens grow, so that one response confirms all reads before it. There are no leases: elections
    are started by failure hints, which would break a lease.
    """

    def __init__(self) -> None:
        self._early: list[int] = []
        self._waiting: deque[tuple[int, int]] = deque()

    def __bool__(self) -> bool:
        return bool(self._waiting)

    @property
    def latest(self) -> int:
        """The token that the next heartbeat should carry; 0 when no read waits for one."""
        return self._waiting[-1][0] if self._waiting else 0

    @property
    def last(self) -> int:
        """The latest token of all waiting reads, including those that wait for a first commit."""
        return self._early[-1] if self._early else self.latest

    def postpone(self, token: int) -> None:
        """Keep a read until the leader has committed an entry of its own term."""
        self._early.append(token)

    def begin(self, commit: int) -> bool:
        """Start the postponed reads, now that the term has a commit; False if there are none."""
        begun = [(token, commit) for token in self._early]
        self._waiting.extend(begun)
        self._early.clear()
        return bool(begun)

    def add(self, token: int, commit: int) -> None:
        assert token > self.latest, "tokens grow"
        self._waiting.append((token, commit))

    def confirm(self, token: int) -> tuple[int, int] | None:
        """Finish the reads up to `token`; return the last one's token and index, or None."""
        finished = None
        while self._waiting and self._waiting[0][0] <= token:
            finished = self._waiting.popleft()
        return finished
