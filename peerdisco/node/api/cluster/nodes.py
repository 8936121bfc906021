"""The routes that pause and resume a node, and that change its number of slots."""

import msgspec
from aiohttp import web

from peerdisco.node.api.cluster.cluster import ClusterApi
from peerdisco.node.status.pauses import REASON_BYTES_MAX, Pauses
from peerdisco.node.status.slots import SLOTS_MAX, Slots
from peerdisco_common.rest.errors import BadRequest, NotFound, Unavailable
from peerdisco_common.rest.messages import MemberState, MemberView, PauseRequest, SlotsRequest
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, read_json


class NodesApi:
    """Forwards an operator's requests to any node of the cluster. The methods raise ApiError."""

    def __init__(self, cluster: ClusterApi, pauses: Pauses, slots: Slots) -> None:
        self._cluster = cluster
        self._pauses = pauses
        self._slots = slots

    @Operation(
        "pause_node",
        "POST /api/v1/nodes/{name}/pause",
        Access.ADMIN,
        body=(PauseRequest, None),
        returns=MemberView,
    )
    async def _handle_pause(self, request: web.Request) -> web.Response:
        """Stop assigning tasks to a node."""
        body = await read_json(request, PauseRequest) if request.can_read_body else PauseRequest()
        await self._cluster.refresh()  # The response shows how many tasks are still running.
        return json_response(await self.pause(request.match_info["name"], body.reason))

    @Operation("resume_node", "POST /api/v1/nodes/{name}/resume", Access.ADMIN, returns=MemberView)
    async def _handle_resume(self, request: web.Request) -> web.Response:
        """Assign tasks to a paused node again."""
        return json_response(await self.resume(request.match_info["name"]))

    @Operation(
        "set_slots",
        "POST /api/v1/nodes/{name}/slots",
        Access.ADMIN,
        body=SlotsRequest,
        returns=MemberView,
    )
    async def _handle_set_slots(self, request: web.Request) -> web.Response:
        """Set a node's slots, until the node starts with a different `--slots`."""
        slots = (await read_json(request, SlotsRequest)).slots
        if not 1 <= slots <= SLOTS_MAX:
            raise BadRequest(
                f"invalid number of slots: a node has 1 to {SLOTS_MAX} slots; to stop giving it "
                "tasks, pause it"
            )
        return json_response(await self.set_slots(request.match_info["name"], slots))

    async def pause(self, name: str, reason: str = "") -> MemberView:
        """Stop assigning new tasks to a node. Its running tasks continue."""
        reason = reason.strip()[:REASON_BYTES_MAX]
        if not reason.isprintable():
            raise BadRequest(
                f"invalid reason {reason[:40]!r}: use printable characters, in one line"
            )
        return await self._set_pause(name, reason or "paused by an operator")

    async def resume(self, name: str) -> MemberView:
        return await self._set_pause(name, "")

    async def set_slots(self, name: str, slots: int) -> MemberView:
        """Set how many tasks a node runs at once. Its running tasks continue."""
        node = self._find_living(name)
        try:
            await self._slots.order(node.id, slots)
        except OSError as error:
            raise Unavailable(
                f"the slots of node {node.name} could not be set: {error or 'no response'}; "
                f"restart it with `peerdisco --slots {slots}`"
            ) from error
        return msgspec.structs.replace(node, slots=slots)

    async def _set_pause(self, name: str, reason: str) -> MemberView:
        node = self._find_living(name)
        try:
            await self._pauses.order(node.id, reason)
        except OSError as error:
            raise Unavailable(f"node {node.name}: {error or 'no response'}") from error
        return msgspec.structs.replace(node, paused=reason)

    def _find_living(self, name: str) -> MemberView:
        node = self.find(name)
        if node.state not in (MemberState.ALIVE, MemberState.SUSPECT):
            raise Unavailable(f"node {node.name} is not responding, and runs no tasks")
        return node

    def find(self, name: str) -> MemberView:
        """Return the member with this ID or name, preferring one that is not dead.

        Raises NotFound if no member matches, and BadRequest if the name is ambiguous.
        """
        found = [node for node in self._cluster.members() if name in (node.id, node.name)]
        living = [node for node in found if node.state is not MemberState.DEAD]
        if not found:
            raise NotFound(f"node {name!r:.100} does not exist")
        if len(living or found) > 1:
            raise BadRequest(f"several nodes are named {name!r}: use the id")
        return (living or found)[0]
