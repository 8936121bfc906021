"""The interface to blobs: put, get, read, delete, from any node.

A blob belongs to the replica set of its id, which is computed and not stored. Other nodes may have
copies too: the node that received it keeps a cache, and other nodes replace those that are down.
Putting is in `putting.py`, reading in `reading.py`, this node's copies in `blob_store.py`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, asynccontextmanager

from peerdisco_dht.blobs.acknowledgement import Durability
from peerdisco_dht.blobs.blob_store import BlobStore, CorruptCopy
from peerdisco_dht.blobs.identity import CHUNK_BYTES, check_id, chunk_list_of, partition_of_blob
from peerdisco_dht.blobs.messages import Held, Ids, Release
from peerdisco_dht.blobs.moving import Piece
from peerdisco_dht.blobs.pin_releaser import PinReleaser
from peerdisco_dht.blobs.pinning import Pinner
from peerdisco_dht.blobs.putting import BlobInfo, PutOptions, Putter
from peerdisco_dht.blobs.reading import BlobReader
from peerdisco_dht.blobs.service import HAS, RELEASE
from peerdisco_dht.blobs.verification import Verifier
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import Limit, Unavailable
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.pacing import Traffic
from peerdisco_dht.ports import NodeId


class Blobs:
    """The blobs of the cluster.

    Methods raise BadName for an invalid blob id.
    """

    def __init__(
        self,
        context: StorageContext,
        blob_store: BlobStore,
        verifier: Verifier,
        putter: Putter,
        pinner: Pinner,
        pin_releaser: PinReleaser,
        traffic: Traffic,
        admit: Callable[[], Awaitable[None]],
    ) -> None:
        self._context = context
        self._blob_store = blob_store
        self._verifier = verifier
        self._putter = putter
        self._pinner = pinner
        self._traffic = traffic
        self._admit = admit
        self._pin_releaser = pin_releaser

    async def put(
        self,
        source: AsyncIterator[Piece],
        *,
        replicas: int | None = None,
        durability: Durability = Durability.QUORUM,
        owner: str = "",
        vital: bool = False,
    ) -> BlobInfo:
        """Store a stream.

        When this returns, as many nodes as `durability` says have verified the hash and synced
        their copies; the others follow. Equal content gives the same blob; each owner's claim to it
        is tracked separately, see `delete`. A blob that is `vital` for the cluster's operation is
        held in memory, and accepted even by a node whose disk is full; copies of a small one also
        by nodes that are low on space.

        Raises StorageFull when this node has no free space, Unavailable when too few nodes could
        store it, Limit when it is too large, and whatever `source` raises.
        """
        if not vital:
            await self._admit()
        options = PutOptions(replicas, durability, owner, vital)
        return await self._tracked(options, self._putter.put(source, options))

    async def adopt(self, path: str, size: int, *, owner: str = "") -> BlobInfo:
        """Store a file of this node's disk in place; it must not change any more.

        A large file is moved to the blobs, possibly also when this raises. Raises OSError when the
        file has another size; otherwise as `put`.
        """
        await self._admit()
        options = PutOptions(owner=owner)
        return await self._tracked(options, self._putter.adopt(path, size, options))

    async def admit(self, data: bytes) -> str:
        """Return the id of bytes that are stored elsewhere or later; raises StorageFull if full."""
        await self._admit()
        return chunk_list_of(data).id

    async def pin(self, blobs: Sequence[str], *, owner: str) -> None:
        """Claim existing blobs, as if the owner had put them. Raises NoSuchBlob and Unavailable."""
        await self._pinner.pin(blobs, owner)

    async def _tracked(self, options: PutOptions, storing: Awaitable[BlobInfo]) -> BlobInfo:
        """Store a blob in the foreground, and remember that it is pinned."""
        began = asyncio.get_running_loop().time()
        with self._traffic.foreground():
            info = await storing
        self._pinner.note_put(info.id, options.owner, began)
        return info

    async def put_bytes(
        self,
        data: bytes,
        *,
        replicas: int | None = None,
        durability: Durability = Durability.QUORUM,
        owner: str = "",
        vital: bool = False,
    ) -> BlobInfo:
        """Store bytes from memory, with the guarantees and errors of `put`."""

        async def whole() -> AsyncIterator[bytes]:
            yield data

        return await self.put(
            whole(), replicas=replicas, durability=durability, owner=owner, vital=vital
        )

    @asynccontextmanager
    async def get(
        self, blob: str, *, offset: int = 0, size: int | None = None
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """Stream at most `size` bytes from `offset`, in verified pieces of at most 1 MiB.

        Raises NoSuchBlob or Unavailable on entering; in mid-stream only Unavailable, when every
        copy has failed. A range beyond the end is truncated.
        """
        check_id(blob)
        if offset < 0 or (size is not None and size < 0):
            raise Limit("invalid range: offset and size must not be negative")
        reader = self._reader(blob)
        try:
            with self._traffic.foreground():
                await reader.open(offset, size)
            async with aclosing(self._in_foreground(reader.pieces(offset, size))) as pieces:
                yield pieces
        finally:
            reader.close()

    @asynccontextmanager
    async def open(self, blob: str) -> AsyncIterator[BlobReader]:
        """Open a blob for a copy: `move` brings what it can, `pieces` the rest. Raises as `get`."""
        reader = self._reader(check_id(blob))
        try:
            with self._traffic.foreground():
                await reader.open(0, None, moves=True)
                yield reader
        finally:
            reader.close()

    async def _in_foreground(
        self, pieces: AsyncGenerator[bytes, None]
    ) -> AsyncGenerator[bytes, None]:
        """Yield the pieces, counting only the wait for each one as foreground work."""
        async with aclosing(pieces):
            while True:
                with self._traffic.foreground():
                    piece = await anext(pieces, None)
                if piece is None:
                    return
                yield piece

    async def size(self, blob: str) -> int:
        """Length in bytes; raises NoSuchBlob or Unavailable."""
        row = self._blob_store.row(check_id(blob)) if self._blob_store.holds(blob) else None
        if row is not None:
            return row.size
        reader = self._reader(blob)
        try:
            return await reader.open(0, 0)
        finally:
            reader.close()

    async def read(self, blob: str, *, limit_bytes: int) -> bytes:
        """Read a whole blob; raises Limit above `limit_bytes`, NoSuchBlob or Unavailable."""
        parts: list[bytes] = []
        size = 0
        async with self.get(blob) as pieces:
            async for piece in pieces:
                parts.append(piece)
                size += len(piece)
                if size > limit_bytes:
                    raise Limit(f"{blob} is too long: more than {limit_bytes} bytes")
        return b"".join(parts)

    async def local_path(self, blob: str) -> str | None:
        """The Disk path of this node's copy, or None when it has no good one.

        The copy is verified first, unless it was recently, since a process that opens the file
        verifies nothing.
        """
        if not await self._verifier.is_good(check_id(blob)):
            return None
        return await self._blob_store.path(blob)

    async def unverified_path(self, blob: str) -> str | None:
        """The path of this node's copy, with only its size checked; the reader verifies it.

        If the reader fails, `local_path` finds out whether the copy must be replaced.
        """
        row, path = self._blob_store.row(check_id(blob)), await self._blob_store.path(blob)
        if row is None or path is None or not self._blob_store.has_good(blob):
            return None
        return (
            path if await self._context.disk.size(path) == row.size else await self.local_path(blob)
        )

    def replica_set(self, blob: str) -> tuple[NodeId, ...]:
        """The nodes where the blob belongs now; computed, no I/O."""
        return self._context.layouts.replica_set(partition_of_blob(check_id(blob)))

    async def holders(self, blob: str) -> list[NodeId]:
        """Nodes that have a copy, replicas first; asks all live nodes."""
        check_id(blob)
        holders, _ = await self._find_holders(blob)
        replica_set = self.replica_set(blob)
        return sorted(holders, key=lambda node: (node not in replica_set, node))

    async def exists(self, blob: str) -> bool:
        """Whether a node that responds holds a copy.

        Raises Unavailable when none does but some did not respond.
        """
        if self._blob_store.holds(check_id(blob)):
            return True
        holders, all_responded = await self._find_holders(blob)
        if not holders and not all_responded:
            raise Unavailable(f"no reachable node has {blob}")
        return bool(holders)

    async def delete(self, blob: str, *, owner: str = "") -> None:
        """Remove an owner's claim; the blob is deleted when no other owner has put the same bytes.

        Unreachable replicas learn it from the others later. Raises Unavailable when no replica can
        be reached.
        """
        check_id(blob)
        nodes = [
            *self.replica_set(blob),
            *self._context.layouts.earlier_replicas(partition_of_blob(blob)),
        ]
        responses = await ask_all(
            list(dict.fromkeys([*nodes, self._context.me])),
            lambda node: self._context.call(node, RELEASE, Release(blob, owner)),
        )
        if all(isinstance(responses[node], Exception) for node in self.replica_set(blob)):
            raise Unavailable(f"no replica of {blob} is reachable")

    async def disown(self, owners: Sequence[str], others: Sequence[str] = ()) -> None:
        """Remove the claims of these owners on all blobs. The owners must never be used again.

        Each node is waited for at most one call timeout. Claims that a node of a release before
        0.4.0 has recorded are not found.
        """
        await self._pin_releaser.disown(owners, others)

    def local(self, *, after: str = "", limit: int = 1000) -> list[tuple[str, int]]:
        """Ids and sizes of the copies on this node after an id, in order of ids."""
        rows = self._blob_store.scan(after, limit)
        return [(blob, row.size) for blob, row in rows if self._blob_store.holds(blob)]

    def _reader(self, blob: str) -> BlobReader:
        sources = self._sources(blob)
        return BlobReader(
            self._context, blob, self._blob_store, sources, lambda: self._find_holders(blob)
        )

    def _sources(self, blob: str) -> list[NodeId]:
        """Nodes to ask, best first: this one, live replicas, earlier ones, the other replicas."""
        partition = partition_of_blob(blob)
        alive = self._context.members.alive()
        replica_set = self._context.layouts.replica_set(partition)
        candidates = [
            *([self._context.me] if self._blob_store.holds(blob) else []),
            *(node for node in replica_set if node in alive),
            *(node for node in self._context.layouts.earlier_replicas(partition) if node in alive),
            *replica_set,
        ]
        is_here = self._blob_store.holds(blob)
        return [node for node in dict.fromkeys(candidates) if node != self._context.me or is_here]

    async def _find_holders(self, blob: str) -> tuple[list[NodeId], bool]:
        """All nodes, alive or in the layout, that have a copy, and whether all responded."""
        layout = [node.id for node in self._context.layouts.layout.nodes]
        all_nodes = list(dict.fromkeys([*self._context.members.alive(), *layout]))
        responses = await ask_all(
            all_nodes, lambda node: self._context.call(node, HAS, Ids((blob,)))
        )
        held = {node: each.held for node, each in responses.items() if isinstance(each, Held)}
        return [node for node, has in held.items() if any(has)], len(held) == len(responses)


__all__ = ["CHUNK_BYTES", "BlobInfo", "Blobs", "CorruptCopy", "Durability"]
