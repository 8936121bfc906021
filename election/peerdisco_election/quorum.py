"""Counts majorities, for elections and for commits.

Raft's safety rests on the fact that any two majorities of the same voters share a member. During a
membership change, a quorum is a majority of the new voters together with a majority of the old ones
(Raft paper, section 6). Learners never count.

This module is pure.
"""

import enum
from collections.abc import Mapping

from peerdisco_election.messages import Configuration


class Vote(enum.Enum):
    """The result of an election so far: won, lost, or still undecided."""

    WON = "won"
    LOST = "lost"
    PENDING = "pending"


def majority_size(voters: tuple[str, ...]) -> int:
    """Return the smallest number of `voters` that is more than half of them."""
    return len(voters) // 2 + 1


def voter_sets(configuration: Configuration) -> tuple[tuple[str, ...], ...]:
    """Return the sets of voters that must each reach a majority.

    There is normally one set. During a membership change, there are two: the new and the old
    voters.
    """
    if configuration.outgoing:
        return (configuration.voters, configuration.outgoing)
    return (configuration.voters,)


def all_members(configuration: Configuration) -> tuple[str, ...]:
    """Return the sorted IDs of all members: current voters, outgoing voters and learners."""
    return tuple(sorted({*all_voters(configuration), *configuration.learners}))


def all_voters(configuration: Configuration) -> tuple[str, ...]:
    """Return the sorted IDs of all voters, including those that a membership change is removing."""
    return tuple(sorted({*configuration.voters, *configuration.outgoing}))


def quorum_value(configuration: Configuration, values: Mapping[str, int]) -> int:
    """Return the greatest value that a majority of the voters has reached or exceeded.

    For example, if three voters have stored the log up to 9, 7 and 4, the result is 7. A voter that
    is missing from `values` counts as 0. During a membership change, both the old and the new
    voters need a majority.
    """
    reached = []
    for voters in voter_sets(configuration):
        ordered = sorted((values.get(voter, 0) for voter in voters), reverse=True)
        reached.append(ordered[majority_size(voters) - 1] if ordered else 0)
    return min(reached)


def tally(configuration: Configuration, votes: Mapping[str, bool]) -> Vote:
    """Return whether an election is won, lost or undecided, given the votes received so far."""
    results = [_tally_voter_set(voters, votes) for voters in voter_sets(configuration)]
    if Vote.LOST in results:
        return Vote.LOST
    return Vote.PENDING if Vote.PENDING in results else Vote.WON


def has_quorum(configuration: Configuration, is_active: Mapping[str, bool]) -> bool:
    """Return True if the members that `is_active` maps to True form a majority of the voters."""
    return tally(configuration, is_active) is Vote.WON


def _tally_voter_set(voters: tuple[str, ...], votes: Mapping[str, bool]) -> Vote:
    granted = sum(votes.get(voter, False) for voter in voters)
    missing = sum(voter not in votes for voter in voters)
    if voters and granted >= majority_size(voters):
        return Vote.WON
    return Vote.PENDING if granted + missing >= majority_size(voters) else Vote.LOST
