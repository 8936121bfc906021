"""Pure rules for applying operations to a register's value, each at most once.

The proposer decodes a value, applies a batch of operations and encodes the result. A `Kind` defines
what the actions mean for one kind of register, such as tags.

A sender that receives no response repeats its operation, possibly through another proposer. So each
operation has an ID, made of a session name and a sequence number, and the value itself records the
results of recent IDs. The record is committed together with the change, so every proposer that sees
the change also recognizes the retry.
"""

from bisect import bisect
from collections.abc import Sequence
from typing import Protocol

import msgspec

from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_dht.registers.messages import (
    Operation,
    OperationResponse,
    Refusal,
    RegisterValue,
    Result,
    Session,
)

READ = b""
"""The action that reads any kind of register. It returns the RegisterValue without its sessions."""

SESSIONS_KEPT = 64
"""A register always remembers this many sessions. Further ones are dropped after IDLE_S seconds."""
IDLE_S = 3600
SESSIONS_MAX = 1024
"""A register never remembers more sessions than this, even if they are all active."""
RECENT_MAX = 128
"""How many successful operations of a session are remembered, to recognize their retries."""
REASON_CHARACTERS_MAX = 80
"""Maximum length of the stored reason for a refusal."""
REFUSALS_MAX = 32
"""How many refused operations of a session are remembered, to recognize their retries."""


class Change(msgspec.Struct, frozen=True):
    """The decision that an action replaces the content of a replicated key.

    Attributes:
        content: The new content, or None to delete the key.
        output: The data to return to the caller.
        quiet: True if users cannot see the change, in which case the version is not incremented.
    """

    content: object | None
    output: bytes = b""
    quiet: bool = False


class NoChange(msgspec.Struct, frozen=True):
    """The decision that an action succeeds and returns `output`, without changing its key."""

    output: bytes = b""


class Refuse(msgspec.Struct, frozen=True):
    """The decision that an action is rejected, for example because its precondition is false.

    Attributes:
        permanent: True if every retry would be rejected too, so the refusal need not be stored.
    """

    reason: str
    permanent: bool = False


type Decision = Change | NoChange | Refuse


def is_past(expected: int, version: int) -> bool:
    """Return True if a write that is conditional on the version `expected` can never succeed.

    `version` is the key's current version, which only grows. An `expected` of 0 means "the key does
    not exist", which can become true again after a deletion.
    """
    return 0 < expected <= version


class Kind(Protocol):
    """The content format and the actions of one kind of replicated value, such as a tag.

    All methods must be pure.
    """

    def load(self, data: bytes) -> object:
        """Decode a value's content from bytes."""

    def dump(self, content: object) -> bytes:
        """Encode a value's content as bytes."""

    def is_hidden(self, content: object) -> bool:
        """Return True if users should see a key with this content as deleted."""

    def first_version(self, forgotten: int) -> int:
        """Return the version number from which a newly created key starts counting.

        An earlier key of the same name may have been deleted and erased. `forgotten` is the highest
        version that any such key can have had.
        """

    def apply(self, content: object | None, version: int, action: bytes) -> Decision:
        """Decide whether an encoded action changes the content, leaves it alone or is refused.

        `content` is None if the register does not exist. Raises BadMessage for an invalid action.
        """


class DecodedValue(msgspec.Struct, frozen=True):
    """A replicated key's version, decoded content and record of recent operations."""

    version: int
    content: object | None
    sessions: tuple[Session, ...]


def decode_value(data: bytes, kind: Kind) -> DecodedValue:
    """Decode a value that an acceptor has stored. Empty `data` means that it was never written."""
    value = decode(data, RegisterValue) if data else RegisterValue()
    encoded_content = value.hidden if value.data is None else value.data
    content = kind.load(encoded_content) if encoded_content is not None else None
    return DecodedValue(value.version, content, value.sessions)


def encode_value(value: DecodedValue, kind: Kind) -> bytes:
    """Encode the value of a replicated key in the form that Paxos acceptors store."""
    if value.content is None:
        return encode(RegisterValue(version=value.version, sessions=value.sessions))
    content = kind.dump(value.content)
    if kind.is_hidden(value.content):
        return encode(RegisterValue(version=value.version, sessions=value.sessions, hidden=content))
    return encode(RegisterValue(version=value.version, data=content, sessions=value.sessions))


