"""Detects that a rerun task produced different outputs, and revises the later stages.

`revision.py` explains revisions and computes them. This module applies them, and is pure.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from peerdisco.node.coordination.state.bundled_inputs import can_bundle_outputs
from peerdisco.node.coordination.state.bundles import TASKS_LISTED_MAX
from peerdisco.node.coordination.state.contributions import list_scan_groups
from peerdisco.node.coordination.state.grouping import InputGroup
from peerdisco.node.coordination.state.revision import (
    INPUTS_CHANGED,
    VOID,
    mark_discarded,
    plan_revision,
)
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.status_messages import AttemptState
from peerdisco.node.coordination.state.tasks import JobTask, TaskKey
from peerdisco.node.coordination.state.transitions.mutations import change_task, retire_attempt
from peerdisco.spec.messages.stage_messages import Grouping
from peerdisco.spec.messages.task_messages import SideResults
from peerdisco.spec.shuffle.output_index import NO_OUTPUTS
from peerdisco.spec.wire_versions import Feature, supports


def on_new_outputs(state: JobState, number: int, task: JobTask) -> None:
    """Update the stage `number` after one of its tasks has produced new outputs.

    If the stage has many outputs, the next stage will read them grouped by node (`bundles.py`). Any
    recorded output sizes of such a stage are marked as stale.
    """
    stage = state.stages[number]
    is_large = len(stage.tasks) > TASKS_LISTED_MAX or any(output.count for output in task.outputs)
    wants_bundles = is_large or state.has_auto_partitions
    if stage.is_bundled or (wants_bundles and can_bundle_outputs(state, number)):
        stage.is_bundled = True
        stage.changes += 1
        stage.lacks_sums = state.grouping(number + 1) is Grouping.GROUP_LABEL


def outdate_readers(
    state: JobState, key: TaskKey, digest: str, side_results: SideResults | None, at: float
) -> None:
    """Mark all later stages as outdated if a task's outputs or `put` values have changed.

    Call this before the new `digest` and `side_results` are stored in the task.
    """
    earlier = state.task(key)
    have_outputs_changed = digest != earlier.digest
    have_side_results_changed = side_results != earlier.side_results
    if not earlier.digest or not (have_outputs_changed or have_side_results_changed):
        return
    versions = filter(None, (side_results, earlier.side_results))
    has_contributed = any(version.contributed for version in versions)
    later_stages = state.stages[key[0] + 1 :]
    if later_stages and have_outputs_changed:
        change_task(state, *key, is_changed=True)
    for number, stage in enumerate(later_stages, key[0] + 1):
        stage.is_outdated = True
        # The tasks of an overlapping stage report what they have used, unless it is a contribution.
        is_checked = state.overlaps(number) and not has_contributed
        stage.runs_again |= have_side_results_changed and not is_checked
    if have_side_results_changed and has_contributed:
        # The assignments of later stages describe contributions that no longer exist.
        _stop_later_attempts(state, key[0], at)


def revise_stage(state: JobState, number: int, at: float) -> None:
    """Regroup a stage for the previous stage's current outputs, and reset the affected tasks."""
    previous = state.stages[number - 1]
    stage = state.stages[number]
    scans = list_scan_groups(state, number)
    spec = state.stage_specs[number]
    revision = plan_revision(
        spec, previous, stage, scans, auto=state.has_auto_partitions, wire=state.wire
    )
    affected = {task: stage.tasks[task] for task in (*revision.outdated, *revision.void)}
    started = sum(task.done or bool(task.running) for task in affected.values())
    for attempt_number, attempt in list(state.lost_attempts.items()):
        if attempt.stage == number and attempt.task in affected:
            # A late success of this attempt would be based on the old inputs.
            del state.lost_attempts[attempt_number]
    side_results = filter(None, (stage.tasks[task].side_results for task in revision.outdated))
    if any(stored.keys for stored in side_results):
        _stop_later_attempts(state, number, at)
    for task, input_group in revision.outdated.items():
        _charge_to_latest_loss(state, (number, task))
        undo_task(state, (number, task), at)
        change_task(
            state,
            number,
            task,
            sources=input_group.sources,
            last_label=input_group.last_label,
            is_outdated=True,
            is_void=False,
        )
    for task in revision.void:
        _make_void(state, (number, task), at)
    _append_tasks(state, number, revision.added)
    stage.order = tuple(revision.order)
    state.cached.invalidate_stage(number)
    changed = [index for index, producer in enumerate(previous.tasks) if producer.is_changed]
    for task in changed:
        change_task(state, number - 1, task, is_changed=False)
    if started and not any(earlier.is_retyped for earlier in state.stages[:number]):
        state.history.warn(at, (_explain_rerun(state, number, changed, started),), "")


