"""Majorities, also joint ones, against counting by hand."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco_election import quorum
from peerdisco_election.membership import configuration, enter_joint, leave_joint
from peerdisco_election.quorum import Vote

pytestmark = pytest.mark.quick

NAMES = st.sets(st.sampled_from("abcdefg"), min_size=1)
VALUES = st.dictionaries(st.sampled_from("abcdefg"), st.integers(0, 9))
VOTES = st.dictionaries(st.sampled_from("abcdefg"), st.booleans())


@given(NAMES, st.sets(st.sampled_from("abcdefg")), VALUES)
def test_quorum_value_is_the_greatest_that_both_majorities_reach(voters, outgoing, values):
    """Counted the slow way."""
    one = configuration(voters, outgoing)

    def held(value):
        halves = [half for half in (voters, outgoing) if half]
        return all(
            2 * sum(values.get(name, 0) >= value for name in half) > len(half) for half in halves
        )

    agreed = quorum.quorum_value(one, values)
    assert held(agreed)
    assert not held(agreed + 1) or agreed >= 9


@given(NAMES, st.sets(st.sampled_from("abcdefg")), VOTES)
def test_a_ballot_is_won_or_lost_exactly_when_no_further_vote_can_change_it(
    voters, outgoing, votes
):
    """Compared with the best and the worst of all ends."""
    one = configuration(voters, outgoing)
    best = quorum.tally(one, {name: votes.get(name, True) for name in "abcdefg"})
    worst = quorum.tally(one, {name: votes.get(name, False) for name in "abcdefg"})
    expected = {
        (Vote.WON, Vote.WON): Vote.WON,
        (Vote.LOST, Vote.LOST): Vote.LOST,
        (Vote.WON, Vote.LOST): Vote.PENDING,
    }
    assert expected[best, worst] == quorum.tally(one, votes)


def test_group_without_voters_has_no_quorum():
    """As on a node that is to join one."""
    nobody = configuration("")
    assert 0 == quorum.quorum_value(nobody, {"a": 9})
    assert Vote.LOST is quorum.tally(nobody, {"a": True})


def test_membership_change_passes_through_a_joint_configuration():
    """And learners that become voters are learners no more."""
    old = configuration("abc", (), "d")
    joint = enter_joint(old, "bcd", "ad")
    assert (("b", "c", "d"), ("a", "b", "c"), ("a",)) == (
        joint.voters,
        joint.outgoing,
        joint.learners,
    )
    assert ("a", "b", "c", "d") == quorum.all_members(joint)
    assert configuration("bcd", (), "a") == leave_joint(joint)
