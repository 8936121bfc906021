"""Copies the jobs of a stopped embedded node from its private directory to the directory of tags.

Both directories have the same identity, so the node finds its jobs there as after any restart. The
copy only adds files and rows. Its last step adds all jobs at once, so it can be repeated after a
failure.
"""

import shutil
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path

from msgspec.structs import replace

from peerdisco.host.machine import host_machine
from peerdisco.machine import Disk, MetadataStore
from peerdisco.node.joining.identity import GENERATION_PATH
from peerdisco.security.private_dirs import make_private
from peerdisco_common.codec import decode, encode
from peerdisco_common.urls import REUSE_TAG
from peerdisco_dht.blobs import blob_store, owners, pins
from peerdisco_dht.blobs.messages import BlobRow, Where
from peerdisco_dht.registers import rows

PAGE_ROWS = 256
JOB_GROUPS = b"raft/job"
BLOB_ROWS = (blob_store.CHUNKS, blob_store.INLINE, owners.OWNED, owners.SHARERS, blob_store.ROWS)
"""The prefixes of the index's rows, in an order in which no blob's row precedes its content."""

type _Page = list[tuple[bytes, bytes]]


async def move_jobs(private: Path, lasting: Path) -> None:
    """Add a private directory's jobs and blobs to the locked directory of tags. Raises OSError."""
    async with AsyncExitStack() as stack:
        machines = [
            stack.enter_context(host_machine(root, durable=False)) for root in (private, lasting)
        ]
        stores = []
        for machine in machines:
            for name in ("log", "index"):
                stores.append(machine.open_store(name))
                stack.push_async_callback(stores[-1].close)
        own_log, own_index, log, index = stores
        disk = machines[1].disk
        # The next start must count as later than all earlier ones. This also ends `note_clean`.
        starts = sum(int((root / GENERATION_PATH).read_text()) for root in (private, lasting))
        await disk.write(GENERATION_PATH, b"%d" % starts)
        for file in private.glob(f"{blob_store.BLOBS}/*/*"):  # noqa: ASYNC240 - No node runs.
            await _add_file(file, disk, lasting)
        for page in _scan(own_index, *BLOB_ROWS):
            await index.commit([(key, _merge_blob(key, row, index)) for key, row in page])
        jobs = (row for page in _scan(own_log, rows.ROWS, rows.NAMES, JOB_GROUPS) for row in page)
        # The caches of earlier programs were deleted, but may have had the same names.
        cache = f"t/{REUSE_TAG}".encode()
        await log.commit([(key, row) for key, row in jobs if cache in key or log.get(key) is None])
    for folder in ("dht", "spool"):
        shutil.rmtree(private / folder, ignore_errors=True)


async def _add_file(file: Path, disk: Disk, lasting: Path) -> None:
    temporary = f"{blob_store.SPOOL}/{file.name}"
    make_private(lasting / blob_store.SPOOL)
    await disk.remove(temporary)
    try:
        (lasting / temporary).hardlink_to(file)
    except OSError:  # The directories are on different file systems.
        shutil.copyfile(file, lasting / temporary)
    await disk.sync(temporary)
    await disk.rename(temporary, blob_store.file_path(file.name))


def _scan(store: MetadataStore, *prefixes: bytes) -> Iterator[_Page]:
    for prefix in prefixes:
        start = prefix
        while page := list(store.scan(start, prefix + b"\xff", limit=PAGE_ROWS)):
            yield page
            start = page[-1][0] + b"\0"


def _merge_blob(key: bytes, own_data: bytes, index: MetadataStore) -> bytes:
    """Return the row to store. A blob that is in both directories keeps all its owners."""
    if not key.startswith(blob_store.ROWS) or (data := index.get(key)) is None:
        return own_data
    own, other = decode(own_data, BlobRow), decode(data, BlobRow)
    if own.where is Where.NOWHERE:
        return data
    return encode(
        replace(
            own,
            pins=pins.merge(other.pins, own.pins),
            lease=max(own.lease, other.lease),
            touched=other.touched,
        )
    )
