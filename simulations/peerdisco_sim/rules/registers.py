"""The correctness rules for the CASPaxos acceptors that store replicated key-value entries.

The rules also hold across restarts. Pure: it does no I/O and reads no clock.

T1  an acceptor that promised a ballot accepts no lower one, and promises no lower one, until it
    forgets the register; whether it may is judged by T3 (`lifetimes.py`)
T2  an acceptor accepts no request of an older epoch than it has responded in
"""

from peerdisco_sim.rules.raft import Fail

type Ballot = tuple[int, str]


class AcceptorRules:
    """Checks all acceptors of a cluster, in O(1) per response."""

    def __init__(self, fail: Fail) -> None:
        self._fail = fail
        self._promised: dict[tuple[str, str], Ballot] = {}
        self._epochs: dict[str, int] = {}

    def asked(self, node: str, epoch: int) -> None:
        """Check that an acceptor does not go back to an older version of the storage layout.

        `epoch` is the layout version under which it now responds. See rule T2.
        """
        before = self._epochs.get(node, 0)
        if epoch < before:
            self._fail("T2 epoch went back", f"from {before} to {epoch}", node)

    def responded(self, node: str, epoch: int) -> None:
        """Record that a node has responded under version `epoch` of the storage layout."""
        self._epochs[node] = max(self._epochs.get(node, 0), epoch)

    def promise(self, node: str, register: str, ballot: Ballot) -> None:
        """Check that a node grants a Paxos Prepare only if it has promised no higher ballot.

        See rule T1.
        """
        self._require(node, register, ballot, "promised")

    def accept(self, node: str, register: str, ballot: Ballot, upcoming: Ballot) -> None:
        """Record that a node has granted a Paxos Accept, and check its ballot.

        The node must not have promised a higher ballot. See rule T1.

        An Accept also promises the `upcoming` ballot.
        """
        self._require(node, register, ballot, "accepted")
        self._require(node, register, max(ballot, upcoming), "promised")

    def forget(self, node: str, register: str) -> None:
        """Record that a node has deleted its acceptor state for one key-value entry."""
        self._promised.pop((node, register), None)

    def forget_all(self, node: str) -> None:
        """Record that a node has deleted its acceptor state for all key-value entries."""
        self._promised = {key: ballot for key, ballot in self._promised.items() if key[0] != node}

    def _require(self, node: str, register: str, ballot: Ballot, what: str) -> None:
        before = self._promised.get((node, register), (0, ""))
        if ballot < before:
            detail = f"{register}: {what} {ballot} after it had promised {before}"
            self._fail("T1 promise broken", detail, node)
        self._promised[node, register] = max(before, ballot)
