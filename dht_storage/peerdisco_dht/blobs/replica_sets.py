"""Replication factor and durability of tags, and the nodes that should therefore have copies.

A tag's attribute `ddfs:replicas` is the number of copies of what it names. Of several tags the
largest number counts, and a tag without the attribute means the layout's number. Replicas store the
number in the row of the blob. Fewer copies are on the first nodes of the replica set; additional
ones are on the next nodes in the blob's own order. Depends on the layout and the number only.

An append may request a number, too: it becomes the attribute unless the tag has more already.

The attribute `ddfs:durability` sets what a put for the tag waits for.
"""

from __future__ import annotations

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
"""The layout's own number of copies."""


def check_replicas(value: str) -> int:
    """Parse the value of `ddfs:replicas` into a number of copies; raises Limit."""
    if not (value.isascii() and value.isdecimal() and 1 <= int(value[:4]) <= REPLICAS_MAX):
        raise Limit(f"invalid {ATTRIBUTE} {value!r:.40}: use a number from 1 to {REPLICAS_MAX}")
    return int(value)


def check_setting(key: str, value: str) -> None:
    """Raises Limit when an attribute is a setting with an invalid value.

    Raises BadName for an unknown setting: a misspelt one would be stored and have no effect.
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
    """The durability of puts for a tag with these attributes; QUORUM by default."""
    value = attributes.get(DURABILITY, "")
    return Durability(value) if value in list(Durability) else Durability.QUORUM


def replicas_of(attributes: Mapping[str, str]) -> int:
    """The number of copies that a tag's attributes request; USUAL without a valid one."""
    try:
        return check_replicas(attributes[ATTRIBUTE])
    except (KeyError, Limit):
        return USUAL


def raised(attributes: Mapping[str, str] | None, replicas: int, usual: int) -> dict[str, str]:
    """Attributes of a tag (None for a new one) after an append that requests a number of copies.

    A request never reduces the number. `usual` is that of a tag without the attribute.
    """
    current = 0 if attributes is None else replicas_of(attributes) or usual
    changed = {ATTRIBUTE: str(replicas)} if replicas > current else {}
    return {**(attributes or {}), **changed}


class ReplicaSets:
    """Computes which nodes should have a blob, under this node's layout."""

    def __init__(self, layouts: LayoutCache) -> None:
        self._layouts = layouts

    def nodes(self, blob: str, replicas: int) -> tuple[NodeId, ...]:
        """The nodes that should have a copy, first choice first; empty without a layout."""
        replica_set = self._layouts.replica_set(partition_of_blob(blob))
        if replicas == USUAL or not replica_set:
            return replica_set
        if replicas <= len(replica_set):
            return replica_set[:replicas]
        return (*replica_set, *self.others(blob)[: replicas - len(replica_set)])

    def others(self, blob: str) -> list[NodeId]:
        """The storing nodes outside the blob's replica set, ranked by a hash of blob and node."""
        replica_set = self._layouts.replica_set(partition_of_blob(blob))
        nodes = [node.id for node in self._layouts.layout.nodes if node.state is NodeState.UP]
        return sorted(
            (node for node in nodes if node not in replica_set), key=lambda node: rank(blob, node)
        )

    def defers(self, node: NodeId, peer: NodeId, blob: str) -> bool:
        """Whether `node` takes a blob's number of copies from `peer`: only replicas know it."""
        replica_set = self._layouts.replica_set(partition_of_blob(blob))
        return node not in replica_set and peer in replica_set

    def count(self, replicas: int) -> int:
        """The number of copies, with USUAL resolved by the current layout."""
        return replicas if replicas != USUAL else self._layouts.layout.replicas
