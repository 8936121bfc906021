"""The pages of tags and their files."""

from __future__ import annotations

from aiohttp import web

from peerdisco_common.urls import INPUT_TAG, JOB_TAG, lists_code
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import may_write
from peerdisco_webui.http.wire import tag_name
from peerdisco_webui.pages.frame import Frame, Page
from peerdisco_webui.ports import Views
from peerdisco_webui.rest.messages import TagPage
from peerdisco_webui.sizes import Sizes, chunk_downloads

TAGS_PER_PAGE = 50
URLS_PER_PAGE = 200
JOBS_TAGS = (INPUT_TAG.removesuffix(":"), JOB_TAG + "~")
"""The range of names of jobs' own tags, which usually outnumber those of users."""


class DataPages:
    """Their handlers."""

    def __init__(self, frame: Frame, views: Views) -> None:
        self._frame = frame
        self._views = views
        self._sizes = Sizes(views.tags, views.blobs)

    def routes(self) -> tuple[Route, ...]:
        return (
            self._frame.route("/data", self.data),
            self._frame.route("/data/{name}", self.tag),
        )

    async def data(self, request: web.Request) -> Page:
        """Tags with their number of blobs and their size; those of jobs only when asked for."""
        prefix, after = request.query.get("prefix", ""), request.query.get("after", "")
        page = await self._views.tags.list(prefix, after=after, limit=TAGS_PER_PAGE)
        if not prefix:
            page = await self._without_jobs(page)
        names = [name for name in page.names if may_write(request) or not lists_code(name)]
        rows = await self._sizes.of_tags(names)
        return Page("data.html", page=page, rows=rows, prefix=prefix)

    async def _without_jobs(self, page: TagPage) -> TagPage:
        first, last = JOBS_TAGS
        before = tuple(name for name in page.names if name < first)
        if len(before) == len(page.names) or page.names[len(before)] > last:
            return page
        rest = await self._views.tags.list("", after=last, limit=TAGS_PER_PAGE)
        return TagPage(
            names=before + rest.names, next=rest.next, missing=max(page.missing, rest.missing)
        )

    async def tag(self, request: web.Request) -> Page:
        """One tag: attributes and URLs."""
        tag = await self._views.tags.tag(tag_name(request), stale_ok=True)
        rows = await self._sizes.of_urls(tag.urls[:URLS_PER_PAGE])
        return Page(
            "tag.html",
            whole_files=chunk_downloads(tag.name, tag.urls, URLS_PER_PAGE),
            tag=tag,
            rows=rows,
            total=len(tag.urls),
        )
