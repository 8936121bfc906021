"""The health of the storage: what nodes hold, how full they are, their background work.

An inventory counts rows on request. A condition counts nothing: each node responds from memory, so
it may be requested often.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence

from peerdisco_common.codec import Message
from peerdisco_dht.blobs.blob_store import BlobStore
from peerdisco_dht.blobs.replica_sets import ReplicaSets
from peerdisco_dht.calls import NOTHING, Method, Nothing
from peerdisco_dht.capacity.inventory import Inventory, InventoryCounter
from peerdisco_dht.capacity.space import DiskSpace, Evictor, Space, SpaceState
from peerdisco_dht.context import StorageContext
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.layout.layout import NodeState
from peerdisco_dht.pacing import Throttle, Traffic
from peerdisco_dht.ports import NodeId
from peerdisco_dht.repair.backlog import RepairProgress
from peerdisco_dht.repair.census import Copies, count_copies
from peerdisco_dht.repair.repair import Repair
from peerdisco_dht.repair.scrub import Scrub, ScrubState


class Condition(Message, frozen=True, array_like=True):
    """The state of one node's storage: its repair, its scrub and its disk."""

    repair: RepairProgress = RepairProgress()
    scrub: ScrubState = ScrubState(0.0)
    space: Space = Space()


CONDITION = Method("dht/condition", Nothing, Condition)
SCRUB = Method("dht/scrub/now", Nothing, Nothing)
REPAIR = Method("dht/repair/now", Nothing, Nothing)


class Health:
    """Runs this node's scrub and cache eviction, and collects the condition of all nodes.

    Attributes:
        news: Set when the condition has suddenly become worse; the waiting task clears it.
    """

    def __init__(
        self,
        context: StorageContext,
        blob_store: BlobStore,
        disk_space: DiskSpace,
        repair: Repair,
        traffic: Traffic,
        replica_sets: ReplicaSets,
    ) -> None:
        self._context = context
        self._blob_store = blob_store
        self._disk_space = disk_space
        self._repair = repair
        self._counter = InventoryCounter(context, blob_store, replica_sets)
        throttle = Throttle(
            traffic, context.config.scrub_bytes_per_s, context.config.scrub_bytes_per_s
        )
        self._scrub = Scrub(context, blob_store, throttle)
        self._evictor = Evictor(
            disk_space,
            blob_store,
            repair.missing.replicated_elsewhere,
            lambda: any(
                each.id == context.me for each in context.layouts.layout.placement.candidates()
            ),
            context.wall_time,
            context.config.lease_s,
        )
        self.news = repair.missing.news
        context.serve(CONDITION, self._serve)
        context.serve(SCRUB, self._begin_scrub)
        context.serve(REPAIR, self._begin_repair)

    async def run(self) -> None:
        """Scrub, and evict caches when space is low, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._scrub.run())
            group.create_task(self._evictor.run())

    async def inventory(self) -> Inventory:
        return await self._counter.inventory()

    async def copies(self, blobs: Sequence[str], attributes: Mapping[str, str]) -> Copies:
        """Count the copies of some blobs of a tag with these attributes."""
        return await count_copies(self._context, blobs, attributes)

    async def is_drained(self) -> bool | None:
        """Whether all of this node's data has moved to others; None unless it is being drained."""
        layout = self._context.layouts.layout
        entry = layout.node(self._context.me)
        if entry is None or entry.state is NodeState.UP:
            return None
        old = (one.id for placement in layout.previous for one in placement.candidates())
        return self._context.me not in old and not await self._counter.has_replicas()

    def condition(self) -> Condition:
        return Condition(self._repair.progress(), self._scrub.state, self._disk_space.space)

    @property
    def stored_bytes(self) -> int:
        """The size of the copies that were written on this node since it started."""
        return self._blob_store.stored_bytes

    @property
    def repaired_bytes(self) -> int:
        """The size of the copies that this node's repair has sent since it started."""
        return self._repair.sent_bytes

    async def space(self) -> Space:
        return await self._disk_space.measure()

    def usable_bytes(self) -> int:
        """How much more this node could store, as last measured; -1 before that."""
        return self._disk_space.usable_bytes

    async def conditions(self) -> Mapping[NodeId, Condition]:
        """The condition of each node of the layout that responds."""
        alive = self._context.members.alive()
        nodes = [node.id for node in self._context.layouts.layout.nodes if node.id in alive]
        responses = await ask_all(nodes, lambda node: self._context.call(node, CONDITION, NOTHING))
        return {node: each for node, each in responses.items() if isinstance(each, Condition)}

    async def is_low(self) -> bool:
        conditions = await self.conditions()
        return any(each.space.state is not SpaceState.OK for each in conditions.values())

    async def scrub(self) -> tuple[NodeId, ...]:
        """Let every node begin to scrub now; returns those that do not respond."""
        return await self._call_all(SCRUB)

    async def repair(self) -> tuple[NodeId, ...]:
        """Let every node look for missing copies now; returns those that do not confirm it."""
        return await self._call_all(REPAIR)

    async def _call_all(self, method: Method[Nothing, Nothing]) -> tuple[NodeId, ...]:
        nodes = [node.id for node in self._context.layouts.layout.nodes]
        responses = await ask_all(nodes, lambda node: self._context.call(node, method, NOTHING))
        return tuple(
            node for node, response in responses.items() if isinstance(response, Exception)
        )

    async def _serve(self, _peer: NodeId, _request: Nothing) -> Condition:
        return self.condition()

    async def _begin_repair(self, _peer: NodeId, _request: Nothing) -> Nothing:
        self._repair.scan_soon()
        return NOTHING

    async def _begin_scrub(self, _peer: NodeId, _request: Nothing) -> Nothing:
        self._scrub.ask()
        return NOTHING
