"""An iterative lookup (Maymounkov & Mazieres 2002, section 2.3) as a pure state machine.

Up to ALPHA queries are in flight, without rounds. A query without a response for 20 ms no longer
counts against that limit, so dead nodes cost nearly nothing; it is repeated once, since datagrams
get lost, and abandoned later. The crawl is done when the nearest `wanted` candidates that were not
abandoned have all responded. Only nodes that responded are in the result.

The driver sends each `Query`, passes in the responses, and calls `tick` at `deadline`.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from dataclasses import dataclass

from peerdisco_dht.kademlia.messages import Contact

ALPHA = 6
HEDGE_S = 0.02
REPEAT_S = 0.05
GIVE_UP_S = 0.15
WANTED = 8
CANDIDATES_MAX = 2000


class CandidateState(enum.Enum):
    """The state of the query to a candidate."""

    KNOWN = "known"
    ASKED = "asked"
    SLOW = "slow"
    """The candidate was asked, and has been silent for longer than `HEDGE_S`."""
    REPEATED = "repeated"
    RESPONDED = "responded"
    SILENT = "silent"
    """The query was abandoned; a late response still counts."""


_TIMEOUTS = {
    CandidateState.ASKED: HEDGE_S,
    CandidateState.SLOW: REPEAT_S,
    CandidateState.REPEATED: GIVE_UP_S,
}
_NEXT = {
    CandidateState.ASKED: CandidateState.SLOW,
    CandidateState.SLOW: CandidateState.REPEATED,
    CandidateState.REPEATED: CandidateState.SILENT,
}


@dataclass(frozen=True, slots=True)
class Query:
    """Ask this contact for its neighbours of the target."""

    contact: Contact


@dataclass(slots=True)
class _Candidate:
    contact: Contact
    distance: int
    state: CandidateState = CandidateState.KNOWN
    asked_at: float = 0.0


class Crawl:
    """One lookup.

    Args:
        me: Our own key, never asked.
        seeds: The first candidates.
        wanted: How many of the nearest responders must be certain.
    """

    def __init__(
        self, me: bytes, target: bytes, seeds: Sequence[Contact], wanted: int = WANTED
    ) -> None:
        self._me = me
        self.target = target
        self._number = int.from_bytes(target, "big")
        self._wanted = wanted
        self._candidates: dict[bytes, _Candidate] = {}
        self._add(seeds)

    @property
    def done(self) -> bool:
        return all(candidate.state is CandidateState.RESPONDED for candidate in self._front())

    @property
    def deadline(self) -> float | None:
        """When to call `tick`; None when nothing is awaited."""
        return min(
            (
                candidate.asked_at + _TIMEOUTS[candidate.state]
                for candidate in self._candidates.values()
                if candidate.state in _TIMEOUTS
            ),
            default=None,
        )

    def result(self, count: int) -> list[Contact]:
        """The nearest contacts that responded, nearest first."""
        responded = [c for c in self._candidates.values() if c.state is CandidateState.RESPONDED]
        return [c.contact for c in sorted(responded, key=lambda c: c.distance)[:count]]

    def start(self, now: float) -> list[Query]:
        """Begin the lookup, and return the first queries to send."""
        return self._ask(now)

    def responded(self, key: bytes, contacts: Sequence[Contact], now: float) -> list[Query]:
        """Record a candidate's response with its contacts; return the next queries to send."""
        candidate = self._candidates.get(key)
        if candidate is None or candidate.state is CandidateState.KNOWN:
            return []
        candidate.state = CandidateState.RESPONDED
        self._add(contacts)
        return self._ask(now)

    def tick(self, now: float) -> list[Query]:
        """Advance the timeouts; returns the queries to send."""
        repeats = []
        for candidate in self._candidates.values():
            while (
                candidate.state in _TIMEOUTS
                and now >= candidate.asked_at + _TIMEOUTS[candidate.state]
            ):
                candidate.state = _NEXT[candidate.state]
                if candidate.state is CandidateState.REPEATED:
                    repeats.append(Query(candidate.contact))
        return [*repeats, *self._ask(now)]

    def _add(self, contacts: Sequence[Contact]) -> None:
        for contact in contacts:
            known = contact.key in self._candidates or contact.key == self._me
            if not known and len(self._candidates) < CANDIDATES_MAX:
                distance = int.from_bytes(contact.key, "big") ^ self._number
                self._candidates[contact.key] = _Candidate(contact, distance)

    def _front(self) -> list[_Candidate]:
        """The nearest candidates that were not abandoned: they decide when the crawl ends."""
        return self._nearest(
            [c for c in self._candidates.values() if c.state is not CandidateState.SILENT]
        )

    def _prompt(self) -> list[_Candidate]:
        """The nearest candidates that are not slow to respond, from which the next are asked.

        The candidate after a slow one is asked at once, so that several dead ones near the target
        cost one timeout and not one each.
        """
        prompt = (CandidateState.KNOWN, CandidateState.ASKED, CandidateState.RESPONDED)
        return self._nearest([c for c in self._candidates.values() if c.state in prompt])

    def _nearest(self, candidates: list[_Candidate]) -> list[_Candidate]:
        return sorted(candidates, key=lambda c: c.distance)[: self._wanted]

    def _ask(self, now: float) -> list[Query]:
        in_flight = sum(c.state is CandidateState.ASKED for c in self._candidates.values())
        asks: list[Query] = []
        for candidate in self._prompt():
            if in_flight + len(asks) >= ALPHA:
                break
            if candidate.state is CandidateState.KNOWN:
                candidate.state = CandidateState.ASKED
                candidate.asked_at = now
                asks.append(Query(candidate.contact))
        return asks
