"""The core as a whole: how a node departs."""

import random

import pytest

from peerdisco_gossip import messages as m
from peerdisco_gossip.config import GossipConfig
from peerdisco_gossip.core import Core
from peerdisco_gossip.keys import id_from_bytes
from tests.gossip.core_talk import (
    ALIVE,
    DEAD,
    HOSTS,
    LEFT,
    ME,
    A,
    B,
    C,
    alive,
    asked,
    changes,
    compared,
    fresh,
    gossip,
    sends,
    state,
)

pytestmark = pytest.mark.quick


def test_leaving_node_announces_it_and_stops_responding():
    core = fresh(A)
    effects = core.depart(0.0, None)
    assert (HOSTS[A], m.Gossip(), [m.Left(ME, 1, 1)]) in sends(effects)
    assert (ME, LEFT, ALIVE) in changes(effects)
    assert core.receive(asked(m.Ping(1, ME, 1, 0)), 0.0) == []
    core.receive(gossip(m.Suspect(ME, 1, 1, A)), 0.0)
    assert state(core, ME) == LEFT
    assert core.depart(0.0, 5.0) == []


def test_stopping_node_announces_its_return_time():
    core, other = fresh(A), fresh(A)
    ((_, _, (claim,)), *_) = sends(core.depart(0.0, 60.0))
    assert claim == m.Dead(ME, 1, 1, ME, 60.0)
    other.receive(gossip(m.Dead(A, 1, 1, A, 60.0)), 5.0)
    record = other.members.get(A)
    assert record is not None
    assert (record.state, record.back_by) == (DEAD, 65.0)


def test_gossip_skips_members_that_sent_the_update():
    core = fresh(A, B)
    core.receive(gossip(alive(C), sender=A), 1.0)
    listeners = {host for host, body, _ in sends(core.tick(2.0)) if body == m.Gossip()}
    assert {HOSTS[B], HOSTS[C]} == listeners
    core.receive(gossip(alive(C), sender=B), 2.0)
    core.receive(gossip(alive(C), sender=C), 2.0)
    assert core.has_rumours
    assert m.Gossip() not in [body for _, body, _ in sends(core.tick(3.0))]
    assert not core.has_rumours


def returned(core, back, limit):
    """When, up to a limit, the core compares views with A, which was dead and returned at 1.0."""
    core._next_push_pull = 50.0  # only that comparison counts here
    core.receive(gossip(m.Dead(A, 1, 0, B), sender=B), 0.5)
    assert (A, ALIVE, DEAD) in changes(core.receive(gossip(back, sender=B), 1.0))
    while core.deadline < limit:
        now = core.deadline
        if HOSTS[A] in compared(core.tick(now)):
            return now
    return None


def test_push_pull_follows_a_refuted_death_but_not_a_restart():
    """A restarted node asks for the views of others; a thousand of them need not ask it."""
    assert returned(fresh(A, B), alive(A, 1, 1), 1.1) is not None
    assert returned(fresh(A, B), alive(A, 2, 0), 1.1) is None


def test_push_pulls_with_a_returning_member_are_spread_over_time():
    """Regression: all members started their push-pulls within the same second."""
    moments = []
    for seed in range(20):
        core = Core(ME, 1, (HOSTS[ME], 8990), GossipConfig(), random.Random(seed), 0.0)
        core.start(0.0)
        names = [id_from_bytes(bytes([number]) * 20) for number in range(250)]
        core.receive(gossip(alive(A), *(m.Alive(name, 1, 0, "10.1.1.1", 1) for name in names)), 0.0)
        moments.append(returned(core, alive(A, 1, 1), 10.0))
    assert max(moments) - min(moments) > 2.0
