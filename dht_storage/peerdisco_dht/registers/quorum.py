"""Quorum arithmetic: pure functions of replica sets and of the acceptors' responses.

A register normally has one replica set. While the layout changes, it also has its earlier replica
sets, and a quorum is a majority of each of them, as in Raft's joint consensus. The quorums of
consecutive epochs therefore always intersect.
"""

from collections.abc import Collection, Mapping

from peerdisco_common.codec import decode_or
from peerdisco_dht.layout.cache import ABSENT, QuorumSets
from peerdisco_dht.registers.messages import CORRUPT, ZERO, AcceptorResponse, RegisterValue


def list_acceptors(sets: QuorumSets) -> tuple[str, ...]:
    """Return every node of the replica sets once, starting with the current replica set."""
    return tuple(dict.fromkeys(node for members in sets for node in members if node != ABSENT))


def is_reached(granted: Collection[str], sets: QuorumSets) -> bool:
    """Return True if the nodes in `granted` include a majority of every replica set.

    An empty replica set has no majority.
    """
    return all(sum(node in granted for node in members) > len(members) // 2 for members in sets)


def is_unanimous(granted: Collection[str], sets: QuorumSets) -> bool:
    """Return True if `granted` includes every node of every replica set."""
    return all(node in granted for members in sets for node in members)


def is_impossible(lost: Collection[str], sets: QuorumSets) -> bool:
    """Return True if a quorum can no longer be reached without the nodes in `lost`.

    A quorum requires a majority of every replica set.
    """
    return any(sum(node not in lost for node in members) <= len(members) // 2 for members in sets)


def find_newest(responses: Mapping[str, AcceptorResponse]) -> AcceptorResponse:
    """Return the acceptor response with the highest accepted Paxos ballot.

    A proposer must base its next value on the value in this response.

    Responses with the same ballot have the same value, unless a disk has corrupted it. If they
    differ, the most common intact value wins.
    """
    latest = _with_highest_ballot(responses)
    if not is_disputed(responses):
        return latest[0]
    intact = [response.value for response in latest if response.value != CORRUPT]
    return max(latest, key=lambda response: (intact.count(response.value), _is_readable(response)))


def is_disputed(responses: Mapping[str, AcceptorResponse]) -> bool:
    """Return True if the acceptors disagree about the newest value, or that value is corrupt.

    Only the responses with the highest accepted ballot are compared.
    """
    first, *others = _with_highest_ballot(responses)
    return first.value == CORRUPT or any(other.value != first.value for other in others)


def _with_highest_ballot(responses: Mapping[str, AcceptorResponse]) -> list[AcceptorResponse]:
    ballot = max(response.accepted for response in responses.values())
    return [response for response in responses.values() if response.accepted == ballot]


def _is_readable(response: AcceptorResponse) -> bool:
    return decode_or(response.value, RegisterValue, None) is not None


def find_chosen(
    responses: Mapping[str, AcceptorResponse], sets: QuorumSets
) -> AcceptorResponse | None:
    """Return an acceptor response that contains a key's committed value.

    The result is None if no quorum agrees on a value.

    A value is committed if a quorum reports it with the same ballot. The value is also current,
    because any newer committed value would be stored on at least one node of that quorum.
    """
    newest = find_newest(responses) if responses else AcceptorResponse(granted=True)
    if not newest.granted or newest.value == CORRUPT:
        return None
    agreeing = [
        node
        for node, response in responses.items()
        if response.accepted == newest.accepted and response.value == newest.value
    ]
    # In round 0 a majority is not enough. The remaining acceptor may have accepted a competing
    # proposal with a higher ballot, which the next proposer would then adopt.
    if newest.accepted.round == 0 and newest.accepted != ZERO:
        return newest if is_unanimous(agreeing, sets) else None
    return newest if is_reached(agreeing, sets) else None
