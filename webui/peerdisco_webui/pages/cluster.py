"""The web UI's front page, the list of cluster events, and the page of each node."""

from functools import partial

from aiohttp import web

from peerdisco_common.background import both
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.activity import History, NodeLog
from peerdisco_webui.charts import WINDOWS_MIN, Chart, build_charts
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.job_lists import NewestJobs
from peerdisco_webui.node_tiles import build_tile, build_tiles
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
        self._charts: BoundedDict[tuple[str, int], tuple[History, tuple[Chart, ...]]]
        self._charts = BoundedDict(CHARTS_CACHED_MAX)

    def routes(self) -> tuple[Route, ...]:
        return (
            self._frame.route("/", self.cluster),
            self._frame.route("/events", self.events),
            self._frame.route("/nodes/{name}", self.node),
        )

    async def cluster(self, request: web.Request) -> Page:
        """Show the front page, with the cluster's health, charts, members, events and jobs."""
        activity = self._views.activity
        # The four requests run concurrently, since each may wait for other nodes.
        (_, newest), (history, agreement) = await both(
            partial(both, self._views.cluster.refresh, self._newest.get),
            partial(
                both, partial(self._load_charts, request, ""), partial(activity.agreement, WAIT_S)
            ),
        )
        _, members = self._frame.get_cluster_snapshot(request)
        is_large = len(members) > TABLE_NODES_MAX
        return Page(
            "cluster.html",
            newest=newest,
            agreement=agreement,
            tiles=build_tiles(members)[:TILES_MAX],
            as_table=request.query.get("nodes", "tiles" if is_large else "table") == "table",
            is_large=is_large,
            events=activity.events()[: min(max(len(members), EVENTS_SHOWN_MIN), EVENTS_SHOWN_MAX)],
            **history,
        )

    async def events(self, _request: web.Request) -> Page:
        """Show all cluster events that this node knows of."""
        return Page("cluster_events.html", events=self._views.activity.events())

    async def node(self, request: web.Request) -> Page:
        """Show a node's current activity, charts, log and events."""
        activity = self._views.activity
        member = activity.find(request.match_info["name"])

        async def read_log() -> NodeLog | str | None:
            # The log may quote any user's jobs, so read-only sessions must not see it.
            may_read = access_of(request) >= Access.WRITE
            return await activity.log(member, WAIT_S) if may_read else None

        (_, history), (node, log) = await both(
            partial(
                both, self._views.cluster.refresh, partial(self._load_charts, request, member.id)
            ),
            partial(both, partial(activity.node, member, WAIT_S), read_log),
        )
        _, members = self._frame.get_cluster_snapshot(request)
        return Page(
            "node.html",
            tile=build_tile(next((known for known in members if known.id == member.id), member)),
            activity=node.activity,
            missing=node.missing,
            log=log,
            events=activity.events(member.id)[:EVENTS_SHOWN_MAX],
            **history,
        )

    async def _load_charts(self, request: web.Request, node: str) -> dict[str, object]:
        """Return the template values for the charts of a node, or of the cluster if `node` is "".

        The charts are cached until the history changes.
        """
        history = await self._views.activity.history(node, WAIT_S)
        minutes = next(
            (window for window in WINDOWS_MIN if str(window) == request.query.get("minutes")), 0
        )
        cached = self._charts.get((node, minutes))
        if cached is None or cached[0] is not history:
            cached = self._charts[node, minutes] = history, build_charts(history, minutes)
        chosen = {key: request.query[key] for key in ("nodes", "minutes") if key in request.query}
        return {"history": history, "charts": cached[1], "chosen": chosen}
