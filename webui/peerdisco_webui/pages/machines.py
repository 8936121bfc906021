"""The page for adding a machine, and the dialogs that explain an action on a node."""

from __future__ import annotations

import math
from collections.abc import Sequence

from aiohttp import web
from msgspec.structs import replace

from peerdisco_common.rest.errors import BadRequest, NotFound
from peerdisco_common.rest.messages import MemberState, MemberView
from peerdisco_common.rest.upkeep import LayoutAction, LayoutRequest
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.pages.frame import Frame, Page
from peerdisco_webui.ports import Views

SHOWN_MAX = 8
OF_TASKS = ("pause", "resume", "slots")
OF_DATA = (LayoutAction.DRAIN, LayoutAction.ADD, LayoutAction.REMOVE, LayoutAction.GIVE_UP)


class MachinePages:
    """The handlers of the pages that change machines."""

    def __init__(self, frame: Frame, views: Views) -> None:
        self._frame = frame
        self._views = views
        self._seen_at: dict[str, float] | None = None
        """When a page first saw each living member; updated only while somebody views the page."""

    def routes(self) -> tuple[Route, ...]:
        return (
            self._frame.route("/nodes/add", self.add, Access.ADMIN),
            self._frame.route("/nodes/{id}/plan/{action}", self.plan, Access.ADMIN),
        )

    async def add(self, request: web.Request) -> Page:
        """The ways to add a machine, and the members that have arrived after the time `since`."""
        now = self._frame.wall_time()
        try:
            since = float(request.query.get("since", now))
        except ValueError:
            raise BadRequest("invalid since: use seconds since the epoch") from None
        offer = self._views.deployments.deployments()
        latest = {one.host: one for one in reversed(offer.deployments)}
        shown = tuple(one for one in offer.deployments if latest[one.host] is one)[:SHOWN_MAX]
        return Page(
            "add_node.html",
            offer=replace(offer, deployments=shown),
            since=since,
            arrived=self._arrived(self._frame.survey(request)[1], since, now)[:SHOWN_MAX],
        )

    def _arrived(self, members: Sequence[MemberView], since: float, now: float) -> list[MemberView]:
        """The members that joined after a time, newest first, once their facts have arrived."""
        states = (MemberState.ALIVE, MemberState.SUSPECT)
        living = [one for one in members if one.state in states and one.version]
        known, first = (self._seen_at, now) if self._seen_at is not None else ({}, -math.inf)
        seen = self._seen_at = {one.id: known.get(one.id, first) for one in living}
        new = (one for one in living if seen[one.id] > since)
        return sorted(new, key=lambda one: -seen[one.id])

    async def plan(self, request: web.Request) -> Page:
        """The dialog that explains what a button of `node_actions.html` will do to a node."""
        node, action = request.match_info["id"], request.match_info["action"]
        if action not in (*OF_TASKS, *OF_DATA):
            raise NotFound("page not found")
        await self._views.cluster.refresh()
        _, members = self._frame.survey(request)
        member = next((one for one in members if one.id == node), None)
        if member is None:
            raise NotFound(f"node {node!r:.100} is not a member of the cluster")
        plan = None
        if action in OF_DATA:
            change = LayoutRequest(action=LayoutAction(action), node=node)
            plan = await self._views.storage.plan(change)
        others = any(
            one.slots and not one.paused and one.state is MemberState.ALIVE and one is not member
            for one in members
        )
        return Page("node_plan.html", member=member, action=action, plan=plan, others=others)
