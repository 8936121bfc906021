"""Opens stages, adds tasks to them, and completes or repeats them. This module is pure."""

from __future__ import annotations

from peerdisco.messages import (
    ErrorKind,
    TaskError,
)
from peerdisco.node.coordination.state.contributions import scan_groups
from peerdisco.node.coordination.state.grouping import (
    TaskOutput,
    group,
    group_bundles,
    group_inputs,
    grow,
)
from peerdisco.node.coordination.state.log_events import (
    OutputsSummed,
    StageOpened,
    StageRepeated,
)
from peerdisco.node.coordination.state.repetition import must_start_over, stage_to_repeat
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import (
    Idle,
    StageState,
    input_task,
)
from peerdisco.node.coordination.state.transitions.losses import reopen_lost
from peerdisco.node.coordination.state.transitions.revising import revise_stage
from peerdisco.spec.findings import BYTES_MAX, TOO_LARGE, joined, size_of
from peerdisco.spec.sampling import sampled
from peerdisco.spec.stage_inputs import read_later
from peerdisco.spec.wire_versions import Feature, supports

REPEATED = "Stage %s runs once more, with what its tasks have found out about their inputs"
STARTS_OVER = "WARNING: the inputs of stage %s have changed, so it starts over"


def on_opened(state: JobState, event: StageOpened) -> None:
    if event.stage != state.next_stage:
        return
    if event.stage == 0 and state.grows:
        state.stages.append(StageState([], event.at))
        state.idle.append(Idle(()))
        grow_first_stage(state, event.at)
        return
    if state.is_concurrent(event.stage):
        before = state.stages[-1]
        state.stages.append(StageState([], event.at, is_growing=not before.complete))
        state.idle.append(Idle(()))
        for number, task in enumerate(before.tasks):
            if task.done:
                pass_on(state, event.stage - 1, number)
        _announce(state, event.stage, event.at)
        return
    step = state.steps[event.stage]
    if state.stages and state.stages[-1].is_bundled:
        groups = group_bundles(step, state.stages[-1], auto=state.has_auto_partitions)
    elif state.stages:
        predecessors = len(state.stages[-1].tasks)
        groups = group(step.grouping, _parts_to_group(state), predecessors=predecessors)
    else:
        inputs = state.inputs or ()
        groups = group_inputs(step.grouping, _parts_to_group(state), inputs, state.file_groups)
    tasks = [found.task() for found in (*groups, *scan_groups(state, event.stage))]
    if event.stage == state.commit.stage:
        tasks = state.commit.tasks()
    state.stages.append(StageState(tasks, event.at, opened_version=state.version))
    state.idle.append(Idle(range(len(tasks))))
    _announce(state, event.stage, event.at)
    # If temporary results were being recomputed and the last stage now has no tasks, no task will
    # finish and update the results.
    if state.temporary.ready_at and state.complete:
        state.results = state.final_results()


def _parts_to_group(state: JobState) -> list[TaskOutput]:
    """Return the last open stage's outputs, or the job's inputs if no stage is open yet."""
    if not state.stages:
        inputs = state.inputs or ()
        if state.sampling.is_active:
            return [TaskOutput(number, 0) for number in sampled(range(len(inputs)))]
        nodes = state.input_nodes or [""] * len(inputs)  # listed only for groupings by node
        placed = enumerate(zip(inputs, nodes, strict=True))
        later = read_later(state.steps)
        return [
            TaskOutput(number, item.label, node)
            for number, (item, node) in placed
            if item.urls and item.name not in later
        ]
    return [
        TaskOutput(producer, label, task.holder)
        for producer in state.stages[-1].numbers
        for task in (state.stages[-1].tasks[producer],)
        for label in task.labels
    ]


