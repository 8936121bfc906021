"""What a change of the layout moves: pure arithmetic over two placements and an inventory.

A dry run of a change computes the resulting placement, and for every partition its new replicas;
each of them has to receive the content of the partition.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from peerdisco_dht.keys import PARTITIONS
from peerdisco_dht.layout.cache import remaining_of
from peerdisco_dht.layout.layout import Command, GiveUp, Layout, change
from peerdisco_dht.layout.placement import Table
from peerdisco_dht.ports import NodeId

Size = tuple[int, int]
"""Blobs and bytes."""


@dataclass(frozen=True, slots=True)
class Share:
    """One node before and after a change.

    Attributes:
        partitions_before: Partitions that the node stores now.
        partitions_after: Partitions that it stores after the change.
        blobs_in: Blobs that it has to receive.
        bytes_in: The size of those blobs.
    """

    node: NodeId
    partitions_before: int
    partitions_after: int
    blobs_in: int
    bytes_in: int


@dataclass(frozen=True, slots=True)
class Movement:
    """What a change moves.

    Attributes:
        refused: Why the change is impossible; empty when it is not.
        shares: The share of every node in the layout before or after, in order of ids.
        partitions: Replicas of partitions that move.
        replicas: All replicas of partitions: partitions times replicas.
        stale: Partitions whose registers may lack their last changes, since most of their replicas
            are given up.
        lost: Partitions whose registers are lost, since all of their replicas are given up.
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
    """What a command would move; `sizes` has the size of each partition, without replicas."""
    changed = change(layout, command)
    if changed.refused:
        return Movement(changed.refused)
    moved = between(layout.placement.blob_table(), changed.layout.placement.blob_table(), sizes)
    stale, lost = _given_up(changed.layout) if isinstance(command, GiveUp) else (0, 0)
    return replace(moved, stale=stale, lost=lost)


def between(before: Table, after: Table, sizes: Mapping[int, Size]) -> Movement:
    """Compute what moves when one table of replica sets is replaced by another."""
    held: dict[NodeId, list[int]] = {}
    moved = 0
    for partition in range(PARTITIONS):
        for node in before[partition]:
            held.setdefault(node, [0, 0, 0, 0])[0] += 1
        for node in after[partition]:
            share = held.setdefault(node, [0, 0, 0, 0])
            share[1] += 1
            if node not in before[partition]:
                blobs, size = sizes.get(partition, (0, 0))
                share[2] += blobs
                share[3] += size
                moved += 1
    shares = tuple(Share(node, *numbers) for node, numbers in sorted(held.items()))
    return Movement("", shares, moved, sum(map(len, after)))


def _given_up(layout: Layout) -> tuple[int, int]:
    """Count the partitions that lost most of their replicas, and those that lost all."""
    tables = [each.register_table() for each in layout.previous]
    stale = lost = 0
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
    """How many partitions each node stores."""
    counts: dict[NodeId, int] = {}
    for replica_set in table:
        for node in replica_set:
            counts[node] = counts.get(node, 0) + 1
    return counts
