"""Values formatted for people."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peerdisco_common.display import moment
from peerdisco_common.rest.jobs import ErrorView, JobState, JobSummary, StageView
from peerdisco_common.units import UNKNOWN, size, span
from peerdisco_webui.present import (
    BAR_WIDTH,
    bar,
    clock,
    duration,
    percent,
    place,
    tally,
    time_left,
)

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(
    ("count", "text"),
    [
        (-1, UNKNOWN),
        (0, "0 B"),
        (999, "999 B"),
        (1500, "1.5 kB"),
        (2**40, "1.1 TB"),
        (10**18, "1000 PB"),
    ],
)
def test_byte_counts_are_formatted(count, text):
    assert size(count) == text


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (-3, "0.0 s"),
        (0.42, "0.4 s"),
        (9.96, "10 s"),
        (59.4, "59 s"),
        (200, "3 min 20 s"),
        (18_120, "5 h 2 min"),
        (273_600, "3 d 4 h"),
    ],
)
def test_durations_are_formatted(seconds, text):
    assert span(seconds) == text


def test_timestamps_are_formatted():
    assert moment(0) == clock(0, 5.0) == UNKNOWN
    assert moment(1_800_000_000.0) == "2027-01-15 08:00:00"
    assert clock(1_800_000_000.25, 1_800_050_000.0) == "08:00:00.2"
    assert clock(1_800_000_000.25, 1_800_060_000.0) == "2027-01-15 08:00:00.2"


def test_a_job_lasts_until_it_ends():
    job = JobSummary(name="j", owner="o", state=JobState.READY, submitted_at=10, finished_at=15)
    assert duration(job, 100) == "5.0 s"
    assert duration(JobSummary(name="j", owner="o", state=JobState.ACTIVE), 100) == UNKNOWN


COUNTS = st.integers(0, 10**6)


@given(COUNTS, COUNTS, COUNTS, COUNTS)
def test_the_segments_of_a_bar_never_overlap_nor_overflow(waiting, pending, running, done):
    stage = StageView(name="map", waiting=waiting, pending=pending, running=running, done=done)
    position = 0
    for piece in bar(stage):
        assert piece.x == position
        position += piece.width
    assert position <= BAR_WIDTH
    if done == stage.total > 0:
        assert position == BAR_WIDTH


def test_one_running_task_among_thousands_is_visible():
    stage = StageView(name="map", done=5000, running=1, waiting=4999)
    assert [piece.kind for piece in bar(stage)] == ["done", "running", "waiting"]


def test_a_bar_is_full_only_if_all_is_done():
    assert BAR_WIDTH > sum(one.width for one in bar(StageView(name="m", done=10**6, pending=1)))


def test_a_failed_task_is_red_and_not_pending():
    stage = StageView(name="map", done=2, reused=1, pending=2, failed_tasks=1, failed=3)
    assert [("reused", 250), ("done", 250), ("failed", 250)] == [
        (piece.kind, piece.width) for piece in bar(stage)
    ]
    assert "2 of 4 tasks done (1 reused), 1 failed" == tally(stage)


def test_task_counts_of_a_stage_are_formatted():
    stage = StageView(name="map", done=7, running=4, pending=5, failed=1)
    assert tally(stage) == "7 of 16 tasks done, 4 running, 1 failed attempt"
    assert tally(StageView(name="map", done=7, skipped=2)) == "5 of 7 tasks done, 2 failed"
    assert tally(StageView(name="reduce")) == "no tasks"


@pytest.mark.parametrize(
    ("now", "later", "words"),
    [
        (100, (), "about 3 min left"),
        (100, (StageView(name="reduce"),), "about 3 min left in map"),
        (248, (), "about 35 s left"),
        (260, (), ""),
    ],
)
def test_the_time_left_is_rounded_and_hidden_when_the_estimate_expires(now, later, words):
    stage = StageView(name="map", done=5, running=5, ends_at=280, estimate_expires_at=250)
    job = JobSummary(name="j", owner="o", state=JobState.ACTIVE, stages=(stage, *later))
    assert words == time_left(job, now)


def test_the_location_of_an_error_is_shown_as_far_as_known():
    full = ErrorView(kind="user", message="m", stage="map", task=17, node="grace", record=3)
    assert place(full) == "map task 17 on grace at record 4"
    assert place(ErrorView(kind="input", message="m", input="blob:x")) == "in an input"
    assert place(ErrorView(kind="node", message="m")) == ""


def test_percentages_of_zero_are_zero():
    assert (percent(1, 0), percent(1, 3), percent(9, 3)) == (0, 33, 100)
