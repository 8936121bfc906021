"""The JSON messages of the REST API about Raft groups.

See `messages.py` for the rules that all messages follow. Pure: it does no I/O and reads no clock.
"""

import enum

from peerdisco_common.rest.messages import View


class GroupState(enum.StrEnum):
    """The health of a Raft group."""

    LED = "led"
    """A leader is known."""
    ELECTING = "electing"
    """No leader is known, but a majority of the voters is alive."""
    STUCK = "no majority"
    """Too few voters are alive: nothing can be committed until they are back."""


class GroupView(View, frozen=True, kw_only=True):
    """The summary of a Raft group, as it appears in listings.

    Attributes:
        name: `layout` for the group that maintains the list of storage nodes, or `job/` followed by
            a job's name.
        detail: What is wrong and what to do about it; empty when nothing is.
        leader: Name of the leader's node; empty if none is known.
        voters: Names of the nodes that vote.
    """

    name: str
    state: GroupState
    detail: str = ""
    leader: str = ""
    term: int = 0
    voters: tuple[str, ...] = ()


class GroupList(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/raft`."""

    groups: tuple[GroupView, ...]


class GroupMember(View, frozen=True, kw_only=True):
    """One member of a Raft group. A value of -1 means unknown.

    Attributes:
        node: The name of the member's node.
        part: `voter`, `leaving voter`, `learner` or `none`.
        role: The member's Raft role, or `silent` if it does not respond.
        term: The latest Raft term that the member has seen.
        last: The index of the newest entry in the member's log.
        commit: The index of the newest entry that the member knows to be committed.
        applied: The index of the newest entry that the member has applied to its state machine.
        snapshot: The index of the last entry that the member's snapshot covers.
        match: The newest entry that the leader knows to be durable on this member.
    """

    node: str
    id: str
    part: str
    role: str
    term: int = -1
    last: int = -1
    commit: int = -1
    applied: int = -1
    snapshot: int = -1
    match: int = -1


class ElectionView(View, frozen=True, kw_only=True):
    """The latest known leader election of a Raft group.

    Attributes:
        node: The candidate.
        cause: What triggered the election.
    """

    node: str
    term: int
    cause: str
    seconds_ago: float


class GroupDetail(GroupView, frozen=True, kw_only=True):
    """The response to `GET /api/v1/raft/{name}`.

    Attributes:
        members: Current and former members.
        era: The recovery generation: incremented when the group is recovered or recreated.
        recovery: What the latest forced recovery kept, and what may have been lost.
    """

    members: tuple[GroupMember, ...] = ()
    election: ElectionView | None = None
    era: int = 0
    recovery: str = ""


class Recover(View, frozen=True, kw_only=True):
    """Body of `POST /api/v1/raft/{name}/recover`.

    Attributes:
        keep: Name or id of the node whose copy of the group is kept.
        confirmed: Whether to perform the recovery; otherwise it is only described.
    """

    keep: str
    confirmed: bool = False


class Recovery(View, frozen=True, kw_only=True):
    """The response to `POST /api/v1/raft/{name}/recover`.

    Attributes:
        kept: Name of the node that is, or would be, the group's only member.
        consequence: What is kept, and what may be lost.
        done: Whether the recovery was performed, and not only described.
    """

    name: str
    kept: str
    consequence: str
    done: bool
