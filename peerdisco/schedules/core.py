"""The state of a schedule, and the rules that change it. Pure.

A run is first recorded here under a fixed name, and only then submitted. Submitting is idempotent,
so any node can finish what another node has begun. The next run begins only after this one's end
is recorded.
"""

from __future__ import annotations

import math
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import asdict, replace

from peerdisco.schedules.cron import latest_due, next_due
from peerdisco_common.codec import Message
from peerdisco_common.rest.schedules import Cause, RunState, ScheduledRunView, ScheduleView
from peerdisco_common.urls import tag_url

RUNS_KEPT = 20
ERROR_CHARACTERS_MAX = 300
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


class Definition(Message, frozen=True, array_like=True):
    """What a schedule runs, and when.

    Attributes:
        pack: The blob ID of the job pack.
        program_tag: The tag that protects the pack and its wheels from garbage collection.
        when: The name of the watched tag, if any.
    """

    pack: str
    program_tag: str
    command: str
    owner: str
    cron: str
    timezone: str
    when: str


class Contents(Message, frozen=True, array_like=True):
    """The version number and content hash of a tag that a schedule watches.

    The default values represent a tag that does not exist.
    """

    version: int = 0
    digest: bytes = b""


class Authors(NamedTuple):
    """Records whether a watched tag was changed by the schedule's own run or by other writers.

    Only the changes that are still in the tag's history are known.
    """

    has_run: bool = False
    has_others: bool = True
    is_complete: bool = True


class Run(Message, frozen=True, array_like=True):
    """One run in a schedule's history. See `ScheduledRunView` for the fields."""

    name: str
    cause: Cause
    since: float
    time: float
    state: RunState = RunState.STARTING


class Schedule(Message, frozen=True, array_like=True):
    """The whole state of a schedule. See also `ScheduleView`.

    Attributes:
        starts_at: Only later due times count.
        first_since: The start of the first run's interval.
        token: The ID of the access token that has added the schedule, if any.
        runs: The recent runs, newest first.
        active: The definition that the newest run uses, until that run ends.
        is_cancelled: Whether the active run is to be withdrawn unless its job already exists.
        seen: The contents of the watched tag that need no further run.
        owed: The cause of a run that is needed whatever the time is.
        owed_at: When the owed or triggered run became due.
        trigger_id: The ID of the latest trigger request, by which its retries are recognized.
        uncertain_runs: See `UNCERTAIN_RUNS_MAX`.
        old_runs, old_tags: The jobs and the program tags that remain to be deleted.
        is_removed: Whether the schedule only waits for its last run and its cleanup.
        chain: How many scheduled runs have triggered each other in a row to cause the newest run.
    """

    definition: Definition
    starts_at: float
    first_since: float = 0.0
    token: str = ""
    paused: str = ""
    runs: tuple[Run, ...] = ()
    active: Definition | None = None
    is_cancelled: bool = False
    seen: Contents = Contents()
    owed: Cause | None = None
    owed_at: float = 0.0
    is_triggered: bool = False
    trigger_id: str = ""
    uncertain_runs: int = 0
    error: str = ""
    problem: str = ""
    old_runs: tuple[str, ...] = ()
    old_tags: tuple[str, ...] = ()
    is_removed: bool = False
    chain: int = 0


# Times.


def covered_until(schedule: Schedule, now: Now) -> float | None:
    """Return the time of the latest run or the schedule's start time, whichever is later.

    No run is needed up to that time. Times too far in the future are ignored, and the result is
    None if no time remains.
    """
    horizon = now.latest + FUTURE_S_MAX
    times = [run.time for run in schedule.runs if run.time <= horizon][:1]
    if schedule.starts_at <= horizon:
        times.append(schedule.starts_at)
    return max(times, default=None)


def succeeded_until(schedule: Schedule, now: Now) -> float:
    """Return the start of the time interval that the schedule's next run must process.

    That interval includes the intervals of any runs that have failed since the last success.
    """
    horizon = now.latest + FUTURE_S_MAX
    for run in schedule.runs:
        if run.state is RunState.DONE and run.time <= horizon:
            return run.time
        if run.since <= horizon:
            return run.since
    return schedule.starts_at if schedule.runs else schedule.first_since


def next_time(schedule: Schedule, now: Now) -> float:
    """Return the time at which the next run is due, or infinity if no run is planned.

    Raises ValueError for an unknown time zone.
    """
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
    """Reset a schedule's start time to now if the clocks were set far back.

    This applies only if all of the schedule's recorded times are now in the future.
    """
    if covered_until(schedule, now) is None:
        return replace(schedule, starts_at=now.latest)
    return schedule


