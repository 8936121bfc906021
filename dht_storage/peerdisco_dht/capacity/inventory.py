"""Counts the blobs that each node stores in each partition.

It also counts the data that must still move to other nodes.

A node counts its blobs on request, and caches nothing. The totals show how much a change to the
layout would move, and how far the draining of a node has progressed.
"""

import asyncio
from collections.abc import Mapping

import msgspec

from peerdisco_common.codec import Message
from peerdisco_common.plural import plural
from peerdisco_dht.blobs.blob_store import BlobStore
from peerdisco_dht.blobs.identity import partition_of_blob
from peerdisco_dht.blobs.messages import BlobRow, Role, Where
from peerdisco_dht.blobs.replica_sets import ReplicaSets
from peerdisco_dht.calls import NOTHING, Method, Nothing
from peerdisco_dht.context import StorageContext
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.layout.layout import NodeState, StorageNode
from peerdisco_dht.layout.movement import Size
from peerdisco_dht.ports import NodeId

PAGE_ROWS = 500


class NodeInventory(Message, frozen=True, array_like=True):
    """A count of the blobs that one node stores. Each pair is (number of blobs, bytes).

    Attributes:
        replicas: The copies that count towards durability.
        caches: The cached copies.
        trash: The copies that are marked for deletion. They are included in `replicas`.
        leaving: The replicas that must move to other nodes before this node may be removed.
        partitions: (partition, blobs, bytes) for each nonempty partition that the node replicates.
        since: The version of the assignment of data to nodes that the count is based on. Older
            releases send None.
    """

    replicas: tuple[int, int] = (0, 0)
    caches: tuple[int, int] = (0, 0)
    trash: tuple[int, int] = (0, 0)
    leaving: tuple[int, int] = (0, 0)
    partitions: tuple[tuple[int, int, int], ...] = ()
    since: int | None = None


COUNT = Method("dht/census", Nothing, NodeInventory)


class Inventory(msgspec.Struct, frozen=True):
    """The counts of stored blobs from all nodes of the cluster.

    Attributes:
        holdings: Each responding node's count.
        silent: The storage nodes that did not respond, or that counted under a different layout.
    """

    holdings: Mapping[NodeId, NodeInventory]
    silent: tuple[NodeId, ...]

    def undrained(self, node: NodeId, entry: StorageNode | None) -> str:
        """Explain why removing `node` would lose copies of blobs, or return "" if it is safe.

        `entry` is the node's entry in the layout. The reason is worded to follow the node's name.
        """
        holding = self.holdings.get(node)
        if holding is None:
            return (
                "does not respond, so its data is unknown. Start or repair it. Only if it is "
                "permanently lost, use `--force`: its copies are then restored from other nodes"
            )
        draining = entry is not None and entry.state is not NodeState.UP
        if not draining and holding.replicas[0]:
            return f"still holds {plural(holding.replicas[0], 'blob')}: drain it first"
        if holding.leaving[0]:
            return f"is still draining: {plural(holding.leaving[0], 'blob')} left"
        return ""

    def sizes(self) -> dict[int, Size]:
        """Return the number of blobs and bytes in each partition.

        If the replicas of a partition report different numbers, the highest are used.
        """
        sizes: dict[int, Size] = {}
        for holding in self.holdings.values():
            for partition, blobs, size in holding.partitions:
                known = sizes.get(partition, (0, 0))
                sizes[partition] = max(known[0], blobs), max(known[1], size)
        return sizes


class InventoryCounter:
    """Counts the blobs on this node, and collects the counts of the other nodes."""

    def __init__(
        self, context: StorageContext, blob_store: BlobStore, replica_sets: ReplicaSets
    ) -> None:
        self._context = context
        self._blob_store = blob_store
        self._replica_sets = replica_sets
        context.serve(COUNT, self._serve)

    async def inventory(self) -> Inventory:
        """Collect the inventories of all live nodes, without waiting long for a faulty node."""
        layout = [node.id for node in self._context.layouts.layout.nodes]
        config = self._context.config
        usable = self._context.members.usable()

        async def count_on(node: NodeId) -> NodeInventory:
            timeout_s = config.mark_timeout_s if node in usable else config.call_timeout_s
            return await self._context.call(node, COUNT, NOTHING, timeout_s=timeout_s)

        responses = await ask_all(self._context.members.alive(), count_on)
        holdings = {
            node: holding
            for node, holding in responses.items()
            if isinstance(holding, NodeInventory)
            and holding.since in (None, self._context.layouts.layout.since)
        }
        return Inventory(holdings, tuple(node for node in layout if node not in holdings))

    async def count(self) -> NodeInventory:
        tally = _Tally()
        since = self._context.layouts.layout.since
        for rows in self._blob_store.pages(PAGE_ROWS):
            for blob, row in rows:
                partition = partition_of_blob(blob)
                nodes = self._replica_sets.nodes(blob, row.replicas)
                tally.add(partition, row, is_replica=self._context.me in nodes)
            await asyncio.sleep(0)
        return tally.holding(since)

    async def has_replicas(self) -> bool:
        """Return True if this node stores a replica of any blob.

        Cached copies and copies in the trash do not count.
        """
        for rows in self._blob_store.pages(PAGE_ROWS):
            here = (row for _, row in rows if row.where is not Where.NOWHERE)
            if any(row.role is not Role.CACHE and row.trashed is None for row in here):
                return True
            await asyncio.sleep(0)
        return False

    async def _serve(self, _peer: NodeId, _request: Nothing) -> NodeInventory:
        return await self.count()


class _Tally:
    def __init__(self) -> None:
        self._sums: dict[str, tuple[int, int]] = {}
        self._partitions: dict[int, tuple[int, int]] = {}

    def add(self, partition: int, row: BlobRow, *, is_replica: bool) -> None:
        if row.where is Where.NOWHERE:
            return
        if row.role is Role.CACHE:
            self._add("caches", row.size)
            return
        self._add("replicas", row.size)
        if row.trashed is not None:
            self._add("trash", row.size)
        elif not is_replica:
            self._add("leaving", row.size)
        if is_replica:
            blobs, size = self._partitions.get(partition, (0, 0))
            self._partitions[partition] = blobs + 1, size + row.size

    def _add(self, what: str, size: int) -> None:
        blobs, total = self._sums.get(what, (0, 0))
        self._sums[what] = blobs + 1, total + size

    def holding(self, since: int) -> NodeInventory:
        partitions = tuple((p, *self._partitions[p]) for p in sorted(self._partitions))
        return NodeInventory(**self._sums, partitions=partitions, since=since)
