"""Inspects the simulated disks to find which copies of a blob would survive a power cut.

Checkers read the disks instead of asking nodes, which could be wrong about their copies. Faults
that corrupt or destroy data read the disks too, so that no run destroys the last copy of a blob
without recording it. Otherwise the rule that no acknowledged blob is lost could not be checked.
"""

from collections.abc import Sequence

from peerdisco.node.runner.paths import PROBE
from peerdisco_common.codec import decode
from peerdisco_dht import NodeState
from peerdisco_dht.blobs.blob_store import BLOBS, INLINE, ROWS, file_path
from peerdisco_dht.blobs.identity import chunk_list_of
from peerdisco_dht.blobs.messages import BlobRow, Role, Where
from peerdisco_dht.blobs.pins import owner_of
from peerdisco_dht.collection.participant import GENERATION_ROW
from peerdisco_dht.layout.cache import LAYOUT_ROW
from peerdisco_dht.layout.layout import Layout, decode_layout
from peerdisco_sim.run.arena import Arena
from peerdisco_sim.world.cluster import Cluster
from peerdisco_sim.world.filesystem import Inode
from peerdisco_sim.world.machine import disk_of
from peerdisco_sim.world.node import SimNode
from peerdisco_sim.world.store import StoreFile

INDEX = "store index"


def index_of(machine: SimNode) -> StoreFile | None:
    """Return the machine's index store, or None if it was never opened."""
    store = machine.devices.get(INDEX)
    return store if isinstance(store, StoreFile) else None


def blob_rows(machine: SimNode) -> list[tuple[str, BlobRow]]:
    """Return all blobs in the machine's index, including released ones."""
    store = index_of(machine)
    if store is None:
        return []
    rows = store.scan(ROWS, ROWS + b"\xff", 1 << 30, False)
    return [(key[len(ROWS) :].decode(), decode(data, BlobRow)) for key, data in rows]


def durable_copy(machine: SimNode, blob: str) -> bytes | None:
    """Return the blob's bytes as the machine would find them after a power cut, or None."""
    row = _row(machine, blob)
    if row is None or row.where is Where.NOWHERE:
        return None
    if row.where is Where.INLINE:
        return _read_index(machine, INLINE + blob.encode())
    inode = disk_of(machine).files._durable.find(file_path(blob))
    return bytes(inode.durable) if isinstance(inode, Inode) else None


def is_in_trash(machine: SimNode, blob: str) -> bool:
    """Return True if the machine's copy of the blob is marked for deletion."""
    row = _row(machine, blob)
    return row is not None and row.trashed is not None


def is_cache(machine: SimNode, blob: str) -> bool:
    """Return True if the machine's copy of a blob is only cached, and may be deleted any time."""
    row = _row(machine, blob)
    return row is not None and row.role is Role.CACHE


def owners_of(machine: SimNode, blob: str) -> list[str]:
    """List the owners that protect the machine's copy of a blob from deletion."""
    row = _row(machine, blob)
    return [] if row is None else [owner_of(pin) for pin in row.pins.live]


def lacks_claim(machine: SimNode, blob: str, owner: str) -> bool:
    """Return True if the machine has a replica of a blob, but does not list `owner` for it."""
    row = _row(machine, blob)
    if row is None or row.role is not Role.REPLICA:
        return False
    return owner not in owners_of(machine, blob)


def _row(machine: SimNode, blob: str) -> BlobRow | None:
    data = _read_index(machine, ROWS + blob.encode())
    return None if data is None else decode(data, BlobRow)


def _read_index(machine: SimNode, key: bytes) -> bytes | None:
    store = index_of(machine)
    return None if store is None else store.get(key)


def layout_of(machine: SimNode) -> Layout:
    """Return the storage layout that is saved on the machine's disk."""
    row = _read_index(machine, LAYOUT_ROW)
    return Layout() if row is None else decode_layout(row)


def newest_generation(machine: SimNode) -> int:
    """Return the number of the newest garbage collection that has begun on the machine."""
    row = _read_index(machine, GENERATION_ROW)
    return 0 if row is None else int(row)


def has_intact(machine: SimNode, blob: str) -> bool:
    """Return True if the machine has a durable copy of the blob with the correct bytes."""
    data = durable_copy(machine, blob)
    return data is not None and chunk_list_of(data).id == blob


def blobs_in_files(cluster: Cluster, name: str) -> list[str]:
    """List the blobs that a machine stores as files. Small blobs are in its index instead."""
    paths = disk_of(cluster.node(name)).files.paths(BLOBS)
    return [path.rpartition("/")[2] for path in paths if PROBE not in path]


def last_copies(arena: Arena, name: str, also: Sequence[str] = ()) -> list[str]:
    """List the blobs on the machine `name` that would be lost if its disk were destroyed.

    The disks of the machines in `also` are assumed to be destroyed too.
    """
    return [
        blob
        for blob, row in blob_rows(arena.cluster.node(name))
        if row.where is not Where.NOWHERE and row.trashed is None
        if is_last_copy(arena, name, blob, also)
    ]


def is_last_copy(arena: Arena, name: str, blob: str, also: Sequence[str] = ()) -> bool:
    """Return True if a blob would be lost without the machine `name` and those in `also`.

    That is the case if no other machine will keep an intact, durable copy.
    """
    leaving = [*also, *_list_leaving(arena)]
    others = [arena.cluster.node(n) for n in arena.cluster.names if n not in (name, *leaving)]
    return not any(
        has_intact(machine, blob) and not is_in_trash(machine, blob) and not is_cache(machine, blob)
        for machine in others
    )


def corrupt_copies(arena: Arena) -> dict[str, None]:
    """Return the blobs that have a corrupt copy on some machine, which may not have noticed yet."""
    return {
        blob: None
        for machine in map(arena.cluster.node, arena.cluster.names)
        for blob, row in blob_rows(machine)
        if row.where is Where.FILE and not has_intact(machine, blob)
    }


def _list_leaving(arena: Arena) -> list[str]:
    """List the machines that are leaving the storage, and will delete their blob copies.

    This is decided by the newest storage layout on any disk.
    """
    names = arena.cluster.names
    newest = max((layout_of(arena.cluster.node(n)) for n in names), key=lambda layout: layout.epoch)
    entries = {name: newest.node(arena.id_of(name)) for name in names}
    return [name for name, entry in entries.items() if entry and entry.state is not NodeState.UP]
