"""The state of one probe, and the order in which members are probed.

Each member is probed once per cycle, in random order, and new members join the cycle at a random
position (SWIM, section 4.3). Unlike a random choice for each probe, this guarantees that a failed
member is probed within two cycles.

This module is pure.
"""

import random

import msgspec

from peerdisco_gossip.members import MemberTable, Record


class Probe(msgspec.Struct):
    """A liveness check of one member that is still waiting for an Ack.

    Attributes:
        claim_version: The target's generation and incarnation when it was pinged. A failure is
            ignored if the target has raised them since.
        indirect_at: When to ask other members (helpers) to ping the target. It is None once they
            have been asked, or if none will be.
        ends_at: When the probe fails if no Ack has arrived.
        is_hinted: True if a sign of failure, such as a refused connection, started the probe. Such
            a probe uses no helpers, and leads to a short suspicion.
        is_repeat: True if this is the second try for a target that responded only over TCP.
        helpers: The IDs of the helpers, each with True once it has sent a Nack.
        was_postponed: True if this node stalled during the probe.
    """

    target: str
    claim_version: tuple[int, int]
    indirect_at: float | None
    ends_at: float
    is_hinted: bool = False
    is_repeat: bool = False
    helpers: dict[str, bool] = msgspec.field(default_factory=dict)
    was_postponed: bool = False

    @property
    def deadline(self) -> float:
        return self.ends_at if self.indirect_at is None else min(self.indirect_at, self.ends_at)

    @property
    def may_repeat(self) -> bool:
        """True if this probe may be restarted when its target responds over TCP.

        That requires a periodic probe whose direct ping has timed out, and that is not already a
        repeat.
        """
        return self.indirect_at is None and not (self.is_hinted or self.is_repeat)

    @property
    def missing_nacks(self) -> int:
        """The number of helpers in this indirect probe that have not replied at all.

        A helper is a member that was asked to ping the target.
        """
        return sum(1 for reported in self.helpers.values() if not reported)

    def accepts(self, sender: str, subject: str) -> bool:
        """Return True if an Ack from `sender` about the node `subject` completes this probe.

        The Ack must be about the probe's target, and must come from the target or from a member
        that was asked to ping it.
        """
        return subject == self.target and (sender == subject or sender in self.helpers)

    def postpone(self, seconds: float, earliest: float) -> None:
        """Delay the probe's deadlines by `seconds`.

        No deadline remains earlier than the time `earliest`.
        """
        self.was_postponed = True
        if self.indirect_at is not None:
            self.indirect_at = max(self.indirect_at + seconds, earliest)
        self.ends_at = max(self.ends_at + seconds, earliest)


class ProbeOrder:
    """Chooses the next member to probe, visiting all live members in a shuffled round robin."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._waiting: list[str] = []
        self._known: dict[str, None] = {}

    def add_member(self, node_id: str) -> None:
        """Insert a member at a random position in the order of probes, unless already included."""
        if node_id not in self._known:
            self._known[node_id] = None
            self._waiting.insert(self._rng.randint(0, len(self._waiting)), node_id)

    def next(self, members: MemberTable, me: str) -> Record | None:
        """Return the next live member to probe, or None if this node is the only live member."""
        # Finish the current cycle. If it has no live member left, shuffle a new one and try that.
        for _ in range(2):
            while self._waiting:
                record = members.get(self._waiting.pop())
                if record is not None and record.is_present and record.id != me:
                    return record
            self._waiting = [record.id for record in members.present() if record.id != me]
            self._known = dict.fromkeys(self._waiting)
            self._rng.shuffle(self._waiting)
        return None
