"""The stored form loses nothing, and shows older releases the right position."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from peerdisco.node.schedules.core import Now, succeeded_until
from peerdisco.node.schedules.state import Definition, Hold, Interval, Run, Schedule
from peerdisco.node.schedules.stored_form import from_stored_form, to_stored_form
from peerdisco_common.codec import decode, encode
from peerdisco_common.rest.schedules import Cause, RunState

pytestmark = pytest.mark.ci

DEFINITION = Definition("", "", "", "", "", "UTC", "")
RUNS = st.builds(
    Run,
    name=st.just("load@1"),
    cause=st.just(Cause.CRON),
    since=st.floats(1, 5),
    time=st.floats(6, 9),
    state=st.sampled_from(RunState),
    is_backfill=st.booleans(),
    is_accepted=st.booleans(),
)


@settings(max_examples=200)
@given(
    runs=st.lists(RUNS, min_size=1, max_size=5).map(tuple),
    active=st.sampled_from([None, DEFINITION]),
    hold=st.sampled_from([None, Hold("load@1", 1, 6, False, ())]),
    backfills=st.sampled_from([(), (Interval(1, 2),)]),
    paused=st.sampled_from(["", "by a user"]),
)
def test_the_older_fields_alone_are_safe(**fields):
    schedule = Schedule(DEFINITION, 0, **fields)
    stored = decode(encode(to_stored_form(schedule)), Schedule)
    assert from_stored_form(stored) == schedule
    assert stored.active == schedule.active or not stored.backfills
    old_runs = tuple(replace(run, is_backfill=False, is_accepted=False) for run in stored.runs)
    old = Schedule(DEFINITION, 0, runs=old_runs)
    assert succeeded_until(old, Now(9, 9)) == succeeded_until(schedule, Now(9, 9))
    assert stored.paused or (schedule.hold is None and stored.active == schedule.active)
