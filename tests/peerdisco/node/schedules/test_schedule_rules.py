"""The pure rules of schedules: due times, intervals, wrong clocks and tag changes."""

from datetime import datetime
from zoneinfo import ZoneInfo

import pytest
from msgspec.structs import replace

from peerdisco.node.schedules import core, requests
from peerdisco.node.schedules.core import Authors, Now, Outcome
from peerdisco.node.schedules.cron import latest_due, next_due
from peerdisco.node.schedules.outcomes import NAMES_BYTES_MAX, NAMING_SCHEDULES_MAX
from peerdisco.node.schedules.state import (
    Contents,
    Definition,
    Interval,
    Policy,
    Schedule,
    Skipped,
)
from peerdisco.node.schedules.store import KEPT_RUNS_MAX, SCHEDULES_MAX
from peerdisco.node.status.schedule_alerts import encode_alerts
from peerdisco_common.codec import encode
from peerdisco_common.rest.errors import Conflict
from peerdisco_common.rest.schedules import Decision, RunState
from peerdisco_dht.registers.plain import VALUE_BYTES_MAX
from peerdisco_gossip.limits import METADATA_VALUE_BYTES_MAX

pytestmark = pytest.mark.quick

DAY_S = 86400
START = 20_000 * DAY_S
DAILY = Schedule(Definition("pack", "tag", "a.py", "ada", "@daily", "UTC", ""), START)
APPENDED = Outcome(
    RunState.FAILED,
    "oops",
    has_used_interval=True,
    appended_tables=("tag://t",),
    doubled_tables=("tag://t",),
)


def on(day):
    return Now(START + day * DAY_S, START + day * DAY_S)


def live(days, schedule=DAILY, failing=()):
    """Check a schedule on these days, and return it with the intervals of its runs, in days."""
    intervals = []
    for day in days:
        schedule = core.follow_clock(schedule, on(day))
        if core.next_time(schedule, on(day)) <= on(day).earliest:
            schedule = core.begin_run(schedule, f"{day:072}", on(day), Contents())
            run = schedule.runs[0]
            since = (run.since - START) / DAY_S if run.since else None
            intervals.append((since, (run.time - START) / DAY_S))
            state = RunState.FAILED if day in failing else RunState.DONE
            schedule = core.end_run(schedule, Outcome(state), on(day))
    return schedule, intervals


@pytest.mark.parametrize(
    ("cron", "after", "expected"),
    [
        ("30 2 * * *", "2027-03-27T12:00+01:00", ["28 03:00 CEST", "29 02:30 CEST"]),
        ("30 2 * * *", "2027-10-30T12:00+02:00", ["31 02:30 CEST", "01 02:30 CET"]),
        ("30 2 * * *", "2027-10-31T02:10+01:00", ["01 02:30 CET"]),
        ("@hourly", "2027-10-31T01:30+02:00", ["31 02:00 CEST", "31 02:00 CET", "31 03:00 CET"]),
        ("@hourly", "2027-03-28T00:30+01:00", ["28 01:00 CET", "28 03:00 CEST"]),
    ],
)
def test_due_times_are_correct_across_daylight_saving_changes(cron, after, expected):
    zone, times = "Europe/Berlin", [datetime.fromisoformat(after).timestamp()]
    for text in expected:
        times.append(next_due(cron, zone, times[-1]))
        assert datetime.fromtimestamp(times[-1], ZoneInfo(zone)).strftime("%d %H:%M %Z") == text
        assert latest_due(cron, zone, times[1], times[-1] + 3599) == times[-1]


@pytest.mark.parametrize("cron", ["daily", "61 * * * *", "0 0 30 2 *", "0 30 2 * * *", "@reboot"])
def test_invalid_cron_expressions_are_refused(cron):
    with pytest.raises(ValueError, match="cron expression"):
        next_due(cron, "UTC", START)


@pytest.mark.parametrize("zone", ["Berlin", "Europe", "../UTC", "localtime", "zone.tab", "a\0"])
def test_unknown_time_zones_are_refused(zone):
    with pytest.raises(ValueError, match="unknown time zone"):
        next_due("@daily", zone, START)


