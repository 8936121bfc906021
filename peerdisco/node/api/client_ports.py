"""The ports for clients: the client port, and optionally one for Disco's clients.

Disco's clients send no tokens and speak no TLS. On loopback the client port identifies them by
their user; remote ones are served only if the operator trusts the network.
"""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator, Collection
from contextlib import AsyncExitStack, asynccontextmanager

from aiohttp import web

from peerdisco.config import DiscoClients, NodeConfig
from peerdisco.errors import ConfigurationError
from peerdisco.node.access.client_access import ClientAccess
from peerdisco.node.api import Api
from peerdisco_common.addresses import format_address
from peerdisco_webui import make_app, serving
from peerdisco_webui.http.security import is_discos


@asynccontextmanager
async def client_ports(
    api: Api,
    config: NodeConfig,
    hosts: Collection[str],
    access: ClientAccess,
    context: ssl.SSLContext | None,
) -> AsyncIterator[None]:
    """Serve REST and pages while the block runs. Raises ConfigurationError if a port is taken."""
    app = make_app(
        api,
        api.routes(),
        services=[api.blobs.uploads.serve, api.exports.exporting.serve],
        wall_time=access.wall_time,
        hosts=hosts,
        authorize=access.policy(),
        logins=api.tokens.logins,
    )
    async with AsyncExitStack() as stack:
        await _listen(stack, app, config.http_host, config.http_port, context, option="--http")
        place = config.listen_host or config.advertise[0]
        if config.disco_clients is DiscoClients.TRUSTED_NETWORK and place != config.http_host:
            disco = make_app(
                api,
                api.routes(),
                wall_time=access.wall_time,
                hosts=hosts,
                authorize=access.public_policy(),
                serves=is_discos,
            )
            await _listen(stack, disco, place, config.http_port, None, option="--disco-clients")
        yield


async def _listen(
    stack: AsyncExitStack,
    app: web.Application,
    host: str,
    port: int,
    context: ssl.SSLContext | None,
    *,
    option: str,
) -> None:
    is_trusted = option == "--disco-clients"
    try:
        await stack.enter_async_context(
            serving(app, host, port, context=context, trusted=is_trusted)
        )
    except OSError as error:
        raise ConfigurationError(
            f"cannot listen on {format_address((host, port))} for clients: "
            f"{error.strerror or error}. Choose another address with --http HOST:PORT"
            + (", or leave out --disco-clients." if is_trusted else ".")
        ) from error
