"""The web UI's list of schedules, and the page of each schedule with its recent runs."""

from aiohttp import web

from peerdisco_webui.http.routes import Route
from peerdisco_webui.pages.frame import Frame, Page
from peerdisco_webui.ports import Views

RUNS_IN_LIST = 3
NEEDS_ATTENTION = ("held", "failed", "overdue")


class SchedulePages:
    """The handlers of the schedule pages."""

    def __init__(self, frame: Frame, views: Views) -> None:
        self._frame = frame
        self._views = views

    def routes(self) -> tuple[Route, ...]:
        return (
            self._frame.route("/schedules", self.schedules),
            self._frame.route("/schedules/{name}", self.schedule),
        )

    async def schedules(self, _request: web.Request) -> Page:
        """Show all schedules, beginning with those that need attention."""
        page = await self._views.schedules.list()
        ordered = sorted(page.schedules, key=lambda view: view.state not in NEEDS_ATTENTION)
        return Page("schedules.html", schedules=ordered, runs_max=RUNS_IN_LIST).mark_clock_free(
            when=True
        )

    async def schedule(self, request: web.Request) -> Page:
        """Show one schedule with all of its recent runs."""
        view = await self._views.schedules.show(request.match_info["name"])
        return Page("schedules.html", schedules=[view], runs_max=len(view.runs))
