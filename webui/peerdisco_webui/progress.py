"""The stages of jobs in a list, for those that the list itself does not include.

A list of jobs is cheap because it leaves their stages out; the pages want bars. What an ended job
did never changes, so it is asked for once; a running job is asked each time a page is drawn.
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
PATIENCE_S = 1.0
"""So long a page waits for stages: a job whose nodes are gone takes seconds to say nothing."""


class Progress:
    """Fills in stages, a few jobs at a time."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._ended: OrderedDict[str, JobSummary] = OrderedDict()
        self._gate = asyncio.Semaphore(CONCURRENT_MAX)

    async def of(self, jobs: Sequence[JobSummary]) -> list[JobSummary]:
        """The same jobs in the same order; one that does not answer in time stays as it was."""
        filled = list(jobs)

        async def fill(place: int, job: JobSummary) -> None:
            filled[place] = await self._fill(job)

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as group:
                for place, job in enumerate(jobs):
                    group.create_task(fill(place, job))
        return filled

    async def _fill(self, job: JobSummary) -> JobSummary:
        if job.stages:
            return job
        if job.name in self._ended:
            return self._ended[job.name]
        try:
            async with self._gate:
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
