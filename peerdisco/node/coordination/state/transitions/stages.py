"""Opens stages, adds tasks to them, and completes or repeats them. This module is pure."""

from peerdisco.node.coordination.state.contributions import list_scan_groups
from peerdisco.node.coordination.state.dependencies import can_grow_first_stage, find_next_stage
from peerdisco.node.coordination.state.grouping import (
    InputGroup,
    TaskOutput,
    add_to_tasks,
    gather_outputs,
    group,
    group_bundles,
    group_inputs,
)
from peerdisco.node.coordination.state.log_events import (
    OutputsSummed,
    StageOpened,
    StageRepeated,
)
from peerdisco.node.coordination.state.partitions import compute_inflation
from peerdisco.node.coordination.state.repetition import (
    collect_findings,
    find_stage_to_repeat,
    must_start_over,
)
from peerdisco.node.coordination.state.results import list_results
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import IdleTasks, JobTask, StageState, make_input_task
from peerdisco.node.coordination.state.transitions.losses import reopen_lost
from peerdisco.node.coordination.state.transitions.mutations import change_task, discard_stages
from peerdisco.node.coordination.state.transitions.overlapping import (
    add_ready_tasks,
    append_tasks,
    confirm_types,
)
from peerdisco.node.coordination.state.transitions.revising import revise_stage
from peerdisco.spec.inputs.findings import BYTES_MAX, TOO_LARGE, merge_findings, size_of
from peerdisco.spec.inputs.stage_inputs import read_later
from peerdisco.spec.messages.task_messages import ErrorKind, TaskError
from peerdisco.spec.reports.counters import DECODED_BYTES
from peerdisco.spec.shuffle.sampling import choose_sample_inputs
from peerdisco.spec.wire_versions import Feature, supports

REPEATED = "Stage %s runs once more, with what its tasks have found out about their inputs"
STARTS_OVER = "WARNING: the inputs of stage %s have changed, so it starts over"


def on_opened(state: JobState, event: StageOpened) -> None:
    if event.stage != find_next_stage(state):
        return
    if event.stage == 0 and can_grow_first_stage(state):
        _append_stage(state, StageState(tasks=[], opened_at=event.at))
        grow_first_stage(state, event.at)
    elif state.overlaps(event.stage):
        _open_overlapping_stage(state, event.stage, event.at)
    elif state.is_concurrent(event.stage):
        _open_concurrent_stage(state, event.stage, event.at)
    else:
        _open_whole_stage(state, event.stage, event.at)


def _append_stage(state: JobState, stage: StageState) -> None:
    state.stages.append(stage)
    state.idle.append(IdleTasks(range(len(stage.tasks))))


def _open_concurrent_stage(state: JobState, number: int, at: float) -> None:
    """Start a stage early, with tasks for the outputs that the previous stage has so far."""
    previous = state.stages[-1]
    _append_stage(state, StageState(tasks=[], opened_at=at, is_growing=not previous.complete))
    for producer, task in enumerate(previous.tasks):
        if task.done:
            pass_on_outputs(state, number - 1, producer)
    _announce_tasks(state, number, at)


def _open_overlapping_stage(state: JobState, number: int, at: float) -> None:
    """Start a query's stage early. A GPU step begins with a task that only loads its model."""
    if state.stages[-1].complete:
        _open_whole_stage(state, number, at)
        state.stages[number].early_until = state.attempts_given
        return
    stage = StageState(tasks=[], opened_at=at, opened_version=state.version, is_growing=True)
    stage.early_until = stage.released = state.attempts_given  # The stage may have been discarded.
    _append_stage(state, stage)
    if state.stage_specs[number].gpus and not state.stage_specs[number].gathered_bytes:
        append_tasks(state, number, [InputGroup(label=0, node="", sources=())])
    add_ready_tasks(state, number)
    _announce_tasks(state, number, at)


