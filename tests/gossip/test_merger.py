"""What is believed and told on, one rule at a time: messages in, effects out."""

import pytest
from msgspec.structs import replace

from peerdisco_gossip import messages as m
from peerdisco_gossip.config import GossipConfig
from peerdisco_gossip.limits import COUNT_MAX, INCARNATION_JUMP_MAX, METADATA_KEYS_MAX
from tests.gossip.core_talk import (
    ALIVE,
    DEAD,
    HOSTS,
    LEFT,
    ME,
    SUSPECT,
    A,
    B,
    C,
    alive,
    compared,
    fresh,
    gossip,
    row,
    state,
    tick_until,
    told,
)

pytestmark = pytest.mark.quick

# -- the order of claims


@pytest.mark.parametrize(
    ("earlier", "later"),
    [
        (alive(A), m.Suspect(A, 1, 0, B)),
        (alive(A), m.Dead(A, 1, 0, B)),
        (alive(A), m.Left(A, 1, 0)),
        (m.Suspect(A, 1, 0, B), m.Dead(A, 1, 0, B)),
        (m.Dead(A, 1, 0, B), m.Left(A, 1, 0)),
        (m.Suspect(A, 1, 0, B), alive(A, 1, 1)),
        (m.Dead(A, 1, 0, B), alive(A, 1, 1)),
        (m.Left(A, 1, 0), alive(A, 1, 1)),
        (m.Left(A, 1, 9), alive(A, 2, 0)),
    ],
    ids=lambda claim: type(claim).__name__,
)
def test_greater_claim_wins_in_any_arrival_order(earlier, later):
    one, other = fresh(A), fresh(A)
    for claim in (earlier, later):
        one.receive(gossip(claim), 0.0)
    for claim in (later, earlier):
        other.receive(gossip(claim), 0.0)
    first, second = one.members.get(A), other.members.get(A)
    assert first is not None
    assert second is not None
    assert first.precedence == second.precedence


def test_new_claims_are_forwarded_and_old_ones_are_not():
    core = fresh(A, B)
    claim = m.Dead(B, 1, 0, A)
    core.receive(gossip(claim), 0.0)
    assert told(core) == [claim]
    core._queue.clear()
    core.receive(gossip(claim), 0.0)
    core.receive(gossip(alive(B)), 0.0)
    assert told(core) == []


def test_accusations_of_unknown_members_are_ignored():
    core = fresh(A)
    for claim in (m.Suspect(B, 1, 0, A), m.Dead(B, 1, 0, A), m.Left(B, 1, 0)):
        assert core.receive(gossip(claim), 0.0) == []
    assert state(core, B) is None


def test_suspicion_of_an_unknown_generation_is_ignored():
    core = fresh(A, B)
    core.receive(gossip(m.Suspect(B, 2, 0, A)), 0.0)
    assert state(core, B) == ALIVE


def test_an_implausible_leap_of_the_incarnation_is_refused_and_counted():
    core = fresh(A, B)
    core.receive(gossip(m.Dead(B, 1, INCARNATION_JUMP_MAX + 1, A)), 0.0)
    assert state(core, B) == ALIVE
    assert core.merger.stats["implausible"] == 1


def test_no_more_members_are_admitted_than_the_limit():
    core = fresh(A, config=GossipConfig(members_max=2))
    core.receive(gossip(alive(B)), 0.0)
    assert state(core, B) is None
    assert core.merger.stats["members_refused"] == 1


def test_full_table_evicts_the_longest_absent_member():
    """Machines that came and went, however many, close the cluster for nobody."""
    core = fresh(A, B, config=GossipConfig(members_max=3))
    core.receive(gossip(m.Dead(B, 1, 0, A)), 1.0)
    core.receive(gossip(m.Left(A, 1, 0)), 2.0)
    core.receive(gossip(alive(C)), 3.0)
    assert [state(core, node) for node in (A, B, C)] == [LEFT, None, ALIVE]
    core.merge(m.MemberList(C, (row(B, DEAD),)), 4.0)
    assert [state(core, node) for node in (A, B, C)] == [None, DEAD, ALIVE]
    core.merge(m.MemberList(C, (replace(row(A, DEAD), absent_s=5.0),)), 5.0)
    assert [state(core, node) for node in (A, B, C)] == [None, DEAD, ALIVE]


