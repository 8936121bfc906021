"""The pages that change the cluster's machines: add one, and what a node's button will do."""

from __future__ import annotations

from aiohttp import web

from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.pages.frame import Frame, Page
from peerdisco_webui.ports import Views
from peerdisco_webui.rest.errors import NotFound
from peerdisco_webui.rest.messages import MemberState
from peerdisco_webui.rest.upkeep import LayoutAction, LayoutRequest

OF_TASKS = ("pause", "resume", "slots")
OF_DATA = (LayoutAction.DRAIN, LayoutAction.ADD, LayoutAction.REMOVE, LayoutAction.GIVE_UP)


class MachinePages:
    """Their handlers."""

    def __init__(self, frame: Frame, views: Views) -> None:
        self._frame = frame
        self._views = views

    def routes(self) -> tuple[Route, ...]:
        return (self._frame.route("/nodes/{id}/plan/{action}", self.plan, Access.ADMIN),)

    async def plan(self, request: web.Request) -> Page:
        """What a button of `node_actions.html` will do; its dialog shows this."""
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
