"""The correctness rules for the membership protocol, which is SWIM with restart generations.

Each event takes constant time. Pure: it does no I/O and reads no clock.

`checkers/membership.py` observes the nodes' real member lists; tests construct the events.

    M4  a node's generation and incarnation numbers never decrease, only that node raises them, and
        a restart exceeds all earlier numbers
    M5  dead nodes and those that left do not return with the same numbers
    M6  each gossip update is sent a bounded number of times
    M7  no node outside the cluster appears in any view
"""

import enum

from peerdisco_sim.rules.raft import Fail

type Life = tuple[int, int]
"""A node's generation and incarnation numbers."""


class Belief(enum.IntEnum):
    """The state of a member in a node's view. A test checks that it matches `MemberState`."""

    ALIVE = 1
    SUSPECT = 2
    DEAD = 3
    LEFT = 4


class MembershipRules:
    """Checks every node's view of the cluster's members.

    Nodes are identified by their IDs.
    """

    def __init__(self, fail: Fail) -> None:
        self._fail = fail
        self._own: dict[str, Life] = {}

    def born(self, node: str, generation: int) -> None:
        """Record a node's start, and check that its generation number is higher than before.

        See rule M4.
        """
        before = self._own.get(node)
        if before is not None and (generation, 0) <= before:
            detail = f"{node[:8]} starts as {generation} after it was {before}"
            self._fail("M4 numbers reused", detail, node)
        self._own[node] = (generation, 0)

    def raised(self, node: str, life: Life) -> None:
        """Check that a node's own generation and incarnation numbers have not decreased.

        See rule M4.
        """
        before = self._own.get(node, (0, 0))
        if life < before:
            self._fail("M4 numbers went back", f"{node[:8]} from {before} to {life}", node)
        self._own[node] = max(life, before)

    def met(self, observer: str, subject: str, life: Life) -> None:
        """Check that a member which a node sees for the first time belongs to the cluster.

        The member's generation and incarnation numbers must be valid too. See rules M7 and M4.
        """
        if subject not in self._own:
            self._fail("M7 unknown node", f"{subject[:8]} is not a node of this cluster", observer)
            return
        self._check_origin(observer, subject, life)

    def believed(
        self, observer: str, subject: str, before: tuple[Belief, Life], after: tuple[Belief, Life]
    ) -> None:
        """Check a change in what the node `observer` believes about the node `subject`.

        The subject's generation and incarnation numbers must not decrease, and a dead node must not
        come back with the same numbers. See rules M4 and M5.
        """
        if after[1] < before[1]:
            detail = f"{subject[:8]} from {before} to {after}"
            self._fail("M4 numbers went back", detail, observer)
        was_gone = before[0] >= Belief.DEAD
        is_present = after[0] <= Belief.SUSPECT
        if was_gone and is_present and after[1] <= before[1]:
            detail = f"{subject[:8]} is {after[0].name} {after[1]} after {before[0].name}"
            self._fail("M5 resurrection", detail, observer)
        self._check_origin(observer, subject, after[1])

    def _check_origin(self, observer: str, subject: str, life: Life) -> None:
        own = self._own.get(subject)
        if own is not None and life > own:
            detail = f"{subject[:8]} is believed to be {life} but never was more than {own}"
            self._fail("M4 raised by another", detail, observer)


class RetransmitRules:
    """Checks that each update in one gossip queue is sent a bounded number of times.

    See rule M6.
    """

    def __init__(self, fail: Fail, node: str) -> None:
        self._fail = fail
        self._node = node
        self._sent: dict[bytes, int] = {}
        self._sends_max = 0

    def put(self, rumour: bytes) -> None:
        """Record that an update was queued, which resets its count of transmissions."""
        self._sent[rumour] = 0

    def took(self, rumours: list[bytes], sends_max: int) -> None:
        """Record that gossip updates are being sent, and check that none is sent too often.

        The limit depends on the largest size of the cluster so far.
        """
        self._sends_max = max(self._sends_max, sends_max)
        for rumour in rumours:
            sent = self._sent[rumour] = self._sent.get(rumour, 0) + 1
            if sent > self._sends_max:
                detail = f"an update was sent {sent} times, {self._sends_max} are allowed"
                self._fail("M6 sent too often", detail, self._node)
