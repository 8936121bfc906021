"""A job as people see it."""

import pytest

from peerdisco.messages import Input, JobSpec
from peerdisco.node.coordination.state.log_events import (
    Assigned,
    AttemptEnded,
    InputsResolved,
    JobEnded,
    JobPhase,
    JobSubmitted,
    StageOpened,
)
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.status_messages import RunningAttempt, StageStatus
from peerdisco.node.coordination.state.transitions.apply import apply
from peerdisco.node.coordination.state.view import job_status, job_summary
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import ErrorKind, Failed, Finished, Output, TaskError

pytestmark = pytest.mark.ci

STAGES = (StageSpec("map", Grouping.SPLIT), StageSpec("reduce", Grouping.GROUP_ALL))


def view(state):
    return job_status("j", state, coordinator="n0", term=2, voters=("n0",))


def running_job():
    state = JobState()
    apply(state, JobSubmitted(JobSpec("j", "me", STAGES, (), 1, "3.11"), "pack", 10.0))
    inputs = tuple(Input((f"raw://{n}",)) for n in range(3))
    apply(state, InputsResolved(inputs, ("",) * 3, 10.0))
    apply(state, StageOpened(0, 10.0))
    for task, attempt in ((0, 1), (1, 2)):
        apply(state, Assigned(0, task, attempt, "n1", 11.0))
    outputs = (Output(0, "segment://n1/x", 1, 1),)
    apply(state, AttemptEnded(1, Finished(outputs, 5, 1, 0.5), 12.0))
    return state


def test_stage_status_has_the_five_task_counts_of_disco():
    state = running_job()
    map_stage, reduce_stage = view(state).stages
    assert map_stage == StageStatus("map", 0, 1, 1, 1, 0, 5, 1, 0.5, opened=True, bytes_out=1)
    assert reduce_stage == StageStatus("reduce")
    apply(state, AttemptEnded(2, Failed(TaskError(ErrorKind.USER, "boom")), 12.0))
    assert view(state).stages[0] == StageStatus(
        "map", 0, 2, 0, 1, 1, 5, 1, 0.5, opened=True, bytes_out=1
    )


def test_status_lists_running_attempts_with_node_and_start_time():
    status = view(running_job())
    assert status.running == (RunningAttempt("map", 1, 2, "n1", 11.0),)
    assert (status.records, status.inputs, status.submitted) == (5, 3, 10.0)
    assert status.events[-1].message == "DONE: [map:0] Task finished in 1.000 s"


def test_a_summary_counts_tasks():
    summary = job_summary(view(running_job()))
    assert (summary.tasks_done, summary.tasks, summary.coordinator) == (1, 3, "n0")


def test_nothing_runs_in_a_job_that_has_ended():
    state = running_job()
    apply(state, JobEnded(JobPhase.KILLED, (), None, 20.0))
    status = view(state)
    assert status.running == ()
    assert (status.status, status.ended) == (JobPhase.KILLED, 20.0)
    assert status.stages[0].running == 0
    assert job_summary(status).tasks == 3, "what ran is still a task"


def test_a_job_that_has_not_arrived_has_a_status_too():
    assert view(JobState()).stages == ()
