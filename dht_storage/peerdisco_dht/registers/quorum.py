"""Quorum arithmetic of a proposer: pure functions over sets of acceptors.

While the layout changes, a register has several replica sets and needs a majority of each (joint
consensus). Quorums of consecutive epochs therefore always intersect.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from peerdisco_common.codec import BadMessage, decode
from peerdisco_dht.layout.cache import ABSENT, QuorumSets
from peerdisco_dht.registers.messages import CORRUPT, ZERO, AcceptorResponse, RegisterValue


def acceptors(sets: QuorumSets) -> tuple[str, ...]:
    """All acceptors, current replicas first."""
    return tuple(dict.fromkeys(node for members in sets for node in members if node != ABSENT))


def reached(granted: Collection[str], sets: QuorumSets) -> bool:
    """Whether these nodes are a majority of every set. An empty set has no majority."""
    return all(sum(node in granted for node in members) > len(members) // 2 for members in sets)


def unanimous(granted: Collection[str], sets: QuorumSets) -> bool:
    """Whether these nodes are all acceptors: the quorum of round 0."""
    return all(node in granted for members in sets for node in members)


def hopeless(lost: Collection[str], sets: QuorumSets) -> bool:
    """Whether no quorum is left once these nodes refused or failed."""
    return any(sum(node not in lost for node in members) <= len(members) // 2 for members in sets)


def newest(responses: Mapping[str, AcceptorResponse]) -> AcceptorResponse:
    """The response with the highest accepted ballot: the value to continue from.

    Values of one ballot are equal, unless a disk has corrupted one: then the majority counts.
    """
    latest = _latest(responses)
    if not is_disputed(responses):
        return latest[0]
    values = [held.value for held in latest if held.value != CORRUPT]
    return max(latest, key=lambda held: (values.count(held.value), _is_readable(held.value)))


def is_disputed(responses: Mapping[str, AcceptorResponse]) -> bool:
    """Whether an acceptor's value of the newest ballot is corrupt, or differs from another's."""
    first, *others = _latest(responses)
    return first.value == CORRUPT or any(held.value != first.value for held in others)


def _latest(responses: Mapping[str, AcceptorResponse]) -> list[AcceptorResponse]:
    ballot = max(held.accepted for held in responses.values())
    return [held for held in responses.values() if held.accepted == ballot]


def _is_readable(value: bytes) -> bool:
    try:
        decode(value, RegisterValue)
    except BadMessage:
        return False
    return True


def settled(responses: Mapping[str, AcceptorResponse], sets: QuorumSets) -> AcceptorResponse | None:
    """The value that is certainly chosen, when these responses show one.

    A majority of every set reports the same accepted ballot and value, so it is chosen; no later
    one was chosen before the first of them was asked (a later one would intersect them). A ballot
    of round 0 is chosen only when all acceptors report it.
    """
    best = newest(responses) if responses else AcceptorResponse(granted=True)
    same = [
        node
        for node, held in responses.items()
        if held.accepted == best.accepted and held.value == best.value
    ]
    first = best.accepted.round == 0 and not is_absent(best)
    is_good = best.granted and best.value != CORRUPT
    return best if is_good and (unanimous if first else reached)(same, sets) else None


def is_absent(held: AcceptorResponse) -> bool:
    """Whether nothing was ever accepted."""
    return held.accepted == ZERO
