"""Renders the web UI's pages, and provides their common layout, headers and static files."""

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from functools import partial
from typing import cast

import msgspec
from aiohttp import hdrs, web

from peerdisco_common.background import loop_time
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.fault_tolerance import summarize
from peerdisco_common.rest.errors import ApiError, NotFound
from peerdisco_common.rest.messages import ClusterView, MemberView
from peerdisco_webui.assets import Assets
from peerdisco_webui.elsewhere import Offer, choose_offers
from peerdisco_webui.http.routes import Route
from peerdisco_webui.http.security import GRANTED, Access, session_cookie
from peerdisco_webui.http.wire import BROWSER_CHALLENGE
from peerdisco_webui.ports import Cluster

REFRESH_HEADER = "X-Peerdisco-Refresh"
"""The header that marks an open page's automatic refresh, which may be answered from a cache."""
SHARED_S = 0.3
"""How long automatic refreshes share one result. All tabs of a browser refresh at the same time."""
SHARED_MAX = 32
_SNAPSHOT: web.RequestKey[tuple[ClusterView, Sequence[MemberView]]] = web.RequestKey(
    "snapshot", tuple
)
_OFFERS: web.RequestKey[list[Offer]] = web.RequestKey("offers", list)
CLOCK_FREE_S = 30.0
"""Even an unchanged page is rendered again after this time, to update the layout around it."""

PAGE_HEADERS = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
        "connect-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
    ),
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cache-Control": "no-cache",
}


class Page:
    """A page to render, consisting of a template's name and the values for it.

    The values must not change, because they are rendered in another thread.
    """

    def __init__(self, template: str, **values: object) -> None:
        self.template = template
        self.is_clock_free = False
        self.values: Mapping[str, object] = values

    def mark_clock_free(self, *, when: bool) -> Page:
        """Mark the page as not depending on the current time, if `when` is true.

        Returns the page.

        A refresh renders such a page again only if its values change, or after CLOCK_FREE_S.
        """
        self.is_clock_free = when
        return self


type PageHandler = Callable[[web.Request], Awaitable[Page]]
"""A function that builds a page. It may use only the URL and the access level of the request.

Rendered pages are shared between requests that agree in these two.
"""


class _SharedPage(msgspec.Struct):
    """The cached HTML of one page, shared by the browser tabs that refresh it at the same time."""

    lock: asyncio.Lock = msgspec.field(default_factory=asyncio.Lock)
    html: bytes = b""
    until: float = 0.0
    clock_free_page: Page | None = None
    rendered_at: float = 0.0


class _SharedRead(msgspec.Struct):
    """The cached result of a read, shared by the pages that refresh at the same time."""

    lock: asyncio.Lock = msgspec.field(default_factory=asyncio.Lock)
    value: object = None
    until: float = 0.0