def _stop_later_attempts(state: JobState, stage: int, at: float) -> None:
    """Stop the running attempts of all stages after `stage`.

    Tasks of `stage` are about to store their values again with `put`. A later task that called
    `get` in the meantime would miss those values.
    """
    if supports(state.wire, Feature.REVISED_PUTS):
        for number, attempt in sorted((state.attempts | state.lost_attempts).items()):
            if attempt.stage > stage:
                retire_attempt(state, number, at, AttemptState.STOPPED, INPUTS_CHANGED)
                state.lost_attempts.pop(number, None)


def _charge_to_latest_loss(state: JobState, key: TaskKey) -> None:
    """Count a finished task that must run again because its recomputed inputs differ."""
    task = state.task(key)
    if task.done and not task.is_void and state.history.losses:
        latest = state.history.losses[-1]
        node = state.history.add_loss(latest.node, tasks=1, discarded_s=task.success_s)
        change_task(state, *key, lost_with=node)


def undo_task(state: JobState, key: TaskKey, at: float) -> None:
    """Discard a task's work, so that the task runs again.

    The hash of its outputs is kept, to detect whether the next run produces different outputs.
    """
    stage, number = key
    for attempt in state.task(key).running:
        retire_attempt(state, attempt, at, AttemptState.STOPPED, INPUTS_CHANGED)
    if state.task(key).is_skipped:  # Its input is retried, here or in another stage.
        change_task(state, stage, number, is_skipped=False)
        state.stages[stage].skipped -= 1
        state.failed_inputs.remove()
    if state.task(key).done:
        change_task(
            state,
            *key,
            done=False,
            available=False,
            outputs=(),
            holder="",
            past=tuple(map(mark_discarded, state.task(key).past)),
        )
        state.stages[stage].done -= 1
        state.idle[stage].put_back(number)


def _make_void(state: JobState, key: TaskKey, at: float) -> None:
    """Mark a task as done without outputs, because its input group no longer exists."""
    stage, number = key
    undo_task(state, key, at)
    outdate_readers(state, key, NO_OUTPUTS, None, at)
    task = change_task(state, stage, number, **VOID)
    on_new_outputs(state, stage, task)
    state.idle[stage].remove(number)
    state.stages[stage].done += 1


def _append_tasks(state: JobState, stage: int, groups: Sequence[InputGroup]) -> None:
    """Add a task to a stage for each of the new input groups."""
    tasks = state.stages[stage].tasks
    state.blocks.on_tasks_added(stage, len(tasks))
    for input_group in groups:
        state.idle[stage].untried[len(tasks)] = None
        # With this digest, `outdate_readers` treats the task's first outputs as a change, so that
        # the next stage is revised too.
        task = input_group.make_task()
        tasks.append(replace(task, passed_on=True, digest=NO_OUTPUTS, is_outdated=True))


def _explain_rerun(state: JobState, stage: int, changed: Sequence[int], started: int) -> str:
    """Return the warning that tasks of a stage run again because their inputs have changed."""
    cause = "side results of an earlier stage"
    if changed:
        others = f" and {len(changed) - 1} more" if len(changed) > 1 else ""
        cause = f"the outputs of {state.task_name(stage - 1, changed[0])}{others}"
    tasks = "1 task" if started == 1 else f"{started} tasks"
    return (
        f"{cause} were recomputed and differ from the first version, so the work of {tasks} of "
        f"{state.stage_name(stage)} is discarded and done again"
    )
