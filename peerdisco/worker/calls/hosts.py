"""Extraction of host names from the arguments of a call.

In a web crawl, each item contains its own host, so a failing host affects only some items. A host
that does not occur in the item is assumed to be an API on which all items depend.
"""

import re
from itertools import islice
from typing import Any

DEPTH_MAX = 4
PARTS_MAX = 64
HOSTS_MAX = 8

_URL = re.compile(r"\s*https?://(?:[^/?#@\s]{0,500}@)?([^/?#\s]{1,260})", re.IGNORECASE)
_DOMAIN = re.compile(r"((?:[\w-]{1,63}\.){1,8}[\w-]{1,63}(?::\d{1,5})?|localhost:\d{1,5})(?:/|$)")


def host_of(text: str) -> str:
    """Return the normalized host and port of a URL or domain name, or "" for other strings."""
    match = _URL.match(text) or _DOMAIN.match(text)
    if match is None:
        return ""
    host = match[1].lower().encode(errors="replace").decode()
    return host.removeprefix("www.").removesuffix(":80").removesuffix(":443")


def hosts_in(value: Any, depth: int = DEPTH_MAX) -> tuple[str, ...]:
    """Return the host names found in the strings within a possibly nested value."""
    if isinstance(value, str):
        host = host_of(value)
        return (host,) if host else ()
    if not isinstance(value, dict | list | tuple):
        value = getattr(value, "__dict__", None)
    if not (value and depth):
        return ()
    parts = islice(value.values() if isinstance(value, dict) else value, PARTS_MAX)
    return tuple(host for part in parts for host in hosts_in(part, depth - 1))[:HOSTS_MAX]
