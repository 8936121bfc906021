"""Decides when a schedule starts a run, and which time interval that run processes.

Pure: it does no I/O and reads no clock.

A run is first recorded here under a fixed name, and only then submitted. Submitting is idempotent,
so any node can finish what another node has begun. The next run begins only after this one's end
is recorded.

The interval of a failed run normally stays open, and the next run covers it too. That would double
any rows that the failed run has appended, so such a run *holds* the schedule instead:

    Monday     done     the position moves to Monday
    Tuesday    failed   before any append; the position stays
    Wednesday  failed   covers Monday to Wednesday, and has appended; the schedule is held
    Thursday   no run, until a person undoes, accepts or repeats Wednesday's run (`requests.py`)

A run holds the schedule in the same way if it has rewritten a table that it had read, or if its
write was refused because it would have erased an earlier load.
"""

import math
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import asdict, replace

from peerdisco.node.schedules.cron import latest_due, next_due
from peerdisco.node.schedules.state import Contents, Hold, Interval, Run, Schedule, Skipped
from peerdisco.spec.reports import run_logs
from peerdisco_common.display import few
from peerdisco_common.rest.schedules import (
    Cause,
    HoldView,
    RunState,
    ScheduledRunView,
    ScheduleView,
    SkippedView,
)
from peerdisco_common.urls import tag_url

HISTORY_RUNS_MIN = 20
"""The history is at least this long, even if a schedule keeps the jobs of fewer runs."""
HELD_TABLES_MAX = 6
TABLE_CHARACTERS_MAX = 100
ERROR_CHARACTERS_MAX = 300
OMISSION = " [...] "
OVERDUE_AFTER_S = 900.0
FUTURE_S_MAX = 3600.0
"""A recorded time that is further in the future comes from a wrong clock, and is ignored."""
UNCERTAIN_RUNS_MAX = 2
"""The limit on consecutive runs for changes that the schedule has probably made itself."""
CHAIN_MAX = 20
"""The limit on runs that trigger each other in a row. A longer chain is taken for a cycle."""


class Now(NamedTuple):
    """The earliest and latest estimates of the current time, according to the nodes' clocks.

    The estimates differ only if no majority of the clocks agrees.
    """

    earliest: float
    latest: float


class Authors(NamedTuple):
    """Records who changed the tag that a schedule watches: the schedule's own run, or others.

    Only the changes that are still in the tag's history are known.
    """

    has_run: bool = False
    has_others: bool = True
    is_complete: bool = True


class Outcome(NamedTuple):
    """The result of one finished execution of a scheduled program.

    Attributes:
        began_at: When the run was submitted.
        is_accepted: Whether a failed run has completed its interval, and has only lost files.
        has_used_interval: Whether the program has called `run_interval`.
        appended_tables: The tables to which the run may have appended.
        doubled_tables: The tables that would contain duplicate rows if the run were repeated.
        has_rewritten, shrinking_table: See `HoldView`.
        loads: See `ScheduledRunView`.
        skipped: The bad files and records that the run has left out, if any.
    """

    state: RunState
    error: str = ""
    began_at: float = 0.0
    duration_s: float = 0.0
    is_accepted: bool = False
    has_used_interval: bool = False
    appended_tables: tuple[str, ...] = ()
    doubled_tables: tuple[str, ...] = ()
    has_rewritten: bool = False
    shrinking_table: str = ""
    loads: int = 0
    skipped: Skipped | None = None


# Times.


def covered_until(schedule: Schedule, now: Now) -> float | None:
    """Return the time from which to search for a schedule's next cron time.

    That is the time of the latest run or the schedule's start time, whichever is later. Times far
    in the future come from a wrong clock, and are ignored. Returns None if all times are ignored.
    """
    horizon = now.latest + FUTURE_S_MAX
    times = [run.time for run in schedule.regular_runs if run.time <= horizon][:1]
    if schedule.starts_at <= horizon:
        times.append(schedule.starts_at)
    return max(times, default=None)