def grow_first_stage(state: JobState, at: float) -> None:
    """Add a task to the first stage for each new input."""
    assert state.inputs is not None
    stage = state.stages[0]
    new = range(len(stage.tasks), len(state.inputs))
    state.blocks.grows(0, new.start)
    stage.tasks += map(input_task, new)
    state.idle[0].untried.update(dict.fromkeys(new))
    stage.is_growing = state.lacks_inputs
    if not stage.is_growing:
        if state.items is None:
            _announce(state, 0, at)
        if stage.complete:
            settle(state, 0, at)


def pass_on(state: JobState, stage: int, number: int) -> None:
    """If the next stage is concurrent, distribute a finished task's outputs to its tasks.

    Tasks are created for input groups that do not exist yet.
    """
    following, task = stage + 1, state.task((stage, number))
    if following == len(state.stages) or not state.is_concurrent(following) or task.passed_on:
        return
    state.change_task(stage, number, passed_on=True)
    grouping, tasks = state.grouping(following), state.stages[following].tasks
    parts = [TaskOutput(number, label, task.holder) for label in task.labels]
    first = len(tasks)
    state.blocks.grows(following, first)
    for changed in grow(grouping, parts, tasks, state.tasks_by_group(following)):
        if changed < first:
            state.blocks.changed(following, changed)
        else:
            state.idle[following].untried[changed] = None


def on_summed(state: JobState, event: OutputsSummed) -> None:
    if not 0 <= event.stage < len(state.stages):
        return
    stage = state.stages[event.stage]
    # If a task has produced new outputs since the nodes were asked, the sums are stale.
    if stage.lacks_sums and stage.changes == event.changes:
        stage.sums, stage.lacks_sums = event.sums, False
        if stage.complete:
            settle(state, event.stage, event.at)


def settle(state: JobState, stage: int, at: float) -> None:
    """Finalize the next stage's task list after `stage` has become complete.

    That may complete the next stage too, in which case the stages after it are settled in turn.
    """
    is_revised = False
    for number in range(stage, len(state.stages)):
        state.history.add_event(at, "", "Stage %s finished", state.stage_name(number))
        if number + 1 == len(state.stages):
            may_change = state.temporary.ready_at and supports(state.wire, Feature.CHECKSUMS)
            if may_change and state.complete:
                state.results = state.final_results()  # The temporary results were recomputed.
            break
        following = state.stages[number + 1]
        if must_start_over(following):
            break
        was_complete = following.complete
        if following.is_outdated:
            revise_stage(state, number + 1, at)
            is_revised = True
        following.is_growing = following.is_outdated = following.runs_again = False
        if was_complete or not following.complete:
            break
    if is_revised:  # The tasks that run again may need outputs that have been lost.
        reopen_lost(state, at)


def on_repeated(state: JobState, event: StageRepeated) -> None:
    """Discard a stage and all later stages, and open the stage again. See `repetition.py`."""
    number, at = event.stage, event.at
    if stage_to_repeat(state) != number:
        return
    stage = state.stages[number]
    found = () if stage.is_outdated else joined(task.findings for task in stage.tasks)
    if size_of(joined([found, state.findings_for(number - 1)])) > BYTES_MAX:
        state.fatal_error = state.fatal_error or TaskError(ErrorKind.USER, TOO_LARGE)
        return
    state.forget_stages(number)
    state.logged_results = ()
    state.history.add_event(at, "", REPEATED if found else STARTS_OVER, state.stage_name(number))
    on_opened(state, StageOpened(number, at))
    stage = state.stages[number]
    stage.findings = found
    stage.released = state.attempts_given  # Lets nodes delete the earlier round's outputs.
    reopen_lost(state, at)  # The stage's tasks need their inputs again.


def _announce(state: JobState, stage: int, at: float) -> None:
    """Add the stage's number of tasks to the job's event history."""
    tasks = len(state.stages[stage].tasks)
    message = "Stage %s scheduled with %d tasks"
    if state.stages[stage].is_growing:
        message += "; more follow"
    state.history.add_event(at, "", message, state.stage_name(stage), tasks)