@pytest.mark.parametrize(
    ("days", "later_intervals"),
    [
        pytest.param([1.5, 500.5, 501], [(1, 500), (500, 501)], id="long outage"),
        pytest.param([0.99, 1, 2], [(1, 2)], id="slightly back"),
        pytest.param([365, 1.5, 2, 3], [(1, 365), (1, 2), (2, 3)], id="a year ahead"),
        pytest.param([3, 2, 3], [(1, 3), (1, 2), (2, 3)], id="days ahead"),
        pytest.param([-365, 1.5, 2], [(1, 2)], id="a year behind"),
        pytest.param([2, 3, 1, 2, 3, 4], [(1, 2), (2, 3), (3, 4)], id="days behind"),
    ],
)
def test_intervals_are_correct_after_outages_and_clock_jumps(days, later_intervals):
    assert live([0.5, 1, *days])[1] == [(None, 1), *later_intervals]


def test_a_schedule_that_was_added_under_a_wrong_clock_still_runs():
    assert live([0.5, 1], replace(DAILY, starts_at=on(365).latest))[1] == [(None, 1)]


def test_an_interval_includes_failed_runs_even_beyond_the_history():
    schedule, intervals = live(range(1, 32), failing=range(2, 30))
    assert intervals[-3:] == [(1, 29), (1, 30), (30, 31)]
    assert (len(schedule.runs), len(schedule.old_runs)) == (20, 11)


def test_a_withdrawn_run_is_due_again():
    begun = core.begin_run(DAILY, "never", on(1), Contents())
    assert live([1.5], core.withdraw_run(begun))[1] == [(None, 1)]


def test_a_new_expression_does_not_apply_to_the_past():
    new = Schedule(replace(DAILY.definition, cron="0 6 * * *"), on(1.5).latest)
    changed = requests.redefine(live([1])[0], new, keeps_place=True)
    assert live([1.5, 2.25], changed)[1] == [(1, 2.25)]


def test_a_retried_trigger_starts_one_run():
    schedule, intervals = live([0.5], requests.trigger(DAILY, "id", on(0.5)))
    assert intervals == [(None, 0.5)]
    assert live([0.75, 1], requests.trigger(schedule, "id", on(0.75)))[1] == [(0.5, 1)]


def test_a_waiting_request_that_a_pause_or_a_hold_drops_is_reported_until_the_next_run():
    begun = core.begin_run(DAILY, "active", on(1), Contents())
    waiting = requests.trigger(begun, "id", on(1))
    assert core.describe("a", waiting, on(1)).is_triggered
    assert not requests.pause(begun, "by ada").dropped
    assert not core.end_run(begun, APPENDED, on(1)).dropped
    assert core.end_run(waiting, APPENDED, on(1)).dropped == "trigger"
    both = requests.backfill(waiting, Interval(1, 2), on(1), is_confirmed=True)
    paused = core.end_run(requests.pause(both, "by ada"), Outcome(RunState.DONE), on(1))
    assert "trigger and backfill will not" in core.describe("a", paused, on(1)).describe_dropped()
    assert not requests.trigger(paused, "other", on(1)).dropped
    assert not live([2], replace(paused, paused=""))[0].dropped


def test_the_error_of_a_backfill_is_shown_until_a_later_backfill():
    schedule = DAILY
    for outcome in (Outcome(RunState.FAILED, "oops"), Outcome(RunState.DONE)):
        schedule = requests.backfill(schedule, Interval(1, 2), on(0), is_confirmed=True)
        schedule = core.end_run(core.begin_run(schedule, "past", on(0), Contents()), outcome, on(0))
        shown = core.describe("a", schedule, on(0)).describe_backfill_error()
        assert shown == (outcome.error and "past did not succeed: oops")


def test_a_run_that_hangs_makes_its_schedule_overdue():
    begun = core.begin_run(DAILY, "hangs", on(1), Contents())
    assert [core.describe("a", begun, on(day)).state for day in (2, 2.1)] == ["running", "overdue"]
    assert not core.is_overdue(requests.pause(begun, "by ada"), on(3))


def test_self_triggered_runs_are_bounded_when_the_tag_history_is_incomplete():
    schedule, runs = DAILY, 0
    authors = Authors(has_run=True, has_others=False, is_complete=False)
    for version in range(1, 10):
        schedule = core.note_contents(schedule, Contents(version, bytes(version)), authors, on(0))
        runs += bool(schedule.owed)
        schedule = replace(schedule, owed=None)
    assert runs == core.UNCERTAIN_RUNS_MAX


