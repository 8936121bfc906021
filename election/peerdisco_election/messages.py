"""The messages that Raft members exchange, and the records that they store on disk.

Every value is encoded as a CBOR array, so never reorder fields. Add new fields at the end, with a
default. Decoding raises only `BadMessage`.

A message names neither its sender, which the link has authenticated, nor its group, which is in the
`Envelope`. `core.py` and the three roles implement the protocol. This module is pure.
"""

import enum
from typing import Annotated

import msgspec

from peerdisco_common.codec import Message

Count = Annotated[int, msgspec.Meta(ge=0, lt=2**62)]
"""An index, a term or a length: never negative, and far from any overflow."""


class EntryKind(enum.IntEnum):
    """The kind of a log entry."""

    COMMAND = 0
    """Input of the state machine."""
    EMPTY = 1
    """A new leader's first entry (paper, section 8), which commits those of its predecessors."""
    CONFIGURATION = 2
    """An encoded `Configuration`."""


class Entry(Message, frozen=True, array_like=True):
    """One entry of a Raft log, which its index and term identify uniquely.

    Attributes:
        index: The position in the log, starting at 1.
        term: The term of the leader that created the entry.
        data: The command, the encoded configuration, or nothing, depending on `kind`.
    """

    index: Count
    term: Count
    kind: EntryKind
    data: bytes


class Configuration(Message, frozen=True, array_like=True):
    """The members of a Raft group.

    Attributes:
        voters: The members that vote and count towards a majority, sorted and distinct.
        outgoing: The previous voters while a membership change is in progress, and otherwise empty.
        learners: The members that receive the log but do not vote.
    """

    voters: tuple[str, ...]
    outgoing: tuple[str, ...] = ()
    learners: tuple[str, ...] = ()


class HardState(Message, frozen=True, array_like=True):
    """The term, vote and commit index that a Raft member stores on disk to survive a crash.

    Attributes:
        term: The latest term that the member has seen.
        vote: The candidate that the member voted for in that term.
        commit: The commit index at the time of writing. It is written atomically with the log
            entries, which makes membership changes safe (see "Membership" in the README).
    """

    term: Count = 0
    vote: str | None = None
    commit: Count = 0


class Snapshot(Message, frozen=True, array_like=True):
    """A copy of the replicated state, which replaces the log entries up to `index`.

    Attributes:
        index: The last log entry that was applied to this state.
        term: The term of that entry.
        configuration: The group's members as of that entry.
        data: The result of `StateMachine.snapshot`.
    """

    index: Count
    term: Count
    configuration: Configuration
    data: bytes


class Descriptor(Message, frozen=True, array_like=True):
    """The record that a node stores when it creates or joins a Raft group.

    Attributes:
        configuration: The members before the first log entry.
        recoveries: How many forced recoveries the group has had (see `recovery.py`).
        floor: The index and term of an entry that was already committed, or zeros for a new group.
    """

    name: str
    configuration: Configuration
    recoveries: Count = 0
    floor: tuple[Count, Count] = (0, 0)


class Recovery(Message, frozen=True, array_like=True):
    """Describes a forced recovery, in which one member continues a group that lost its majority.

    Attributes:
        number: How many forced recoveries the group has had, including this one.
        index: The last log entry that was kept.
        term: The term of that entry.
        committed: The commit index before the recovery.
        lost: The members that were removed.
    """

    number: Count
    index: Count
    term: Count
    committed: Count
    lost: tuple[str, ...]


class VoteRequest(Message, frozen=True, array_like=True, tag="vote?"):
    """A candidate's request for a vote (Raft's RequestVote).

    Attributes:
        term: The term of the election. For a pre-vote, it is the term that the sender would start.
        pre: True for a pre-vote, which only asks whether the receiver would grant its vote.
        transfer: True if the leader asked for this election, so voters must not ignore it.
        commit: The candidate's commit index.
        commit_term: The term of the entry at `commit`, or 0 if that entry was compacted.
    """

    term: Count
    last_index: Count
    last_term: Count
    pre: bool = False
    transfer: bool = False
    commit: Count = 0
    commit_term: Count = 0


class VoteResponse(Message, frozen=True, array_like=True, tag="vote"):
    """A voter's answer to a `VoteRequest`.

    `term` is the voter's term, or the requested term if the vote is granted. `commit` and
    `commit_term` identify the voter's last committed entry. They let a candidate learn of a
    membership change that it has missed.
    """

    term: Count
    granted: bool
    pre: bool = False
    commit: Count = 0
    commit_term: Count = 0


