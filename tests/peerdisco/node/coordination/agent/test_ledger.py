"""The ledger's cached totals, compared with a count of its holders."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco.messages import Capacity, Resources
from peerdisco.node.coordination.agent.claims import SlotClaim
from peerdisco.node.coordination.agent.ledger import Ledger

pytestmark = pytest.mark.ci

JOBS = ("a", "b", "c")


def change_at_random(ledger, claims, attempt, rng):
    holders = list(ledger.holders.values())
    action = rng.choice(("take", "take", "release", "release", "change", "change", "resize"))
    if action == "resize":
        ledger.resize(Capacity(rng.randint(1, 8), memory_bytes=1000))
    elif action == "take" or not holders:
        ledger.take(rng.choice(claims), attempt, is_extra=rng.random() < 0.2)
    elif action == "release":
        ledger.release(rng.choice(holders))
    else:
        with ledger.changing(rng.choice(holders)) as holder:
            holder.awaited = tuple(rng.sample(JOBS, rng.randrange(3)))
            holder.granted = rng.choice((0, 3))
            holder.given_up = rng.choice((0, 0, holder.need.slots))


@given(seed=st.integers(0, 2**32))
def test_no_order_of_loans_grants_and_endings_leaks_a_slot(seed):
    rng = random.Random(seed)
    ledger = Ledger(Capacity(4, memory_bytes=1000), 0, float)
    claims = [
        SlotClaim(name=job, submitted=0, need=Resources(cpus, 10))
        for cpus, job in enumerate(JOBS, 1)
    ]
    for attempt in range(100):
        change_at_random(ledger, claims, attempt, rng)
        holders = ledger.holders.values()
        slots = len({id(stack) for holder in holders for stack in holder.stacks})
        slots += sum(holder.granted - holder.given_up - holder.is_owing for holder in holders)
        assert ledger.free.slots == ledger.capacity.slots - slots
        busy = sum(holder.busy_slots for holder in holders)
        assert ledger.taken() == (busy, 10 * len(holders), ())
        assert sum(claim.begun for claim in claims) == len(holders)
    for holder in list(ledger.holders.values()):
        ledger.release(holder)
    assert (ledger.free.slots, ledger.surplus, ledger.given_up) == (ledger.capacity.slots, 0, 0)
    assert (ledger.owing, ledger.list_awaited()) == ({}, [])


def test_the_busy_time_includes_granted_slots_and_excludes_waits():
    now = 100
    ledger = Ledger(Capacity(4), 0, lambda: now)
    with ledger.changing(ledger.take(SlotClaim(name="a", submitted=0), 1)) as holder:
        holder.granted = 3
    now += 2
    assert ledger.busy_s() == 8
    with ledger.changing(holder):
        holder.awaited = ("b",)
    now += 50
    assert ledger.busy_s() == 8
