"""How operations change a register's value: pure, and each operation at most once.

The proposer decodes a value once, applies a batch of operations to it and encodes it again. A
`Kind` says what the actions of a kind of register mean; retries are recognised here, for all kinds
alike, by session and sequence number kept in the value itself, so that every proposer knows
them.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Sequence
from dataclasses import dataclass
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
"""The read action of every kind of register; returns the RegisterValue without sessions."""

SESSIONS_KEPT = 64
"""Sessions that a register always remembers; beyond them those idle for IDLE_S are dropped."""
IDLE_S = 3600
SESSIONS_MAX = 1024
"""Sessions that a register remembers at most; the least recently used one is forgotten first."""
RECENT_MAX = 128
"""How many successful operations of a session are remembered, to recognise their retries."""
REASON_CHARACTERS_MAX = 80
"""Maximum length of the stored reason of a refusal."""
REFUSALS_MAX = 32
"""How many refusals of a session are remembered, to recognise their retries."""


@dataclass(frozen=True, slots=True)
class Change:
    """The action changes the content.

    Attributes:
        content: The new content, or None to delete it.
        output: What the operation returns.
        quiet: True when users cannot see the change, so that the version stays.
    """

    content: object | None
    output: bytes = b""
    quiet: bool = False


@dataclass(frozen=True, slots=True)
class NoChange:
    """The action succeeds without changing anything."""

    output: bytes = b""


@dataclass(frozen=True, slots=True)
class Refuse:
    """The action's condition does not hold.

    Attributes:
        permanent: Whether the condition can never hold again, so the refusal need not be stored.
    """

    reason: str
    permanent: bool = False


Decision = Change | NoChange | Refuse


def is_past(expected: int, version: int) -> bool:
    """Whether a register of this version can never have the expected one again.

    Versions only grow, but 0 stands for a register that does not exist, which can recur.
    """
    return 0 < expected <= version


class Kind(Protocol):
    """What the content and the actions of one kind of register mean. Pure."""

    def load(self, data: bytes) -> object:
        """Decode a content."""

    def dump(self, content: object) -> bytes:
        """Encode a content."""

    def is_hidden(self, content: object) -> bool:
        """Whether the register does not exist for its users although it has this content."""

    def first_version(self, forgotten: int) -> int:
        """The least version of a register without content, if forgotten ones had at most this."""

    def apply(self, content: object | None, version: int, action: bytes) -> Decision:
        """Decide what an action does to the content; raises BadMessage for an unknown action."""


@dataclass(frozen=True, slots=True)
class DecodedValue:
    """A register's value with its content decoded."""

    version: int
    content: object | None
    sessions: tuple[Session, ...]


def open_value(data: bytes, kind: Kind) -> DecodedValue:
    """Decode what acceptors hold; empty bytes stand for a register that was never written."""
    value = decode(data, RegisterValue) if data else RegisterValue()
    held = value.hidden if value.data is None else value.data
    content = kind.load(held) if held is not None else None
    return DecodedValue(value.version, content, value.sessions)


def close_value(opened: DecodedValue, kind: Kind) -> bytes:
    """Encode a value for acceptors."""
    if opened.content is None:
        return encode(RegisterValue(opened.version, None, opened.sessions))
    dumped = kind.dump(opened.content)
    data, hidden = (None, dumped) if kind.is_hidden(opened.content) else (dumped, None)
    return encode(RegisterValue(opened.version, data, opened.sessions, hidden))


