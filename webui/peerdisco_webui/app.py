"""Builds a node's aiohttp application, and serves it on a port.

The application has one route table, and one middleware that refuses requests by default. `make_app`
builds the application. `serving` binds it to an address, unless anyone on the network could then
use it without a token.
"""

import errno
import logging
import ssl
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace

from aiohttp import hdrs, web
from aiohttp.typedefs import Middleware

from peerdisco_common.rest.errors import (
    ApiError,
    Forbidden,
    NotFound,
    StorageFull,
    Unauthorized,
    Unavailable,
)
from peerdisco_webui.disco_errors import disco_error_response
from peerdisco_webui.elsewhere import MemberOrigins
from peerdisco_webui.http.listener import (
    RELAYED,
    UNAUTHENTICATED,
    RelayedConnections,
    UnauthenticatedConnections,
    listening,
)
from peerdisco_webui.http.routes import Handler, Route, list_routes
from peerdisco_webui.http.security import (
    GRANTED,
    ISOLATING_HEADERS,
    Access,
    Guard,
    Policy,
    check_exposure,
    is_disco_path,
    may_write,
    public_policy,
)
from peerdisco_webui.http.wire import IS_LAST, problem_response
from peerdisco_webui.logins import Logins
from peerdisco_webui.pages import Pages
from peerdisco_webui.pages.frame import Frame
from peerdisco_webui.ports import Views

CLUSTER_HEADER = "X-Peerdisco-Cluster"
"""The response header that names the cluster, so that clients notice if they reach the wrong one.

Only authorized responses have this header.
"""
READ_AHEAD_BYTES = 512 << 10
"""The size of an upload's read buffer. A smaller buffer would pause the socket too often."""

IDLE_S = 75.0
"""A connection without a complete request is closed after this time."""
STOP_TIMEOUT_S = 1.0
"""How long running requests may continue after the listener closes. Long polls are cut off."""

type Service = Callable[[web.Application], AsyncIterator[None]]

GUARD: web.AppKey[Guard] = web.AppKey("guard", Guard)
ROUTES: web.AppKey[tuple[Route, ...]] = web.AppKey("routes", tuple)

log = logging.getLogger(__name__)


def make_app(
    views: Views,
    api: Sequence[Route] = (),
    *,
    services: Sequence[Service] = (),
    wall_time: Callable[[], float],
    hosts: Collection[str] = (),
    authorize: Policy = public_policy,
    logins: Logins | None = None,
    serves: Callable[[str], bool] = lambda _: True,
) -> web.Application:
    """Build the aiohttp application with the REST API and the pages of one node.

    Args:
        views: Supplies the data that the pages show.
        api: The routes of the REST API.
        services: Background work that runs while the application serves.
        wall_time: Returns the seconds since the epoch.
        hosts: Names, besides loopback, by which clients reach the node; the collection may grow.
        authorize: Determines a caller's access; the default is for loopback only.
        logins: Issues login links. If it is None, browsers must send a token, as programs do.
        serves: Returns True for the paths to serve. Other routes are left out.
    """
    pages = Pages(views, wall_time)
    read_only_pages = Pages(views.restrict(), wall_time)
    all_routes = (
        *map(_choose_by_access, pages.routes, read_only_pages.routes),
        *api,
        *(_make_login_routes(logins, pages.frame) if logins else ()),
    )
    table = tuple(route for route in all_routes if serves(route.path))
    guard = Guard(hosts, authorize, MemberOrigins(views.cluster.members))
    access = {(route.method, route.path): route.access for route in table}
    app = web.Application(middlewares=[_make_middleware(views, guard, access, pages.frame)])
    app[GUARD] = guard
    app[ROUTES] = table
    app[UNAUTHENTICATED] = UnauthenticatedConnections()
    app[RELAYED] = RelayedConnections()
    app.cleanup_ctx.append(app[UNAUTHENTICATED].serve)
    app.cleanup_ctx.extend((pages.newest.serve, read_only_pages.newest.serve))
    app.cleanup_ctx.extend(services)
    app.cleanup_ctx.extend((pages.readings.serve, read_only_pages.readings.serve))
    app.on_response_prepare.extend((_add_isolating_headers, _close_after_last))
    for route in table:
        head_methods = (hdrs.METH_HEAD,) if route.method == hdrs.METH_GET else ()
        for method in (route.method, *head_methods):
            app.router.add_route(method, route.path, route.handler, expect_handler=_defer_continue)
    return app


def _choose_by_access(full: Route, read_only: Route) -> Route:
    """Return a route that serves read-only sessions from their own pages, which share no cache."""

    async def handle(request: web.Request) -> web.StreamResponse:
        return await (full if may_write(request) else read_only).handler(request)

    return replace(full, handler=handle) if full.access is Access.READ else full


def _make_login_routes(logins: Logins, frame: Frame) -> tuple[Route, ...]:
    """Return the routes of the login page and of the request that creates a browser session."""
    return (
        Route("GET", "/login", frame.login, Access.PUBLIC),
        *list_routes(logins),
    )