def succeeded_until(schedule: Schedule, now: Now) -> float:
    """Return the start of the time interval that the schedule's next run must process.

    That interval includes the intervals of any runs that have failed since the last success.
    """
    horizon = now.latest + FUTURE_S_MAX
    runs = schedule.regular_runs
    for run in runs:
        if (run.state is RunState.DONE or run.is_accepted) and run.time <= horizon:
            return run.time
        if run.since <= horizon:
            return run.since
    return schedule.starts_at if runs else schedule.first_since


def next_time(schedule: Schedule, now: Now) -> float:
    """Return the time at which the next run is due, or infinity if no run is planned.

    Raises ValueError for an unknown time zone.
    """
    if schedule.hold is not None:
        return math.inf
    times = [_next_new_interval(schedule, now)]
    if schedule.backfills:
        times.append(min(schedule.owed_at, now.earliest))
    if schedule.repeat_at and not schedule.paused:
        times.append(schedule.repeat_at)
    return min(times)


def _next_new_interval(schedule: Schedule, now: Now) -> float:
    """Return when a schedule's next run is due, ignoring backfills and retries of failed runs."""
    definition = schedule.definition
    times = [math.inf]
    if schedule.is_triggered or (schedule.owed and not schedule.paused):
        times.append(min(schedule.owed_at, now.earliest))
    if definition.cron and not schedule.paused:
        covered = covered_until(schedule, now) or now.latest
        times.append(next_due(definition.cron, definition.timezone, covered))
    return min(times)


def is_overdue(schedule: Schedule, now: Now) -> bool:
    """Return True if a run should have started long ago, or if something prevents its start."""
    if schedule.paused:
        return False
    due = math.inf
    with suppress(ValueError):  # The scheduler reports this as a problem.
        due = next_time(schedule, now)
    return bool(schedule.problem) or now.latest - due > OVERDUE_AFTER_S


def follow_clock(schedule: Schedule, now: Now) -> Schedule:
    """Reset a schedule's start time to the current time, if the clocks were set far back.

    This is assumed if the schedule's start time and the times of all its runs are far in the
    future.
    """
    if covered_until(schedule, now) is None:
        return replace(schedule, starts_at=now.latest)
    return schedule


# Runs.


def begin_run(schedule: Schedule, name: str, now: Now, contents: Contents) -> Schedule:
    """Return the schedule with a newly started run. Call this only if a run is due.

    Unless the run is a backfill, it satisfies all pending reasons to run at once: cron times,
    changes of the watched tag, manual triggers and retries.
    """
    if schedule.backfills and _is_turn_of_backfill(schedule, now):
        interval = schedule.backfills[0]
        run = Run(
            name,
            Cause.TRIGGER,
            interval.since,
            interval.time,
            is_backfill=True,
            allow_shrink=interval.allow_shrink,
        )
        return _add_run(replace(schedule, backfills=schedule.backfills[1:]), run)
    is_repeat = _next_new_interval(schedule, now) > now.earliest
    cause, time = _plan_repeat(schedule, now) if is_repeat else _plan_new_interval(schedule, now)
    since = succeeded_until(schedule, now)
    covered = replace(
        schedule,
        seen=contents,
        owed=None,
        is_triggered=False,
        repeat_at=0.0,
        repeats=schedule.repeats + 1 if is_repeat else 0,
        allow_shrink=False,
    )
    run = Run(name, cause, since, max(since, time), allow_shrink=schedule.allow_shrink)
    return _add_run(covered, run)


def _is_turn_of_backfill(schedule: Schedule, now: Now) -> bool:
    """Return True if a schedule's next run should be a backfill.

    Backfills and regular runs alternate, so that neither kind can starve the other.
    """
    if schedule.is_triggered:  # Someone may be waiting for the triggered run.
        return False
    follows_backfill = bool(schedule.runs) and schedule.runs[0].is_backfill
    return not follows_backfill or next_time(replace(schedule, backfills=()), now) > now.earliest


