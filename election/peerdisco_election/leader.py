"""`Leader`: the role that replicates the log, commits entries and confirms reads.

The leader tracks each follower in a `Progress`. It sends new entries while it is still writing them
to its own disk, and counts its own copy only once that write has completed (Ongaro's thesis,
section 10.2.1). An entry of the leader's term is committed when a majority has stored it. Lost
messages are not tracked. Instead, the leader sends heartbeats to a follower that is behind, and
each response triggers another Append.

A follower's log may end in entries from earlier leaders that were never committed. The leader
repairs it by finding the last entry on which they agree, and overwriting the rest (Raft paper,
section 5.3). Here are the terms of the entries just after an election in term 6:

    index      1  2  3  4  5  6  7  8
    leader     1  1  4  4  5  5  6
    follower   1  1  2  2  2  3  3  3

1. The leader sends entry 7, and says that it follows entry 6 of term 5.
2. The follower's entry 6 has term 3, so it rejects the Append, with the hint (index 6, term 3).
3. Terms never decrease along a log, so none of the follower's first six entries has a term above 3.
   The leader's entries 3 to 6 all do, and cannot match. It skips them in one step.
4. The leader sends entries 3 to 7, and says that they follow entry 2 of term 1.
5. That matches. The follower replaces its entries 3 to 8, and acknowledges index 7.

If the entries that a follower needs have been compacted, it receives a snapshot instead. `core.py`
explains why a deposed leader cannot commit. This module is pure.
"""

import enum
from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING

