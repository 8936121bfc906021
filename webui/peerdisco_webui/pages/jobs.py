"""The pages of jobs."""

from __future__ import annotations

from aiohttp import web

from peerdisco_webui.http.routes import Route
from peerdisco_webui.job_lists import StageLoader
from peerdisco_webui.pages.frame import Frame, Page
from peerdisco_webui.pages.stages import StageReports
from peerdisco_webui.ports import Views
from peerdisco_webui.rest.errors import ApiError
from peerdisco_webui.rest.jobs import JobView

JOBS_PER_PAGE = 50
EVENTS_SHOWN = 100


class JobPages:
    """Their handlers."""

    def __init__(
        self, frame: Frame, views: Views, progress: StageLoader, reports: StageReports
    ) -> None:
        self._frame = frame
        self._views = views
        self._progress = progress
        self._reports = reports

    def routes(self) -> tuple[Route, ...]:
        return (
            self._frame.route("/jobs", self.jobs),
            self._frame.route("/jobs/{name}", self.job),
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
        events = await self._views.jobs.events(job.name, after=0, limit=1000)
        shown = len(events) if request.query.get("events") == "all" else EVENTS_SHOWN
        return Page(
            "job.html",
            job=job,
            is_kept=await self._is_kept(job),
            events=events[::-1][:shown],
            more_events=len(events) > shown,
            report=await self._reports.of(job),
        )

    async def _is_kept(self, job: JobView) -> bool:
        """Whether it has left finished tasks, and they are not known to be dropped."""
        try:
            return bool(job.resumable_until and await self._views.jobs.resumable_stages(job.name))
        except ApiError:
            return True