def _open_whole_stage(state: JobState, number: int, at: float) -> None:
    """Start a stage whose inputs all exist, and create all its tasks."""
    groups = (*_group_inputs_of_stage(state, number), *list_scan_groups(state, number))
    tasks = [input_group.make_task() for input_group in groups]
    if number == state.commit.stage:
        tasks = state.commit.make_tasks()
    _append_stage(state, StageState(tasks=tasks, opened_at=at, opened_version=state.version))
    _announce_tasks(state, number, at)
    # If temporary results were being recomputed and the last stage now has no tasks, no task will
    # finish and update the results.
    if state.temporary.ready_at and state.complete:
        state.results = list_results(state)


def _group_inputs_of_stage(state: JobState, number: int) -> list[InputGroup]:
    """Group the previous stage's outputs, or the job's inputs, into the tasks of a new stage."""
    spec = state.stage_specs[number]
    if number == 0:
        parts = _list_first_stage_parts(state)
        return group_inputs(spec.grouping, parts, state.inputs or (), state.file_groups)
    previous = state.stages[-1]
    if previous.is_bundled:
        wire = state.wire
        # The tasks of a resumed stage can be restored only if they read the same labels.
        if state.reuse and number < state.reuse.resumed_stages and state.reuse.resumed_wire:
            wire = min(wire, state.reuse.resumed_wire)
        return group_bundles(spec, previous, auto=state.has_auto_partitions, wire=wire)
    if spec.gathered_bytes or spec.gathered_rows:
        return gather_outputs(spec, previous, previous.numbers)[0]
    parts = []
    for producer in previous.numbers:
        parts += _list_parts(producer, previous.tasks[producer])
    return group(spec.grouping, parts, predecessors=len(previous.tasks))


def _list_parts(number: int, task: JobTask) -> list[TaskOutput]:
    return [TaskOutput(number, label, task.holder) for label in task.labels]


def _list_first_stage_parts(state: JobState) -> list[TaskOutput]:
    """Return the job's inputs that the first stage reads, in the form in which they are grouped."""
    inputs = state.inputs or ()
    if state.sampling.is_active:
        return [TaskOutput(number, 0) for number in choose_sample_inputs(range(len(inputs)))]
    nodes = state.input_nodes or [""] * len(inputs)  # Only groupings by node list the nodes.
    names_read_later = read_later(state.stage_specs)
    return [
        TaskOutput(number, job_input.label, node)
        for number, (job_input, node) in enumerate(zip(inputs, nodes, strict=True))
        if job_input.urls and job_input.name not in names_read_later
    ]


def grow_first_stage(state: JobState, at: float) -> None:
    """Add a task to the first stage for each new input."""
    assert state.inputs is not None
    stage = state.stages[0]
    new = range(len(stage.tasks), len(state.inputs))
    state.blocks.on_tasks_added(0, new.start)
    stage.tasks += map(make_input_task, new)
    state.idle[0].untried.update(dict.fromkeys(new))
    stage.is_growing = state.lacks_inputs
    if not stage.is_growing:
        if state.items is None:
            _announce_tasks(state, 0, at)
        if stage.complete:
            on_stage_complete(state, 0, at)


def pass_on_outputs(state: JobState, stage: int, number: int) -> None:
    """Distribute a finished task's outputs to the next stage, if that stage has started early.

    Tasks are created for input groups that do not exist yet.
    """
    following = stage + 1
    task = state.task((stage, number))
    if following == len(state.stages) or not state.is_concurrent(following):
        return
    if state.overlaps(following):
        add_ready_tasks(state, following)
        return
    if task.passed_on:
        return
    change_task(state, stage, number, passed_on=True)
    readers = state.stages[following].tasks
    first_new = len(readers)
    state.blocks.on_tasks_added(following, first_new)
    parts = _list_parts(number, task)
    tasks_by_group = _index_tasks_by_group(state, following)
    for reader in add_to_tasks(state.grouping(following), parts, readers, tasks_by_group):
        if reader < first_new:
            state.blocks.invalidate(following, reader)
        else:
            state.idle[following].untried[reader] = None