class Append(Message, frozen=True, array_like=True, tag="append"):
    """The leader's request that a follower add entries to its log (Raft's AppendEntries).

    Attributes:
        previous_index: The index of the entry just before `entries`. The follower accepts the
            request only if its own entry there has the term `previous_term`.
        commit: The leader's commit index.
        entries: Consecutive entries. There may be none, to probe the log or to announce `commit`.
    """

    term: Count
    previous_index: Count
    previous_term: Count
    commit: Count
    entries: tuple[Entry, ...] = ()


class AppendResponse(Message, frozen=True, array_like=True, tag="appended"):
    """A follower's response to an `Append`.

    It reports up to which index the follower's log on disk matches the leader's log.

    Attributes:
        index: The index up to which the logs match, or the request's `previous_index` if rejected.
        rejected: True if the follower lacks the entry that precedes the new ones.
        hint_index: In a rejection, the highest index at which the logs may still match.
        hint_term: The term of the follower's entry at `hint_index`, or 0 if unknown.
    """

    term: Count
    index: Count
    rejected: bool = False
    hint_index: Count = 0
    hint_term: Count = 0
    commit: Count = 0


class Heartbeat(Message, frozen=True, array_like=True, tag="beat"):
    """A message by which the leader of one group asserts its leadership and asks for a response.

    Attributes:
        commit: The commit index, limited to the entries that the follower is known to have.
        context: The token of the latest read that awaits confirmation, or 0 if there is none.
    """

    term: Count
    commit: Count = 0
    context: Count = 0


class HeartbeatResponse(Message, frozen=True, array_like=True, tag="beaten"):
    """A follower's answer to a `Heartbeat`, with the same `context` and its own commit index."""

    term: Count
    context: Count = 0
    commit: Count = 0


class SnapshotChunk(Message, frozen=True, array_like=True, tag="chunk"):
    """A piece of the leader's snapshot, for a follower that needs entries that were compacted.

    Attributes:
        index: The last log entry that the snapshot covers.
        index_term: The term of that entry.
        size: The size of the whole snapshot in bytes.
        offset: The position of `data` within the snapshot.
    """

    term: Count
    index: Count
    index_term: Count
    configuration: Configuration
    size: Count
    offset: Count
    data: bytes


class SnapshotResponse(Message, frozen=True, array_like=True, tag="chunked"):
    """A follower's report that it has the first `received` bytes of the snapshot at `index`."""

    term: Count
    index: Count
    received: Count


class TimeoutNow(Message, frozen=True, array_like=True, tag="now"):
    """The leader's request that a voter start an election at once, to take over the leadership."""

    term: Count


GroupMessage = (
    VoteRequest
    | VoteResponse
    | Append
    | AppendResponse
    | Heartbeat
    | HeartbeatResponse
    | SnapshotChunk
    | SnapshotResponse
    | TimeoutNow
)
"""A message between members of one group."""


class Envelope(Message, frozen=True, array_like=True, tag="to"):
    """Wraps a Raft message with the name of its group, for sending to another node.

    It also carries how often that group was forced to continue without its majority.
    """

    group: str
    message: GroupMessage
    recoveries: Count = 0


class NodeHeartbeat(Message, frozen=True, array_like=True, tag="pair?"):
    """A combined heartbeat from a leader node to a follower node.

    It covers all Raft groups in which the sender is the receiver's leader.

    Attributes:
        generation: How many times the sender has started.
        number: A sequence number, which the response repeats.
        digest: A hash of the names and terms of those groups.
    """

    generation: Count
    number: Count
    digest: Count


class NodeHeartbeatResponse(Message, frozen=True, array_like=True, tag="pair"):
    """The response to a `NodeHeartbeat`, which covers several Raft groups at once.

    `agreed` is false if the follower has a different list of those groups. The leader then sends
    its full list, `LedGroups`.
    """

    number: Count
    agreed: bool


class LedGroups(Message, frozen=True, array_like=True, tag="leads"):
    """A message that lists all Raft groups in which the sender is the receiver's leader.

    Attributes:
        groups: The name and the term of each group.
        recoveries: The name and the number of forced recoveries of each group that has had any.
    """

    generation: Count
    groups: tuple[tuple[str, Count], ...]
    recoveries: tuple[tuple[str, Count], ...] = ()


PairMessage = NodeHeartbeat | NodeHeartbeatResponse
"""A message between two nodes for all their groups."""


class Datagram(Message, frozen=True, array_like=True):
    """The payload of a UDP packet between two nodes: a node heartbeat or the response to one."""

    part: PairMessage


class Frame(Message, frozen=True, array_like=True):
    """A batch of Raft messages from one node to another, which may belong to different groups."""

    parts: tuple[Envelope | NodeHeartbeat | NodeHeartbeatResponse | LedGroups, ...]