import msgspec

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
    """The Raft role of the member that won the current term's election and replicates the log."""

    name = Role.LEADER

    def __init__(self, core: Core, now: float) -> None:
        self._core = core
        self._progress: dict[str, Progress] = {}
        self._reads = ReadQueue()
        self._transferee: str | None = None
        self._transfer_until = 0.0
        # An unfinished change of a predecessor may be anywhere in the log.
        self._change_index = core.log.last
        self._uncommitted = sum(
            len(entry.data)
            for entry in core.log.slice(core.log.committed + 1, core.log.last, 1 << 62, 1 << 62)
        )
        self._has_left_joint = False
        self._is_finishing_change = False
        self._first_entry_at: float | None = None
        self._heartbeat_at: float | None = None
        self._notify_at: float | None = None
        self._quorum_check_at = now + core.config.election_timeout

    def start(self, now: float) -> None:
        """Begin this leader's term by appending an empty log entry.

        Committing that entry also commits all older entries.

        A group's first leader has no older entries, so it waits briefly for a real command instead.
        """
        self._update_followers(now)
        if self._core.log.last == 0 and self._core.config.first_entry_delay:
            self._first_entry_at = now + self._core.config.first_entry_delay
        else:
            self._append_empty()

    def stop(self) -> None:
        """Fail all pending reads, because this node is no longer the leader."""
        if self._reads.last:
            self._core.emit(ReadFailed(self._reads.last))

    def match(self) -> dict[str, int]:
        """Return the last log index that each member, including this one, has stored on disk."""
        matched = {peer: progress.match for peer, progress in self._progress.items()}
        return {self._core.me: self._core.log.stable, **matched}

    def followers(self) -> tuple[str, ...]:
        """Return the peers that have acknowledged an entry and have stayed reachable since."""
        return tuple(
            peer
            for peer, progress in self._progress.items()
            if progress.match and progress.phase is not Phase.PROBE
        )

    @property
    def is_changing(self) -> bool:
        """True if a membership change may be in progress.

        A new leader assumes so until the entries that it inherited are committed.
        """
        core = self._core
        return bool(core.configuration.outgoing) or self._change_index > core.log.committed

    # Inputs.

    def propose(self, commands: Sequence[bytes], now: float) -> None:  # noqa: ARG002 - as the others
        """Append as many commands as the limit on uncommitted bytes allows, and send them out.

        Raises Dropped if none fit, or if a leadership transfer is in progress.
        """
        if self._transferee is not None:
            # New entries would keep the successor from ever catching up.
            raise Dropped("leadership transfer in progress")
        free_bytes = self._core.config.uncommitted_bytes_max - self._uncommitted
        accepted: list[tuple[EntryKind, bytes]] = []
        for command in commands:
            free_bytes -= len(command)
            if free_bytes < 0:
                break
            accepted.append((EntryKind.COMMAND, command))
        if not accepted:
            raise Dropped("too many uncommitted bytes in the Raft log")
        self._propose(accepted)

    def change(self, voters: Sequence[str], learners: Sequence[str], now: float) -> None:  # noqa: ARG002
        """Start a membership change by proposing a configuration with both old and new voters.

        Raises Dropped if another change is in progress, since the majorities of overlapping changes
        might have no member in common.
        """
        core = self._core
        if self._transferee is not None:
            raise Dropped("leadership transfer in progress")
        if self.is_changing:
            raise Dropped("another membership change is in progress")
        if not voters:
            raise Dropped("a group needs at least one voter")
        self._propose_configuration(enter_joint(core.configuration, voters, learners))

    def transfer(self, to: str, now: float) -> None:
        """Bring the voter `to` up to date, and then ask it to start an election.

        The transfer is abandoned if it takes longer than an election timeout.
        """
        core = self._core
        if to not in self._progress or to not in quorum.all_voters(core.configuration):
            raise Dropped("leadership can only be transferred to another voter")
        self._transferee = to
        self._transfer_until = now + core.config.election_timeout
        if not self._try_transfer(to):
            self._send(to, force=True)

    def read(self, token: int, now: float) -> None:  # noqa: ARG002 - as the others
        """Start a linearizable read, which completes when a majority confirms this leader."""
        core = self._core
        if core.log.term(core.log.committed) != core.term:
            # Until it has committed an entry of its own, a new leader may not know everything that
            # its predecessors committed (section 8).
            self._reads.postpone(token)
            if self._first_entry_at is not None:
                self._append_empty()
            return
        self._reads.add(token, core.log.committed)
        self._confirm_leadership()

    def tick(self, now: float) -> None:
        """Handle the leader's expired timers, such as those for heartbeats and a stuck disk."""
        core = self._core
        if self._transferee is not None and now >= self._transfer_until:
            self._transferee = None
        if self._disk_deadline is not None and now >= self._disk_deadline:
            core.become_follower(core.term, None, now)
            return
        if self._first_entry_at is not None and now >= self._first_entry_at:
            self._append_empty()
        if self._notify_at is not None and now >= self._notify_at:
            self._notify_at = None
            self._broadcast(notify=True)
        if self._heartbeat_at is not None and now >= self._heartbeat_at:
            self._heartbeat_at = None
            self._send_heartbeats()
        if not core.watched and now >= self._quorum_check_at:
            self._quorum_check_at = now + core.config.election_timeout
            for progress in self._progress.values():
                if now - progress.heard_at >= core.config.election_timeout:
                    progress.active = False
            self._check_quorum(now)

    @property
    def deadline(self) -> float | None:
        times = [self._first_entry_at, self._notify_at, self._heartbeat_at, self._disk_deadline]
        if self._transferee is not None:
            times.append(self._transfer_until)
        if not self._core.watched:
            times.append(self._quorum_check_at)
        return min((time for time in times if time is not None), default=None)

    def on_persisted(self, number: int, now: float) -> None:  # noqa: ARG002 - as the other roles
        """Advance the commit index if possible, now that more of our own log is on disk."""
        self._advance_commit(now)

    def protects_leader(self, now: float) -> bool:  # noqa: ARG002 - as the other roles
        """Return True if this leader ignores vote requests, which it does with `check_quorum`."""
        return self._core.config.check_quorum

    def on_peer_unreachable(self, peer: str) -> None:
        """Send `peer` only one AppendEntries at a time, because earlier ones may have been lost."""
        progress = self._progress.get(peer)
        if progress is not None and progress.phase is Phase.REPLICATE:
            progress.become_probe()

    def on_peer_silent(self, peer: str, now: float) -> None:
        """Stop sending to a peer that has timed out, and step down if no majority is left."""
        progress = self._progress.get(peer)
        if progress is not None:
            progress.active = False
            self.on_peer_unreachable(peer)
            self._check_quorum(now)

    def on_peer_heard(self, peer: str, now: float) -> None:
        """Resume replication to a peer that had timed out and has now sent a message."""
        progress = self._progress.get(peer)
        if progress is not None and not progress.active:
            self._mark_active(progress, now)
            progress.paused = False
            self._send(peer, force=True)

    def on_configuration_changed(self, now: float) -> None:
        """Start replicating to newly added members, and stop tracking removed ones."""
        self._has_left_joint = not self._core.configuration.outgoing
        for peer in self._update_followers(now):
            self._send(peer, force=True)

    def finish_input(self, now: float) -> None:
        """Continue any membership change, and set the heartbeat timer if it is needed.

        This is called after each event that the leader handles.

        A change has three steps, and each waits until the previous one is committed: the joint
        configuration, the new configuration, and an empty entry.
        """
        core = self._core
        if core.configuration.outgoing and self._change_index <= core.log.committed:
            self._propose_configuration(leave_joint(core.configuration), is_automatic=True)
        if self._has_left_joint:
            # A member that stores this empty entry also stores that the change is committed. Once a
            # majority has, the old members are not needed even after a restart.
            self._has_left_joint = False
            self._is_finishing_change = True
            self._change_index = core.log.last + 1
            self._append_empty()
        if self._is_finishing_change and self._change_index <= core.log.committed:
            self._is_finishing_change = False
            core.emit(Changed(core.configuration))
            if not core.is_voter:
                self._step_down_after_removal(now)
                return
        if self._heartbeat_at is None and (not core.watched or self._needs_heartbeats()):
            self._heartbeat_at = now + core.config.heartbeat_interval

    def step(self, sender: str, message: GroupMessage, now: float) -> None:
        progress = self._progress.get(sender)
        if progress is None:
            return
        match message:
            case AppendResponse() if message.index <= self._core.log.last:
                self._mark_active(progress, now)
                self._on_append_response(sender, progress, message, now)
            case HeartbeatResponse():
                self._mark_active(progress, now)
                self._on_heartbeat_response(sender, progress, message)
            case SnapshotResponse():
                self._mark_active(progress, now)
                self._on_snapshot_response(sender, progress, message)
            case AppendResponse() | Append() | Heartbeat() | SnapshotChunk():
                # No correct peer acknowledges an entry that we lack, or leads in our term.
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
            # Up to hint_index, the follower has no term above hint_term. Our entries with higher
            # terms cannot match, so skip them all instead of one per round trip.
            hint = response.hint_index
            if response.hint_term:
                hint, _ = self._core.log.find_possible_match(
                    response.hint_index, response.hint_term
                )
            if progress.reject(response.index, hint):
                self._send(peer, force=True)
            return
        has_advanced = progress.acknowledge(response.index)
        if progress.phase is Phase.PROBE or progress.has_snapshot():
            progress.become_replicate()
        if has_advanced:
            self._advance_commit(now)
        self._fill_window(peer, notify=self._notify_at is None)
        if self._transferee == peer:
            self._try_transfer(peer)

    def _on_heartbeat_response(
        self, peer: str, progress: Progress, response: HeartbeatResponse
    ) -> None:
        # This may decrease, because a restarted follower may not have stored its commit index.
        progress.commit = response.commit
        progress.confirmed = max(progress.confirmed, response.context)
        progress.paused = False
        if self._is_behind(progress):
            # Appends or their acknowledgements may have been lost. Another Append finds out: the
            # follower either acknowledges everything, or rejects it so that we back up.
            progress.commit_sent = progress.commit
            self._send(peer, force=True)
        self._confirm_reads()

    def _on_snapshot_response(
        self, peer: str, progress: Progress, response: SnapshotResponse
    ) -> None:
        if progress.phase is not Phase.SNAPSHOT or progress.snapshot is None:
            return
        snapshot = progress.snapshot
        # A response without progress is a duplicate or a refusal. The next heartbeat retries.
        has_moved = response.received != progress.snapshot_offset
        if (
            has_moved
            and response.index == snapshot.index
            and response.received <= len(snapshot.data)
        ):
            progress.snapshot_offset = response.received
            progress.paused = False
            self._send(peer)

    def _mark_active(self, progress: Progress, now: float) -> None:
        progress.heard_at = now
        progress.active = True

    # Sending.

    def _broadcast(self, *, notify: bool = False) -> None:
        for peer in self._progress:
            self._fill_window(peer, notify=notify)

    def _notify_commit(self, now: float) -> None:
        """Tell the followers the new commit index.

        The message may wait briefly, so that it can be sent together with new log entries.
        """
        delay = self._core.config.notice_delay
        if not delay:
            self._broadcast(notify=True)
        elif self._notify_at is None:
            self._notify_at = now + delay

    def _fill_window(self, peer: str, *, notify: bool) -> None:
        """Send a follower as many log entries as flow control allows.

        Sending stops when all entries are sent, or when too many Appends are unacknowledged.
        """
        while self._send(peer, notify=notify) and self._progress[peer].phase is Phase.REPLICATE:
            pass

    def _send(self, peer: str, *, force: bool = False, notify: bool = False) -> bool:
        """Send the next Append or snapshot chunk to a peer, and return True if anything was sent.

        `force` sends an Append even if there are no new entries. `notify` does so only if the peer
        lacks the current commit index.
        """
        core = self._core
        log = core.log
        progress = self._progress.get(peer)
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
        progress.note_sent(last, sum(len(entry.data) for entry in entries))
        return True

    def _send_chunk(self, peer: str, progress: Progress) -> bool:
        """Send the next piece of a snapshot to a follower that needs entries we have compacted."""
        core = self._core
        if progress.snapshot is None:
            assert core.snapshot is not None, "the log is cut only after a snapshot"
            progress.become_snapshot(core.snapshot)
        snapshot = progress.snapshot
        assert snapshot is not None
        offset = progress.snapshot_offset
        chunk = SnapshotChunk(
            term=core.term,
            index=snapshot.index,
            index_term=snapshot.term,
            configuration=snapshot.configuration,
            size=len(snapshot.data),
            offset=offset,
            data=snapshot.data[offset : offset + core.config.snapshot_chunk_bytes],
        )
        core.send(peer, chunk)
        progress.paused = True
        return True

    def _send_heartbeats(self) -> None:
        core = self._core
        for peer, progress in self._progress.items():
            if not core.watched or (progress.active and (self._reads or self._is_behind(progress))):
                self._send_heartbeat(peer, progress)

    def _send_heartbeat(self, peer: str, progress: Progress) -> None:
        # Beyond `match`, the follower may hold another leader's entries, and would commit those.
        commit = min(progress.match, self._core.log.committed)
        self._core.send(peer, Heartbeat(self._core.term, commit, self._reads.latest))

    def _is_behind(self, progress: Progress) -> bool:
        log = self._core.log
        return progress.match < log.last or progress.commit < log.committed

    def _needs_heartbeats(self) -> bool:
        return bool(self._reads) or any(
            progress.active and self._is_behind(progress) for progress in self._progress.values()
        )

    @property
    def _disk_deadline(self) -> float | None:
        """The time at which this leader will step down because its disk write is stuck, or None.

        The leader steps down only if a follower has stored more than it has. If all disks are
        equally slow, a new leader would not help.
        """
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
        core = self._core
        self._first_entry_at = None
        first = core.log.last + 1
        core.write([Entry(first + offset, core.term, *item) for offset, item in enumerate(items)])
        self._uncommitted += sum(len(data) for _, data in items)

    def _propose_configuration(
        self, configuration: Configuration, *, is_automatic: bool = False
    ) -> None:
        core = self._core
        self._change_index = core.log.last + 1
        entry = configuration_entry(self._change_index, core.term, configuration)
        if not is_automatic:
            core.emit(Proposed(entry.index, entry.term, 1))
        self._append([(entry.kind, entry.data)])
        self._broadcast()

    def _advance_commit(self, now: float) -> None:
        """Commit the log entries that a majority of the voters has stored.

        Entries are committed only if the newest of them is from the current term.
        """
        core = self._core
        log = core.log
        old_commit = log.committed
        # Committing a configuration changes what a majority is, so count again after each commit.
        while True:
            index = quorum.quorum_value(core.configuration, self.match())
            # An entry from an earlier term is not safe merely because a majority has it: a
            # candidate whose log ends in a later term could still win and overwrite it. It commits
            # only together with an entry of our term (section 5.4.2 and figure 8).
            if index <= log.committed or log.term(index) != core.term:
                break
            self._uncommitted -= core.commit_to(index, now)
        if log.committed > old_commit:
            self._notify_commit(now)
            if self._reads.begin(log.committed):
                self._confirm_leadership()

    def _confirm_leadership(self) -> None:
        """Send heartbeats to confirm that this node still leads, for pending linearizable reads."""
        for peer in quorum.all_voters(self._core.configuration):
            if peer in self._progress:
                self._send_heartbeat(peer, self._progress[peer])
        self._confirm_reads()

    def _confirm_reads(self) -> None:
        core = self._core
        confirmed = {peer: progress.confirmed for peer, progress in self._progress.items()}
        confirmed[core.me] = self._reads.latest
        finished = self._reads.confirm(quorum.quorum_value(core.configuration, confirmed))
        if finished is not None:
            core.emit(ReadReady(*finished))

    # Members.

    def _update_followers(self, now: float) -> list[str]:
        """Start tracking the replication progress of new members, and stop for removed members.

        Returns the IDs of the new members.
        """
        core = self._core
        members = [peer for peer in quorum.all_members(core.configuration) if peer != core.me]
        new_peers = [peer for peer in members if peer not in self._progress]
        for peer in [peer for peer in self._progress if peer not in members]:
            # Tell the peer the commit index that removes it. Losing this message is harmless.
            self._send(peer, notify=True)
            del self._progress[peer]
            if self._transferee == peer:
                self._transferee = None
        for peer in new_peers:
            self._progress[peer] = Progress(next=core.log.last + 1, heard_at=now)
        return new_peers

    def _check_quorum(self, now: float) -> None:
        """Step down if no majority is reachable, so that clients look for another leader.

        Safety does not depend on this, because a leader without a majority cannot commit anyway
        (Ongaro's thesis, section 6.2).
        """
        core = self._core
        is_active = {peer: progress.active for peer, progress in self._progress.items()}
        is_active[core.me] = True
        if core.config.check_quorum and not quorum.has_quorum(core.configuration, is_active):
            core.become_follower(core.term, None, now)

    def _try_transfer(self, peer: str) -> bool:
        """Ask `peer` to start an election if it has our whole log. Returns True if it was asked."""
        if self._progress[peer].match < self._core.log.last:
            return False
        self._core.send(peer, TimeoutNow(self._core.term))
        return True

    def _step_down_after_removal(self, now: float) -> None:
        """Give up the leadership, because this node was removed from the group.

        The reachable voter with the most log entries is asked to start an election.
        """
        core = self._core
        voters = [peer for peer in core.configuration.voters if self._progress[peer].active]
        if voters:
            best = max(voters, key=lambda peer: self._progress[peer].match)
            core.send(best, TimeoutNow(core.term))
        core.become_follower(core.term, None, now)