def perform(
    value: DecodedValue, operation: Operation, kind: Kind
) -> tuple[DecodedValue, OperationResponse]:
    """Apply one operation to a key's value, and return the new value and the response.

    A retry of an earlier operation changes nothing, and receives the recorded result.
    """
    if operation.action == READ:
        output = encode_value(DecodedValue(value.version, value.content, sessions=()), kind)
        return value, OperationResponse(Result.KEPT, value.version, output)
    if operation.session:
        earlier = _find_earlier_response(value.sessions, operation)
        if earlier is not None:
            return value, earlier
    version = value.version
    content = value.content
    match _decide(value, operation, kind):
        case Refuse(reason, permanent):
            reason = reason[:REASON_CHARACTERS_MAX]
            sessions = value.sessions
            # The caller will be told that the operation failed. A delayed duplicate must fail too,
            # even if its condition has become true by then.
            if not permanent:
                sessions = _record_result(sessions, operation, version, reason)
            response = OperationResponse(Result.REFUSED, version, reason.encode())
            return DecodedValue(version, content, sessions), response
        case NoChange(output):
            result = Result.KEPT
        case Change(content, output, quiet):
            version = version if quiet else version + 1
            result = Result.APPLIED
    sessions = _record_result(value.sessions, operation, version)
    return DecodedValue(version, content, sessions), OperationResponse(result, version, output)


def _decide(value: DecodedValue, operation: Operation, kind: Kind) -> Decision:
    try:
        decision = kind.apply(value.content, value.version, operation.action)
    except BadMessage as error:
        return Refuse(str(error))
    if operation.session and not isinstance(decision, Refuse) and decision.output:
        # Outputs may be long and are not recorded, so a retry could not return the same output.
        return Refuse("an operation with an output must not have a session", permanent=True)
    return decision


def _find_earlier_response(
    sessions: tuple[Session, ...], operation: Operation
) -> OperationResponse | None:
    """Return the response for an operation that is a retry, or None if the operation is new."""
    for session in sessions:
        if session.name != operation.session:
            continue
        if operation.sequence in session.sequences:
            index = session.sequences.index(operation.sequence)
            return OperationResponse(Result.APPLIED, session.versions[index])
        for refusal in session.refusals:
            if refusal.sequence == operation.sequence:
                return OperationResponse(Result.REFUSED, refusal.version, refusal.reason.encode())
        # The operation may be one whose record was dropped, so applying it could repeat it.
        if operation.sequence <= session.floor:
            return OperationResponse(Result.FORGOTTEN, version=0)
    return None


def _record_result(
    sessions: tuple[Session, ...], operation: Operation, version: int, refusal_reason: str = ""
) -> tuple[Session, ...]:
    """Return `sessions` with the operation's result added, so that retries can be recognized."""
    if not operation.session:
        return sessions
    current = Session(name=operation.session, floor=0, sequences=(), versions=())
    others = []
    for session in sessions:
        if session.name == operation.session:
            current = session
        else:
            others.append(session)
    if refusal_reason:
        current = _add_refusal(current, Refusal(operation.sequence, refusal_reason, version))
    else:
        current = _add_success(current, operation.sequence, version)
    current = msgspec.structs.replace(current, used=operation.at)
    return (*_evict_sessions(others, operation.at), current)


def _evict_sessions(sessions: Sequence[Session], now: int) -> Sequence[Session]:
    """Make room for a new client in a key's history of recent operations.

    The history has one session per client, and is used to detect retries. Returns the sessions that
    remain.
    """
    excess = len(sessions) - SESSIONS_KEPT + 1
    if excess <= 0:
        return sessions
    # Sessions that have only refusals go first, and then the least recently used. Many clients that
    # lose a race must not displace the session that won it.
    by_priority = sorted(range(len(sessions)), key=lambda index: bool(sessions[index].sequences))
    over_limit = len(sessions) - SESSIONS_MAX + 1
    evictable = [
        index
        for rank, index in enumerate(by_priority)
        if rank < over_limit or not now or now - sessions[index].used >= IDLE_S
    ]
    evicted = set(evictable[:excess])
    return [session for index, session in enumerate(sessions) if index not in evicted]


def _add_refusal(session: Session, refusal: Refusal) -> Session:
    refusals = (*session.refusals, refusal)
    dropped = refusals[:-REFUSALS_MAX]
    floor = max([session.floor, *(old.sequence for old in dropped)])
    return msgspec.structs.replace(session, floor=floor, refusals=refusals[-REFUSALS_MAX:])


def _add_success(session: Session, sequence: int, version: int) -> Session:
    index = bisect(session.sequences, sequence)
    sequences = (*session.sequences[:index], sequence, *session.sequences[index:])
    versions = (*session.versions[:index], version, *session.versions[index:])
    dropped = sequences[:-RECENT_MAX]
    return Session(
        name=session.name,
        floor=max(session.floor, *dropped) if dropped else session.floor,
        sequences=sequences[-RECENT_MAX:],
        versions=versions[-RECENT_MAX:],
        refusals=session.refusals,
    )
