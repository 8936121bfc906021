"""Lists the inputs that a task reads. This module is pure.

The tasks of the previous stage are a task's *producers*. An attempt of a concurrent stage may start
while some producers are still `missing`, and asks for their outputs later. The outputs of a large
stage are not listed individually (`bundled_inputs.py`).
"""

from bisect import bisect_left
from collections.abc import Collection, Iterable, Sequence

from peerdisco.messages import Input
from peerdisco.node.coordination.state.dependencies import is_task_ready
from peerdisco.node.coordination.state.messages import InputsRequest
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import READING_ALL, JobTask, TaskKey
from peerdisco.spec.messages.stage_messages import Grouping
from peerdisco.spec.messages.task_messages import MoreInputs


def list_inputs(state: JobState, key: TaskKey) -> tuple[Input, ...]:
    """Return the inputs of a task that is ready to start.

    The result is empty if the task reads shuffle outputs grouped by node (`bundles.py`).
    """
    assert is_task_ready(state, key), "a task with only part of its inputs would lose records"
    stage = key[0]
    if state.reads_job_inputs(key):
        assert state.inputs is not None
        return tuple(state.inputs[number] for number in state.task(key).input_numbers)
    if stage == state.commit.stage:
        return state.commit.list_inputs(state.stages)
    if state.reads_bundles(stage):
        return ()
    previous = state.stages[stage - 1]
    if state.grouping(stage) in READING_ALL:
        return _convert_outputs(state, key, previous.numbers)
    return _convert_outputs(state, key, range(len(previous.tasks)))


def list_initial_inputs(state: JobState, key: TaskKey) -> MoreInputs:
    """Return the inputs that already exist when an attempt starts.

    The result also lists the earlier tasks whose outputs the attempt must still wait for.
    """
    if is_task_ready(state, key):
        return MoreInputs(list_inputs(state, key))
    all_producers = range(len(state.stages[key[0] - 1].tasks))
    return _collect_finished(state, key, all_producers)


def list_new_inputs(state: JobState, request: InputsRequest) -> MoreInputs:
    """Return the inputs that have been produced since a running attempt last asked for more.

    The request lists the earlier tasks that the attempt is still waiting for. All outputs of such a
    task are returned together, and only once, even if they are later lost and recomputed.
    """
    # If the attempt is unknown, this may be the state of a deposed leader, whose outputs could be
    # of an earlier version.
    is_unknown = request.attempt and state.find_attempt(request.attempt) is None
    key = (request.stage, request.task)
    has_producers = all(state.has_task(request.stage - 1, number) for number in request.missing)
    if is_unknown or not state.has_task(*key) or not has_producers:
        return MoreInputs((), request.missing, must_yield=True)
    return _collect_finished(state, key, request.missing)


def count_unfinished_producers(state: JobState, stage: int) -> int:
    """Return the number of unfinished tasks in the stage before `stage`."""
    if not state.has_task(stage - 1, 0):
        return 0
    previous = state.stages[stage - 1]
    return len(previous.tasks) - previous.done


def is_only_reader(state: JobState, key: TaskKey) -> bool:
    """Return True if a task receives all the data that is shuffled to its stage.

    The result cannot change while the task's own inputs stay the same.
    """
    stage = key[0]
    is_shuffled = state.grouping(stage) is Grouping.GROUP_LABEL
    is_only_task = len(state.stages[stage].tasks) == 1
    return is_shuffled and is_only_task and not state.reads_job_inputs(key)


def _collect_finished(state: JobState, key: TaskKey, numbers: Sequence[int]) -> MoreInputs:
    """Return a task's inputs from the previous stage's tasks in `numbers`.

    The tasks in `numbers` that have not finished are listed as missing.
    """
    producers = state.stages[key[0] - 1].tasks
    finished = dict.fromkeys(number for number in numbers if producers[number].done)
    missing = tuple(number for number in numbers if number not in finished)
    return MoreInputs(_convert_outputs(state, key, finished), missing)


def _convert_outputs(state: JobState, key: TaskKey, numbers: Collection[int]) -> tuple[Input, ...]:
    """Return the inputs that a task receives from the previous stage's tasks in `numbers`."""
    stage = key[0]
    producers = state.stages[stage - 1].tasks
    sources = _list_sources(state.task(key), state.grouping(stage), producers, numbers)
    return tuple(
        task_input
        for producer, label in sources
        for task_input in _convert_label(producers[producer], producer, label)
    )


def _list_sources(
    task: JobTask, grouping: Grouping, producers: Sequence[JobTask], numbers: Collection[int]
) -> Iterable[tuple[int, int]]:
    """List the outputs that a task reads from the previous stage's tasks in `numbers`.

    Each output is identified by a pair of the producing task's number and a label (partition).

    A producer may have written nothing under the label that it is paired with.
    """
    match grouping:
        case Grouping.GROUP_LABEL:
            return ((number, task.label) for number in numbers)
        case Grouping.GROUP_ALL:
            return ((number, label) for number in numbers for label in producers[number].labels)
    return (source for source in task.sources if source[0] in numbers)


def _convert_label(producer: JobTask, number: int, label: int) -> list[Input]:
    """Return a task's outputs in one partition (label), as inputs for the next stage."""
    outputs = producer.outputs
    position = bisect_left(outputs, label, key=lambda output: output.label)
    inputs = []
    while position < len(outputs) and outputs[position].label == label:
        output = outputs[position]
        inputs.append(
            Input(
                urls=(output.url,),
                label=label,
                size=output.size,
                producer=number,
                records=output.records,
                digest=producer.digest,
            )
        )
        position += 1
    return inputs
