"""Marks outputs as lost, and decides which tasks must run again. This module is pure.

Recomputation is lazy: a task whose outputs are lost stays done until something needs them.
"""

from __future__ import annotations

from collections.abc import Sequence

from peerdisco.messages import Grouping
from peerdisco.node.coordination.state.log_events import OutputsLost, OutputsReleased
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import READING_ALL, JobTask, TaskKey, holds_segments


def on_outputs_lost(state: JobState, event: OutputsLost) -> None:
    if not 0 <= event.stage < len(state.stages):
        return
    lost = [(event.stage, number) for number in event.tasks if state.has_task(event.stage, number)]
    for key in lost:
        lose(state, key)
    reopen_lost(state, event.at, lost if state.serves_readers(event.stage) else ())


def on_released(state: JobState, event: OutputsReleased) -> None:
    """Mark released outputs as unavailable. No task is waiting for them, so none is reopened."""
    if not 0 <= event.stage < len(state.stages):
        return
    stage = state.stages[event.stage]
    for number in range(event.start, min(event.stop, len(stage.tasks))):
        if stage.tasks[number].available and holds_segments(stage.tasks[number]):
            state.change_task(event.stage, number, available=False)
    if event.stop >= len(stage.tasks):
        stage.released = event.attempts
        message = "Disk space is short: the outputs of %s are deleted, and recomputed if needed"
        state.history.add_event(event.at, "", message, state.stage_name(event.stage))


def lose_node(state: JobState, node: str, at: float) -> None:
    """Mark the outputs that only `node` held as lost, and rerun the tasks that are still needed."""
    if node not in state.segments_on:
        return
    del state.segments_on[node]
    for stage, opened in enumerate(state.stages):
        for number, task in enumerate(opened.tasks):
            if task.holder == node and holds_segments(task):
                state.temporary.lose_holder((stage, number), task)
                state.change_task(stage, number, available=False)
    reopen_lost(state, at)


def lose(state: JobState, key: TaskKey) -> None:
    """Mark a task's outputs as unavailable. Void tasks are exempt, because they must never run."""
    state.change_task(*key, available=state.task(key).is_void)


def reopen_lost(state: JobState, at: float, wanted: Sequence[TaskKey] = ()) -> None:
    """Reopen each finished task whose outputs are lost and still needed.

    An output is needed if an unfinished task of the next stage reads it, if it belongs to the last
    open stage, or if its task is listed in `wanted` for a reader outside the job.
    """
    # A reopened task needs its own inputs again. Going from the last stage to the first lets that
    # propagate through all stages in one pass.
    for number, stage in reversed(list(enumerate(state.stages))):
        needed: Sequence[int] = range(len(stage.tasks))
        if state.reads_bundles(number + 1):
            # The log lacks the labels of bundled outputs, so any reader may need any of them.
            following = state.stages[number + 1]
            waiting = (not (task.done or task.is_scan) for task in reversed(following.tasks))
            is_read = stage.lacks_sums or (following.done < len(following.tasks) and any(waiting))
            needed = needed if is_read else ()
        elif number + 1 < len(state.stages):
            readers = state.stages[number + 1].tasks
            needed = _needed_by(readers, state.grouping(number + 1), stage.tasks)
        reopened = 0
        tasks = stage.tasks
        lost = [index for index in needed if not tasks[index].available]
        for index in (*lost, *(task for of, task in wanted if of == number)):
            if tasks[index].done and not tasks[index].available:
                state.reopen(number, index)
                reopened += 1
        if reopened:
            message = "WARNING: outputs lost, %d tasks of %s run again"
            state.history.add_event(at, "", message, reopened, state.stage_name(number))


def close_reopened(state: JobState) -> None:
    """Mark the reopened tasks of a ready job as done, because nothing needs their outputs now."""
    for stage, idle in enumerate(state.idle):
        for number in [one for one in idle if state.task((stage, one)).is_reopened]:
            idle.take(number)
            state.change_task(stage, number, done=True)
            state.count_done(stage, number)


def _needed_by(
    readers: Sequence[JobTask], grouping: Grouping, producers: Sequence[JobTask]
) -> list[int]:
    """Return the numbers of the producers whose outputs an unfinished reader needs."""
    waiting = [task for task in readers if not (task.done or task.is_scan)]
    if grouping not in READING_ALL:
        return list(dict.fromkeys(number for task in waiting for number, _ in task.sources))
    labels = dict.fromkeys(task.label for task in waiting)
    every = bool(waiting) and grouping is Grouping.GROUP_ALL
    return [
        number
        for number, producer in enumerate(producers)
        if any(every or output.label in labels for output in producer.outputs)
    ]
