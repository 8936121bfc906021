"""What a task's process tells its node about the jobs that it waits for."""

import pytest

from peerdisco.worker.process.waits import Waits

pytestmark = pytest.mark.ci


def test_only_waits_for_own_jobs_during_a_task_are_reported():
    waits, told = Waits(), []
    waits.begin_task(told.append)
    waits.submitted("own")
    with waits.waiting_for("foreign", 1.0), waits.waiting_for("own", 0.0):
        assert not told
    with waits.waiting_for("own", 1.0):
        waits.end_task()
    assert [("own",)] == told
    with waits.waiting_for("own", 1.0):  # as the thread of an Executor does between two tasks
        waits.begin_task(told.append)
    assert [("own",), ("own",), ()] == told