# Runs.


def begin_run(schedule: Schedule, name: str, now: Now, contents: Contents) -> Schedule:
    """Return the schedule with a new active run.

    This single run covers all cron times, tag changes and triggers that are due.
    """
    definition = schedule.definition
    cause = Cause.TRIGGER if schedule.is_triggered else schedule.owed or Cause.CRON
    if cause is Cause.CRON:
        first = next_time(schedule, now)
        time = latest_due(definition.cron, definition.timezone, first, now.earliest)
    else:
        time = max(now.earliest, covered_until(schedule, now) or 0.0)
    since = succeeded_until(schedule, now)
    runs = (Run(name, cause, since, max(since, time)), *schedule.runs)
    return replace(
        schedule,
        runs=runs[:RUNS_KEPT],
        old_runs=(*schedule.old_runs, *(run.name for run in runs[RUNS_KEPT:])),
        active=definition,
        is_cancelled=False,
        seen=contents,
        owed=None,
        is_triggered=False,
    )


def set_run_state(schedule: Schedule, state: RunState) -> Schedule:
    """Change the state of the active run."""
    return replace(schedule, runs=(replace(schedule.runs[0], state=state), *schedule.runs[1:]))


def end_run(schedule: Schedule, state: RunState, error: str) -> Schedule:
    """Record the outcome of the active run."""
    return replace(set_run_state(schedule, state), active=None, error=error[:ERROR_CHARACTERS_MAX])


def withdraw_run(schedule: Schedule) -> Schedule:
    """Remove an unstarted run from a schedule, so that the run becomes due again.

    The run must be the active run, and it must be certain that its job will never start.
    """
    run = schedule.runs[0]
    is_triggered = run.cause is Cause.TRIGGER and not schedule.is_cancelled
    return replace(
        schedule,
        runs=schedule.runs[1:],
        old_runs=(*schedule.old_runs, run.name),
        active=None,
        owed=schedule.owed if run.cause is Cause.CRON else run.cause,
        owed_at=run.time,
        is_triggered=schedule.is_triggered or is_triggered,
    )


def note_contents(schedule: Schedule, contents: Contents, authors: Authors, now: Now) -> Schedule:
    """Mark a run as due if the contents of the schedule's watched tag have changed.

    Changes made by the schedule's own active run are ignored.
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


# Requests of users.


def redefine(old: Schedule, new: Schedule, *, keeps_place: bool) -> Schedule:
    """Replace a schedule's definition. An active run continues with the old program."""
    before, after = old.definition, new.definition
    old_tags = (*old.old_tags, before.program_tag)
    paused = new.paused if old.is_removed else new.paused or old.paused
    if not keeps_place:
        return replace(new, paused=paused, old_runs=old.old_runs, old_tags=old_tags)
    has_same_times = (before.cron, before.timezone) == (after.cron, after.timezone)
    return replace(
        old,
        definition=after,
        starts_at=old.starts_at if has_same_times else new.starts_at,
        seen=old.seen if before.when == after.when else new.seen,
        token=new.token,
        paused=paused,
        problem="",
        old_tags=old_tags,
        is_cancelled=True,
        is_removed=False,
    )


def pause(schedule: Schedule, reason: str) -> Schedule:
    """Return the schedule in the paused state.

    No further runs start, unless they are triggered manually after this call.
    """
    return replace(schedule, paused=reason, is_triggered=False, is_cancelled=True)


def revoke(schedule: Schedule, token: str) -> Schedule:
    """Pause a schedule if it was created with the given revoked token.

    The schedule can then be resumed without the token.
    """
    if schedule.token != token:
        return schedule
    return replace(pause(schedule, f"the token {token} was revoked"), token="")


def trigger(schedule: Schedule, request_id: str, now: Now) -> Schedule:
    """Request a manual run, which starts as soon as the schedule has no active run."""
    if request_id and request_id == schedule.trigger_id:
        return schedule
    return replace(schedule, is_triggered=True, trigger_id=request_id, owed_at=now.earliest)


def describe(name: str, schedule: Schedule, now: Now) -> ScheduleView:
    """Return a schedule's settings and status for display to users."""
    definition = schedule.definition
    due = math.inf
    with suppress(ValueError):
        due = next_time(schedule, now)
    states = {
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
        runs=tuple(ScheduledRunView(**asdict(run)) for run in schedule.runs),
    )
