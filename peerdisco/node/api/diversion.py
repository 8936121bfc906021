"""Sends the clients of a faulty node to other nodes.

Only a client that offers to try another node is refused. Any other client may know no other
address, and a fault may be a false alarm, so such a client is served as well as possible.
"""

import dataclasses
from collections.abc import Callable

from aiohttp import web

from peerdisco_common.rest.errors import FaultyNode
from peerdisco_common.rest.messages import FAILOVER_HEADER
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import Access

OWN_PATHS = tuple(
    f"/api/v1/{name}"
    for name in ("status", "members", "settings", "deployments", "uploads", "segments", "logout")
)
"""These routes report on this node, or continue something that has begun on it."""
BLOB_READ = "GET", "/api/v1/blobs/{id}"
"""This node may have a blob's only copy, which the other nodes cannot fetch from it."""


def add_diversion(explain: Callable[[], str], route: Route) -> Route:
    """Wrap a route so that it sends such clients away whenever `explain` returns a reason."""
    is_own = route.path.startswith(OWN_PATHS) or not route.path.startswith("/api/")
    if is_own or (route.method, route.path) == BLOB_READ or route.access is Access.PUBLIC:
        return route

    async def handle(request: web.Request) -> web.StreamResponse:
        if FAILOVER_HEADER in request.headers and (reason := explain()):
            raise FaultyNode(reason)
        return await route.handler(request)

    return dataclasses.replace(route, handler=handle)
