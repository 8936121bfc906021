"""Authorization, and protection from requests that other web pages forge.

Everything is refused unless it passes all of these, in this order:

1. `Host` names this node exactly, which defeats DNS rebinding. Over TLS, it may also be any IP
   address: a node behind NAT does not know its public address, and rebinding needs a DNS name.
2. `Origin` and `Sec-Fetch-Site`, if a browser sent them, show that the request comes from our own
   page. Links from other sites may only open pages in a window. Over plain HTTP beyond loopback
   browsers send neither, so Disco's routes refuse a browser that sends no `Sec-Fetch-Site`.
   Pages of other members may read `/healthz`, and nothing else (`elsewhere.py`).
3. A write has a JSON content type or the header `X-Peerdisco`: a foreign page can send neither
   without a CORS preflight, which we never approve. For Disco's clients see `_is_from_disco`.
4. The caller has the access that the route requires, by a token or, on loopback, by being the user
   that runs the node. Any other listener requires TLS and a token (`check_exposure`).

Anyone who may submit a job can run code on every node.
"""

import asyncio
import base64
import binascii
import enum
import re
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from urllib.parse import urlsplit
from weakref import WeakKeyDictionary

from aiohttp import hdrs, web

from peerdisco_common.addresses import is_ip_address, is_loopback
from peerdisco_common.rest.errors import Forbidden, Unauthorized, WrongMediaType

WRITE_HEADER = "X-Peerdisco"
_FORM_TYPES = frozenset({"text/plain", "application/x-www-form-urlencoded", "multipart/form-data"})
LOOPBACK_HOSTS = frozenset({"localhost", "127.0.0.1", "::1"})
LOG_IN = (
    "authentication required: set PEERDISCO, or the Authorization header, to a token from "
    "`peerdisco token create`; in a browser, open the link from `peerdisco token create --web`"
)
LOCAL_USERS = (
    "only root and the user that runs this node have access without a token; to "
    "allow all local users, start the node with --trust-local-users"
)
ISOLATING_HEADERS = {
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
}
"""Headers of every response, which hide it from other sites even in older browsers."""
PROBE_PATH = "/healthz"
_DISCO_PATH = re.compile(r"(/proxy/[^/]+/[A-Z]+)?/(ddfs|disco)/")
_PROGRAM = re.compile(
    r"(PycURL|curl|Python-urllib|python-requests|Wget|Go-http-client|haskell-HTTP|Java)/|Go .*http"
)
"""User agents of programs that send a form's content type with everything they post."""


class Access(enum.IntEnum):
    """A caller's access level. Each level includes the permissions of the levels below it."""

    PUBLIC = 0
    READ = 1
    WRITE = 2
    ADMIN = 3


GRANTED: web.RequestKey[Access] = web.RequestKey("access", Access)
TOKEN_NAME: web.RequestKey[str] = web.RequestKey("token_name", str)


class InsecureListener(Exception):
    """Raised instead of starting a listener that would leave the API open to the network."""


@dataclass(frozen=True, slots=True)
class Policy:
    """Determines the access level of a request, which is PUBLIC without valid credentials.

    Attributes:
        verify: Returns the access that a token grants, or PUBLIC for a token of another cluster or
            an invalid one.
        trusts: Returns True if a request's connection has full access without a token.
        confirm: Awaited before `verify`; raises for a token that was, or may have been, revoked.
        name_of: Returns the name of a valid, confirmed token, and "" for any other token.
        has_expired: Returns True for a token that this cluster has signed, and that has expired.
    """

    verify: Callable[[str], Access]
    trusts: Callable[[web.Request], bool]
    confirm: Callable[[str], Awaitable[object]] | None = None
    name_of: Callable[[str], str] | None = None
    has_expired: Callable[[str], bool] = lambda _: False

    def __call__(self, request: web.Request) -> Access:
        token = token_of(request)
        access = self.verify(token) if token else Access.PUBLIC
        return Access.ADMIN if access is Access.PUBLIC and self.trusts(request) else access


def by_token(verify: Callable[[str], Access]) -> Policy:
    """Make a policy that grants access by token only."""
    return Policy(verify, lambda _: False)


def any_client(_: web.Request) -> bool:
    """Trust every connection. Use this only for a listener on a loopback address."""
    return True


public_policy = Policy(lambda _: Access.PUBLIC, any_client)
"""The policy that gives every connection full access, and ignores tokens."""


