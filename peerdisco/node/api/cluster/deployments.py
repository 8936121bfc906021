"""The routes with which this node installs peerdisco on another machine over SSH.

Each deployment runs `peerdisco deploy` as a child process. Only this node knows about its
deployments, and it forgets them when it stops.
"""

import logging
from contextlib import suppress

import msgspec
from aiohttp import web
from msgspec.structs import replace

from peerdisco.config import NodeConfig
from peerdisco.machine import DeployRun, Machine
from peerdisco.node.access.client_access import ClientAccess
from peerdisco.node.access.invitations import Invitations
from peerdisco.security.host_names import BadHost, allowed, parse_host, parse_patterns
from peerdisco_common.rest.deployments import (
    Deployment,
    DeploymentList,
    DeployState,
    DeployStep,
    HostKeyConfirmation,
    NewDeployment,
)
from peerdisco_common.rest.errors import BadRequest, Conflict, Forbidden, NotFound
from peerdisco_common.rest.tokens import TokenKind
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, read_json

logger = logging.getLogger(__name__)

RUNNING_MAX = 4
KEPT_MAX = 32
ID_BYTES = 8
CLIENT_LIFE_S = 3 * 3600.0
"""The lifetime of the token with which a deployment calls the cluster. It outlasts all steps."""
SETUP = (
    "This node has no ssh key for other machines. Create a key for this purpose alone, since jobs "
    "can read it, and authorize it on the machines to add. Then run `peerdisco deploy HOST "
    "--offer KEY 'USER@PATTERN'` for this node's host, or start the node with `--deploy-key KEY "
    "--deploy-hosts 'USER@PATTERN'`. A pattern is like node*.example.org or 10.0.0.0/24."
)