class Phase(enum.Enum):
    """The way in which a Raft leader is currently bringing one follower up to date."""

    PROBE = "probe"
    """It is unknown where the logs agree: send one Append at a time."""
    REPLICATE = "replicate"
    """The logs are known to agree: Appends stream ahead of their acknowledgements."""
    SNAPSHOT = "snapshot"
    """The entries that the follower needs are compacted: send a snapshot, chunk by chunk."""


class Progress(msgspec.Struct):
    """A Raft leader's record of how much of the log one follower has, and what is in flight to it.

    The invariant is 0 <= match < next. The three phases are those of etcd/raft.

    Attributes:
        next: The index of the next entry to send.
        heard_at: When the follower's last message arrived.
        match: The index up to which the follower is known to have our log on disk.
        paused: True while a probe or a snapshot chunk awaits its response.
        active: False once the follower has been silent for an election timeout.
        commit: The follower's commit index, as last reported.
        confirmed: The latest read token that the follower has acknowledged.
        commit_sent: The highest commit index that our Appends have allowed the follower to adopt.
        snapshot: The snapshot that is being sent.
        snapshot_offset: How many bytes of the snapshot have arrived.
        inflight: The last index and the size of each unacknowledged Append.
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
    inflight: deque[tuple[int, int]] = msgspec.field(default_factory=deque)
    inflight_bytes: int = 0

    def may_send(self) -> bool:
        """Return True if the leader may send this follower more log entries or snapshot data.

        It may not while it awaits the response to a snapshot chunk, or to an Append that tests
        where the logs match.
        """
        return self.phase is Phase.REPLICATE or not self.paused

    def has_window(self, config: RaftConfig) -> bool:
        """Return True if the limits on unacknowledged Appends allow another one to be sent."""
        return (
            len(self.inflight) < config.inflight_appends_max
            and self.inflight_bytes < config.inflight_bytes_max
        )

    def note_sent(self, last: int, size: int) -> None:
        """Record that an Append with `size` bytes of entries was sent to the follower.

        `last` is the index of its last entry, or 0 if it had none.
        """
        if self.phase is Phase.PROBE:
            self.paused = True
        elif last:
            self.next = last + 1
            self.inflight.append((last, size))
            self.inflight_bytes += size

    def acknowledge(self, index: int) -> bool:
        """Record that the follower has stored the log up to `index`.

        Returns True if the leader did not know that yet.
        """
        while self.inflight and self.inflight[0][0] <= index:
            self.inflight_bytes -= self.inflight.popleft()[1]
        has_advanced = index > self.match
        if has_advanced:
            self.match = index
            self.paused = False
        self.next = max(self.next, index + 1)
        return has_advanced

    def reject(self, rejected: int, hint: int) -> bool:
        """Handle a follower's rejection of an Append, by going back to earlier log entries.

        The follower's log differs from the leader's at the index `rejected`.

        `hint` is the highest index at which the logs may still match. Returns False, and changes
        nothing, if the rejection answers an outdated Append.
        """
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
        """Go back to the last acknowledged entry, and send only one Append at a time from there."""
        self._reset(Phase.PROBE)
        self.next = self.match + 1

    def become_replicate(self) -> None:
        """Start sending Appends without waiting for each response, now that the logs match."""
        self._reset(Phase.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, snapshot: Snapshot) -> None:
        """Start sending `snapshot` to the follower.

        The transfer continues with this snapshot even if a newer one is taken.
        """
        self._reset(Phase.SNAPSHOT)
        self.snapshot = snapshot

    def has_snapshot(self) -> bool:
        """Return True if the follower has installed the snapshot that was being sent to it."""
        return self.snapshot is not None and self.match >= self.snapshot.index

    def _reset(self, phase: Phase) -> None:
        self.phase = phase
        self.paused = False
        self.snapshot = None
        self.snapshot_offset = 0
        self.inflight.clear()
        self.inflight_bytes = 0


class ReadQueue:
    """Linearizable reads that wait for a majority to confirm that this node is still the leader.

    A leader cannot simply read its own state, because a newer leader may have committed more (Raft
    paper, section 8). So each read records the commit index, and gets an increasing number, its
    *token*. The read waits until a majority has answered a heartbeat with that token or a later
    one.

    Leader leases cannot be used, because a sign of failure can start an election before a lease
    expires.
    """

    def __init__(self) -> None:
        self._postponed: list[int] = []
        self._waiting: deque[tuple[int, int]] = deque()

    def __bool__(self) -> bool:
        return bool(self._waiting)

    @property
    def latest(self) -> int:
        """The sequence number of the newest read that awaits a majority's confirmation, or 0."""
        return self._waiting[-1][0] if self._waiting else 0

    @property
    def last(self) -> int:
        """The sequence number of the newest unfinished read, even if it is postponed, or 0."""
        return self._postponed[-1] if self._postponed else self.latest

    def postpone(self, token: int) -> None:
        """Hold back a read until the leader has committed an entry in its own term."""
        self._postponed.append(token)

    def begin(self, commit: int) -> bool:
        """Start the reads that were waiting for the leader's first commit in its term.

        They will read at the commit index `commit`. Returns True if there were any such reads.
        """
        begun = [(token, commit) for token in self._postponed]
        self._waiting.extend(begun)
        self._postponed.clear()
        return bool(begun)

    def add(self, token: int, commit: int) -> None:
        assert token > self.latest, "tokens grow"
        self._waiting.append((token, commit))

    def confirm(self, token: int) -> tuple[int, int] | None:
        """Complete the reads numbered up to `token`, because a majority has confirmed the leader.

        Returns the number and the commit index of the last of those reads, or None if there was
        none.
        """
        finished = None
        while self._waiting and self._waiting[0][0] <= token:
            finished = self._waiting.popleft()
        return finished
