"""Finds the hosts that an item names. Pure.

In a crawl, each item names its host, so a host's trouble concerns only those items. A host that the
item does not name is the function's own API, whose trouble concerns all items.
"""

from __future__ import annotations

import re
from itertools import islice
from typing import Any

DEPTH_MAX = 4
PARTS_MAX = 64
HOSTS_MAX = 8

_URL = re.compile(r"\s*https?://(?:[^/?#@\s]{0,500}@)?([^/?#\s]{1,260})", re.IGNORECASE)
_DOMAIN = re.compile(r"((?:[\w-]{1,63}\.){1,8}[\w-]{1,63}(?::\d{1,5})?|localhost:\d{1,5})(?:/|$)")


def host_of(text: str) -> str:
    """Return the host and port of a URL or a domain name; empty for any other string."""
    found = _URL.match(text) or _DOMAIN.match(text)
    if found is None:
        return ""
    host = found[1].lower().encode(errors="replace").decode()
    return host.removeprefix("www.").removesuffix(":80").removesuffix(":443")


def hosts_in(value: Any, depth: int = DEPTH_MAX) -> tuple[str, ...]:
    """Return the hosts of the strings in an item's arguments, columns and attributes."""
    if isinstance(value, str):
        host = host_of(value)
        return (host,) if host else ()
    if not isinstance(value, dict | list | tuple):
        value = getattr(value, "__dict__", None)
    if not (value and depth):
        return ()
    parts = islice(value.values() if isinstance(value, dict) else value, PARTS_MAX)
    return tuple(host for part in parts for host in hosts_in(part, depth - 1))[:HOSTS_MAX]
