"""Which nodes store which partition: a pure function of the nodes in the layout.

Every node owns 32 virtual ids for each unit of its capacity. A partition walks the virtual ids in
XOR order (Kademlia's metric, Maymounkov & Mazieres 2002, section 2.1) and takes the first R
distinct nodes with free capacity: a node may hold at most 1.05 times its fair share, which plain
XOR order would exceed two or three times over. The first two nodes are always in two zones when
there are two; a third zone is preferred as long as its nodes have free capacity. That suffices for
blobs, which need one copy. Registers need a majority, so `zone_max` limits what a zone gets of each
replica set, whatever the load.

First all partitions choose their first node, then all their second, and so on, in an order fixed by
hashing; so the result depends on the set of nodes only. No I/O and no state. The layout that feeds
this is in `layout.py`; `cache.py` computes it once per placement.
"""

from __future__ import annotations

import functools
import hashlib
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise

from peerdisco_dht.keys import PARTITION_BITS, PARTITIONS

VIRTUAL_IDS_PER_UNIT = 32
LOAD_SLACK = 1.05
ZONES_ALWAYS = 2
POINT_BITS = 64
IDS_PER_BLOCK = 6
"""The least average number of virtual ids in a block of the ring: enough for most replica sets."""
NODES_CACHED_MAX = 512
TABLES_CACHED_MAX = 16

Table = tuple[tuple[str, ...], ...]
"""For each partition its replica set, first choice first."""


@dataclass(frozen=True, slots=True)
class Candidate:
    """A node that may hold partitions.

    Attributes:
        zone: The node's failure domain; empty when it is a zone of its own.
        capacity: How many units it offers, at least 1.
    """

    id: str
    zone: str
    capacity: int


def place(candidates: Sequence[Candidate], replicas: int, zone_max: int = 0) -> Table:
    """Compute the replica sets of all 4096 partitions, of min(replicas, nodes) nodes each.

    With `zone_max`, no set has more nodes of one zone; there must be enough zones for that.
    """
    return _table(tuple(sorted(candidates, key=lambda candidate: candidate.id)), replicas, zone_max)


@functools.lru_cache(TABLES_CACHED_MAX)
def _table(nodes: tuple[Candidate, ...], replicas: int, zone_max: int) -> Table:
    if len(nodes) < 2:
        return (tuple(node.id for node in nodes),) * PARTITIONS
    return _TableBuilder(nodes, min(replicas, len(nodes)), zone_max).run()


class _TableBuilder:
    """Computes the replica sets of all partitions for one placement.

    A node is a power of two in here, so that a set of nodes is an integer and one operation finds
    the eligible nodes of a partition. Lists of partitions are in the order in which they choose.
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
        self._elsewhere = {
            node: all_nodes ^ members[zone] for node, zone in zip(self._names, zones, strict=True)
        }
        """For each node all nodes of other zones."""
        self._open = all_nodes
        """The nodes that have free capacity."""
        self._apart = [all_nodes] * PARTITIONS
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
        """Let every partition choose one more node: the nearest that is not full, in a new zone."""
        apart, elsewhere, load = self._apart, self._elsewhere, self._load
        chosen: list[int] = []
        self._chosen.append(chosen)
        for turn, ranked in enumerate(self._ranked):
            eligible = apart[turn] & self._open
            for node in ranked:
                if node & eligible:
                    break
            else:
                node = self._search_further(turn, eligible) if eligible else self._fall_back(turn)
            chosen.append(node)
            apart[turn] &= elsewhere[node]
            load[node] += 1
            if load[node] == limits[node]:
                self._open ^= node

    def _search_further(self, turn: int, eligible: int) -> int:
        """Rank further blocks of the ring until an eligible node appears, and return it."""
        while True:
            self._distance[turn] += 1
            more = self._ring.rank(_PARTITION_ORDER[turn], self._distance[turn])
            self._ranked[turn] = self._ranked[turn] + more
            for node in more:
                if node & eligible:
                    return node

    def _fall_back(self, turn: int) -> int:
        """Choose a node although all zones that are new to the partition are full."""
        if len(self._chosen) <= min(ZONES_ALWAYS, self._zones):
            return self._least_loaded(self._apart[turn])
        members = [chosen[turn] for chosen in self._chosen[:-1]]
        taken = sum(members)
        others = (1 << len(self._names)) - 1 - taken
        for member in members if self._zone_max else ():
            if (taken & ~self._elsewhere[member]).bit_count() >= self._zone_max:
                others &= self._elsewhere[member]
        if eligible := others & self._open:
            near = (node for node in self._ranked[turn] if node & eligible)
            return next(near, 0) or self._search_further(turn, eligible)
        return self._least_loaded(others)

    def _least_loaded(self, eligible: int) -> int:
        """Choose the eligible node with the lowest relative load, when all of them are full."""
        return min(
            [node for node in self._names if node & eligible],
            key=lambda node: (self._load[node] / self._share[node], node),
        )


def fair_shares(capacities: Sequence[int], zones: Sequence[int], replicas: int) -> list[float]:
    """How many partitions each node should hold, by capacity.

    No node holds a partition twice, and no zone of several can hold all copies of one; what a
    node or a zone cannot take is divided among the others. `zones` has the number of each node's
    zone, from 0.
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
    """Divide `total` into parts in proportion to the weights, none above its limit."""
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


