"""When a put may be acknowledged, and which nodes get copies: pure rules."""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from peerdisco_dht.ports import NodeId

QUORUM_COPIES = 2


class Durability(enum.StrEnum):
    """What an acknowledged put promises."""

    LOCAL = "local"
    """This node has a synced copy; for data that can be recreated."""
    QUORUM = "quorum"
    """Two nodes (one in a cluster of one) have synced copies, in two zones if two can take them."""
    ALL = "all"
    """Every node of the replica set has a synced copy."""


@dataclass(frozen=True, slots=True)
class Targets:
    """Which nodes should receive copies.

    Attributes:
        replica_set: The blob's first replicas, as many as were requested, first choice first.
        now: Nodes to send to at once.
        spares: Nodes to try, in order, when one of those fails.
        copies: How many nodes must have a synced copy before the put is acknowledged.
        zones: How many zones those copies must be in, unless no other node is left.
    """

    replica_set: tuple[NodeId, ...]
    now: tuple[NodeId, ...]
    spares: tuple[NodeId, ...]
    copies: int
    zones: int

    def satisfied(self, holders: Sequence[NodeId], zone: Callable[[NodeId], str]) -> bool:
        """Whether these holders are enough, in number and in zones, to acknowledge the put."""
        zones = dict.fromkeys(zone(node) for node in holders)
        return len(holders) >= self.copies and len(zones) >= self.zones


def choose_targets(
    blob: str,
    me: NodeId,
    candidates: Sequence[NodeId],
    nodes: Sequence[NodeId],
    alive: Sequence[NodeId],
    zone: Callable[[NodeId], str],
    replicas: int,
    durability: Durability,
    survives: int = 0,
) -> Targets:
    """Choose the nodes that should receive a new blob.

    Replicas that seem dead are not waited for: live nodes replace them, and repair moves the
    copies later. `me` has the bytes already. `candidates` is the blob's whole replica set in the
    layout, `nodes` are all nodes that store data, and `replicas` is the requested number of copies.

    A blob that replaces acknowledged data, such as a segment of a tag, must be as safe as that was
    at once: it waits for enough copies that it `survives` so many losses, if enough nodes are left.
    """
    replica_set = tuple(candidates[:replicas])
    if durability is Durability.LOCAL:
        return Targets(replica_set, tuple(dict.fromkeys((me, *replica_set))), (), 1, 1)
    living = [node for node in replica_set if node in alive]
    others = [node for node in nodes if node in alive and node not in replica_set]
    spares = sorted(others, key=lambda node: (node != me, rank(blob, node)))
    if durability is Durability.ALL:
        return Targets(replica_set, replica_set, (), len(replica_set), 1)
    safe = min(survives + 1, len(living) + len(spares))
    copies = min(max(QUORUM_COPIES, safe), len(replica_set))
    zones = dict.fromkeys(zone(node) for node in (*living, *spares))
    now = [*living, *spares[: max(0, copies - len(living))]]
    rest = [node for node in spares if node not in now]
    rest += [node for node in replica_set if node not in living]
    wanted_zones = max(1, min(copies, QUORUM_COPIES, len(zones)))
    return Targets(replica_set, tuple(now), tuple(rest), copies, wanted_zones)


def rank(blob: str, node: NodeId) -> bytes:
    """Sort key for nodes that differs between blobs and is the same on all nodes."""
    return hashlib.sha256(f"{blob}/{node}".encode()).digest()
