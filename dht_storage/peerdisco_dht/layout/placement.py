"""Assigns partitions to nodes, as a pure function of the nodes in the layout.

This is consistent hashing with bounded loads. Every node has 32 virtual IDs per unit of capacity. A
partition visits the virtual IDs in order of XOR distance (Kademlia's metric, Maymounkov and
Mazieres 2002, section 2.1), and takes the first distinct nodes that still have room. A node has
room for 1.05 times its fair share. Without that bound, some nodes would get two or three times
their share.

The first two replicas are always in different zones, if there are two. A third zone is preferred
while its nodes have room. That is enough for blobs, which need only one surviving copy. Registers
need a majority, so `zone_max` limits the replicas per zone regardless of the load.

All partitions choose their first node, then all choose their second, and so on, in a fixed
pseudorandom order. The result therefore depends only on the set of nodes.
"""

import functools
import hashlib
import math
from collections.abc import Mapping, Sequence
from itertools import pairwise

import msgspec

from peerdisco_dht.keys import PARTITION_BITS, PARTITIONS

VIRTUAL_IDS_PER_UNIT = 32
LOAD_SLACK = 1.05
ZONES_ALWAYS = 2
POINT_BITS = 64
IDS_PER_BLOCK = 6
"""The target for the number of virtual IDs in a block, which is enough for most replica sets."""
NODES_CACHED_MAX = 512
TABLES_CACHED_MAX = 16

Table = tuple[tuple[str, ...], ...]
"""The replica set of each partition, with its nodes in order of preference."""


class Candidate(msgspec.Struct, frozen=True):
    """A node to which partitions can be assigned.

    Attributes:
        zone: The node's failure domain, such as a rack. If empty, the node is a zone of its own.
        capacity: The node's relative share of the partitions, at least 1.
    """

    id: str
    zone: str
    capacity: int


def place(candidates: Sequence[Candidate], replicas: int, zone_max: int = 0) -> Table:
    """Return the replica set of each of the 4,096 partitions.

    Each set has `replicas` nodes, or all candidates if there are fewer. If `zone_max` is not 0, no
    set has more than that many nodes in one zone. The caller must ensure that this is possible.
    """
    return _compute_table(
        tuple(sorted(candidates, key=lambda candidate: candidate.id)), replicas, zone_max
    )


@functools.lru_cache(TABLES_CACHED_MAX)
def _compute_table(nodes: tuple[Candidate, ...], replicas: int, zone_max: int) -> Table:
    if len(nodes) < 2:
        return (tuple(node.id for node in nodes),) * PARTITIONS
    return _TableBuilder(nodes, min(replicas, len(nodes)), zone_max).run()


