"""`JobReplica`: one voter's copy of a job's state, which is the Raft group's state machine.

It decodes committed log entries and applies their events. The rules are in `state/transitions/`.

A job that was restarted on a newer release may still have voters that run an older release. These
must not receive events that they cannot decode, and must not continue the job with their own
workers. After such a restart, every entry and snapshot therefore tells old voters that the job
died, and carries the real contents in an extra field that they skip.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from peerdisco.messages import WIRE
from peerdisco.node.coordination.state.giving_up import make_newer_release_error
from peerdisco.node.coordination.state.log_events import (
    EventBatch,
    JobEnded,
    JobLogEntry,
    JobPhase,
    JobRestarted,
    JobSubmitted,
    LogEvent,
)
from peerdisco.node.coordination.state.snapshots import (
    JobSnapshot,
    encode_snapshot,
    restore_state,
    stream_snapshot,
)
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.transitions.apply import apply
from peerdisco_common.codec import decode, encode
from peerdisco_election import Group

ENTRY_BYTES_MAX = 4 << 20
"""A larger batch of events is split into several log entries, each of which is valid by itself."""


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
    """A job's Raft group on this node, together with this node's copy of the job's state.

    Attributes:
        wire: A protocol version that all of the group's voters support.
        doubtful_at: The event loop time after which the job record must be checked again. By then,
            the job may have been killed while its voters were unreachable (`voterless.py`).
    """

    job: str
    group: Group
    replica: JobReplica
    wire: int
    doubtful_at: float


class JobReplica:
    """The Raft state machine of one job. It implements `election`'s `StateMachine` protocol.

    Attributes:
        state: The committed state. Only `apply` and `restore` may change it.
    """

    def __init__(self, wire: int = WIRE, on_change: Callable[[], None] = lambda: None) -> None:
        self._wire = wire
        self._restarted_on = 0
        """The wire version with which the job was restarted, or 0 if it was not."""
        self.state = JobState()
        self._on_change = on_change

    def entries(self, events: Sequence[LogEvent]) -> list[bytes]:
        """Encode a job's events as Raft log entries.

        After a job has restarted on a newer release, the events are wrapped so that voters of older
        releases do not try to decode them.
        """
        restarts = (event.wire for event in events if isinstance(event, JobRestarted))
        wire = max(restarts, default=self._restarted_on)
        if not wire:
            return commands(events)
        died = (_make_death_event(events[-1].at),)
        return [encode(JobLogEntry(died, wire, newer)) for newer in commands(events)]

    def apply(self, index: int, command: bytes) -> None:  # noqa: ARG002 - election's signature
        """Apply a committed entry. Raises BadMessage if this release does not know its events."""
        entry = decode(command, JobLogEntry)
        batch: EventBatch = entry
        if entry.newer and entry.wire <= self._wire:
            batch = decode(entry.newer, EventBatch)
            self._restarted_on = entry.wire
        for event in batch.events:
            apply(self.state, event)
        self._on_change()

    def snapshot(self) -> Iterable[bytes]:
        state = self.state
        if not self._restarted_on or state.spec is None:
            return stream_snapshot(state)
        dead = JobState()
        apply(dead, JobSubmitted(state.spec, state.pack, state.submitted_at, self._restarted_on))
        apply(dead, _make_death_event(state.submitted_at))
        for_old_voters = decode(encode_snapshot(dead), JobSnapshot)
        return [encode(replace(for_old_voters, newer=encode_snapshot(state)))]

    def restore(self, data: bytes) -> None:
        image = decode(data, JobSnapshot)
        self._restarted_on = 0
        if image.newer and image.wire <= self._wire:
            self._restarted_on = image.wire
            image = decode(image.newer, JobSnapshot)
        self.state = restore_state(image)
        self._on_change()


def _make_death_event(at: float) -> JobEnded:
    return JobEnded(JobPhase.DEAD, (), make_newer_release_error(), at)
