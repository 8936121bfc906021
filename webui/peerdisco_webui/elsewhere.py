"""Finds other nodes that a browser can switch to if the node that serves its page fails.

A page lists a few nodes that the browser may reach, and `static/elsewhere.js` asks each for
`/healthz`. That is the only cross-origin request that pages may send and that nodes accept.
"""

import asyncio
import math
import re
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from aiohttp import web

from peerdisco_common.addresses import is_loopback
from peerdisco_common.rest.messages import MemberState, MemberView
from peerdisco_webui.http.security import PROBE_PATH, host_of

OFFERS_MAX = 5
ORIGINS_FRESH_S = 1.0
_ORIGIN = re.compile(r"https?://([A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\]):\d+")
_IN_POLICY = re.compile(r"https?://[A-Za-z0-9.-]+:\d+")
"""Matches the origins that a content security policy can name, which excludes IPv6 addresses."""


class Offer(NamedTuple):
    """Another node that the browser can switch to if the node that serves its page fails.

    `probe` is the URL of the node's health check, or empty if the page cannot call it.
    """

    name: str
    origin: str
    probe: str


def choose_offers(request: web.Request, members: Sequence[MemberView]) -> list[Offer]:
    """Return up to OFFERS_MAX other live nodes that the browser can reach, the best ones first."""
    me = next((member for member in members if member.me), None)
    if me is None:
        return []
    alive = [
        member for member in members if member.state is MemberState.ALIVE and member.http != me.http
    ]
    alive.sort(key=lambda member: (bool(member.fault), member.ephemeral))
    return list(
        islice(_offer_reachable(me, alive, is_here=_is_on_this_machine(request)), OFFERS_MAX)
    )


def _offer_reachable(
    me: MemberView, others: Sequence[MemberView], *, is_here: bool
) -> Iterator[Offer]:
    """Yield an `Offer` to switch nodes for each node in `others` that the browser can reach.

    A loopback URL works only if the browser runs on this machine (`is_here`), and the other node
    does too.
    """
    machine = host_of(f"//{me.address}")
    for other in others:
        if not _ORIGIN.fullmatch(other.url):
            continue
        if is_loopback(host_of(other.url)):
            other_machine = host_of(f"//{other.address}")
            if not (is_here and (other_machine == machine or is_loopback(other_machine))):
                continue
        # A node of another release may refuse the cross-origin request, and would then look dead.
        can_probe = other.version == me.version and _IN_POLICY.fullmatch(other.url)
        yield Offer(other.name, other.url, other.url + PROBE_PATH if can_probe else "")


def _is_on_this_machine(request: web.Request) -> bool:
    """Return True if the browser runs on this machine.

    If the Host header names a port that we do not listen on, the browser uses a tunnel or a proxy.
    """
    bound = request.get_extra_info("sockname") or ("", 0)
    return is_loopback(host_of(f"//{request.host}")) and request.host.endswith(f":{bound[1]}")


class MemberOrigins:
    """Checks whether an HTTP origin belongs to the web UI of a cluster member, alive or dead."""

    def __init__(self, members: Callable[[], Sequence[MemberView]]) -> None:
        self._members = members
        self._origins: frozenset[str] = frozenset()
        self._expires_at = -math.inf

    def __call__(self, origin: str) -> bool:
        now = asyncio.get_running_loop().time()
        if now >= self._expires_at:
            self._origins = frozenset(
                member.url.lower() for member in self._members() if member.url
            )
            self._expires_at = now + ORIGINS_FRESH_S
        return not self._origins.isdisjoint(
            (origin, origin.replace("//localhost:", "//127.0.0.1:"))
        )
