"""The URLs of inputs on the web: their encoding, and the proxy that `web.py` chooses for them."""

from __future__ import annotations

import re
from urllib.request import getproxies_environment

from yarl import URL

from peerdisco_common.web import choose_proxy

SCHEMES = ("http", "https")
"""The supported schemes of proxies."""

_ENCODED = re.compile("[!-~]+")
"""A URL that can be sent as it is. It may be signed, so it must not be rewritten."""


def parsed(url: str) -> URL:
    """The URL, ready to be sent. Raises ValueError."""
    return URL(url, encoded=_ENCODED.fullmatch(url) is not None)


def proxy_for(url: URL) -> URL | None:
    """The proxy for a URL; None for a direct connection. Raises OSError for an unsupported one."""
    if not (text := choose_proxy(str(url), getproxies_environment())):
        return None
    try:
        proxy = URL(text)
    except ValueError:
        proxy = URL()
    if proxy.scheme not in SCHEMES or not proxy.host:
        named = redacted(proxy) if proxy.host else "not a URL"
        raise OSError(f"unsupported proxy in the environment ({named}): use http://host:port")
    return proxy


def via_proxy(proxy: URL | None) -> str:
    """The words that an error message ends with to name the proxy; empty without one."""
    return f" via the proxy {redacted(proxy)}" if proxy else ""


def redacted(proxy: URL) -> str:
    """A proxy's URL without credentials."""
    return str(proxy.with_user(None))
