"""`LayoutCache`: one node's copy of the layout, and the replica sets computed from it.

A newer layout takes effect in memory at once. Every promise that is made under it is committed
together with `list_unsaved_writes()`, or after it. So a restarted node never falls back to an epoch
before one in which it has responded. The tables of recent placements are kept, because blobs may
still be where an older placement put them.
"""

import asyncio
import functools
from collections.abc import Callable, Sequence

import msgspec

from peerdisco_dht.keys import partition_of_key
from peerdisco_dht.layout.layout import Layout, Placement, decode_layout, encode_layout
from peerdisco_dht.layout.placement import Table
from peerdisco_dht.ports import NodeId, Store, Write

LAYOUT_ROW = b"dht/layout"
TABLES_MAX = 12
"""How many placements' tables are kept: all that may await a handover, and a few older ones."""

type QuorumSets = tuple[tuple[NodeId, ...], ...]
"""The replica sets that must each contribute a majority to a quorum, with the current one first."""

ABSENT = ""
"""A placeholder for a node that was given up. It counts towards a set's size, but never votes."""

SETS_MAX = 8192
"""How many combinations of replica sets are cached. Thousands of partitions share a few."""


@functools.lru_cache(SETS_MAX)
def distinct(replica_sets: QuorumSets, lost: tuple[NodeId, ...] = ()) -> QuorumSets:
    """Return the groups of nodes whose approval an operation on metadata requires.

    Each group approves by majority.

    There is normally one group. While metadata moves to new nodes, the old groups must approve too.
    `replica_sets` lists the current group first. The `lost` nodes are taken out of the old groups
    (see `remaining_of`), and duplicate groups are removed.
    """
    needed = (
        replica_sets[0],
        *(nodes for old_set in replica_sets[1:] for nodes in remaining_of(old_set, lost)),
    )
    sets: dict[tuple[NodeId, ...], tuple[NodeId, ...]] = {}
    for replica_set in needed:
        sets.setdefault(tuple(sorted(replica_set)), replica_set)
    return tuple(sets.values())


def remaining_of(replica_set: tuple[NodeId, ...], lost: tuple[NodeId, ...]) -> QuorumSets:
    """Return the voting groups that replace an old replica set that has lost nodes.

    An operation needs a majority of every returned group. If a majority of the set remains, the
    result is that set with a placeholder for each lost node. Otherwise, each remaining node forms
    its own group, so that all of them must respond.
    """
    left = [node for node in replica_set if node not in lost]
    if len(left) <= len(replica_set) // 2:
        return tuple((node,) for node in left)
    return (tuple(ABSENT if node in lost else node for node in replica_set),)


