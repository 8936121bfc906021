"""Offers a browser other nodes to switch to when the node that serves its page dies.

A page lists a few nodes that the browser may reach, and `static/elsewhere.js` asks each for
`/healthz`. That is the only cross-origin request that pages may send and that nodes accept.
"""

from __future__ import annotations

import asyncio
import math
import re
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from aiohttp import web

from peerdisco_common.rest.messages import MemberState, MemberView
from peerdisco_webui.http.security import PROBE_PATH, host_of, is_loopback

OFFERS_MAX = 5
ORIGINS_FRESH_S = 1.0
_ORIGIN = re.compile(r"https?://([A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\]):\d+")
_IN_POLICY = re.compile(r"https?://[A-Za-z0-9.-]+:\d+")
"""Matches the origins that a content security policy can name, which excludes IPv6 addresses."""


class Offer(NamedTuple):
    """A node that a page offers in place of its own; `probe` is empty if it cannot be checked."""

    name: str
    origin: str
    probe: str


def offers(request: web.Request, members: Sequence[MemberView]) -> list[Offer]:
    """The living nodes that the browser can reach, permanent ones first."""
    me = next((member for member in members if member.me), None)
    if me is None:
        return []
    alive = [one for one in members if one.state is MemberState.ALIVE and one.http != me.http]
    alive.sort(key=lambda one: one.ephemeral)
    return list(islice(_reachable(me, alive, is_here=_is_on_this_machine(request)), OFFERS_MAX))


def _reachable(me: MemberView, others: Sequence[MemberView], *, is_here: bool) -> Iterator[Offer]:
    machine = host_of(f"//{me.address}")
    for other in others:
        if not _ORIGIN.fullmatch(other.url):
            continue
        if is_loopback(host_of(other.url)):
            theirs = host_of(f"//{other.address}")
            if not (is_here and (theirs == machine or is_loopback(theirs))):
                continue
        can_probe = other.version == me.version and _IN_POLICY.fullmatch(other.url)
        yield Offer(other.name, other.url, other.url + PROBE_PATH if can_probe else "")


def _is_on_this_machine(request: web.Request) -> bool:
    """Whether the browser is local. One that names another port uses a tunnel or a proxy."""
    bound = request.get_extra_info("sockname") or ("", 0)
    return is_loopback(host_of(f"//{request.host}")) and request.host.endswith(f":{bound[1]}")


class MemberOrigins:
    """Tells whether an origin is that of a member's pages, also of a dead one."""

    def __init__(self, members: Callable[[], Sequence[MemberView]]) -> None:
        self._members = members
        self._origins: frozenset[str] = frozenset()
        self._until = -math.inf

    def __call__(self, origin: str) -> bool:
        now = asyncio.get_running_loop().time()
        if now >= self._until:
            self._origins = frozenset(one.url.lower() for one in self._members() if one.url)
            self._until = now + ORIGINS_FRESH_S
        return not self._origins.isdisjoint(
            (origin, origin.replace("//localhost:", "//127.0.0.1:"))
        )