def _index_tasks_by_group(state: JobState, stage: int) -> dict[tuple[int, str], int]:
    """Map each input group of a stage to the number of the task that reads it.

    A group is identified by its label (partition number) and its node.
    """
    if stage not in state.cached.tasks_by_group:
        state.cached.tasks_by_group[stage] = {
            (task.label, task.node): number for number, task in enumerate(state.stages[stage].tasks)
        }
    return state.cached.tasks_by_group[stage]


def on_summed(state: JobState, event: OutputsSummed) -> None:
    if not 0 <= event.stage < len(state.stages):
        return
    stage = state.stages[event.stage]
    # If a task has produced new outputs since the nodes were asked, the sums are stale.
    if stage.lacks_sums and stage.changes == event.changes:
        stage.sums = event.sums
        stage.lacks_sums = False
        if supports(state.wire, Feature.DECODED_SIZES) and event.stage + 1 < len(state.stage_specs):
            decoded = stage.read_counter(state.totals(event.stage).counts, DECODED_BYTES)
            memory = state.resources(event.stage + 1).memory_bytes
            stage.inflation = compute_inflation(sum(stage.sums.sizes), decoded, memory)
        if stage.complete:
            on_stage_complete(state, event.stage, event.at)


def on_stage_complete(state: JobState, stage: int, at: float) -> None:
    """Finalize the next stage's task list after `stage` has become complete.

    That may complete the next stage too, in which case the stages after it are handled in turn.
    """
    may_lack_inputs = False
    for number in range(stage, len(state.stages)):
        state.history.add_event(at, "", "Stage %s finished", state.stage_name(number))
        if number + 1 == len(state.stages):
            may_change = state.temporary.ready_at and supports(state.wire, Feature.CHECKSUMS)
            if may_change and state.complete:
                state.results = list_results(state)  # The temporary results were recomputed.
            break
        following = state.stages[number + 1]
        if must_start_over(following):
            break
        was_complete = following.complete
        if following.is_outdated:
            revise_stage(state, number + 1, at)
            may_lack_inputs = True
        elif state.overlaps(number + 1):
            add_ready_tasks(state, number + 1)
        may_lack_inputs |= bool(following.failed_early)
        following.is_growing = False
        following.is_outdated = False
        following.runs_again = False
        confirm_types(state, number + 1, at)
        if was_complete or not following.complete:
            break
    if may_lack_inputs:  # The tasks that run again may need outputs that have been lost.
        reopen_lost(state, at)


def on_repeated(state: JobState, event: StageRepeated) -> None:
    """Discard a stage and all later stages, and restart the stage with its schema updates.

    See `repetition.py`.
    """
    number = event.stage
    at = event.at
    if find_stage_to_repeat(state) != number:
        return
    stage = state.stages[number]
    findings = () if stage.is_outdated else merge_findings(task.findings for task in stage.tasks)
    if size_of(merge_findings([findings, collect_findings(state, number - 1)])) > BYTES_MAX:
        state.fatal_error = state.fatal_error or TaskError(ErrorKind.USER, TOO_LARGE)
        return
    discard_stages(state, number)
    state.logged_results = ()
    message = REPEATED if findings else STARTS_OVER
    state.history.add_event(at, "", message, state.stage_name(number))
    on_opened(state, StageOpened(number, at))
    stage = state.stages[number]
    stage.findings = findings
    stage.released = state.attempts_given  # Lets nodes delete the earlier round's outputs.
    reopen_lost(state, at)  # The stage's tasks need their inputs again.


def _announce_tasks(state: JobState, stage: int, at: float) -> None:
    """Add the stage's number of tasks to the job's event history."""
    tasks = len(state.stages[stage].tasks)
    message = "Stage %s scheduled with %d tasks"
    if state.stages[stage].is_growing:
        message += "; more follow"
    state.history.add_event(at, "", message, state.stage_name(stage), tasks)