def test_the_limits_fit_into_a_register_and_into_gossip():
    definition = Definition("p" * 67, "t" * 80, "c" * 200, "o" * 255, "@daily", "UTC", "w" * 200)
    full = live(range(core.HISTORY_RUNS_MIN + 2), replace(DAILY, definition=definition))[0]
    text = "e" * core.ERROR_CHARACTERS_MAX
    runs = [replace(run, version=200, duration_s=60_000) for run in full.runs]
    runs[1] = replace(runs[1], error=text)
    full = replace(full, runs=tuple(runs), error=text, problem=text, previous_tag="t" * 80)
    skipped = Skipped("r" * 90, 10**6, 10**9, 10**6, ())
    running = replace(full, active=definition, skipped=skipped)
    held = core.end_run(running, APPENDED._replace(doubled_tables=("t" * 511,) * 99), on(22))
    assert (
        SCHEDULES_MAX * max(len(encode(running)), len(encode(held)))
        < VALUE_BYTES_MAX - NAMING_SCHEDULES_MAX * NAMES_BYTES_MAX
    )
    assert SCHEDULES_MAX * core.HISTORY_RUNS_MIN == KEPT_RUNS_MAX
    failed, overdue, held = ([letter * 48] * SCHEDULES_MAX for letter in "foh")
    assert len(encode_alerts(failed, overdue, held, held)) <= METADATA_VALUE_BYTES_MAX


def run_once(schedule, day, outcome):
    """Start the run that is due on a day, and end it with an outcome."""
    assert core.next_time(schedule, on(day)) <= on(day).earliest
    name = f"run{day}-{len(schedule.runs) + len(schedule.old_runs)}"
    return core.end_run(core.begin_run(schedule, name, on(day), Contents()), outcome, on(day))


def last_interval(schedule):
    run = schedule.runs[0]
    return (run.since - START) / DAY_S, (run.time - START) / DAY_S


@pytest.mark.parametrize(
    ("outcome", "policy", "is_held"),
    [
        (APPENDED, Policy(), True),
        (APPENDED._replace(state=RunState.KILLED), Policy(), True),
        (APPENDED._replace(state=RunState.DONE), Policy(), False),
        (APPENDED._replace(has_used_interval=False), Policy(), False),
        (APPENDED._replace(doubled_tables=()), Policy(), False),
        (APPENDED, Policy(hold=False), False),
    ],
)
def test_only_a_failed_run_that_would_double_rows_holds_its_schedule(outcome, policy, is_held):
    schedule = run_once(replace(DAILY, policy=policy), 1, outcome)
    assert (live([2], schedule)[1] == []) == is_held
    assert ("it had appended to tag://t" in schedule.error) != is_held


@pytest.mark.parametrize(
    ("decision", "intervals"),
    [(Decision.ACCEPT, [(2, 3)]), (Decision.REPEAT, [(1, 2), (2, 3)])],
)
def test_accept_and_repeat_release_a_held_schedule(decision, intervals):
    held = run_once(live([1])[0], 2, APPENDED)
    with pytest.raises(Conflict, match="held"):
        requests.trigger(held, "id", on(2.5))
    with pytest.raises(Conflict, match="another run"):
        requests.resolve(held, decision, "earlier", on(2.5))
    assert live([2.5, 3], requests.resolve(held, decision, "", on(2.5)))[1] == intervals


def test_an_interrupted_undo_cannot_be_accepted():
    undoing = requests.begin_undo(run_once(DAILY, 1, APPENDED), "")
    with pytest.raises(Conflict, match="undo has begun"):
        requests.resolve(undoing, Decision.ACCEPT, "", on(1))


def test_a_failed_run_is_repeated_a_few_times_after_a_delay():
    policy = Policy(repeat_failed=2, repeat_delay_s=DAY_S / 8)
    schedule, intervals = live([1, 2, 2.1], replace(DAILY, policy=policy), failing=[2])
    assert intervals == [(None, 1), (1, 2)]
    days = [2.125, 2.25, 2.5, 3, 3.125]
    assert live(days, schedule, failing=days)[1] == [(1, 2), (1, 2), (1, 3), (1, 3)]


