"""The replication settings of tags, and the nodes that should therefore store a blob.

A tag's attribute `ddfs:replicas` sets the number of copies of its blobs, and defaults to the
layout's number. An append may raise it. If several tags reference a blob, the largest number
applies, and the replicas record it in the blob's row. A smaller number uses the first nodes of the
replica set. A larger number adds nodes in an order that depends on the blob.

The attribute `ddfs:durability` sets how many copies an upload for the tag waits for.
"""

from collections.abc import Mapping

from peerdisco_dht.blobs.acknowledgement import Durability, rank
from peerdisco_dht.blobs.identity import partition_of_blob
from peerdisco_dht.errors import BadName, Limit
from peerdisco_dht.layout.cache import LayoutCache
from peerdisco_dht.layout.layout import REPLICAS_MAX, NodeState
from peerdisco_dht.ports import NodeId

RESERVED = "ddfs:"
"""The prefix of the attributes that are settings of the storage."""
ATTRIBUTE = "ddfs:replicas"
DURABILITY = "ddfs:durability"
USUAL = 0
"""Stands for the layout's default number of copies."""


def check_replicas(value: str) -> int:
    """Parse a `ddfs:replicas` attribute as a number of copies. Raises Limit if it is invalid."""
    if not (value.isascii() and value.isdecimal() and 1 <= int(value[:4]) <= REPLICAS_MAX):
        raise Limit(f"invalid {ATTRIBUTE} {value!r:.40}: use a number from 1 to {REPLICAS_MAX}")
    return int(value)


def check_setting(key: str, value: str) -> None:
    """Validate a tag attribute whose name has the reserved prefix `ddfs:`.

    Raises Limit for an invalid value. Raises BadName for an unknown name, because a misspelled
    setting would silently have no effect.
    """
    if key.startswith(RESERVED) and key not in (ATTRIBUTE, DURABILITY):
        raise BadName(
            f"unknown setting {key!r:.40}: use {ATTRIBUTE} or {DURABILITY}; clients also accept "
            "ddfs:read-token, ddfs:write-token and ddfs:urls"
        )
    if key == ATTRIBUTE:
        check_replicas(value)
    if key == DURABILITY and value not in list(Durability):
        raise Limit(f"invalid {DURABILITY} {value!r:.40}: use {', '.join(Durability)}")


def durability_of(attributes: Mapping[str, str]) -> Durability:
    """Return the upload durability that a tag's attributes request, or QUORUM by default."""
    value = attributes.get(DURABILITY, "")
    return Durability(value) if value in list(Durability) else Durability.QUORUM


def replicas_of(attributes: Mapping[str, str]) -> int:
    """Return the number of copies that a tag's attributes request, or 0 for the default."""
    try:
        return check_replicas(attributes[ATTRIBUTE])
    except KeyError, Limit:
        return USUAL


def raised(attributes: Mapping[str, str] | None, replicas: int, usual: int) -> dict[str, str]:
    """Return a tag's attributes, changed to request at least `replicas` copies of its blobs.

    `attributes` is None for a new tag, which gets exactly `replicas` copies. `usual` is the
    cluster's default number of copies.
    """
    current = 0 if attributes is None else replicas_of(attributes) or usual
    changed = {ATTRIBUTE: str(replicas)} if replicas > current else {}
    return {**(attributes or {}), **changed}


class ReplicaSets:
    """Computes which nodes should store a blob, from the cluster's list of storage nodes."""

    def __init__(self, layouts: LayoutCache) -> None:
        self._layouts = layouts

    def nodes(self, blob: str, replicas: int) -> tuple[NodeId, ...]:
        """Return the nodes that should store `replicas` copies of a blob, in order of preference.

        The result is empty if this node has no layout yet.
        """
        replica_set = self._layouts.replica_set(partition_of_blob(blob))
        if replicas == USUAL or not replica_set:
            return replica_set
        if replicas <= len(replica_set):
            return replica_set[:replicas]
        return (*replica_set, *self.list_other_nodes(blob)[: replicas - len(replica_set)])

    def list_other_nodes(self, blob: str) -> list[NodeId]:
        """Return the storage nodes that do not normally store a blob, but could take a copy.

        The nodes are in order of preference.
        """
        replica_set = self._layouts.replica_set(partition_of_blob(blob))
        nodes = [node.id for node in self._layouts.layout.nodes if node.state is NodeState.UP]
        return sorted(
            (node for node in nodes if node not in replica_set), key=lambda node: rank(blob, node)
        )

    def should_adopt_count(self, node: NodeId, peer: NodeId, blob: str) -> bool:
        """Return True if `node` should trust `peer` about how many copies a blob needs.

        Only the nodes in the blob's replica set know that number reliably.
        """
        replica_set = self._layouts.replica_set(partition_of_blob(blob))
        return node not in replica_set and peer in replica_set

    def max_count(self, first: int, second: int) -> int:
        """Return the request for more copies, or `first` if both mean the same number."""
        return max(first, second, key=self.count)

    def encode_count(self, replicas: int | None) -> int:
        """Return what an upload records. Only a tag can request more than the default."""
        return replicas if replicas and replicas < self.count(USUAL) else USUAL

    def count(self, replicas: int) -> int:
        """Return the number of copies to keep, given the requested number `replicas`.

        The special value USUAL stands for the cluster's default.
        """
        return replicas if replicas != USUAL else self._layouts.layout.replicas
