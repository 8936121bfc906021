"""Builds the details of individual tasks from a job's state. This module is pure."""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from peerdisco.node.coordination.details.messages import (
    JobStatistics,
    TaskDetail,
    TaskFilter,
    TaskPage,
    TasksRequest,
    TaskState,
)
from peerdisco.node.coordination.state.dependencies import can_start_task
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.status_messages import AttemptState, TaskAttempt
from peerdisco.node.coordination.state.task_keys import compute_cache_key, has_cache_keys
from peerdisco.node.coordination.state.tasks import BY_NODE, READING_ALL, Attempt, JobTask
from peerdisco.node.coordination.state.view import has_task_failed
from peerdisco.spec.messages.stage_messages import Grouping
from peerdisco.spec.messages.task_messages import WHOLE
from peerdisco.spec.shuffle.sides import find_partition
from peerdisco_common.urls import SEGMENT

RESULTS_SHOWN_MAX = 10
"""How many result URLs are shown for one task."""


def build_task_page(
    request: TasksRequest,
    statistics: JobStatistics,
    *,
    running: Sequence[int],
    task_count: int,
    read_task: Callable[[int], TaskDetail],
) -> TaskPage:
    """Return the requested page of a stage's tasks.

    `task_count` is the number of tasks in the stage, `running` lists the tasks that are running,
    and `read_task` returns the details of a task, given its number.
    """
    numbers: Sequence[int] = range(task_count)
    if request.only is TaskFilter.RUNNING:
        numbers = running
    elif request.stage < len(statistics.stages) and request.only is not TaskFilter.ALL:
        stage = statistics.stages[request.stage]
        numbers = stage.failed if request.only is TaskFilter.FAILED else stage.slowest
    page = numbers[request.first : request.first + request.limit]
    return TaskPage(tasks=tuple(map(read_task, page)), total=len(numbers))


def describe_task(state: JobState, stage: int, number: int) -> TaskDetail:
    """Return the current details of task `number` of a stage."""
    task = state.stages[stage].tasks[number]
    spec = state.stage_specs[stage]
    description, input_count = _describe_inputs(state, stage, task)
    is_grouped_by_node = stage > 0 and not task.is_scan and state.grouping(stage) in BY_NODE
    has_key = task.done and _may_be_stored(state, stage)
    running = (describe_running(attempt, state.attempts[attempt]) for attempt in task.running)
    results = [output.url for output in task.outputs if not output.url.startswith(SEGMENT)]
    return TaskDetail(
        number=number,
        state=_classify_task(state, stage, number, task),
        input=description,
        input_node=task.node if is_grouped_by_node else "",
        inputs=input_count,
        bytes_in=task.bytes_in,
        records_in=task.records_in,
        records_out=task.records_out,
        cpu_s=task.cpu_s,
        tries=task.attempts,
        attempts=(*describe_ended(task), *running),
        results=tuple(results[:RESULTS_SHOWN_MAX]),
        outputs=sum(output.count or 1 for output in task.outputs),
        bytes_out=task.bytes_out,
        labels=None if task.last_label is None else task.label_range,
        key=compute_cache_key(state, (stage, number)) if has_key else b"",
        made_by=task.made_by,
        scanned=task.scanned,
        share=None if task.share == WHOLE else task.share,
        sources=task.sources if spec.overlaps and spec.gpus else None,
    )


def _may_be_stored(state: JobState, stage: int) -> bool:
    """Return True if an ended job may have saved a stage's outputs for later jobs to reuse."""
    if not state.ended or state.spec is None or not has_cache_keys(state, stage):
        return False
    return state.phase is not JobPhase.READY or state.spec.reuse is not None


def _classify_task(state: JobState, stage: int, number: int, task: JobTask) -> TaskState:
    if task.done:
        return TaskState.DONE
    if task.running:
        return TaskState.RUNNING
    if has_task_failed(state, (stage, number)):
        return TaskState.FAILED
    is_ready = not state.ended and can_start_task(state, (stage, number))
    return TaskState.WAITING if is_ready else TaskState.PENDING


def describe_running(number: int, attempt: Attempt) -> TaskAttempt:
    """Return the `TaskAttempt` that describes an attempt which is still running."""
    return TaskAttempt(
        number=number,
        node=attempt.node,
        since=attempt.at,
        until=0.0,
        state=AttemptState.RUNNING,
        backup=attempt.backup,
        is_rerun=attempt.is_rerun,
    )


def _describe_inputs(state: JobState, stage: int, task: JobTask) -> tuple[str, int]:
    """Return a description of a task's inputs, and their number."""
    if stage == 0 or task.is_scan:
        numbers = task.input_numbers
        if not numbers or state.inputs is None:
            return "", 0
        first = state.inputs[numbers[0]]
        return first.described or next(iter(first.urls), ""), len(numbers)
    previous_name = state.stage_name(stage - 1)
    grouping = state.grouping(stage)
    count = len(state.stages[stage - 1].tasks) if grouping in READING_ALL else len(task.sources)
    if grouping is Grouping.SPLIT:
        return f"{previous_name} {task.sources[0][0]}" if count else "", count
    has_label = grouping in (Grouping.GROUP_LABEL, Grouping.GROUP_NODE_LABEL)
    low, high = task.label_range
    if state.stage_specs[stage].sides:
        low, high = find_partition(low), find_partition(high)
    part = f"partition {low} of" if has_label else "all of"
    if high != low:
        part = f"partitions {low} to {high} of"
    if task.share != WHOLE:
        index, shares = task.share
        part = f"share {index + 1}/{shares} of {part}"
    return f"{part} {previous_name}", count


def describe_ended(task: JobTask) -> list[TaskAttempt]:
    """Return a task's ended attempts, with each success whose outputs were lost shown as lost."""
    successes = [attempt for attempt in task.past if attempt.state is AttemptState.DONE]
    # A task succeeds again only after a loss, so at most its latest success is still in use.
    discarded = successes[:-1] if task.done else successes
    attempts = list(task.past)
    for attempt in discarded:
        lost = replace(attempt, state=AttemptState.LOST, reason="its outputs were lost")
        attempts[attempts.index(attempt)] = lost
    return attempts