class OwnUser:
    """Recognizes local connections from the user that runs the node, and caches the answers.

    Args:
        is_own: Returns True if a connection belongs to that user, given the addresses of its client
            and its server.
    """

    def __init__(self, is_own: Callable[[tuple[str, int], tuple[str, int]], bool]) -> None:
        self._is_own = is_own
        self._known: WeakKeyDictionary[asyncio.BaseTransport, bool] = WeakKeyDictionary()

    def __call__(self, request: web.Request) -> bool:
        transport = request.transport
        if transport is None:  # the connection is closed
            return False
        if transport not in self._known:
            client, server = map(transport.get_extra_info, ("peername", "sockname"))
            self._known[transport] = self._is_own(client[:2], server[:2])
        return self._known[transport]


def token_of(request: web.Request) -> str:
    """Return the access token of a request, or "" if it has none.

    The token is taken from the Bearer header or the Basic password, or else from the session
    cookie.
    """
    if hdrs.AUTHORIZATION not in request.headers:
        return request.cookies.get(session_cookie(request), "")
    scheme, _, value = request.headers.get(hdrs.AUTHORIZATION, "").partition(" ")
    if scheme.lower() == "bearer":
        return value.strip()
    if scheme.lower() == "basic":
        try:
            return base64.b64decode(value.strip(), validate=True).decode().partition(":")[2]
        except binascii.Error, UnicodeDecodeError:
            return ""
    return ""


def session_cookie(request: web.Request) -> str:
    """Return the name of the session cookie.

    The name includes the port, because browsers do not separate cookies by port.
    """
    port = request.host.rpartition(":")[2]
    return f"peerdisco-{port}" if port.isdecimal() else "peerdisco"


def check_exposure(host: str, *, tls: bool, authorize: Policy) -> None:
    """Raise InsecureListener if a listener on a non-loopback host lacks TLS or tokens."""
    if is_loopback(host):
        return
    if not tls:
        raise InsecureListener(f"HTTP on {host or 'all interfaces'} requires TLS")
    if authorize.trusts is any_client:
        raise InsecureListener(f"HTTP on {host or 'all interfaces'} requires tokens")


def is_disco_path(path: str) -> bool:
    """Return True if a URL path belongs to the Disco-compatible REST API."""
    return _DISCO_PATH.match(path) is not None


