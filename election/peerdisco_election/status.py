"""Read-only descriptions of a Raft group's state, for operators and tests. This module is pure."""

import enum
from collections.abc import Mapping
from dataclasses import dataclass

import msgspec

from peerdisco_election.messages import Configuration, Recovery


class Role(enum.StrEnum):
    """The part that a Raft member currently plays: follower, pre-candidate, candidate or leader."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Cause(enum.StrEnum):
    """Why a member started an election."""

    ASKED = "asked"
    CREATED = "created"
    CREATED_FOR = "created with this leader"
    """The other voters vote for the candidate without a request."""
    TIMEOUT = "heartbeats missing"
    FAILURE_HINT = "failure hint about the leader"
    LEADER_RESIGNED = "the leader's node no longer leads"
    TRANSFER = "leadership transfer"


class Election(msgspec.Struct, frozen=True):
    """The reason, term and start time of an election that this member started.

    Attributes:
        at: The event loop time at which the election began.
    """

    cause: Cause
    term: int
    at: float


@dataclass(frozen=True, slots=True)
class CoreStatus:
    """A snapshot of one Raft member's role, term and log positions.

    Attributes:
        first: The index of the oldest entry in the log.
        last: The index of the newest entry.
        stable: The index of the newest entry on disk.
        commit: The index of the newest committed entry.
        snapshot: The index of the last entry that the snapshot covers.
        match: On a leader, the last index that each member is known to have on disk.
        election: The latest election that this member started.
        refused: The number of invalid messages that were dropped.
    """

    me: str
    role: Role
    term: int
    vote: str | None
    leader: str | None
    configuration: Configuration
    first: int
    last: int
    stable: int
    commit: int
    snapshot: int
    match: Mapping[str, int]
    election: Election | None
    refused: int


@dataclass(frozen=True, slots=True)
class GroupStatus:
    """The state of one Raft group on this node, as shown by `raft list` and `raft show`.

    Attributes:
        applied: The index of the last entry that was applied to the state machine.
        waiting: The number of this node's proposals that have no outcome yet.
        removed: True if the group's current configuration does not include this node.
        recoveries: How many forced recoveries the group has had.
        superseded: True if a forced recovery has continued the group without this node.
        recovery: The latest forced recovery that kept this node.
    """

    name: str
    core: CoreStatus
    applied: int
    waiting: int
    removed: bool
    recoveries: int = 0
    superseded: bool = False
    recovery: Recovery | None = None
