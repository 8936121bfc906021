"""Compares what `status` says about the copies of blobs with the simulated disks (rule V4).

Once the faults have ended, the claim must equal the truth at the latest `CLAIM_S` after the truth
has last changed. A copy counts if its file has the right name and size, because only a read or a
scrub can find corruption. While a storage node is dead, the status names that node instead of
counting its blobs, and need not know of stand-ins. Only false alarms are violations then.
"""

import math
from collections.abc import Sequence
from typing import TYPE_CHECKING

from peerdisco_common.rest.messages import MemberState
from peerdisco_dht.blobs.blob_store import file_path
from peerdisco_dht.blobs.messages import BlobRow, Role, Where
from peerdisco_dht.blobs.pins import merge
from peerdisco_dht.blobs.replica_sets import USUAL
from peerdisco_sim.run.stored import blob_rows
from peerdisco_sim.world.machine import disk_of

if TYPE_CHECKING:
    from peerdisco.node.assembly import Node
    from peerdisco_sim.run.arena import Arena
    from peerdisco_sim.world.node import SimNode

CLAIM_S = 30.0
LOOK_S = 1.0


class ClaimWatch:
    """Reports a violation if a count of copies stays wrong, in either direction."""

    def __init__(self, arena: Arena) -> None:
        self._arena = arena
        self._truth: dict[str, int] = {}
        self._wrong = ""
        self._wrong_since = math.inf
        self._looked_at = -math.inf

    def describe_wrong_claim(self, repaired: Sequence[str]) -> str:
        """Describe a claim that differs from the truth, or return "" if there is none.

        Nothing is compared while a machine outside `repaired` may still affect the claim.
        """
        now = self._arena.world.now
        if now < self._looked_at + LOOK_S:
            return self._wrong
        self._looked_at = now
        nodes = self._arena.nodes(repaired)
        truth: dict[str, int] = {}
        self._wrong = ""
        if nodes and all(_sees_only(node, nodes) for node in nodes.values()):
            is_whole = all(map(_sees_all_storage_nodes, nodes.values()))
            truth = self._count_lacking(nodes, counts_stand_ins=is_whole)
            self._wrong = (_compare if is_whole else _find_false_alarm)(nodes, truth)
        if not self._wrong or truth != self._truth:
            self._wrong_since = math.inf
        self._truth = truth
        if self._wrong:
            self._wrong_since = min(self._wrong_since, now)
        if now > self._wrong_since + CLAIM_S:
            self._arena.fail("V4 wrong count of copies", f"after {CLAIM_S:.0f} s: {self._wrong}")
        return self._wrong

    def _count_lacking(self, nodes: dict[str, Node], *, counts_stand_ins: bool) -> dict[str, int]:
        """Return the number of copies of each blob that has too few."""
        rows: dict[str, dict[str, BlobRow]] = {}
        all_rows: dict[str, dict[str, BlobRow]] = {}
        for name in (name for name in self._arena.permanent if name in nodes):
            machine = self._arena.cluster.node(name)
            for blob, row in blob_rows(machine):
                all_rows.setdefault(blob, {})[nodes[name].identity.node_id] = row
                if row.role is Role.REPLICA and _is_on_disk(machine, blob, row):
                    rows.setdefault(blob, {})[nodes[name].identity.node_id] = row
        sets = next(iter(nodes.values())).storage._repair._replica_sets
        lacking: dict[str, int] = {}
        for blob, holders in rows.items():
            # Other nodes learn of a lower number of copies only at their next scan.
            informed = [holders[node] for node in sets.nodes(blob, USUAL) if node in holders]
            for row in (row for row in informed or holders.values() if row.trashed is None):
                replicas = sets.nodes(blob, row.replicas)
                if is_left_over(row, [all_rows[blob].get(node) for node in replicas]):
                    continue
                copies = sum(counts_stand_ins or node in replicas for node in holders)
                if copies < len(replicas):
                    lacking[blob] = min(copies, lacking.get(blob, copies))
        return lacking


def is_left_over(row: BlobRow, replica_rows: Sequence[BlobRow | None]) -> bool:
    """Return True if a replica knows that every owner of this copy has released the blob.

    The copy's node has missed that deletion, and removes the copy at its next scan.
    """
    return any(other and not merge(row.pins, other.pins).live for other in replica_rows)


def _is_on_disk(machine: SimNode, blob: str, row: BlobRow) -> bool:
    if row.where is not Where.FILE:
        return row.where is Where.INLINE
    inode = disk_of(machine).files.file(file_path(blob))
    return inode is not None and len(inode.data) == row.size


def _sees_only(node: Node, nodes: dict[str, Node]) -> bool:
    """Return True if the layout is stable, and the members that `node` sees are exactly `nodes`."""
    members = node.api.cluster.members()
    living = {member.id for member in members if member.state is not MemberState.DEAD}
    ids = {other.identity.node_id for other in nodes.values()}
    return living == ids and not node.storage.layout.previous


def _sees_all_storage_nodes(node: Node) -> bool:
    members = node.api.cluster.members()
    return not any(member.storage and member.state is MemberState.DEAD for member in members)


def _find_false_alarm(nodes: dict[str, Node], truth: dict[str, int]) -> str:
    for name, node in nodes.items():
        copies = node.api.cluster.status().copies
        if 0 <= copies < min(truth.values(), default=math.inf):
            return f"V4: {name} reports a blob with only {copies} copies, but there is none"
    return ""


def _compare(nodes: dict[str, Node], truth: dict[str, int]) -> str:
    fewest = min(truth.values(), default=-1)
    example = min(truth, key=truth.__getitem__, default="no blob")[:15]
    actual = f"{len(truth)} blobs lack copies, and {example} has {max(fewest, 0)}"
    for name, node in nodes.items():
        facts = node.api.cluster.status()
        if facts.is_counting or (facts.copies, bool(facts.lacking_files)) != (fewest, bool(truth)):
            claim = f"{facts.copies=}, {facts.lacking_files=} and {facts.is_counting=}"
            return f"V4: {name} reports {claim}, but {actual}"
    # Gossip only carries the magnitude of each node's number, and a request polls the nodes.
    permanent = (node for node in nodes.values() if not node.config.is_ephemeral)
    counted = sum(node.storage._repair._core.count_lacking() for node in permanent)
    return f"V4: the nodes count {counted} blobs, but {actual}" if counted != len(truth) else ""
