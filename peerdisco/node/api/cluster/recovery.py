"""The route that continues a cluster without its permanently lost nodes."""

from __future__ import annotations

from aiohttp import web
from msgspec.structs import replace

from peerdisco.node.api.cluster.cluster import ClusterApi
from peerdisco.node.recovery.recovery import ClusterRecovery
from peerdisco_common.fault_tolerance import advise_after_move
from peerdisco_common.rest.errors import BadRequest
from peerdisco_common.rest.recovery import RecoveryRequest
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, read_json


class RecoveryApi:
    """Serves `peerdisco recover`."""

    def __init__(self, recovery: ClusterRecovery, cluster: ClusterApi) -> None:
        self._recovery = recovery
        self._cluster = cluster

    def routes(self) -> tuple[Route, ...]:
        return (Route("POST", "/api/v1/recovery", self._handle_advance, Access.ADMIN),)

    async def _handle_advance(self, request: web.Request) -> web.Response:
        body = await read_json(request, RecoveryRequest)
        if not body.nodes:
            raise BadRequest("`nodes` must name at least one lost node")
        plan = await self._recovery.advance(body.nodes, confirmed=body.confirmed)
        return json_response(replace(plan, warning=advise_after_move(self._cluster.status())))
