"""The pages, rendered on the server; `static/live.js` refreshes them every two seconds.

Without JavaScript a reload does the same. The REST API has everything that they show.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable

from aiohttp import hdrs, web

from peerdisco_common.urls import INPUT_TAG, JOB_TAG
from peerdisco_webui.assets import Assets
from peerdisco_webui.http.security import GRANTED, Access
from peerdisco_webui.http.wire import BROWSER_CHALLENGE, query_int, tag_name
from peerdisco_webui.job_lists import NewestJobs, StageLoader
from peerdisco_webui.ports import Views
from peerdisco_webui.rest.errors import ApiError, NotFound
from peerdisco_webui.rest.jobs import JobView
from peerdisco_webui.rest.messages import TagPage
from peerdisco_webui.rest.tasks import JobTimeline
from peerdisco_webui.sizes import Sizes
from peerdisco_webui.task_timeline import timeline_of
from peerdisco_webui.verdict import summarize

JOBS_PER_PAGE = 50
TAGS_PER_PAGE = 50
URLS_PER_PAGE = 200
EVENTS_SHOWN = 100
TASKS_PER_PAGE = 100
TIMELINE_TIMEOUT_S = 1.5
"""How long a job's page waits for the timeline before it is rendered without one."""

JOBS_TAGS = (INPUT_TAG.removesuffix(":"), JOB_TAG + "~")
"""The range of names of jobs' own tags, which usually outnumber those of users."""

PAGE_HEADERS = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
        "connect-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
    ),
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cache-Control": "no-cache",
}


class Pages:
    """The handlers that respond with HTML."""

    def __init__(self, views: Views, wall_time: Callable[[], float]) -> None:
        self._views = views
        self._wall_time = wall_time
        self._assets = Assets()
        self._sizes = Sizes(views.tags, views.blobs)
        self._progress = StageLoader(views.jobs)
        self.newest = NewestJobs(views.jobs, self._progress)

    async def cluster(self, request: web.Request) -> web.Response:
        """Verdict, members, newest jobs."""
        await self._views.cluster.refresh()
        return self._page(request, "cluster.html", newest=await self.newest.get())

    async def jobs(self, request: web.Request) -> web.Response:
        """All jobs, newest first, filtered by a prefix."""
        prefix = request.query.get("prefix", "")
        page = await self._views.jobs.list(
            prefix=prefix, after=request.query.get("after", ""), limit=JOBS_PER_PAGE
        )
        jobs = await self._progress.of(page.jobs)
        return self._page(
            request,
            "jobs.html",
            jobs=jobs,
            next=page.next,
            prefix=prefix,
            incomplete=page.incomplete,
        )

    async def job(self, request: web.Request) -> web.Response:
        """One job: stages, timeline, attempts, error, results, events."""
        job = await self._views.jobs.status(request.match_info["name"])
        times = await self._times(job.name)
        events = await self._views.jobs.events(job.name, after=0, limit=1000)
        shown = len(events) if request.query.get("events") == "all" else EVENTS_SHOWN
        return self._page(
            request,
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

    async def stage(self, request: web.Request) -> web.Response:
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
        return self._page(
            request, "stage.html", job=job, number=int(number), page=tasks, only=only, first=first
        )

    async def data(self, request: web.Request) -> web.Response:
        """Tags with their number of blobs and their size; those of jobs only when asked for."""
        prefix, after = request.query.get("prefix", ""), request.query.get("after", "")
        page = await self._views.tags.list(prefix, after=after, limit=TAGS_PER_PAGE)
        if not prefix:
            page = await self._without_jobs(page)
        rows = await self._sizes.of_tags(page.names)
        return self._page(request, "data.html", page=page, rows=rows, prefix=prefix)

    async def _without_jobs(self, page: TagPage) -> TagPage:
        first, last = JOBS_TAGS
        before = tuple(name for name in page.names if name < first)
        if len(before) == len(page.names) or page.names[len(before)] > last:
            return page
        rest = await self._views.tags.list("", after=last, limit=TAGS_PER_PAGE)
        return TagPage(
            names=before + rest.names, next=rest.next, missing=max(page.missing, rest.missing)
        )

    async def tag(self, request: web.Request) -> web.Response:
        """One tag: attributes and URLs."""
        tag = await self._views.tags.tag(tag_name(request), stale_ok=True)
        rows = await self._sizes.of_urls(tag.urls[:URLS_PER_PAGE])
        return self._page(request, "tag.html", tag=tag, rows=rows, total=len(tag.urls))

    async def login(self, request: web.Request) -> web.Response:
        """The target of login links; reveals nothing about the cluster."""
        return self._login(request, 200)

    def login_needed(self, request: web.Request) -> web.Response:
        """The login page with status 401, for a request without a session."""
        response = self._login(request, 401)
        response.headers[hdrs.WWW_AUTHENTICATE] = BROWSER_CHALLENGE
        return response

    def _login(self, request: web.Request, status: int) -> web.Response:
        is_local = not request.secure  # without TLS a listener is on loopback
        return self._html(self._assets.render("login.html", is_local=is_local), status)

    async def static(self, request: web.Request) -> web.Response:
        """A style sheet, script or icon; its URL changes with its content."""
        file = self._assets.static.get(request.match_info["name"])
        if file is None:
            raise NotFound("file not found")
        headers = PAGE_HEADERS | {"Cache-Control": "public, max-age=31536000, immutable"}
        return web.Response(body=file.content, content_type=file.content_type, headers=headers)

    async def favicon(self, request: web.Request) -> web.Response:
        """The icon under the name that browsers guess."""
        del request
        icon = self._assets.static["icon.svg"]
        return web.Response(body=icon.content, content_type=icon.content_type, headers=PAGE_HEADERS)

    def problem(self, request: web.Request, error: ApiError) -> web.Response:
        """A failure as a page."""
        return self._page(request, "problem.html", status=error.status, problem=error.problem())

    def _page(
        self, request: web.Request, template: str, *, status: int = 200, **context: object
    ) -> web.Response:
        members = self._views.cluster.members()
        html = self._assets.render(
            template,
            cluster=summarize(self._views.cluster.status(), members),
            members=members,
            now=self._wall_time(),
            scheme=request.scheme,
            path=request.path,
            may_write=request.get(GRANTED, Access.PUBLIC) >= Access.WRITE,
            may_manage=request.get(GRANTED, Access.PUBLIC) >= Access.ADMIN,
            **context,
        )
        etag = f'"{hashlib.sha256(html.encode()).hexdigest()[:32]}"'
        if status == 200 and request.headers.get(hdrs.IF_NONE_MATCH) == etag:
            return web.Response(status=304, headers=PAGE_HEADERS | {hdrs.ETAG: etag})
        response = self._html(html, status)
        response.headers[hdrs.ETAG] = etag
        return response

    @staticmethod
    def _html(text: str, status: int) -> web.Response:
        return web.Response(
            text=text, status=status, content_type="text/html", headers=PAGE_HEADERS
        )
