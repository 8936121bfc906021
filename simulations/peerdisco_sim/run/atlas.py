"""Finds the good copies of blobs, on the disks themselves.

Faults that corrupt or destroy data use it, so that no run destroys the last copy of a blob without
recording that: otherwise "no acknowledged blob is lost" could not be checked.
"""

from __future__ import annotations

from peerdisco_dht import NodeState
from peerdisco_dht.blobs.messages import Where
from peerdisco_sim.run.arena import Arena
from peerdisco_sim.run.stored import blob_rows, has_intact, is_cache, is_in_trash, layout_of
from peerdisco_sim.world.cluster import Cluster
from peerdisco_sim.world.machine import disk_of

BLOBS = "dht/blobs"


def blobs_in_files(cluster: Cluster, name: str) -> list[str]:
    """Blobs that a machine stores in files; small ones are in its index."""
    return [path.rpartition("/")[2] for path in disk_of(cluster.node(name)).files.paths(BLOBS)]


def last_copies(arena: Arena, name: str) -> list[str]:
    """Blobs, small ones included, that would be gone with a machine's disk."""
    return [
        blob
        for blob, row in blob_rows(arena.cluster.node(name))
        if row.where is not Where.NOWHERE and row.trashed is None
        if is_last_copy(arena, name, blob)
    ]


def is_last_copy(arena: Arena, name: str, blob: str) -> bool:
    """Whether no other machine has a good and durable copy that it will keep."""
    leaving = _leaving(arena)
    others = [arena.cluster.node(n) for n in arena.cluster.names if n not in (name, *leaving)]
    return not any(
        has_intact(each, blob) and not is_in_trash(each, blob) and not is_cache(each, blob)
        for each in others
    )


def corrupt_copies(arena: Arena) -> dict[str, None]:
    """Blobs of which a machine has a corrupt copy that it may not have found yet."""
    machines = map(arena.cluster.node, arena.cluster.names)
    return {
        blob: None
        for machine in machines
        for blob, row in blob_rows(machine)
        if row.where is Where.FILE and not has_intact(machine, blob)
    }


def _leaving(arena: Arena) -> list[str]:
    """Machines that delete their copies, by the newest layout on any disk."""
    names = arena.cluster.names
    newest = max((layout_of(arena.cluster.node(n)) for n in names), key=lambda each: each.epoch)
    entries = {name: newest.node(arena.id_of(name)) for name in names}
    return [name for name, entry in entries.items() if entry and entry.state is not NodeState.UP]
