"""Pure rules for which nodes receive a new blob, and when its upload may be acknowledged."""

import enum
import hashlib
from collections.abc import Callable, Sequence

import msgspec

from peerdisco_dht.ports import NodeId

QUORUM_COPIES = 2


class Durability(enum.StrEnum):
    """How many copies of a blob must be on disk before its upload is acknowledged."""

    LOCAL = "local"
    """The receiving node has a synced copy. Use this for data that can be recreated."""
    QUORUM = "quorum"
    """Two nodes have synced copies, in different zones if possible. A lone node needs one.

    A cluster that tolerates two failures waits for a third copy, if a third node accepts it.
    """
    ALL = "all"
    """Every node of the replica set has a synced copy."""


class Targets(msgspec.Struct, frozen=True):
    """The nodes that should receive a new blob, and how many must confirm it.

    Attributes:
        replica_set: The nodes where the blob belongs, in order of preference.
        now: The nodes to send the blob to immediately.
        spares: The nodes to try next, in order, if one of those fails.
        copies: The number of synced copies that the upload waits for.
        copies_min: The number that suffices if no further node accepts a copy.
        zones: The number of zones that those copies must span, if enough zones are available.
    """

    replica_set: tuple[NodeId, ...]
    now: tuple[NodeId, ...]
    spares: tuple[NodeId, ...]
    copies: int
    copies_min: int
    zones: int

    def satisfied(self, holders: Sequence[NodeId], zone: Callable[[NodeId], str]) -> bool:
        """Return True if `holders` are enough nodes, in enough zones, to acknowledge the upload."""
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
    is_vital: bool = False,
) -> Targets:
    """Choose the nodes that should receive a new blob, and how many copies to wait for.

    If only a quorum of copies is required, other live nodes substitute for dead replicas. Repair
    moves those copies to the right nodes later.

    Args:
        blob: The blob's ID.
        me: This node, which already has the data, and is therefore the preferred substitute.
        candidates: The blob's full replica set, in order of preference.
        nodes: All nodes that store data.
        alive: The nodes that appear to be alive.
        zone: Returns a node's zone.
        replicas: The requested number of copies.
        durability: How many copies must be on disk before the upload is acknowledged.
        survives: How many node failures the blob should survive as soon as it is acknowledged.
        is_vital: Whether that is required, because the blob replaces existing data, and must be as
            safe as that data.
    """
    replica_set = tuple(candidates[:replicas])
    if durability is Durability.LOCAL:
        receivers = tuple(dict.fromkeys((me, *replica_set)))
        return Targets(replica_set, now=receivers, spares=(), copies=1, copies_min=1, zones=1)
    live_replicas = [node for node in replica_set if node in alive]
    others = [node for node in nodes if node in alive and node not in replica_set]
    spares = sorted(others, key=lambda node: (node != me, rank(blob, node)))
    if durability is Durability.ALL:
        copies = len(replica_set)
        return Targets(replica_set, replica_set, (), copies=copies, copies_min=copies, zones=1)
    safe_copies = min(survives + 1, len(live_replicas) + len(spares))
    copies = min(max(QUORUM_COPIES, safe_copies), len(replica_set))
    zones = dict.fromkeys(zone(node) for node in (*live_replicas, *spares))
    now = [*live_replicas, *spares[: max(0, copies - len(live_replicas))]]
    rest = [node for node in spares if node not in now]
    # Replicas that seem dead are the last resort, because the failure detector may be wrong.
    rest += [node for node in replica_set if node not in live_replicas]
    wanted_zones = max(1, min(copies, QUORUM_COPIES, len(zones)))
    copies_min = copies if is_vital else min(copies, QUORUM_COPIES)
    return Targets(replica_set, tuple(now), tuple(rest), copies, copies_min, wanted_zones)


def rank(blob: str, node: NodeId) -> bytes:
    """Return a sort key that orders nodes differently for each blob, as in rendezvous hashing."""
    return hashlib.sha256(f"{blob}/{node}".encode()).digest()
