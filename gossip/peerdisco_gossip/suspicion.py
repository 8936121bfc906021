"""How long a suspect has to refute the suspicion (Lifeguard, section IV.B). Pure.

The timeout starts long and shrinks with every independent accuser, because a single accuser may
itself be faulty. `ledger.py` decides which members are suspected.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field

from peerdisco_gossip.config import GossipConfig


@dataclass(slots=True)
class Suspicion:
    """A running suspicion.

    Attributes:
        shortest_s: Timeout after `wanted` confirmations.
        longest_s: Timeout without confirmations.
        wanted: The number of confirmations that gives the shortest timeout; 0 if none can come.
        accusers: The accusing nodes. The first one does not count as a confirmation.
        due_by: An earlier end, because a failure hint supports the suspicion.
        not_before: The earliest end, which gives the suspect time to refute the latest
            confirmation.
    """

    started: float
    shortest_s: float
    longest_s: float
    wanted: int
    accusers: dict[str, None] = field(default_factory=dict)
    due_by: float = math.inf
    not_before: float = -math.inf

    def confirm(self, accuser: str, not_before: float) -> bool:
        """Add an accuser; True if it is new and counts, and so is worth forwarding."""
        if accuser in self.accusers or len(self.accusers) > self.wanted:
            return False
        self.accusers[accuser] = None
        self.not_before = not_before
        return True

    @property
    def deadline(self) -> float:
        """When the suspect is declared dead."""
        timeout = self.shortest_s
        if self.wanted:
            confirmed = max(0, len(self.accusers) - 1)
            share = math.log(confirmed + 1) / math.log(self.wanted + 1)
            timeout = self.longest_s - share * (self.longest_s - self.shortest_s)
        timeout = max(timeout, self.shortest_s)
        return min(max(self.started + timeout, self.not_before), self.due_by)

    def hasten(self, due_by: float) -> None:
        self.due_by = min(self.due_by, due_by)

    def postpone(self, seconds: float, earliest: float) -> None:
        """Extend the suspicion by the time in which this node could hear no refutation."""
        self.started = max(self.started + seconds, earliest - self.shortest_s)
        if self.due_by < math.inf:
            self.due_by = max(self.due_by + seconds, earliest)


def begin(accuser: str, present: int, config: GossipConfig, now: float) -> Suspicion:
    """A new suspicion in a cluster with this many live members."""
    scale = max(1.0, math.log10(max(1, present)))
    shortest_s = config.suspicion_mult * scale * config.probe_interval_s
    wanted = max(0, min(config.confirmations, present - 2))
    longest_s = shortest_s * config.suspicion_max_mult
    return Suspicion(now, shortest_s, longest_s, wanted, {accuser: None})
