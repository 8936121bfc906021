"""`JobReplica`: one voter's copy of a job's state, as the state machine of the job's group.

It decodes log entries, applies their events and reports the change. The rules are in
`state/transitions/`.

A job that was restarted on a newer release may still have voters of an older one. These must
neither receive what they cannot decode, nor continue the job with their own workers. So from then
on every entry and snapshot says to them that the job died, and has the real contents in a field
that they skip.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from peerdisco.messages import WIRE
from peerdisco.node.coordination.state.giving_up import on_newer_release
from peerdisco.node.coordination.state.log_events import (
    EventBatch,
    JobEnded,
    JobLogEntry,
    JobPhase,
    JobRestarted,
    JobSubmitted,
    LogEvent,
)
from peerdisco.node.coordination.state.snapshots import JobSnapshot
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.transitions.apply import apply
from peerdisco_common.codec import decode, encode
from peerdisco_election import Group

ENTRY_BYTES_MAX = 4 << 20
"""Events that take more than this are split into several log entries, each valid by itself."""


def command(events: Sequence[LogEvent]) -> bytes:
    """Encode events that are committed together as one log entry."""
    return encode(EventBatch(tuple(events)))


def commands(events: Sequence[LogEvent]) -> list[bytes]:
    """Encode events as one log entry, or as several if they are too large."""
    entry = command(events)
    if len(entry) <= ENTRY_BYTES_MAX or len(events) == 1:
        return [entry]
    half = len(events) // 2
    return [*commands(events[:half]), *commands(events[half:])]


@dataclass(slots=True)
class JobGroup:
    """The Raft group of a job on this node.

    `wire` is the version that all its voters support. From `doubtful_at` on, by the loop's clock,
    they may have been cut off for so long that the job was killed without them.
    """

    job: str
    group: Group
    replica: JobReplica
    wire: int
    doubtful_at: float


class JobReplica:
    """The state machine that `election` replicates (see its `StateMachine`).

    Attributes:
        state: The committed state. Read it; only `apply` and `restore` change it.
    """

    def __init__(self, wire: int = WIRE, on_change: Callable[[], None] = lambda: None) -> None:
        self._wire = wire
        self._restarted_on = 0
        """The wire version with which the job was restarted; 0 if it never was."""
        self.state = JobState()
        self._on_change = on_change

    def entries(self, events: Sequence[LogEvent]) -> list[bytes]:
        """Encode the next events as log entries, disguised for old voters after a restart."""
        restarts = (event.wire for event in events if isinstance(event, JobRestarted))
        wire = max(restarts, default=self._restarted_on)
        if not wire:
            return commands(events)
        died = (_died(events[-1].at),)
        return [encode(JobLogEntry(died, wire, newer)) for newer in commands(events)]

    def apply(self, index: int, command: bytes) -> None:  # noqa: ARG002 - election's signature
        """Apply a committed entry. Raises BadMessage when this version does not know its events."""
        entry = decode(command, JobLogEntry)
        batch: EventBatch = entry
        if entry.newer and entry.wire <= self._wire:
            batch, self._restarted_on = decode(entry.newer, EventBatch), entry.wire
        for event in batch.events:
            apply(self.state, event)
        self._on_change()

    def snapshot(self) -> Iterable[bytes]:
        state = self.state
        if not self._restarted_on or state.spec is None:
            return state.snapshot_pieces()
        dead = JobState()
        apply(dead, JobSubmitted(state.spec, state.pack, state.submitted_at, self._restarted_on))
        apply(dead, _died(state.submitted_at))
        return [encode(replace(decode(dead.snapshot(), JobSnapshot), newer=state.snapshot()))]

    def restore(self, data: bytes) -> None:
        image, self._restarted_on = decode(data, JobSnapshot), 0
        if image.newer and image.wire <= self._wire:
            image, self._restarted_on = decode(image.newer, JobSnapshot), image.wire
        self.state = JobState.of(image)
        self._on_change()


def _died(at: float) -> JobEnded:
    return JobEnded(JobPhase.DEAD, (), on_newer_release(), at)