class _TableBuilder:
    """Computes the replica sets of all partitions for one set of nodes.

    For speed, each node is represented by one bit, so that a set of nodes is an integer. The lists
    of partitions are indexed by `turn`, which is the order in which partitions choose their nodes.
    """

    def __init__(self, nodes: Sequence[Candidate], replicas: int, zone_max: int) -> None:
        self._zone_max = zone_max
        self._replicas = replicas
        self._names = {1 << number: node.id for number, node in enumerate(nodes)}
        zones = [node.zone or node.id for node in nodes]
        index = {name: number for number, name in enumerate(sorted(set(zones)))}
        self._zones = len(index)
        shares = fair_shares(
            [node.capacity for node in nodes], [index[zone] for zone in zones], replicas
        )
        self._share = dict(zip(self._names, shares, strict=True))
        self._load = dict.fromkeys(self._names, 0)
        all_nodes = (1 << len(nodes)) - 1
        members = dict.fromkeys(zones, 0)
        for node, zone in zip(self._names, zones, strict=True):
            members[zone] |= node
        self._in_other_zones = {
            node: all_nodes ^ members[zone] for node, zone in zip(self._names, zones, strict=True)
        }
        """For each node, the set of nodes that are in other zones."""
        self._with_room = all_nodes
        """The nodes that have free capacity."""
        self._in_unused_zones = [all_nodes] * PARTITIONS
        """For each partition, the nodes of the zones in which it has no replica yet."""
        self._chosen: list[list[int]] = []
        """For each replica position, the node that each partition has chosen so far."""
        self._ring = _Ring(nodes)
        self._ranked = [self._ring.rank(partition, 0) for partition in _PARTITION_ORDER]
        self._distance = [0] * PARTITIONS
        """How many further blocks of the ring have been ranked for each partition."""

    def run(self) -> Table:
        limits = {
            node: min(PARTITIONS, math.ceil(LOAD_SLACK * share))
            for node, share in self._share.items()
        }
        for _ in range(self._replicas):
            self._choose_next(limits)
        names = self._names
        replica_sets = list(
            zip(*[[names[n] for n in chosen] for chosen in self._chosen], strict=True)
        )
        return tuple([replica_sets[turn] for turn in _TURNS])

    def _choose_next(self, limits: Mapping[int, int]) -> None:
        """Add one more node to the replica set of every partition.

        A partition takes the nearest node by XOR distance that is below its load limit. Nodes are
        skipped if the partition already has a replica in their zone.
        """
        in_unused_zones = self._in_unused_zones
        in_other_zones = self._in_other_zones
        load = self._load
        chosen: list[int] = []
        self._chosen.append(chosen)
        for turn, ranked in enumerate(self._ranked):
            eligible = in_unused_zones[turn] & self._with_room
            for node in ranked:
                if node & eligible:
                    break
            else:
                node = self._search_further(turn, eligible) if eligible else self._fall_back(turn)
            chosen.append(node)
            in_unused_zones[turn] &= in_other_zones[node]
            load[node] += 1
            if load[node] == limits[node]:
                self._with_room ^= node

    def _search_further(self, turn: int, eligible: int) -> int:
        """Search distant nodes for a partition's next replica, if no nearby node is eligible."""
        while True:
            self._distance[turn] += 1
            more = self._ring.rank(_PARTITION_ORDER[turn], self._distance[turn])
            self._ranked[turn] = self._ranked[turn] + more
            for node in more:
                if node & eligible:
                    return node

    def _fall_back(self, turn: int) -> int:
        """Choose the node for a partition's next replica when the preferred nodes are full.

        The preferred nodes are those in zones that have no replica of the partition yet.
        """
        # Spreading the first two replicas over two zones matters more than the load limit.
        if len(self._chosen) <= min(ZONES_ALWAYS, self._zones):
            return self._least_loaded(self._in_unused_zones[turn])
        members = [chosen[turn] for chosen in self._chosen[:-1]]
        taken = sum(members)
        others = (1 << len(self._names)) - 1 - taken
        for member in members if self._zone_max else ():
            if (taken & ~self._in_other_zones[member]).bit_count() >= self._zone_max:
                others &= self._in_other_zones[member]
        if eligible := others & self._with_room:
            near = (node for node in self._ranked[turn] if node & eligible)
            return next(near, 0) or self._search_further(turn, eligible)
        return self._least_loaded(others)

    def _least_loaded(self, eligible: int) -> int:
        """Return the eligible node that has the lowest load relative to its fair share."""
        return min(
            [node for node in self._names if node & eligible],
            key=lambda node: (self._load[node] / self._share[node], node),
        )


def fair_shares(capacities: Sequence[int], zones: Sequence[int], replicas: int) -> list[float]:
    """Return the number of partitions that each node should store, in proportion to its capacity.

    A node can store each partition only once, and if there are several zones, none may have all
    copies of a partition. Any excess is divided among the other nodes. `zones` gives each node's
    zone as a number from 0.
    """
    members: list[list[int]] = [[] for _ in range(max(zones) + 1)]
    for node, zone in enumerate(zones):
        members[zone].append(node)
    most = replicas - 1 if len(members) > 1 and replicas > 1 else replicas
    in_zone = _divide(
        PARTITIONS * replicas,
        [sum(capacities[node] for node in nodes) for nodes in members],
        [PARTITIONS * min(most, len(nodes)) for nodes in members],
    )
    shares = [0.0] * len(capacities)
    for nodes, total in zip(members, in_zone, strict=True):
        parts = _divide(total, [capacities[node] for node in nodes], [PARTITIONS] * len(nodes))
        for node, part in zip(nodes, parts, strict=True):
            shares[node] = part
    return shares


