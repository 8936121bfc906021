"""Helpers that all routes of Disco's REST API share, for proxy paths and JSON bodies."""

from dataclasses import replace

import msgspec
from aiohttp import web

from peerdisco_webui.disco_errors import Refused
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.wire import read_items


def add_proxy_prefix(route: Route) -> Route:
    """Return a copy of a route under the path that Disco's clients use with `DISCO_PROXY`."""
    return replace(route, path=f"/proxy/{{proxied}}/{route.method}{route.path}")


async def read_value[T](request: web.Request, kind: type[T]) -> T:
    """Decode the JSON body of a request below `/disco/`. Raises Refused."""
    try:
        return msgspec.json.decode(await read_items(request), type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Refused(400, f"Invalid request body: {error}") from None
