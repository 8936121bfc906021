"""Which failures are retried, how often and when; what a job may do without."""

from itertools import pairwise

import pytest

from peerdisco.messages import Input, JobSpec, RunOptions
from peerdisco.node.coordination.scheduling.config import (
    CoordinationConfig,
    JobDefaults,
    SchedulerConfig,
)
from peerdisco.node.coordination.scheduling.core import CoordinatorCore
from peerdisco.node.coordination.scheduling.scheduler import Scheduler
from peerdisco.node.coordination.state.log_events import (
    Assigned,
    AttemptEnded,
    AttemptLost,
    InputsListed,
    JobSubmitted,
    StageOpened,
)
from peerdisco.node.coordination.state.messages import Heartbeat, TaskReport
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.task_inputs import list_inputs
from peerdisco.node.coordination.state.transitions.apply import apply
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import ErrorKind, Failed, Finished, Output, TaskError
from peerdisco_common.codec import encode
from tests.peerdisco.node.coordination.state.copies import copy_state

pytestmark = pytest.mark.ci

ALIVE = ["a", "b", "c"]
BUSY = TaskError(ErrorKind.USER, "ConnectionError: busy", is_transient=True)
BUG = TaskError(ErrorKind.USER, "KeyError: 'x'")
CRASH = TaskError(ErrorKind.WORKER_LOST, "killed")
FULL = TaskError(ErrorKind.NODE, "disk full")
HUNGRY = TaskError(ErrorKind.NODE, "no memory", out_of_memory=True)


def add_inputs(state, count, *, is_first=True, is_last=True):
    inputs = tuple(Input((f"raw://{number}",)) for number in range(count))
    apply(state, InputsListed(encode(inputs), count, (), is_first, is_last, 0.0))


def job(inputs=1, first=Grouping.SPLIT, **options):
    stages = (StageSpec("map", first), StageSpec("reduce", Grouping.GROUP_ALL))
    spec = JobSpec("j", "me", stages, (), 1, "3.11", wire=2, options=RunOptions(**options))
    state = JobState()
    apply(state, JobSubmitted(spec, "pack", 0.0, 2))
    if inputs:
        add_inputs(state, inputs)
        apply(state, StageOpened(0, 0.0))
    return state


def end(state, task, outcome, stage=0):
    number = state.attempts_given + 1
    apply(state, Assigned(stage, task, number, "a", 0.0))
    apply(state, AttemptEnded(number, outcome, 0.0))


@pytest.mark.parametrize(
    ("error", "retries", "attempts"),
    [(BUG, 5, 1), (BUSY, None, 6), (BUSY, 0, 1), (BUSY, 2, 3), (CRASH, None, 6), (FULL, 0, 16)],
)
def test_only_transient_failures_are_retried(error, retries, attempts):
    state = job(retries=retries)
    for _ in range(attempts):
        assert state.fatal_error is None
        end(state, 0, Failed(error))
    assert error.message == state.fatal_error.message


def test_a_server_that_is_down_has_two_minutes_to_come_back():
    state, now, starts = job(), 0.0, []
    scheduler = Scheduler(SchedulerConfig(), lambda _: ())
    while state.fatal_error is None:
        choice = scheduler.choose(state, "a", eligible_nodes=["a"], now=now)
        if choice.task is None:
            now = choice.again_at
        else:
            starts.append(now)
            end(state, 0, Failed(BUSY))
    pauses = [after - before for before, after in pairwise(starts)]
    assert sorted(pauses) == pauses
    assert 5 == len(pauses)
    assert 100 < starts[-1] < 140


@pytest.mark.parametrize(("error", "attempts"), [(BUG, 1), (BUSY, 6), (HUNGRY, 3)])
def test_a_job_may_skip_failed_inputs_and_names_them(error, attempts):
    state = job(inputs=4, max_failed_inputs=0.25)
    for _ in range(attempts):
        end(state, 2, Failed(error))
    (warning,) = state.history.warnings
    assert "the results lack the input of map:2, which failed" in warning.message
    for task in (0, 1, 3):
        end(state, task, Finished((Output(0, f"segment://a/{task}", 1, 1),)))
    apply(state, StageOpened(1, 0.0))
    assert ["segment://a/0", "segment://a/1", "segment://a/3"] == [
        item.urls[0] for item in list_inputs(state, (1, 0))
    ]
    end(state, 0, Finished((Output(0, "blob:b3-x", 1, 1),)), stage=1)
    assert state.complete
    assert state.fatal_error is None


def test_a_job_fails_beyond_max_failed_inputs():
    state = job(inputs=4, max_failed_inputs=0.25)
    end(state, 0, Failed(BUG))
    assert state.fatal_error is None
    end(copy_state(state), 1, Failed(BUG))
    end(state, 1, Failed(BUG))
    assert state.fatal_error.message.startswith("2 of 4 inputs failed, and max_failed_inputs is")
    assert ("map", 1) == (state.fatal_error.stage, state.fatal_error.task)


