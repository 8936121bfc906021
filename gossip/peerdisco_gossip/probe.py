"""One probe as a value, and the order in which members are probed. Pure.

The order is SWIM's (section 4.3): every member once per cycle in random order, new members at a
random place. So no member waits longer than two cycles.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field

from peerdisco_gossip.members import Members, Record


@dataclass(slots=True)
class Probe:
    """A ping that awaits its response.

    Attributes:
        life: The target's generation and incarnation at the ping; a failure concerns only these.
        indirect_at: When to ask helpers; None afterwards, or if none will be asked.
        ends_at: When silence counts as failure.
        is_hinted: Whether a failure hint started the probe: no helpers, and a short suspicion.
        is_repeat: Whether the probe repeats a failing one whose target responded over TCP.
        helpers: The members that were asked to help, and whether each reported failure.
        is_stretched: Whether this node stalled meanwhile. Then a failure says nothing about this
            node's health beyond what the stall said.
    """

    target: str
    life: tuple[int, int]
    indirect_at: float | None
    ends_at: float
    is_hinted: bool = False
    is_repeat: bool = False
    helpers: dict[str, bool] = field(default_factory=dict)
    is_stretched: bool = False

    @property
    def deadline(self) -> float:
        return self.ends_at if self.indirect_at is None else min(self.indirect_at, self.ends_at)

    @property
    def may_repeat(self) -> bool:
        """Whether the direct ping has timed out, and the probe is neither hinted nor a repeat."""
        return self.indirect_at is None and not (self.is_hinted or self.is_repeat)

    @property
    def missing_nacks(self) -> int:
        """The number of helpers that did not respond at all."""
        return sum(1 for reported in self.helpers.values() if not reported)

    def accepts(self, sender: str, subject: str) -> bool:
        """Whether this sender may confirm that this subject is alive."""
        return subject == self.target and (sender == subject or sender in self.helpers)

    def postpone(self, seconds: float, earliest: float) -> None:
        """Delay the probe's deadlines by `seconds`, to `earliest` at least, after a stall."""
        self.is_stretched = True
        if self.indirect_at is not None:
            self.indirect_at = max(self.indirect_at + seconds, earliest)
        self.ends_at = max(self.ends_at + seconds, earliest)


class ProbeOrder:
    """The members to probe next."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._waiting: list[str] = []
        self._known: dict[str, None] = {}

    def notice(self, node_id: str) -> None:
        """Put a new member at a random place of the current cycle; others keep theirs."""
        if node_id not in self._known:
            self._known[node_id] = None
            self._waiting.insert(self._rng.randint(0, len(self._waiting)), node_id)

    def next(self, members: Members, me: str) -> Record | None:
        """The next live member, or None if there is no other."""
        for _ in range(2):
            while self._waiting:
                record = members.get(self._waiting.pop())
                if record is not None and record.is_present and record.id != me:
                    return record
            self._waiting = [record.id for record in members.present() if record.id != me]
            self._known = dict.fromkeys(self._waiting)
            self._rng.shuffle(self._waiting)
        return None
