"""A pure state machine for one Kademlia lookup (Maymounkov and Mazieres 2002, section 2.3).

Up to ALPHA queries are in flight at a time. A query that is unanswered after 20 ms no longer counts
towards that limit, so dead nodes cost almost nothing. It is repeated once, because datagrams get
lost, and is then abandoned. The lookup is done when the `wanted` nearest candidates that were not
abandoned have all responded.

The driver sends each `Query`, passes in the responses, and calls `tick` at `deadline`.
"""

import enum
from collections.abc import Sequence
from operator import attrgetter

import msgspec

from peerdisco_dht.kademlia.messages import Contact

ALPHA = 6
HEDGE_S = 0.02
REPEAT_S = 0.05
GIVE_UP_S = 0.15
WANTED = 8
CANDIDATES_MAX = 2000


class CandidateState(enum.Enum):
    """How far a Kademlia lookup has got with querying one node."""

    KNOWN = "known"
    ASKED = "asked"
    SLOW = "slow"
    """The candidate was asked, and has been silent for longer than `HEDGE_S`."""
    REPEATED = "repeated"
    RESPONDED = "responded"
    SILENT = "silent"
    """The query was abandoned; a late response still counts."""


_DISTANCE = attrgetter("distance")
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


class Query(msgspec.Struct, frozen=True):
    """An instruction to ask `contact` which nodes are nearest to the lookup's key."""

    contact: Contact


class _Candidate(msgspec.Struct):
    contact: Contact
    distance: int
    state: CandidateState = CandidateState.KNOWN
    asked_at: float = 0.0


class Crawl:
    """The state of one Kademlia lookup for the nodes nearest to the key `target`.

    Args:
        me: This node's key, which is never queried.
        seeds: The contacts to start from.
        wanted: How many of the nearest nodes must respond before the lookup is done.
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
        return all(
            candidate.state is CandidateState.RESPONDED for candidate in self._list_deciding()
        )

    @property
    def deadline(self) -> float | None:
        """The time at which `tick` must be called next, or None if no query is outstanding."""
        return min(
            (
                candidate.asked_at + _TIMEOUTS[candidate.state]
                for candidate in self._candidates.values()
                if candidate.state in _TIMEOUTS
            ),
            default=None,
        )

    def result(self, count: int) -> list[Contact]:
        """Return up to `count` contacts that have responded, nearest to the target first."""
        responded = self._in_states(CandidateState.RESPONDED)
        return [candidate.contact for candidate in sorted(responded, key=_DISTANCE)[:count]]

    def start(self, now: float) -> list[Query]:
        """Begin the lookup, and return the first queries to send."""
        return self._make_queries(now)

    def on_response(self, key: bytes, contacts: Sequence[Contact], now: float) -> list[Query]:
        """Record a candidate's response with its contacts; return the next queries to send."""
        candidate = self._candidates.get(key)
        if candidate is None or candidate.state is CandidateState.KNOWN:
            return []
        candidate.state = CandidateState.RESPONDED
        self._add(contacts)
        return self._make_queries(now)

    def tick(self, now: float) -> list[Query]:
        """Handle the queries that have timed out, and return the queries to send now."""
        repeats = []
        for candidate in self._candidates.values():
            while (
                candidate.state in _TIMEOUTS
                and now >= candidate.asked_at + _TIMEOUTS[candidate.state]
            ):
                candidate.state = _NEXT[candidate.state]
                if candidate.state is CandidateState.REPEATED:
                    repeats.append(Query(candidate.contact))
        return [*repeats, *self._make_queries(now)]

    def _add(self, contacts: Sequence[Contact]) -> None:
        for contact in contacts:
            known = contact.key in self._candidates or contact.key == self._me
            if not known and len(self._candidates) < CANDIDATES_MAX:
                distance = int.from_bytes(contact.key, "big") ^ self._number
                self._candidates[contact.key] = _Candidate(contact, distance)

    def _list_deciding(self) -> list[_Candidate]:
        """Return the nearest candidates, whose responses the lookup needs before it can end.

        Candidates that the lookup has given up on are excluded.
        """
        states = [state for state in CandidateState if state is not CandidateState.SILENT]
        return self._nearest(self._in_states(*states))

    def _list_responsive(self) -> list[_Candidate]:
        """Return the nearest candidate nodes of the lookup, except those that respond slowly.

        Skipping them means that several dead nodes near the target cost only one timeout.
        """
        states = (CandidateState.KNOWN, CandidateState.ASKED, CandidateState.RESPONDED)
        return self._nearest(self._in_states(*states))

    def _in_states(self, *states: CandidateState) -> list[_Candidate]:
        return [candidate for candidate in self._candidates.values() if candidate.state in states]

    def _nearest(self, candidates: list[_Candidate]) -> list[_Candidate]:
        return sorted(candidates, key=_DISTANCE)[: self._wanted]

    def _make_queries(self, now: float) -> list[Query]:
        in_flight = len(self._in_states(CandidateState.ASKED))
        queries: list[Query] = []
        for candidate in self._list_responsive():
            if in_flight + len(queries) >= ALPHA:
                break
            if candidate.state is CandidateState.KNOWN:
                candidate.state = CandidateState.ASKED
                candidate.asked_at = now
                queries.append(Query(candidate.contact))
        return queries
