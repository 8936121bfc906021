"""Opens the HTTP ports on which a node serves its clients.

Disco's clients send no tokens and do not support TLS. On loopback, the normal client port
identifies them by their operating system user. Remote Disco clients need a second port, which is
opened only if the operator trusts the network.
"""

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
from peerdisco_webui.http.security import is_disco_path


@asynccontextmanager
async def serve_client_ports(
    api: Api,
    config: NodeConfig,
    hosts: Collection[str],
    access: ClientAccess,
    context: ssl.SSLContext | None,
) -> AsyncIterator[None]:
    """Serve the REST API and the web UI for the duration of the `async with` block.

    `hosts` contains the names under which clients may address this node. `context` is the TLS
    context, or None for plain HTTP. Raises ConfigurationError if a port cannot be opened.
    """
    app = make_app(
        api,
        api.routes(),
        services=[api.blobs.uploads.serve, api.exports.runner.serve],
        wall_time=access.wall_time,
        hosts=hosts,
        authorize=access.policy(),
        logins=api.tokens.logins,
    )
    async with AsyncExitStack() as stack:
        await _listen(stack, app, config.http_host, config.http_port, context, option="--http")
        network_host = config.listen_host or config.advertise[0]
        if (
            config.disco_clients is DiscoClients.TRUSTED_NETWORK
            and network_host != config.http_host
        ):
            disco_app = make_app(
                api,
                api.routes(),
                wall_time=access.wall_time,
                hosts=hosts,
                authorize=access.public_policy(),
                serves=is_disco_path,
            )
            await _listen(
                stack, disco_app, network_host, config.http_port, None, option="--disco-clients"
            )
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
