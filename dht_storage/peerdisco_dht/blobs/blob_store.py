"""`BlobStore`: the blobs on this node's disk.

A blob of more than 64 KiB is a plain file, which can be recovered with `cp`. Smaller blobs are
stored in the index, where many writes share one sync. A blob's row in the index is written last, so
a blob that has a row is complete, synced and verified. A corrupt copy is moved aside and its row is
removed, so that repair sends a good one. The row of a file that has vanished is only marked.

Nothing here contacts other nodes. For that, see `service.py`, `putting.py` and `reading.py`.
"""

import logging
from collections.abc import Callable, Iterator, Sequence

import msgspec

from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_dht.blobs.identity import (
    CHUNK_BYTES,
    ChunkList,
    chunk_list_of,
    is_id,
)
from peerdisco_dht.blobs.keyed_locks import KeyedLocks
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
from peerdisco_dht.blobs.owners import OwnerIndex, write_owners, write_sharers
from peerdisco_dht.blobs.pins import (
    SEGMENT_OWNER,
    SHARED,
    Pins,
    list_index_names,
    merge,
    owner_of,
    owners_that_end,
    release,
)
from peerdisco_dht.blobs.replica_sets import ReplicaSets
from peerdisco_dht.blobs.spool import Spool
from peerdisco_dht.context import StorageContext
from peerdisco_dht.ports import NodeId, Write

logger = logging.getLogger(__name__)

INLINE_BYTES_MAX = 64 << 10
ROWS = b"dht/blob/"
CHUNKS = b"dht/chunks/"
INLINE = b"dht/inline/"
SPOOL = "dht/spool"
INLINE_FILES = "dht/inline"
SET_ASIDE = "dht/set_aside"
BLOBS = "dht/blobs"


type Judgement = Callable[[str, BlobRow], tuple[Verdict, BlobRow]]
"""Given a blob's ID and row, returns the verdict, and the row to store if the copy stays."""


class CorruptCopy(Exception):
    """This node's copy of a blob does not match its hash, and was moved out of the store."""