class Frame:
    """Renders pages inside the common layout, and turns them into HTTP responses."""

    def __init__(self, cluster: Cluster, wall_time: Callable[[], float]) -> None:
        self._cluster = cluster
        self.wall_time = wall_time
        self._assets = Assets()
        self._pages: BoundedDict[tuple[str, Access], _SharedPage] = BoundedDict(SHARED_MAX)
        self._reads: BoundedDict[Hashable, _SharedRead] = BoundedDict(SHARED_MAX)
        self._snapshot: tuple[ClusterView, Sequence[MemberView]] | None = None
        self._snapshot_expires_at = 0.0

    def routes(self) -> tuple[Route, ...]:
        return (
            Route("GET", "/static/{name}", self._serve_static, Access.PUBLIC),
            Route("GET", "/favicon.ico", self._serve_favicon, Access.PUBLIC),
        )

    def route(self, path: str, handler: PageHandler, access: Access = Access.READ) -> Route:
        """Return a GET route that renders the page that `handler` builds."""
        return Route("GET", path, partial(self._respond, handler), access)

    async def problem(self, request: web.Request, error: ApiError) -> web.Response:
        """Render an error as a page, with the error's HTTP status."""
        page = Page("problem.html", problem=error.problem())
        return self._permit_probes(
            request, _make_html_response(await self._render_in_layout(request, page), error.status)
        )

    async def login(self, request: web.Request, error: ApiError | None = None) -> web.Response:
        """Render the login page, which reveals nothing about the cluster."""
        is_local = not request.secure  # without TLS a listener is on loopback
        values = {"is_local": is_local, "problem": error.problem().detail if error else ""}
        return _make_html_response(
            await self._render("login.html", values), error.status if error else 200
        )

    async def login_needed(self, request: web.Request, error: ApiError) -> web.Response:
        """Return the login page with status 401, and say why a session is no longer valid."""
        has_session = session_cookie(request) in request.cookies
        response = await self.login(request, error if has_session else None)
        response.set_status(401)
        response.headers[hdrs.WWW_AUTHENTICATE] = BROWSER_CHALLENGE
        return response

    async def _respond(self, handler: PageHandler, request: web.Request) -> web.Response:
        """Render a page, and respond with 304 if the browser already has the same HTML."""
        if REFRESH_HEADER in request.headers:
            html = await self._render_refresh(handler, request)
        else:
            html = await self._render_in_layout(request, await handler(request))
        etag = f'"{hashlib.sha256(html).hexdigest()[:32]}"'
        is_known = request.headers.get(hdrs.IF_NONE_MATCH) == etag
        response = (
            web.Response(status=304, headers=PAGE_HEADERS)
            if is_known
            else _make_html_response(html)
        )
        response.headers[hdrs.ETAG] = etag
        return self._permit_probes(request, response)

    def _get_offers(self, request: web.Request) -> list[Offer]:
        if _OFFERS not in request:
            _, members = self.get_cluster_snapshot(request)
            request[_OFFERS] = choose_offers(request, members)
        return request[_OFFERS]

    def _permit_probes(self, request: web.Request, response: web.Response) -> web.Response:
        """Let the page send health checks to the other nodes that the browser may switch to.

        This extends the page's content security policy.
        """
        sources = [
            "connect-src",
            *(offer.probe for offer in self._get_offers(request) if offer.probe),
        ]
        policy = response.headers["Content-Security-Policy"]
        response.headers["Content-Security-Policy"] = policy.replace(sources[0], " ".join(sources))
        return response

    async def _render_refresh(self, handler: PageHandler, request: web.Request) -> bytes:
        """Return the HTML for an automatic refresh, reusing a recent rendering if possible."""
        shared = self._pages.setdefault((str(request.url), access_of(request)), _SharedPage())
        async with shared.lock:
            if loop_time() >= shared.until:
                page = await handler(request)
                last = shared.clock_free_page
                is_same = last and (last.template, last.values) == (page.template, page.values)
                if not is_same or loop_time() >= shared.rendered_at + CLOCK_FREE_S:
                    shared.html = await self._render_in_layout(request, page)
                    shared.rendered_at = loop_time()
                    shared.clock_free_page = page if page.is_clock_free else None
                shared.until = loop_time() + SHARED_S
            return shared.html

    async def read_shared[T](
        self, request: web.Request, read: Callable[[str], Awaitable[T]], key: str
    ) -> T:
        """Call `read(key)`, sharing one call among pages that refresh at the same time."""
        if REFRESH_HEADER not in request.headers:
            self._reads.pop((read, key), None)  # no later refresh may show something older
            return await read(key)
        shared = self._reads.setdefault((read, key), _SharedRead())
        async with shared.lock:
            if loop_time() >= shared.until:
                shared.value = await read(key)
                shared.until = loop_time() + SHARED_S
            return cast("T", shared.value)

    def get_cluster_snapshot(
        self, request: web.Request
    ) -> tuple[ClusterView, Sequence[MemberView]]:
        """Return the cluster's summary and its members.

        Refreshes share the result for a short time, because it is slow to compute in a large
        cluster.
        """
        if _SNAPSHOT in request:
            return request[_SNAPSHOT]
        now = loop_time()
        cached = self._snapshot
        is_expired = now >= self._snapshot_expires_at
        if cached is None or is_expired or REFRESH_HEADER not in request.headers:
            members = self._cluster.members()
            summary = summarize(self._cluster.status(), members)
            cached = self._snapshot = summary, members
            self._snapshot_expires_at = now + SHARED_S
        request[_SNAPSHOT] = cached
        return cached

    async def _render_in_layout(self, request: web.Request, page: Page) -> bytes:
        """Render a page with the values that the common layout needs."""
        cluster, members = self.get_cluster_snapshot(request)
        access = access_of(request)
        values = {
            "cluster": cluster,
            "members": members,
            "now": self.wall_time(),
            "scheme": request.scheme,
            "elsewhere": self._get_offers(request),
            "path": request.rel_url.raw_path,
            "query": dict(request.query),
            "is_logged_in": session_cookie(request) in request.cookies,
            "may_write": access >= Access.WRITE,
            "may_manage": access >= Access.ADMIN,
        }
        return await self._render(page.template, {**values, **page.values})

    async def _render(self, template: str, values: Mapping[str, object]) -> bytes:
        """Render a template in a separate thread.

        Compiling or filling it on the event loop would delay gossip.
        """
        render = partial(self._assets.render, template, **values)
        html = await asyncio.get_running_loop().run_in_executor(None, render)
        return html.encode(errors="backslashreplace")

    async def _serve_static(self, request: web.Request) -> web.Response:
        """Serve a static file.

        Browsers may cache it indefinitely if its URL contains the revision.
        """
        file = self._assets.static.get(request.match_info["name"])
        if file is None:
            raise NotFound("file not found")
        headers = dict(PAGE_HEADERS)
        if request.query_string == self._assets.revision:
            headers["Cache-Control"] = "public, max-age=31536000, immutable"
        return web.Response(body=file.content, content_type=file.content_type, headers=headers)

    async def _serve_favicon(self, _request: web.Request) -> web.Response:
        icon = self._assets.static["icon.svg"]
        return web.Response(body=icon.content, content_type=icon.content_type, headers=PAGE_HEADERS)


def access_of(request: web.Request) -> Access:
    """Return the access level that a request's caller was granted."""
    return Access(request.get(GRANTED, Access.PUBLIC))


def _make_html_response(html: bytes, status: int = 200) -> web.Response:
    return web.Response(
        body=html, status=status, content_type="text/html", charset="utf-8", headers=PAGE_HEADERS
    )
