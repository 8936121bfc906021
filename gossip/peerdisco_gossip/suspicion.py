"""`Suspicion`: how long a suspected member has to prove that it is alive (Lifeguard, section IV.B).

A single accuser may itself be faulty, so the timeout starts long. It shrinks with each further node
that suspects the member independently. With the default settings in a cluster of five to ten nodes,
it is 24 seconds at first, and 14, 8.2 and 4 seconds after one, two and three confirmations.

`merger.py` starts and ends suspicions. This module is pure.
"""

import math

import msgspec

from peerdisco_gossip.config import GossipConfig


class Suspicion(msgspec.Struct):
    """The timer of a suspected member, which is declared dead when the timer expires.

    Attributes:
        shortest_s: The timeout once `confirmations_needed` other nodes have confirmed the
            suspicion.
        longest_s: The timeout while no other node has confirmed the suspicion.
        confirmations_needed: The number of confirmations at which the timeout is shortest. It is 0
            if the cluster has no node that could confirm.
        accusers: The nodes that suspect the member. The first does not count as a confirmation.
        due_by: An earlier deadline, set when a sign of failure, such as a refused connection,
            supports the suspicion.
        not_before: The earliest time at which confirmations may end the suspicion. It leaves the
            suspect time to refute the latest confirmation.
    """

    started: float
    shortest_s: float
    longest_s: float
    confirmations_needed: int
    accusers: dict[str, None] = msgspec.field(default_factory=dict)
    due_by: float = math.inf
    not_before: float = -math.inf

    def confirm(self, accuser: str, not_before: float) -> bool:
        """Record that another node suspects the member too, which shortens the timeout.

        Returns False if this accuser was already counted, or if no more confirmations are needed.
        The shortened timeout does not expire before the time `not_before`.
        """
        if accuser in self.accusers or len(self.accusers) > self.confirmations_needed:
            return False
        self.accusers[accuser] = None
        self.not_before = not_before
        return True

    @property
    def deadline(self) -> float:
        """The time at which the suspect is declared dead, unless it proves to be alive."""
        timeout = self.shortest_s
        if self.confirmations_needed:
            confirmed = max(0, len(self.accusers) - 1)
            # The logarithm gives the first confirmation the most weight, since it is the best
            # evidence that the accuser is not the faulty node.
            progress = math.log(confirmed + 1) / math.log(self.confirmations_needed + 1)
            timeout = self.longest_s - progress * (self.longest_s - self.shortest_s)
        timeout = max(timeout, self.shortest_s)
        return min(max(self.started + timeout, self.not_before), self.due_by)

    def shorten_to(self, due_by: float) -> None:
        self.due_by = min(self.due_by, due_by)

    def postpone(self, seconds: float, earliest: float) -> None:
        """Extend the suspicion's timeout by `seconds`, after this node has stalled.

        The timeout then expires no sooner than the time `earliest`.
        """
        self.started = max(self.started + seconds, earliest - self.shortest_s)
        if self.due_by < math.inf:
            self.due_by = max(self.due_by + seconds, earliest)


def start_suspicion(accuser: str, live_count: int, config: GossipConfig, now: float) -> Suspicion:
    """Create the timer for a newly suspected member, scaled to the number of live members."""
    # A refutation needs more rounds of gossip to cross a larger cluster.
    scale = max(1.0, math.log10(max(1, live_count)))
    shortest_s = config.suspicion_mult * scale * config.probe_interval_s
    # Neither the suspect nor the first accuser can confirm.
    possible_confirmations = live_count - 2
    return Suspicion(
        started=now,
        shortest_s=shortest_s,
        longest_s=shortest_s * config.suspicion_max_mult,
        confirmations_needed=max(0, min(config.confirmations, possible_confirmations)),
        accusers={accuser: None},
    )
