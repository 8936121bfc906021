"""`Blobs`: the interface for storing, reading and deleting blobs from any node.

A blob belongs on the replica set that is computed from its ID. Other nodes may have copies too. The
node that received the upload keeps a cached copy, and other nodes stand in for dead replicas. A
read that misses the replica set finds these copies with a Kademlia lookup (`kademlia/`).

`putting.py` implements uploads, `reading.py` reads, and `blob_store.py` this node's copies.
"""

import asyncio
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Sequence,
)
from contextlib import aclosing, asynccontextmanager, closing, contextmanager

from peerdisco_common.background import yield_once
from peerdisco_dht.blobs.acknowledgement import Durability
from peerdisco_dht.blobs.blob_store import BlobStore, CorruptCopy
from peerdisco_dht.blobs.identity import (
    CHUNK_BYTES,
    check_id,
    chunk_list_of,
    key_of_blob,
    partition_of_blob,
)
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
from peerdisco_dht.kademlia.service import Kademlia
from peerdisco_dht.pacing import Traffic
from peerdisco_dht.ports import NodeId


class Blobs:
    """Stores, reads and deletes immutable, content-addressed blobs anywhere in the cluster.

    Methods that take a blob ID raise BadName if it is malformed.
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
        kademlia: Kademlia | None,
    ) -> None:
        self._kademlia = kademlia
        self._context = context
        self._blob_store = blob_store
        self._verifier = verifier
        self._putter = putter
        self._pinner = pinner
        self._traffic = traffic
        self._admit = admit
        self._pin_releaser = pin_releaser
        self._readers: dict[Callable[[], Iterable[str]], str] = {}

    async def put(
        self,
        source: AsyncIterator[Piece],
        *,
        replicas: int | None = None,
        durability: Durability = Durability.QUORUM,
        owner: str = "",
        vital: bool = False,
        tag: str = "",
    ) -> BlobInfo:
        """Store the data from `source` as a blob, and return its ID and size.

        When this returns, as many nodes as `durability` requires have verified and synced their
        copies. The remaining copies follow in the background.

        Equal data yields the same blob. The blob is kept until every `owner` that has uploaded it
        has also deleted it.

        Set `vital` for a blob that the cluster needs in order to operate. Such a blob is buffered
        in memory, and accepted even if this node's disk is full. `tag` is the tag that will list
        the blob, if it is known.

        Raises:
            StorageFull: This node has no free space.
            Unavailable: Too few nodes could store the blob.
            Limit: The blob is too large.
        """
        if not vital:
            await self._admit()
        options = PutOptions(
            replicas=replicas, durability=durability, owner=owner, vital=vital, tag=tag
        )
        return await self._track_upload(options, self._putter.put(source, options))

    async def adopt(self, path: str, size: int, *, owner: str = "") -> BlobInfo:
        """Turn a local file into a blob without copying it. The file must not change any more.

        A large file is moved away from `path`, possibly even if this method fails. Raises OSError
        if the file does not have `size` bytes, and otherwise the same errors as `put`.
        """
        await self._admit()
        options = PutOptions(owner=owner)
        return await self._track_upload(options, self._putter.adopt(path, size, options))

    async def admit(self, data: bytes) -> str:
        """Check that this node accepts uploads, and return the blob ID that `data` would have.

        The data is not stored.

        Raises StorageFull if this node currently refuses uploads.
        """
        await self._admit()
        return chunk_list_of(data).id

    async def pin(self, blobs: Sequence[str], *, owner: str) -> None:
        """Protect existing blobs from deletion for `owner`, as if that owner had uploaded them.

        Raises NoSuchBlob if a blob is missing, and Unavailable if too few replicas respond.
        """
        await self._pinner.pin(blobs, owner)

    async def pin_existing(self, blobs: Sequence[str], *, owner: str) -> list[str]:
        """Like `pin`, but skip the blobs that need an upload, and return the other blobs."""
        return await self._pinner.pin_existing(blobs, owner)

    @contextmanager
    def reading(self, job: str, list_urls: Callable[[], Iterable[str]]) -> Iterator[None]:
        """Keep immediate garbage collections from deleting a job's inputs during a `with` block.

        Unlike a pin, this needs no I/O, and ends if this node stops.
        """
        self._readers[list_urls] = job
        try:
            yield
        finally:
            del self._readers[list_urls]

    def list_readers(self) -> list[tuple[str, Iterable[str]]]:
        """Return each job that is inside `reading` on this node, with the URLs of its inputs."""
        return [(job, list_urls()) for list_urls, job in self._readers.items()]

    async def _track_upload(self, options: PutOptions, storing: Awaitable[BlobInfo]) -> BlobInfo:
        """Await an upload, and record that the new blob is already protected for its owner.

        Background transfers, such as repair, slow down while the upload runs.
        """
        began = asyncio.get_running_loop().time()
        with self._traffic.foreground():
            info = await storing
        self._pinner.note_put(info.id, options.owner, began, options.replicas)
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
        return await self.put(
            yield_once(data), replicas=replicas, durability=durability, owner=owner, vital=vital
        )

    @asynccontextmanager
    async def get(
        self, blob: str, *, offset: int = 0, size: int | None = None
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """Open a stream of up to `size` bytes of a blob, starting at `offset`.

        The stream yields verified pieces of at most 1 MiB, and ends early at the end of the blob.
        Entering the context raises NoSuchBlob or Unavailable. Reading raises Unavailable if every
        copy fails.
        """
        check_id(blob)
        if offset < 0 or (size is not None and size < 0):
            raise Limit("invalid range: offset and size must not be negative")
        with closing(self._make_reader(blob)) as reader:
            with self._traffic.foreground():
                await reader.open(offset, size)
            async with aclosing(self._in_foreground(reader.pieces(offset, size))) as pieces:
                yield pieces

    @asynccontextmanager
    async def open(self, blob: str) -> AsyncIterator[BlobReader]:
        """Open a reader for a blob. Raises NoSuchBlob or Unavailable if no copy can be found.

        The reader's `move` method copies a large blob to a file or socket in a helper process. Call
        it first, and then read any remaining bytes with the reader's `pieces` method.
        """
        with closing(self._make_reader(check_id(blob))) as reader, self._traffic.foreground():
            await reader.open(0, None, moves=True)
            yield reader

    async def _in_foreground(self, pieces: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
        """Yield the pieces of a download, and slow down repair traffic while it is in progress."""
        async with aclosing(pieces):
            while True:
                with self._traffic.foreground():
                    piece = await anext(pieces, None)
                if piece is None:
                    return
                yield piece

    async def size(self, blob: str) -> int:
        """Return a blob's size in bytes. Raises NoSuchBlob or Unavailable if it is not found."""
        row = self._blob_store.row(check_id(blob)) if self._blob_store.holds(blob) else None
        if row is not None:
            return row.size
        with closing(self._make_reader(blob)) as reader:
            return await reader.open(0, 0)

    async def read(self, blob: str, *, limit_bytes: int) -> bytes:
        """Return the whole contents of a blob.

        Raises Limit if it exceeds `limit_bytes`, and NoSuchBlob or Unavailable if it is not found.
        """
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
        """Return the path of this node's copy of a blob, or None if it has no intact copy.

        The copy is verified first, unless that was done recently, because a process that opens the
        file will not verify it.
        """
        if not await self._verifier.is_good(check_id(blob)):
            return None
        return await self._blob_store.path(blob)

    async def unverified_path(self, blob: str) -> str | None:
        """Return the path of this node's copy of a blob, or None. Only its size is checked.

        The caller must verify the data. If that fails, it should call `local_path`, which detects a
        corrupt copy and has it replaced.
        """
        row = self._blob_store.row(check_id(blob))
        path = await self._blob_store.path(blob)
        if row is None or path is None or not self._blob_store.has_good(blob):
            return None
        if await self._context.disk.size(path) == row.size:
            return path
        return await self.local_path(blob)

    def replica_set(self, blob: str) -> tuple[NodeId, ...]:
        """Return the nodes that should currently store a blob. This needs no I/O."""
        return self._context.layouts.replica_set(partition_of_blob(check_id(blob)))

    async def holders(self, blob: str) -> list[NodeId]:
        """Ask all nodes for a blob, and return the nodes that have a copy.

        The nodes that are supposed to store the blob come first.
        """
        check_id(blob)
        holders, _ = await self._find_holders(blob)
        replica_set = self.replica_set(blob)
        return sorted(holders, key=lambda node: (node not in replica_set, node))

    async def exists(self, blob: str) -> bool:
        """Return True if any reachable node has a copy of the blob.

        Raises Unavailable if no copy was found but some nodes did not respond.
        """
        if self._blob_store.holds(check_id(blob)):
            return True
        holders, all_responded = await self._find_holders(blob)
        if not holders and not all_responded:
            raise Unavailable(f"no reachable node has {blob}")
        return bool(holders)

    async def delete(self, blob: str, *, owner: str = "") -> None:
        """Record that `owner` no longer needs a blob, and delete the blob if nobody else does.

        Unreachable replicas learn of the change later. Raises Unavailable if no replica responds.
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

    async def release_owners(self, owners: Sequence[str], others: Sequence[str] = ()) -> None:
        """Record that `owners` no longer need any blob, and delete the blobs that nobody needs.

        Use this only for owners that have ended for good, such as purged jobs. `others` lists
        further nodes that may have cached copies. Blobs that were stored before version 0.4.0 are
        not affected.
        """
        await self._pin_releaser.release_owners(owners, others)

    def list_local(self, *, after: str = "", limit: int = 1000) -> list[tuple[str, int]]:
        """Return one page of (ID, size) pairs for this node's blobs, ordered by ID."""
        rows = self._blob_store.scan(after, limit)
        return [(blob, row.size) for blob, row in rows if self._blob_store.holds(blob)]

    def _make_reader(self, blob: str) -> BlobReader:
        return BlobReader(
            self._context,
            blob,
            self._blob_store,
            sources=self._list_sources(blob),
            look_up_holders=lambda: self._look_up_holders(blob),
            find_holders=lambda: self._find_holders(blob),
        )

    async def _look_up_holders(self, blob: str) -> list[NodeId]:
        """Find the live nodes that have a blob, using a Kademlia lookup.

        Only nodes that have announced their copy are found.
        """
        if self._kademlia is None:
            return []
        announced = await self._kademlia.find_holders(key_of_blob(blob))
        alive = self._context.members.alive()
        return [node for node in announced if node in alive]

    def _list_sources(self, blob: str) -> list[NodeId]:
        """Return the nodes to read a blob from, in order of preference.

        This node comes first, then usable replicas, other live replicas, live former replicas, and
        finally dead replicas.
        """
        partition = partition_of_blob(blob)
        alive = self._context.members.alive()
        replica_set = self._context.layouts.replica_set(partition)
        candidates = [
            *([self._context.me] if self._blob_store.holds(blob) else []),
            *self._context.members.usable(replica_set),
            *(node for node in replica_set if node in alive),
            *(node for node in self._context.layouts.earlier_replicas(partition) if node in alive),
            *replica_set,
        ]
        is_here = self._blob_store.holds(blob)
        return [node for node in dict.fromkeys(candidates) if node != self._context.me or is_here]

    async def _find_holders(self, blob: str) -> tuple[list[NodeId], bool]:
        """Ask all nodes for a blob, and return those that have it and whether all responded."""
        layout = [node.id for node in self._context.layouts.layout.nodes]
        all_nodes = list(dict.fromkeys([*self._context.members.alive(), *layout]))
        responses = await ask_all(
            all_nodes, lambda node: self._context.call(node, HAS, Ids((blob,)))
        )
        held = {node: reply.held for node, reply in responses.items() if isinstance(reply, Held)}
        return [node for node, has in held.items() if any(has)], len(held) == len(responses)


__all__ = ["CHUNK_BYTES", "BlobInfo", "Blobs", "CorruptCopy", "Durability"]
