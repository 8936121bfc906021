"""The layout as one node knows it: adopted, stored on disk, and turned into replica sets.

Only newer layouts are adopted. Adoption takes effect in memory at once; a promise under it is
committed with `unsaved()` in the same batch or an earlier one, so that a restarted node never
returns to an epoch before one in which it has responded. The tables of recent placements are kept,
since blobs may still be where an older placement put them.
"""

from __future__ import annotations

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
"""Placements whose tables are kept: all that may wait for a handover, and a few older ones."""

QuorumSets = tuple[tuple[NodeId, ...], ...]
"""The replica sets in each of which a majority is needed; the current one comes first."""

ABSENT = ""
"""A member of a replica set that never responds."""

SETS_MAX = 8192
"""Combinations of replica sets that are cached: thousands of partitions share a few."""


@functools.lru_cache(SETS_MAX)
def distinct(replica_sets: QuorumSets, lost: tuple[NodeId, ...] = ()) -> QuorumSets:
    """The quorum sets for a current replica set and older ones, without duplicates."""
    needed = (
        replica_sets[0],
        *(each for replica_set in replica_sets[1:] for each in remaining_of(replica_set, lost)),
    )
    sets: dict[tuple[NodeId, ...], tuple[NodeId, ...]] = {}
    for replica_set in needed:
        sets.setdefault(tuple(sorted(replica_set)), replica_set)
    return tuple(sets.values())


def remaining_of(replica_set: tuple[NodeId, ...], lost: tuple[NodeId, ...]) -> QuorumSets:
    """The quorum sets that an older replica set needs after the `lost` nodes were given up.

    While a majority is left, that is the set itself, with ABSENT for each lost node: it may be
    back, and must not be asked. Otherwise each remaining member is a set of its own.
    """
    left = [node for node in replica_set if node not in lost]
    if len(left) <= len(replica_set) // 2:
        return tuple((node,) for node in left)
    return (tuple(ABSENT if node in lost else node for node in replica_set),)


class LayoutCache:
    """Holds the newest layout that this node has heard of, and persists it in `store`."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._tables: dict[Placement, Table] = {}
        self._register_tables: dict[Placement, Table] = {}
        self._moving: list[int] | None = None
        self._listeners: list[Callable[[Layout], None]] = []
        row = store.get(LAYOUT_ROW)
        self.layout = decode_layout(row) if row is not None else Layout()
        self._saved_epoch = self.layout.epoch
        self._news = asyncio.Event()
        self._compute()

    async def run(self) -> None:
        """Save every adopted layout soon, so that a restart begins with it, until cancelled."""
        while True:
            await self._news.wait()
            self._news.clear()
            await self.save()

    @property
    def epoch(self) -> int:
        """The epoch of the layout; 0 when there is none yet."""
        return self.layout.epoch

    def subscribe(self, listener: Callable[[Layout], None]) -> None:
        self._listeners.append(listener)

    def adopt(self, layout: Layout) -> bool:
        """Adopt a newer layout; False, without any change, when it is not newer."""
        if layout.epoch <= self.layout.epoch:
            return False
        if layout.forgetting.epoch < self.layout.forgetting.epoch:  # an earlier release dropped it
            layout = msgspec.structs.replace(layout, forgetting=self.layout.forgetting)
        self.layout = layout
        self._compute()
        self._news.set()
        for listener in self._listeners:
            listener(layout)
        return True

    def replica_set(self, partition: int) -> tuple[NodeId, ...]:
        """The replica set of a partition's blobs, first choice first; empty without a layout."""
        return self._current[partition]

    def register_set(self, partition: int) -> tuple[NodeId, ...]:
        """The replica set of a partition's registers, first choice first."""
        return self._joint[0][partition]

    def replica_set_of_key(self, key: bytes) -> tuple[NodeId, ...]:
        return self.replica_set(partition_of_key(key))

    def quorum_sets(self, partition: int) -> QuorumSets:
        """The sets of which an operation on a partition needs majorities now.

        Sets of equal members count once, so a partition that did not move is never joint.
        """
        replica_sets = tuple([table[partition] for table in self._joint])
        return distinct(replica_sets, self.layout.lost)

    def earlier_replicas(self, partition: int) -> tuple[NodeId, ...]:
        """Nodes that were replicas under recent placements and are not now, latest first."""
        replica_sets = [table[partition] for table in reversed(list(self._tables.values()))]
        nodes = dict.fromkeys(node for replica_set in replica_sets for node in replica_set)
        return tuple(node for node in nodes if node not in self.replica_set(partition))

    def moving_partitions(self) -> Sequence[int]:
        """Partitions whose registers must be handed over to the current placement."""
        if self._moving is None:
            replica_sets = zip(*self._joint, strict=True) if self.layout.previous else ()
            self._moving = [
                partition
                for partition, sets in enumerate(replica_sets)
                if sets.count(sets[0]) < len(sets) and len(distinct(sets, self.layout.lost)) > 1
            ]
        return self._moving

    def zone(self, node: NodeId) -> str:
        """The zone of a node: its own id when it names none."""
        return self._zones.get(node) or node

    def down(self, alive: Sequence[NodeId]) -> list[NodeId]:
        """The nodes that should store data, and are not among the living."""
        living = set(alive)
        return [one.id for one in self.layout.placement.candidates() if one.id not in living]

    def unsaved(self) -> list[Write]:
        """The row that must be committed before anything is promised under the layout."""
        if self._saved_epoch >= self.layout.epoch:
            return []
        return [(LAYOUT_ROW, encode_layout(self.layout))]

    async def save(self) -> None:
        """Make the adopted layout survive a restart."""
        epoch = self.layout.epoch
        await self._store.commit(self.unsaved())
        self.saved(epoch)

    def saved(self, epoch: int) -> None:
        """Note that a batch with the row of this epoch is durable."""
        self._saved_epoch = max(self._saved_epoch, epoch)

    def _compute(self) -> None:
        """Compute the tables of new placements, and drop the oldest that nothing needs."""
        self._moving = None
        self._zones = {node.id: node.zone for node in self.layout.nodes}
        wanted = [*self.layout.previous, self.layout.placement]
        for placement in wanted:
            table = self._tables.pop(placement, None)
            if table is None:
                table = placement.blob_table()
            self._tables[placement] = table
        self._current = self._tables[self.layout.placement]
        known = self._register_tables
        self._register_tables = {
            each: known.get(each) or each.register_table()
            for each in (self.layout.placement, *self.layout.previous)
        }
        self._joint = list(self._register_tables.values())
        self.failures_tolerated = self.layout.failures_tolerated
        for placement in list(self._tables)[: max(0, len(self._tables) - TABLES_MAX)]:
            if placement not in wanted:
                del self._tables[placement]