class DeploymentsApi:
    """Installs new nodes on other machines over SSH, and tracks the progress of each deployment.

    The methods raise ApiError.
    """

    def __init__(
        self, machine: Machine, config: NodeConfig, access: ClientAccess, issuer: Invitations
    ) -> None:
        self._machine = machine
        self._config = config
        self._access = access
        self._issuer = issuer
        self._deployments: dict[str, Deployment] = {}
        self._runs: dict[str, DeployRun] = {}

    @Operation("list_deployments", "GET /api/v1/deployments", Access.ADMIN, returns=DeploymentList)
    async def _handle_list(self, _request: web.Request) -> web.Response:
        """List this node's last 32 deployments over SSH.

        `available` shows whether the node can add machines, `patterns` lists the permitted hosts,
        and `setup` explains how to enable the feature.
        """
        return json_response(self.deployments())

    @Operation(
        "start_deployment",
        "POST /api/v1/deployments",
        Access.ADMIN,
        body=NewDeployment,
        returns={202: Deployment},
    )
    async def _handle_start(self, request: web.Request) -> web.Response:
        """Start installing a node on another machine over SSH.

        The status is 403 if the host is not permitted, and 409 if deployment is not enabled or four
        deployments are already running.
        """
        return json_response(self.start((await read_json(request, NewDeployment)).host), status=202)

    @Operation("get_deployment", "GET /api/v1/deployments/{id}", Access.ADMIN, returns=Deployment)
    async def _handle_show(self, request: web.Request) -> web.Response:
        """Read a deployment's progress, which is in `steps`.

        Poll the node that started the deployment until `state` is `done` or `failed`. If the state
        is `unknown-key`, ask the user to verify the host key's `fingerprint`, and then confirm it.
        """
        return json_response(self.deployment(request.match_info["id"]))

    @Operation(
        "confirm_deployment",
        "POST /api/v1/deployments/{id}/confirm",
        Access.ADMIN,
        body=HostKeyConfirmation,
        returns={202: Deployment},
    )
    async def _handle_confirm(self, request: web.Request) -> web.Response:
        """Continue a deployment, accepting only the host key with this fingerprint."""
        fingerprint = (await read_json(request, HostKeyConfirmation)).fingerprint
        return json_response(self.confirm(request.match_info["id"], fingerprint), status=202)

    def deployments(self) -> DeploymentList:
        """Return this node's recent deployments, and the hosts to which it may deploy."""
        if self._machine.deployer is None:
            return DeploymentList(available=False, setup=SETUP)
        return DeploymentList(
            available=True,
            patterns=tuple(map(str, parse_patterns(self._config.deploy_hosts))),
            deployments=tuple(map(self.deployment, reversed(list(self._deployments)))),
        )

    def deployment(self, name: str) -> Deployment:
        """Return the current state of the deployment whose ID is `name`. Raises NotFound."""
        if name not in self._deployments:
            raise NotFound(
                f"this node has no deployment {name!r:.40}: another node may have started it, or "
                "this node has restarted. Deploying to the host again completes it"
            )
        if run := self._runs.get(name):
            updated = self._deployments[name] = _apply_output(self._deployments[name], *run.poll())
            if updated.state is not DeployState.RUNNING:
                self._runs.pop(name).close()
        return self._deployments[name]

    def start(self, text: str) -> Deployment:
        """Start installing a node on the host that `text` names, and return the deployment.

        If a deployment to that host is already running, that deployment is returned instead.
        """
        listing = self.deployments()
        if not listing.available:
            raise Conflict(SETUP)
        try:
            host = allowed(parse_host(text.strip()), parse_patterns(self._config.deploy_hosts))
        except BadHost as error:
            raise BadRequest(str(error)) from None
        if host is None:
            raise Forbidden(
                f"this node deploys only to {', '.join(listing.patterns)}, not to {text}"
            )
        for deployment in listing.deployments:
            if deployment.host == str(host) and deployment.state is DeployState.RUNNING:
                return deployment
        name = self._machine.entropy(ID_BYTES).hex()
        new = self._launch(Deployment(id=name, host=str(host), started=self._machine.wall_time()))
        if len(self._deployments) > KEPT_MAX:
            del self._deployments[next(key for key in self._deployments if key not in self._runs)]
        return new

    def confirm(self, name: str, fingerprint: str) -> Deployment:
        """Accept a host's unknown SSH key if it has this fingerprint, and deploy again."""
        self.deployments()  # This polls all deployments, so that finished ones no longer count.
        waiting = self.deployment(name)
        if waiting.state is not DeployState.UNKNOWN_KEY:
            raise Conflict(f"the deployment to {waiting.host} is not waiting for a confirmation")
        if fingerprint != waiting.fingerprint:
            raise Conflict(
                f"{waiting.host} has presented a different host key: {waiting.fingerprint}"
            )
        restarted = Deployment(id=name, host=waiting.host, started=waiting.started)
        return self._launch(restarted, "--accept-host-key", waiting.fingerprint)

    def _launch(self, deployment: Deployment, *options: str) -> Deployment:
        assert self._machine.deployer is not None
        if len(self._runs) >= RUNNING_MAX:
            raise Conflict(
                f"this node runs {RUNNING_MAX} deployments already: wait until one has finished"
            )
        arguments = [*options, "--keep-options", "--", deployment.host]
        # The scheduling policy must be the same on all nodes.
        if self._config.policy != "priority":
            arguments += ["--policy", self._config.policy]
        client = self._issuer.client_string(self._access.issue(TokenKind.CLIENT, CLIENT_LIFE_S)[0])
        self._runs[deployment.id] = self._machine.deployer.start(arguments, client)
        self._deployments[deployment.id] = deployment
        logger.info("deployment_started id=%s host=%s", deployment.id, deployment.host)
        return deployment


def _apply_output(deployment: Deployment, status: int | None, printed: bytes) -> Deployment:
    """Update a deployment's state from the output and exit status of `peerdisco deploy`.

    `status` is None while the command is still running.
    """
    steps: dict[str, DeployStep] = {}
    last_message = ""
    for line in printed.decode(errors="replace").splitlines():
        if not line.startswith("{"):
            last_message = line.removeprefix("peerdisco: ") or last_message
        with suppress(msgspec.MsgspecError):  # This skips the summary and incomplete lines.
            step = msgspec.json.decode(line, type=DeployStep)
            steps[step.step] = step
    node = max((step.node for step in steps.values()), default="")
    updated = replace(deployment, steps=tuple(steps.values()), node=node)
    if status is None:
        return updated
    if status == 0:
        return replace(updated, state=DeployState.DONE)
    for step in steps.values():
        if step.state is DeployState.UNKNOWN_KEY:
            return replace(updated, state=step.state, fingerprint=step.fingerprint)
        if step.state is DeployState.FAILED:
            return replace(updated, state=step.state, error=step.detail)
    error = last_message or f"the deployment was ended (status {status}): start it again"
    final_steps = (
        replace(step, state=DeployState.FAILED) if step.state is DeployState.RUNNING else step
        for step in updated.steps
    )
    return replace(updated, state=DeployState.FAILED, error=error, steps=tuple(final_steps))
