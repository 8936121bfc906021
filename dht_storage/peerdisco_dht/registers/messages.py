"""The messages of the register protocol, and the rows that acceptors store. This module is pure.

Requests travel inside an `EpochRequest`, which carries the sender's layout epoch. Most messages
hold a tuple of items, so that many registers can share one call.
"""

import enum

from peerdisco_common.codec import Message

NAME_BYTES_MAX = 1024


class Ballot(Message, frozen=True, array_like=True, order=True):
    """A Paxos proposal number. Ballots are ordered by round, and then by the proposer's node ID.

    Round 0 is reserved for creating a key without phase one. In that round, `node` is not a node
    ID, but a unique name that starts with the version of the storage layout.
    """

    round: int = 0
    node: str = ""


ZERO = Ballot()
CORRUPT = b"\xff"
"""Replaces a value whose checksum is wrong. No valid value has this encoding."""


class AcceptorRow(Message, frozen=True, array_like=True):
    """The durable state of a Paxos acceptor for one replicated key.

    Attributes:
        promised: The acceptor refuses proposals below this ballot.
        accepted: The ballot with which `value` was accepted, or ZERO if there is no value.
        value: An encoded RegisterValue, or empty if nothing was accepted.
    """

    promised: Ballot = ZERO
    accepted: Ballot = ZERO
    value: bytes = b""


class Prepare(Message, frozen=True, array_like=True, tag="prepare"):
    """Paxos phase one: asks an acceptor to refuse lower ballots, and to report its value."""

    name: str
    ballot: Ballot


class Accept(Message, frozen=True, array_like=True, tag="accept"):
    """Paxos phase two: asks an acceptor to store a new value for a replicated key.

    Attributes:
        value: An encoded RegisterValue.
        upcoming: The proposer's next ballot. The acceptor promises it right away, so that the next
            proposal can skip phase one.
        listed: True if the key should appear in listings.
        hidden: True if the key is soft-deleted. It then appears only in listings of deleted keys.
    """

    name: str
    ballot: Ballot
    value: bytes
    upcoming: Ballot
    listed: bool
    hidden: bool = False


class Peek(Message, frozen=True, array_like=True, tag="peek"):
    """Asks a Paxos acceptor for a key's ballots and value, without changing its state."""

    name: str


AcceptorRequest = Prepare | Accept | Peek


class AcceptorRequests(Message, frozen=True, array_like=True):
    """A batch of Paxos requests for one acceptor, possibly about different keys."""

    items: tuple[AcceptorRequest, ...]


class AcceptorResponse(Message, frozen=True, array_like=True):
    """An acceptor's response to a Prepare, Accept or Peek request.

    Attributes:
        granted: True if the acceptor promised or accepted. For Peek, True if its row is readable.
        promised: The highest ballot that the acceptor has promised.
        accepted: The ballot of the acceptor's value.
        value: The acceptor's value. It is omitted in responses to Accept.
    """

    granted: bool
    promised: Ballot = ZERO
    accepted: Ballot = ZERO
    value: bytes = b""


class AcceptorResponses(Message, frozen=True, array_like=True):
    """An acceptor's responses to a batch of requests, in the order of the requests."""

    items: tuple[AcceptorResponse, ...]


class Refusal(Message, frozen=True, array_like=True):
    """The record of a refused operation, kept so that a retry receives the same response."""

    sequence: int
    reason: str
    version: int


class Session(Message, frozen=True, array_like=True):
    """The record of one client's recent operations on a key, which is used to detect retries.

    Attributes:
        floor: Operations with a sequence number up to this value are too old to be recorded.
        sequences: The sequence numbers of the recent successful operations, in ascending order.
        versions: The key's version after each of those operations.
        refusals: The refused operations, oldest first.
        used: The wall time, in seconds, at which the client sent its last operation.
    """

    name: str
    floor: int
    sequences: tuple[int, ...]
    versions: tuple[int, ...]
    refusals: tuple[Refusal, ...] = ()
    used: int = 0


