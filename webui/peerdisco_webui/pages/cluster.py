"""The web UI's front page, the list of cluster events, and the page of each node."""

from __future__ import annotations

from functools import partial

from aiohttp import web

from peerdisco_common.background import both
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.activity import History, NodeLog
from peerdisco_webui.charts import WINDOWS_MIN, Chart, charts
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.job_lists import NewestJobs
from peerdisco_webui.node_tiles import tile, tiles
from peerdisco_webui.pages.frame import Frame, Page, access_of
from peerdisco_webui.ports import Views

WAIT_S = 0.15
"""How long a page waits for other nodes. Later responses appear in its next refresh."""
TABLE_NODES_MAX = 8
"""With more nodes than this, the front page shows tiles instead of a table by default."""
TILES_MAX = 400
EVENTS_SHOWN_MIN, EVENTS_SHOWN_MAX = 7, 20
"""The bounds on the number of events shown. The event list grows with the node list beside it."""
CHARTS_CACHED_MAX = 16


class ClusterPages:
    """The request handlers for the front page, the cluster's events and the pages of nodes."""

    def __init__(self, frame: Frame, views: Views, newest: NewestJobs) -> None:
        self._frame = frame
        self._views = views
        self._newest = newest
        self._drawn: BoundedDict[tuple[str, int], tuple[History, tuple[Chart, ...]]]
        self._drawn = BoundedDict(CHARTS_CACHED_MAX)

    def routes(self) -> tuple[Route, ...]:
        return (
            self._frame.route("/", self.cluster),
            self._frame.route("/events", self.events),
            self._frame.route("/nodes/{name}", self.node),
        )

    async def cluster(self, request: web.Request) -> Page:
        """Show the front page, with the cluster's health, charts, members, events and jobs."""
        activity = self._views.activity
        (_, newest), (history, agreement) = await both(
            partial(both, self._views.cluster.refresh, self._newest.get),
            partial(both, partial(self._history, request, ""), partial(activity.agreement, WAIT_S)),
        )
        _, members = self._frame.survey(request)
        is_large = len(members) > TABLE_NODES_MAX
        return Page(
            "cluster.html",
            newest=newest,
            agreement=agreement,
            tiles=tiles(members)[:TILES_MAX],
            as_table=request.query.get("nodes", "tiles" if is_large else "table") == "table",
            is_large=is_large,
            events=activity.events()[: min(max(len(members), EVENTS_SHOWN_MIN), EVENTS_SHOWN_MAX)],
            **history,
        )

    async def events(self, request: web.Request) -> Page:
        del request
        return Page("cluster_events.html", events=self._views.activity.events())

    async def node(self, request: web.Request) -> Page:
        activity, name = self._views.activity, request.match_info["name"]
        member = activity.find(name)

        async def read_log() -> NodeLog | str | None:
            may_read = access_of(request) >= Access.WRITE
            return await activity.log(member, WAIT_S) if may_read else None

        (_, history), (node, log) = await both(
            partial(both, self._views.cluster.refresh, partial(self._history, request, member.id)),
            partial(both, partial(activity.node, member, WAIT_S), read_log),
        )
        _, members = self._frame.survey(request)
        return Page(
            "node.html",
            tile=tile(next((known for known in members if known.id == member.id), member)),
            activity=node.activity,
            missing=node.missing,
            log=log,
            events=activity.events(member.id)[:EVENTS_SHOWN_MAX],
            **history,
        )

    async def _history(self, request: web.Request, node: str) -> dict[str, object]:
        """Return the template values for the charts of a node, or of the cluster if `node` is "".

        The charts are cached until the history changes.
        """
        history = await self._views.activity.history(node, WAIT_S)
        minutes = next(
            (window for window in WINDOWS_MIN if str(window) == request.query.get("minutes")), 0
        )
        drawn = self._drawn.get((node, minutes))
        if drawn is None or drawn[0] is not history:
            drawn = self._drawn[node, minutes] = history, charts(history, minutes)
        chosen = {key: request.query[key] for key in ("nodes", "minutes") if key in request.query}
        return {"history": history, "charts": drawn[1], "chosen": chosen}