def _plan_new_interval(schedule: Schedule, now: Now) -> tuple[Cause, float]:
    definition = schedule.definition
    cause = Cause.TRIGGER if schedule.is_triggered else schedule.owed or Cause.CRON
    if cause is not Cause.CRON:
        return cause, max(now.earliest, covered_until(schedule, now) or 0.0)
    first = _next_new_interval(schedule, now)
    return cause, latest_due(definition.cron, definition.timezone, first, now.earliest)


def _plan_repeat(schedule: Schedule, now: Now) -> tuple[Cause, float]:
    """Return the cause and the scheduled time for retrying a schedule's failed run.

    Both are copied from the failed run. If that run is unknown, the retry counts as triggered now.
    """
    for failed in schedule.regular_runs[:1]:
        if failed.time <= now.latest + FUTURE_S_MAX:
            return failed.cause, failed.time
    return Cause.TRIGGER, now.earliest


def _add_run(schedule: Schedule, run: Run) -> Schedule:
    return trim_history(
        replace(
            schedule,
            runs=(replace(run, version=schedule.definition.version), *schedule.runs),
            active=schedule.definition,
            is_cancelled=False,
            dropped="",
        )
    )


def trim_history(schedule: Schedule) -> Schedule:
    """Return a schedule with its oldest runs dropped, and their jobs queued for deletion."""
    kept_count = schedule.policy.keep_runs
    # No number of backfills may displace the position. It needs two runs, because the newer run
    # can still be withdrawn.
    needed = [run.name for run in schedule.regular_runs[:2]]
    others = [run.name for run in schedule.runs if run.name not in needed]
    listed = frozenset(needed + others[: max(kept_count, HISTORY_RUNS_MIN) - len(needed)])
    history = [run for run in schedule.runs if run.name in listed]
    kept = frozenset(run.name for run in history[:kept_count])
    expired = [run.name for run in schedule.runs if run.name not in kept and not run.is_purged]
    return replace(
        schedule,
        runs=tuple(replace(run, is_purged=True) if run.name in expired else run for run in history),
        old_runs=(*schedule.old_runs, *expired),
    )


def set_run_state(schedule: Schedule, state: RunState) -> Schedule:
    """Return the schedule with its currently active run set to `state`."""
    return replace(schedule, runs=(replace(schedule.runs[0], state=state), *schedule.runs[1:]))


def end_run(schedule: Schedule, outcome: Outcome, now: Now) -> Schedule:
    """Return the schedule with the outcome of its active run recorded.

    After a failure, the schedule may plan a retry, or stop until a person decides how to continue.
    """
    error = _describe_failure(schedule, outcome)
    run = replace(
        schedule.runs[0],
        state=outcome.state,
        is_accepted=outcome.is_accepted,
        error=error,
        duration_s=math.ceil(outcome.duration_s),
        appends=bool(outcome.doubled_tables),
        loads=outcome.loads,
    )
    # The register has room for only one error.
    earlier = [replace(other, error="") if error else other for other in schedule.runs[1:]]
    ended = replace(schedule, runs=(run, *earlier), active=None)
    if not run.is_backfill:
        ended = replace(ended, error=error)
    if outcome.skipped or (run.state is RunState.DONE and not run.is_backfill):
        ended = replace(ended, skipped=outcome.skipped)
    if must_hold(schedule, outcome):
        dropped = "trigger" if schedule.is_triggered else schedule.dropped
        return replace(ended, hold=_build_hold(run, outcome), is_triggered=False, dropped=dropped)
    # Somebody has decided to stop a killed run, so only a failed run is repeated.
    may_repeat = run.state is RunState.FAILED and not (run.is_backfill or run.is_accepted)
    if (
        may_repeat
        and not outcome.appended_tables
        and schedule.repeats < schedule.policy.repeat_failed
    ):
        return replace(ended, repeat_at=now.earliest + schedule.policy.repeat_delay_s)
    return ended


