"""A schedule that 0.10.0 has stored with hidden fields is read whole."""

import pytest
from msgspec.structs import replace

from peerdisco.node.schedules.state import Definition, Hidden, Hold, Interval, Run, Schedule
from peerdisco.node.schedules.stored_form import from_stored_form
from peerdisco_common.codec import decode, encode
from peerdisco_common.rest.schedules import Cause, RunState

pytestmark = pytest.mark.ci

PAUSE = "a newer release had held it or was running a backfill: check its tables before you resume"
DEFINITION = Definition("", "", "", "", "", "UTC", "")


DONE = Run("load@1", Cause.CRON, since=1, time=2, state=RunState.DONE)
FAILED = replace(DONE, name="load@2", state=RunState.FAILED, is_accepted=True)
BACKFILL = replace(DONE, name="load@3", is_backfill=True)


def read(stored):
    return from_stored_form(decode(encode(stored), Schedule))


def test_a_held_schedule_is_not_paused():
    held = Schedule(DEFINITION, 0, runs=(DONE,), hold=Hold("load@1", 1, 2, False, ()))
    assert read(replace(held, paused=PAUSE, hidden=Hidden(has_added_pause=True))) == held


def test_an_active_backfill_and_an_accepted_run_return_to_their_places():
    waiting = (Interval(1, 2),)
    hidden = Hidden(
        backfills=((0, BACKFILL),),
        accepted=((1, RunState.FAILED),),
        active=DEFINITION,
        has_added_pause=True,
        waiting=waiting,
    )
    shown = replace(FAILED, state=RunState.DONE), DONE
    stored = Schedule(DEFINITION, 0, runs=shown, paused=PAUSE, hidden=hidden)
    runs = BACKFILL, FAILED, DONE
    assert read(stored) == Schedule(DEFINITION, 0, runs=runs, active=DEFINITION, backfills=waiting)
