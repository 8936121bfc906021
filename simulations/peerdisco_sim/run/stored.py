"""The copies of a blob on the disks of the world's machines, as a power cut now would leave them.

Checkers read the disks instead of asking nodes, which could be wrong about their copies.
"""

from __future__ import annotations

from peerdisco_common.codec import decode
from peerdisco_dht.blobs.blob_store import INLINE, ROWS, file_path
from peerdisco_dht.blobs.identity import chunk_list_of
from peerdisco_dht.blobs.messages import BlobRow, Role, Where
from peerdisco_dht.blobs.pins import owner_of
from peerdisco_dht.collection.participant import GENERATION_ROW
from peerdisco_dht.layout.cache import LAYOUT_ROW
from peerdisco_dht.layout.layout import Layout
from peerdisco_sim.world.disk import SimDisk
from peerdisco_sim.world.filesystem import Inode
from peerdisco_sim.world.node import SimNode
from peerdisco_sim.world.store import StoreFile

INDEX = "store index"


def index_of(machine: SimNode) -> StoreFile | None:
    """The machine's index store, if it was ever opened."""
    store = machine.devices.get(INDEX)
    return store if isinstance(store, StoreFile) else None


def blob_rows(machine: SimNode) -> list[tuple[str, BlobRow]]:
    """All blobs in the machine's index, released ones included."""
    store = index_of(machine)
    if store is None:
        return []
    rows = store.scan(ROWS, ROWS + b"\xff", 1 << 30, False)
    return [(key[len(ROWS) :].decode(), decode(data, BlobRow)) for key, data in rows]


def durable_copy(machine: SimNode, blob: str) -> bytes | None:
    """The bytes that the machine would find after a power cut; None when there is no copy."""
    store = index_of(machine)
    data = None if store is None else store.get(ROWS + blob.encode())
    if store is None or data is None:
        return None
    where = decode(data, BlobRow).where
    if where is Where.INLINE:
        return store.get(INLINE + blob.encode())
    disk = machine.devices.get("disk")
    if where is Where.NOWHERE or not isinstance(disk, SimDisk):
        return None
    found = disk.files._durable.find(file_path(blob))
    return bytes(found.durable) if isinstance(found, Inode) else None


def is_in_trash(machine: SimNode, blob: str) -> bool:
    """Whether the machine's copy is marked for deletion."""
    row = _row(machine, blob)
    return row is not None and row.trashed is not None


def is_cache(machine: SimNode, blob: str) -> bool:
    """Whether the machine may delete its copy at any time."""
    row = _row(machine, blob)
    return row is not None and row.role is Role.CACHE


def lacks_claim(machine: SimNode, blob: str, owner: str) -> bool:
    """Whether the machine is a replica of the blob that does not know of this owner."""
    row = _row(machine, blob)
    if row is None or row.role is not Role.REPLICA:
        return False
    return owner not in map(owner_of, row.pins.live)


def _row(machine: SimNode, blob: str) -> BlobRow | None:
    store = index_of(machine)
    data = None if store is None else store.get(ROWS + blob.encode())
    return None if data is None else decode(data, BlobRow)


def layout_of(machine: SimNode) -> Layout:
    """The layout that the machine's node would begin with."""
    store = index_of(machine)
    row = None if store is None else store.get(LAYOUT_ROW)
    return Layout() if row is None else decode(row, Layout)


def newest_generation(machine: SimNode) -> int:
    """The newest garbage collection that has begun on the machine."""
    store = index_of(machine)
    row = None if store is None else store.get(GENERATION_ROW)
    return 0 if row is None else int(row)


def has_intact(machine: SimNode, blob: str) -> bool:
    """Whether the machine has a durable copy with the right bytes."""
    data = durable_copy(machine, blob)
    return data is not None and chunk_list_of(data).id == blob