# -- about this node


def test_moved_node_outranks_claims_about_its_old_address():
    core = fresh(A)
    core._queue.clear()
    core.move(("10.9.9.9", 1))
    assert told(core) == [m.Alive(ME, 1, 1, "10.9.9.9", 1)]
    core.depart(0.0, None)
    core.move(("10.9.9.8", 1))
    assert state(core, ME) == LEFT


@pytest.mark.parametrize(
    "claim",
    [m.Suspect(ME, 1, 0, A), m.Dead(ME, 1, 0, A), m.Left(ME, 1, 0)],
    ids=lambda claim: type(claim).__name__,
)
def test_node_refutes_every_kind_of_claim_against_it(claim):
    core = fresh(A)
    core.receive(gossip(claim), 0.0)
    assert told(core) == [alive(ME, 1, 1)]
    assert core.awareness.score == 1
    assert state(core, ME) == ALIVE


def test_refuted_claim_is_not_refuted_again():
    core = fresh(A)
    core.receive(gossip(m.Suspect(ME, 1, 0, A)), 0.0)
    core._queue.clear()
    core.receive(gossip(m.Suspect(ME, 1, 0, B)), 0.0)
    assert told(core) == []


def test_refutation_exceeds_the_accused_incarnation():
    core = fresh(A)
    core.receive(gossip(m.Suspect(ME, 1, 41, A)), 0.0)
    assert core.merger.me.incarnation == 42


def test_node_refutes_a_wrong_address_for_itself():
    core = fresh(A)
    core.receive(gossip(m.Alive(ME, 1, 0, "10.6.6.6", 666)), 0.0)
    assert told(core) == [alive(ME, 1, 1)]


def test_claim_from_a_later_generation_starts_a_new_generation():
    core = fresh(A)
    core.set_metadata("zone", b"x")
    core._queue.clear()
    core.receive(gossip(m.Dead(ME, 7, 3, A)), 0.0)
    assert told(core) == [alive(ME, 8, 0), m.Metadata(ME, 8, 1, "zone", b"x")]


def test_own_id_at_another_address_triggers_a_push_pull():
    core = fresh(A)
    effects = core.receive(gossip(m.Alive(ME, 1, 1, "10.6.6.6", 666)), 0.0)
    assert compared(effects) == ["10.6.6.6"]
    effects = core.receive(gossip(m.Alive(ME, 1, 1, "10.6.6.6", 666)), 0.0)
    assert compared(effects) == [], "it was refuted"


def test_incarnation_overflow_starts_a_new_generation():
    core = fresh(A)
    core.merger.me.incarnation = COUNT_MAX - 1
    core.receive(gossip(m.Suspect(ME, 1, COUNT_MAX, A)), 0.0)
    assert (core.merger.me.generation, core.merger.me.incarnation) == (2, 0)


def test_echo_of_own_claim_is_not_refuted():
    core = fresh(A)
    core.receive(gossip(alive(ME)), 0.0)
    assert core.merger.me.incarnation == 0


# -- metadata


def test_higher_metadata_version_wins_in_any_arrival_order():
    old, new = m.Metadata(A, 1, 1, "k", b"old"), m.Metadata(A, 1, 2, "k", b"new")
    for order in ([old, new], [new, old]):
        core = fresh(A)
        for update in order:
            core.receive(gossip(update), 0.0)
        record = core.members.get(A)
        assert record is not None
        assert record.metadata == {"k": (2, b"new")}


def test_metadata_of_an_earlier_generation_is_dropped():
    core = fresh(A)
    core.receive(gossip(m.Metadata(A, 1, 5, "k", b"v")), 0.0)
    core.receive(gossip(alive(A, 2), m.Metadata(A, 1, 6, "k", b"v")), 0.0)
    record = core.members.get(A)
    assert record is not None
    assert record.metadata == {}


def test_setting_unchanged_metadata_sends_nothing():
    core = fresh(A)
    assert len(core.set_metadata("k", b"v")) == 1
    assert core.set_metadata("k", b"v") == []