def test_a_job_survives_exactly_max_failed_inputs():
    state = job(inputs=100, max_failed_inputs=0.29)
    for task in range(29):
        end(state, task, Failed(BUG))
    assert state.fatal_error is None


def test_failures_of_a_task_take_little_room_in_snapshots():
    state = job()
    for number in range(5):
        end(state, 0, Failed(TaskError(ErrorKind.USER, f"{number}" * 500, is_transient=True)))
    assert len(encode(state.task((0, 0)))) < 2000


def test_failed_inputs_are_compared_with_all_inputs_once_these_are_listed():
    state = job(inputs=0, max_failed_inputs=0.5)
    add_inputs(state, 1, is_last=False)
    apply(state, StageOpened(0, 0.0))
    end(state, 0, Failed(BUG))
    assert state.fatal_error is None
    add_inputs(state, 1, is_first=False)
    assert state.fatal_error is None
    end(state, 1, Failed(BUG))
    assert state.fatal_error is not None


def test_a_failed_reduce_ends_the_job_despite_max_failed_inputs():
    state = job(max_failed_inputs=0.9)
    end(state, 0, Finished(()))
    apply(state, StageOpened(1, 0.0))
    end(state, 0, Failed(BUG), stage=1)
    assert BUG.message == state.fatal_error.message


def test_a_task_that_reads_all_inputs_ends_the_job_whatever_the_cluster_allows():
    """The default of a cluster may meet a job without a map: it would have no results at all."""
    state = job(inputs=100, first=Grouping.GROUP_ALL, max_failed_inputs=0.01)
    end(state, 0, Failed(BUG))
    assert BUG.message == state.fatal_error.message


def test_max_cores_limits_the_running_tasks():
    state = job(inputs=3, max_cores=2)
    scheduler = Scheduler(SchedulerConfig(), lambda _: ())
    for number in (1, 2):
        apply(
            state,
            Assigned(
                *scheduler.choose(state, "a", eligible_nodes=ALIVE, now=0.0).task, number, "a", 0.0
            ),
        )
    assert scheduler.choose(state, "b", eligible_nodes=ALIVE, now=0.0).task is None
    apply(state, AttemptEnded(1, Finished(()), 0.0))
    assert (0, 2) == scheduler.choose(state, "b", eligible_nodes=ALIVE, now=0.0).task


def turns(error):
    """What a coordinator says of nodes when a task fails on one and succeeds on another."""
    defaults = JobDefaults(timeout_s=9.0)
    core = CoordinatorCore("j", JobState(), lambda _: (), CoordinationConfig(job=defaults), 0.0)
    spec = JobSpec("j", "me", (StageSpec("map", Grouping.SPLIT),), (), 1, "3.11", wire=2)
    core.start(spec, "pack", 0.0, wire=2)
    core.inputs.append([Input(("raw://x",))], (), 0.0, is_last=True)
    found, reports = [], ()
    for number, (node, outcome) in enumerate([("a", Failed(error)), ("b", Finished(()))], 1):
        core.queue_heartbeat(node, Heartbeat("j", "s", 1, 1, wire=2), 0.0)
        turn = core.turn(ALIVE, 100.0 * number, 0.0)
        (given,) = turn.responses[0].response.assignments
        assert 9.0 == given.timeout_s, "the cluster's default"
        reports = (TaskReport(given.attempt, outcome),)
        core.queue_heartbeat(node, Heartbeat("j", "s", 2, 0, (), reports, wire=2), 0.0)
        found.append(core.turn(ALIVE, 100.0 * number + 1, 0.0).faulty_nodes)
    return found


@pytest.mark.parametrize(("error", "faulty"), [(FULL, ("a",)), (CRASH, ("a",)), (BUSY, ())])
def test_a_node_is_at_fault_when_its_task_succeeds_on_another_one(error, faulty):
    assert [(), faulty] == turns(error)


def test_tasks_that_wait_for_a_server_hold_up_no_others():
    state, scheduler = job(inputs=400), Scheduler(SchedulerConfig(), lambda _: ())
    for task in range(399):
        for _ in range(3):
            end(state, task, Failed(BUSY))
    apply(state, Assigned(0, 399, state.attempts_given + 1, "b", 0.0))
    apply(state, AttemptLost(state.attempts_given, "node lost", 0.0))
    choices = [scheduler.choose(state, "a", eligible_nodes=["a"], now=0.0) for _ in range(5)]
    assert (0, 399) in [choice.task for choice in choices]


def test_a_large_job_recovers_promptly_from_a_server_outage():
    state, now = job(inputs=1000), 0.0
    scheduler = Scheduler(SchedulerConfig(), lambda _: ())
    while not state.stages[0].complete:
        choice = scheduler.choose(state, "a", eligible_nodes=["a"], now=now)
        if choice.task is None:
            now = choice.again_at
        else:
            end(state, choice.task[1], Failed(BUSY) if now < 30 else Finished(()))
    assert now < 60
