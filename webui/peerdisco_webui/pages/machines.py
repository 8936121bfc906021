"""The page for adding a machine, and the dialogs that explain an action on a node."""

import math
from collections.abc import Sequence

from aiohttp import web
from msgspec.structs import replace

from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.errors import BadRequest, NotFound
from peerdisco_common.rest.messages import MemberState, MemberView
from peerdisco_common.rest.upkeep import LayoutAction, LayoutRequest
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.pages.frame import Frame, Page
from peerdisco_webui.ports import Views

MEMBERS_MAX = 8192
SHOWN_MAX = 8
TASK_ACTIONS = ("pause", "resume", "slots")
"""The actions on a node that affect only its tasks."""
LAYOUT_ACTIONS = (LayoutAction.DRAIN, LayoutAction.ADD, LayoutAction.REMOVE, LayoutAction.GIVE_UP)
"""The actions on a node that change the storage layout, and so may move data."""


class MachinePages:
    """The request handlers for adding a machine and for confirming an action on a node."""

    def __init__(self, frame: Frame, views: Views) -> None:
        self._frame = frame
        self._views = views
        self._seen_at: BoundedDict[str, float] = BoundedDict(MEMBERS_MAX)
        """When this page first saw each member. A node that restarts keeps its time.

        It is updated only while the page is viewed.
        """

    def routes(self) -> tuple[Route, ...]:
        return (
            self._frame.route("/nodes/add", self.add, Access.ADMIN),
            self._frame.route("/nodes/{id}/plan/{action}", self.plan, Access.ADMIN),
        )

    async def add(self, request: web.Request) -> Page:
        """Show how to add a machine, and list the members that joined after the time `since`."""
        now = self._frame.wall_time()
        try:
            since = float(request.query.get("since", now))
        except ValueError:
            raise BadRequest("invalid parameter `since`: expected a Unix timestamp") from None
        offer = self._views.deployments.deployments()
        latest = {deployment.host: deployment for deployment in reversed(offer.deployments)}
        shown = tuple(
            deployment for deployment in offer.deployments if latest[deployment.host] is deployment
        )[:SHOWN_MAX]
        _, members = self._frame.get_cluster_snapshot(request)
        return Page(
            "add_node.html",
            offer=replace(offer, deployments=shown),
            since=since,
            arrived=self._find_new_members(members, since, now)[:SHOWN_MAX],
        )

    def _find_new_members(
        self, members: Sequence[MemberView], since: float, now: float
    ) -> list[MemberView]:
        """Return the members first seen after `since`, newest first, if their version is known."""
        states = (MemberState.ALIVE, MemberState.SUSPECT)
        living = [member for member in members if member.state in states and member.version]
        # Members that are present on the first call have not just joined, so they count as old.
        first_seen_at = now if self._seen_at else -math.inf
        # A member that is down when it is first seen is not new either.
        seen = {
            member.id: self._seen_at.get(
                member.id, first_seen_at if member.state in states else -math.inf
            )
            for member in members
        }
        for node, seen_at in seen.items():
            self._seen_at.put(node, seen_at)
        new = (member for member in living if seen[member.id] > since)
        return sorted(new, key=lambda member: -seen[member.id])

    async def plan(self, request: web.Request) -> Page:
        """Show the dialog that explains what an action, such as draining, will do to a node."""
        node = request.match_info["id"]
        action = request.match_info["action"]
        if action not in (*TASK_ACTIONS, *LAYOUT_ACTIONS):
            raise NotFound("page not found")
        await self._views.cluster.refresh()
        _, members = self._frame.get_cluster_snapshot(request)
        member = next((candidate for candidate in members if candidate.id == node), None)
        if member is None:
            raise NotFound(f"node {node!r:.100} is not a member of the cluster")
        plan = None
        if action in LAYOUT_ACTIONS:
            change = LayoutRequest(action=LayoutAction(action), node=node)
            plan = await self._views.storage.plan(change)
        has_other_workers = any(
            candidate.slots
            and not candidate.paused
            and candidate.state is MemberState.ALIVE
            and candidate is not member
            for candidate in members
        )
        return Page(
            "node_plan.html", member=member, action=action, plan=plan, others=has_other_workers
        )
