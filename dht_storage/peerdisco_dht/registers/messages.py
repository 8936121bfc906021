"""The messages of the register service between nodes, and its rows on disk. Pure.

A register is named by a string; its partition follows from the name. Requests travel inside
`EpochRequest`, which carries the epoch. Messages hold tuples of items, so that many registers can
share one call.
"""

from __future__ import annotations

import enum

from peerdisco_common.codec import Message

NAME_BYTES_MAX = 1024


class Ballot(Message, frozen=True, array_like=True, order=True):
    """The number of a proposal; unique, since it ends with its proposer.

    In round 0, `node` is instead a name for this one proposal, which begins with the epoch.
    """

    round: int = 0
    node: str = ""


ZERO = Ballot()
CORRUPT = b"\xff"
"""Marks a corrupt value: no valid one has this encoding."""


class AcceptorRow(Message, frozen=True, array_like=True):
    """What an acceptor must never forget about one register.

    Attributes:
        promised: No proposal below this ballot is accepted any more.
        accepted: The ballot of `value`; ZERO when nothing was accepted.
        value: An encoded RegisterValue; empty when nothing was accepted.
    """

    promised: Ballot = ZERO
    accepted: Ballot = ZERO
    value: bytes = b""


class Prepare(Message, frozen=True, array_like=True, tag="prepare"):
    """CASPaxos phase one (Rystsov 2018, section 2.2): promise this ballot, and return the value."""

    name: str
    ballot: Ballot


class Accept(Message, frozen=True, array_like=True, tag="accept"):
    """CASPaxos phase two: accept the value, and promise `upcoming` to its proposer at once.

    The promise lets the proposer skip phase one of its next proposal (section 2.2.1).

    Attributes:
        value: An encoded RegisterValue.
        upcoming: The proposer's next ballot.
        listed: Whether the register exists with this value, for listings.
        hidden: Whether the register is deleted for its users, but still has a content.
    """

    name: str
    ballot: Ballot
    value: bytes
    upcoming: Ballot
    listed: bool
    hidden: bool = False


class Peek(Message, frozen=True, array_like=True, tag="peek"):
    """Return what the acceptor holds, without promising anything."""

    name: str


AcceptorRequest = Prepare | Accept | Peek


class AcceptorRequests(Message, frozen=True, array_like=True):
    """Requests to one acceptor."""

    items: tuple[AcceptorRequest, ...]


class AcceptorResponse(Message, frozen=True, array_like=True):
    """An acceptor's response.

    Attributes:
        granted: Whether the acceptor promised or accepted; for Peek, whether its row is readable.
        promised: The acceptor's current promise.
        accepted: The ballot that it has accepted.
        value: The value of that ballot; left out in responses to Accept.
    """

    granted: bool
    promised: Ballot = ZERO
    accepted: Ballot = ZERO
    value: bytes = b""


class AcceptorResponses(Message, frozen=True, array_like=True):
    """Responses in the order of the requests."""

    items: tuple[AcceptorResponse, ...]


class Refusal(Message, frozen=True, array_like=True):
    """An operation that was refused, the reason, and the register's version at that time."""

    sequence: int
    reason: str
    version: int


class Session(Message, frozen=True, array_like=True):
    """The operations of one client session that a register remembers.

    Attributes:
        floor: Operations up to this sequence number are too old to be recognised.
        sequences: The operations that succeeded and are remembered, ascending.
        versions: The version that each of them made, or found.
        refusals: The refused operations, oldest first. Older nodes evaluate them again.
        used: The wall time in seconds at which the session's last operation was sent.
    """

    name: str
    floor: int
    sequences: tuple[int, ...]
    versions: tuple[int, ...]
    refusals: tuple[Refusal, ...] = ()
    used: int = 0


class RegisterValue(Message, frozen=True, array_like=True):
    """The value of a register: all that its acceptors agree on.

    Attributes:
        version: Grows with every change that users can see.
        data: The content, or None when the register does not exist (any more).
        sessions: For recognising retries; the least recently used session first.
        hidden: A content that is kept although the register does not exist for its users. Nodes
            that do not know this field drop it with their next change.
    """

    version: int = 0
    data: bytes | None = None
    sessions: tuple[Session, ...] = ()
    hidden: bytes | None = None


class Operation(Message, frozen=True, array_like=True):
    """A change of one register, or a read of it.

    Attributes:
        action: The encoded action; which actions exist depends on the kind of register.
        session: Session of the client, or empty when repeating the action is harmless by itself,
            which it must be when it returns an output.
        sequence: Number within the session.
        at: The sender's wall time in seconds, which keeps the session from being forgotten as idle;
            0 when that does not matter.
        epoch: The sender's when it first tried the operation; 0 from earlier releases.
    """

    action: bytes
    session: str = ""
    sequence: int = 0
    at: int = 0
    epoch: int = 0


class Submit(Message, frozen=True, array_like=True):
    """Asks the receiver to propose these operations on a register, in this order."""

    name: str
    operations: tuple[Operation, ...]


class Result(enum.StrEnum):
    """The outcome of an operation."""

    APPLIED = "applied"
    KEPT = "kept"
    """The operation succeeded without a change: a read, or nothing to do."""
    REFUSED = "refused"
    """The operation's condition did not hold, or it exceeded a limit; `output` says which."""
    FORGOTTEN = "forgotten"
    """The retry came too late to be recognised. It was not applied now."""


class OperationResponse(Message, frozen=True, array_like=True):
    """The result of one operation.

    Attributes:
        version: The register's version after it (for a retry: after its first try).
        output: What the action returns.
    """

    result: Result
    version: int
    output: bytes = b""


class SubmitResponse(Message, frozen=True, array_like=True):
    """Results in order, or why the proposer reached none (`unavailable`)."""

    items: tuple[OperationResponse, ...] = ()
    unavailable: str = ""


class Submits(Message, frozen=True, array_like=True):
    """Operations on different registers, that have the same proposer."""

    items: tuple[Submit, ...]


class SubmitResponses(Message, frozen=True, array_like=True):
    """Responses to Submits, in order."""

    items: tuple[SubmitResponse, ...]


class NamesRequest(Message, frozen=True, array_like=True):
    """List registers by name.

    Attributes:
        prefix: What names begin with.
        after: Only names after this one.
        limit: Maximum number of rows.
    """

    prefix: str
    after: str
    limit: int


class NameEntry(Message, frozen=True, array_like=True):
    """A register's entry in an acceptor's listing: whether it exists or is hidden at a ballot."""

    ballot: Ballot
    listed: bool
    hidden: bool = False


class NamesPage(Message, frozen=True, array_like=True):
    """Names in order, with an encoded NameEntry each; `more` when the limit cut them.

    The entries stay encoded, since those of different nodes are mostly equal: only different ones
    have to be decoded.
    """

    names: tuple[str, ...]
    entries: tuple[bytes, ...]
    more: bool


class PartitionsRequest(Message, frozen=True, array_like=True):
    """List the names of all registers in some partitions.

    Attributes:
        partitions: The partitions, in ascending order.
        after: Only rows after this storage key; empty to begin.
    """

    partitions: tuple[int, ...]
    after: bytes = b""


class PartitionsPage(Message, frozen=True, array_like=True):
    """A page of register names, and the key to continue after, which is empty at the end."""

    names: tuple[str, ...]
    after: bytes = b""
