"""Applies the requests of users, such as pausing or triggering, to a schedule's state.

Pure: it does no I/O and reads no clock.

A function raises Conflict if the schedule's state forbids the request.
"""

from msgspec.structs import replace

from peerdisco.node.schedules import core
from peerdisco.node.schedules.core import Now
from peerdisco.node.schedules.state import Definition, Hold, Interval, Schedule
from peerdisco_common.rest.errors import Conflict
from peerdisco_common.rest.schedules import Decision

REVOKED = "was revoked"
"""Ends the reason for a pause that the revocation of a token has caused."""


def redefine(old: Schedule, new: Schedule, *, keeps_place: bool) -> Schedule:
    """Return the schedule `old` with the program, timing and policy of `new`.

    A run that is in progress continues with the old program.
    """
    before = old.definition
    after = new.definition
    old = _replace_program(old, after)
    paused = new.paused if old.is_removed else new.paused or old.paused
    if not keeps_place:
        old = core.release_hold(old)
        return replace(
            new,
            definition=old.definition,
            paused=paused,
            old_runs=old.old_runs,
            old_tags=old.old_tags,
            previous_tag=old.previous_tag,
            previous_version=old.previous_version,
            dropped=_name_waiting(old),
        )
    has_same_times = (before.cron, before.timezone) == (after.cron, after.timezone)
    changed = replace(
        old,
        policy=new.policy,
        starts_at=old.starts_at if has_same_times else new.starts_at,
        seen=old.seen if before.when == after.when else new.seen,
        token=new.token,
        paused=paused,
        problem="",
        is_cancelled=True,
        is_removed=False,
    )
    return core.trim_history(changed)


def _replace_program(schedule: Schedule, new: Definition) -> Schedule:
    """Return a schedule with a new program, keeping its current program for a rollback."""
    current = schedule.definition
    if schedule.is_removed:  # The cleanup may already be deleting both programs.
        old_tags = (*schedule.old_tags, *filter(None, (current.program_tag, schedule.previous_tag)))
        return replace(
            schedule, definition=new, previous_tag="", previous_version=0, old_tags=old_tags
        )
    if new.pack == current.pack:  # A retried request must not displace the previous program.
        return replace(
            schedule,
            definition=replace(new, version=current.version),
            old_tags=(*schedule.old_tags, current.program_tag),
        )
    return replace(
        schedule,
        definition=replace(new, version=max(current.version, schedule.previous_version) + 1),
        previous_tag=current.program_tag,
        previous_version=current.version,
        old_tags=(*schedule.old_tags, *filter(None, [schedule.previous_tag])),
    )


def roll_back(schedule: Schedule, pack: str, command: str, owner: str) -> Schedule:
    """Swap a schedule's current program and its previous program.

    `pack`, `command` and `owner` describe the previous program.
    """
    current = schedule.definition
    previous = replace(
        current,
        pack=pack,
        program_tag=schedule.previous_tag,
        version=schedule.previous_version,
        command=command,
        owner=owner,
    )
    return replace(
        schedule,
        definition=previous,
        previous_tag=current.program_tag,
        previous_version=current.version,
        problem="",
        is_cancelled=True,
    )


def pause(schedule: Schedule, reason: str) -> Schedule:
    """Return the schedule in the paused state.

    No further runs start, except for triggers and backfills that are requested after this call.
    """
    return replace(
        schedule,
        paused=reason,
        is_triggered=False,
        backfills=(),
        is_cancelled=True,
        dropped=_name_waiting(schedule) or schedule.dropped,
    )


def _name_waiting(schedule: Schedule) -> str:
    """Return the kinds of requests that wait for their runs, such as `trigger`."""
    waiting = {"trigger": schedule.is_triggered, "backfill": bool(schedule.backfills)}
    return " and ".join(kind for kind, is_waiting in waiting.items() if is_waiting)


