"""Stores a schedule so that a node of 0.6.0 cannot load one of its intervals twice.

Pure: it does no I/O and reads no clock.

Such a node drops the fields that it does not know, and takes the newest entry of `runs` for the
schedule's position. The stored form therefore expresses three things in the older fields:

- A hold or an active backfill is also a pause.
- Backfills are kept outside `runs`.
- A failed run that a person has accepted appears as done.
"""

from __future__ import annotations

from msgspec.structs import replace

from peerdisco.node.schedules.state import Hidden, Schedule
from peerdisco_common.rest.schedules import RunState

PAUSE = "a newer release had held it or was running a backfill: check its tables before you resume"


def to_stored_form(schedule: Schedule) -> Schedule:
    """Return the form of a schedule that is safe for older releases."""
    numbered = list(enumerate(schedule.runs))
    is_backfilling = schedule.active is not None and schedule.runs[0].is_backfill
    hidden = Hidden(
        backfills=tuple((index, run) for index, run in numbered if run.is_backfill),
        accepted=tuple((index, run.state) for index, run in numbered if run.is_accepted),
        active=schedule.active if is_backfilling else None,
        has_added_pause=bool(schedule.hold or is_backfilling) and not schedule.paused,
        waiting=schedule.backfills if is_backfilling else (),
    )
    if hidden == Hidden():
        return schedule
    return replace(
        schedule,
        paused=PAUSE if hidden.has_added_pause else schedule.paused,
        runs=tuple(
            replace(run, state=RunState.DONE) if run.is_accepted else run
            for run in schedule.regular_runs
        ),
        active=None if is_backfilling else schedule.active,
        backfills=() if is_backfilling else schedule.backfills,
        hidden=hidden,
    )


def from_stored_form(stored: Schedule) -> Schedule:
    """Reverse `to_stored_form`, unless an older node has changed the schedule since then."""
    hidden = stored.hidden
    if hidden is None:
        return stored
    runs = list(stored.runs)
    for index, backfill in hidden.backfills:
        runs.insert(index, backfill)
    for index, state in hidden.accepted:
        runs[index] = replace(runs[index], state=state)
    return replace(
        stored,
        paused="" if hidden.has_added_pause else stored.paused,
        runs=tuple(runs),
        active=hidden.active or stored.active,
        backfills=hidden.waiting or stored.backfills,
        hidden=None,
    )
