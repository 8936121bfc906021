"""What repair concludes from the check of one blob."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from peerdisco_dht.blobs.messages import Copy, Role, Stored
from peerdisco_dht.repair.rules import Action, Redundancy, Remedy, is_at_risk
from tests.dht_storage.checks import FULL, HELD, MISSING, make_check, make_view

pytestmark = pytest.mark.quick

ARRIVING = Stored(Copy.MISSING, arriving=True)
TRASHED = Stored(Copy.HELD, trashed=True)
MISPLACED = {"replicas": "bcd", "b": HELD, "c": HELD}
BYPASS = {"is_leaving": True, "faulty": ("d",), "usable_count": 3}
RULES = {
    "complete": ({}, {"b": HELD, "c": HELD}, Remedy.NONE, Action.DONE),
    "dead replica": ({"down": "c"}, {"b": HELD}, Remedy.NONE, Action.WAIT),
    "silent replica": ({}, {"b": HELD}, Remedy.NONE, Action.POLL),
    "dead and silent": ({"down": "c"}, {}, Remedy.NONE, Action.POLL),
    "dead and missing": ({"down": "c"}, {"b": MISSING}, Remedy.SEND, Action.POLL),
    "dead and full": ({"down": "c"}, {"b": FULL}, Remedy.SEND_TO_STAND_INS, Action.POLL),
    "two dead": ({"down": "bc"}, {}, Remedy.SEND_TO_STAND_INS, Action.POLL),
    "two dead, stand-in": ({"down": "bc"}, {"stand_ins": "d"}, Remedy.NONE, Action.WAIT),
    "partition": ({"down": "bc", "is_partitioned": True}, {}, Remedy.NONE, Action.WAIT),
    "arriving": ({}, {"b": HELD, "c": ARRIVING}, Remedy.AWAIT_ARRIVAL, Action.TAKE_OVER),
    "released": ({"down": "c"}, {"b": Stored(Copy.RELEASED)}, Remedy.APPLY_DELETION, Action.POLL),
    "misplaced": ({}, {**MISPLACED, "d": HELD}, Remedy.GIVE_UP, Action.DONE),
    "misplaced, dead": ({"down": "d"}, MISPLACED, Remedy.NONE, Action.WAIT),
    "misplaced, missing": ({}, {**MISPLACED, "d": MISSING}, Remedy.NOTIFY_SENDER, Action.TAKE_OVER),
    "misplaced, full": ({}, {**MISPLACED, "d": FULL, "stand_ins": "e"}, Remedy.NONE, Action.DONE),
    "leaving, full": ({"is_leaving": True}, {**MISPLACED, "d": FULL}, Remedy.NONE, Action.POLL),
    "leaving, stand-in": (
        {"is_leaving": True},
        {**MISPLACED, "d": FULL, "stand_ins": "e"},
        Remedy.GIVE_UP,
        Action.DONE,
    ),
    "misplaced, faulty": ({"faulty": ("d",)}, MISPLACED, Remedy.NONE, Action.POLL),
    "leaving, faulty": (BYPASS, {**MISPLACED, "d": MISSING}, Remedy.SEND_TO_STAND_INS, Action.POLL),
    "leaving, bypassed": (BYPASS, {**MISPLACED, "stand_ins": "e"}, Remedy.GIVE_UP, Action.POLL),
    "leaving, faulty but needed": (
        {**BYPASS, "usable_count": 2},
        {**MISPLACED, "d": MISSING},
        Remedy.NOTIFY_SENDER,
        Action.TAKE_OVER,
    ),
    "garbage": (
        {},
        {"replicas": "bcd", "b": TRASHED, "c": MISSING, "d": TRASHED},
        Remedy.DELETE_GARBAGE,
        Action.POLL,
    ),
    "raised count": (
        {},
        {**MISPLACED, "d": Stored(Copy.HELD, replicas=4)},
        Remedy.ADOPT_COUNT,
        Action.POLL,
    ),
}


@pytest.mark.parametrize(("view", "responses", "remedy", "action"), RULES.values(), ids=RULES)
def test_the_remedy_and_the_next_action(view, responses, remedy, action):
    check = make_check(make_view(**view), **responses)
    assert remedy is check.choose_remedy()
    assert action is check.choose_action(remedy, check.assess())


@pytest.mark.parametrize(("faulty", "usable"), ["ab", "ba"])
def test_a_faulty_holder_neither_sends_nor_counts_a_blob(faulty, usable):
    check = make_check(make_view(faulty=(faulty,)), b=HELD, c=MISSING)
    assert usable == check.choose_sender() == check.choose_counter()


def test_a_blob_does_not_wait_while_a_stand_in_is_silent():
    check = make_check(make_view(down="bc"), stand_ins="d")
    check = replace(check, has_silent_stand_in=True)
    assert Action.POLL is check.choose_action(Remedy.NONE, check.assess())


@pytest.mark.parametrize(
    ("wanted", "tolerated", "at_risk"),
    [(1, 1, []), (3, 1, [1]), (3, 2, [1, 2]), (5, 1, [1, 2]), (2, 2, [1])],
)
def test_which_numbers_of_copies_are_at_risk(wanted, tolerated, at_risk):
    assert at_risk == [copies for copies in range(1, 7) if is_at_risk(copies, wanted, tolerated)]


def test_a_cache_counts_only_as_the_last_copy():
    spare = make_check(make_view(), replicas="bcd", role=Role.CACHE, b=HELD, c=HELD)
    assert Redundancy(3) == spare.assess()
    assert spare.choose_counter() in "bc"
    last = make_check(make_view(), replicas="bcd", role=Role.CACHE)
    assert Redundancy(1, is_lacking=True, is_counted=True, is_at_risk=True) == last.assess()


def test_copies_in_one_zone_need_another_if_the_replicas_span_zones():
    zones = {"a": "east", "b": "east", "c": "west", "d": "east"}
    view = make_view(zone_of=zones.get, survives_several=True)
    assert make_check(view, b=HELD, c=FULL, stand_ins="d").assess().needs_zone
    assert not make_check(view, c=HELD).assess().needs_zone
    assert not make_check(view, replicas="abd", b=HELD).assess().needs_zone


@given(st.text("0123456789", min_size=1), st.sets(st.sampled_from("abcde"), min_size=1, max_size=4))
def test_exactly_one_holder_counts_a_blob_and_the_same_holder_sends_it(blob, holders):
    counters = []
    senders = []
    for me in holders:
        responses = {node: HELD if node in holders else MISSING for node in "abcde" if node != me}
        check = make_check(make_view(me), blob, replicas="abcde", **responses)
        counters += [me] * check.assess().is_counted
        senders += [me] * (check.choose_remedy() is Remedy.SEND)
    assert len(counters) == 1
    assert counters == senders