class Guard:
    """Checks the host, origin, content type and access level of requests.

    Args:
        hosts: Names and addresses, besides loopback, by which clients reach this node; the
            collection may grow.
        authorize: Determines a caller's access.
        is_member: Returns True if an origin belongs to the web UI of a node of this cluster.
    """

    def __init__(
        self, hosts: Collection[str], authorize: Policy, is_member: Callable[[str], bool]
    ) -> None:
        self._is_member = is_member
        self._hosts = hosts
        self.authorize = authorize

    async def admit(self, request: web.Request, needed: Access | None) -> None:
        """Run all access checks on a request, and raise ApiError or OSError if it must be refused.

        `needed` is the access level that the route requires, or None if no route matched.
        """
        self._check_host(request)
        if not self.is_probe(request):
            # Health checks are the only requests that other members' pages may send.
            self._check_origin(request)
        self._check_write(request)
        if needed is None or needed is Access.PUBLIC:
            return
        await self._confirm(request)
        granted = request[GRANTED] = self.authorize(request)
        if granted < needed:
            if token_of(request) and granted is not Access.PUBLIC:
                raise _build_access_error(granted, needed)
            if self.authorize.has_expired(token_of(request)):
                raise Unauthorized(
                    f"the token has expired; {LOG_IN}"
                    if hdrs.AUTHORIZATION in request.headers
                    else "Your session has expired. Log in with a new link from "
                    "`peerdisco token create --web`."
                )
            raise Unauthorized(LOG_IN if request.secure else f"{LOCAL_USERS}; {LOG_IN}")
        if self.authorize.name_of is not None and (token := token_of(request)):
            request[TOKEN_NAME] = self.authorize.name_of(token)

    def is_probe(self, request: web.Request) -> bool:
        """Return True if the request is a cross-origin health check by another member's web UI."""
        if request.path != PROBE_PATH or request.method != hdrs.METH_GET:
            return False
        return hdrs.ORIGIN in request.headers and self._is_member(request.headers[hdrs.ORIGIN])

    async def _confirm(self, request: web.Request) -> None:
        """Raise an error if the request's token was revoked, or if that cannot be checked."""
        token = token_of(request)
        if not token or self.authorize.confirm is None:
            return
        try:
            await self.authorize.confirm(token)
        except Unauthorized, OSError:
            # A stale cookie must not lock out a local user who needs no token. An expired one
            # grants nothing, and `admit` explains that.
            is_ignored = self.authorize.trusts(request) or self.authorize.has_expired(token)
            if hdrs.AUTHORIZATION in request.headers or not is_ignored:
                raise

    def _check_host(self, request: web.Request) -> None:
        hosts = request.headers.getall(hdrs.HOST, [])
        own_hosts = LOOPBACK_HOSTS | {host.lower().strip("[]") for host in self._hosts}
        host = host_of(f"//{hosts[0]}") if len(hosts) == 1 else None
        if host not in own_hosts and not (host and request.secure and is_ip_address(host)):
            raise Forbidden(
                "unknown host name in the Host header: use the node's address, or start the "
                "node with --advertise"
            )

    def _check_origin(self, request: web.Request) -> None:
        origin = request.headers.get(hdrs.ORIGIN)
        own_origins = (
            f"http://{request.headers[hdrs.HOST]}",
            f"https://{request.headers[hdrs.HOST]}",
        )
        if origin is not None and origin.lower() not in (
            address.lower() for address in own_origins
        ):
            raise Forbidden("cross-site requests are not allowed")
        site = request.headers.get("Sec-Fetch-Site")
        if site is None and is_disco_path(request.path) and _is_browser(request):
            raise Forbidden(
                "the Disco-compatible API does not serve browsers: open the node's web pages "
                "instead, or, in a program, send a User-Agent that is not a browser's"
            )
        if site in (None, "none", "same-origin"):
            return
        # A frame or an <object> navigates too, and reveals to its parent whether it has loaded.
        follows_link = (
            request.method == "GET"
            and request.headers.get("Sec-Fetch-Mode") == "navigate"
            and request.headers.get("Sec-Fetch-Dest") == "document"
            and not (request.path.startswith("/api/") or is_disco_path(request.path))
        )
        if not follows_link:
            raise Forbidden("cross-site requests are not allowed")

    def _check_write(self, request: web.Request) -> None:
        if request.method in ("GET", "HEAD", "OPTIONS") or WRITE_HEADER in request.headers:
            return
        if is_disco_path(request.path) and _is_from_disco(request):
            return
        if request.content_type != "application/json" or hdrs.CONTENT_TYPE not in request.headers:
            raise WrongMediaType(
                f"unsupported content type: send JSON, or add the header `{WRITE_HEADER}: 1`"
            )


def may_write(request: web.Request) -> bool:
    """Return True if the caller of an authorized request has write access or more."""
    granted: Access = request.get(GRANTED, Access.PUBLIC)
    return granted >= Access.WRITE


def refuse_read_only(request: web.Request) -> None:
    """Raise Forbidden if the caller has only read access.

    Handlers call this for reads that would reveal a secret or cause code to run.
    """
    if not may_write(request):
        raise _build_access_error(Access.READ, Access.WRITE)


def _build_access_error(granted: Access, needed: Access) -> Forbidden:
    """Build the error for a token that grants less access than the request needs."""
    level = "read-only" if granted is Access.READ else granted.name.lower()
    return Forbidden(
        f"this token has {level} access; the request needs {needed.name.lower()} access: use a "
        "token from `peerdisco token create` without --read-only"
    )


def is_program(request: web.Request) -> bool:
    """Return True if the User-Agent header is missing or names a known HTTP library or tool."""
    name = request.headers.get(hdrs.USER_AGENT)
    return not name or _PROGRAM.match(name) is not None


def _is_browser(request: web.Request) -> bool:
    """Return True if the User-Agent header is that of a browser.

    A web page cannot change this header without CORS permission.
    """
    return request.headers.get(hdrs.USER_AGENT, "").startswith(("Mozilla/", "Opera/"))


def _is_from_disco(request: web.Request) -> bool:
    """Return True if a write request may be from a Disco client, and cannot be a forged form.

    This is checked for requests that lack the `X-Peerdisco` header.

    A form on a foreign page can send three content types. libcurl sends one of them with every
    POST, so for these types the user agent decides: a page that changes `User-Agent` needs a CORS
    preflight, just as it does to send `X-Peerdisco`. A script that sends no content type sends an
    `Origin` header, which `Guard` refuses.
    """
    return request.content_type not in _FORM_TYPES or is_program(request)


def host_of(url: str) -> str:
    """Return a URL's host in lower case, without the port and brackets, or "" if it has none."""
    try:
        return (urlsplit(url).hostname or "").lower()
    except ValueError:
        return ""
