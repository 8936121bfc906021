"""The effects: actions that a Raft core asks its driver to perform, in order.

The core does not wait for a `Persist`. Instead, a `Send` that depends on the write carries its
number, and the driver holds that message until the write is durable. All other effects are
performed at once. Writes complete in order, so a later one implies all earlier ones.

This module is pure.
"""

import msgspec

from peerdisco_election.messages import (
    Configuration,
    Entry,
    GroupMessage,
    HardState,
    Snapshot,
)


class Persist(msgspec.Struct, frozen=True):
    """An instruction to write Raft state to disk atomically, after all earlier writes.

    Attributes:
        number: The sequence number of this write. Each member of a group counts from 1.
        hard_state: Term, vote and commit index; they are written every time.
        erase: First and last index of entries to delete, before `entries` are written.
        entries: The entries to write, each under its index.
        snapshot: A snapshot that replaces the stored one.
    """

    number: int
    hard_state: HardState
    erase: tuple[int, int] | None = None
    entries: tuple[Entry, ...] = ()
    snapshot: Snapshot | None = None


class Send(msgspec.Struct, frozen=True):
    """An instruction to send a Raft message to another member. Delivery is not guaranteed.

    Attributes:
        after: The number of the `Persist` that must be on disk first, or 0 to send at once.
    """

    to: str
    message: GroupMessage
    after: int = 0


class Proposed(msgspec.Struct, frozen=True):
    """A report that the leader has appended `count` proposed commands to its log at `index`.

    Any further commands in the same proposal were not accepted.
    """

    index: int
    term: int
    count: int


class Apply(msgspec.Struct, frozen=True):
    """An instruction to apply these committed log entries to the state machine, in order."""

    entries: tuple[Entry, ...]


class Restore(msgspec.Struct, frozen=True):
    """An instruction to replace the state machine's whole state with this snapshot."""

    snapshot: Snapshot


class ReadReady(msgspec.Struct, frozen=True):
    """A report that linearizable reads may proceed, because a majority has confirmed the leader.

    It covers all reads whose number is at most `token`. They must see a state in which at least the
    log entries up to `index` have been applied.
    """

    token: int
    index: int


class ReadFailed(msgspec.Struct, frozen=True):
    """A report that pending linearizable reads must be retried, as this node no longer leads.

    It covers all reads whose number is at most `token`.
    """

    token: int


class Changed(msgspec.Struct, frozen=True):
    """A report that a membership change is complete, so removed members may delete their data."""

    configuration: Configuration


class LeaderChanged(msgspec.Struct, frozen=True):
    """An event that reports a change of a Raft group's leader, which may now be unknown.

    Attributes:
        leader: The leader's node ID, or None if it is unknown.
        term: This node's current term.
        group: The group's name, which the driver fills in.
    """

    leader: str | None
    term: int
    group: str = ""


type Effect = (
    Persist | Send | Proposed | Apply | Restore | ReadReady | ReadFailed | Changed | LeaderChanged
)
