"""The web UI's list of jobs, and the page of a single job with its tabs."""

import asyncio
import contextlib
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple
from urllib.parse import quote

from aiohttp import hdrs, web
from msgspec.structs import replace

from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.errors import ApiError, Unavailable
from peerdisco_common.rest.exports import Preview, PreviewKind
from peerdisco_common.rest.jobs import JobState, JobView
from peerdisco_common.urls import TAG, lists_code, tag_name
from peerdisco_webui.events import EventFilter, level_of
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import query_int
from peerdisco_webui.pages.frame import REFRESH_HEADER, Frame, Page
from peerdisco_webui.pages.runs import load_run
from peerdisco_webui.pages.stages import StageReports
from peerdisco_webui.ports import Views

JOBS_PER_PAGE = 50
EVENTS_PER_PAGE = 100
BAD_RECORDS_SHOWN = 100
INPUTS_PER_PAGE = 50
OVERVIEW_ROWS_MAX = 5
FILTERS = ("text", "name", "owner", "state", "prefix")
SEARCH_WAIT_S = 0.05
PREVIEW_WAIT_S = 0.15
"""How long a newly opened page waits for a preview. A later reload shows it in any case."""
STATUS_TIMEOUT_S = 1.0
"""How long a page waits for a job's status before it shows the last known one."""
DETAILS_TIMEOUT_S = 1.5
KNOWN_MAX = 32

type Values = dict[str, object]
type Tab = Callable[[web.Request, JobView], Awaitable[Values]]


class _Results(NamedTuple):
    """The preview of a job's results, or of the `tag` that the job has written."""

    preview: Preview
    tag: str = ""
    output: str = ""


