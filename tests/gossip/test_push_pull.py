"""How views are compared: only what differs is sent, and nothing that differs is missed."""

import random
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco_common import codec
from peerdisco_gossip import messages as m
from peerdisco_gossip.config import GossipConfig
from peerdisco_gossip.core import Core
from peerdisco_gossip.keys import id_from_bytes
from peerdisco_gossip.limits import BUCKETS, INCARNATION_JUMP_MAX
from peerdisco_gossip.members import MemberState, MemberTable, Record
from tests.gossip.core_talk import ALIVE, DEAD, LEFT, ME, SUSPECT, A, B, C, fresh, row

pytestmark = pytest.mark.quick


def node(number):
    return id_from_bytes(random.Random(number).randbytes(20))


def core_of(number, rows):
    """A core that knows these members."""
    me = ("10.1.0.1", 8990)
    core = Core(node(number), 1, me, GossipConfig(), random.Random(number), 0.0)
    core.start(0.0)
    core.merge(m.MemberList(A, tuple(rows)), 0.0)
    return core


def compare(one, two):
    """A whole push-pull: how many requests, and how many rows travelled."""
    requests = rows = 0
    request: m.MemberList | None = one.begin_push_pull(0.0)
    while request is not None:
        answer, _ = two.answer_push_pull(m.decode_member_list(codec.encode(request)), 0.0)
        answer = m.decode_member_list(codec.encode(answer))
        requests, rows = requests + 1, rows + len(request.rows) + len(answer.rows)
        request, _ = one.continue_push_pull(request, answer, 0.0)
    return requests, rows


def known(core):
    return sorted(core.member_list(0.0).rows, key=lambda row: row.id)


def test_equal_member_lists_need_one_request():
    one, two = fresh(A, B), core_of(1, [])
    compare(two, one)
    assert compare(two, one) == (1, 0)
    assert compare(one, two) == (1, 0)


def test_of_many_members_only_the_part_that_differs_is_sent():
    rows = [m.Row(node(number), 1, 0, ALIVE, "10.0.0.1", 80) for number in range(1000)]
    one, two = core_of(1, rows), core_of(2, rows)
    compare(one, two)
    one.merge(m.MemberList(A, (m.Row(node(7), 1, 1, SUSPECT, "10.0.0.1", 80),)), 0.0)
    requests, sent = compare(one, two)
    assert requests == 2
    assert sent < 2 * 1000 / 16
    assert {row.id: row.state for row in known(two)}[node(7)] == SUSPECT


_rows = st.lists(
    st.builds(
        m.Row,
        st.integers(10, 40).map(node),
        st.integers(1, 3),
        st.integers(0, 3),
        st.sampled_from([ALIVE, SUSPECT, DEAD, LEFT]).map(int),
        st.sampled_from(["10.0.0.1", "10.0.0.2"]),
        st.just(8990),
        st.sampled_from([0.0, 60.0]),
        st.lists(
            st.builds(m.Entry, st.sampled_from("kl"), st.integers(0, 3), st.binary(max_size=2)),
            max_size=2,
            unique_by=lambda entry: entry.key,
        ).map(tuple),
    ),
    max_size=20,
)


@given(_rows, _rows)
def test_push_pull_has_the_same_result_as_swapping_whole_lists(ones, twos):
    one, two = core_of(1, ones), core_of(2, twos)
    whole_one, whole_two = core_of(1, ones), core_of(2, twos)
    compare(one, two)
    request = whole_one.member_list(0.0)
    answer, _ = whole_two.answer_push_pull(request, 0.0)
    whole_one.continue_push_pull(request, answer, 0.0)
    assert known(one) == known(whole_one)
    assert known(two) == known(whole_two)


def test_every_kind_of_change_changes_the_checksums():
    core = fresh(A, B)
    seen = [core.members.checksums()]
    changes: tuple[Callable[[], object], ...] = (
        lambda: core.merge(m.MemberList(B, (row(A, SUSPECT),)), 0.0),
        lambda: core.merge(m.MemberList(B, (row(A, ALIVE, 1),)), 0.0),
        lambda: core.merge(m.MemberList(B, (row(A, ALIVE, 1, (m.Entry("k", 1, b"v"),)),)), 0.0),
        lambda: core.merge(m.MemberList(B, (row(A, ALIVE, 1, (m.Entry("k", 2, b"v"),)),)), 0.0),
        lambda: core.merge(m.MemberList(B, (row(C, ALIVE),)), 0.0),
        lambda: core.merge(m.MemberList(B, (row(C, LEFT),)), 0.0),
        lambda: core.merge(m.MemberList(B, (row(ME, SUSPECT),)), 0.0),
        lambda: core.set_metadata("k", b"v"),
        lambda: core.depart(0.0, None),
    )
    for change in changes:
        change()
        assert core.members.checksums() not in seen
        seen.append(core.members.checksums())


def test_refused_claim_leaves_checksums_unchanged():
    core = fresh(A)
    before = core.members.checksums()
    core.merge(m.MemberList(B, (row(A, SUSPECT, INCARNATION_JUMP_MAX + 1),)), 0.0)
    assert core.members.checksums() == before


def test_peer_without_checksum_support_swaps_whole_lists():
    """A node of wire version 1 sees a roster without rows, and answers with all it knows."""
    new, old = fresh(A, B), core_of(1, [row(C, ALIVE)])
    question = new.begin_push_pull(0.0)
    answer, _ = old.answer_push_pull(m.MemberList(question.sender, question.rows), 0.0)
    follow_up, _ = new.continue_push_pull(question, m.MemberList(answer.sender, answer.rows), 0.0)
    assert follow_up is not None
    assert follow_up.buckets is None
    old.answer_push_pull(m.MemberList(follow_up.sender, follow_up.rows), 0.0)
    assert known(new) == known(old)


def test_checksums_of_the_wrong_length_make_all_buckets_differ():
    answer, _ = fresh(A).answer_push_pull(m.MemberList(A, (), b"short"), 0.0)
    assert answer.buckets == BUCKETS
    assert answer.rows == ()


def test_agreeing_clusters_exchange_little(make_world):
    config = GossipConfig.local()
    world = make_world(config)
    world.cluster(f"a{letter}" for letter in "abcdefghij")
    world.run(10.0)
    before = world.exchanged_bytes
    world.run(100.0)
    push_pulls = 10 * 100.0 / config.push_pull_interval_s
    assert 0 < world.exchanged_bytes - before < push_pulls * 1.1 * 400


def test_sample_is_filtered_distinct_and_covers_all_members():
    for count in (5, 200):
        members, rng = MemberTable(), random.Random(count)
        for number in range(count):
            state = MemberState.ALIVE if number % 2 else MemberState.LEFT
            members.add(Record(node(number), ("10.0.0.1", 1), 1, 0, state, 0.0))
        reached: dict[str, None] = {}
        for _ in range(40 * count):
            sample = [record.id for record in members.sample(2, lambda r: r.is_present, rng)]
            assert len(dict.fromkeys(sample)) == 2
            reached |= dict.fromkeys(sample)
        assert len(reached) == count // 2
        assert len(members.sample(10 * count, lambda r: r.is_present, rng)) == count // 2
        assert members.sample(1, lambda _: False, rng) == []