def perform(
    opened: DecodedValue, operation: Operation, kind: Kind
) -> tuple[DecodedValue, OperationResponse]:
    """Apply one operation, unless it was applied before."""
    if operation.action == READ:
        seen = close_value(DecodedValue(opened.version, opened.content, ()), kind)
        return opened, OperationResponse(Result.KEPT, opened.version, seen)
    if operation.session:
        earlier = _recall(opened.sessions, operation)
        if earlier is not None:
            return opened, earlier
    decision = _judge(opened, operation, kind)
    version, content, output = opened.version, opened.content, b""
    match decision:
        case Refuse(reason, permanent):
            reason = reason[:REASON_CHARACTERS_MAX]
            sessions = opened.sessions
            if not permanent:
                sessions = _remember(sessions, operation, version, reason)
            refused = DecodedValue(version, content, sessions)
            return refused, OperationResponse(Result.REFUSED, version, reason.encode())
        case NoChange(output):
            result = Result.KEPT
        case Change(content, output, quiet):
            version = version if quiet else version + 1
            result = Result.APPLIED
    sessions = _remember(opened.sessions, operation, version)
    return DecodedValue(version, content, sessions), OperationResponse(result, version, output)


def _judge(opened: DecodedValue, operation: Operation, kind: Kind) -> Decision:
    try:
        decision = kind.apply(opened.content, opened.version, operation.action)
    except BadMessage as error:
        return Refuse(str(error))
    if operation.session and not isinstance(decision, Refuse) and decision.output:
        # Outputs may be long, and are not kept for a retry.
        return Refuse("an operation with an output must not have a session", permanent=True)
    return decision


def _recall(sessions: tuple[Session, ...], operation: Operation) -> OperationResponse | None:
    """The response to a retry, or None when the operation is new."""
    for session in sessions:
        if session.name != operation.session:
            continue
        if operation.sequence in session.sequences:
            place = session.sequences.index(operation.sequence)
            return OperationResponse(Result.APPLIED, session.versions[place])
        for refusal in session.refusals:
            if refusal.sequence == operation.sequence:
                return OperationResponse(Result.REFUSED, refusal.version, refusal.reason.encode())
        if operation.sequence <= session.floor:
            return OperationResponse(Result.FORGOTTEN, 0)
    return None


def _remember(
    sessions: tuple[Session, ...], operation: Operation, version: int, refused: str = ""
) -> tuple[Session, ...]:
    """Record the result of an operation: a late duplicate must get the same result."""
    if not operation.session:
        return sessions
    mine = Session(operation.session, 0, (), ())
    others = []
    for session in sessions:
        if session.name == operation.session:
            mine = session
        else:
            others.append(session)
    if refused:
        mine = _with_refusal(mine, Refusal(operation.sequence, refused, version))
    else:
        mine = _with(mine, operation.sequence, version)
    mine = msgspec.structs.replace(mine, used=operation.at)
    return (*_retained(others, operation.at), mine)


def _retained(sessions: Sequence[Session], now: int) -> Sequence[Session]:
    """The sessions to keep when another is added; those with refusals only are dropped first.

    Many clients that lose a race must not displace the session that won it.
    """
    excess = len(sessions) - SESSIONS_KEPT + 1
    if excess <= 0:
        return sessions
    places = sorted(range(len(sessions)), key=lambda place: bool(sessions[place].sequences))
    over_limit = len(sessions) - SESSIONS_MAX + 1
    idle = [
        place
        for rank, place in enumerate(places)
        if rank < over_limit or not now or now - sessions[place].used >= IDLE_S
    ]
    gone = set(idle[:excess])
    return [session for place, session in enumerate(sessions) if place not in gone]


def _with_refusal(session: Session, refusal: Refusal) -> Session:
    refusals = (*session.refusals, refusal)
    forgotten, refusals = refusals[:-REFUSALS_MAX], refusals[-REFUSALS_MAX:]
    floor = max([session.floor, *(each.sequence for each in forgotten)])
    return msgspec.structs.replace(session, floor=floor, refusals=refusals)


def _with(session: Session, sequence: int, version: int) -> Session:
    """The session with one more operation; the lowest are forgotten when there are too many."""
    place = bisect(session.sequences, sequence)
    sequences = (*session.sequences[:place], sequence, *session.sequences[place:])
    versions = (*session.versions[:place], version, *session.versions[place:])
    forgotten, sequences = sequences[:-RECENT_MAX], sequences[-RECENT_MAX:]
    floor = max(session.floor, *forgotten) if forgotten else session.floor
    return Session(session.name, floor, sequences, versions[-RECENT_MAX:], session.refusals)
