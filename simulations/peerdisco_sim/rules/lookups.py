"""The correctness rule for a lookup in a Kademlia network without faults.

Pure: it does no I/O and reads no clock.

B7  it finds the node nearest to the key in at most log2(nodes) + 2 hops, with bounded traffic
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, field

HOPS_MORE = 2
DATAGRAMS_BASE, DATAGRAMS_PER_NODE = 16, 6
"""The limit on a node's datagrams during one lookup, including its responses to other nodes."""


@dataclass(slots=True)
class Trail:
    """Records how many hops a Kademlia lookup needed to discover each node.

    Attributes:
        hops: The hops by contact key; 1 for contacts that the node knew before.
    """

    hops: dict[bytes, int] = field(default_factory=dict)

    def begun(self, seeds: Sequence[bytes]) -> None:
        """Record the contacts with which the lookup starts."""
        self.hops = dict.fromkeys(seeds, 1)

    def reported(self, by: bytes, keys: Sequence[bytes]) -> None:
        """Record that the node `by` has told the lookup about further nodes."""
        if by in self.hops:
            for key in keys:
                self.hops.setdefault(key, self.hops[by] + 1)


def hops_max(nodes: int) -> int:
    """Return the maximum number of hops of a lookup in a network of this size."""
    return math.ceil(math.log2(max(nodes, 1))) + HOPS_MORE


def describe_lookup_error(
    key: bytes, live: Sequence[bytes], found: Sequence[bytes], trail: Trail, datagrams: int
) -> str:
    """Describe what is wrong with a lookup of `key`, or return "" if it is correct.

    `live` are the other nodes of the core, and `found` those of them that the lookup returned,
    nearest first. `datagrams` is the number that the node sent meanwhile.
    """
    nearest = min(live, key=lambda node: distance(node, key))
    if list(found[:1]) != [nearest]:
        return f"{nearest.hex()[:8]} is nearest, found {[contact.hex()[:8] for contact in found]}"
    nodes = len(live) + 1
    if (hops := trail.hops.get(nearest, 1)) > hops_max(nodes):
        return f"{hops} hops among {nodes} nodes"
    if datagrams > DATAGRAMS_BASE + DATAGRAMS_PER_NODE * nodes:
        return f"{datagrams} datagrams among {nodes} nodes"
    return ""


def distance(node: bytes, key: bytes) -> int:
    """Return the Kademlia XOR distance between a node and a key."""
    return int.from_bytes(node, "big") ^ int.from_bytes(key, "big")
