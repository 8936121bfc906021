"""Pure functions that estimate how much data a change to the layout would move.

A dry run computes the placement that would result, and the new replicas of every partition. Each
new replica has to receive the whole partition.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from peerdisco_dht.keys import PARTITIONS
from peerdisco_dht.layout.cache import remaining_of
from peerdisco_dht.layout.layout import Command, GiveUp, Layout, change
from peerdisco_dht.layout.placement import Table
from peerdisco_dht.ports import NodeId

Size = tuple[int, int]
"""A number of blobs, and their total size in bytes."""


@dataclass(frozen=True, slots=True)
class Share:
    """How a change to the storage layout affects one node.

    Attributes:
        partitions_before: The number of partitions that the node stores now.
        partitions_after: The number of partitions that it stores after the change.
        blobs_in: The number of blobs that it has to receive.
        bytes_in: The total size of those blobs.
    """

    node: NodeId
    partitions_before: int
    partitions_after: int
    blobs_in: int
    bytes_in: int


@dataclass(frozen=True, slots=True)
class Movement:
    """An estimate of the data that a change to the storage nodes would move.

    Attributes:
        refused: The reason why the change is not allowed, or empty if it is.
        shares: The effect on each old or new storage node, ordered by node ID.
        partitions: The number of partition replicas that move to another node.
        replicas: The total number of partition replicas after the change.
        stale: The number of partitions whose metadata may lose its latest changes, because most of
            their nodes are declared lost.
        lost: The number of partitions whose metadata is lost, because all of their nodes are.
    """

    refused: str = ""
    shares: tuple[Share, ...] = ()
    partitions: int = 0
    replicas: int = 0
    stale: int = 0
    lost: int = 0

    @property
    def bytes_moved(self) -> int:
        return sum(share.bytes_in for share in self.shares)

    @property
    def blobs_moved(self) -> int:
        return sum(share.blobs_in for share in self.shares)


def movement(layout: Layout, command: Command, sizes: Mapping[int, Size]) -> Movement:
    """Estimate the data that applying `command` to `layout` would move.

    `sizes` maps each partition to its number of blobs and bytes, counting each blob once.
    """
    changed = change(layout, command)
    if changed.refused:
        return Movement(changed.refused)
    moved = between(layout.placement.blob_table(), changed.layout.placement.blob_table(), sizes)
    stale, lost = (
        _count_damaged_partitions(changed.layout) if isinstance(command, GiveUp) else (0, 0)
    )
    return replace(moved, stale=stale, lost=lost)


def between(before: Table, after: Table, sizes: Mapping[int, Size]) -> Movement:
    """Compute how much data must move when partitions are reassigned to other nodes."""
    partitions_before = shares_of(before)
    partitions_after = shares_of(after)
    blobs_in: Counter[NodeId] = Counter()
    bytes_in: Counter[NodeId] = Counter()
    moved = 0
    for partition in range(PARTITIONS):
        for node in after[partition]:
            if node not in before[partition]:
                blobs, size = sizes.get(partition, (0, 0))
                blobs_in[node] += blobs
                bytes_in[node] += size
                moved += 1
    shares = tuple(
        Share(
            node=node,
            partitions_before=partitions_before.get(node, 0),
            partitions_after=partitions_after.get(node, 0),
            blobs_in=blobs_in[node],
            bytes_in=bytes_in[node],
        )
        for node in sorted(partitions_before | partitions_after)
    )
    return Movement(shares=shares, partitions=moved, replicas=sum(map(len, after)))


def _count_damaged_partitions(layout: Layout) -> tuple[int, int]:
    """Count the metadata partitions that are damaged by the loss of nodes.

    Returns two numbers: the partitions that lost a majority of their replicas, and those that lost
    all.
    """
    tables = [placement.register_table() for placement in layout.previous]
    stale = 0
    lost = 0
    for replica_sets in zip(*tables, strict=True):
        left = [remaining_of(replica_set, layout.lost) for replica_set in replica_sets]
        is_short = any(
            len(sets[0]) < len(replica_set)
            for replica_set, sets in zip(replica_sets, left, strict=True)
            if sets
        )
        lost += not any(left)
        stale += any(left) and (is_short or not all(left))
    return stale, lost


def shares_of(table: Sequence[Sequence[NodeId]]) -> dict[NodeId, int]:
    """Count the partitions that each node stores, given the replica set of every partition."""
    return Counter(node for replica_set in table for node in replica_set)
