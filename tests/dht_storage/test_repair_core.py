"""Repair's records, and the counts, risks and actions that are derived from them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco_dht.repair import core as core_module
from peerdisco_dht.repair.backlog import RepairProgress
from peerdisco_dht.repair.core import ABSENCE_S, RepairCore
from peerdisco_dht.repair.rules import Action
from tests.dht_storage.checks import FULL, HELD, MISSING, make_check, make_view

pytestmark = pytest.mark.quick

ALL = 1000


def check(core, blob, start=None, **responses):
    """Check a blob, and return the nodes that must be told."""
    result = make_check(core.view, blob, **responses)
    return core.finish_check(result, result.choose_remedy(), start or core.begin_check(0.0))


def report(core, now=0.0):
    return core.report(RepairProgress(), now)


def test_a_blob_that_only_a_dead_node_lacks_waits_until_the_view_changes():
    core = RepairCore(make_view(down="c"))
    check(core, "x", b=HELD)
    core.observe(make_view(down="c"), 1.0)
    assert [] == core.take_due(ALL) == core.list_polled(ALL)
    assert ["x"] == core.list_waiting(ALL)
    core.observe(make_view(), 2.0)
    assert ["x"] == core.take_due(ALL)
    assert [] == core.take_due(ALL)
    assert report(core).lacking_copies == 2
    check(core, "x", b=HELD, c=HELD)
    assert "x" not in core


def test_news_and_local_changes_end_the_wait():
    core = RepairCore(make_view(down="c"))
    for blob in "xyz":
        check(core, blob, b=HELD)
    core.schedule("x", Action.CHECK)
    core.stop_waiting("y")
    assert (["y"], ["z"]) == (core.list_polled(ALL), core.list_waiting(ALL))
    assert ["x"] == core.take_due(ALL)


@pytest.mark.parametrize("responses", [{"b": HELD}, {"b": HELD, "c": HELD}])
@pytest.mark.parametrize("event", ["news", "view"])
def test_an_event_during_a_check_causes_another_check(event, responses):
    core = RepairCore(make_view(down="c"))
    start = core.begin_check(0.0)
    if event == "news":
        core.schedule("x", Action.CHECK)
    else:
        core.observe(make_view(down="c", since=2), 0.0)
    check(core, "x", start, **responses)
    assert ["x"] == core.take_due(ALL)


def test_a_slow_check_does_not_replace_the_result_of_a_later_check():
    core = RepairCore(make_view(down="c"))
    check(core, "x", core.begin_check(2.0), b=MISSING)
    check(core, "x", core.begin_check(1.0), b=HELD)
    assert (1, ["x"]) == (report(core).fewest, core.list_polled(ALL))


def test_the_counter_is_told_once_for_each_set_of_holders():
    core = RepairCore(make_view())
    options = {"replicas": "bcde", "d": FULL, "e": FULL}
    assert ["b"] == check(core, "x", b=HELD, c=FULL, **options)
    assert [] == check(core, "x", b=HELD, c=FULL, **options)
    assert ["c"] == check(core, "x", b=FULL, c=HELD, **options)


def test_each_sent_copy_is_counted_without_another_check():
    core = RepairCore(make_view())
    check(core, "x", b=MISSING, c=MISSING)
    for node, fewest, lacking_copies in (("b", 0, 2), ("b", 0, 2), ("c", 0, 0)):
        core.add_holder(make_check(core.view), node)
        assert (fewest, lacking_copies) == (report(core).fewest, report(core).lacking_copies)
    assert "x" not in core


def test_the_last_blobs_of_other_senders_are_taken_over_after_a_delay():
    core = RepairCore(make_view())
    for now, blob in enumerate("wxyz"):
        check(core, blob, core.begin_check(now), replicas="bc", b=HELD, c=MISSING)
    assert [] == core.take_over(checked_before=-1.0, limit=3)
    assert ["z", "y", "x"] == core.take_over(checked_before=3.0, limit=3)
    assert ["w"] == core.take_over(checked_before=3.0, limit=3)
    assert sorted(core.list_polled(ALL)) == [*"wxyz"]


def test_limited_polls_reach_every_blob_and_always_the_endangered_one():
    core = RepairCore(make_view())
    for blob in "123456":
        check(core, blob, replicas="bcd", b=HELD)
    check(core, "x")
    polled = []
    for _ in range(3):
        blobs = core.list_polled(3)
        blobs.remove("x")
        polled += blobs
        for blob in blobs:
            check(core, blob, replicas="bcd", b=HELD)
    assert [*"123456"] == polled


def test_a_new_copy_is_confirmed_unless_a_check_is_pending():
    core = RepairCore(make_view())
    core.schedule("y", Action.POLL)
    for blob in "xyz":
        core.schedule(blob, Action.CONFIRM)
    core.schedule("z", Action.CHECK)
    assert ["x"] == core.take_new(ALL)
    assert "x" not in core


def test_which_changes_of_the_cluster_cause_a_scan():
    core = RepairCore(make_view())
    assert core.observe(make_view(since=2), 0.0)
    assert not core.observe(make_view(since=2, down="c"), 1.0)
    assert not core.observe(make_view(since=2), ABSENCE_S)
    assert not core.observe(make_view(since=2, down="c"), 100.0)
    assert core.observe(make_view(since=2, down="c"), 100.0 + ABSENCE_S)
    assert not core.observe(make_view(since=2, down="c"), 200.0)
    assert core.observe(make_view(since=2, down="bc", survives_several=True), 201.0)


def test_a_placement_counts_as_scanned_when_a_scan_that_began_in_it_ends():
    core = RepairCore(make_view(since=7))
    core.begin_scan(100.0)
    assert (0, -1.0) == (report(core).since, report(core).walk_s)
    core.advance_scan("b3-" + "3fff" + "0" * 60, 5)
    progress = report(core, 110.0)
    assert (5, True, 30.0) == (progress.checked, progress.walking, progress.walk_s)
    core.observe(make_view(since=8), 110.0)
    core.end_scan()
    assert (7, 0.0) == (report(core).since, report(core).walk_s)


def test_a_recount_is_not_satisfied_by_a_scan_that_was_already_running():
    core = RepairCore(make_view())
    core.begin_scan(0.0)
    core.request_recount()
    core.end_scan()
    core.begin_scan(1.0)
    assert report(core).is_counting
    core.end_scan()
    assert not report(core).is_counting


def test_a_full_table_still_records_a_last_copy(monkeypatch):
    monkeypatch.setattr(core_module, "RECORDS_MAX", 1)
    core = RepairCore(make_view(tolerated=2))
    check(core, "x", b=HELD)
    check(core, "y", b=HELD)
    check(core, "z")
    progress = report(core)
    assert (1, ("z",), True) == (progress.fewest, progress.scarce, progress.is_counting)


def test_all_risks_share_one_limit_and_the_least_risk_is_displaced(monkeypatch):
    monkeypatch.setattr(core_module, "RECORDS_MAX", 2)
    monkeypatch.setattr(core_module, "PENDING_MAX", 2)
    core = RepairCore(make_view())
    check(core, "x", replicas="abcd", b=HELD, c=HELD)
    check(core, "y", replicas="abcd", b=HELD)
    check(core, "z", replicas="abcd")
    core.schedule("w", Action.CHECK)
    assert [blob for blob in "wxyz" if blob in core] == ["w", "y", "z"]
    assert report(core).is_counting
    assert not core.observe(core.view, 0.0), "a scan would only drop x again"
    core.forget("y")
    core.forget("z")
    assert core.observe(core.view, 0.0)


def test_the_risk_of_a_dropped_blob_is_reported_until_a_later_scan_has_ended(monkeypatch):
    monkeypatch.setattr(core_module, "RECORDS_MAX", 1)
    monkeypatch.setattr(core_module, "PENDING_MAX", 2)
    core = RepairCore(make_view())
    check(core, "x")
    check(core, "y")
    assert not core.observe(core.view, 0.0), "a scan would only drop the blob again"
    core.forget("x")
    assert core.observe(core.view, 0.0)
    core.begin_scan(0.0)
    assert (1, True) == (report(core).fewest, report(core).is_counting)
    core.end_scan()
    assert (0, False) == (report(core).fewest, report(core).is_counting)


BLOBS = st.sampled_from("stuvwxyz")
RESPONSES = st.dictionaries(st.sampled_from("bcd"), st.sampled_from([HELD, MISSING, FULL]))
EVENTS = st.one_of(
    st.tuples(st.just("check"), BLOBS, RESPONSES),
    st.tuples(st.just("schedule"), BLOBS, st.sampled_from([Action.CHECK, Action.POLL])),
    st.tuples(st.just("forget"), BLOBS, st.none()),
    st.tuples(st.just("observe"), st.none(), st.sets(st.sampled_from("bcd"))),
    st.tuples(st.just("take"), st.none(), st.integers(1, 3)),
)


@given(st.lists(EVENTS, max_size=40), st.sampled_from([2, 100]))
def test_the_derived_figures_match_a_recount_of_the_latest_checks(events, limit):
    core = RepairCore(make_view())
    copies = {}
    counted = {}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(core_module, "RECORDS_MAX", limit)
        for event, blob, argument in events:
            if event == "check":
                check(core, blob, replicas="abcd", **argument)
                copies[blob] = 1 + [*argument.values()].count(HELD)
                counter = make_check(core.view, blob, replicas="abcd", **argument).choose_counter()
                counted[blob] = counter == "a"
            elif event == "schedule":
                core.schedule(blob, argument)
            elif event == "forget":
                core.forget(blob)
                copies[blob], counted[blob] = 4, False
            elif event == "observe":
                core.observe(make_view(down=sorted(argument)), 0.0)
            else:
                core.take_due(argument)
            compare(report(core), copies, sum(counted.values()))
            assert core.count_lacking() <= limit
    # Every record is in exactly one queue.
    queued = [*core.list_polled(ALL), *core.list_waiting(ALL), *core.take_due(ALL)]
    assert sorted(queued) == [blob for blob in "stuvwxyz" if blob in core]
    assert limit == 2 or not report(core).is_counting


def compare(progress, copies, counted):
    """Of four wanted copies, one or two are at risk."""
    lacking = [count for count in copies.values() if count < 4]
    at_risk = sorted(count for count in lacking if count <= 2)
    if progress.is_counting:  # Dropped blobs may make the risk seem greater, but never smaller.
        assert progress.lacking <= counted
        assert not lacking or 0 < progress.lacking_copies <= min(lacking)
        assert not at_risk or 0 < progress.fewest <= min(at_risk)
    else:
        assert progress.lacking == counted
        assert progress.lacking_copies == min(lacking, default=0)
        assert progress.fewest == min(at_risk, default=0)
        assert [copies[blob] for blob in progress.scarce] == at_risk[:3]


def test_a_fault_causes_one_scan_and_its_end_makes_the_faulty_node_scan():
    core = RepairCore(make_view())
    faulty = [("b",), ("b",), (), ("a",), ()]
    scans = [core.observe(make_view(faulty=nodes), now) for now, nodes in enumerate(faulty)]
    assert scans == [True, False, False, True, True]