@pytest.mark.parametrize(
    "outcome", [Outcome(RunState.FAILED, appended_tables=("tag://t",)), Outcome(RunState.KILLED)]
)
def test_a_run_that_has_appended_or_was_killed_is_not_repeated(outcome):
    schedule = run_once(replace(DAILY, policy=Policy(repeat_failed=3)), 1, outcome)
    assert core.next_time(schedule, on(1)) == on(2).earliest


def test_many_backfills_do_not_move_the_schedule_position():
    schedule = live([1, 2])[0]
    past = Interval(on(-9).earliest, on(-8).earliest)
    for _ in range(2 * core.HISTORY_RUNS_MIN):
        schedule = requests.backfill(schedule, past, on(2.5), is_confirmed=False)
        schedule = run_once(schedule, 2.5, Outcome(RunState.DONE))
        assert last_interval(schedule) == (-9, -8)
    assert len(schedule.runs) == core.HISTORY_RUNS_MIN
    assert len(set(schedule.old_runs)) == len(schedule.old_runs) == core.HISTORY_RUNS_MIN + 2
    withdrawn = core.withdraw_run(core.begin_run(schedule, "never", on(3), Contents()))
    assert live([3], withdrawn)[1] == [(2, 3)]


def test_a_waiting_backfill_survives_the_hold_of_an_earlier_backfill():
    schedule = requests.backfill(DAILY, Interval(1, 2), on(0), is_confirmed=True)
    schedule = core.begin_run(schedule, "first", on(0), Contents())
    schedule = requests.backfill(schedule, Interval(2, 3), on(0), is_confirmed=True)
    schedule = requests.resolve(core.end_run(schedule, APPENDED, on(0)), Decision.REPEAT, "", on(0))
    for _ in range(2):
        schedule = run_once(schedule, 0, Outcome(RunState.DONE))
    assert [(run.since, run.time) for run in schedule.runs] == [(2, 3), (1, 2), (1, 2)]


def test_backfills_and_regular_runs_take_turns():
    schedule, kinds = DAILY, []
    for day in (1, 2, 3, 4):
        if not schedule.backfills:
            schedule = requests.backfill(schedule, Interval(1, 2), on(day), is_confirmed=True)
        schedule = run_once(schedule, day, Outcome(RunState.DONE))
        kinds.append(schedule.runs[0].is_backfill)
    assert kinds == [True, False, True, False]


def test_a_backfill_needs_confirmation_if_runs_append_or_are_from_an_earlier_release():
    appending = run_once(DAILY, 1, APPENDED._replace(state=RunState.DONE))
    quiet_night = run_once(appending, 2, Outcome(RunState.DONE))
    upgraded = replace(appending, runs=(replace(appending.runs[0], version=0, appends=None),))
    for schedule in (DAILY, appending, quiet_night, upgraded):
        with pytest.raises(Conflict, match="--yes"):
            requests.backfill(schedule, Interval(1, 2), on(2), is_confirmed=False)
    new = Schedule(replace(DAILY.definition, pack="rewritten"), on(2).earliest)
    rewritten = requests.redefine(quiet_night, new, keeps_place=True)
    assert core.may_append(rewritten)
    assert not core.may_append(run_once(rewritten, 3, Outcome(RunState.DONE)))


def test_a_retried_replacement_keeps_the_previous_program():
    schedule = DAILY
    for tag in ("second", "retry"):
        new = Schedule(replace(DAILY.definition, pack="new", program_tag=tag), START)
        schedule = requests.redefine(schedule, new, keeps_place=True)
    assert (schedule.definition.version, schedule.previous_tag) == (2, "tag")
    assert schedule.old_tags == ("second",)


@pytest.mark.parametrize(
    ("cron", "same"),
    [
        ("@midnight", "0 0 * * *"),
        ("@ANNUALLY", "0 0 1 1 *"),
        ("0 6 * * sat-sun", "0 6 * * 0,6"),
        ("0 6 * * MON,Fri-Sun", "0 6 * * 0,1,5,6"),
        ("0 6 * * sun-mon", "0 6 * * 0,1"),
    ],
)
def test_equivalent_cron_expressions_have_the_same_due_times(cron, same):
    for day in range(8):
        assert next_due(cron, "UTC", on(day).earliest) == next_due(same, "UTC", on(day).earliest)