class BlobStore:
    """Stores this node's copies of blobs on disk, with an index of who still needs each blob.

    Changes to one blob are serialized by a lock, and are durable when the method returns.
    """

    def __init__(self, context: StorageContext, leases: Leases) -> None:
        self._context = context
        self._leases = leases
        self._max_count = ReplicaSets(context.layouts).max_count
        self._locks = KeyedLocks()
        self._owners = OwnerIndex(context.index)
        self._inline_files: dict[str, str] = {}
        self._lost_listeners: list[Callable[[str], None]] = []
        self._missing_listeners: list[Callable[[str], None]] = []
        self._stored_listeners: list[Callable[[str], None]] = []
        self._change_listeners: list[Callable[[str, BlobRow | None], None]] = []
        self._claim_listeners: list[Callable[[str], None]] = []
        self._suspects: dict[str, None] = {}
        self.stored_bytes = 0
        """The size of all copies that were written since the node started."""

    async def clean(self) -> None:
        """Delete temporary files left from before a restart. Call this before any other method."""
        for directory in (SPOOL, INLINE_FILES):
            try:
                await self._context.disk.remove_tree(directory)
            except OSError as error:  # this only wastes space: file names are never reused
                logger.warning(f"event=remove_failed {directory=} {error=}")

    def on_lost(self, listener: Callable[[str], None]) -> None:
        """Call `listener` with a blob's ID whenever its copy appears corrupt or unreadable."""
        self._lost_listeners.append(listener)

    def on_missing(self, listener: Callable[[str], None]) -> None:
        """Call `listener` with a blob's ID whenever its file is missing or has the wrong size."""
        self._missing_listeners.append(listener)

    def list_suspects(self) -> list[str]:
        """Return the blobs whose copies appear corrupt or unreadable, but are not set aside."""
        return [blob for blob in self._suspects if self.holds(blob)]

    def on_stored(self, listener: Callable[[str], None]) -> None:
        """Call `listener` with a blob's ID whenever a copy of it has been written here."""
        self._stored_listeners.append(listener)

    def on_changed(self, listener: Callable[[str, BlobRow | None], None]) -> None:
        """Call `listener` with a blob's ID and its new index entry whenever that entry changes."""
        self._change_listeners.append(listener)

    def on_claimed(self, listener: Callable[[str], None]) -> None:
        """Call `listener` with an owner's name whenever that owner pins a local blob.

        An owner, such as a job, pins a blob to protect it from deletion.
        """
        self._claim_listeners.append(listener)

    def row(self, blob: str) -> BlobRow | None:
        """Return a blob's index entry, or None. An entry may remain after its data is deleted."""
        data = self._context.index.get(ROWS + blob.encode())
        return self._decode_row(blob, data) if data is not None else None

    def _decode_row(self, blob: str, data: bytes) -> BlobRow:
        """Decode a blob's index entry. A corrupt entry is treated as if there were no copy."""
        try:
            return decode(data, BlobRow)
        except BadMessage as error:
            if blob not in self._suspects:
                logger.warning(f"event=corrupt_row {blob=} {error=}")
                self.suspect(blob)
            return BlobRow(size=0, where=Where.NOWHERE, role=Role.CACHE, pins=Pins())

    def holds(self, blob: str) -> bool:
        row = self.row(blob)
        return row is not None and row.where is not Where.NOWHERE

    def has_good(self, blob: str) -> bool:
        """Return True if this node has a copy of the blob that is not suspected to be corrupt."""
        return self._is_usable(blob, self.row(blob))

    def _is_usable(self, blob: str, row: BlobRow | None) -> bool:
        return row is not None and row.where is not Where.NOWHERE and blob not in self._suspects

    def has_healthy_replica(self, blob: str) -> bool:
        """Return True if this node stores the blob as a replica, and has no sign of corruption.

        A copy that is only cached does not count.
        """
        row = self.row(blob)
        return row is not None and row.role is Role.REPLICA and self._is_usable(blob, row)

    def suspect(self, blob: str) -> None:
        """Mark a copy as possibly corrupt, so that nothing relies on it until it is replaced."""
        self._suspects[blob] = None
        self.report_lost(blob)

    def report_lost(self, blob: str) -> None:
        """Tell the listeners that this node needs a new copy of a blob."""
        for listener in self._lost_listeners:
            listener(blob)

    def count(self, after: str, limit: int) -> tuple[int, str]:
        """Count up to `limit` index entries after the blob ID `after`.

        Returns the count, and the ID at which to continue, which is empty at the end of the index.
        """
        start = ROWS + after.encode() + b"\0"
        rows = self._context.index.scan(start, ROWS + b"\xff", limit=limit)
        return len(rows), _parse_id(rows[-1][0]) if len(rows) == limit else ""

    def scan(self, after: str, limit: int) -> list[tuple[str, BlobRow]]:
        start = ROWS + after.encode() + b"\0"
        rows = self._context.index.scan(start, ROWS + b"\xff", limit=limit)
        named = [(_parse_id(key), data) for key, data in rows]
        return [(blob, self._decode_row(blob, data)) for blob, data in named if is_id(blob)]

    def pages(self, limit: int) -> Iterator[list[tuple[str, BlobRow]]]:
        """Yield all rows in the order of their IDs. Each page is read only when it is needed."""
        after = ""
        while rows := self.scan(after, limit):
            after = rows[-1][0]
            yield rows

    def owned_by(self, owner: str, after: str, limit: int) -> list[str]:
        """List the IDs of the local blobs that `owner` has pinned (protected from deletion).

        The result contains up to `limit` IDs that sort after the ID `after`.
        """
        return self._owners.list_blobs(owner, after, limit)

    async def spool(self, *, cached: bool = True) -> Spool:
        """Create a temporary file for an incoming blob.

        Pass `cached=False` if the data should not stay in the operating system's page cache.
        """
        path = f"{SPOOL}/{self._context.make_unique_name()}"
        return Spool(path, await self._context.disk.create(path, durable=True, cached=cached))

    async def discard(self, spool: Spool) -> None:
        """Close and delete the temporary file of a blob that was not completed."""
        await spool.writer.close()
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
        """Move a file into the store as a blob, and record it durably in the index.

        The file must already be synced, and verified against the hashes in `chunks`. `lease` is the
        time until which garbage collection must keep the copy. By default, a new lease is granted.
        """
        blob = chunks.id
        async with self._locks.hold(blob):
            await self._context.disk.rename(path, file_path(blob))
            hashes: Write = (CHUNKS + blob.encode(), chunks.hashes)
            lease = self._leases.keep_or_grant(lease)
            new = BlobRow(chunks.size, Where.FILE, role, pins, lease, replicas=replicas)
            return await self._keep(blob, new, [hashes])

    def whole_copy(self, data: bytes, pins: Pins, replicas: int = 0) -> Keep:
        """Build a `Keep` request, which carries a blob's whole `data` for a node to store."""
        blob = chunk_list_of(data).id
        row = self.row(blob)
        if row is not None and row.where is not Where.NOWHERE:
            replicas = self._max_count(row.replicas, replicas)
        return Keep(id=blob, pins=pins, data=data, lease=self._leases.grant(), replicas=replicas)

    async def keep_inline(
        self,
        blob: str,
        data: bytes,
        pins: Pins,
        role: Role,
        lease: float | None = None,
        replicas: int = 0,
    ) -> Stored:
        """Store a small blob durably inside the index. The caller must have verified `data`.

        `lease` is the time until which garbage collection must keep the copy. By default, a new
        lease is granted.
        """
        async with self._locks.hold(blob):
            content: Write = (INLINE + blob.encode(), data)
            lease = self._leases.keep_or_grant(lease)
            new = BlobRow(len(data), Where.INLINE, role, pins, lease, replicas=replicas)
            return await self._keep(blob, new, [content])

    async def hold(
        self,
        blob: str,
        pins: Pins,
        lease: float,
        replicas: int | None = None,
        *,
        is_upload: bool = False,
    ) -> Stored:
        """Keep the local copy of a blob as a replica, at another node's request.

        The other node's metadata for the blob is merged into the local metadata.

        The copy is deleted instead if no owner claims the blob any more. The result says whether
        this node has the blob.

        Args:
            blob: The blob's ID.
            pins: The claims of the owners, such as jobs, that need the blob.
            lease: The time until which garbage collection must keep the blob.
            replicas: The requested number of copies.
            is_upload: True if a client is storing the blob again.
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
            elif is_upload:
                replicas = self._max_count(row.replicas, replicas)
            new = msgspec.structs.replace(row, pins=merged, role=Role.REPLICA, replicas=replicas)
            # Repair repeats this request. Unless it brings news, garbage must stay in the trash.
            has_new_owner = merged.live != row.pins.live and not row.is_waived
            if is_upload or lease > row.lease or has_new_owner:
                new = self._leases.touch(new, max(lease, row.lease))
            await self._commit(blob, row, new)
            await self._record_sharers(blob, merged, row.pins, pins)
            return Stored(Copy.HELD, merged, replicas=replicas, trashed=new.trashed is not None)

    async def pin(self, blob: str, pin: str) -> Stored:
        """Record an owner's claim (pin) on a local blob, which protects the blob from deletion.

        This also renews the blob's lease, and cancels a deletion that garbage collection has
        scheduled.
        """
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is None or not self._is_usable(blob, row):
                return Stored(Copy.MISSING)
            pins = merge(row.pins, Pins((pin,)))
            new = msgspec.structs.replace(row, pins=pins, role=Role.REPLICA)
            await self._commit(blob, row, self._leases.touch(new, self._leases.renew(row)))
            await self._record_sharers(blob, pins, row.pins, Pins((pin,)))
            return Stored(Copy.HELD, pins, replicas=row.replicas)

    async def release(self, blob: str, owner: str) -> None:
        """Record that `owner` no longer needs a blob, and delete the copy if nobody else does."""
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is None:
                return
            pins = release(row.pins, owner)
            if row.where is Where.NOWHERE or pins.live:
                new = msgspec.structs.replace(row, pins=pins)
                # The last job is purged, and the pin of a tag remains even if that tag is gone.
                is_last = owners_that_end(row.pins) == [owner]
                if self._owners.is_sharer(blob, owner):
                    await self._context.index.commit(write_sharers(blob, [owner], present=False))
                    is_last = not self._owners.has_sharers(blob)
                if is_last and not self._context.is_internal_tag(owner):
                    new = _add_waiver(new)
                await self._commit(blob, row, new)
            else:
                await self._remove(blob, row, pins)

    async def waive(self, blob: str, lease: float | None = None) -> None:
        """Let an immediate garbage collection delete a copy, provided that nothing references it.

        If `lease` is given, a copy with any other lease is left unchanged.
        """
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is not None and lease in (None, row.lease):
                await self._commit(blob, row, _add_waiver(row))

    async def demote(self, blob: str) -> None:
        """Turn a local replica into a cached copy, which may be deleted to free space.

        The caller must have checked that the blob's proper nodes all have their copies.
        """
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is not None and row.where is not Where.NOWHERE:
                await self._commit(blob, row, msgspec.structs.replace(row, role=Role.CACHE))

    async def raise_replicas(self, blob: str, replicas: int) -> int | None:
        """Record that a blob needs at least `replicas` copies. Return the number that it replaces.

        A garbage collection that is running has read the tags earlier, and may not lower it.
        """
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is None or row.where is Where.NOWHERE:
                return None
            replicas = self._max_count(row.replicas, replicas)
            new = msgspec.structs.replace(row, replicas=replicas, touched=self._leases.generation)
            await self._commit(blob, row, new)
            return row.replicas if replicas != row.replicas else None

    async def set_replicas(self, blob: str, replicas: int, *, generation: int = 0) -> bool:
        """Record the requested number of copies of a local blob, and return True if it changed.

        The garbage collection `generation` cannot lower the number of a blob that was stored,
        pinned or requested after that collection began.
        """
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is None or row.where is Where.NOWHERE or row.replicas == replicas:
                return False
            if 0 < generation <= row.touched:
                replicas = self._max_count(row.replicas, replicas)
            await self._commit(blob, row, msgspec.structs.replace(row, replicas=replicas))
            return replicas != row.replicas

    async def wait_for_changes(self) -> None:
        """Wait until all changes to blobs that are currently in progress are durable."""
        await self._locks.wait_for_holders()

    async def judge(self, blob: str, judgement: Judgement) -> Verdict:
        """Keep or delete a blob, according to the callback `judgement`.

        The callback receives the blob's ID and its index entry.

        The blob stays locked throughout, so that nobody can claim it between the decision and the
        deletion.
        """
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is None or (row.where is Where.NOWHERE and blob in self._suspects):
                return Verdict.KEEP  # only the row is corrupt: the bytes may be good
            verdict, updated = judgement(blob, row)
            if verdict is Verdict.REMOVE:
                await self._forget(blob)
                await self._drop_files(blob, row)
            elif verdict is Verdict.FORGET:
                await self._forget(blob)
            else:
                await self._commit(blob, row, updated)
            return verdict

    async def remove_orphan(self, directory: str, name: str) -> bool:
        """Delete a blob file if the index has no entry for it. Return True if it was deleted."""
        async with self._locks.hold(name):
            # A suspect's file may be good, with only its row corrupt.
            row = self.row(name)
            if self.holds(name) or name in self._suspects or (row and row.awaits_file):
                return False
            return await self._delete(f"{directory}/{name}")

    async def evict(self, blob: str) -> bool:
        """Delete a cached copy of a blob. Return False if it is missing or has become a replica."""
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is None or row.role is not Role.CACHE or row.where is Where.NOWHERE:
                return False
            await self._forget(blob)
            await self._drop_files(blob, row)
            return True

    async def drop(self, blob: str) -> None:
        """Delete the local copy of a blob, even if it is still in use.

        The caller must have checked that other nodes have enough copies.
        """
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
        """Return True if a blob of `size` bytes should be transferred by a helper process."""
        return size > INLINE_BYTES_MAX and size >= self._context.rpc.movers.bytes_min

    def make_remote_file(self, node: NodeId, chunks: ChunkList) -> BlobFile:
        """Return a handle with which helper processes can copy a large blob's file from `node`."""
        return BlobFile(self._context.rpc.movers, node, file_path(chunks.id), chunks)

    async def verify_in_helper(self, blob: str, chunks: ChunkList, steps: Steps) -> range:
        """Verify the hashes of a large local blob in a helper process.

        Returns the range of chunks that the helper has not verified.

        The caller must verify the returned chunks itself. A small blob is not worth a helper
        process, so all of its chunks are returned.
        """
        is_bulk = self.is_bulk(chunks.size) and chunks.matches(blob)
        if not is_bulk or await self._context.disk.size(file_path(blob)) != chunks.size:
            return range(chunks.count)
        sizes = self.make_remote_file(self._context.me, chunks).copy(0, chunks.size, None, steps)
        verified = sum([size async for size in sizes])
        return range(-(-verified // CHUNK_BYTES), chunks.count)

    async def read_chunk(self, blob: str, chunks: ChunkList, index: int) -> bytes:
        """Read and verify chunk number `index` of a local blob.

        Raises CorruptCopy, after setting the copy aside, if the hash is wrong. Raises OSError if
        the chunk cannot be read.
        """
        chunk = await self.read_raw(blob, chunks, index)
        # A small blob's chunk list is computed from its bytes, so it must be compared with the id.
        if not chunks.verifies(index, chunk) or (index == 0 and not chunks.matches(blob)):
            await self.set_aside(blob, index)
            raise CorruptCopy(f"{blob} chunk {index}")
        return chunk

    async def set_aside(self, blob: str, index: int) -> bool:
        """Stop using the local copy of a blob, because one of its chunks appears corrupt.

        `index` is the number of that chunk.

        The data is moved to a separate directory, because it may be the best that is left. Returns
        False if there is no copy, or if the chunk is intact when it is read again.
        """
        was_suspect = blob in self._suspects
        # This must precede any await, because the reader is cancelled if another copy is quicker.
        self.suspect(blob)
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is None or row.where is Where.NOWHERE or await self._is_good(blob, index):
                if not was_suspect:
                    self._suspects.pop(blob, None)
                return False
            if row.where is Where.FILE and await self._context.disk.size(file_path(blob)) is None:
                await self._mark_missing(blob, row)
                return True
            logger.error(f"event=corrupt_copy blob={blob}")
            # The data is moved before the row is removed, because a file without a row is garbage.
            path = f"{SET_ASIDE}/{blob}"
            if row.where is Where.INLINE:
                await self._write(path, self._context.index.get(INLINE + blob.encode()) or b"")
            else:
                await self._context.disk.rename(file_path(blob), path)
            await self._forget(blob)
            self._suspects.pop(blob, None)
        return True

    async def check_file(self, blob: str) -> bool:
        """Make a blob's row agree with the existence and the size of its file.

        A file of the wrong size stays where it is, because it may still be being copied. Returns
        True if a missing file has been put back.
        """
        async with self._locks.hold(blob):
            row = self.row(blob)
            if row is None:
                return False
            is_whole = row.size in await self._context.disk.sizes([file_path(blob)])
            if row.where is Where.FILE and not is_whole:
                self.suspect(blob)
                await self._mark_missing(blob, row)
            elif row.awaits_file and is_whole:
                returned = msgspec.structs.replace(row, where=Where.FILE, is_missing=False)
                await self._commit(blob, row, returned)
                return True
            return False

    async def _mark_missing(self, blob: str, row: BlobRow) -> None:
        missing = msgspec.structs.replace(row, where=Where.NOWHERE, is_missing=True)
        await self._commit(blob, row, missing)
        self._suspects.pop(blob, None)
        for listener in self._missing_listeners:
            listener(blob)

    async def _is_good(self, blob: str, index: int) -> bool:
        """Return True if chunk number `index` of the local copy is readable and intact."""
        chunks = self.chunk_list(blob)
        if chunks is None or not chunks.matches(blob):
            return False
        try:
            return chunks.verifies(index, await self.read_raw(blob, chunks, index))
        except OSError:
            return False

    async def read_raw(self, blob: str, chunks: ChunkList, index: int) -> bytes:
        """Read chunk number `index` of a local blob without verifying it."""
        if chunks.size <= INLINE_BYTES_MAX:  # saves large blobs a row lookup for each chunk
            row = self.row(blob)
            if row is not None and row.where is Where.INLINE:
                return self._context.index.get(INLINE + blob.encode()) or b""
        # One byte more, so that a file that is too long has a corrupt last chunk.
        return await self._read_file(blob, index, CHUNK_BYTES + (index == chunks.count - 1))

    async def path(self, blob: str) -> str | None:
        """Return the path of a local blob for other processes to read, or None if it is not here.

        A small blob is first written to a temporary file, which is removed at the next restart.
        """
        row = self.row(blob)
        if row is None or row.where is Where.NOWHERE:
            return None
        if row.where is Where.FILE:
            return file_path(blob)
        known = self._inline_files.get(blob)
        if known is not None:
            return known
        path = f"{INLINE_FILES}/{self._context.make_unique_name()}"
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
        """Commit the index entry of a newly written copy, merged with any existing entry."""
        row = self.row(blob)
        pins = claimed = new.pins
        role = new.role
        lease = new.lease
        replicas = new.replicas
        if row is not None:
            pins = merge(row.pins, pins)
            lease = self._leases.touch(row, max(row.lease, lease)).lease
            # Other nodes count on an existing replica, so it must not become an evictable cache.
            if row.role is Role.REPLICA and row.where is not Where.NOWHERE:
                role = Role.REPLICA
            if row.where is not Where.NOWHERE:
                replicas = self._max_count(row.replicas, replicas)
        if not pins.live:
            if new.where is Where.FILE:
                await self._delete(file_path(blob))
            return Stored(Copy.RELEASED, pins)
        new = msgspec.structs.replace(new, pins=pins, role=role, replicas=replicas)
        new = self._leases.touch(new, lease)
        await self._write_row(blob, row, new, writes)
        await self._record_sharers(blob, pins, claimed, row.pins if row else Pins())
        self.stored_bytes += new.size
        self._suspects.pop(blob, None)
        for listener in self._stored_listeners:
            listener(blob)
        return Stored(Copy.HELD, pins)

    async def _record_sharers(self, blob: str, merged: Pins, *parts: Pins) -> None:
        """Record the owners whose names were dropped when `parts` became the pins `merged`."""
        if SHARED not in merged.live:
            return
        live = tuple(name for pins in parts for name in pins.live if name not in merged.gone)
        named = dict.fromkeys(owners_that_end(Pins(live)))
        if added := [owner for owner in named if not self._owners.is_sharer(blob, owner)]:
            await self._context.index.commit(write_sharers(blob, added, present=True))
            self._announce_claims(added)

    async def _commit(self, blob: str, row: BlobRow, new: BlobRow) -> None:
        if new != row:
            await self._write_row(blob, row, new)

    async def _remove(self, blob: str, row: BlobRow, pins: Pins) -> None:
        """Delete a blob's data, but keep its index entry.

        The entry records which owners no longer need the blob.
        """
        new = BlobRow(row.size, Where.NOWHERE, row.role, pins, lease=row.lease, touched=row.touched)
        await self._write_row(blob, row, new, _make_content_deletions(blob))
        await self._drop_files(blob, row)

    async def _forget(self, blob: str) -> None:
        await self._write_row(blob, self.row(blob), None, _make_content_deletions(blob))

    async def _write_row(
        self, blob: str, old: BlobRow | None, new: BlobRow | None, others: Sequence[Write] = ()
    ) -> None:
        """Atomically replace or delete a blob's index entry, and update the index of owners."""
        before = list_index_names(old.pins) if old else []
        after = list_index_names(new.pins) if new else []
        added = [owner for owner in after if owner not in before]
        removed = [owner for owner in before if owner not in after]
        is_unshared = new is None and old is not None and SHARED in old.pins.live
        sharers = [*self._owners.list_sharers(blob)] if is_unshared else []
        await self._context.index.commit(
            [
                *others,
                *write_sharers(blob, sharers, present=False),
                *write_owners(blob, removed, present=False),
                *write_owners(blob, added, present=True),
                (ROWS + blob.encode(), encode(new) if new else None),
            ]
        )
        self._announce_claims(added)
        for listener in self._change_listeners:
            listener(blob, new)

    def _announce_claims(self, owners: Sequence[str]) -> None:
        for owner in owners:
            for listener in self._claim_listeners:
                listener(owner)

    async def _read_file(self, blob: str, index: int, size: int) -> bytes:
        """Read a chunk from a blob's file. A missing file is treated as empty."""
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
        """Delete a file that the index no longer refers to, and return True on success.

        A failure is only logged. Garbage collection or the next start will try again.
        """
        try:
            await self._context.disk.remove(path)
        except OSError as error:
            logger.warning(f"event=remove_failed {path=} {error=}")
            return False
        return True


def file_path(blob: str) -> str:
    """Return the path of a blob's file, relative to the node's data directory."""
    return f"{BLOBS}/{blob[3:5]}/{blob}"


def _add_waiver(row: BlobRow) -> BlobRow:
    # Tags store their segments in the background, where only the lease protects a new segment.
    if row.where is Where.NOWHERE or SEGMENT_OWNER in map(owner_of, row.pins.live):
        return row
    return msgspec.structs.replace(row, is_waived=True)


def _make_content_deletions(blob: str) -> list[Write]:
    return [(CHUNKS + blob.encode(), None), (INLINE + blob.encode(), None)]


def _parse_id(key: bytes) -> str:
    """Return the blob ID in an index key. A corrupt key yields an invalid ID, not an error."""
    return key[len(ROWS) :].decode(errors="replace")
