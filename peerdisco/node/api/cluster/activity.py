"""The routes that show what nodes are doing: their tasks, logs, resource usage and events."""

from collections.abc import Sequence

from aiohttp import web

from peerdisco.node.api.cluster.cluster import ClusterApi
from peerdisco.node.api.cluster.nodes import NodesApi
from peerdisco.node.status.feed import EVENTS_MAX, Feed
from peerdisco.node.status.report_fetcher import ROUND_TIMEOUT_S, ReportFetcher
from peerdisco_common.rest.activity import (
    Agreement,
    ClusterEvent,
    ClusterEvents,
    History,
    NodeLog,
    NodeView,
)
from peerdisco_common.rest.errors import Unavailable
from peerdisco_common.rest.messages import MemberState, MemberView
from peerdisco_webui.http.parameters import Query, page_limit
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, query_int

WAIT_S = ROUND_TIMEOUT_S + 1.0
"""Unlike the web UI, the REST API waits until all other nodes have responded or timed out."""
ABSENT = (MemberState.DEAD, MemberState.LEFT)


class ActivityApi:
    """Provides the data for the web UI's pages about the cluster and about single nodes."""

    def __init__(
        self, cluster: ClusterApi, nodes: NodesApi, report_fetcher: ReportFetcher, feed: Feed
    ) -> None:
        self._cluster = cluster
        self._report_fetcher = report_fetcher
        self._feed = feed
        self.find = nodes.find
        self.history = report_fetcher.history
        self.agreement = report_fetcher.agreement

    @Operation("get_node", "GET /api/v1/nodes/{name}", Access.READ, returns=NodeView)
    async def _handle_node(self, request: web.Request) -> web.Response:
        """Read a node's resource usage, tasks, jobs and environments.

        If the node's details are unavailable, `missing` contains the reason.
        """
        await self._cluster.refresh()
        return json_response(await self.node(self.find(request.match_info["name"]), WAIT_S))

    @Operation("get_node_history", "GET /api/v1/nodes/{name}/history", Access.READ, returns=History)
    @Operation(
        "get_cluster_history",
        "GET /api/v1/cluster/history",
        Access.READ,
        returns=History,
        summary="Read the metrics of the last hour, summed over all nodes.",
    )
    async def _handle_history(self, request: web.Request) -> web.Response:
        """Read a node's metrics for the last hour.

        A history omits intervals that have no samples, and lists unresponsive nodes in `missing`.
        """
        name = request.match_info.get("name")
        return json_response(await self.history(self.find(name).id if name else "", WAIT_S))

    @Operation("get_node_log", "GET /api/v1/nodes/{name}/log", Access.WRITE, returns=NodeLog)
    async def _handle_log(self, request: web.Request) -> web.Response:
        """Read a node's last 100 log lines.

        A log may quote paths, URLs and errors from any user's jobs, so it needs full access.
        """
        member = self.find(request.match_info["name"])
        log = await self.log(member, WAIT_S)
        if isinstance(log, str):
            raise Unavailable(f"the log of node {member.name} is unavailable: {log}")
        return json_response(log)

    @Operation(
        "list_cluster_events",
        "GET /api/v1/cluster/events",
        Access.READ,
        parameters=(
            Query("node", "The name or ID of the node that the events are about."),
            page_limit(EVENTS_MAX, EVENTS_MAX),
        ),
        returns=ClusterEvents,
        errors=(404,),
    )
    async def _handle_events(self, request: web.Request) -> web.Response:
        """List the events that this node has seen, newest first."""
        limit = query_int(request, "limit", EVENTS_MAX, least=1, most=EVENTS_MAX)
        name = request.query.get("node")
        events = self.events(self.find(name).id if name else "")
        return json_response(ClusterEvents(events=tuple(events[:limit])))

    @Operation("get_agreement", "GET /api/v1/cluster/agreement", Access.READ, returns=Agreement)
    async def _handle_agreement(self, _request: web.Request) -> web.Response:
        """Compare this node's view of the cluster with the views of three other nodes.

        A difference is reported as `undecided` until requests have observed it for 15 seconds.
        """
        return json_response(await self.agreement(WAIT_S))

    async def node(self, member: MemberView, wait_s: float) -> NodeView:
        """Ask a node what it is currently doing, and return the data for its web UI page.

        If the node sends no report within `wait_s`, the result explains why.
        """
        found = _explain_absence(member) or await self._report_fetcher.activity(member.id, wait_s)
        if isinstance(found, str):
            return NodeView(member=member, missing=found)
        return NodeView(member=member, activity=found)

    async def log(self, member: MemberView, wait_s: float) -> NodeLog | str:
        """Return a member's latest log lines, or a string that says why they are unavailable."""
        return _explain_absence(member) or await self._report_fetcher.log(member.id, wait_s)

    def events(self, node: str = "") -> Sequence[ClusterEvent]:
        """Return the recent cluster events about one node, newest first.

        If `node` is "", the events of all nodes are returned.
        """
        return [event for event in self._feed.events() if node in ("", event.node)]


def _explain_absence(member: MemberView) -> str:
    """Return why a cluster member cannot be contacted for its status, or "" if it can be."""
    return "it is not running, or cannot be reached" if member.state in ABSENT else ""
