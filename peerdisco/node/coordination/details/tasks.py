"""Builds the details of individual tasks from a job's state. This module is pure."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from peerdisco.messages import WHOLE, Grouping
from peerdisco.node.coordination.details.messages import (
    JobSurvey,
    TaskDetail,
    TaskFilter,
    TaskPage,
    TasksRequest,
    TaskState,
)
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.messages import AttemptState, TaskAttempt
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.task_keys import has_keys, key_of
from peerdisco.node.coordination.state.tasks import BY_NODE, READING_ALL, Attempt, JobTask
from peerdisco_common.urls import SEGMENT

RESULTS_SHOWN_MAX = 10
"""How many result URLs are shown for one task."""


def task_page(
    request: TasksRequest,
    survey: JobSurvey,
    running: Sequence[int],
    tasks: int,
    read: Callable[[int], TaskDetail],
) -> TaskPage:
    """Return the requested page of a stage's tasks.

    `tasks` is the number of tasks in the stage, `running` lists those that are running, and `read`
    returns the details of a task, given its number.
    """
    numbers: Sequence[int] = range(tasks)
    if request.only is TaskFilter.RUNNING:
        numbers = running
    elif request.stage < len(survey.stages) and request.only is not TaskFilter.ALL:
        stage = survey.stages[request.stage]
        numbers = stage.failed if request.only is TaskFilter.FAILED else stage.slowest
    shown = numbers[request.first : request.first + request.limit]
    return TaskPage(tuple(map(read, shown)), len(numbers))


def task_detail(state: JobState, stage: int, number: int) -> TaskDetail:
    """Return the current details of task `number` of a stage."""
    task = state.stages[stage].tasks[number]
    words, node, inputs = _input(state, stage, task)
    running = (running_attempt(one, state.attempts[one]) for one in task.running)
    results = [output.url for output in task.outputs if not output.url.startswith(SEGMENT)]
    return TaskDetail(
        number=number,
        state=_state(state, stage, number, task),
        input=words,
        input_node=node,
        inputs=inputs,
        bytes_in=task.bytes_in,
        records_in=task.records_in,
        records_out=task.records_out,
        cpu_s=task.cpu_s,
        tries=task.attempts,
        attempts=(*task.past, *running),
        results=tuple(results[:RESULTS_SHOWN_MAX]),
        outputs=sum(output.count or 1 for output in task.outputs),
        bytes_out=task.bytes_out,
        labels=None if task.last_label is None else task.label_range,
        key=key_of(state, (stage, number)) if task.done and _may_be_stored(state, stage) else b"",
        made_by=task.made_by,
        scanned=task.scanned,
        share=None if task.share == WHOLE else task.share,
    )


def _may_be_stored(state: JobState, stage: int) -> bool:
    """Return True if the job has ended and may have stored the stage for reuse or resuming."""
    if not state.ended or state.spec is None or not has_keys(state, stage):
        return False
    return state.phase is not JobPhase.READY or state.spec.reuse is not None


def _state(state: JobState, stage: int, number: int, task: JobTask) -> TaskState:
    if task.done:
        return TaskState.DONE
    if task.running:
        return TaskState.RUNNING
    if state.has_failed((stage, number)):
        return TaskState.FAILED
    is_ready = not state.ended and state.may_begin((stage, number))
    return TaskState.WAITING if is_ready else TaskState.PENDING


def running_attempt(number: int, attempt: Attempt) -> TaskAttempt:
    """Return the `TaskAttempt` that describes an attempt which is still running."""
    node, since, backup = attempt.node, attempt.at, attempt.backup
    return TaskAttempt(number, node, since, 0.0, AttemptState.RUNNING, backup=backup)


def _input(state: JobState, stage: int, task: JobTask) -> tuple[str, str, int]:
    """Return a description of a task's inputs, their node if grouped by node, and their count."""
    assert state.spec is not None
    sources = len(task.sources)
    if stage == 0 or task.is_scan:
        if not (numbers := task.input_numbers) or state.inputs is None:
            return "", "", 0
        first = state.inputs[numbers[0]]
        return first.described or next(iter(first.urls), ""), "", len(numbers)
    before, grouping = state.stage_name(stage - 1), state.spec.stages[stage].grouping
    if grouping is Grouping.SPLIT:
        return f"{before} {task.sources[0][0]}" if sources else "", "", sources
    if grouping in READING_ALL:
        sources = len(state.stages[stage - 1].tasks)
    has_label = grouping in (Grouping.GROUP_LABEL, Grouping.GROUP_NODE_LABEL)
    part = f"partition {task.label} of" if has_label else "all of"
    if task.last_label not in (None, task.label):
        part = f"partitions {task.label} to {task.last_label} of"
    if task.share != WHOLE:
        part = f"share {task.share[0] + 1}/{task.share[1]} of {part}"
    return f"{part} {before}", task.node if grouping in BY_NODE else "", sources