@asynccontextmanager
async def serving(
    app: web.Application,
    host: str,
    port: int,
    *,
    context: ssl.SSLContext | None = None,
    trusted: bool = False,
) -> AsyncIterator[tuple[str, int]]:
    """Serve the application while the block runs, and yield the bound host and port.

    Raises InsecureListener, before binding, if the address is open to the network without TLS and
    tokens. `trusted` skips this check, for operators who trust everyone who can connect. Raises
    OSError if the port is in use.
    """
    if not trusted:
        check_exposure(host, tls=context is not None, authorize=app[GUARD].authorize)
    runner = web.AppRunner(
        app,
        access_log=None,
        shutdown_timeout=STOP_TIMEOUT_S,
        read_bufsize=READ_AHEAD_BYTES,
        keepalive_timeout=IDLE_S,
        auto_decompress=False,  # aiohttp would decompress before authorization
    )
    app[RELAYED].runner = runner
    async with listening(runner, app[UNAUTHENTICATED], host, port, context) as bound:
        yield bound


async def _add_isolating_headers(_: web.Request, response: web.StreamResponse) -> None:
    response.headers.update(ISOLATING_HEADERS)


async def _close_after_last(request: web.Request, response: web.StreamResponse) -> None:
    """Close the HTTP connection after a response, if it must not be reused.

    That is the case if the response is marked as the last one, or belongs to a Disco route.

    Disco always closed the connection, and some of its clients wait for that.
    """
    if request.get(IS_LAST) or is_disco_path(request.path):
        response.headers[hdrs.CONNECTION] = "close"
        response.force_close()


async def _defer_continue(_: web.Request) -> None:
    """Do nothing, so that `100 Continue` is sent only when a handler reads the body.

    aiohttp's default handler for `Expect` would send it before the request is authorized.
    """


def _make_middleware(
    views: Views, guard: Guard, access: dict[tuple[str, str], Access], frame: Frame
) -> Middleware:
    """Make the middleware that authorizes requests, and turns every failure into a response."""
    cluster = views.cluster.status().cluster

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        required = _find_required_access(request, access)
        is_protected = required is not None and required > Access.PUBLIC
        try:
            await guard.admit(request, required)
            if is_protected:
                request.app[UNAUTHENTICATED].mark_authorized(request)
            response = await handler(request)
        except web.HTTPException as error:
            response = await _build_error_response(
                request, _convert_http_exception(error), guard, frame
            )
            if hdrs.ALLOW in error.headers:
                response.headers[hdrs.ALLOW] = error.headers[hdrs.ALLOW]
            return response
        except Exception as error:
            return await _build_error_response(request, _as_api_error(request, error), guard, frame)
        if is_protected and not response.prepared:
            response.headers[CLUSTER_HEADER] = cluster
        if guard.is_probe(request):
            response.headers[hdrs.ACCESS_CONTROL_ALLOW_ORIGIN] = request.headers[hdrs.ORIGIN]
        return response

    return middleware


def _find_required_access(
    request: web.Request, access: dict[tuple[str, str], Access]
) -> Access | None:
    """Return the access level that the request's route requires, or None if no route matched."""
    resource = request.match_info.route.resource
    if resource is None:
        return None
    method = hdrs.METH_GET if request.method == hdrs.METH_HEAD else request.method
    return access.get((method, resource.canonical))


def _convert_http_exception(error: web.HTTPException) -> ApiError:
    """Convert an HTTP exception that aiohttp raised into an ApiError with the same status."""
    if error.status == 404:
        return NotFound("page not found")
    translated = ApiError(error.reason)
    translated.status = error.status
    translated.title = error.reason
    return translated


def _as_api_error(request: web.Request, error: Exception) -> ApiError:
    """Convert any exception into an ApiError. Unexpected exceptions are logged and become a 500."""
    if isinstance(error, ApiError):
        return error
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
        return StorageFull("the disk of this node is full; nothing was stored")
    if isinstance(error, OSError) and (error.filename or error.errno in (errno.EPERM, errno.EIO)):
        return Unavailable(
            f"this node cannot use its data directory ({error.strerror}). Use another node, and "
            "see `peerdisco status`"
        )
    if isinstance(error, OSError):
        return Unavailable(str(error) or type(error).__name__)
    log.error(f"request_failed method={request.method} path={request.path}", exc_info=error)
    unexpected = ApiError("internal error in peerdisco; see the node's log for details")
    unexpected.status = 500
    unexpected.title = "Internal error"
    return unexpected


async def _build_error_response(
    request: web.Request, error: ApiError, guard: Guard, frame: Frame
) -> web.Response:
    """Render an error as HTML for browsers, text for Disco's clients, or else problem+json."""
    if is_disco_path(request.path):
        return disco_error_response(error)
    is_page = not request.path.startswith("/api/") or request.path.endswith("/download")
    wants_page = is_page and "text/html" in request.headers.get(hdrs.ACCEPT, "")
    if wants_page and isinstance(error, Unauthorized):
        return await frame.login_needed(request, error)
    # The error page has the common layout, which shows data about the cluster.
    may_read = request.get(GRANTED, Access.PUBLIC) >= Access.READ or (
        not isinstance(error, Unauthorized | Forbidden) and guard.authorize(request) >= Access.READ
    )
    if wants_page and may_read:
        return await frame.problem(request, error)
    if wants_page and isinstance(error, Unavailable):  # the browser's session cannot be confirmed
        return await frame.login(request, error)
    return problem_response(error, in_browser="Sec-Fetch-Mode" in request.headers)
