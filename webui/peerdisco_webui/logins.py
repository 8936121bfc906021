"""Browser logins, in which a browser exchanges a single-use link for a session cookie.

The link's token follows the `#`, so that neither logs nor other sites see it. `static/login.js`
reads it from there. The cookie holds an ordinary cluster token, so a browser can also log in with
any such token.

A link works only on the node that created it, so enforcing single use needs no coordination.
"""

import base64
from collections.abc import Awaitable, Callable

import msgspec
from aiohttp import web

from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.errors import Forbidden
from peerdisco_webui.http.routes import Operation
from peerdisco_webui.http.security import Access, session_cookie, token_of

LINK_LIFE_S = 600.0
LINKS_MAX = 1000
"""The maximum number of login links that a node stores, used or not. The oldest are dropped."""
SESSION_LIFE_S = 12 * 3600.0
EXPIRED_COOKIE_S = 7 * 86400.0
"""How long a cookie outlives the token of its link, so that the node can report the expiry."""
_TOKEN_BYTES = 18


class _Link(msgspec.Struct):
    created_at: float
    session: str
    life_s: float
    used: bool = False


class Logins:
    """Creates this node's login links, and exchanges them for session cookies.

    Args:
        address: Returns the node's URL for browsers, with a trailing slash.
        confirm: Checks a token, and returns it in the form that the cookie stores. For an invalid
            token, it returns "" or raises an error that gives the reason.
        entropy: Returns the given number of random bytes.
        now: A monotonic clock, in seconds.
    """

    def __init__(
        self,
        address: Callable[[], str],
        confirm: Callable[[str], Awaitable[str]],
        entropy: Callable[[int], bytes],
        now: Callable[[], float],
    ) -> None:
        self._address = address
        self._confirm = confirm
        self._entropy = entropy
        self._now = now
        self._links: BoundedDict[str, _Link] = BoundedDict(LINKS_MAX)

    def link(self, session: str, life_s: float) -> str:
        """Return a single-use login URL that starts a browser session.

        `session` is the session's token, which is valid for `life_s` seconds.
        """
        token = base64.urlsafe_b64encode(self._entropy(_TOKEN_BYTES)).decode()
        self._links[token] = _Link(self._now(), session, life_s)
        return f"{self._address()}login#{token}"

    @Operation("log_in", "POST /api/v1/login", Access.PUBLIC, checks_token=True)
    async def redeem(self, request: web.Request) -> web.Response:
        """Exchange the request's login-link token or cluster token for a session cookie."""
        token = token_of(request)
        link = self._links.get(token)
        session = await self._confirm(link.session if link else token)
        # A valid cluster token needs no link. For an invalid one, `_consume` raises the error.
        if link or not session:
            self._consume(link, is_valid=bool(session))
        response = web.Response(status=204, headers={"Cache-Control": "no-store"})
        response.set_cookie(
            session_cookie(request),
            session,
            max_age=int(link.life_s + EXPIRED_COOKIE_S if link else SESSION_LIFE_S),
            httponly=True,
            secure=request.secure,
            samesite="Lax",
        )
        return response

    def _consume(self, link: _Link | None, *, is_valid: bool) -> None:
        """Mark a link as used. Raises Forbidden if it is unknown, already used or expired."""
        if link is None:
            reason = (
                "or token is unknown: it has expired or was created on another node, or this node "
                "has restarted since"
            )
        elif link.used:
            reason = "has already been used"
        elif self._now() > link.created_at + LINK_LIFE_S or not is_valid:
            reason = f"has expired: it is valid for {LINK_LIFE_S / 60:.0f} minutes"
        else:
            link.used = True
            return
        raise Forbidden(
            f"This login link {reason}. Create a new one with `peerdisco token create --web`."
        )