def test_metadata_is_bounded_in_key_value_and_number():
    core = fresh(A)
    for key, value in [("", b""), ("k" * 33, b""), ("k", b"v" * 513)]:
        with pytest.raises(ValueError, match="is too long"):
            core.set_metadata(key, value)
    for number in range(METADATA_KEYS_MAX):
        core.set_metadata(f"k{number}", b"")
        core.receive(gossip(m.Metadata(A, 1, number + 1, f"k{number}", b"")), 0.0)
    with pytest.raises(ValueError, match="at most"):
        core.set_metadata("one more", b"")
    core.receive(gossip(m.Metadata(A, 1, 99, "one more", b"")), 0.0)
    assert core.merger.stats["metadata_refused"] == 1


def test_node_overrules_metadata_that_it_did_not_set():
    core = fresh(A)
    core.set_metadata("slots", b"4")
    core._queue.clear()
    core.receive(gossip(m.Metadata(ME, 1, 9, "slots", b"999")), 0.0)
    assert told(core) == [m.Metadata(ME, 1, 10, "slots", b"4")]


# -- member lists


def test_merge_adds_members_with_their_metadata():
    core = fresh()
    core.merge(m.MemberList(A, (row(A, ALIVE, 0, (m.Entry("k", 3, b"v"),)),)), 0.0)
    record = core.members.get(A)
    assert record is not None
    assert record.metadata == {"k": (3, b"v")}


def test_death_in_a_member_list_starts_as_a_suspicion():
    core = fresh(A, B)
    core.merge(m.MemberList(A, (row(B, DEAD),)), 0.0)
    assert state(core, B) == SUSPECT


def test_merge_remembers_unknown_dead_and_left_members():
    core = fresh(A)
    core.merge(m.MemberList(A, (row(B, DEAD), row(C, LEFT))), 0.0)
    assert (state(core, B), state(core, C)) == (DEAD, LEFT)


def test_merge_adds_a_suspect_as_a_suspected_member():
    core = fresh(A)
    core.merge(m.MemberList(A, (row(B, SUSPECT),)), 0.0)
    assert state(core, B) == SUSPECT


def test_member_list_that_calls_this_node_dead_is_refuted():
    core = fresh(A)
    core.merge(m.MemberList(A, (row(ME, DEAD),)), 0.0)
    assert told(core) == [alive(ME, 1, 1)]


def test_member_list_round_trips_to_another_core():
    core, other = fresh(A, B), fresh()
    core.receive(gossip(m.Dead(B, 1, 0, A)), 0.0)
    core.set_metadata("k", b"v")
    other.merge(core.member_list(0.0), 0.0)
    assert core.member_list(0.0).rows[1:] == other.member_list(0.0).rows[1:]


def test_saved_peers_are_contacted_but_are_not_yet_members():
    core = fresh()
    core.restore(m.MemberList(ME, (row(ME, ALIVE), row(A, ALIVE), row(B, DEAD), row(C, LEFT))), 0.0)
    assert [record.id for record in core.members.all()] == [ME]
    assert sorted(compared(tick_until(core, 0.0))) == [HOSTS[A], HOSTS[B]]


def test_forgotten_member_is_not_restored_by_a_peers_list():
    one, other = (fresh(A, config=GossipConfig(remember_s=100.0)) for _ in range(2))
    one.receive(gossip(m.Dead(A, 1, 0, B)), 0.0)
    other.receive(gossip(m.Dead(A, 1, 0, B)), 50.0)
    for now in range(90, 300, 30):
        tick_until(one, now)
        tick_until(other, now)
        one.merge(other.member_list(now), now)
        other.merge(one.member_list(now), now)
    assert (state(one, A), state(other, A)) == (None, None)


def test_unknown_dead_member_keeps_its_time_of_death():
    one, other = fresh(A), fresh()
    one.receive(gossip(m.Dead(A, 1, 0, B)), 0.0)
    other.merge(one.member_list(70.0), 75.0)
    record = other.members.get(A)
    assert record is not None
    assert record.since == 5.0


def test_the_dead_are_forgotten_in_the_end():
    core = fresh(A, config=GossipConfig(remember_s=100.0))
    core.receive(gossip(m.Dead(A, 1, 0, B)), 0.0)
    tick_until(core, 95.0)
    assert state(core, A) == DEAD
    tick_until(core, 135.0)
    assert state(core, A) is None
