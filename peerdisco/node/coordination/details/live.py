"""`LiveDetails`: computes the task details of an active job from its replicated state."""

import asyncio
from collections.abc import Generator
from functools import partial

from peerdisco.node.coordination.details.collector import TASKS_MAX, StatisticsCollector
from peerdisco.node.coordination.details.messages import (
    JobStatistics,
    TaskArchive,
    TaskFilter,
    TaskPage,
    TasksRequest,
)
from peerdisco.node.coordination.details.progress import LiveProgress
from peerdisco.node.coordination.details.tasks import build_task_page, describe_task
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.task_blocks import BLOCK_TASKS
from peerdisco_common.codec import encode

ARCHIVED_BYTES_MAX = 48 << 20
"""The size limit of archived task details. Readers refuse blobs above `RECORD_BYTES_MAX`."""


class LiveDetails:
    """Computes the details of an active job on demand, examining only what has changed."""

    def __init__(self) -> None:
        self._collector = StatisticsCollector()
        self._lock = asyncio.Lock()

    async def collect_statistics(self, state: JobState, now: float) -> JobStatistics:
        """Return the timeline and statistics of the job's attempts. `now` is wall-clock time."""
        async with self._lock:
            return await _run_steps(self._collector.collect(state, now))

    async def list_tasks(self, state: JobState, now: float, request: TasksRequest) -> TaskPage:
        """Return a page of one stage's tasks. The page is empty if the stage has not begun."""
        statistics = JobStatistics(now)
        if request.only in (TaskFilter.FAILED, TaskFilter.SLOWEST):
            statistics = await self.collect_statistics(state, now)
        stage = request.stage
        if not 0 <= stage < len(state.stages):
            return TaskPage((), 0)
        running = {attempt.task for attempt in state.attempts.values() if attempt.stage == stage}
        return build_task_page(
            request,
            statistics,
            running=sorted(running),
            task_count=len(state.stages[stage].tasks),
            read_task=partial(describe_task, state, stage),
        )


async def encode_task_archive(state: JobState, progress: LiveProgress | None = None) -> bytes:
    """Return the encoded `TaskArchive` of an ended job.

    If the tasks are too many or too large, the archive contains only the statistics.
    """
    task_count = sum(len(stage.tasks) for stage in state.stages)
    should_yield = task_count > BLOCK_TASKS
    steps = StatisticsCollector().collect(state, state.ended_at)
    statistics = await _run_steps(steps, should_yield=should_yield)
    if progress is not None:
        statistics = progress.add_to_statistics(statistics, state)
    if task_count > TASKS_MAX:
        return encode(TaskArchive(statistics, blocks=((),) * len(state.stages)))
    blocks_by_stage = []
    bytes_left = ARCHIVED_BYTES_MAX
    for number, stage in enumerate(state.stages):
        blocks = []
        for start in range(0, len(stage.tasks), BLOCK_TASKS):
            tasks = range(start, min(start + BLOCK_TASKS, len(stage.tasks)))
            block = encode(tuple(describe_task(state, number, task) for task in tasks))
            blocks.append(block)
            bytes_left -= len(block)
            if bytes_left < 0:
                return encode(TaskArchive(statistics, blocks=()))
            if should_yield:
                await asyncio.sleep(0)
        blocks_by_stage.append(tuple(blocks))
    return encode(TaskArchive(statistics, blocks=tuple(blocks_by_stage)))


async def _run_steps[T](steps: Generator[None, None, T], *, should_yield: bool = True) -> T:
    """Run a generator to its end, and return its result.

    By default, other asyncio tasks can run between the generator's steps.
    """
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result
        if should_yield:
            await asyncio.sleep(0)
