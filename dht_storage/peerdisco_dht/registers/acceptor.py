"""The acceptor of CASPaxos: pure rules for one register's row.

An acceptor promises never to accept a ballot below the highest that it has promised (Rystsov 2018,
section 2.2; Lamport's P2b). No I/O: `rows.py` stores the rows and commits them before a response
leaves the node.

Round 0 lets a new register skip phase one (Lamport, Fast Paxos, 2006, with all acceptors as the
fast quorum): a node that believes a register to be new may propose in it at once, and an acceptor
accepts such a proposal only when it has neither promised nor accepted anything. It is chosen when
*all* acceptors accepted it, so of two that compete at most one is chosen, and every majority knows
it.

A dead register's row is marked, cleared and removed: `collection/tombstone_collector.py` says when.
"""

from __future__ import annotations

from peerdisco_dht.registers.messages import (
    ZERO,
    Accept,
    AcceptorResponse,
    AcceptorRow,
    Ballot,
    Prepare,
)

BLANK = AcceptorRow()
"""The row of a register that this acceptor has never heard of."""
MARK = "!"
"""With an epoch, it stands for the proposer in a ballot that is promised but never proposed."""


def prepare(row: AcceptorRow, request: Prepare) -> tuple[AcceptorRow, AcceptorResponse]:
    """Phase one: promise a ballot that is higher than all promised so far."""
    if request.ballot <= row.promised:
        return row, AcceptorResponse(granted=False, promised=row.promised)
    promised = AcceptorRow(request.ballot, row.accepted, row.value)
    return promised, peek(promised)


def accept(row: AcceptorRow, request: Accept) -> tuple[AcceptorRow, AcceptorResponse]:
    """Phase two: accept a ballot that is not below the promise, and promise the upcoming one."""
    taken = request.ballot.round == 0 and row != BLANK
    if taken or request.ballot < row.promised or request.ballot <= row.accepted:
        return row, AcceptorResponse(granted=False, promised=row.promised)
    promised = max(request.ballot, request.upcoming)
    accepted = AcceptorRow(promised, request.ballot, request.value)
    return accepted, AcceptorResponse(granted=True, promised=promised, accepted=request.ballot)


def peek(row: AcceptorRow) -> AcceptorResponse:
    """The response that reports an acceptor's row, without promising anything."""
    return AcceptorResponse(
        granted=True, promised=row.promised, accepted=row.accepted, value=row.value
    )


def mark(row: AcceptorRow, epoch: int) -> AcceptorRow:
    """Promise a ballot that says since when the row is untouched: any later round replaces it."""
    if marked_in(row.promised):
        return row
    return AcceptorRow(Ballot(row.promised.round + 1, f"{MARK}{epoch}"), row.accepted, row.value)


def marked_in(promised: Ballot) -> int:
    """The epoch of a mark; 0 for any other ballot."""
    return int(promised.node.removeprefix(MARK)) if promised.node.startswith(MARK) else 0


def is_due(promised: Ballot, before: int) -> bool:
    """Whether a row with this promise is untouched since the epoch `before`, or does not exist."""
    return promised == ZERO or 0 < marked_in(promised) <= before