class RegisterValue(Message, frozen=True, array_like=True):
    """The complete state of a register, which is one key of the replicated key-value store.

    Attributes:
        version: A number that increases with every change that users can see.
        data: The content, or None if the key was deleted or never created.
        sessions: The recent operations of each client, with the least recently used session first.
        hidden: The content of a soft-deleted key, which users no longer see.
    """

    version: int = 0
    data: bytes | None = None
    sessions: tuple[Session, ...] = ()
    hidden: bytes | None = None


class Operation(Message, frozen=True, array_like=True):
    """A request to read or change one key of the replicated key-value store.

    Attributes:
        action: The encoded action, such as a compare-and-set or an append to a tag.
        session: The name of the client's session, which is used to detect retries. It is empty for
            an idempotent action. Only such actions may return an output.
        sequence: The operation's number within the session.
        at: The sender's wall time in seconds, which keeps the session from expiring, or 0.
        epoch: The version of the sender's storage layout at the first attempt, or 0.
    """

    action: bytes
    session: str = ""
    sequence: int = 0
    at: int = 0
    epoch: int = 0


class Submit(Message, frozen=True, array_like=True):
    """Asks a node to commit these operations on the replicated key `name`, in order."""

    name: str
    operations: tuple[Operation, ...]


class Result(enum.StrEnum):
    """Whether an operation on a replicated key was applied, changed nothing, or was rejected."""

    APPLIED = "applied"
    KEPT = "kept"
    """The operation succeeded without a change: a read, or nothing to do."""
    REFUSED = "refused"
    """The operation's condition did not hold, or it exceeded a limit; `output` says which."""
    FORGOTTEN = "forgotten"
    """The operation is too old to tell whether it is a retry. This attempt was not applied."""


class OperationResponse(Message, frozen=True, array_like=True):
    """The result of one operation on a replicated key.

    Attributes:
        version: The key's version after the operation. A retry reports the original version.
        output: The data that the action returned, or the reason for a refusal.
    """

    result: Result
    version: int
    output: bytes = b""


class SubmitResponse(Message, frozen=True, array_like=True):
    """The results of the submitted operations, in order.

    If the operations could not be committed, `unavailable` contains an error message instead.
    """

    items: tuple[OperationResponse, ...] = ()
    unavailable: str = ""


class Submits(Message, frozen=True, array_like=True):
    """A batch of operations on different keys, sent to one Paxos proposer in a single call."""

    items: tuple[Submit, ...]


class SubmitResponses(Message, frozen=True, array_like=True):
    """A proposer's responses to a batch of requests, in the order of the requests."""

    items: tuple[SubmitResponse, ...]


class NamesRequest(Message, frozen=True, array_like=True):
    """Asks a node for up to `limit` key names that begin with `prefix` and sort after `after`."""

    prefix: str
    after: str
    limit: int


class NameEntry(Message, frozen=True, array_like=True):
    """An entry in a node's index of key names, which listings read instead of the values.

    Attributes:
        ballot: The Paxos ballot of the value that the entry describes.
        listed: True if the key exists.
        hidden: True if the key is soft-deleted.
    """

    ballot: Ballot
    listed: bool
    hidden: bool = False


class NamesPage(Message, frozen=True, array_like=True):
    """One node's page of the names of replicated keys, in ascending order.

    Attributes:
        entries: An encoded NameEntry for each name. Replicas mostly send equal entries, so the
            receiver can compare them without decoding each one.
        more: True if further names follow this page.
    """

    names: tuple[str, ...]
    entries: tuple[bytes, ...]
    more: bool


class PartitionsRequest(Message, frozen=True, array_like=True):
    """Asks a node for the names of all replicated keys that it stores in the given partitions.

    Attributes:
        partitions: The partition numbers, in ascending order.
        after: The position at which the previous page ended, or empty for the first page.
    """

    partitions: tuple[int, ...]
    after: bytes = b""


class PartitionsPage(Message, frozen=True, array_like=True):
    """One page of the names of the keys that a node stores in some partitions.

    `after` is the position at which the next page begins, and is empty on the last page.
    """

    names: tuple[str, ...]
    after: bytes = b""