class LayoutCache:
    """Holds this node's newest copy of the layout, which says which nodes store which data.

    The layout is saved in `store`, and loaded from there after a restart.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._tables: dict[Placement, Table] = {}
        self._register_tables: dict[Placement, Table] = {}
        self._moving: list[int] | None = None
        self._listeners: list[Callable[[Layout], None]] = []
        row = store.get(LAYOUT_ROW)
        self.layout = decode_layout(row) if row is not None else Layout()
        self._saved_epoch = self.layout.epoch
        self._adopted = asyncio.Event()
        self._compute_tables()

    async def run(self) -> None:
        """Save each newly adopted layout to disk in the background, until cancelled."""
        while True:
            await self._adopted.wait()
            self._adopted.clear()
            await self.save()

    @property
    def epoch(self) -> int:
        """The version number of the current layout, or 0 if this node has none yet."""
        return self.layout.epoch

    def subscribe(self, listener: Callable[[Layout], None]) -> None:
        self._listeners.append(listener)

    def adopt(self, layout: Layout) -> bool:
        """Switch to `layout` if it is newer than the current one, and return True if it was."""
        if layout.epoch <= self.layout.epoch:
            return False
        # Nodes that were given up may have continued by themselves, and reached a higher epoch.
        if any(node.id in self.layout.lost for node in layout.nodes):
            return False
        # They may since have been replaced, but their history still differs from this node's.
        ours = set(self.layout.lost)
        if not (ours.issubset(layout.lost) or ours.issuperset(layout.lost)):
            return False
        # A layout that an early release has stored may lack this field.
        if layout.forgetting.epoch < self.layout.forgetting.epoch:
            layout = msgspec.structs.replace(layout, forgetting=self.layout.forgetting)
        self.layout = layout
        self._compute_tables()
        self._adopted.set()
        for listener in self._listeners:
            listener(layout)
        return True

    def replica_set(self, partition: int) -> tuple[NodeId, ...]:
        """Return the nodes that store a partition's blobs, in order of preference.

        The result is empty if this node has no layout yet.
        """
        return self._current[partition]

    def register_set(self, partition: int) -> tuple[NodeId, ...]:
        """Return the nodes that store a partition's metadata, in order of preference."""
        return self._joint_register_tables[0][partition]

    def replica_set_of_key(self, key: bytes) -> tuple[NodeId, ...]:
        return self.replica_set(partition_of_key(key))

    def quorum_sets(self, partition: int) -> QuorumSets:
        """Return the groups of nodes that must each approve an operation on a partition's metadata.

        Each group approves by majority. The current replicas are the first group. Former replicas
        follow only while the partition is moving to new nodes.
        """
        replica_sets = tuple([table[partition] for table in self._joint_register_tables])
        return distinct(replica_sets, self.layout.lost)

    def earlier_replicas(self, partition: int) -> tuple[NodeId, ...]:
        """Return the former replicas of a partition, which may still have its blobs.

        These nodes recently belonged to the partition's replica set, but no longer do.

        The most recent former replicas come first.
        """
        replica_sets = [table[partition] for table in reversed(list(self._tables.values()))]
        nodes = dict.fromkeys(node for replica_set in replica_sets for node in replica_set)
        return tuple(node for node in nodes if node not in self.replica_set(partition))

    def moving_partitions(self) -> Sequence[int]:
        """Return the partitions whose metadata must move because the storage nodes have changed."""
        if self._moving is None:
            replica_sets = (
                zip(*self._joint_register_tables, strict=True) if self.layout.previous else ()
            )
            self._moving = [
                partition
                for partition, sets in enumerate(replica_sets)
                if sets.count(sets[0]) < len(sets) and len(distinct(sets, self.layout.lost)) > 1
            ]
        return self._moving

    def zone(self, node: NodeId) -> str:
        """Return the failure zone of `node`, or the node's own ID if it has no zone."""
        return self._zones.get(node) or node

    def list_down_nodes(self, alive: Sequence[NodeId]) -> list[NodeId]:
        """Return the storage nodes that are not in the list `alive`."""
        living = set(alive)
        return [node.id for node in self.layout.placement.candidates() if node.id not in living]

    def list_unsaved_writes(self) -> list[Write]:
        """Return the disk writes that would save the current layout, if it is not saved yet."""
        if self._saved_epoch >= self.layout.epoch:
            return []
        return [(LAYOUT_ROW, encode_layout(self.layout))]

    async def save(self) -> None:
        """Write the current layout to disk. Earlier writes to the store become durable too."""
        epoch = self.layout.epoch
        await self._store.commit(self.list_unsaved_writes())
        self.note_saved(epoch)

    def note_saved(self, epoch: int) -> None:
        """Record that the layout of `epoch` has been written to disk."""
        self._saved_epoch = max(self._saved_epoch, epoch)

    def _compute_tables(self) -> None:
        """Compute the tables that map partitions to nodes, after the layout has changed.

        The oldest tables that are no longer needed are dropped.
        """
        self._moving = None
        self._zones = {node.id: node.zone for node in self.layout.nodes}
        wanted = [*self.layout.previous, self.layout.placement]
        for placement in wanted:
            # Inserting a known table again makes it the newest one.
            self._tables[placement] = self._tables.pop(placement, ()) or placement.blob_table()
        self._current = self._tables[self.layout.placement]
        known = self._register_tables
        self._register_tables = {
            placement: known.get(placement) or placement.register_table()
            for placement in (self.layout.placement, *self.layout.previous)
        }
        self._joint_register_tables = list(self._register_tables.values())
        self.failures_tolerated = self.layout.failures_tolerated
        for placement in list(self._tables)[: max(0, len(self._tables) - TABLES_MAX)]:
            if placement not in wanted:
                del self._tables[placement]
