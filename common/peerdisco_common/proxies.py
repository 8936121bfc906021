"""The URLs of inputs on the web: their encoding, and the proxy through which they are fetched.

The proxy comes from the environment of the node or program. The variables are those of Python's
`urllib`: `http_proxy`, `https_proxy` and `no_proxy`, lower case before upper case. In addition,
`all_proxy` is the default for the first two, and `no_proxy` may name networks. `.netrc` is not
read: jobs would log in with the passwords of the user that runs the node.
"""

from __future__ import annotations

import ipaddress
import re
from urllib.request import getproxies_environment, proxy_bypass

from yarl import URL

SCHEMES = ("http", "https")
"""The supported schemes of proxies."""

_ENCODED = re.compile("[!-~]+")
"""A URL that can be sent as it is. It may be signed, so it must not be rewritten."""


def parsed(url: str) -> URL:
    """The URL, ready to be sent. Raises ValueError."""
    return URL(url, encoded=_ENCODED.fullmatch(url) is not None)


def proxy_for(url: URL) -> URL | None:
    """The proxy for a URL; None for a direct connection. Raises OSError for an unsupported one."""
    proxies = getproxies_environment()
    text = proxies.get(url.scheme) or proxies.get("all")
    if not text or _is_exempt(url, proxies.get("no", "")):
        return None
    try:
        proxy = URL(text if "://" in text else f"http://{text}")
    except ValueError:
        proxy = URL()
    if proxy.scheme not in SCHEMES or not proxy.host:
        named = redacted(proxy) if proxy.host else "not a URL"
        raise OSError(f"unsupported proxy in the environment ({named}): use http://host:port")
    return proxy


def via_proxy(proxy: URL | None) -> str:
    """The suffix of an error message that names the proxy, if there was one."""
    return f" via the proxy {redacted(proxy)}" if proxy else ""


def redacted(proxy: URL) -> str:
    """A proxy's URL without credentials."""
    return str(proxy.with_user(None))


def _is_exempt(url: URL, names: str) -> bool:
    """Whether `no_proxy` names the host, a domain that it is in, or its network."""
    host = url.raw_host or ""
    if proxy_bypass(f"{host}:{url.port}"):  # it reads the same variables
        return True
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    return any(address in network for network in _networks(names))


def _networks(names: str) -> list[ipaddress.IPv4Network | ipaddress.IPv6Network]:
    """The networks and addresses among the comma-separated names."""
    found = []
    for name in names.split(","):
        try:
            found.append(ipaddress.ip_network(name.strip().strip("[]"), strict=False))
        except ValueError:
            continue
    return found
