"""A job shows what the loss of a node has cost."""

import pytest

from peerdisco.node.coordination.state.history import EVENTS_MAX, FAILURES_MAX, LOSSES_SHOWN_MAX
from peerdisco.node.coordination.state.log_events import (
    AttemptEnded,
    AttemptLost,
    CoordinatorElected,
    JobEnded,
    JobPhase,
    NodeLost,
    OutputsLost,
    StageOpened,
)
from peerdisco.node.coordination.state.status_messages import Loss
from peerdisco.node.coordination.state.view import job_status
from peerdisco.spec.messages.task_messages import Finished, Output
from peerdisco.spec.reports.counters import ROWS_TAKEN
from tests.peerdisco.node.coordination.details.logged_job import Job
from tests.peerdisco.node.coordination.state.copies import copy_state

pytestmark = pytest.mark.ci


def status_of(job):
    """Return the job's status, which must be the same after a snapshot."""
    statuses = [
        job_status("j", state, coordinator="", term=1, voters=())
        for state in (job.state, copy_state(job.state))
    ]
    assert statuses[0] == statuses[1]
    return statuses[0]


def run(job, task, node, at, **fields):
    counters = ((ROWS_TAKEN, 10), ("lines", 1))
    outputs = (Output(0, "segment://n/x", 7, 1),)
    outcome = Finished(outputs, 5, 1, 0.5, bytes_in=100, counters=counters, **fields)
    job.tell(AttemptEnded(job.begin(task, node, at), outcome, at + 1))


@pytest.mark.quick
def test_progress_takes_lost_work_back_and_the_loss_is_counted():
    def progress():
        stage = status_of(job).stages[0]
        lines = dict(stage.counters)["lines"]
        return stage.done, stage.reused, stage.rows_done, stage.records_in, stage.bytes_out, lines

    job = Job(4)
    run(job, 0, "ada", 1.0)
    run(job, 1, "bob", 1.0)
    run(job, 2, "bob", 1.0, made_by="earlier")
    job.begin(3, "bob", 2.0)
    assert progress() == (3, 1, 30, 15, 21, 3)
    job.tell(NodeLost("bob", 5.0))
    assert progress() == (1, 0, 10, 5, 7, 1)
    assert status_of(job).losses == (Loss("bob", 5.0, interrupted=1, tasks=2, reruns=0),)
    job.fail(job.begin(1, "ada", 6.0), 6.5)
    run(job, 1, "ada", 7.0)
    assert progress() == (2, 0, 20, 10, 14, 2)
    job.tell(JobEnded(JobPhase.KILLED, (), None, 9.0))
    assert status_of(job).losses == (Loss("bob", 5.0, interrupted=1, tasks=2, reruns=1),)


def test_outputs_that_are_missed_before_their_node_count_for_that_node():
    job = Job(2)
    run(job, 0, "bob", 1.0)
    run(job, 1, "bob", 1.0)
    job.tell(OutputsLost(0, (0,), 4.0))
    assert status_of(job).losses == (Loss("bob", tasks=1),)
    job.tell(NodeLost("bob", 5.0))
    assert status_of(job).losses == (Loss("bob", 5.0, tasks=2),)


def test_further_lost_nodes_share_one_entry():
    job = Job(1)
    for number in range(LOSSES_SHOWN_MAX + 3):
        run(job, 0, f"n{number}", number)
        job.tell(NodeLost(f"n{number}", 50.0))
    *named, further = status_of(job).losses
    assert len(named) == LOSSES_SHOWN_MAX
    assert further == Loss("", 50.0, tasks=3, reruns=2)


async def test_the_timeline_marks_reruns_and_does_not_count_the_pause_before_them():
    job = Job(2)
    run(job, 0, "ada", 1.0)
    run(job, 1, "bob", 1.0)
    job.tell(StageOpened(1, 2.0))
    job.tell(NodeLost("bob", 50.0))
    attempt = job.begin(1, "ada", 60.0)
    for _ in ("running", "finished"):
        statistics = await job.survey(62.0)
        assert [(span.node, span.task) for span in statistics.spans if span.reruns] == [("ada", 1)]
        assert statistics.stages[0].elapsed_s == 3.0
        job.finish(attempt, 62.0)


def test_routine_events_push_out_no_failure_and_failures_push_out_no_incident():
    job = Job(EVENTS_MAX)
    job.tell(NodeLost("bob", 1.0))
    job.tell(CoordinatorElected("ada", 2, 1.0))
    for task in range(EVENTS_MAX):
        job.tell(AttemptLost(job.begin(task, "ada", 2.0), "silence", 2.0))
    job.fail(job.begin(0, "ada", 3.0), 3.0)
    for task in range(EVENTS_MAX):
        run(job, task, "ada", 4.0)
    events = status_of(job).events
    messages = [event.message for event in events]
    assert messages[:2] == ["WARNING: node lost", "Took over from n0"]
    assert sum("silence" in message for message in messages) == FAILURES_MAX - 1
    assert "WARNING: [map:0] boom" in messages
    job.tell(NodeLost("eve", 5.0))
    numbers = [event.number for event in status_of(job).events]
    assert numbers == sorted(set(numbers))
