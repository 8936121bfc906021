"""Detects that a rerun task produced different outputs, and revises the later stages.

`revision.py` explains revisions and computes them. This module applies them, and is pure.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from peerdisco.messages import Grouping, SideResults
from peerdisco.node.coordination.state.bundles import TASKS_LISTED_MAX
from peerdisco.node.coordination.state.contributions import scan_groups
from peerdisco.node.coordination.state.grouping import InputGroup
from peerdisco.node.coordination.state.messages import AttemptState
from peerdisco.node.coordination.state.revision import INPUTS_CHANGED, VOID, discarded, revise
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import JobTask, TaskKey
from peerdisco.spec.output_index import NO_OUTPUTS
from peerdisco.spec.wire_versions import Feature, supports


def note_outputs(state: JobState, number: int, task: JobTask) -> None:
    """Handle a task's new outputs: bundle its stage if appropriate, and mark the sums as stale."""
    stage = state.stages[number]
    is_large = len(stage.tasks) > TASKS_LISTED_MAX or any(one.count for one in task.outputs)
    if stage.is_bundled or ((is_large or state.has_auto_partitions) and state.may_bundle(number)):
        stage.is_bundled, stage.changes = True, stage.changes + 1
        stage.lacks_sums = state.grouping(number + 1) is Grouping.GROUP_LABEL


def compare(
    state: JobState, key: TaskKey, digest: str, side_results: SideResults | None, at: float
) -> None:
    """Mark all later stages as outdated if a task's outputs or side results have changed."""
    earlier, later = state.task(key), state.stages[key[0] + 1 :]
    if not earlier.digest or (digest, side_results) == (earlier.digest, earlier.side_results):
        return
    if later and digest != earlier.digest:
        state.change_task(*key, is_changed=True)
    for stage in later:
        stage.is_outdated = True
        stage.runs_again |= side_results != earlier.side_results
    versions = side_results, earlier.side_results
    if side_results != earlier.side_results and any(one and one.contributed for one in versions):
        # The assignments of later stages describe contributions that no longer exist.
        _stop_after(state, key[0], at)


def revise_stage(state: JobState, number: int, at: float) -> None:
    """Regroup a stage for the previous stage's current outputs, and reset the affected tasks."""
    before, stage = state.stages[number - 1], state.stages[number]
    scans = scan_groups(state, number)
    revision = revise(state.steps[number], before, stage, scans, auto=state.has_auto_partitions)
    affected = dict.fromkeys((*revision.outdated, *revision.void))
    begun = sum(stage.tasks[one].done or bool(stage.tasks[one].running) for one in affected)
    for lost, attempt in list(state.lost_attempts.items()):
        if attempt.stage == number and attempt.task in affected:
            # A late success of this attempt would be based on the old inputs.
            del state.lost_attempts[lost]
    if any((put := stage.tasks[one].side_results) and put.keys for one in revision.outdated):
        _stop_after(state, number, at)
    for task, found in revision.outdated.items():
        _undo(state, (number, task), at)
        reads = {"sources": found.sources, "last_label": found.last_label}
        state.change_task(number, task, **reads, is_outdated=True, is_void=False)
    for task in revision.void:
        _make_void(state, (number, task), at)
    _append(state, number, revision.added)
    stage.order = tuple(revision.order)
    state.invalidate(number)
    changed = [task for task, one in enumerate(before.tasks) if one.is_changed]
    for task in changed:
        state.change_task(number - 1, task, is_changed=False)
    if begun:
        state.history.warn(at, (_why_again(state, number, changed, begun),), "")


def _stop_after(state: JobState, stage: int, at: float) -> None:
    """Stop the attempts of all stages after `stage`, because its side results are changing.

    Their `get` calls would otherwise miss the values of the outdated tasks.
    """
    if supports(state.wire, Feature.REVISED_PUTS):
        for number, attempt in sorted((state.attempts | state.lost_attempts).items()):
            if attempt.stage > stage:
                state.retire(number, at, AttemptState.STOPPED, INPUTS_CHANGED)
                state.lost_attempts.pop(number, None)


def _undo(state: JobState, key: TaskKey, at: float) -> None:
    """Discard a task's work, but keep its digest for comparison with the next run."""
    for attempt in state.task(key).running:
        state.retire(attempt, at, AttemptState.STOPPED, INPUTS_CHANGED)
    if state.task(key).is_skipped:  # Its input is retried, here or in another stage.
        state.change_task(*key, is_skipped=False)
        state.stages[key[0]].skipped -= 1
        state.failed_inputs.retry_one()
    if state.task(key).done:
        past = tuple(map(discarded, state.task(key).past))
        state.change_task(*key, done=False, available=False, outputs=(), holder="", past=past)
        state.stages[key[0]].done -= 1
        state.idle[key[0]].put_back(key[1])


def _make_void(state: JobState, key: TaskKey, at: float) -> None:
    """Neutralize a task whose input group no longer exists: it is done and has no outputs."""
    _undo(state, key, at)
    compare(state, key, NO_OUTPUTS, None, at)
    note_outputs(state, key[0], state.change_task(key[0], key[1], **VOID))
    state.idle[key[0]].take(key[1])
    state.stages[key[0]].done += 1


def _append(state: JobState, stage: int, groups: Sequence[InputGroup]) -> None:
    """Add a task to a stage for each of the new input groups."""
    tasks = state.stages[stage].tasks
    state.blocks.grows(stage, len(tasks))
    for found in groups:
        state.idle[stage].untried[len(tasks)] = None
        # With this digest, `compare` treats the task's first outputs as a change, so that the next
        # stage is revised too.
        new = {"passed_on": True, "digest": NO_OUTPUTS, "is_outdated": True}
        tasks.append(msgspec.structs.replace(found.task(), **new))


def _why_again(state: JobState, stage: int, changed: Sequence[int], begun: int) -> str:
    """Return the warning that tasks of a stage run again because their inputs have changed."""
    what = "side results of an earlier stage"
    if changed:
        others = f" and {len(changed) - 1} more" if len(changed) > 1 else ""
        what = f"the outputs of {state.task_name(stage - 1, changed[0])}{others}"
    tasks = "1 task" if begun == 1 else f"{begun} tasks"
    return (
        f"{what} were recomputed and differ from the first version, so the work of {tasks} of "
        f"{state.stage_name(stage)} is discarded and done again"
    )
