"""The route that continues a cluster without its permanently lost nodes."""

from aiohttp import web
from msgspec.structs import replace

from peerdisco.node.api.cluster.cluster import ClusterApi
from peerdisco.node.recovery.recovery import ClusterRecovery
from peerdisco_common.fault_tolerance import advise_after_move
from peerdisco_common.rest.errors import BadRequest
from peerdisco_common.rest.recovery import RecoveryPlan, RecoveryRequest
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, read_json


class RecoveryApi:
    """Serves `peerdisco recover`."""

    def __init__(self, recovery: ClusterRecovery, cluster: ClusterApi) -> None:
        self._recovery = recovery
        self._cluster = cluster

    @Operation(
        "recover_cluster",
        "POST /api/v1/recovery",
        Access.ADMIN,
        body=RecoveryRequest,
        returns=RecoveryPlan,
        errors=(404,),
    )
    async def _handle_advance(self, request: web.Request) -> web.Response:
        """Plan or advance a recovery without the lost `nodes`.

        With `confirmed`, repeat the request until the plan is `done`.
        """
        body = await read_json(request, RecoveryRequest)
        if not body.nodes:
            raise BadRequest("`nodes` must name at least one lost node")
        plan = await self._recovery.advance(body.nodes, confirmed=body.confirmed)
        return json_response(replace(plan, warning=advise_after_move(self._cluster.status())))
