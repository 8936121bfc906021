"""Which job may ask for a node's slots."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco.messages import Capacity
from peerdisco.node.coordination.agent.claims import SlotClaim
from peerdisco.node.coordination.agent.ledger import Ledger
from peerdisco.node.coordination.agent.slots import Shares
from peerdisco.node.coordination.scheduling.config import Policy

pytestmark = pytest.mark.ci


def claims(shares, count):
    made = [SlotClaim(name=f"j{number}", submitted=float(number)) for number in range(count)]
    for claim in made:
        shares.update(claim)
    return made


def test_free_slots_are_divided_evenly_with_the_remainder_to_the_first_job():
    shares = Shares(Ledger(Capacity(8), 0, float), Policy.FAIR)
    made = claims(shares, 3)
    assert [shares.free_for(claim) for claim in made] == [3, 2, 2]
    assert shares.next() == made


def test_the_job_with_the_fewest_attempts_is_next_when_slots_are_scarce():
    shares = Shares(Ledger(Capacity(2), 0, float), Policy.FAIR)
    made = claims(shares, 3)
    made[0].running[1] = None
    shares.update(made[0])
    assert shares.next() == [made[1]]
    made[1].asking = 1
    shares.update(made[1])
    assert shares.next() == []


def test_fifo_gives_all_slots_to_the_oldest_job_that_can_use_them():
    shares = Shares(Ledger(Capacity(4), 0, float), Policy.FIRST_COME)
    made = claims(shares, 2)
    assert [shares.free_for(claim) for claim in made] == [4, 0]
    made[0].may_ask = False
    assert shares.free_for(made[0]) == 0
    assert shares.free_for(made[1]) == 4


def test_top_priority_jobs_share_the_slots_and_others_get_the_unused_ones():
    shares = Shares(Ledger(Capacity(4), 0, float), Policy.PRIORITY)
    made = claims(shares, 4)
    for claim in made[1:3]:
        claim.priority = 5
        shares.update(claim)
    assert [shares.free_for(claim) for claim in made] == [0, 2, 2, 0]
    assert shares.next() == made[1:3]
    for claim in made[1:3]:
        claim.has_work = False
        shares.update(claim)
    assert [shares.free_for(claim) for claim in (made[0], made[3])] == [2, 2]


@given(seed=st.integers(0, 2**32), policy=st.sampled_from(Policy))
def test_the_order_stays_right_whatever_changes(seed, policy):
    """The next job is the one that a search through all of them would find."""
    rng = random.Random(seed)
    shares = Shares(Ledger(Capacity(1000), 0, float), policy)
    made = claims(shares, 10)
    here = dict.fromkeys(range(10))
    for step in range(200):
        number = rng.randrange(10)
        claim = made[number]
        claim.has_work, claim.asking = rng.random() < 0.7, rng.choice((0, 0, 1))
        claim.running = dict.fromkeys(range(rng.randrange(4)))
        claim.priority = rng.choice((-1, 0, 2))
        if rng.random() < 0.1:
            shares.remove(claim)
            here.pop(number, None)
        else:
            shares.update(claim)
            here[number] = None
        waiting = [made[n] for n in here if made[n].has_work and not made[n].asking]
        taken = sum(made[n].tasks for n in here)
        if not waiting:
            assert shares.next() == []
            continue
        places = [policy.place(one.priority, one.submitted) for one in waiting]
        equals = [one for one, place in zip(waiting, places, strict=True) if place == min(places)]
        first = min(equals, key=lambda one: (len(one.running), one.submitted))
        assert shares.free_for(first) == -(-(1000 - taken) // len(equals))
        del step
