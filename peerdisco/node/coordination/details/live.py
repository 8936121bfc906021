"""`LiveDetails`: computes the task details of an active job from its replicated state."""

from __future__ import annotations

import asyncio
from collections.abc import Generator
from typing import TypeVar

from peerdisco.node.coordination.details.messages import (
    JobSurvey,
    TaskArchive,
    TaskFilter,
    TaskPage,
    TasksRequest,
)
from peerdisco.node.coordination.details.survey import TASKS_MAX, Surveyor
from peerdisco.node.coordination.details.tasks import task_detail, task_page
from peerdisco.node.coordination.details.watch import Watch
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.task_blocks import BLOCK_TASKS
from peerdisco_common.codec import encode

T = TypeVar("T")

ARCHIVED_BYTES_MAX = 48 << 20
"""The size limit of archived task details. Readers refuse blobs above `RECORD_BYTES_MAX`."""


class LiveDetails:
    """Computes the details of an active job on demand, examining only what has changed."""

    def __init__(self) -> None:
        self._surveyor = Surveyor()
        self._turn = asyncio.Lock()

    async def survey(self, state: JobState, now: float) -> JobSurvey:
        """Return a survey of all the job's attempts. `now` is wall-clock time."""
        async with self._turn:
            return await _in_steps(self._surveyor.survey(state, now))

    async def page(self, state: JobState, now: float, request: TasksRequest) -> TaskPage:
        """Return a page of one stage's tasks. The page is empty if the stage has not begun."""
        is_ranked = request.only in (TaskFilter.FAILED, TaskFilter.SLOWEST)
        found = await self.survey(state, now) if is_ranked else JobSurvey(now)
        stage = request.stage
        if not 0 <= stage < len(state.stages):
            return TaskPage((), 0)
        running = sorted({one.task for one in state.attempts.values() if one.stage == stage})
        tasks = len(state.stages[stage].tasks)
        return task_page(
            request, found, running, tasks, lambda number: task_detail(state, stage, number)
        )


async def archived_tasks(state: JobState, watch: Watch | None = None) -> bytes:
    """Return the encoded `TaskArchive` of an ended job.

    If the tasks are too many or too large, the archive contains only the survey.
    """
    tasks = sum(len(stage.tasks) for stage in state.stages)
    pauses = tasks > BLOCK_TASKS
    found = await _in_steps(Surveyor().survey(state, state.ended_at), pauses=pauses)
    found = watch.survey(found, state) if watch else found
    blocks, bytes_left = [], ARCHIVED_BYTES_MAX
    for number, stage in enumerate(state.stages):
        encoded = []
        if tasks <= TASKS_MAX:
            for start in range(0, len(stage.tasks), BLOCK_TASKS):
                block = range(start, min(start + BLOCK_TASKS, len(stage.tasks)))
                encoded.append(encode(tuple(task_detail(state, number, task) for task in block)))
                bytes_left -= len(encoded[-1])
                if bytes_left < 0:
                    return encode(TaskArchive(found, ()))
                if pauses:
                    await asyncio.sleep(0)
        blocks.append(tuple(encoded))
    return encode(TaskArchive(found, tuple(blocks)))


async def _in_steps(steps: Generator[None, None, T], *, pauses: bool = True) -> T:
    """Run a generator and return its result. With `pauses`, yield to the loop between steps."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result
        if pauses:
            await asyncio.sleep(0)
