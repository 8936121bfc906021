"""Adds the stages to jobs in a list, for their progress bars.

A list of jobs is cheap because it omits their stages. An ended job never changes, so it is fetched
once; a running job is fetched for every page.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import OrderedDict
from collections.abc import Sequence

import msgspec

from peerdisco_webui.ports import Jobs
from peerdisco_webui.rest.errors import ApiError
from peerdisco_webui.rest.jobs import JobSummary

CACHED_MAX = 1000
CONCURRENT_MAX = 8
STAGES_TIMEOUT_S = 1.0
"""How long a page waits for stages: a job whose nodes are down takes seconds to time out."""


class StageLoader:
    """Adds the stages to the jobs of a list, a few at a time; ended jobs are cached."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._ended: OrderedDict[str, JobSummary] = OrderedDict()
        self._semaphore = asyncio.Semaphore(CONCURRENT_MAX)

    async def of(self, jobs: Sequence[JobSummary]) -> list[JobSummary]:
        """The same jobs in the same order; one that does not respond in time is unchanged."""
        filled = list(jobs)

        async def fill(place: int, job: JobSummary) -> None:
            filled[place] = await self._fill(job)

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(STAGES_TIMEOUT_S), asyncio.TaskGroup() as group:
                for place, job in enumerate(jobs):
                    group.create_task(fill(place, job))
        return filled

    async def _fill(self, job: JobSummary) -> JobSummary:
        if job.stages:
            return job
        if job.name in self._ended:
            return self._ended[job.name]
        try:
            async with self._semaphore:
                status = await self._jobs.status(job.name)
        except (ApiError, OSError):
            return job
        # The status of a large job is megabytes of results, which no list shows.
        full = msgspec.convert(status, JobSummary, from_attributes=True)
        if full.state.is_final:
            self._ended[job.name] = full
            while len(self._ended) > CACHED_MAX:
                self._ended.popitem(last=False)
        return full
