"""Decides when a stage can be opened, and when a task can start. This module is pure.

Normally, a stage opens when the stage before it is complete, and all its tasks are then *ready*:
every output that they read exists. There are two exceptions:

- The first stage may open while the job's inputs are still being listed, and gains a task for each
  further input.
- A *concurrent* stage opens together with the stage before it. Its tasks may start before they are
  ready, and receive the remaining inputs while they run. A query's concurrent stages have further
  rules (`overlap.py`).

A task stops being ready when one of its producers must run again, because its outputs were lost.
"""

from peerdisco.node.coordination.state.input_list import InputList
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import READING_ALL, TaskKey
from peerdisco.spec.inputs.stage_inputs import read_later
from peerdisco.spec.messages.stage_messages import Grouping


def find_next_stage(state: JobState) -> int | None:
    """Return the number of the stage whose tasks can be created now, or None."""
    if state.spec is None or state.inputs is None or len(state.stages) == len(state.spec.stages):
        return None
    number = len(state.stages)
    if number == 0:
        needs_all_inputs = not can_grow_first_stage(state) or state.has_auto_partitions
        return None if state.lacks_inputs and needs_all_inputs else 0
    if number == state.commit.stage:
        # The commit stage publishes the output, so no earlier task may still be running.
        are_all_complete = all(stage.complete for stage in state.stages)
        return number if are_all_complete and not state.sampling.is_active else None
    can_open = state.is_concurrent(number) or state.stages[number - 1].complete
    return number if can_open else None


def can_grow_first_stage(state: JobState) -> bool:
    """Return True if the first stage's tasks can be created while inputs are still being listed.

    Each new input then becomes one task.
    """
    is_split = state.grouping(0) is Grouping.SPLIT and not state.sampling.is_active
    is_regrouped = read_later(state.stage_specs) or state.file_groups
    return is_split and isinstance(state.inputs, InputList) and not is_regrouped


def is_task_ready(state: JobState, key: TaskKey) -> bool:
    """Return True if all tasks that produce this task's inputs are done."""
    stage = key[0]
    if state.has_all_inputs(stage):
        return True
    if state.grouping(stage) in READING_ALL or can_gain_inputs(state, stage):
        return False
    if state.stages[stage].is_outdated:
        return False
    producers = state.stages[stage - 1].tasks
    return all(producers[producer].done for producer, _ in state.task(key).sources)


def is_stage_blocked(state: JobState, stage: int) -> bool:
    """Return True if no task of a stage can start until the previous stage is complete."""
    needs_all_producers = state.grouping(stage) in READING_ALL and not can_gain_inputs(state, stage)
    return needs_all_producers and not state.has_all_inputs(stage)


def can_gain_inputs(state: JobState, stage: int) -> bool:
    """Return True if a stage started early, and its existing tasks may receive more inputs."""
    is_growing = state.is_concurrent(stage) and state.stages[stage].is_growing
    return is_growing and state.grouping(stage) is not Grouping.SPLIT


def can_start_task(state: JobState, key: TaskKey) -> bool:
    """Return True if an idle task may be assigned now."""
    stage, number = key
    if is_task_ready(state, key):
        return True
    return number in state.idle[stage].untried and can_start_early(state, stage)


def can_start_early(state: JobState, stage: int) -> bool:
    """Return True if a stage's tasks may start before the previous stage has finished.

    Such tasks occupy slots while they wait for their inputs. To avoid a deadlock, they may only
    start when no task of an earlier stage still needs a slot.
    """
    return (
        can_gain_inputs(state, stage)
        and not state.stages[stage - 1].is_growing
        and not state.stages[stage].is_outdated
        and not any(map(len, state.idle[:stage]))
        and bool(state.idle[stage].untried)
    )


def order_stages_by_urgency(state: JobState) -> list[int]:
    """Return the numbers of the stages that have begun, in the order in which they receive slots.

    Stages that may start before their inputs are complete come first, so that they overlap with the
    stages before them.
    """
    stages = range(len(state.stages))
    concurrent = [number for number in reversed(stages) if state.is_concurrent(number)]
    return [*concurrent, *(number for number in stages if number not in concurrent)]
