"""The status of a group, for operators: plain values, made on demand. Pure."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass

from peerdisco_election.messages import Configuration, Recovery


class Role(enum.StrEnum):
    """What a member does in its term (paper, figure 4)."""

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
    DISOWNED = "the leader's node no longer leads"
    TRANSFER = "leadership transfer"


@dataclass(frozen=True, slots=True)
class Election:
    """The latest election that a member started.

    Attributes:
        at: When it began, on the loop's clock.
    """

    cause: Cause
    term: int
    at: float


@dataclass(frozen=True, slots=True)
class CoreStatus:
    """A member of a group, as it sees itself.

    Attributes:
        first: Oldest entry in its log.
        last: Newest entry.
        stable: Newest durable entry.
        commit: Newest committed entry.
        snapshot: Last entry in its snapshot.
        match: On a leader, what each peer is known to hold durably.
        election: The latest election that this member started.
        refused: Invalid messages that were dropped.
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
    """A group on this node, for `raft list` and `raft show`.

    Attributes:
        applied: Last entry that the state machine has seen.
        waiting: Proposals of this node whose outcome is pending.
        removed: This node was a member and is not any more.
        recoveries: How often the group was force-recovered: its recovery generation.
        superseded: The group was force-recovered without this node, which is no longer a member.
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
