"""The pages of jobs, their stages and tasks."""

from __future__ import annotations

import asyncio

from aiohttp import web

from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.wire import query_int
from peerdisco_webui.job_lists import StageLoader
from peerdisco_webui.pages.frame import Frame, Page
from peerdisco_webui.ports import Views
from peerdisco_webui.rest.errors import ApiError, NotFound
from peerdisco_webui.rest.jobs import JobView
from peerdisco_webui.rest.tasks import JobTimeline
from peerdisco_webui.task_timeline import timeline_of

JOBS_PER_PAGE = 50
EVENTS_SHOWN = 100
TASKS_PER_PAGE = 100
TIMELINE_TIMEOUT_S = 1.5
"""How long a job's page waits for the timeline before it is rendered without one."""


class JobPages:
    """Their handlers."""

    def __init__(self, frame: Frame, views: Views, progress: StageLoader) -> None:
        self._frame = frame
        self._views = views
        self._progress = progress

    def routes(self) -> tuple[Route, ...]:
        return (
            self._frame.route("/jobs", self.jobs),
            self._frame.route("/jobs/{name}", self.job),
            self._frame.route("/jobs/{name}/stages/{stage}", self.stage),
        )

    async def jobs(self, request: web.Request) -> Page:
        """All jobs, newest first, filtered by a prefix."""
        prefix = request.query.get("prefix", "")
        page = await self._views.jobs.list(
            prefix=prefix, after=request.query.get("after", ""), limit=JOBS_PER_PAGE
        )
        jobs = await self._progress.of(page.jobs)
        return Page(
            "jobs.html",
            jobs=jobs,
            next=page.next,
            prefix=prefix,
            incomplete=page.incomplete,
        )

    async def job(self, request: web.Request) -> Page:
        """One job: stages, timeline, attempts, error, results, events."""
        job = await self._views.jobs.status(request.match_info["name"])
        times = await self._times(job.name)
        events = await self._views.jobs.events(job.name, after=0, limit=1000)
        shown = len(events) if request.query.get("events") == "all" else EVENTS_SHOWN
        return Page(
            "job.html",
            job=job,
            is_kept=await self._is_kept(job),
            events=events[::-1][:shown],
            more_events=len(events) > shown,
            times=times,
            timeline=timeline_of(times, job) if times else None,
        )

    async def _is_kept(self, job: JobView) -> bool:
        """Whether it has left finished tasks, and they are not known to be dropped."""
        try:
            return bool(job.resumable_until and await self._views.jobs.resumable_stages(job.name))
        except ApiError:
            return True

    async def _times(self, job: str) -> JobTimeline | None:
        """The job's timeline; None if it is not available in time."""
        try:
            async with asyncio.timeout(TIMELINE_TIMEOUT_S):
                return await self._views.tasks.timeline(job)
        except (ApiError, OSError):
            return None

    async def stage(self, request: web.Request) -> Page:
        """The tasks of one stage of a job, a page at a time."""
        job = await self._views.jobs.status(request.match_info["name"])
        number = request.match_info["stage"]
        if not number.isdecimal() or len(number) > 9 or int(number) >= len(job.stages):
            raise NotFound(f"job {job.name} has no stage {number[:20]}")
        only = request.query.get("only", "all")
        first = query_int(request, "first", 0, most=10**9)
        tasks = await self._views.tasks.tasks(
            job.name, int(number), only=only, first=first, limit=TASKS_PER_PAGE
        )
        return Page("stage.html", job=job, number=int(number), page=tasks, only=only, first=first)
