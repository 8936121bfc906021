"""Opens `http(s)://` URLs using only the standard library.

The package yarl is avoided because a job's environment may not include it.

The proxy comes from `http_proxy`, `https_proxy` and `no_proxy`, lower case before upper case.
`all_proxy` is the default for the first two, and `no_proxy` may name networks. `.netrc` is not
read: jobs would log in with the passwords of the user that runs the node.
"""

import base64
import ipaddress
import urllib.request
from collections.abc import Callable, Mapping
from contextlib import suppress
from copy import copy
from http.client import HTTPResponse, HTTPSConnection
from ssl import SSLContext
from typing import cast
from urllib.parse import unquote, unquote_to_bytes, urlsplit
from urllib.request import Request

type Tls = Callable[[str], SSLContext]


def open_web(
    request: Request | str, timeout_s: float, proxies: Mapping[str, str], tls: Tls | None = None
) -> HTTPResponse:
    """Send a request, and return the response. Raises the same errors as `urlopen`.

    `tls` returns the TLS context for a URL.
    """
    handlers = urllib.request.ProxyHandler({}), _Logins(), _Route(proxies, tls)
    opener = urllib.request.build_opener(*handlers)
    # Send a copy: using a proxy modifies the request, which a retry would then send without TLS.
    return cast("HTTPResponse", opener.open(copy(request), timeout=timeout_s))


def choose_proxy(url: str, proxies: Mapping[str, str]) -> str:
    """Return the proxy for a URL, or "" for a direct connection.

    `proxies` maps the names of the environment variables, without `_proxy`, to their values.
    """
    parts = urlsplit(url)
    exempt = proxies.get("no", "")
    if not (proxy := proxies.get(parts.scheme) or proxies.get("all")):
        return ""
    site = f"{parts.hostname}:{parts.port or (443 if parts.scheme == 'https' else 80)}"
    if urllib.request.proxy_bypass_environment(site, {"no": exempt}):  # type: ignore[attr-defined]
        return ""
    for name in exempt.split(","):
        with suppress(ValueError):  # the entry or the host is a name, not an address
            network = ipaddress.ip_network(name.strip().strip("[]"), strict=False)
            if ipaddress.ip_address(parts.hostname or "") in network:
                return ""
    return proxy if "://" in proxy else f"http://{proxy}"


def encode_login(login: str) -> str:
    """Return the `Authorization` header for the `user:password` of a URL.

    The header contains the URL's own bytes, as curl sends them.
    """
    user, _, password = login.partition(":")
    credentials = unquote_to_bytes(f"{user}:{password}")
    return f"Basic {base64.b64encode(credentials).decode()}"


class _Logins(urllib.request.BaseHandler):
    """Moves a URL's login to a header, which a redirect keeps only for the same origin.

    urllib would take the login for a part of the host's name.
    """

    handler_order = 0  # The other handlers use the host's name.

    def __init__(self) -> None:
        self._by_origin: dict[tuple[str, str], str] = {}

    def http_request(self, request: Request) -> Request:
        parts = urlsplit(request.full_url)
        login, _, site = parts.netloc.rpartition("@")
        origin = parts.scheme, site.lower()
        if login:
            request.full_url = request.full_url.replace(f"{login}@", "", 1)
            self._by_origin[origin] = encode_login(login)
        if origin in self._by_origin:
            request.add_unredirected_header("Authorization", self._by_origin[origin])
        return request

    https_request = http_request


class _Route(urllib.request.HTTPSHandler):
    """Chooses the proxy and the TLS context for each URL, including the targets of redirects."""

    def __init__(self, proxies: Mapping[str, str], tls: Tls | None) -> None:
        super().__init__()
        self._proxies = proxies
        self._tls = tls

    def http_request(self, request: Request) -> Request:
        request = self.do_request_(request)
        if proxy := choose_proxy(request.full_url, self._proxies):
            parts = urlsplit(proxy)
            login, _, site = parts.netloc.rpartition("@")
            if login:
                pair = base64.b64encode(unquote(login).encode()).decode()
                request.add_unredirected_header("Proxy-Authorization", f"Basic {pair}")
            request.set_proxy(site, parts.scheme)
        return request

    https_request = http_request

    def https_open(self, request: Request) -> HTTPResponse:
        context = self._tls(request.full_url) if self._tls else None
        return self.do_open(HTTPSConnection, request, context=context)