def revoke(schedule: Schedule, token: str) -> Schedule:
    """Pause a schedule if it was created with the given revoked token.

    The schedule can be resumed afterwards, and then no longer depends on the token.
    """
    if schedule.token != token:
        return schedule
    return replace(pause(schedule, f"the token {token} {REVOKED}"), token="")


def trigger(schedule: Schedule, request_id: str, now: Now) -> Schedule:
    """Request a manual run, which starts as soon as the schedule has no active run."""
    if request_id and request_id == schedule.trigger_id:
        return schedule
    _refuse_if_held(schedule)
    return replace(
        schedule, is_triggered=True, trigger_id=request_id, owed_at=now.earliest, dropped=""
    )


def backfill(schedule: Schedule, interval: Interval, now: Now, *, is_confirmed: bool) -> Schedule:
    """Request a run for a past interval, which starts as soon as the schedule has no active run."""
    _refuse_if_held(schedule)
    if schedule.backfills:
        raise Conflict("another backfill is still waiting to start. Try again after that backfill")
    # Nothing is known yet of a new program, and its first run would cover this interval again.
    precedes_first_run = not schedule.runs and interval.time > schedule.first_since
    if not is_confirmed and (precedes_first_run or core.may_append(schedule)):
        raise Conflict(
            "this schedule's runs may append to a table or rewrite it, so a backfill would double "
            "any rows that another run loads for the same interval. If you are sure, pass --yes "
            "(confirmed=True)"
        )
    return replace(schedule, backfills=(interval,), owed_at=now.earliest, dropped="")


def _refuse_if_held(schedule: Schedule) -> None:
    if schedule.hold is not None:
        raise Conflict(
            f"the schedule is held, because {core.describe_hold(schedule.hold)}. "
            "Decide what to do with `peerdisco schedule resolve`"
        )


def require_hold(schedule: Schedule, run: str) -> Hold:
    """Return the `Hold` that records why a failed run has stopped a schedule.

    Raises Conflict if the schedule is not on hold, or if `run` is set and names a different run.
    """
    if schedule.hold is None:
        raise Conflict("the schedule is not held, so there is nothing to resolve")
    if run not in ("", schedule.hold.run):
        raise Conflict(f"the schedule is now held because of another run, {schedule.hold.run}")
    return schedule.hold


def begin_undo(schedule: Schedule, run: str) -> Schedule:
    """Record in a schedule that a failed run's appended rows are about to be removed.

    Afterwards, the failed run can no longer be accepted as if it had succeeded.
    """
    return replace(schedule, hold=replace(require_hold(schedule, run), is_undoing=True))


def resolve(
    schedule: Schedule, decision: Decision, run: str, now: Now, *, allow_shrink: bool = False
) -> Schedule:
    """Restart a schedule that a failed run has stopped, as the operator's `decision` specifies.

    The run is either accepted or repeated. For `Decision.UNDO`, the caller must already have
    removed the rows that the run appended.
    """
    hold = require_hold(schedule, run)
    released = core.release_hold(schedule)
    if decision is Decision.ACCEPT:
        return _accept(released, hold)
    if hold.is_backfill:
        return replace(
            released,
            backfills=(Interval(hold.since, hold.time, allow_shrink), *schedule.backfills),
            owed_at=now.earliest,
        )
    return replace(released, repeat_at=now.earliest, allow_shrink=allow_shrink)


def _accept(schedule: Schedule, hold: Hold) -> Schedule:
    if hold.is_undoing:
        raise Conflict(
            "an undo has begun, so some of the run's rows may be gone. Finish the undo with --undo"
        )
    if not hold.run and not hold.is_backfill:
        return replace(schedule, first_since=hold.time, error="")
    runs = tuple(
        replace(run, is_accepted=True) if run.name == hold.run else run for run in schedule.runs
    )
    return replace(schedule, runs=runs, error=schedule.error if hold.is_backfill else "")
