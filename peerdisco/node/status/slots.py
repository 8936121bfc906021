"""Lets an operator change the number of task slots of a running node.

Disco offers the same feature through its node table.

The node saves the new number on its disk, so the change survives a restart. It also saves the value
that `--slots` had, because an operator who changes that option expects the option to win.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from peerdisco.machine import Disk
from peerdisco.node.peers import Peers
from peerdisco.node.saved_files import read_saved
from peerdisco.node.status.facts import FACTS_KEY, facts_of
from peerdisco.node.status.pauses import CALL_TIMEOUT_S, wait_for_gossip
from peerdisco_common.codec import BadMessage, Message, decode, encode
from peerdisco_gossip import Membership

logger = logging.getLogger(__name__)

PATH = "identity/slots"
METHOD = "node/slots"
SLOTS_MAX = 1024


class SlotsOrder(Message, frozen=True, array_like=True):
    """A request that a node change how many tasks it runs at once."""

    slots: int


class SavedSlots(Message, frozen=True, array_like=True):
    """The number of task slots that an operator has set at run time, as saved on disk.

    It applies after a restart only if the option `--slots` still equals `started_with`.
    """

    slots: int
    started_with: int


class Slots:
    """Stores how many tasks this node runs at once, and lets an operator change that number.

    Args:
        apply: Called after `count` has changed, to resize the runner and announce the new number.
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
        """Restore the saved number of slots, unless the option `--slots` has changed."""
        saved = await read_saved(self._disk, PATH, SavedSlots, logger, "slots_unreadable")
        if saved is None:
            return
        if saved.started_with == self._started_with:
            await self._set_count(saved.slots)
        else:
            await self._disk.remove(PATH)

    async def order(self, node: str, slots: int) -> None:
        """Set the number of slots of any node, and wait briefly until gossip confirms the change.

        Raises OSError if that node does not respond, or cannot save the number.
        """
        await self._peers.call(node, METHOD, encode(SlotsOrder(slots)), timeout=CALL_TIMEOUT_S)
        await wait_for_gossip(lambda: self._read_announced(node) == slots)

    def _read_announced(self, node: str) -> int:
        return facts_of(self._membership.metadata_of(node, FACTS_KEY)).slots

    async def _on_order(self, _peer: str, body: bytes) -> bytes:
        slots = decode(body, SlotsOrder).slots
        if not 1 <= slots <= SLOTS_MAX:
            raise BadMessage(
                f"invalid number of slots: a node has 1 to {SLOTS_MAX} slots; got {slots}"
            )
        async with self._saving:  # The last of several concurrent changes wins.
            await self._disk.write(PATH, encode(SavedSlots(slots, self._started_with)))
            await self._set_count(slots)
        return b""

    async def _set_count(self, slots: int) -> None:
        logger.info("slots_set slots=%d started_with=%d", slots, self._started_with)
        self.count = slots
        await self._apply()
