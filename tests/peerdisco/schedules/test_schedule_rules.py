"""The pure rules of schedules: due times, intervals, wrong clocks and tag changes."""

from datetime import datetime
from zoneinfo import ZoneInfo

import pytest
from msgspec.structs import replace

from peerdisco.schedules import core
from peerdisco.schedules.core import Authors, Contents, Definition, Now, Schedule
from peerdisco.schedules.cron import latest_due, next_due
from peerdisco.schedules.store import SCHEDULES_MAX
from peerdisco.status.schedule_alerts import encode_alerts
from peerdisco_common.codec import encode
from peerdisco_common.rest.schedules import RunState
from peerdisco_dht.registers.plain import VALUE_BYTES_MAX
from peerdisco_gossip.limits import METADATA_VALUE_BYTES_MAX

pytestmark = pytest.mark.quick

DAY_S = 86400
START = 20_000 * DAY_S
DAILY = Schedule(Definition("pack", "tag", "a.py", "ada", "@daily", "UTC", ""), START)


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
            schedule = core.end_run(schedule, state, "")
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
def test_daylight_saving_time(cron, after, expected):
    zone, times = "Europe/Berlin", [datetime.fromisoformat(after).timestamp()]
    for text in expected:
        times.append(next_due(cron, zone, times[-1]))
        assert datetime.fromtimestamp(times[-1], ZoneInfo(zone)).strftime("%d %H:%M %Z") == text
        assert latest_due(cron, zone, times[1], times[-1] + 3599) == times[-1]


@pytest.mark.parametrize("cron", ["daily", "61 * * * *", "0 0 30 2 *", "0 30 2 * * *", "@reboot"])
def test_invalid_expressions(cron):
    with pytest.raises(ValueError, match="cron expression"):
        next_due(cron, "UTC", START)


@pytest.mark.parametrize("zone", ["Berlin", "Europe", "../UTC", "localtime", "zone.tab", "a\0"])
def test_invalid_zones(zone):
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
def test_outages_and_wrong_clocks(days, later_intervals):
    assert live([0.5, 1, *days])[1] == [(None, 1), *later_intervals]


def test_a_schedule_that_was_added_under_a_wrong_clock_still_runs():
    assert live([0.5, 1], replace(DAILY, starts_at=on(365).latest))[1] == [(None, 1)]


def test_an_interval_includes_failed_runs_even_beyond_the_history():
    schedule, intervals = live(range(1, 32), failing=range(2, 30))
    assert intervals[-3:] == [(1, 29), (1, 30), (30, 31)]
    assert (len(schedule.runs), len(schedule.old_runs)) == (core.RUNS_KEPT, 31 - core.RUNS_KEPT)


def test_a_withdrawn_run_is_due_again():
    begun = core.begin_run(DAILY, "never", on(1), Contents())
    assert live([1.5], core.withdraw_run(begun))[1] == [(None, 1)]


def test_a_new_expression_does_not_apply_to_the_past():
    new = Schedule(replace(DAILY.definition, cron="0 6 * * *"), on(1.5).latest)
    changed = core.redefine(live([1])[0], new, keeps_place=True)
    assert live([1.5, 2.25], changed)[1] == [(1, 2.25)]


def test_a_retried_trigger_starts_one_run():
    schedule, intervals = live([0.5], core.trigger(DAILY, "id", on(0.5)))
    assert intervals == [(None, 0.5)]
    assert live([0.75, 1], core.trigger(schedule, "id", on(0.75)))[1] == [(0.5, 1)]


def test_a_run_that_hangs_makes_its_schedule_overdue():
    begun = core.begin_run(DAILY, "hangs", on(1), Contents())
    assert [core.describe("a", begun, on(day)).state for day in (2, 2.1)] == ["running", "overdue"]
    assert not core.is_overdue(core.pause(begun, "by ada"), on(3))


def test_more_own_changes_than_the_history_holds_cause_only_a_few_runs():
    schedule, runs = DAILY, 0
    authors = Authors(has_run=True, has_others=False, is_complete=False)
    for version in range(1, 10):
        schedule = core.note_contents(schedule, Contents(version, bytes(version)), authors, on(0))
        runs += bool(schedule.owed)
        schedule = replace(schedule, owed=None)
    assert runs == core.UNCERTAIN_RUNS_MAX


def test_the_limits_fit_into_a_register_and_into_gossip():
    definition = Definition("p" * 67, "t" * 80, "c" * 200, "o" * 255, "@daily", "UTC", "w" * 200)
    full = live(range(core.RUNS_KEPT + 2), replace(DAILY, definition=definition))[0]
    text = "e" * core.ERROR_CHARACTERS_MAX
    full = replace(full, active=definition, error=text, problem=text)
    assert SCHEDULES_MAX * len(encode(full)) < VALUE_BYTES_MAX
    names = ["n" * 48] * SCHEDULES_MAX
    assert len(encode_alerts(names, names)) <= METADATA_VALUE_BYTES_MAX
