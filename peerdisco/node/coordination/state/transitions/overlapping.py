"""Adds tasks to overlapping stages, and repeats those that have used the wrong types.

`state/overlap.py` explains the rules. This module is pure.
"""

from peerdisco.node.coordination.state.grouping import InputGroup, gather_outputs
from peerdisco.node.coordination.state.overlap import find_next_producer, list_unconfirmed
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.transitions.losses import reopen_lost
from peerdisco.node.coordination.state.transitions.mutations import change_task
from peerdisco.node.coordination.state.transitions.revising import undo_task

RETYPED = "Stage %s repeats %d of its tasks, because the types of their columns were not final"


def add_ready_tasks(state: JobState, number: int) -> None:
    """Create the next tasks of an overlapping stage, in the order of their producers."""
    previous = state.stages[number - 1]
    stage = state.stages[number]
    if not stage.is_growing or stage.is_outdated or previous.is_outdated or previous.has_findings:
        return
    end = find_next_producer(state, number)
    producers = previous.numbers[stage.producers_taken : end]
    spec = state.stage_specs[number]
    if spec.gathered_bytes or spec.gathered_rows:
        groups, is_open = gather_outputs(spec, previous, producers)
        if is_open and not previous.complete:
            end = previous.numbers.index(groups.pop().sources[0][0])
    else:
        groups = [
            InputGroup(label, previous.tasks[producer].holder, ((producer, label),))
            for producer in producers
            for label in previous.tasks[producer].labels
        ]
    stage.producers_taken = end
    append_tasks(state, number, groups)


def append_tasks(state: JobState, number: int, groups: list[InputGroup]) -> None:
    tasks = state.stages[number].tasks
    for input_group in groups:
        state.blocks.on_tasks_added(number, len(tasks))
        state.idle[number].untried[len(tasks)] = None
        tasks.append(input_group.make_task())


def confirm_types(state: JobState, number: int, at: float) -> None:
    """If all tasks of a stage are done, repeat those that have used other than the final types."""
    stage = state.stages[number]
    if not (stage.has_early_tasks and stage.is_done):
        return
    unconfirmed = list_unconfirmed(stage)
    if not unconfirmed:
        stage.has_early_tasks = False
        return
    if not any(task.used and task.attempt > stage.early_until for task in stage.tasks):
        del unconfirmed[1:]  # One task is enough to learn the hash of the final types.
    for task in unconfirmed:
        undo_task(state, (number, task), at)
        change_task(state, number, task, is_outdated=True)
    stage.is_retyped = True
    state.cached.invalidate_stage(number)
    state.history.add_event(at, "", RETYPED, state.stage_name(number), len(unconfirmed))
    reopen_lost(state, at)
