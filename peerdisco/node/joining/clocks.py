"""Detects clocks that are out of sync: each node compares its own with those of other nodes.

The expiry of tokens, leases and deleted tags depends on wall time.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from typing import Annotated

import msgspec

from peerdisco.node.joining.joining import CLOCKS_DIFFER_S
from peerdisco.node.peers import Peers
from peerdisco.node.status.facts import CLOCK_KEY, NodeClock, clock_of, name_of
from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_common.display import few
from peerdisco_common.units import span
from peerdisco_gossip import Member, Membership

METHOD = "clock"
INTERVAL_S = 30.0
PEERS_MAX = 4
"""How many nodes' clocks are compared with this one's: of five clocks, two may be wrong."""
TIMEOUT_S = 2.0
STEP_S = 10
"""A difference is announced again when it has changed by this much."""

logger = logging.getLogger(__name__)


class Reading(Message, frozen=True, array_like=True):
    """The wall time of the responding node."""

    wall_time: Annotated[int, msgspec.Meta(ge=0, lt=1 << 40)]


class ClockCheck:
    """Compares this node's clock with others'."""

    def __init__(
        self, me: str, peers: Peers, membership: Membership, wall_time: Callable[[], float]
    ) -> None:
        self._me = me
        self._peers = peers
        self._membership = membership
        self._wall_time = wall_time
        peers.serve(METHOD, self._on_request)

    async def run(self) -> None:
        """Announce when the clock goes out of sync, and when it is back, until cancelled."""
        announced = 0
        while True:
            ahead_s = round(
                median_difference([await self._ahead_of(node) for node in self._peers_to_compare()])
            )
            if abs(ahead_s) < CLOCKS_DIFFER_S:
                ahead_s = 0
            if abs(ahead_s - announced) >= STEP_S:
                announced = ahead_s
                self._membership.set_metadata(CLOCK_KEY, encode(NodeClock(announced)))
                logger.warning("clock_differs ahead_s=%d", announced)
            await asyncio.sleep(INTERVAL_S)

    def _peers_to_compare(self) -> list[str]:
        """The next permanent nodes by id: always the same, so that connections are reused."""
        alive = self._membership.permanent()
        return [
            *(node for node in alive if node > self._me),
            *(node for node in alive if node < self._me),
        ][:PEERS_MAX]

    async def _ahead_of(self, node: str) -> float | None:
        """How far this clock is ahead of another one; None if unknown."""
        asked_at = self._wall_time()
        try:
            response = await self._peers.call(node, METHOD, b"", timeout=TIMEOUT_S)
            return (asked_at + self._wall_time()) / 2 - decode(response, Reading).wall_time
        except (OSError, BadMessage):  # earlier versions do not respond
            return None

    async def _on_request(self, _: str, __: bytes) -> bytes:
        return encode(Reading(int(self._wall_time())))


def median_difference(differences: Iterable[float | None]) -> float:
    """The median of this clock's differences from all clocks, its own included.

    With two clocks it is unknown which one is right, so both count as out of sync.
    """
    known = [0.0, *(one for one in differences if one is not None)]
    return sorted(known, key=abs)[len(known) // 2]


def differing(living: Sequence[Member]) -> tuple[str, ...]:
    """A notice that names the nodes whose clocks are out of sync, if any."""
    off = []
    for member in living:
        if ahead_s := clock_of(member.metadata.get(CLOCK_KEY)).ahead_s:
            side = "ahead" if ahead_s > 0 else "behind"
            off.append(f"{name_of(member)} is {span(abs(ahead_s))} {side}")
    if not off:
        return ()
    remedy = (
        "Set the time on these nodes, preferably with NTP: expiry of tokens and deleted tags "
        "depends on it."
    )
    return (f"Clocks are out of sync: {few(off)}. {remedy}",)
