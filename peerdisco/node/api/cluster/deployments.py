"""REST of deployments: this node installs and joins another machine, by `peerdisco deploy`.

Only this node knows its deployments, and only until it stops.
"""

from __future__ import annotations

import logging
from contextlib import suppress

import msgspec
from aiohttp import web
from msgspec.structs import replace

from peerdisco.config import NodeConfig
from peerdisco.machine import DeployRun, Machine
from peerdisco.node.access.client_access import ClientAccess
from peerdisco.node.api.cluster.tokens import Issuer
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
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access
from peerdisco_webui.http.wire import json_response, read_json

logger = logging.getLogger(__name__)

RUNNING_MAX = 4
KEPT_MAX = 32
ID_BYTES = 8
CLIENT_LIFE_S = 3 * 3600.0
"""The lifetime of the token with which a deployment calls the cluster; it outlasts all steps."""
SETUP = (
    "This node has no ssh key for other machines. Make one for this purpose alone, since jobs can "
    "read it, and authorize it on the machines to add. Then run `peerdisco deploy HOST --offer KEY "
    "'USER@PATTERN'` for this node's host, or start the node with `--deploy-key KEY --deploy-hosts "
    "'USER@PATTERN'`. A pattern is like node*.example.org or 10.0.0.0/24."
)


class DeploymentsApi:
    """The deployments of this node. Its methods raise ApiError."""

    def __init__(
        self, machine: Machine, config: NodeConfig, access: ClientAccess, issuer: Issuer
    ) -> None:
        self._machine, self._config = machine, config
        self._access, self._issuer = access, issuer
        self._known: dict[str, Deployment] = {}
        self._runs: dict[str, DeployRun] = {}

    def routes(self) -> tuple[Route, ...]:
        path = "/api/v1/deployments"
        return (
            Route("GET", path, self._list, Access.ADMIN),
            Route("POST", path, self._start, Access.ADMIN),
            Route("GET", f"{path}/{{id}}", self._show, Access.ADMIN),
            Route("POST", f"{path}/{{id}}/confirm", self._confirm, Access.ADMIN),
        )

    async def _list(self, request: web.Request) -> web.Response:
        del request
        return json_response(self.deployments())

    async def _start(self, request: web.Request) -> web.Response:
        return json_response(self.start((await read_json(request, NewDeployment)).host), status=202)

    async def _show(self, request: web.Request) -> web.Response:
        return json_response(self.deployment(request.match_info["id"]))

    async def _confirm(self, request: web.Request) -> web.Response:
        fingerprint = (await read_json(request, HostKeyConfirmation)).fingerprint
        return json_response(self.confirm(request.match_info["id"], fingerprint), status=202)

    def deployments(self) -> DeploymentList:
        """Whether and where this node deploys, and its latest deployments."""
        if self._machine.deployer is None:
            return DeploymentList(available=False, setup=SETUP)
        return DeploymentList(
            available=True,
            patterns=tuple(map(str, parse_patterns(self._config.deploy_hosts))),
            deployments=tuple(map(self.deployment, reversed(list(self._known)))),
        )

    def deployment(self, name: str) -> Deployment:
        """The current state of the deployment with this id."""
        if name not in self._known:
            raise NotFound(
                f"this node has no deployment {name!r:.40}: another one may have begun it, or this "
                "one has restarted. Deploying to the host again completes it"
            )
        if run := self._runs.get(name):
            now = self._known[name] = _progress(self._known[name], *run.poll())
            if now.state is not DeployState.RUNNING:
                self._runs.pop(name).close()
        return self._known[name]

    def start(self, text: str) -> Deployment:
        """Begin to deploy to a host; if that is under way, return that deployment."""
        offer = self.deployments()
        if not offer.available:
            raise Conflict(SETUP)
        try:
            host = allowed(parse_host(text.strip()), parse_patterns(self._config.deploy_hosts))
        except BadHost as error:
            raise BadRequest(str(error)) from None
        if host is None:
            raise Forbidden(f"this node deploys only to {', '.join(offer.patterns)}, not to {text}")
        for one in offer.deployments:
            if one.host == str(host) and one.state is DeployState.RUNNING:
                return one
        name = self._machine.entropy(ID_BYTES).hex()
        new = self._run(Deployment(id=name, host=str(host), started=self._machine.wall_time()))
        if len(self._known) > KEPT_MAX:
            del self._known[next(one for one in self._known if one not in self._runs)]
        return new

    def confirm(self, name: str, fingerprint: str) -> Deployment:
        """Accept a host's unknown ssh key and deploy again, if the key has this fingerprint."""
        self.deployments()  # updates the count of running deployments
        waiting = self.deployment(name)
        if waiting.state is not DeployState.UNKNOWN_KEY:
            raise Conflict(f"the deployment to {waiting.host} is not waiting for a confirmation")
        if fingerprint != waiting.fingerprint:
            raise Conflict(f"{waiting.host} has shown another key: {waiting.fingerprint}")
        again = Deployment(id=name, host=waiting.host, started=waiting.started)
        return self._run(again, "--accept-host-key", waiting.fingerprint)

    def _run(self, deployment: Deployment, *options: str) -> Deployment:
        assert self._machine.deployer is not None
        if len(self._runs) >= RUNNING_MAX:
            raise Conflict(f"this node runs {RUNNING_MAX} deployments already: wait for one")
        words = [*options, "--keep-options", "--", deployment.host]
        if self._config.policy != "priority":  # the policy must be the same on all nodes
            words += ["--policy", self._config.policy]
        client = self._issuer.client_string(self._access.issue(TokenKind.CLIENT, CLIENT_LIFE_S)[0])
        self._runs[deployment.id] = self._machine.deployer.start(words, client)
        self._known[deployment.id] = deployment
        logger.info("deployment_started id=%s host=%s", deployment.id, deployment.host)
        return deployment


def _progress(deployment: Deployment, status: int | None, printed: bytes) -> Deployment:
    """Update a deployment from the lines that its command has printed."""
    steps: dict[str, DeployStep] = {}
    said = ""
    for line in printed.decode(errors="replace").splitlines():
        if not line.startswith("{"):
            said = line.removeprefix("peerdisco: ") or said
        with suppress(msgspec.MsgspecError):  # skip the summary and incomplete lines
            step = msgspec.json.decode(line, type=DeployStep)
            steps[step.step] = step
    node = max((one.node for one in steps.values()), default="")
    now = replace(deployment, steps=tuple(steps.values()), node=node)
    if status is None:
        return now
    if status == 0:
        return replace(now, state=DeployState.DONE)
    for step in steps.values():
        if step.state is DeployState.UNKNOWN_KEY:
            return replace(now, state=step.state, fingerprint=step.fingerprint)
        if step.state is DeployState.FAILED:
            return replace(now, state=step.state, error=step.detail)
    error = said or f"the deployment was ended (status {status}): begin it again"
    ended = (
        replace(one, state=DeployState.FAILED) if one.state is DeployState.RUNNING else one
        for one in now.steps
    )
    return replace(now, state=DeployState.FAILED, error=error, steps=tuple(ended))
