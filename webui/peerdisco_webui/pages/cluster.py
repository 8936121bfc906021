"""The pages of the cluster and its nodes."""

from __future__ import annotations

from aiohttp import web

from peerdisco_webui.http.routes import Route
from peerdisco_webui.job_lists import NewestJobs
from peerdisco_webui.pages.frame import Frame, Page
from peerdisco_webui.ports import Views


class ClusterPages:
    """Their handlers."""

    def __init__(self, frame: Frame, views: Views, newest: NewestJobs) -> None:
        self._frame = frame
        self._views = views
        self._newest = newest

    def routes(self) -> tuple[Route, ...]:
        return (self._frame.route("/", self.cluster),)

    async def cluster(self, request: web.Request) -> Page:
        """Verdict, members, newest jobs."""
        del request
        await self._views.cluster.refresh()
        return Page("cluster.html", newest=await self._newest.get())
