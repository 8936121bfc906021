"""Lists of jobs for the pages, which load quickly even when most nodes are down.

Nodes of earlier releases list their jobs without stages. `StageLoader` adds them for the progress
bars: once for an ended job, which never changes, and for every page for a running one.

Listing jobs waits for nodes that do not respond, so `NewestJobs` does it in the background for the
front page. A list that arrives too late for one page is shown by the next.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, replace

import msgspec
from aiohttp import web

from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.errors import ApiError
from peerdisco_common.rest.jobs import JobSummary
from peerdisco_webui.ports import Jobs

SHOWN_MAX = 12
NEWEST_TIMEOUT_S = 0.15
"""How long the front page waits before it shows the previous list."""
OUTDATED_S = 3.0
"""The age from which the front page marks its list of jobs as outdated."""

CACHED_MAX = 1000
CONCURRENT_MAX = 8
STAGES_TIMEOUT_S = 1.0
"""How long a page waits for stages: a job whose nodes are down takes seconds to time out."""


class StageLoader:
    """Adds the stages to the jobs of a list, a few at a time; ended jobs are cached."""

    def __init__(self, jobs: Jobs) -> None:
        self._jobs = jobs
        self._ended: BoundedDict[tuple[str, float], JobSummary] = BoundedDict(CACHED_MAX)
        """By name and time of submission, since a purged name may be used again."""
        self._semaphore = asyncio.Semaphore(CONCURRENT_MAX)

    async def of(self, jobs: Sequence[JobSummary]) -> list[JobSummary]:
        """Return the jobs in order, with their stages added unless these arrive too late."""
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
        if (ended := self._ended.get((job.name, job.submitted_at))) is not None:
            return ended
        try:
            async with self._semaphore:
                status = await self._jobs.status(job.name)
        except (ApiError, OSError):
            return job
        # The status of a large job is megabytes of results, which no list shows.
        full = msgspec.convert(status, JobSummary, from_attributes=True)
        if full.state.is_final:
            self._ended[job.name, full.submitted_at] = full
        return full


@dataclass(frozen=True, slots=True)
class Newest:
    """The latest known list of the newest jobs.

    Attributes:
        more: Whether there are older jobs.
        incomplete: Whether some jobs may be missing or outdated.
    """

    jobs: Sequence[JobSummary] = ()
    more: bool = False
    incomplete: bool = True


class NewestJobs:
    """Fetches the newest jobs; concurrent pages share one request."""

    def __init__(self, jobs: Jobs, progress: StageLoader) -> None:
        self._jobs = jobs
        self._progress = progress
        self._group: asyncio.TaskGroup | None = None
        self._fetching: asyncio.Task[Exception | None] | None = None
        self._known, self._known_at = Newest(), -math.inf

    async def serve(self, _: web.Application) -> AsyncIterator[None]:
        """Run the background requests while the application serves."""
        async with asyncio.TaskGroup() as self._group:
            yield
            if self._fetching is not None:
                self._fetching.cancel()

    async def get(self) -> Newest:
        """Return the newest jobs, or the last known ones if the cluster is slow."""
        assert self._group is not None, "requests come while the application serves"
        fetching = self._fetching
        if fetching is None or fetching.done():
            fetching = self._fetching = self._group.create_task(self._fetch())
        done, _ = await asyncio.wait([fetching], timeout=NEWEST_TIMEOUT_S)
        if not done:
            is_outdated = asyncio.get_running_loop().time() > self._known_at + OUTDATED_S
            return replace(self._known, incomplete=self._known.incomplete or is_outdated)
        if (error := fetching.result()) is not None:
            raise error
        return self._known

    async def _fetch(self) -> Exception | None:
        try:
            page = await self._jobs.list(limit=SHOWN_MAX, with_stages=True, is_periodic=True)
            jobs = await self._progress.of(page.jobs)
        except Exception as error:  # raised in the waiting page; the next page retries
            return error
        self._known = Newest(jobs, bool(page.next), page.incomplete)
        self._known_at = asyncio.get_running_loop().time()
        return None
