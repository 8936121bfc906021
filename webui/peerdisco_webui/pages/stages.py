"""The page of a stage and its tasks, and what the page of a job shows of its stages."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from aiohttp import web

from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.wire import query_int
from peerdisco_webui.pages.frame import Frame, Page
from peerdisco_webui.ports import Tasks, Views
from peerdisco_webui.rest.errors import ApiError, NotFound
from peerdisco_webui.rest.jobs import JobView
from peerdisco_webui.rest.tasks import JobTimeline
from peerdisco_webui.task_timeline import timeline_of
from peerdisco_webui.timeline import Timeline

TASKS_PER_PAGE = 100
REPORT_TIMEOUT_S = 1.5
"""How long a page waits for the report before it is rendered without one."""


@dataclass(frozen=True, slots=True)
class Report:
    """What the macros of `stage_parts.html` show; empty if it is not available in time."""

    times: JobTimeline | None = None
    timeline: Timeline | None = None


class StageReports:
    """Fetches reports."""

    def __init__(self, tasks: Tasks) -> None:
        self._tasks = tasks

    async def of(self, job: JobView) -> Report:
        """The report on a job."""
        try:
            async with asyncio.timeout(REPORT_TIMEOUT_S):
                times = await self._tasks.timeline(job.name)
        except (ApiError, OSError):
            return Report()
        return Report(times, timeline_of(times, job))


class StagePages:
    """Their handlers."""

    def __init__(self, frame: Frame, views: Views, reports: StageReports) -> None:
        self._frame = frame
        self._views = views
        self._reports = reports

    def routes(self) -> tuple[Route, ...]:
        return (self._frame.route("/jobs/{name}/stages/{stage}", self.stage),)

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
