"""The actions that a core requests from its driver, in order. Pure.

`Persist` does not block the core. A `Send` that depends on it has its number in `after`, and is
sent when the driver has reported `persisted(number)`; all other effects are performed at once. The
driver writes persists in order, so that a later one implies the earlier ones.
"""

from __future__ import annotations

from dataclasses import dataclass

from peerdisco_election.messages import (
    Configuration,
    Entry,
    GroupMessage,
    HardState,
    Snapshot,
)


@dataclass(frozen=True, slots=True)
class Persist:
    """Make this durable, atomically, after all earlier ones.

    Attributes:
        number: The number of this persist; each core counts from 1.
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


@dataclass(frozen=True, slots=True)
class Send:
    """Send a message on the link; it may be lost.

    Attributes:
        after: Number of the persist that must be durable before; 0 for at once.
    """

    to: str
    message: GroupMessage
    after: int = 0


@dataclass(frozen=True, slots=True)
class Proposed:
    """The first `count` of the proposed commands are in the log now, from `index` on."""

    index: int
    term: int
    count: int


@dataclass(frozen=True, slots=True)
class Apply:
    """Feed these committed entries to the state machine."""

    entries: tuple[Entry, ...]


@dataclass(frozen=True, slots=True)
class Restore:
    """Replace the state machine's state by this snapshot."""

    snapshot: Snapshot


@dataclass(frozen=True, slots=True)
class ReadReady:
    """A quorum confirmed the leadership: reads up to `token` may see state from `index` on."""

    token: int
    index: int


@dataclass(frozen=True, slots=True)
class ReadFailed:
    """The leadership ended: reads up to `token` must be retried on another node."""

    token: int


@dataclass(frozen=True, slots=True)
class Changed:
    """A quorum of the new members has persisted the change: the old members may leave."""

    configuration: Configuration


@dataclass(frozen=True, slots=True)
class LeaderChanged:
    """The leader has changed, as far as this node knows.

    Attributes:
        leader: None while none is known.
        term: The term in which `leader` leads, or in which none is known.
        group: The group's name, filled in by the driver.
    """

    leader: str | None
    term: int
    group: str = ""


Effect = (
    Persist | Send | Proposed | Apply | Restore | ReadReady | ReadFailed | Changed | LeaderChanged
)
