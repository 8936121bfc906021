"""Reports on the health of the storage: stored data, free space, repair and scrubbing.

An *inventory* counts a node's blobs, and is expensive. A *condition* is a summary that each node
keeps in memory, so it may be requested often.
"""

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
from peerdisco_dht.repair.missing import SCAN
from peerdisco_dht.repair.raised import RaisedTags
from peerdisco_dht.repair.repair import Repair
from peerdisco_dht.repair.scrub import Scrub, ScrubState


class Condition(Message, frozen=True, array_like=True):
    """A summary of one node's repair progress, checksum scrubbing and free disk space."""

    repair: RepairProgress = RepairProgress()
    scrub: ScrubState = ScrubState(0.0)
    space: Space = Space()


CONDITION = Method("dht/condition", Nothing, Condition)
SCRUB = Method("dht/scrub/now", Nothing, Nothing)


class Health:
    """Monitors the cluster's storage, and runs this node's scrubbing and cache eviction.

    Attributes:
        news: An event that is set when this node's condition suddenly changes, because a blob is
            lost, or the disk has filled up or has space again. The waiting task must clear it.
    """

    def __init__(
        self,
        context: StorageContext,
        blob_store: BlobStore,
        disk_space: DiskSpace,
        repair: Repair,
        raised: RaisedTags,
        traffic: Traffic,
        replica_sets: ReplicaSets,
    ) -> None:
        self._context = context
        self._blob_store = blob_store
        self._disk_space = disk_space
        self._repair = repair
        self._raised = raised
        self._counter = InventoryCounter(context, blob_store, replica_sets)
        throttle = Throttle(
            traffic, context.config.scrub_bytes_per_s, context.config.scrub_bytes_per_s
        )
        self._scrub = Scrub(context, blob_store, throttle)
        self._evictor = Evictor(
            disk_space,
            blob_store,
            repair.missing.replicated_elsewhere,
            lambda: context.layouts.layout.is_storage_node(context.me),
            context.wall_time,
            context.config.lease_s,
        )
        self.news = repair.missing.news
        disk_space.on_change(self.news.set)
        context.serve(CONDITION, self._serve)
        context.serve(SCRUB, self._begin_scrub)
        context.serve(SCAN, self._begin_repair)

    async def run(self) -> None:
        """Verify stored blobs, and evict cached copies when space is low, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._scrub.run())
            group.create_task(self._scrub.count_damage())
            group.create_task(self._evictor.run())

    async def inventory(self) -> Inventory:
        return await self._counter.inventory()

    async def copies(self, blobs: Sequence[str], attributes: Mapping[str, str]) -> Copies:
        """Count the existing copies of `blobs`, and the copies that there should be.

        The required number comes from `attributes`, the attributes of the blobs' tag. As in the
        cluster's status, the copies on faulty nodes do not count.
        """
        return await count_copies(
            self._context, blobs, attributes, nodes=self._context.members.usable()
        )

    async def is_drained(self) -> bool | None:
        """Return True if this node has moved all its data to other nodes, and False if not yet.

        Returns None if the node is not being drained.
        """
        layout = self._context.layouts.layout
        entry = layout.node(self._context.me)
        if entry is None or entry.state is NodeState.UP:
            return None
        old_nodes = (node.id for placement in layout.previous for node in placement.candidates())
        return self._context.me not in old_nodes and not await self._counter.has_replicas()

    def condition(self) -> Condition:
        progress = self._raised.report(self._repair.progress())
        return Condition(progress, self._scrub.state, self._disk_space.space)

    @property
    def stored_bytes(self) -> int:
        """The number of bytes of blobs that this node has written since it started."""
        return self._blob_store.stored_bytes

    @property
    def repaired_bytes(self) -> int:
        """The number of bytes that this node has sent to restore replicas since it started."""
        return self._repair.sent_bytes

    async def space(self) -> Space:
        return await self._disk_space.measure()

    def usable_bytes(self) -> int:
        """Return how many more bytes this node can store, or -1 if it has not measured that yet."""
        return self._disk_space.usable_bytes

    async def conditions(self) -> Mapping[NodeId, Condition]:
        """Ask every live storage node for its health summary. Nodes that fail are omitted."""
        alive = self._context.members.alive()
        nodes = [node.id for node in self._context.layouts.layout.nodes if node.id in alive]
        responses = await ask_all(nodes, lambda node: self._context.call(node, CONDITION, NOTHING))
        return {node: reply for node, reply in responses.items() if isinstance(reply, Condition)}

    async def is_low(self) -> bool:
        """Return True if any responding storage node is low on disk space."""
        conditions = await self.conditions()
        return any(condition.space.state is not SpaceState.OK for condition in conditions.values())

    async def scrub(self) -> tuple[NodeId, ...]:
        """Ask every storage node to verify its blobs now, and return those that did not respond."""
        return await self._call_all(SCRUB)

    async def repair(self) -> tuple[NodeId, ...]:
        """Ask every storage node to start restoring missing copies of blobs now.

        Returns the nodes for which the request failed.
        """
        return await self._call_all(SCAN)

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
