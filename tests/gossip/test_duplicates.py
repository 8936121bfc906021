"""Of two nodes with one identity, which goes on."""

import random

import pytest

from peerdisco_common import codec
from peerdisco_gossip import messages as m
from peerdisco_gossip.config import GossipConfig
from peerdisco_gossip.core import Core
from peerdisco_gossip.duplicates import may_continue
from peerdisco_gossip.outbox import Send
from tests.gossip.core_talk import ME, A, alive, asked, gossip

pytestmark = pytest.mark.quick

HERE, THERE = ("10.0.0.9", 8990), ("10.6.6.6", 8990)


class Life:
    """A start of the node, with A answering its probes."""

    def __init__(self, address, begins, generation=1):
        self.core = Core(ME, generation, address, GossipConfig(), random.Random(1), begins)
        self.core.start(begins)
        self.core.receive(gossip(alive(A)), begins)

    def live(self, until):
        """Do what is due, in time."""
        while self.core.deadline <= until:
            now = self.core.deadline
            for effect in self.core.tick(now):
                if isinstance(effect, Send) and isinstance(effect.packet.body, m.Ping):
                    self.core.receive(asked(m.Ack(effect.packet.body.sequence, A)), now)


def meet(asking, asked_, now):
    """One exchange, over the wire; who has to end."""
    question = m.decode_member_list(codec.encode(asking.core.begin_push_pull(now)))
    answer, _ = asked_.core.answer_push_pull(question, now)
    follow_up, _ = asking.core.continue_push_pull(
        question, m.decode_member_list(codec.encode(answer)), now
    )
    assert follow_up is None
    return asking.core.must_stop, asked_.core.must_stop


@pytest.mark.parametrize("original_asks", [False, True])
def test_established_node_continues_and_refutes_its_duplicate(original_asks):
    original, copy = Life(HERE, 0.0), Life(THERE, 60.0, generation=2)
    original.live(61.0)
    copy.live(61.0)
    if original_asks:
        assert (False, True) == meet(original, copy, 61.0)
    else:
        assert (True, False) == meet(copy, original, 61.0)
    assert copy.core.duplicate is not None
    assert (HERE, True) == (copy.core.duplicate.address, copy.core.duplicate.stays)
    assert original.core.merger.me.generation > 2
    assert not copy.core.depart(62.0, 600.0), "a goodbye would be taken for the original's"


def test_duplicates_that_start_together_both_stop():
    one, two = Life(HERE, 100.0), Life(THERE, 102.0)
    one.live(104.0)
    two.live(104.0)
    assert (True, True) == meet(one, two, 104.0)
    assert one.core.duplicate is not None
    assert not one.core.duplicate.stays


@pytest.mark.parametrize("successor_asks", [False, True])
def test_stalled_node_yields_to_a_new_duplicate(successor_asks):
    frozen, successor = Life(HERE, 0.0), Life(THERE, 60.0, generation=2)
    frozen.live(58.0)
    successor.live(66.0)
    if successor_asks:  # before the frozen one has noticed anything
        assert (False, True) == meet(successor, frozen, 66.0)
    else:
        frozen.core.tick(66.0)
        assert (True, False) == meet(frozen, successor, 66.1)


def test_short_stall_does_not_make_a_node_yield():
    original, copy = Life(HERE, 0.0), Life(THERE, 60.0)
    original.live(60.0)
    original.core.tick(62.0)
    copy.live(62.0)
    assert (False, True) == meet(original, copy, 62.0)


def test_isolated_node_yields_to_the_duplicate_that_the_cluster_knows():
    lost, known = Life(HERE, 0.0), Life(THERE, 500.0)
    while lost.core.deadline <= 510.0:
        lost.core.tick(lost.core.deadline)  # nobody answers
    known.live(510.0)
    assert (True, False) == meet(lost, known, 510.0)


def test_suspended_node_yields_although_its_clock_stood_still():
    """Had the older node been running, the two would have met when the newer one started."""
    suspended, successor = Life(HERE, 0.0), Life(THERE, 500.0)
    suspended.live(1000.0)
    successor.live(1000.0)
    assert (True, False) == meet(suspended, successor, 1000.0)


def test_single_node_cluster_wins_against_its_duplicate():
    """Its copy was told to join it."""
    only, copy = (
        Core(ME, number, address, GossipConfig(), random.Random(1), begins)
        for number, address, begins in ((1, HERE, 0.0), (2, THERE, 60.0))
    )
    only.start(0.0)
    while only.deadline <= 61.0:
        only.tick(only.deadline)
    question = copy.begin_push_pull(61.0)
    answer, _ = only.answer_push_pull(question, 61.0)
    copy.continue_push_pull(question, answer, 61.0)
    assert (False, True) == (only.must_stop, copy.must_stop)


def test_stopping_node_yields_to_its_duplicate():
    stopping, successor = Life(HERE, 0.0), Life(THERE, 60.0)
    stopping.live(60.5)
    successor.live(60.5)
    stopping.core.depart(60.5, 600.0)
    assert (False, False) == meet(successor, stopping, 60.5)


def test_node_that_contacts_itself_continues():
    life = Life(HERE, 0.0)
    life.live(60.0)
    assert (False, False) == meet(life, life, 60.0)
    assert life.core.duplicate is None


@pytest.mark.parametrize(("lived_s", "ends"), [(60.0, False), (3.0, True)])
def test_duplicate_from_an_earlier_release_sends_no_start_info(lived_s, ends):
    """When it is the newer one, it ends by itself."""
    life = Life(HERE, 0.0)
    life.live(lived_s)
    life.core.continue_push_pull(
        life.core.begin_push_pull(lived_s), m.MemberList(ME, (), buckets=""), lived_s
    )
    assert ends is life.core.must_stop


def test_at_most_one_duplicate_continues():
    times = [0.0, 0.1, 5.0, 4.9, 5.1, 10.0, 59.0, 60.0, 3600.0]
    for one in times:
        for two in times:
            assert not (may_continue(one, two) and may_continue(two, one))
