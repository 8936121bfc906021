"""What a leader knows of one follower's log, and how fast it may send to it.

Invariant: 0 <= match < next. Decisions and sending are in `leader.py`. The three phases are those
of etcd/raft.
"""

from __future__ import annotations

import enum
from collections import deque
from dataclasses import dataclass, field

from peerdisco_election.config import RaftConfig
from peerdisco_election.messages import Snapshot


class Phase(enum.Enum):
    """How the leader sends to a follower."""

    PROBE = "probe"
    """It is unknown where the logs agree: one Append at a time."""
    REPLICATE = "replicate"
    """It is known: Appends stream ahead of their acknowledgements."""
    SNAPSHOT = "snapshot"
    """The entries that it needs are compacted: pieces of a snapshot, one at a time."""


@dataclass(slots=True)
class Progress:
    """One follower, as its leader sees it.

    Attributes:
        next: The next entry to send.
        heard_at: When its last message arrived.
        match: The last entry known to be durable there and equal to ours.
        paused: A probe or a piece awaits its response.
        active: Whether a message arrived within an election timeout.
        commit: Its commit index, as last reported.
        confirmed: The latest read context that it acknowledged.
        commit_sent: The commit index in the latest Append, as far as the follower could use it.
        snapshot: The snapshot being sent.
        snapshot_offset: Bytes of it that arrived.
        inflight: Last index and size of each unacknowledged Append.
        inflight_bytes: Sum of those sizes.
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
        """An Append was sent; `last` is 0 when it carried no entries."""
        if self.phase is Phase.PROBE:
            self.paused = True
        elif last:
            self.next = last + 1
            self.inflight.append((last, size))
            self.inflight_bytes += size

    def acknowledge(self, index: int) -> bool:
        """The follower agrees up to `index`. True when this advances `match`."""
        while self.inflight and self.inflight[0][0] <= index:
            self.inflight_bytes -= self.inflight.popleft()[1]
        news = index > self.match
        if news:
            self.match = index
            self.paused = False
        self.next = max(self.next, index + 1)
        return news

    def reject(self, rejected: int, hint: int) -> bool:
        """The follower lacks entry `rejected`; True unless the response is stale."""
        if self.phase is Phase.REPLICATE:
            # Entries up to match are certainly there: an older response overtook a newer one.
            if rejected <= self.match:
                return False
            self.become_probe()
            return True
        if self.phase is Phase.SNAPSHOT or self.next - 1 != rejected:
            return False
        if 0 < rejected == self.match:
            # It has lost entries: its disk did not sync them, or its data are an old copy.
            self.match = min(hint, rejected - 1)
        self.next = max(min(rejected, hint + 1), self.match + 1)
        self.paused = False
        return True

    def become_probe(self) -> None:
        """Start again from the last agreed entry, one Append at a time."""
        self._reset(Phase.PROBE)
        self.next = self.match + 1

    def become_replicate(self) -> None:
        """The logs agree: stream."""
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
