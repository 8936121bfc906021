"""Marks outputs as lost, and decides which tasks must run again. This module is pure.

Recomputation is lazy: a task whose outputs are lost stays done until something needs them.
"""

from collections.abc import Sequence

from peerdisco.node.coordination.state.log_events import (
    ConsumedReleased,
    OutputsLost,
    OutputsReleased,
)
from peerdisco.node.coordination.state.overlap import UNTIL_FINAL, is_suspended
from peerdisco.node.coordination.state.results import can_recompute_for_readers
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import READING_ALL, JobTask, TaskKey, has_segments
from peerdisco.node.coordination.state.transitions.mutations import (
    change_task,
    count_done,
    reopen_task,
)
from peerdisco.spec.messages.stage_messages import Grouping


def on_outputs_lost(state: JobState, event: OutputsLost) -> None:
    if not 0 <= event.stage < len(state.stages):
        return
    lost = [(event.stage, number) for number in event.tasks if state.has_task(event.stage, number)]
    for key in lost:
        mark_outputs_lost(state, key)
    reopen_lost(state, event.at, lost if can_recompute_for_readers(state, event.stage) else ())


def on_released(state: JobState, event: OutputsReleased) -> None:
    """Mark outputs as unavailable after they were given up to free disk space.

    No task is waiting for these outputs, so nothing is recomputed now.
    """
    if not 0 <= event.stage < len(state.stages):
        return
    stage = state.stages[event.stage]
    for number in range(event.start, min(event.stop, len(stage.tasks))):
        if stage.tasks[number].available and has_segments(stage.tasks[number]):
            change_task(state, event.stage, number, available=False)
    if event.stop >= len(stage.tasks):
        stage.released = event.attempts
        stage.kept = ()
        message = "Disk space is short: the outputs of %s are deleted, and recomputed if needed"
        state.history.add_incident(event.at, "", message, state.stage_name(event.stage))


def on_consumed_released(state: JobState, event: ConsumedReleased) -> None:
    """Give up the outputs of a stage that the next stage has read, or cannot read yet."""
    if not 0 <= event.stage < len(state.stages) - 1:
        return
    stage = state.stages[event.stage]
    if is_suspended(state, event.stage + 1):
        # Unread outputs go too. Recomputing them at each change of the types would take too long.
        state.stages[event.stage + 1].failed_early = UNTIL_FINAL
    needed = set(list_needed(state, event.stage))
    for number, task in enumerate(stage.tasks):
        if task.available and number not in needed and has_segments(task):
            change_task(state, event.stage, number, available=False)
    unfinished = (state.attempts | state.lost_attempts).items()
    stage.released = state.attempts_given
    stage.kept = (
        *(task.attempt for task in stage.tasks if task.available and task.outputs),
        *sorted(number for number, attempt in unfinished if attempt.stage == event.stage),
    )


def lose_outputs_on_node(state: JobState, node: str, at: float) -> None:
    """Mark the outputs stored only on `node` as lost, and recompute any that are still needed."""
    if node not in state.segments_on:
        return
    del state.segments_on[node]
    for stage, stage_state in enumerate(state.stages):
        for number, task in enumerate(stage_state.tasks):
            if task.holder == node and has_segments(task):
                change_task(state, stage, number, available=False)
    reopen_lost(state, at)


def mark_outputs_lost(state: JobState, key: TaskKey) -> None:
    """Mark a task's outputs as unavailable.

    A task with `is_void` has no inputs any more and must never run, so it is left unchanged.
    """
    change_task(state, *key, available=state.task(key).is_void)


def reopen_lost(state: JobState, at: float, wanted: Sequence[TaskKey] = ()) -> None:
    """Schedule each finished task to run again if its outputs are lost and still needed.

    Outputs are needed in three cases:

    - An unfinished task of the next stage reads them.
    - No next stage has begun yet.
    - Their task is in `wanted`, because a client or another job has asked for them.
    """
    # A reopened task needs its own inputs again. Going from the last stage to the first lets that
    # propagate through all stages in one pass.
    for stage in reversed(range(len(state.stages))):
        tasks = state.stages[stage].tasks
        candidates = [number for number in list_needed(state, stage) if not tasks[number].available]
        candidates += (number for wanted_stage, number in wanted if wanted_stage == stage)
        reopened = 0
        for number in candidates:
            if tasks[number].done and not tasks[number].available:
                reopen_task(state, stage, number)
                reopened += 1
        if reopened:
            message = "WARNING: outputs lost, %d tasks of %s run again"
            state.history.add_failure(at, "", message, reopened, state.stage_name(stage))


def close_reopened(state: JobState) -> None:
    """Cancel the recomputation of lost outputs, because the job has succeeded.

    The tasks that were due to run again are marked as done.

    Nothing needs their outputs any more.
    """
    for stage, idle in enumerate(state.idle):
        reopened = [number for number in idle if state.task((stage, number)).is_reopened]
        for number in reopened:
            idle.remove(number)
            change_task(state, stage, number, done=True)
            count_done(state, stage, number)


def list_needed(state: JobState, stage: int) -> Sequence[int]:
    """Return the numbers of a stage's tasks whose outputs the job itself still needs."""
    producers = state.stages[stage].tasks
    if stage + 1 == len(state.stages):
        return range(len(producers))
    following = state.stages[stage + 1]
    if following.failed_early == UNTIL_FINAL and is_suspended(state, stage + 1):
        return ()
    if state.reads_bundles(stage + 1):
        # The log lacks the labels of bundled outputs, so any reader may need any of them.
        has_reader = following.done < len(following.tasks) and any(
            map(_is_unfinished_reader, reversed(following.tasks))
        )
        return range(len(producers)) if state.stages[stage].lacks_sums or has_reader else ()
    readers = list(filter(_is_unfinished_reader, following.tasks))
    grouping = state.grouping(stage + 1)
    if grouping not in READING_ALL:
        needed = dict.fromkeys(number for task in readers for number, _ in task.sources)
        if following.is_growing and state.overlaps(stage + 1):  # These have no readers yet.
            needed.update(dict.fromkeys(state.stages[stage].numbers[following.producers_taken :]))
        return list(needed)
    labels = dict.fromkeys(task.label for task in readers)
    needs_all_labels = bool(readers) and grouping is Grouping.GROUP_ALL
    return [
        number
        for number, producer in enumerate(producers)
        if any(needs_all_labels or output.label in labels for output in producer.outputs)
    ]


def _is_unfinished_reader(task: JobTask) -> bool:
    """Return True if a task still has to read outputs of the previous stage."""
    return not (task.done or task.is_scan)
