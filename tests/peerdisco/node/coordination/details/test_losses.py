"""A job shows what the loss of a node has cost."""

import pytest

from peerdisco.node.coordination.details.diagnosis import describe_longest_wait
from peerdisco.node.coordination.details.live import LiveDetails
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
from peerdisco.node.coordination.state.status_messages import AttemptState, Loss
from peerdisco.node.coordination.state.view import job_status, job_summary
from peerdisco.spec.messages.task_messages import Finished, InputsLost, Output
from peerdisco.spec.reports.counters import ROWS_TAKEN
from peerdisco.spec.reports.timing import MICROSECONDS, Timing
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
    assert status_of(job).losses == (Loss("bob", 5.0, interrupted=1, tasks=2, discarded_s=5.0),)
    job.fail(job.begin(1, "ada", 6.0), 6.5)
    run(job, 1, "ada", 7.0)
    assert progress() == (2, 0, 20, 10, 14, 2)
    job.tell(JobEnded(JobPhase.KILLED, (), None, 9.0))
    loss = Loss("bob", 5.0, interrupted=1, tasks=2, reruns=1, discarded_s=5.0)
    assert status_of(job).losses == job_summary(status_of(job)).losses == (loss,)


def test_outputs_that_are_missed_before_their_node_count_for_that_node():
    job = Job(2)
    run(job, 0, "bob", 1.0)
    run(job, 1, "bob", 1.0)
    job.tell(OutputsLost(0, (0,), 4.0))
    assert status_of(job).losses == (Loss("bob", tasks=1, discarded_s=1.0),)
    job.tell(NodeLost("bob", 5.0))
    assert status_of(job).losses == (Loss("bob", 5.0, tasks=2, discarded_s=2.0),)


async def test_attempts_that_waited_for_a_slot_on_the_lost_node_cost_nothing():
    job = Job(5)
    for task in range(5):
        job.begin(task, "bob", 1.0)
    job.tell(NodeLost("bob", 4.0, room=2))
    assert status_of(job).losses == (Loss("bob", 4.0, interrupted=2, discarded_s=6.0),)
    assert status_of(job).stages[0].waiting == 5
    assert (await job.survey(5.0)).stages[0].busy_s == 6.0


def test_a_node_that_is_lost_again_has_one_entry_with_the_totals():
    job = Job(1)
    for at in (1.0, 10.0):
        job.begin(0, "bob", at)
        job.tell(NodeLost("bob", at + 2))
    loss = Loss("bob", 12.0, interrupted=2, discarded_s=4.0, repeats=1)
    assert status_of(job).losses == (loss,)


def test_further_lost_nodes_share_one_entry():
    job = Job(1)
    for number in range(LOSSES_SHOWN_MAX + 3):
        run(job, 0, f"n{number}", number)
        job.tell(NodeLost(f"n{number}", 50.0))
    *named, further = status_of(job).losses
    assert len(named) == LOSSES_SHOWN_MAX
    assert further == Loss("", 50.0, tasks=3, reruns=2, discarded_s=3.0)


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


async def test_the_lost_bars_of_the_timeline_add_up_to_the_cost_of_the_loss():
    job = Job(2)
    run(job, 0, "ada", 1.0)
    run(job, 1, "bob", 1.0)
    job.tell(StageOpened(1, 2.0))
    reader = job.begin(0, "ada", 3.0, stage=1)
    details = LiveDetails()
    await details.collect_statistics(job.state, 4.0)
    job.tell(AttemptEnded(reader, InputsLost((1,)), 7.0, since=3.5, until=6.5))
    job.tell(NodeLost("bob", 8.0))
    run(job, 1, "ada", 9.0)
    spans = (await details.collect_statistics(job.state, 60.0)).spans
    lost = [span for span in spans if span.state is AttemptState.LOST]
    assert len(spans) == 4
    assert [(span.node, span.stage) for span in lost] == [("ada", 1), ("bob", 0)]
    (loss,) = status_of(job).losses
    assert loss.discarded_s == sum(span.until - span.since for span in lost) == 4.0
    attempts = (await job.tasks()).tasks[1].attempts
    assert [attempt.state for attempt in attempts] == [AttemptState.LOST, AttemptState.DONE]


async def test_the_diagnosis_quotes_the_same_time_as_the_totals_of_the_stage():
    def wait(task, node, at):
        timing = Timing(functions=10 * MICROSECONDS, cpu=1000)
        outcome = Finished((Output(0, "segment://n/x", 7, 1),), 5, 1, timing=timing)
        job.tell(AttemptEnded(job.begin(task, node, at), outcome, at + 10))

    job = Job(2)
    wait(0, "ada", 1.0)
    wait(1, "bob", 1.0)
    job.tell(NodeLost("bob", 12.0))
    wait(1, "ada", 12.0)
    assert status_of(job).stages[0].timing.functions == 20 * MICROSECONDS
    assert "of CPU in 20 s." in describe_longest_wait(await job.survey(22.0))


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
