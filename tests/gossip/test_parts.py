"""The small parts: rumours, suspicion, awareness, the order of probing."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco_gossip import messages as m
from peerdisco_gossip.awareness import Awareness
from peerdisco_gossip.broadcast import BroadcastQueue, Rumour, RumourQueue
from peerdisco_gossip.config import GossipConfig
from peerdisco_gossip.members import MemberState, MemberTable, Record
from peerdisco_gossip.probe import ProbeOrder
from peerdisco_gossip.suspicion import Suspicion, start_suspicion

pytestmark = pytest.mark.quick


def rumour(key, size=10):
    return Rumour(key, key.encode().ljust(size, b"."))


def keys(taken):
    return [encoded.decode().rstrip(".") for encoded in taken]


def test_least_sent_rumours_go_first_until_their_transmission_limit():
    rumours = RumourQueue(10_000)
    rumours.put(rumour("a"))
    assert keys(rumours.take(100, 3)[0]) == ["a"]
    rumours.put(rumour("b"))
    rumours.put(rumour("c"))
    assert keys(rumours.take(26, 3)[0]) == ["c", "b"]
    assert sorted(keys(rumours.take(100, 3)[0])) == ["a", "b", "c"]
    assert sorted(keys(rumours.take(100, 3)[0])) == ["a", "b", "c"]
    assert len(rumours) == 0


def test_a_newer_rumour_about_the_same_subject_replaces_the_older():
    rumours = RumourQueue(10_000)
    rumours.put(rumour("a"))
    rumours.put(Rumour("a", b"new"))
    assert rumours.take(100, 3)[0] == [b"new"]
    assert len(rumours) == 1


def test_full_queue_drops_the_most_sent_rumour():
    rumours = RumourQueue(40)
    rumours.put(rumour("a"))
    rumours.put(rumour("b"))
    rumours.take(13, 5)  # b, the newest
    rumours.put(rumour("c"))
    rumours.put(rumour("d"))
    assert sorted(keys(rumours.take(100, 5)[0])) == ["a", "c", "d"]
    assert rumours.dropped == 1


@given(
    st.lists(st.tuples(st.sampled_from("abcdefgh"), st.integers(1, 60)), max_size=30),
    st.lists(st.integers(0, 120), max_size=30),
)
def test_packets_respect_size_and_transmission_limits(puts, rooms):
    rumours = RumourQueue(200)
    for key, size in puts:
        rumours.put(rumour(key, size))
        assert rumours.size_bytes <= 200
    counts: dict[str, int] = {}
    for room in rooms:
        taken, left = rumours.take(room, 4)
        assert sum(len(encoded) + 3 for encoded in taken) + left == room
        assert left >= 0
        assert len(dict.fromkeys(keys(taken))) == len(taken)
        for key in keys(taken):
            counts[key] = counts.get(key, 0) + 1
    assert all(count <= 4 for count in counts.values())


def test_membership_updates_do_not_starve_metadata_broadcasts():
    queue = BroadcastQueue(100_000, 0.4, 3)
    for number in range(500):
        queue.put(
            m.Left(
                f"{number:03}".translate(str.maketrans("0123456789", "abcdefghij")).ljust(32, "a"),
                1,
                1,
            )
        )
        queue.put(m.Metadata("z" * 32, 1, number, f"k{number}", b"v" * 20))
    taken = [m.decode_update(encoded) for encoded in queue.take(1000, 10)]
    facts = sum(1 for update in taken if isinstance(update, m.Metadata))
    assert facts > 0
    assert len(taken) - facts > 0
    quiet = BroadcastQueue(100_000, 0.4, 3)
    for number in range(50):
        quiet.put(m.Metadata("z" * 32, 1, number, f"k{number}", b"v" * 20))
    assert len(quiet.take(1000, 10)) >= 1000 // 80


def test_confirmations_shorten_the_suspicion_timeout_to_its_minimum():
    suspicion = Suspicion(
        10.0, shortest_s=4.0, longest_s=24.0, confirmations_needed=3, accusers={"x": None}
    )
    deadlines = [suspicion.deadline]
    for accuser in ("a", "b", "c"):
        assert suspicion.confirm(accuser, 0.0)
        deadlines.append(suspicion.deadline)
    assert deadlines[0] == 34.0
    assert deadlines[-1] == 14.0
    assert deadlines == sorted(deadlines, reverse=True)
    assert not suspicion.confirm("d", 0.0)


@pytest.mark.parametrize(("present", "wanted"), [(2, 0), (3, 1), (4, 2), (5, 3), (100, 3)])
def test_needed_confirmations_are_limited_by_cluster_size(present, wanted):
    assert start_suspicion("x", present, GossipConfig(), 0.0).confirmations_needed == wanted


def test_bigger_clusters_grant_more_time():
    shortest = [start_suspicion("x", n, GossipConfig(), 0.0).shortest_s for n in (2, 10, 100, 1000)]
    assert shortest == pytest.approx([4.0, 4.0, 8.0, 12.0])


def test_a_suspicion_deadline_can_be_shortened_and_postponed():
    suspicion = Suspicion(0.0, 4.0, 24.0, confirmations_needed=3, accusers={"x": None})
    suspicion.shorten_to(1.0)
    assert suspicion.deadline == 1.0
    suspicion.postpone(5.0, earliest=7.0)
    assert suspicion.deadline == 7.0


def test_awareness_stays_within_its_bounds():
    awareness = Awareness(8)
    awareness.improve()
    assert awareness.multiplier == 1
    awareness.worsen(100)
    assert awareness.multiplier == 8
    awareness.improve()
    assert awareness.multiplier == 7


@given(st.integers(1, 30), st.integers(0, 2**32))
def test_probe_order_covers_every_member_and_includes_new_ones_soon(count, seed):
    members, order = MemberTable(), ProbeOrder(random.Random(seed))
    for number in range(count):
        members.add(Record(f"a{number}", ("10.0.0.1", 1), 1, 0, MemberState.ALIVE, 0.0))
        order.add_member(f"a{number}")
    members.add(Record("me", ("10.0.0.1", 1), 1, 0, MemberState.ALIVE, 0.0))
    for _ in range(2):
        cycle = [record.id for _ in range(count) if (record := order.next(members, "me"))]
        assert sorted(cycle) == sorted(f"a{number}" for number in range(count))
    members.add(Record("new", ("10.0.0.1", 1), 1, 0, MemberState.ALIVE, 0.0))
    order.add_member("new")
    cycle = [record.id for _ in range(count + 1) if (record := order.next(members, "me"))]
    assert "new" in cycle


def test_probe_order_is_empty_without_other_members():
    members, order = MemberTable(), ProbeOrder(random.Random(1))
    members.add(Record("me", ("10.0.0.1", 1), 1, 0, MemberState.ALIVE, 0.0))
    assert order.next(members, "me") is None
