"""`JobReplica`: one voter's copy of a job's state, as the state machine of the job's group.

It decodes log entries, applies their events and reports the change. All rules are in `state.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from peerdisco.codec import decode, encode
from peerdisco.coordination.ports import Group
from peerdisco.coordination.state.log_events import Batch, LogEvent
from peerdisco.coordination.state.state import JobState

ENTRY_BYTES_MAX = 4 << 20
"""Events that take more than this are split into several log entries, each valid by itself."""


def command(events: Sequence[LogEvent]) -> bytes:
    """The log entry of events that are committed together."""
    return encode(Batch(tuple(events)))


def commands(events: Sequence[LogEvent]) -> list[bytes]:
    """The log entries of events that are decided together: one, unless they are too large."""
    entry = command(events)
    if len(entry) <= ENTRY_BYTES_MAX or len(events) == 1:
        return [entry]
    half = len(events) // 2
    return [*commands(events[:half]), *commands(events[half:])]


@dataclass(slots=True)
class JobGroup:
    """The Raft group of a job on this node. `wire` is the job's wire version."""

    job: str
    group: Group
    replica: JobReplica
    wire: int


class JobReplica:
    """The state machine that `election` replicates (see its `StateMachine`).

    Attributes:
        state: The committed state. Read it; only `apply` and `restore` change it.
        on_change: Called after every change.
    """

    def __init__(self) -> None:
        self.state = JobState()
        self.on_change: Callable[[], None] | None = None

    def apply(self, index: int, command: bytes) -> None:  # noqa: ARG002 - election's signature
        """Apply a committed entry. Raises BadMessage when this version does not know its events."""
        for event in decode(command, Batch).events:
            self.state.apply(event)
        self._changed()

    def snapshot(self) -> bytes:
        """All state so far."""
        return self.state.snapshot()

    def restore(self, data: bytes) -> None:
        """Replace all state by that of a snapshot."""
        self.state = JobState.restored(data)
        self._changed()

    def _changed(self) -> None:
        if self.on_change is not None:
            self.on_change()