def _divide(total: float, weights: Sequence[int], limits: Sequence[int]) -> list[float]:
    """Divide `total` into parts that are proportional to `weights`.

    No part exceeds its entry in `limits`. The excess is divided among the other parts.
    """
    parts = [0.0] * len(weights)
    takers = list(range(len(weights)))
    while takers:
        weight = sum(weights[taker] for taker in takers)
        full = [t for t in takers if total * weights[t] >= limits[t] * weight]
        if not full:
            for taker in takers:
                parts[taker] = total * weights[taker] / weight
            break
        for taker in full:
            parts[taker] = float(limits[taker])
            total -= limits[taker]
        takers = [taker for taker in takers if taker not in full]
        total = max(0.0, total)
    return parts


def _hash_to_point(text: str) -> int:
    return int.from_bytes(hashlib.sha256(text.encode()).digest()[: POINT_BITS // 8], "big")


def _partition_point(partition: int) -> int:
    """Return a partition's position in the key space.

    The high bits are the partition's number, and the remaining bits come from a hash.
    """
    rest_bits = POINT_BITS - PARTITION_BITS
    return partition << rest_bits | _hash_to_point(f"partition/{partition}") >> PARTITION_BITS


_PARTITION_POINTS = tuple(_partition_point(partition) for partition in range(PARTITIONS))
_PARTITION_ORDER = tuple(sorted(range(PARTITIONS), key=lambda p: _hash_to_point(f"order/{p}")))
_TURNS = tuple(sorted(range(PARTITIONS), key=_PARTITION_ORDER.__getitem__))
"""For each partition, its place in the order in which partitions choose nodes."""


class _Ring:
    """Finds the nodes that are nearest to a partition by XOR distance.

    Each node has many virtual IDs, which are grouped into blocks by their leading bits. A search
    starts in the partition's own block, and moves on to other blocks in order of XOR distance. Only
    the few IDs in each block then need sorting.
    """

    def __init__(self, nodes: Sequence[Candidate]) -> None:
        self._owner: dict[int, int] = {}
        for number, node in reversed(list(enumerate(nodes))):
            self._owner.update(dict.fromkeys(_virtual_ids(node.id, node.capacity), 1 << number))
        bits = min(PARTITION_BITS, (len(self._owner) // IDS_PER_BLOCK).bit_length())
        self._blocks: list[list[int]] = [[] for _ in range(1 << bits)]
        for virtual_id in sorted(self._owner):
            self._blocks[virtual_id >> POINT_BITS - bits].append(virtual_id)
        self._fork_bits = [_find_fork_bits(block) for block in self._blocks]
        self._orders: list[dict[int, list[int]]] = [{} for _ in self._blocks]
        self._partition_bits = PARTITION_BITS - bits

    def rank(self, partition: int, distance: int) -> list[int]:
        """Return the nodes in one block of the key space, sorted by XOR distance from a partition.

        The block's number is the number of the partition's own block XOR `distance`.
        """
        block = partition >> self._partition_bits ^ distance
        point = _PARTITION_POINTS[partition]
        orders = self._orders[block]
        # Points that agree in these bits sort the block alike, so they share a cached order.
        turns = point & self._fork_bits[block]
        order = orders.get(turns)
        if order is None:
            nearest = sorted(self._blocks[block], key=point.__xor__)
            order = [self._owner[virtual_id] for virtual_id in nearest]
            orders[turns] = order
        return order


def _find_fork_bits(ids: Sequence[int]) -> int:
    """Return a mask of the bits at which a binary tree of the sorted `ids` branches.

    For each pair of adjacent IDs, this is the highest bit in which they differ.

    Only these bits of a point affect how the IDs are ordered by their XOR distance from it.
    """
    forks = 0
    for lower, higher in pairwise(ids):
        forks |= 1 << (lower ^ higher).bit_length() - 1
    return forks


@functools.lru_cache(NODES_CACHED_MAX)
def _virtual_ids(node: str, capacity: int) -> tuple[int, ...]:
    """Return a node's pseudorandom positions in the key space, 32 per unit of capacity."""
    return tuple(
        [_hash_to_point(f"{node}/{index}") for index in range(VIRTUAL_IDS_PER_UNIT * capacity)]
    )