class JobPages:
    """The request handlers for the list of jobs and for the page of each job."""

    def __init__(self, frame: Frame, views: Views, reports: StageReports) -> None:
        self._frame = frame
        self._views = views
        self._reports = reports
        self._statuses: BoundedDict[str, JobView] = BoundedDict(KNOWN_MAX)
        self._previews: BoundedDict[str, tuple[JobView, Preview]] = BoundedDict(KNOWN_MAX)

    def routes(self) -> tuple[Route, ...]:
        route = self._frame.route
        tabs = {
            "results": self._load_results,
            "errors": self._load_errors,
            "events": self._load_events,
            "inputs": self._load_inputs,
            "purge": self._load_purged,
        }
        return (
            route("/jobs", self.jobs),
            route("/jobs/{name}", partial(self.job, "overview", self._load_overview)),
            *(route(f"/jobs/{{name}}/{tab}", partial(self.job, tab, tabs[tab])) for tab in tabs),
            Route("GET", "/job.html", _redirect_disco_job, Access.READ),
            Route("GET", "/config.html", _redirect_disco_config, Access.READ),
        )

    async def jobs(self, request: web.Request) -> Page:
        """Show the jobs that match the query's filters, newest first."""
        filters = {key: request.query.get(key, "").strip() for key in FILTERS}
        page = await self._views.jobs.list(
            name=filters["name"],
            text=filters["text"],
            owner=filters["owner"],
            state=filters["state"],
            prefix=filters["prefix"],
            after=request.query.get("after", ""),
            limit=JOBS_PER_PAGE,
            wait_s=SEARCH_WAIT_S,
            with_stages=True,
            is_periodic=REFRESH_HEADER in request.headers,
        )
        jobs = page.jobs
        return Page(
            "jobs.html",
            jobs=jobs,
            wanted={key: value for key, value in filters.items() if value},
            next=page.next,
            incomplete=page.incomplete,
            unsearched=page.unsearched,
        ).mark_clock_free(when=all(job.state.is_final for job in jobs))

    async def job(self, tab: str, load_values: Tab, request: web.Request) -> Page:
        """Show one tab of a job's page. `load_values` loads the template values for that tab."""
        job, is_outdated = await self._load_status(request)
        values: Values = {}
        with contextlib.suppress(Unavailable, OSError):
            # The overview handles the failure of each of its parts by itself.
            async with asyncio.timeout(None if tab == "overview" else DETAILS_TIMEOUT_S):
                values = await load_values(request, job)
        values |= {"job": job, "tab": tab, "is_outdated": is_outdated, "is_loaded": bool(values)}
        template = "run.html" if job.program and tab == "overview" else f"job_{tab}.html"
        return Page(template, **values).mark_clock_free(when=job.state.is_final)

    async def _load_status(self, request: web.Request) -> tuple[JobView, bool]:
        """Return a job's status, and a flag that tells whether it is an outdated cached status."""
        name = request.match_info["name"]
        cached = self._statuses.use(name)
        try:
            async with asyncio.timeout(STATUS_TIMEOUT_S if cached else None):
                job = await self._frame.read_shared(request, self._views.jobs.status, name)
        except Unavailable, OSError:
            if cached is None:
                raise
            return cached, True
        # An unchanged status keeps its identity, on which the cache of previews relies.
        if cached is None or job != cached:
            cached = self._statuses[name] = job
        return cached, False

    async def _load_overview(self, request: web.Request, job: JobView) -> Values:
        """Load the data for a job's overview tab, such as its results and its timeline."""
        if job.program:
            return {"run": await load_run(self._views, job.name)}
        results = await self._load_preview(request, job)
        if results and len(results.preview.rows) > OVERVIEW_ROWS_MAX:
            brief = replace(
                results.preview, rows=results.preview.rows[:OVERVIEW_ROWS_MAX], has_more=True
            )
            results = results._replace(preview=brief)
        return {
            "results": results,
            "is_kept": await self._may_resume(job),
            "report": await self._reports.get(job),
        }

    async def _load_purged(self, _: web.Request, job: JobView) -> Values:
        return {"run": await load_run(self._views, job.name) if job.program else None}

    async def _load_results(self, request: web.Request, job: JobView) -> Values:
        return {"results": await self._load_preview(request, job)}

    async def _load_errors(self, _: web.Request, job: JobView) -> Values:
        bad_records = None
        if job.bad_records:
            with contextlib.suppress(ApiError, OSError):  # the errors are worth showing anyway
                async with asyncio.timeout(DETAILS_TIMEOUT_S / 2):
                    bad_records = await self._views.bad_records.first(job.name, BAD_RECORDS_SHOWN)
        return {
            "errors": await self._views.job_details.errors(job),
            "bad_records": bad_records,
            "run": await load_run(self._views, job.name) if job.schedule else None,
        }

    async def _load_events(self, request: web.Request, job: JobView) -> Values:
        event_filter = EventFilter.of(request.query)
        before = query_int(request, "before", 1 << 53, most=1 << 53)
        events = await self._views.jobs.events(job.name, after=0, limit=sys.maxsize)
        matching = [event for event in reversed(events) if event_filter.selects(event)]
        older = [event for event in matching if event.number < before]
        return {
            "events": [(event, level_of(event)) for event in older[:EVENTS_PER_PAGE]],
            "found": len(matching),
            "has_older": len(older) > EVENTS_PER_PAGE,
            "nodes": sorted({event_filter.node, *(event.node for event in events)} - {""}),
        }

    async def _load_inputs(self, request: web.Request, job: JobView) -> Values:
        first = query_int(request, "first", 0, most=10**9)
        description = await self._views.job_details.description(
            job, first=first, limit=INPUTS_PER_PAGE
        )
        return {
            "description": description,
            "first": first,
            "previous": max(0, first - INPUTS_PER_PAGE),
        }

    async def _load_preview(self, request: web.Request, job: JobView) -> _Results | None:
        """Return a preview of the job's results or output tag, or None unless the job succeeded."""
        if job.state is not JobState.READY:
            return None
        exports = self._views.exports
        wait_s = 0.0 if REFRESH_HEADER in request.headers else PREVIEW_WAIT_S
        previewed_job, preview = self._previews.use(job.name) or (None, None)
        if preview is None or previewed_job is not job:  # cached: many results make a preview slow
            preview = await exports.results_preview(job, wait_s=wait_s)
            if preview.kind not in (PreviewKind.PENDING, PreviewKind.NONE):
                self._previews[job.name] = job, preview
        tag = tag_name(preview.output)
        if preview.output.startswith(TAG) and not lists_code(tag):
            with contextlib.suppress(ApiError, OSError):  # the tag may be deleted or protected
                async with asyncio.timeout(DETAILS_TIMEOUT_S):
                    content = await exports.file_preview(tag, wait_s=wait_s)
                return _Results(content, tag, preview.output)
        return _Results(preview, output=preview.output)

    async def _may_resume(self, job: JobView) -> bool:
        """Return True if a job's finished tasks may still be available for resuming it."""
        if job.resumable_until <= self._frame.wall_time():
            return False
        try:
            async with asyncio.timeout(DETAILS_TIMEOUT_S):
                return await self._views.jobs.can_resume(job)
        except ApiError, OSError:
            return True


async def _redirect_disco_job(request: web.Request) -> web.Response:
    """Redirect Disco's `job.html?name=` to the job's page."""
    name = quote(request.query.get("name", ""), safe="")
    return web.Response(status=302, headers={hdrs.LOCATION: f"/jobs/{name}".removesuffix("/")})


async def _redirect_disco_config(_: web.Request) -> web.Response:
    return web.Response(status=302, headers={hdrs.LOCATION: "/settings"})
