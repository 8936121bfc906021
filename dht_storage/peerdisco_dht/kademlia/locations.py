"""Records which nodes have the blobs that are not stored on their usual nodes.

This module is pure.

A blob is *displaced* if no node of its replica set has it, for example because their disks are
full. A node that has such a blob announces it to the nodes that are nearest to the blob's key,
which is where a Kademlia lookup of that key ends.

Records are only hints. They are kept in memory, and are never withdrawn: a reader verifies what it
receives, and asks all nodes if the hints lead nowhere.
"""

import heapq
from collections.abc import Iterable, Sequence

from peerdisco_common.bounded import BoundedDict
from peerdisco_dht.keys import key_of_node
from peerdisco_dht.ports import NodeId

RECORD_COPIES = 3
"""How many nodes receive each announcement, so that a restart or a lost datagram does no harm."""
RECORDS_MAX = 50_000
"""A node remembers this many blobs, in about 12 MB, and then forgets the oldest announcements."""
HOLDERS_MAX = 3


class Locations:
    """Remembers which nodes have announced each blob to this node."""

    def __init__(self) -> None:
        self._holders: BoundedDict[bytes, tuple[NodeId, ...]] = BoundedDict(RECORDS_MAX)

    def add(self, key: bytes, holder: NodeId) -> None:
        """Record that `holder` has the blob with this key."""
        others = [node for node in self.get(key) if node != holder]
        self._holders.put(key, (holder, *others)[:HOLDERS_MAX])

    def get(self, key: bytes) -> tuple[NodeId, ...]:
        """Return the nodes that have announced the blob with this key, most recent first."""
        return self._holders.get(key, ())


def assign_to_nearest(keys: Iterable[bytes], nodes: Sequence[NodeId]) -> dict[NodeId, list[bytes]]:
    """Assign each key to its nearest nodes by XOR distance, and return the keys by node."""
    node_at = {int.from_bytes(key_of_node(node), "big"): node for node in nodes}
    assigned: dict[NodeId, list[bytes]] = {}
    for key in keys:
        distance_to = int.from_bytes(key, "big").__xor__
        for position in heapq.nsmallest(RECORD_COPIES, node_at, key=distance_to):
            assigned.setdefault(node_at[position], []).append(key)
    return assigned
