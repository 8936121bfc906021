"""Detects wrong clocks, by comparing each node's clock with the clocks of other nodes.

Raft and the registers never depend on wall time, but the expiry of tokens, leases and deleted tags
does. `peerdisco status` therefore names any node whose clock is wrong.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from typing import Annotated

import msgspec

from peerdisco.node.joining.joining import CLOCKS_DIFFER_S
from peerdisco.node.joining.members import list_successors
from peerdisco.node.peers import Peers
from peerdisco.node.status.facts import CLOCK_KEY, NodeClock, clock_of, name_of
from peerdisco.security.names import CERTIFICATES_BEGIN
from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_common.display import few
from peerdisco_common.units import span
from peerdisco_gossip import Member, Membership

METHOD = "clock"
INTERVAL_S = 30.0
PEERS_MAX = 4
"""How many other clocks are read. The median of five clocks is right even if two are wrong."""
TIMEOUT_S = 2.0
STEP_S = 10
"""A difference is announced again when it has changed by this much."""

logger = logging.getLogger(__name__)


class Reading(Message, frozen=True, array_like=True):
    """A node's report of its current time, in whole seconds since the epoch."""

    wall_time: Annotated[int, msgspec.Meta(ge=0, lt=1 << 40)]


class ClockCheck:
    """Compares this node's clock with a few other nodes', and gossips any large difference."""

    def __init__(
        self, me: str, peers: Peers, membership: Membership, wall_time: Callable[[], float]
    ) -> None:
        self._me = me
        self._peers = peers
        self._membership = membership
        self._wall_time = wall_time
        peers.serve(METHOD, self._on_request)

    async def run(self) -> None:
        """Compare this node's clock with those of other nodes periodically, until cancelled.

        When this node's clock becomes wrong or correct again, that is announced by gossip.
        """
        announced = 0
        while True:
            nodes = list_successors(self._membership, self._me, PEERS_MAX)
            differences = [await self._measure_lead(node) for node in nodes]
            ahead_s = round(median_difference(differences))
            if not any(differences):
                # A clock that rejects all certificates prevents the comparison, but is surely slow.
                ahead_s = min(0, round(self._wall_time()) - CERTIFICATES_BEGIN)
            if abs(ahead_s) < CLOCKS_DIFFER_S:
                ahead_s = 0
            if abs(ahead_s - announced) >= STEP_S:
                announced = ahead_s
                self._membership.set_metadata(CLOCK_KEY, encode(NodeClock(announced)))
                logger.warning("clock_differs ahead_s=%d", announced)
            await asyncio.sleep(INTERVAL_S)

    async def _measure_lead(self, node: str) -> float | None:
        """Return the seconds by which this clock is ahead of a node's clock, or None if unknown."""
        asked_at = self._wall_time()
        try:
            response = await self._peers.call(node, METHOD, b"", timeout=TIMEOUT_S)
            return (asked_at + self._wall_time()) / 2 - decode(response, Reading).wall_time
        except OSError, BadMessage:
            return None

    async def _on_request(self, _: str, __: bytes) -> bytes:
        return encode(Reading(int(self._wall_time())))


def median_difference(differences: Iterable[float | None]) -> float:
    """Estimate the error of this node's clock, as the median difference from all clocks.

    This node's own clock is included, with a difference of 0.

    If there are only two clocks, nobody can tell which is right, so both count as wrong.
    """
    known = [0.0, *(seconds for seconds in differences if seconds is not None)]
    return sorted(known, key=abs)[len(known) // 2]


def warn_of_wrong_clocks(living: Sequence[Member]) -> tuple[str, ...]:
    """Warn about the nodes whose clocks are wrong.

    Returns a tuple that contains the warning, or () if there are no such nodes.
    """
    descriptions = []
    for member in living:
        ahead_s = clock_of(member.metadata.get(CLOCK_KEY)).ahead_s
        if ahead_s:
            side = "ahead" if ahead_s > 0 else "behind"
            descriptions.append(f"{name_of(member)} is {span(abs(ahead_s))} {side}")
    if not descriptions:
        return ()
    remedy = (
        "Set the time on these nodes, preferably with NTP: expiry of tokens and deleted tags "
        "depends on it."
    )
    return (f"Clocks are out of sync: {few(descriptions)}. {remedy}",)
