"""The rules of a CASPaxos acceptor, as pure functions of one register's row.

An acceptor promises never to accept a ballot below the highest one that it has seen. `rows.py`
stores the rows, and commits them before a response leaves the node.

Round 0 lets a new register skip phase one. It is a fast round in the sense of Fast Paxos (Lamport,
2006), with all acceptors as the fast quorum. A node that believes a register to be new may propose
a value at once, and an acceptor accepts that value only if it has never promised or accepted
anything. The value is chosen when *all* acceptors have accepted it. So at most one of two competing
proposals is chosen, and every later majority finds it.

The row of a deleted register is marked, cleared and finally removed.
`collection/tombstone_collector.py` explains when each step is safe.
"""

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
"""A ballot whose `node` is this prefix followed by an epoch marks a tombstone for removal."""


def prepare(row: AcceptorRow, request: Prepare) -> tuple[AcceptorRow, AcceptorResponse]:
    """Handle phase one of Paxos, and return the acceptor's new state and its response.

    The acceptor promises the ballot only if it is higher than every earlier promise. A refusal
    reports the current promise, so that the proposer can retry with a higher ballot.
    """
    if request.ballot <= row.promised:
        return row, AcceptorResponse(granted=False, promised=row.promised)
    updated = AcceptorRow(promised=request.ballot, accepted=row.accepted, value=row.value)
    return updated, peek(updated)


def accept(row: AcceptorRow, request: Accept) -> tuple[AcceptorRow, AcceptorResponse]:
    """Handle phase two of Paxos, and return the acceptor's new state and its response.

    An acceptor that accepts the value also promises the proposer's next ballot. The proposer's next
    write can then skip phase one.
    """
    # A proposer in round 0 has not read the register, so it must not overwrite anything.
    is_taken = request.ballot.round == 0 and row != BLANK
    # The proposer of a higher ballot has read this row, and would miss a value accepted now.
    breaks_promise = request.ballot < row.promised
    is_repeat = request.ballot <= row.accepted
    if is_taken or breaks_promise or is_repeat:
        return row, AcceptorResponse(granted=False, promised=row.promised)
    promised = max(request.ballot, request.upcoming)
    updated = AcceptorRow(promised=promised, accepted=request.ballot, value=request.value)
    return updated, AcceptorResponse(granted=True, promised=promised, accepted=request.ballot)


def peek(row: AcceptorRow) -> AcceptorResponse:
    """Return a response that reports an acceptor's ballots and value, without making a promise."""
    return AcceptorResponse(
        granted=True, promised=row.promised, accepted=row.accepted, value=row.value
    )


def mark(row: AcceptorRow, epoch: int) -> AcceptorRow:
    """Mark a deleted key's Paxos state for later erasure, and return the marked state.

    The mark is a promise for a special ballot that contains `epoch`, the version of the storage
    layout. Any later write replaces that promise, and so cancels the erasure. An existing mark is
    kept.
    """
    if get_mark_epoch(row.promised):
        return row
    return AcceptorRow(
        promised=Ballot(row.promised.round + 1, f"{MARK}{epoch}"),
        accepted=row.accepted,
        value=row.value,
    )


def get_mark_epoch(promised: Ballot) -> int:
    """Return the layout version at which a deleted key was marked for removal.

    Such a mark is stored as a special ballot. The result is 0 if `promised` is an ordinary ballot.
    """
    return int(promised.node.removeprefix(MARK)) if promised.node.startswith(MARK) else 0


def is_due(promised: Ballot, before: int) -> bool:
    """Return True if a key's Paxos state may be erased, judging by its promised ballot.

    The state may be erased if it is blank, or if it was marked for removal long enough ago.
    `before` is the latest version of the storage layout whose marks are old enough.
    """
    return promised == ZERO or 0 < get_mark_epoch(promised) <= before
