"""The blobs on this node: files, and small ones in the index; durable, and verified on every read.

A blob of more than 64 KiB is a plain file that can be recovered with `cp`. Smaller ones are rows of
the index store, whose group commit is their only sync. The row of a blob is written last, so a blob
with a row is complete, synced and verified. A corrupt copy is moved aside and its row removed, so
that repair sends a good one.

Nothing here communicates with other nodes; see `service.py`, `putting.py` and `reading.py`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager

import msgspec

from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_dht.blobs.identity import (
    CHUNK_BYTES,
    ChunkList,
    chunk_list_of,
    is_id,
)
from peerdisco_dht.blobs.leases import Leases
from peerdisco_dht.blobs.messages import (
    BlobRow,
    Copy,
    Keep,
    Role,
    Stored,
    Verdict,
    Where,
)
from peerdisco_dht.blobs.moving import BlobFile, Steps
from peerdisco_dht.blobs.pins import Pins, merge, owners_that_end, release
from peerdisco_dht.context import StorageContext
from peerdisco_dht.ports import NodeId, Write, Writer

logger = logging.getLogger(__name__)

INLINE_BYTES_MAX = 64 << 10
BATCH_BYTES = 2 << 20
"""Bytes that are passed to the disk at a time: each write costs a thread switch."""
ROWS = b"dht/blob/"
CHUNKS = b"dht/chunks/"
INLINE = b"dht/inline/"
OWNED = b"dht/owned/"
"""An empty row for each owner and blob, which is written together with the blob's row."""
SPOOL = "dht/spool"
INLINE_FILES = "dht/inline"
SET_ASIDE = "dht/set_aside"
BLOBS = "dht/blobs"


Judgement = Callable[[str, BlobRow], tuple[Verdict, BlobRow]]
"""Takes a blob's id and row; returns the verdict, and the row to store if the copy stays."""


class CorruptCopy(Exception):
    """A copy on this node does not match its hash; it was set aside."""


class Spool:
    """A file that is being received and may still become a blob."""

    def __init__(self, path: str, writer: Writer) -> None:
        self.path = path
        self.writer = writer
        self._waiting: list[bytes] = []
        self._waiting_bytes = 0

    async def write(self, parts: Sequence[bytes]) -> None:
        """Append the parts of a chunk; they reach the file in batches."""
        self._waiting += parts
        self._waiting_bytes += sum(map(len, parts))
        if self._waiting_bytes >= BATCH_BYTES:
            await self.flush()

    async def finish(self) -> None:
        """Sync and close the file."""
        await self.flush()
        await self.writer.sync()
        await self.writer.close()

    async def close(self) -> None:
        await self.writer.close()

    async def flush(self) -> None:
        batch, self._waiting, self._waiting_bytes = self._waiting, [], 0
        if batch:
            await self.writer.write(batch)


