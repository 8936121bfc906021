"""A job's inputs, piece by piece."""

import pytest

from peerdisco.messages import Input, JobSpec
from peerdisco.node.coordination.replica import JobReplica, command
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.scheduling.core import CoordinatorCore
from peerdisco.node.coordination.state.input_list import InputList
from peerdisco.node.coordination.state.messages import Heartbeat, TaskReport
from peerdisco.node.coordination.state.view import job_status
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import Finished, SideResults
from peerdisco_common.codec import encode

pytestmark = pytest.mark.quick

STAGES = (StageSpec("map", Grouping.SPLIT),)
INPUTS = [Input((f"raw://{number}",)) for number in range(7)]


def lead(replica):
    core = CoordinatorCore(
        "j", replica.state.draft(), lambda item: (), CoordinationConfig(), now=0.0
    )
    if not core.is_submitted:
        core.start(JobSpec("j", "me", STAGES, (), 0, "3.11"), "b3-pack", 100.0, wire=2)
    return core


def commit(core, replica, *heartbeats):
    for heartbeat in heartbeats:
        assert core.queue_heartbeat("n0", heartbeat, 0.0)
    turn = core.turn(["n0"], 0.0, 100.0)
    replica.apply(1, command(turn.events))
    return [given for answer in turn.responses for given in answer.response.assignments]


def test_inputs_are_found_by_their_numbers_whatever_piece_they_are_in():
    pieces = [(encode(tuple(some)), len(some)) for some in (INPUTS[:3], INPUTS[3:3], INPUTS[3:])]
    listed = InputList(pieces)
    assert list(listed) == INPUTS
    assert [listed[number] for number in reversed(range(7))] == INPUTS[::-1]
    assert listed[2:5] == INPUTS[2:5]
    with pytest.raises(IndexError):
        listed[7]


def test_tasks_run_while_the_list_of_inputs_is_still_growing():
    replica = JobReplica()
    core = lead(replica)
    core.inputs.append(INPUTS[:2], (), 100.0, is_last=False)
    given = commit(core, replica, Heartbeat("j", "s", 1, slots=4, wire=2))
    assert [one.inputs for one in given] == [(INPUTS[0],), (INPUTS[1],)]
    core.inputs.append(INPUTS[2:], (), 100.0, is_last=True)
    running = tuple(one.attempt for one in given)
    given = commit(core, replica, Heartbeat("j", "s", 2, slots=8, running=running, wire=2))
    assert [one.inputs for one in given] == [(one,) for one in INPUTS[2:]]
    assert replica.state.history.events[-6].message == "Stage map scheduled with 7 tasks"


def test_a_stage_is_not_complete_before_all_inputs_are_listed():
    replica = JobReplica()
    core = lead(replica)
    core.inputs.append([], (), 100.0, is_last=False)
    commit(core, replica)
    assert not replica.state.ended
    core.inputs.append([], (), 100.0, is_last=True)
    commit(core, replica)
    assert replica.state.ended


def test_a_new_coordinator_restarts_an_incomplete_input_list_and_discards_its_tasks():
    """The tag that they come from may have changed meanwhile."""
    replica = JobReplica()
    first = lead(replica)
    first.inputs.append(INPUTS[:2], (), 100.0, is_last=False)
    (old,) = commit(first, replica, Heartbeat("j", "s", 1, slots=1, wire=2))

    restored = JobReplica()
    restored.restore(b"".join(replica.snapshot()))
    second = lead(restored)
    assert second.inputs.spec_to_list is not None
    second.inputs.append(INPUTS[4:], (), 100.0, is_last=True)
    given = commit(
        second, restored, Heartbeat("j", "s", 2, slots=4, running=(old.attempt,), wire=2)
    )
    assert [one.inputs for one in given] == [(one,) for one in INPUTS[4:]]
    assert min(one.attempt for one in given) > old.attempt
    assert list(restored.state.attempts) == [one.attempt for one in given]
    assert second.inputs.spec_to_list is None


def test_status_works_after_the_input_list_is_restarted():
    """Regression: what forgotten tasks had `put` broke the status, and the list of all jobs."""
    replica = JobReplica()
    first = lead(replica)
    first.inputs.append(INPUTS[:2], (), 100.0, is_last=False)
    (old,) = commit(first, replica, Heartbeat("j", "s", 1, slots=1, wire=2))
    done = Finished((), side_results=SideResults("blob:b3-x", 1, ("key",)))
    commit(
        first,
        replica,
        Heartbeat("j", "s", 2, 0, reports=(TaskReport(old.attempt, done),), wire=2),
    )
    first.inputs.append(INPUTS[2:4], (), 100.0, is_last=False)
    commit(first, replica)
    assert job_status("j", replica.state, coordinator="", term=1, voters=()).side_results

    commit(lead(replica), replica)
    assert not job_status("j", replica.state, coordinator="", term=1, voters=()).side_results
