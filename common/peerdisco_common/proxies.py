"""Parses the URLs of web inputs for aiohttp, and finds their proxy by the rules in `web.py`."""

import re
from urllib.request import getproxies_environment

from yarl import URL

from peerdisco_common.web import choose_proxy

SCHEMES = ("http", "https")

_ENCODED = re.compile("[!-~]+")
"""Matches URLs that need no encoding. They may be signed, so they must not be rewritten."""


def to_encoded_url(url: str) -> URL:
    """Parse a URL, and percent-encode it only if it needs that. Raises ValueError."""
    return URL(url, encoded=_ENCODED.fullmatch(url) is not None)


def proxy_for(url: URL) -> URL | None:
    """Return the proxy for a URL, or None for a direct connection.

    Raises OSError if the environment names a proxy that is not an HTTP or HTTPS URL.
    """
    text = choose_proxy(str(url), getproxies_environment())
    if not text:
        return None
    try:
        proxy = URL(text)
    except ValueError:
        proxy = URL()
    if proxy.scheme not in SCHEMES or not proxy.host:
        named = _redact(proxy) if proxy.host else "not a URL"
        raise OSError(f"unsupported proxy in the environment ({named}): use http://host:port")
    return proxy


def via_proxy(proxy: URL | None) -> str:
    """Return a suffix for error messages that names the proxy, or "" if there is none."""
    return f" via the proxy {_redact(proxy)}" if proxy else ""


def _redact(proxy: URL) -> str:
    """Return a proxy's URL without credentials."""
    return str(proxy.with_user(None))
