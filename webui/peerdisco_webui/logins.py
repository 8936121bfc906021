"""Browser logins: a single-use link, which a browser exchanges for a session.

The link's token is after `#`, where neither logs nor other sites see it; `static/login.js`
takes it from there. The session is a token like those of programs, in a cookie for half a day.
A link works only at the node that made it, so single use needs no coordination.
"""

from __future__ import annotations

import base64
from collections.abc import Callable
from dataclasses import dataclass

from aiohttp import web

from peerdisco_common.bounded import BoundedDict
from peerdisco_webui.http.security import session_cookie, token_of
from peerdisco_webui.http.wire import json_response
from peerdisco_webui.rest.errors import Forbidden
from peerdisco_webui.rest.messages import LoginLink

LINK_LIFE_S = 600.0
LINKS_MAX = 1000
"""Maximum of remembered links, used ones included; the oldest are dropped first."""
SESSION_LIFE_S = 12 * 3600.0
_TOKEN_BYTES = 18


@dataclass(slots=True)
class _Link:
    made_at: float
    used: bool = False


class Logins:
    """The login links of this node, and their handlers.

    Args:
        address: The node's URL for browsers, with a trailing slash.
        make_token: Makes a token for this API that is valid for the given seconds.
        entropy: Returns the given number of random bytes.
        now: A monotonic clock, in seconds.
    """

    def __init__(
        self,
        address: Callable[[], str],
        make_token: Callable[[float], str],
        entropy: Callable[[int], bytes],
        now: Callable[[], float],
    ) -> None:
        self._address = address
        self._make_token = make_token
        self._entropy = entropy
        self._now = now
        self._links: BoundedDict[str, _Link] = BoundedDict(LINKS_MAX)

    async def create(self, request: web.Request) -> web.Response:
        """Create a link."""
        del request
        token = base64.urlsafe_b64encode(self._entropy(_TOKEN_BYTES)).decode()
        self._links[token] = _Link(self._now())
        return json_response(LoginLink(link=f"{self._address()}login#{token}"))

    async def redeem(self, request: web.Request) -> web.Response:
        """Exchange a link's token, which is sent like any other token, for a session."""
        self._use(token_of(request))
        response = web.Response(status=204, headers={"Cache-Control": "no-store"})
        response.set_cookie(
            session_cookie(request),
            self._make_token(SESSION_LIFE_S),
            max_age=int(SESSION_LIFE_S),
            httponly=True,
            secure=request.secure,
            samesite="Lax",
        )
        return response

    def _use(self, token: str) -> None:
        link = self._links.get(token)
        if link is None:
            reason = "is unknown: it was created on another node, or this node has restarted since"
        elif link.used:
            reason = "has already been used"
        elif self._now() > link.made_at + LINK_LIFE_S:
            reason = f"has expired: it is valid for {LINK_LIFE_S / 60:.0f} minutes"
        else:
            link.used = True
            return
        raise Forbidden(
            f"This login link {reason}. Create a new one with `peerdisco token create --web`."
        )
