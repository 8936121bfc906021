"""Changes the number of slots of a running node, as Disco's table of nodes does.

The node saves the number on its disk, like a pause (`pauses.py`), together with the one that it was
started with: a start with a different one takes precedence. Other nodes see it in the node's facts.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from peerdisco.machine import Disk
from peerdisco.node.peers import Peers
from peerdisco.node.status.facts import FACTS_KEY, facts_of
from peerdisco.node.status.pauses import CALL_TIMEOUT_S, gossiped
from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_gossip import Membership

logger = logging.getLogger(__name__)

PATH = "identity/slots"
METHOD = "node/slots"
SLOTS_MAX = 1024


class SlotsOrder(Message, frozen=True, array_like=True):
    """Asks a node to change its number of slots."""

    slots: int


class SavedSlots(Message, frozen=True, array_like=True):
    """A saved number of slots, valid while the node is started with the same number."""

    slots: int
    started_with: int


class Slots:
    """How many tasks this node runs at once.

    Args:
        apply: Puts a changed `count` into effect, and announces it.
    """

    def __init__(
        self,
        started_with: int,
        disk: Disk,
        peers: Peers,
        membership: Membership,
        apply: Callable[[], Awaitable[None]],
    ) -> None:
        self.count = self._started_with = started_with
        self._disk = disk
        self._peers = peers
        self._membership = membership
        self._apply = apply
        self._saving = asyncio.Lock()
        peers.serve(METHOD, self._on_order)

    async def load(self) -> None:
        """Restore the saved number of slots, unless the node was started with another one."""
        if await self._disk.size(PATH) is None:
            return
        try:
            saved = decode(await self._disk.read(PATH), SavedSlots)
        except BadMessage as error:
            logger.warning("slots_unreadable path=%s error=%s", PATH, error)
            return
        if saved.started_with == self._started_with:
            await self._become(saved.slots)
        else:
            await self._disk.remove(PATH)

    async def order(self, node: str, slots: int) -> None:
        """Set the slots of a node; returns when gossip has confirmed it.

        Raises OSError: the node did not respond, is of an earlier release, or cannot save it.
        """
        await self._peers.call(node, METHOD, encode(SlotsOrder(slots)), timeout=CALL_TIMEOUT_S)
        await gossiped(lambda: self._announced(node) == slots)

    def _announced(self, node: str) -> int:
        member = self._membership.member(node)
        return 0 if member is None else facts_of(member.metadata.get(FACTS_KEY)).slots

    async def _on_order(self, _peer: str, body: bytes) -> bytes:
        slots = decode(body, SlotsOrder).slots
        if not 1 <= slots <= SLOTS_MAX:
            raise BadMessage(f"a node has 1 to {SLOTS_MAX} slots; got {slots}")
        async with self._saving:  # of concurrent changes, the last one wins
            await self._disk.write(PATH, encode(SavedSlots(slots, self._started_with)))
            await self._become(slots)
        return b""

    async def _become(self, slots: int) -> None:
        logger.info("slots_set slots=%d started_with=%d", slots, self._started_with)
        self.count = slots
        await self._apply()
