"""Defines `Route`, an entry of the route table. Clients can reach only what that table lists."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from aiohttp import web

from peerdisco_webui.http.security import Access

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


@dataclass(frozen=True, slots=True)
class Route:
    """The handler and the required access level for one HTTP method and path.

    Attributes:
        method: The HTTP method; GET also serves HEAD.
        path: The path, in which `{name}` matches one percent-encoded segment.
        access: The lowest access level that may call the route.
    """

    method: str
    path: str
    handler: Handler
    access: Access
