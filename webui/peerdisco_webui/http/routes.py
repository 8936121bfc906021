"""An entry of the route table. Nothing outside that table can be reached."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from aiohttp import web

from peerdisco_webui.http.security import Access

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


@dataclass(frozen=True, slots=True)
class Route:
    """One method of one path.

    Attributes:
        method: GET also serves HEAD.
        path: With `{name}` for one percent-encoded segment.
        access: The minimum that the caller needs.
    """

    method: str
    path: str
    handler: Handler
    access: Access
