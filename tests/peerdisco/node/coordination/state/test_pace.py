"""The time that a stage has left, against the time that it then takes."""

import pytest

from peerdisco.node.coordination.state.pace import estimate_end
from tests.peerdisco.node.coordination.details.logged_job import Job

pytestmark = pytest.mark.ci


def waves(job, tasks, slots, took_s, start=0.0):
    """Run tasks, so many at once; yields when a wave has ended and the next has begun."""
    running = []
    for wave, first in enumerate(range(tasks.start, tasks.stop, slots)):
        at = start + wave * took_s
        for attempt in running:
            job.finish(attempt, at)
        running = [job.begin(n, "n1", at) for n in range(first, min(first + slots, tasks.stop))]
        yield at
    for attempt in running:
        job.finish(attempt, at + took_s)


@pytest.mark.parametrize("took_s", [0.5, 60.0])
def test_an_even_stage_ends_when_it_was_expected_to(took_s):
    job = Job(100)
    found = [estimate_end(job.state, 0) for _ in waves(job, range(100), 4, took_s)]
    assert found[0] is None
    assert [pytest.approx(25 * took_s)] * 19 == [one and one.ends_at for one in found[6:]]
    assert estimate_end(job.state, 0) is None


def test_the_time_for_which_a_job_had_no_slots_does_not_count():
    job = Job(100)
    list(waves(job, range(20), 4, 10.0))
    assert estimate_end(job.state, 0) is None
    later = waves(job, range(20, 100), 8, 10.0, start=3600.0)
    next(later)
    next(later)
    found = estimate_end(job.state, 0)
    assert found is not None
    assert (3700.0, 3640.0) == (found.ends_at, found.expires_at)


def test_no_estimate_while_more_tasks_are_running_than_have_finished():
    job = Job(100)
    for attempt in [job.begin(task, "n1", 0.0) for task in range(50)][:5]:
        job.finish(attempt, 10.0)
    assert estimate_end(job.state, 0) is None