class BlobStore:
    """All copies of blobs on this node. Each gets a lease when it is put, pinned or handed over."""

    def __init__(self, context: StorageContext, leases: Leases) -> None:
        self._context = context
        self._leases = leases
        self._locks = KeyedLocks()
        self._inline_files: dict[str, str] = {}
        self._lost: list[Callable[[str], None]] = []
        self._stored: list[Callable[[str], None]] = []
        self._claimed: list[Callable[[str], None]] = []
        self._suspects: dict[str, None] = {}
        self.stored_bytes = 0
        """The size of all copies that were written since the node started."""

    async def clean(self) -> None:
        """Remove the unfinished files of a crash; call before anything else."""
        for directory in (SPOOL, INLINE_FILES):
            try:
                await self._context.disk.remove_tree(directory)
            except OSError as error:  # this only wastes space: file names are never reused
                logger.warning(f"event=remove_failed {directory=} {error=}")

    def on_lost(self, listener: Callable[[str], None]) -> None:
        """Call the listener with the id of every copy that proves corrupt or unreadable."""
        self._lost.append(listener)

    def on_stored(self, listener: Callable[[str], None]) -> None:
        """Call the listener with the id of every copy that has been written."""
        self._stored.append(listener)

    def on_claimed(self, listener: Callable[[str], None]) -> None:
        """Call the listener with each owner that has got a pin on another copy."""
        self._claimed.append(listener)

    def row(self, blob: str) -> BlobRow | None:
        """This node's row of a blob, also of a released blob; None if there is no row."""
        data = self._context.index.get(ROWS + blob.encode())
        return self._row_of(blob, data) if data is not None else None

    def _row_of(self, blob: str, data: bytes) -> BlobRow:
        """Decode a row; a corrupt one counts as having no copy."""
        try:
            return decode(data, BlobRow)
        except BadMessage as error:
            if blob not in self._suspects:
                logger.warning(f"event=corrupt_row {blob=} {error=}")
                self.suspect(blob)
            return BlobRow(0, Where.NOWHERE, Role.CACHE, Pins())

    def holds(self, blob: str) -> bool:
        row = self.row(blob)
        return row is not None and row.where is not Where.NOWHERE

    def has_good(self, blob: str) -> bool:
        """Whether a copy is here and is not suspected of being corrupt."""
        return self._is_usable(blob, self.row(blob))

    def _is_usable(self, blob: str, row: BlobRow | None) -> bool:
        return row is not None and row.where is not Where.NOWHERE and blob not in self._suspects

    def counts(self, blob: str) -> bool:
        """Whether a copy is here that others may rely on: not a cache, which may be evicted."""
        row = self.row(blob)
        return row is not None and row.role is Role.REPLICA and self._is_usable(blob, row)

    def suspect(self, blob: str) -> None:
        """Do not rely on a copy that may be corrupt or unreadable, until it is replaced."""
        self._suspects[blob] = None
        for listener in self._lost:
            listener(blob)

    def count(self, after: str, limit: int) -> tuple[int, str]:
        """Count up to `limit` rows after an id; also return the last id, or "" at the end."""
        start = ROWS + after.encode() + b"\0"
        rows = self._context.index.scan(start, ROWS + b"\xff", limit=limit)
        return len(rows), _id_in(rows[-1][0]) if len(rows) == limit else ""

    def scan(self, after: str, limit: int) -> list[tuple[str, BlobRow]]:
        start = ROWS + after.encode() + b"\0"
        rows = self._context.index.scan(start, ROWS + b"\xff", limit=limit)
        named = [(_id_in(key), data) for key, data in rows]
        return [(blob, self._row_of(blob, data)) for blob, data in named if is_id(blob)]

    def owned_by(self, owner: str, after: str, limit: int) -> list[str]:
        """Ids of the blobs that an owner has pinned here, after an id and in their order."""
        first = _owned_key(owner, "")
        rows = self._context.index.scan(
            first + after.encode() + b"\0", first + b"\xff", limit=limit
        )
        return [key[len(first) :].decode(errors="replace") for key, _ in rows]

    async def spool(self, *, cached: bool = True) -> Spool:
        """Create a file to receive a blob into; unless `cached`, it need not stay in memory."""
        path = f"{SPOOL}/{self._context.unique()}"
        return Spool(path, await self._context.disk.create(path, durable=True, cached=cached))

    async def discard(self, spool: Spool) -> None:
        """Remove a spool that did not become a blob."""
        await spool.close()
        await self._delete(spool.path)

    async def keep_file(
        self,
        path: str,
        chunks: ChunkList,
        pins: Pins,
        role: Role,
        lease: float | None = None,
        replicas: int = 0,
    ) -> Stored:
        """Turn a synced file whose chunks were verified against the list into a durable replica.

        Without `lease`, the copy gets a fresh lease.
        """
        blob = chunks.id
        async with self._locks.hold(blob):
            await self._context.disk.rename(path, file_path(blob))
            hashes: Write = (CHUNKS + blob.encode(), chunks.hashes)
            lease = self._leases.of_copy(lease)
            new = BlobRow(chunks.size, Where.FILE, role, pins, lease, replicas=replicas)
            return await self._keep(blob, new, [hashes])

    def whole_copy(self, data: bytes, pins: Pins) -> Keep:
        """Build the request that stores a blob from memory on another node."""
        blob = chunk_list_of(data).id
        row = self.row(blob)
        replicas = row.replicas if row is not None and row.where is not Where.NOWHERE else 0
        return Keep(blob, pins, data, self._leases.fresh(), replicas)

    async def keep_inline(
        self,
        blob: str,
        data: bytes,
        pins: Pins,
        role: Role,
        lease: float | None = None,
        replicas: int = 0,
    ) -> Stored:
        """Store a small, verified blob durably in the index; by default with a fresh lease."""
        async with self._locks.hold(blob):
            content: Write = (INLINE + blob.encode(), data)
            lease = self._leases.of_copy(lease)
            new = BlobRow(len(data), Where.INLINE, role, pins, lease, replicas=replicas)
            return await self._keep(blob, new, [content])

    async def hold(
        self, blob: str, pins: Pins, lease: float, replicas: int | None = None
    ) -> Stored:
        """Merge pins and a lease into a copy that is here, and let it count as a replica.

        The number of copies wanted becomes `replicas` if that is given.
        """
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is None:
                return Stored(Copy.MISSING)
            merged = merge(row.pins, pins)
            if not merged.live:
                if row.where is not Where.NOWHERE:
                    await self._remove(blob, row, merged)
                return Stored(Copy.RELEASED, merged)
            if not self._is_usable(blob, row):
                return Stored(Copy.MISSING)
            if replicas is None:
                replicas = row.replicas
            new = msgspec.structs.replace(row, pins=merged, role=Role.REPLICA, replicas=replicas)
            if lease > row.lease or merged.live != row.pins.live:
                new = self._leases.touch(new, max(lease, row.lease))
            await self._commit(blob, row, new)
            trashed = new.trashed is not None
            return Stored(Copy.HELD, merged, replicas=replicas, trashed=trashed)

    async def pin(self, blob: str, pin: str) -> Stored:
        """Protect a copy that is about to be referenced: restore it, and renew its lease."""
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is None or not self._is_usable(blob, row):
                return Stored(Copy.MISSING)
            pins = merge(row.pins, Pins((pin,)))
            new = msgspec.structs.replace(row, pins=pins, role=Role.REPLICA)
            await self._commit(blob, row, self._leases.touch(new, self._leases.renewed(row)))
            return Stored(Copy.HELD, pins, replicas=row.replicas)

    async def release(self, blob: str, owner: str) -> None:
        """Drop an owner's pins, and the copy when no pin is left."""
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is None:
                return
            pins = release(row.pins, owner)
            if row.where is Where.NOWHERE or pins.live:
                await self._commit(blob, row, msgspec.structs.replace(row, pins=pins))
            else:
                await self._remove(blob, row, pins)

    async def demote(self, blob: str) -> None:
        """Turn a copy into a cache, once all replicas have the blob."""
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is not None and row.where is not Where.NOWHERE:
                await self._commit(blob, row, msgspec.structs.replace(row, role=Role.CACHE))

    async def set_replicas(self, blob: str, replicas: int) -> bool:
        """Record how many copies are wanted; False if that is unchanged, or there is no copy."""
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is None or row.where is Where.NOWHERE or row.replicas == replicas:
                return False
            await self._commit(blob, row, msgspec.structs.replace(row, replicas=replicas))
            return True

    async def settle(self) -> None:
        """Wait until every change that is under way now is durable."""
        await self._locks.settle()

    async def judge(self, blob: str, judgement: Judgement) -> Verdict:
        """Let a garbage collection decide about a row, and carry out what it decides."""
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is None or (row.where is Where.NOWHERE and blob in self._suspects):
                return Verdict.KEEP  # only the row is corrupt: the bytes may be good
            verdict, judged = judgement(blob, row)
            if verdict is Verdict.REMOVE:
                await self._forget(blob)
                await self._drop_files(blob, row)
            elif verdict is Verdict.FORGET:
                await self._forget(blob)
            else:
                await self._commit(blob, row, judged)
            return verdict

    async def remove_orphan(self, directory: str, name: str) -> bool:
        """Remove a file if a crash left it without a row; return whether it was removed."""
        async with self._locks.hold(name):
            # A suspect's file may be good, with only its row corrupt.
            if self.holds(name) or name in self._suspects:
                return False
            return await self._delete(f"{directory}/{name}")

    async def evict(self, blob: str) -> bool:
        """Drop a copy if it is only a cache; False when it has become a replica, or is gone."""
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is None or row.role is not Role.CACHE or row.where is Where.NOWHERE:
                return False
            await self._forget(blob)
            await self._drop_files(blob, row)
            return True

    async def drop(self, blob: str) -> None:
        """Remove a copy from a node that leaves, since all replicas have the blob."""
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is not None:
                await self._forget(blob)
                await self._drop_files(blob, row)

    def chunk_list(self, blob: str) -> ChunkList | None:
        row = self.row(blob)
        if row is None or row.where is Where.NOWHERE:
            return None
        if row.where is Where.INLINE:
            return chunk_list_of(self._context.index.get(INLINE + blob.encode()) or b"")
        return ChunkList(row.size, self._context.index.get(CHUNKS + blob.encode()) or b"")

    def is_bulk(self, size: int) -> bool:
        """Whether a blob of this size is left to movers."""
        return size > INLINE_BYTES_MAX and size >= self._context.rpc.movers.bytes_min

    def file_on(self, node: NodeId, chunks: ChunkList) -> BlobFile:
        """The file that a node has of a large blob."""
        return BlobFile(self._context.rpc.movers, node, file_path(chunks.id), chunks)

    async def unverified(self, blob: str, chunks: ChunkList, steps: Steps) -> range:
        """Let a mover verify a large local copy; return the chunks that are left to the caller."""
        is_bulk = self.is_bulk(chunks.size) and chunks.matches(blob)
        if not is_bulk or await self._context.disk.size(file_path(blob)) != chunks.size:
            return range(chunks.count)
        sizes = self.file_on(self._context.me, chunks).copy(0, chunks.size, None, steps)
        verified = sum([size async for size in sizes])
        return range(-(-verified // CHUNK_BYTES), chunks.count)

    async def read_chunk(self, blob: str, chunks: ChunkList, index: int) -> bytes:
        """Read and verify one chunk of a local copy.

        Raises CorruptCopy when its bytes are wrong (the copy was set aside), OSError when it
        cannot be read.
        """
        chunk = await self.read_raw(blob, chunks, index)
        # A small blob's chunk list is computed from its bytes, so it must be compared with the id.
        if not chunks.verifies(index, chunk) or (index == 0 and not chunks.matches(blob)):
            await self.set_aside(blob, index)
            raise CorruptCopy(f"{blob} chunk {index}")
        return chunk

    async def set_aside(self, blob: str, index: int) -> bool:
        """Remove a copy with a corrupt chunk, but keep its bytes: they may be the best ones left.

        The chunk is read again, since the copy may have been replaced meanwhile. False when there
        is no corrupt copy. The bytes are moved first, since a file without a row is garbage.
        """
        was_suspect = blob in self._suspects
        # Before any await: the reader may be cancelled when another copy is quicker.
        self.suspect(blob)
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is None or row.where is Where.NOWHERE or await self._is_good(blob, index):
                if not was_suspect:
                    self._suspects.pop(blob, None)
                return False
            logger.error(f"event=corrupt_copy blob={blob}")
            path = f"{SET_ASIDE}/{blob}"
            if row.where is Where.INLINE:
                await self._write(path, self._context.index.get(INLINE + blob.encode()) or b"")
            elif await self._context.disk.size(file_path(blob)) is not None:
                await self._context.disk.rename(file_path(blob), path)
            await self._forget(blob)
            self._suspects.pop(blob, None)
        return True

    async def _is_good(self, blob: str, index: int) -> bool:
        """Whether a chunk of the copy that is here now has the right bytes."""
        chunks = self.chunk_list(blob)
        if chunks is None or not chunks.matches(blob):
            return False
        try:
            return chunks.verifies(index, await self.read_raw(blob, chunks, index))
        except OSError:
            return False

    async def read_raw(self, blob: str, chunks: ChunkList, index: int) -> bytes:
        """Read one chunk of a local copy; the caller must verify it."""
        if chunks.size <= INLINE_BYTES_MAX:  # saves large blobs a row lookup for each chunk
            row = self.row(blob)
            if row is not None and row.where is Where.INLINE:
                return self._context.index.get(INLINE + blob.encode()) or b""
        # One byte more, so that a file that is too long has a corrupt last chunk.
        return await self._read_file(blob, index, CHUNK_BYTES + (index == chunks.count - 1))

    async def path(self, blob: str) -> str | None:
        """A file with the content of a copy that is here, for readers in other processes.

        A small blob is written to a file for this, which lasts until the next start of the node.
        """
        row = self.row(blob)
        if row is None or row.where is Where.NOWHERE:
            return None
        if row.where is Where.FILE:
            return file_path(blob)
        known = self._inline_files.get(blob)
        if known is not None:
            return known
        path = f"{INLINE_FILES}/{self._context.unique()}"
        await self._write(path, self._context.index.get(INLINE + blob.encode()) or b"")
        self._inline_files[blob] = path
        return path

    async def _write(self, path: str, data: bytes) -> None:
        writer = await self._context.disk.create(path)
        try:
            await writer.write([data])
        finally:
            await writer.close()

    async def _keep(self, blob: str, new: BlobRow, writes: list[Write]) -> Stored:
        """Write the row that makes a copy count; a replica never becomes a cache this way."""
        row = self.row(blob)
        pins, role, lease, replicas = new.pins, new.role, new.lease, new.replicas
        if row is not None:
            pins, lease = merge(row.pins, pins), max(row.lease, lease)
            if row.role is Role.REPLICA and row.where is not Where.NOWHERE:
                role = Role.REPLICA
            if row.where is not Where.NOWHERE:
                replicas = row.replicas
        if not pins.live:
            if new.where is Where.FILE:
                await self._delete(file_path(blob))
            return Stored(Copy.RELEASED, pins)
        new = msgspec.structs.replace(new, pins=pins, role=role, replicas=replicas)
        new = self._leases.touch(new, lease)
        await self._write_row(blob, row, new, writes)
        self.stored_bytes += new.size
        self._suspects.pop(blob, None)
        for listener in self._stored:
            listener(blob)
        return Stored(Copy.HELD, pins)

    async def _commit(self, blob: str, row: BlobRow, new: BlobRow) -> None:
        if new != row:
            await self._write_row(blob, row, new)

    async def _remove(self, blob: str, row: BlobRow, pins: Pins) -> None:
        """Drop the bytes; the row stays to remember the released pins."""
        new = BlobRow(row.size, Where.NOWHERE, row.role, pins, row.lease, row.touched)
        await self._write_row(blob, row, new, _without_content(blob))
        await self._drop_files(blob, row)

    async def _forget(self, blob: str) -> None:
        await self._write_row(blob, self.row(blob), None, _without_content(blob))

    async def _write_row(
        self, blob: str, old: BlobRow | None, new: BlobRow | None, others: Sequence[Write] = ()
    ) -> None:
        """Replace or remove the row of a blob, and those of its owners."""
        before, after = (owners_that_end(row.pins) if row else [] for row in (old, new))
        added = [owner for owner in after if owner not in before]
        await self._context.index.commit(
            [
                *others,
                *((_owned_key(owner, blob), None) for owner in before if owner not in after),
                *((_owned_key(owner, blob), b"") for owner in added),
                (ROWS + blob.encode(), encode(new) if new else None),
            ]
        )
        for owner in added:
            for listener in self._claimed:
                listener(owner)

    async def _read_file(self, blob: str, index: int, size: int) -> bytes:
        """Read a chunk from a blob's file; a missing file reads as empty, and so as corrupt."""
        try:
            return await self._context.disk.read(file_path(blob), index * CHUNK_BYTES, size)
        except FileNotFoundError:
            return b""

    async def _drop_files(self, blob: str, row: BlobRow) -> None:
        if row.where is Where.FILE:
            await self._delete(file_path(blob))
        inline_file = self._inline_files.pop(blob, None)
        if inline_file is not None:
            await self._delete(inline_file)

    async def _delete(self, path: str) -> bool:
        """Delete a file that no row names any more.

        If that fails, the garbage collection or the next start tries again.
        """
        try:
            await self._context.disk.remove(path)
        except OSError as error:
            logger.warning(f"event=remove_failed {path=} {error=}")
            return False
        return True


class KeyedLocks:
    """Serialises work on the same key and nothing else.

    There is one lock for each key, kept only while it is held or awaited.
    """

    def __init__(self) -> None:
        self._locks: dict[str, tuple[asyncio.Lock, int]] = {}

    async def settle(self) -> None:
        """Return when all current holders and waiters have released their locks."""
        for key in list(self._locks):
            if key in self._locks:
                async with self.hold(key):
                    pass

    @asynccontextmanager
    async def hold(self, key: str) -> AsyncIterator[None]:
        lock, users = self._locks.get(key, (None, 0))
        lock = lock or asyncio.Lock()
        self._locks[key] = (lock, users + 1)
        try:
            async with lock:
                yield
        finally:
            _, users = self._locks[key]
            if users == 1:
                del self._locks[key]
            else:
                self._locks[key] = (lock, users - 1)


def file_path(blob: str) -> str:
    """The path of a blob's file."""
    return f"{BLOBS}/{blob[3:5]}/{blob}"


def _owned_key(owner: str, blob: str) -> bytes:
    return OWNED + f"{owner}\0{blob}".encode()


def _without_content(blob: str) -> list[Write]:
    return [(CHUNKS + blob.encode(), None), (INLINE + blob.encode(), None)]


def _id_in(key: bytes) -> str:
    """The blob id in a row's key. A corrupt key gives an invalid id, with the same position."""
    return key[len(ROWS) :].decode(errors="replace")
