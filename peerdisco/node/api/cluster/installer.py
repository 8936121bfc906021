"""The routes for adding a machine by hand.

One route returns the shell commands to run on the new machine. Those commands download the
installer from the other route.
"""

import base64
import hashlib
import logging
import shlex
from contextlib import aclosing

from aiohttp import hdrs, web
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from peerdisco.config import NodeConfig
from peerdisco.machine import Machine
from peerdisco.node.access.client_access import ClientAccess
from peerdisco.node.access.invitations import Invitations
from peerdisco.node.api.cluster.tokens import TokensApi
from peerdisco.node.joining.identity import Identity
from peerdisco.node.joining.joining import JOIN_PURPOSE
from peerdisco.security.secrets import browser_key
from peerdisco.security.tokens import BadToken, check_grant, grant_in
from peerdisco_common.addresses import is_loopback
from peerdisco_common.rest.deployments import JoinLines
from peerdisco_common.rest.errors import Forbidden, Unavailable
from peerdisco_common.rest.tokens import NewToken, TokenKind
from peerdisco_webui.http.listener import UNAUTHENTICATED
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access, token_of
from peerdisco_webui.http.wire import json_response

logger = logging.getLogger(__name__)

PATH = "/api/v1/installer"
FILE = "peerdisco.pyz"
DOWNLOADS_MAX = 4
ON_LOOPBACK = (
    "This node listens for peers on loopback, so only its own machine can join. To let other "
    "machines join, start it with `--listen 0.0.0.0`."
)


class InstallerApi:
    """Serves an installer for this node's version of peerdisco to holders of a join token."""

    def __init__(
        self,
        machine: Machine,
        config: NodeConfig,
        identity: Identity,
        access: ClientAccess,
        issuer: Invitations,
        tokens: TokensApi,
    ) -> None:
        self._machine = machine
        self._config = config
        self._identity = identity
        self._access = access
        self._issuer = issuer
        self._tokens = tokens
        self._downloads = 0

    @Operation("create_join_lines", "POST /api/v1/join-lines", Access.ADMIN, returns=JoinLines)
    async def _handle_join_lines(self, request: web.Request) -> web.Response:
        """Create shell commands that install a node and join it to the cluster."""
        grant, entry = await self._tokens.create(request, TokenKind.JOIN, NewToken())
        arguments = self._issuer.join_command(grant).split()[1:]
        arguments += self._issuer.join_options()
        # The scheduling policy must be the same on all nodes.
        if self._config.policy != "priority":
            arguments += ["--policy", self._config.policy]
        command = shlex.join(["python3", FILE, *arguments])
        fetches = not is_loopback(self._config.http_host)
        return json_response(
            JoinLines(
                lines=f"{self._build_curl_command(grant)} &&\n{command}" if fetches else command,
                fetches=fetches,
                token=arguments[1],
                id=entry.id,
                expires_at=entry.expires_at,
                notices=(ON_LOOPBACK,) if is_loopback(self._config.advertise[0]) else (),
            )
        )

    def _build_curl_command(self, grant: str) -> str:
        """Return the curl command that downloads the installer.

        The command pins this node's public key, which curl verifies even with `--insecure`.
        """
        key = browser_key(self._identity.private_key).public_key()
        digest = hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo))
        pin = f"sha256//{base64.b64encode(digest.digest()).decode()}"
        url = shlex.quote(self._issuer.web_address.removesuffix("/") + PATH)
        return (
            f"curl -fg -o {FILE} {url} \\\n  --insecure --pinnedpubkey {pin} \\\n"
            f"  -H 'Authorization: Bearer {grant}'"
        )

    @Operation(
        "download_installer",
        f"GET {PATH}",
        Access.PUBLIC,
        returns="application/zip",
        checks_token=True,
    )
    async def _handle_download(self, request: web.Request) -> web.StreamResponse:
        """Download the installer, using the token from the commands of `create_join_lines`.

        That join token grants access to no other route.
        """
        token_id = await self._check_join_token(request)
        response = web.StreamResponse(
            headers={
                hdrs.CONTENT_TYPE: "application/zip",
                hdrs.CONTENT_DISPOSITION: f'attachment; filename="{FILE}"',
                hdrs.CACHE_CONTROL: "no-store",
            }
        )
        if request.method == hdrs.METH_HEAD:
            return response
        if self._downloads >= DOWNLOADS_MAX:
            raise Unavailable(
                f"this node is already sending {DOWNLOADS_MAX} installers: try again soon"
            )
        self._downloads += 1
        try:
            async with aclosing(self._machine.pack_installer()) as pieces:
                async for piece in pieces:
                    await response.prepare(request)
                    await response.write(piece)
        except OSError as error:
            if not response.prepared:
                raise
            logger.warning("installer_not_sent token=%s error=%s", token_id, error)
            # A truncated file must not look complete.
            if request.transport is not None:
                request.transport.abort()
        else:
            logger.info("installer_sent token=%s", token_id)
        finally:
            self._downloads -= 1
        return response

    async def _check_join_token(self, request: web.Request) -> str:
        """Return the ID of the request's join token. Raises Forbidden if the token is invalid."""
        text = grant_in(token_of(request))
        now = self._machine.wall_time()
        try:
            grant = check_grant(self._identity.secret, JOIN_PURPOSE, text, now)
            await self._access.tokens.check(grant)
        except BadToken as error:
            raise Forbidden(f"the installer needs a valid join token: {error}") from None
        request.app[UNAUTHENTICATED].mark_authorized(request)
        return grant.id
