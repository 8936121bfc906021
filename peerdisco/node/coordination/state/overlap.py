"""The rules for stages that *overlap* with the stage before them. This module is pure.

A query marks the stages of its parallel steps, and those that gather their rows, with
`StageSpec.overlaps`. Such a stage is concurrent, and has the same tasks in the same order as if it
had waited: a task is created once its producers and all producers before them are done. Each task
therefore has all its inputs when it starts.

Only the column types that earlier stages infer may still change. An attempt is *early* if they have
changed since its assignment. Each success reports a hash of the types that it has used, and the
stage is not done until every early task has the hash of a task that was not early.

`transitions/overlapping.py` applies these rules, and `scheduling/pacing.py` decides when the tasks
start.
"""

from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import JobTask, StageState, TaskKey

UNTIL_FINAL = 1 << 62
"""The `StageState.failed_early` that suspends a stage until its types are final."""


def list_unconfirmed(stage: StageState) -> list[int]:
    """Return the finished tasks that may have used other types than a new attempt would."""
    if not stage.has_early_tasks:
        return []
    confirmed = {task.used for task in stage.tasks if task.attempt > stage.early_until}
    return [
        number
        for number, task in enumerate(stage.tasks)
        if task.done and task.used and task.used not in confirmed
    ]


def is_provisional(state: JobState, number: int) -> bool:
    """Return True if a stage's finished tasks may run again with other types."""
    return state.stages[number].has_early_tasks or _awaits_types(state, number)


def is_early(state: JobState, number: int, attempt: int) -> bool:
    """Return True if the types that an attempt of a stage has used may not be the final ones."""
    return attempt <= state.stages[number].early_until or _awaits_types(state, number)


def is_suspended(state: JobState, number: int) -> bool:
    """Return True if a stage's tasks wait for other types, because one has failed with these."""
    stage = state.stages[number]
    return stage.failed_early > stage.early_until and _awaits_types(state, number)


def _awaits_types(state: JobState, number: int) -> bool:
    stage = state.stages[number]
    return state.overlaps(number) and (stage.is_growing or stage.is_outdated)


def find_next_producer(state: JobState, number: int) -> int:
    """Return the position of the first unfinished task that a growing stage is waiting for."""
    previous = state.stages[number - 1]
    numbers = previous.numbers
    position = state.stages[number].producers_taken
    while position < len(numbers) and previous.tasks[numbers[position]].done:
        position += 1
    return position


def is_costly(state: JobState, number: int) -> bool:
    """Return True if a stage uses a GPU or makes limited calls, so its outputs must be kept."""
    return bool(state.resources(number).gpus or state.stage_specs[number].calls)


def is_warm_up(state: JobState, key: TaskKey) -> bool:
    """Return True for the task without inputs that loads a GPU step's model in advance."""
    return state.overlaps(key[0]) and not state.task(key).sources


def estimate_stage_tasks(state: JobState, key: TaskKey) -> int:
    """Return the number of tasks in a task's stage, which limits how finely it divides its rows.

    A growing stage does not know that number. If the stage may overlap, the result is therefore
    derived only from the task's ancestors, as if all tasks were like them.
    """
    share = sum(producer.output_share for producer in _list_producers(state, key))
    return max(1, round(1 / share)) if share else len(state.stages[key[0]].tasks)


def find_origin(state: JobState, key: TaskKey) -> int:
    """Return the value of `JobTask.origin` for a task."""
    return next((producer.origin for producer in _list_producers(state, key)), key[1])


def _list_producers(state: JobState, key: TaskKey) -> list[JobTask]:
    """Return the producer of each input of a task, but only if its stage may overlap."""
    sources = state.task(key).sources if state.stage_specs[key[0]].overlaps else ()
    return [state.task((key[0] - 1, producer)) for producer, _ in sources]