def _point(text: str) -> int:
    return int.from_bytes(hashlib.sha256(text.encode()).digest()[: POINT_BITS // 8], "big")


def _partition_point(partition: int) -> int:
    """A partition's place in the key space: its prefix, and a hashed rest as tie-breaker."""
    rest_bits = POINT_BITS - PARTITION_BITS
    return partition << rest_bits | _point(f"partition/{partition}") >> PARTITION_BITS


_PARTITION_POINTS = tuple(_partition_point(partition) for partition in range(PARTITIONS))
_PARTITION_ORDER = tuple(sorted(range(PARTITIONS), key=lambda p: _point(f"order/{p}")))
_TURNS = tuple(sorted(range(PARTITIONS), key=_PARTITION_ORDER.__getitem__))
"""For each partition, its place in the order in which partitions choose nodes."""


class _Ring:
    """The virtual ids of all nodes in blocks of equal prefixes, sorted by distance to a partition.

    In XOR order the block of a point comes first, then the one whose number differs by 1, by 2 and
    so on; so only the few ids of a block need sorting.
    """

    def __init__(self, nodes: Sequence[Candidate]) -> None:
        self._owner: dict[int, int] = {}
        for number, node in reversed(list(enumerate(nodes))):
            self._owner.update(dict.fromkeys(_virtual_ids(node.id, node.capacity), 1 << number))
        bits = min(PARTITION_BITS, (len(self._owner) // IDS_PER_BLOCK).bit_length())
        self._blocks: list[list[int]] = [[] for _ in range(1 << bits)]
        for each in sorted(self._owner):
            self._blocks[each >> POINT_BITS - bits].append(each)
        self._forks = [_forks(block) for block in self._blocks]
        self._orders: list[dict[int, list[int]]] = [{} for _ in self._blocks]
        self._partition_bits = PARTITION_BITS - bits

    def rank(self, partition: int, distance: int) -> list[int]:
        """Owners of the ids in the block at a distance from the partition's own, nearest first."""
        block = partition >> self._partition_bits ^ distance
        point = _PARTITION_POINTS[partition]
        orders, turns = self._orders[block], point & self._forks[block]
        order = orders.get(turns)
        if order is None:
            nearest = sorted(self._blocks[block], key=point.__xor__)
            order = orders[turns] = [self._owner[each] for each in nearest]
        return order


def _forks(ids: Sequence[int]) -> int:
    """A mask of the bits that decide the XOR order of sorted ids: where neighbours first differ."""
    forks = 0
    for one, other in pairwise(ids):
        forks |= 1 << (one ^ other).bit_length() - 1
    return forks


@functools.lru_cache(NODES_CACHED_MAX)
def _virtual_ids(node: str, capacity: int) -> tuple[int, ...]:
    """The virtual ids of a node. Cached, since most nodes of a layout were in the one before."""
    return tuple([_point(f"{node}/{each}") for each in range(VIRTUAL_IDS_PER_UNIT * capacity)])
