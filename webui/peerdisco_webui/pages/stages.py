"""The pages of a stage and of a task, and the report on stages that a job's page shows."""

import asyncio
import math
from dataclasses import dataclass, field, replace
from functools import partial

from aiohttp import web

from peerdisco_common.display import standing_out
from peerdisco_common.rest.errors import NotFound
from peerdisco_common.rest.jobs import JobView
from peerdisco_common.rest.tasks import JobTimeline, SlowTaskView, StageTimes, TaskList
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.wire import query_int
from peerdisco_webui.pages.frame import Frame, Page
from peerdisco_webui.plan_tree import TreeRow, draw_tree
from peerdisco_webui.ports import JobDetails, Tasks, Views
from peerdisco_webui.readings import Readings
from peerdisco_webui.stage_picture import Picture, build_picture
from peerdisco_webui.task_timeline import build_timeline
from peerdisco_webui.timeline import Encoded

TASKS_PER_PAGE = 50
NUMBER_DIGITS_MAX = 9
REPORT_WAIT_S = 0.15
"""How long a page waits for a new report on a job's stages before it uses the previous one."""
SPANS_PER_S = 200
"""A running job's report is cached for one second per this many timeline spans.

Reports with many spans are slow to build.
"""


@dataclass(frozen=True, slots=True)
class Report:
    """The data about a job's stages that the macros of `stage_parts.html` show.

    Attributes:
        stages: The timings of the stages that have started, by stage number.
        spans: The number of spans in the timeline.
        is_missing: Whether the job's nodes have not sent the timeline yet.
        problem: The error, if fetching the timeline has failed.
        plan: The tree of a query's steps; empty for other jobs.
        sql: The SQL of a query, if the user wrote it in SQL.
    """

    job: str = ""
    picture: Picture | None = None
    stages: dict[int, StageTimes] = field(default_factory=dict)
    timeline: Encoded | None = None
    spans: int = 0
    is_missing: bool = False
    problem: str = ""
    diagnosis: str = ""
    usage: str = ""
    plan: list[TreeRow] = field(default_factory=list)
    sql: str = ""

    def find_slow_tasks(self, only: int | None = None) -> list[tuple[int, SlowTaskView]]:
        """Return the unusually slow tasks with their stage numbers, running tasks first.

        If `only` is given, only the stage with that number is considered.
        """
        return standing_out(entry for entry in self.stages.items() if only in (None, entry[0]))


class StageReports:
    """Builds and caches the reports on jobs' stages.

    A finished job's report is built once. A running job's report is rebuilt less often the larger
    it is.
    """

    def __init__(self, tasks: Tasks, details: JobDetails, readings: Readings) -> None:
        self._details = details
        self._tasks = tasks
        self._readings = readings

    async def get(self, job: JobView) -> Report:
        """Return the latest report on a job's stages, marked as missing if there is none yet."""
        reading = await self._readings.get(
            ("report", job.name, job.submitted_at, job.finished_at),  # job names may be reused
            partial(self._load, job),
            is_polled=True,
            wait_s=REPORT_WAIT_S,
            fresh_for_s=lambda report: math.inf if job.finished_at else report.spans / SPANS_PER_S,
        )
        problem = reading.error.problem().detail if reading.error else ""
        report = reading.value or Report(is_missing=True, problem=problem)
        return replace(report, job=job.name, picture=build_picture(job, report.plan))

    async def _load(self, job: JobView) -> Report:
        times = await self._tasks.timeline(job.name)
        # Build the report in a thread, since thousands of spans would block the event loop.
        report = await asyncio.get_running_loop().run_in_executor(None, _build_report, times, job)
        # Only queries describe their stages.
        if not any(stage.description for stage in job.stages):
            return report
        description = await self._details.description(job, first=0, limit=1)
        return replace(report, plan=draw_tree(description.plan), sql=description.sql)


def _build_report(times: JobTimeline, job: JobView) -> Report:
    return Report(
        stages={} if job.sampling else dict(enumerate(times.stages)),
        timeline=Encoded(build_timeline(times, job).encode())
        if times.spans or times.builds
        else None,
        spans=len(times.spans),
        diagnosis=f"{times.diagnosis.text if times.diagnosis else ''} {times.waiting}".strip(),
        usage=times.usage.text if times.usage else "",
    )


class StagePages:
    """The request handlers for the pages of stages and tasks."""

    def __init__(self, frame: Frame, views: Views, reports: StageReports) -> None:
        self._frame = frame
        self._views = views
        self._reports = reports

    def routes(self) -> tuple[Route, ...]:
        return (
            self._frame.route("/jobs/{name}/stages/{stage}", self.stage),
            self._frame.route("/jobs/{name}/stages/{stage}/tasks/{task}", self.task),
            self._frame.route("/jobs/{name}/stages/{stage}/tasks/{task}/stack", self.stack),
        )

    async def stage(self, request: web.Request) -> Page:
        """Show a stage's quantiles and one page of its tasks."""
        job, number = await self._find_stage(request)
        only = request.query.get("only", "all")
        first = query_int(request, "first", 0, most=10**NUMBER_DIGITS_MAX)
        return Page(
            "stage.html",
            job=job,
            number=number,
            page=await self._list_tasks(job, number, only=only, first=first, limit=TASKS_PER_PAGE),
            report=await self._reports.get(job),
            only=only,
            first=first,
            per_page=TASKS_PER_PAGE,
        )

    async def task(self, request: web.Request) -> Page:
        """Show one task and its attempts."""
        job, number = await self._find_stage(request)
        text = request.match_info["task"]
        task_list = None
        if _is_number(text):
            task_list = await self._list_tasks(job, number, only="all", first=int(text), limit=1)
        if task_list is None or not task_list.tasks:
            raise NotFound(f"stage {number} of job {job.name} has no task {text[:20]}")
        return Page("task.html", job=job, number=number, task=task_list.tasks[0])

    async def stack(self, request: web.Request) -> Page:
        """Show the current stack trace of each running attempt of a task."""
        job, number = await self._find_stage(request)
        text = request.match_info["task"]
        if not _is_number(text):
            raise NotFound(f"stage {number} of job {job.name} has no task {text[:20]}")
        stack_list = await self._views.tasks.stacks(job.name, number, int(text))
        return Page(
            "task_stack.html", job=job, number=number, task=int(text), stacks=stack_list.stacks
        )

    async def _find_stage(self, request: web.Request) -> tuple[JobView, int]:
        """Return the job and the stage number that the request's path names. Raises NotFound."""
        name = request.match_info["name"]
        job = await self._frame.read_shared(request, self._views.jobs.status, name)
        text = request.match_info["stage"]
        if not _is_number(text) or int(text) >= len(job.stages):
            raise NotFound(f"job {job.name} has no stage {text[:20]}")
        return job, int(text)

    async def _list_tasks(
        self, job: JobView, stage: int, *, only: str, first: int, limit: int
    ) -> TaskList:
        if job.sampling:  # the current tasks sample keys, and belong to none of the job's stages
            return TaskList(tasks=(), total=0)
        return await self._views.tasks.tasks(job.name, stage, only=only, first=first, limit=limit)


def _is_number(text: str) -> bool:
    return text.isdecimal() and len(text) <= NUMBER_DIGITS_MAX
