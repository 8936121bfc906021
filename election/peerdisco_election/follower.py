"""`Follower`: the role of a member that copies the leader's log, and waits for the leader to fail.

A follower either trusts or suspects its leader. While it trusts the leader, it ignores candidates.
If the driver monitors the leader's node (`Core.watched`), a trusting follower needs no timer at
all. `suspect` starts the timer, and an election begins when it expires.

`leader.py` shows how a follower's log is repaired. This module is pure. Read `candidate.py` next.
"""

from typing import TYPE_CHECKING

import msgspec

from peerdisco_election import quorum
from peerdisco_election.messages import (
    Append,
    AppendResponse,
    GroupMessage,
    Heartbeat,
    HeartbeatResponse,
    Snapshot,
    SnapshotChunk,
    SnapshotResponse,
    TimeoutNow,
)
from peerdisco_election.status import Cause, Role

if TYPE_CHECKING:
    from peerdisco_election.core import Core


ELECTION_SPREAD = 0.3
"""After missed heartbeats, voters start elections within this fraction of an election timeout."""


class IncomingSnapshot(msgspec.Struct):
    """The part of the leader's snapshot that a follower has received so far."""

    index: int
    term: int
    data: bytearray = msgspec.field(default_factory=bytearray)


class Follower:
    """The Raft role of a member that accepts the leader's entries and runs the election timer."""

    name = Role.FOLLOWER

    def __init__(self, core: Core, now: float) -> None:
        self._core = core
        self._heard_at = now
        self._suspicion: Cause | None = None
        self._suspected_at = now
        self._incoming: IncomingSnapshot | None = None
        self.deadline: float | None = None

    def reset_timer(self, now: float) -> None:
        """Restart the election timer, or stop it if it is not needed.

        No timer is needed if this node may not start elections. Nor is one needed while the leader
        is trusted, and the heartbeats between nodes are used to detect its failure. The only member
        of a group starts an election at once.
        """
        core = self._core
        trusts_leader = core.leader is not None and self._suspicion is None
        if core.may_start_election and core.is_alone:
            self.deadline = now
        elif not core.may_start_election or (core.watched and trusts_leader):
            self.deadline = None
        else:
            self.deadline = now + core.election_timeout()

    def _on_leader_message(self, now: float) -> None:
        """Note that the leader has sent a message, and stop suspecting that it has failed.

        The suspicion stays if a sign of failure, such as a refused connection, has only just
        arrived. The message may have been sent before that failure.
        """
        self._heard_at = now
        hold_s = self._core.config.evidence_delay_max
        if self._suspicion is not Cause.FAILURE_HINT or now >= self._suspected_at + hold_s:
            self.trust_leader(now)

    def trust_leader(self, now: float) -> None:
        """Stop suspecting the leader, and reset the election timer."""
        self._suspicion = None
        self.reset_timer(now)

    def suspect(self, now: float, cause: Cause, *, soon: bool) -> None:
        """Schedule an election and accept vote requests, because the leader may have failed.

        With `soon`, the election starts after a short delay that suits a definite sign of failure.
        """
        core = self._core
        config = core.config
        self._suspicion = cause
        self._suspected_at = now
        if not core.may_start_election:
            return
        if soon:
            wait = self._staggered_delay(config.evidence_delay_min, config.evidence_delay_max)
        else:
            # Heartbeats have been missing for one timeout already; this wait is added to it.
            wait = self._staggered_delay(0.0, ELECTION_SPREAD * config.election_timeout)
        self.deadline = min(self.deadline or now + wait, now + wait)

    def _staggered_delay(self, first: float, last: float) -> float:
        """Choose how long this voter waits before it starts an election.

        The delay is between `first` and `last` seconds.

        All voters notice a failed leader at about the same time. Each has its own time slot, so
        that they do not split the vote. The order of the slots differs between groups and terms.
        """
        core = self._core
        others = [voter for voter in quorum.all_voters(core.configuration) if voter != core.leader]
        slot = (others.index(core.me) + core.salt + core.term) % len(others)
        return first + (last - first) / len(others) * (slot + core.rng.random() / 4)

    def on_vote_granted(self, now: float, *, pre: bool) -> None:
        """Postpone our own election after granting a vote, so that the candidate can win."""
        if self.deadline is None:
            return
        if pre:
            wait = self._core.config.evidence_delay_max * (1 + self._core.rng.random())
            self.deadline = max(self.deadline, now + wait)
        else:
            self.deadline = now + self._core.election_timeout()

    def protects_leader(self, now: float) -> bool:
        """Return True if vote requests should be ignored, because the leader seems to be alive."""
        core = self._core
        if core.leader is None or self._suspicion is not None or not core.config.check_quorum:
            return False
        return core.watched or now - self._heard_at < core.config.election_timeout

    def tick(self, now: float) -> None:
        if self.deadline is not None and now >= self.deadline:
            self.deadline = None
            self._core.start_election(self._suspicion or Cause.TIMEOUT, now)

    def on_persisted(self, number: int, now: float) -> None:
        """Do nothing when a disk write completes.

        The caller itself sends the responses that were waiting for the write.
        """

    def on_configuration_changed(self, now: float) -> None:
        """Reset the election timer, because this node may have become or ceased to be a voter."""
        if self._suspicion is None:
            self.reset_timer(now)

    def finish_input(self, now: float) -> None:
        """Start the election timer if this node has just become eligible to be a candidate.

        A node becomes eligible when it has received enough of the log.
        """
        if self.deadline is None:
            self.reset_timer(now)

    def step(self, sender: str, message: GroupMessage, now: float) -> None:
        core = self._core
        if isinstance(message, Append | Heartbeat | SnapshotChunk):
            if core.leader not in (None, sender):
                # A term has only one leader, so no correct peer can have sent this.
                core.refused += 1
                return
            core.leader = sender
            self._on_leader_message(now)
        match message:
            case Append():
                self._on_append(sender, message, now)
            case Heartbeat():
                core.commit_to(min(message.commit, core.log.last), now)
                core.send(sender, HeartbeatResponse(core.term, message.context, core.log.committed))
            case SnapshotChunk():
                self._on_snapshot_chunk(sender, message, now)
            case TimeoutNow():
                core.start_election(Cause.TRANSFER, now, transfer=True)
            case _:
                # Responses for a role that this member no longer has.
                pass

    def _on_append(self, sender: str, message: Append, now: float) -> None:
        """Store the leader's entries if they continue our log, and reply (Raft's AppendEntries)."""
        core = self._core
        log = core.log
        if message.previous_index < log.committed:
            # Committed entries are certain to match, and may be compacted. Let the leader skip
            # them.
            response = AppendResponse(core.term, log.committed, commit=log.committed)
        elif log.term(message.previous_index) != message.previous_term:
            # Logs that share an entry's index and term are identical up to it (section 5.3). Ours
            # does not share this one, so the leader must try further back.
            hint_index, hint_term = log.find_possible_match(
                message.previous_index, message.previous_term
            )
            response = AppendResponse(
                term=core.term,
                index=message.previous_index,
                rejected=True,
                hint_index=hint_index,
                hint_term=hint_term,
                commit=log.committed,
            )
        else:
            # Overwrite only from the first real conflict. A delayed duplicate must not cut off
            # later entries that we have already acknowledged.
            conflict = log.find_conflict(message.entries)
            if conflict is not None:
                core.write(message.entries[conflict.index - message.previous_index - 1 :])
            last = message.previous_index + len(message.entries)
            # Beyond `last`, our log may still hold another leader's entries, which must not commit.
            core.commit_to(min(message.commit, last), now)
            response = AppendResponse(core.term, last, commit=log.committed)
        core.send_when_durable(sender, response)

    def _on_snapshot_chunk(self, sender: str, chunk: SnapshotChunk, now: float) -> None:
        """Collect one piece of the leader's snapshot, and install the snapshot once complete."""
        core = self._core
        log = core.log
        if chunk.index > log.committed:
            if not self._add_chunk(chunk):
                received = len(self._incoming.data) if self._incoming else 0
                core.send(sender, SnapshotResponse(core.term, chunk.index, received))
                return
            assert self._incoming is not None
            data = bytes(self._incoming.data)
            self._incoming = None
            if log.term(chunk.index) == chunk.index_term:
                # We already have the snapshot's entries. Installing it would discard the later
                # ones, which we may have acknowledged (section 7).
                core.commit_to(chunk.index, now)
            else:
                core.restore(
                    Snapshot(chunk.index, chunk.index_term, chunk.configuration, data), now
                )
        core.send_when_durable(
            sender, AppendResponse(core.term, log.committed, commit=log.committed)
        )

    def _add_chunk(self, chunk: SnapshotChunk) -> bool:
        """Add a chunk to the incoming snapshot, and return True if the snapshot is now complete."""
        incoming = self._incoming
        if incoming is None or (incoming.index, incoming.term) != (chunk.index, chunk.index_term):
            incoming = self._incoming = IncomingSnapshot(chunk.index, chunk.index_term)
        end = chunk.offset + len(chunk.data)
        if chunk.size > self._core.config.snapshot_bytes_max or end > chunk.size:
            self._core.refused += 1
        elif chunk.offset == len(incoming.data):
            incoming.data += chunk.data
            return end == chunk.size
        return False
