"""The messages of Raft between nodes, and its records on disk. Pure.

Every value is a frozen Struct, encoded as a CBOR array: append fields with a default, and never
reorder them. `encode` and `decode` are the only way in and out, and the only error is `BadMessage`.

Messages include neither their sender, which the link has authenticated, nor their group, which is
in the `Envelope`. The protocol is in `core.py` and the three roles.
"""

from __future__ import annotations

import enum
from typing import Annotated, TypeVar

import msgspec

from peerdisco_common.codec import Message

T = TypeVar("T")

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
    """One entry of the log.

    Attributes:
        index: The position in the log, from 1.
        term: The term of the leader that created it; index and term together identify it.
        data: The command, the encoded configuration, or nothing.
    """

    index: Count
    term: Count
    kind: EntryKind
    data: bytes


class Configuration(Message, frozen=True, array_like=True):
    """The members of a group (paper, section 6).

    Attributes:
        voters: Members that vote and count for the quorum. Sorted and distinct.
        outgoing: While joint, the voters that are being replaced; else empty.
        learners: Members that receive the log but never count.
    """

    voters: tuple[str, ...]
    outgoing: tuple[str, ...] = ()
    learners: tuple[str, ...] = ()


class HardState(Message, frozen=True, array_like=True):
    """The state that a member must persist before it responds.

    Attributes:
        term: The latest term it has seen.
        vote: The candidate that it voted for in that term.
        commit: The commit index when this was written. It is always written together with the
            entries of the same message: see "Membership" in the README for why.
    """

    term: Count = 0
    vote: str | None = None
    commit: Count = 0


class Snapshot(Message, frozen=True, array_like=True):
    """The state machine and the configuration after an entry was applied.

    Attributes:
        index: The last entry that it contains.
        term: The term of that last entry.
        data: The result of `StateMachine.snapshot`.
    """

    index: Count
    term: Count
    configuration: Configuration
    data: bytes


class Descriptor(Message, frozen=True, array_like=True):
    """The state of a group when this node joined it.

    Attributes:
        configuration: The members before the first entry.
        recoveries: How often the group was force-recovered; see `recovery.py`.
        floor: Index and term of an entry that was committed already; zeros for a new group.
    """

    name: str
    configuration: Configuration
    recoveries: Count = 0
    floor: tuple[Count, Count] = (0, 0)


class Recovery(Message, frozen=True, array_like=True):
    """The record of a forced recovery.

    Attributes:
        number: Counts the forced recoveries of the group.
        index: The last entry that was kept.
        term: The term of that last entry.
        committed: The commit index before the recovery.
        lost: The members that were removed.
    """

    number: Count
    index: Count
    term: Count
    committed: Count
    lost: tuple[str, ...]


class VoteRequest(Message, frozen=True, array_like=True, tag="vote?"):
    """A candidate asks for a vote (section 5.2), or whether it would get one (pre-vote, 9.6).

    Attributes:
        term: The term of the election; for a pre-vote, of the one that would follow.
        pre: Whether this is a pre-vote, which binds no voter.
        transfer: Whether the leader asked for the election, so that voters do not protect it.
        commit: The candidate's commit index.
        commit_term: The term of that entry; 0 when it is compacted.
    """

    term: Count
    last_index: Count
    last_term: Count
    pre: bool = False
    transfer: bool = False
    commit: Count = 0
    commit_term: Count = 0


class VoteResponse(Message, frozen=True, array_like=True, tag="vote"):
    """The response to a `VoteRequest`, with the voter's term or that of a granted pre-vote.

    Like the request it has a commit index: otherwise, two members with different configurations
    could refuse each other forever, such as a removed member with a longer log.
    """

    term: Count
    granted: bool
    pre: bool = False
    commit: Count = 0
    commit_term: Count = 0


class Append(Message, frozen=True, array_like=True, tag="append"):
    """The leader's entries after a given one (section 5.3).

    Attributes:
        previous_index: The entry before the first of `entries`.
        entries: Consecutive entries; may be empty, to probe or to send `commit`.
    """

    term: Count
    previous_index: Count
    previous_term: Count
    commit: Count
    entries: tuple[Entry, ...] = ()


class AppendResponse(Message, frozen=True, array_like=True, tag="appended"):
    """How far the follower's durable log agrees with the leader's.

    Attributes:
        index: The index up to which the logs agree; when rejected, the mismatched `previous_index`.
        rejected: The follower has no such previous entry.
        hint_index: When rejected: the two logs cannot agree beyond this index.
        hint_term: The follower's term at `hint_index`; 0 when unknown.
    """

    term: Count
    index: Count
    rejected: bool = False
    hint_index: Count = 0
    hint_term: Count = 0
    commit: Count = 0


class Heartbeat(Message, frozen=True, array_like=True, tag="beat"):
    """The leader's heartbeat in one group.

    Attributes:
        commit: The commit index, as far as the follower is known to have the entries.
        context: The latest read that waits for a quorum (section 8); 0 for none.
    """

    term: Count
    commit: Count = 0
    context: Count = 0


class HeartbeatResponse(Message, frozen=True, array_like=True, tag="beaten"):
    """Acknowledges a heartbeat and its context; `commit` is the follower's."""

    term: Count
    context: Count = 0
    commit: Count = 0


class SnapshotChunk(Message, frozen=True, array_like=True, tag="chunk"):
    """A piece of the leader's snapshot for a follower that lags too far (section 7).

    Attributes:
        index: The snapshot's last entry.
        index_term: The term of that last entry.
        size: Bytes of the whole snapshot.
        offset: Where `data` belongs.
    """

    term: Count
    index: Count
    index_term: Count
    configuration: Configuration
    size: Count
    offset: Count
    data: bytes


class SnapshotResponse(Message, frozen=True, array_like=True, tag="chunked"):
    """The follower holds the first `received` bytes of the snapshot at `index`."""

    term: Count
    index: Count
    received: Count


class TimeoutNow(Message, frozen=True, array_like=True, tag="now"):
    """The leader asks a voter to stand for election at once (leadership transfer, 3.10)."""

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
    """A message of one group, with the sender's recovery generation of it."""

    group: str
    message: GroupMessage
    recoveries: Count = 0


class NodeHeartbeat(Message, frozen=True, array_like=True, tag="pair?"):
    """The heartbeat between two nodes, with a digest of the groups that the sender leads.

    Attributes:
        generation: Counts the sender's starts.
        number: Repeated in the response.
        digest: A hash of all (group, term) that the sender leads with the receiver as a member.
    """

    generation: Count
    number: Count
    digest: Count


class NodeHeartbeatResponse(Message, frozen=True, array_like=True, tag="pair"):
    """The response to a `NodeHeartbeat`; unless `agreed`, the leader sends its `LedGroups`."""

    number: Count
    agreed: bool


class LedGroups(Message, frozen=True, array_like=True, tag="leads"):
    """The full list of groups that the sender leads with the receiver as a member.

    `groups` are names and terms; `recoveries` lists those that were ever force-recovered.
    """

    generation: Count
    groups: tuple[tuple[str, Count], ...]
    recoveries: tuple[tuple[str, Count], ...] = ()


PairMessage = NodeHeartbeat | NodeHeartbeatResponse
"""A message between two nodes for all their groups."""


class Datagram(Message, frozen=True, array_like=True):
    """The content of a datagram between two nodes."""

    part: PairMessage


class Frame(Message, frozen=True, array_like=True):
    """All messages from one node to another in one turn of its loop."""

    parts: tuple[Envelope | NodeHeartbeat | NodeHeartbeatResponse | LedGroups, ...]
