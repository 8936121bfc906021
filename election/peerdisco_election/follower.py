"""The follower: accepts the leader's messages, and starts an election when the leader is gone.

Under a driver that watches the leader's node (`Core.watched`) a follower that knows a leader has
no timer at all; `suspect` gives it one and ends the protection of the leader. Next: `candidate.py`.

This module is pure.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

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


SPREAD = 0.3
"""When heartbeats are missing, the voters' elections are spread over this share of a timeout."""


@dataclass(slots=True)
class IncomingSnapshot:
    """A snapshot of which the first bytes have arrived."""

    index: int
    term: int
    data: bytearray = field(default_factory=bytearray)


class Follower:
    """A passive member. Holds the election timer and the suspicion of the leader."""

    name = Role.FOLLOWER

    def __init__(self, core: Core, now: float) -> None:
        self._core = core
        self._heard_at = now
        self._suspicion: Cause | None = None
        self._suspected_at = now
        self._incoming: IncomingSnapshot | None = None
        self.deadline: float | None = None

    def rest(self, now: float) -> None:
        """Set the usual election timer.

        There is none if this node may not start an election, or trusts a leader that the driver
        monitors. The only member of a group starts one at once.
        """
        core = self._core
        trusts = core.leader is not None and self._suspicion is None
        if core.may_stand and core.is_alone:
            self.deadline = now
        elif not core.may_stand or (core.watched and trusts):
            self.deadline = None
        else:
            self.deadline = now + core.election_timeout()

    def heard(self, now: float) -> None:
        """Note a message from the leader, and trust the leader again.

        A message shortly after a failure hint restores no trust: it may predate the failure.
        """
        self._heard_at = now
        hold = self._core.config.evidence_delay_max
        if self._suspicion is not Cause.FAILURE_HINT or now >= self._suspected_at + hold:
            self.relieve(now)

    def relieve(self, now: float) -> None:
        """Trust the leader again."""
        self._suspicion = None
        self.rest(now)

    def suspect(self, now: float, cause: Cause, *, soon: bool) -> None:
        """Stop protecting the leader, and schedule an election after a short or a long wait."""
        core, config = self._core, self._core.config
        self._suspicion = cause
        self._suspected_at = now
        if not core.may_stand:
            return
        if soon:
            wait = self._turn_to_stand(config.evidence_delay_min, config.evidence_delay_max)
        else:
            # Heartbeats have been missing for one timeout already; this wait is added to it.
            wait = self._turn_to_stand(0.0, SPREAD * config.election_timeout)
        self.deadline = min(self.deadline or now + wait, now + wait)

    def _turn_to_stand(self, first: float, last: float) -> float:
        """How long to wait, when all voters get a failure hint at about the same time.

        Each voter has its own time slot, so that they do not split the vote. The order of the slots
        differs between groups and terms.
        """
        core = self._core
        others = [one for one in quorum.electorate(core.configuration) if one != core.leader]
        place = (others.index(core.me) + core.salt + core.term) % len(others)
        return first + (last - first) / len(others) * (place + core.rng.random() / 4)

    def voted(self, now: float, *, pre: bool) -> None:
        """Delay this node's own election after granting a vote, in order not to split the vote."""
        if self.deadline is None:
            return
        config = self._core.config
        if pre:
            wait = config.evidence_delay_max * (1 + self._core.rng.random())
            self.deadline = max(self.deadline, now + wait)
        else:
            self.deadline = now + self._core.election_timeout()

    def protects_leader(self, now: float) -> bool:
        """Whether candidates are ignored because the leader seems to be alive (section 6)."""
        core = self._core
        if core.leader is None or self._suspicion is not None or not core.config.check_quorum:
            return False
        return core.watched or now - self._heard_at < core.config.election_timeout

    def tick(self, now: float) -> None:
        if self.deadline is not None and now >= self.deadline:
            self.deadline = None
            self._core.stand(self._suspicion or Cause.TIMEOUT, now)

    def persisted(self, number: int, now: float) -> None:
        """Nothing waits here: the driver sends the held responses."""

    def reconfigured(self, now: float) -> None:
        """Update the timer, which only voters have."""
        if self._suspicion is None:
            self.rest(now)

    def settle(self, now: float) -> None:
        """Set a timer if this input completed the log, so that this node may start an election."""
        if self.deadline is None:
            self.rest(now)

    def step(self, sender: str, message: GroupMessage, now: float) -> None:
        core = self._core
        if isinstance(message, Append | Heartbeat | SnapshotChunk):
            if core.leader not in (None, sender):
                core.refused += 1
                return
            core.leader = sender
            self.heard(now)
        match message:
            case Append():
                self._append(sender, message, now)
            case Heartbeat():
                core.commit_to(min(message.commit, core.log.last), now)
                core.send(sender, HeartbeatResponse(core.term, message.context, core.log.committed))
            case SnapshotChunk():
                self._receive(sender, message, now)
            case TimeoutNow():
                core.stand(Cause.TRANSFER, now, transfer=True)
            case _:
                # Responses for a role that this member no longer has.
                pass

    def _append(self, sender: str, message: Append, now: float) -> None:
        """Handle AppendEntries (figure 2); a rejection has a hint where the logs may agree."""
        core, log = self._core, self._core.log
        if message.previous_index < log.committed:
            response = AppendResponse(core.term, log.committed, commit=log.committed)
        elif log.term(message.previous_index) != message.previous_term:
            hint = log.agree_below(message.previous_index, message.previous_term)
            response = AppendResponse(core.term, message.previous_index, True, *hint, log.committed)
        else:
            conflict = log.conflict(message.entries)
            if conflict is not None:
                core.write(message.entries[conflict.index - message.previous_index - 1 :])
            last = message.previous_index + len(message.entries)
            core.commit_to(min(message.commit, last), now)
            response = AppendResponse(core.term, last, commit=log.committed)
        core.promise(sender, response)

    def _receive(self, sender: str, chunk: SnapshotChunk, now: float) -> None:
        """Handle a chunk of InstallSnapshot (figure 13), and install the snapshot once complete."""
        core, log = self._core, self._core.log
        if chunk.index > log.committed:
            if not self._collect(chunk):
                received = len(self._incoming.data) if self._incoming else 0
                core.send(sender, SnapshotResponse(core.term, chunk.index, received))
                return
            assert self._incoming is not None
            data, self._incoming = bytes(self._incoming.data), None
            if log.term(chunk.index) == chunk.index_term:
                core.commit_to(chunk.index, now)
            else:
                core.restore(
                    Snapshot(chunk.index, chunk.index_term, chunk.configuration, data), now
                )
        core.promise(sender, AppendResponse(core.term, log.committed, commit=log.committed))

    def _collect(self, chunk: SnapshotChunk) -> bool:
        """Add a chunk to the incoming snapshot; return whether the snapshot is complete."""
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