def _describe_failure(schedule: Schedule, outcome: Outcome) -> str:
    """Return a failed run's error, with a warning if its appended rows may get duplicated."""
    warning = ""
    is_repeated = not (outcome.is_accepted or must_hold(schedule, outcome))
    if outcome.error and outcome.appended_tables and is_repeated:
        tables = few(outcome.appended_tables)[:TABLE_CHARACTERS_MAX]
        warning = f" (it had appended to {tables}: check that the next run skips those rows)"
    return _shorten(outcome.error, ERROR_CHARACTERS_MAX - len(warning)) + warning


def _shorten(error: str, characters_max: int) -> str:
    """Omit the middle of a long error, because its end usually says what to do.

    Only whole words remain, since a part of a path or a number would look like another one.
    """
    if len(error) <= characters_max:
        return error
    start = error[: characters_max // 3].rsplit(" ", 1)[0] + OMISSION
    return start + error[len(start) - characters_max :].split(" ", 1)[-1]


def withdraw_run(schedule: Schedule) -> Schedule:
    """Cancel a schedule's run that has not started, so that the run becomes due again.

    The run must be the active run, and it must be certain that its job will never start.
    """
    run = schedule.runs[0]
    withdrawn = replace(
        schedule,
        runs=schedule.runs[1:],
        old_runs=(*schedule.old_runs, run.name),
        active=None,
    )
    if run.is_backfill:
        if schedule.paused and schedule.is_cancelled:
            return replace(withdrawn, dropped=schedule.dropped or "backfill")
        interval = Interval(run.since, run.time, run.allow_shrink)
        return replace(withdrawn, backfills=(interval, *schedule.backfills))
    withdrawn = replace(withdrawn, allow_shrink=run.allow_shrink)
    if schedule.repeats:
        return replace(withdrawn, repeat_at=run.time, repeats=schedule.repeats - 1)
    is_triggered = run.cause is Cause.TRIGGER and not schedule.is_cancelled
    return replace(
        withdrawn,
        owed=schedule.owed if run.cause is Cause.CRON else run.cause,
        owed_at=run.time,
        is_triggered=schedule.is_triggered or is_triggered,
    )


def note_contents(schedule: Schedule, contents: Contents, authors: Authors, now: Now) -> Schedule:
    """Mark a run as due if the contents of the schedule's watched tag have changed.

    Changes that the schedule's own active run has made are ignored.
    """
    if schedule.owed or (contents.digest == schedule.seen.digest and not authors.has_run):
        return schedule
    schedule = replace(schedule, seen=contents)
    if not contents.version:  # A deleted tag has nothing to process.
        return schedule
    owing = replace(schedule, owed=Cause.TAG, owed_at=now.earliest)
    if authors.has_others:
        return replace(owing, uncertain_runs=0)
    if not authors.is_complete and schedule.uncertain_runs < UNCERTAIN_RUNS_MAX:
        return replace(owing, uncertain_runs=schedule.uncertain_runs + 1)
    return schedule


# Holds.


def must_hold(schedule: Schedule, outcome: Outcome) -> bool:
    """Return True if a failed run must stop its schedule, because a retry is not safe."""
    if outcome.state is RunState.DONE or outcome.is_accepted:
        return False
    if outcome.shrinking_table and not schedule.runs[0].is_backfill:
        return True  # Even without a hold, every later run would be refused too.
    return schedule.policy.hold and outcome.has_used_interval and bool(outcome.doubled_tables)


def _build_hold(run: Run, outcome: Outcome) -> Hold:
    tables = outcome.doubled_tables
    return Hold(
        run=run.name,
        since=run.since,
        time=run.time,
        is_backfill=run.is_backfill,
        tables=tuple(table[:TABLE_CHARACTERS_MAX] for table in tables[:HELD_TABLES_MAX]),
        other_tables=len(tables[HELD_TABLES_MAX:]),
        began_at=outcome.began_at,
        has_rewritten=outcome.has_rewritten,
        shrinking_table=outcome.shrinking_table[:TABLE_CHARACTERS_MAX],
    )


def release_hold(schedule: Schedule) -> Schedule:
    """Restart a schedule that was stopped because of a failed run.

    Returns the updated schedule.

    The stored list of the tables to which that run has appended is marked for deletion.
    """
    if schedule.hold is None or not schedule.hold.run:
        return replace(schedule, hold=None)
    return replace(
        schedule, hold=None, old_tags=(*schedule.old_tags, run_logs.appends_tag(schedule.hold.run))
    )


def may_append(schedule: Schedule) -> bool:
    """Return True if a schedule's program may append to a table, judging by its recent runs.

    If the program was replaced, the old program's runs count only until the new program has
    succeeded once.
    """
    if not schedule.runs:  # Resetting the interval clears the history.
        return schedule.definition.version > 1
    ended = schedule.runs[1:] if schedule.active and schedule.runs[1:] else schedule.runs
    current = [run for run in ended if run.version == schedule.definition.version]
    has_succeeded = any(run.state is RunState.DONE for run in current)
    return any(run.appends is not False for run in (current if has_succeeded else ended))


# Display.


def describe_hold(hold: Hold) -> str:
    """Return a clause that explains why a failed run has stopped its schedule."""
    tables = ", ".join(hold.tables) or "its tables"
    if hold.other_tables:
        tables += f" and {hold.other_tables} more"
    kind = "backfill" if hold.is_backfill else "run"
    change = "rewritten" if hold.has_rewritten else "appended to"
    if hold.shrinking_table:
        run = f"the {kind} {hold.run}" if hold.run else f"a {kind} before the backup"
        refusal = f"{run} would have removed rows of an earlier load from {hold.shrinking_table}"
        return f"{refusal}, and may have {change} {tables}" if hold.tables else refusal
    if not hold.run:
        change = "wrote to" if hold.has_rewritten else "appended to"
        return f"the restored backup may contain rows that an unfinished {kind} {change} {tables}"
    return f"the {kind} {hold.run} did not succeed, but may have {change} {tables}"


def describe(name: str, schedule: Schedule, now: Now) -> ScheduleView:
    """Return a schedule's settings and status, with its whole history, for display to users."""
    definition = schedule.definition
    policy = schedule.policy
    hold = schedule.hold
    due = math.inf
    with suppress(ValueError):
        due = next_time(schedule, now)
    states = {
        "held": hold,
        "paused": schedule.paused,
        "overdue": is_overdue(schedule, now),
        "running": schedule.active,
        "failed": schedule.error,
    }
    return ScheduleView(
        name=name,
        command=definition.command,
        owner=definition.owner,
        cron=definition.cron,
        timezone=definition.timezone,
        when=definition.when and tag_url(definition.when),
        state=next((state for state, applies in states.items() if applies), "waiting"),
        paused=schedule.paused,
        error=schedule.error,
        problem=schedule.problem,
        next_time=due if due < math.inf else 0.0,
        since=succeeded_until(schedule, now),
        program_tag=definition.program_tag,
        runs=tuple(map(_describe_run, schedule.runs)),
        held=describe_hold(hold) if hold else "",
        held_run=_describe_held_run(hold) if hold else None,
        version=definition.version,
        previous_version=schedule.previous_version,
        hold=policy.hold,
        repeat_failed=policy.repeat_failed,
        repeat_delay=policy.repeat_delay_s,
        keep_runs=policy.keep_runs,
        may_append=may_append(schedule),
        is_triggered=schedule.is_triggered,
        dropped=schedule.dropped,
        skipped=SkippedView(**asdict(schedule.skipped)) if schedule.skipped else None,
    )


def _describe_run(run: Run) -> ScheduledRunView:
    return ScheduledRunView(
        name=run.name,
        cause=run.cause,
        since=run.since,
        time=run.time,
        state=run.state,
        error=run.error,
        is_backfill=run.is_backfill,
        is_accepted=run.is_accepted,
        version=run.version,
        duration=run.duration_s,
        loads=run.loads,
    )


def _describe_held_run(hold: Hold) -> HoldView:
    return HoldView(
        name=hold.run,
        since=hold.since,
        time=hold.time,
        is_backfill=hold.is_backfill,
        tables=hold.tables,
        has_rewritten=hold.has_rewritten,
        shrinking_table=hold.shrinking_table,
    )
