"""`Putter`: receives a blob, hashes and stores it, and replicates it.

A blob's replica set depends on its hash, which is unknown until the last byte. So the receiving
node spools the stream to disk while hashing it. It keeps that copy, as a replica or a cache, and
sends copies to the replica set in parallel (`sending.py`). A small blob stays in memory, so that
all nodes sync it at the same time.

The upload is acknowledged as soon as enough nodes have synced their copies. The remaining transfers
continue in the background, and repair makes up for those that fail.

A *vital* blob is written by the system itself, so there is no client that could try another node.
If this node's disk cannot take it, it is sent from memory.

Only a few streams are written at a time. An upload holds one of these slots only while it has data
to write, so a slow client does not block the others.
"""

import asyncio
import errno
import logging
from collections import deque
from collections.abc import AsyncIterator, Callable

import msgspec
from msgspec.structs import replace

from peerdisco_dht.blobs.acknowledgement import Durability, Targets, choose_targets
from peerdisco_dht.blobs.blob_store import INLINE_BYTES_MAX, BlobStore
from peerdisco_dht.blobs.identity import (
    BLOB_BYTES_MAX,
    CHUNK_BYTES,
    Chunker,
    ChunkList,
    partition_of_blob,
)
from peerdisco_dht.blobs.messages import Copy, Keep, Role, Stored
from peerdisco_dht.blobs.moving import FileWanted, Moved, Piece, hash_file
from peerdisco_dht.blobs.pins import Pins, pin
from peerdisco_dht.blobs.replica_sets import ReplicaSets
from peerdisco_dht.blobs.sending import Sender
from peerdisco_dht.blobs.spool import Spool
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import Limit, Unavailable
from peerdisco_dht.layout.layout import NodeState
from peerdisco_dht.ports import NodeId

logger = logging.getLogger(__name__)

UPLOADS_MAX = 128
"""Maximum number of concurrent large uploads; each takes up to 2 MiB of memory. Others wait."""

type _Results = asyncio.Queue[tuple[NodeId, Stored]]


class BlobInfo(msgspec.Struct, frozen=True):
    """The result of uploading a blob.

    Attributes:
        id: The blob's ID, without a URL scheme.
        size: The blob's size in bytes.
        copies: The number of nodes that had a synced copy when the upload was acknowledged.
    """

    id: str
    size: int
    copies: int


class PutOptions(msgspec.Struct, frozen=True):
    """The options for uploading a blob.

    Attributes:
        replicas: The number of copies, up to the size of the replica set, or None for the default.
        owner: The owner for whom the blob is pinned.
        vital: True if the cluster needs the blob to operate, so a full disk must not reject it.
        tag: The tag that will list the blob, if it is known.
    """

    replicas: int | None = None
    durability: Durability = Durability.QUORUM
    owner: str = ""
    vital: bool = False
    tag: str = ""


class Putter:
    """Stores the blobs that are uploaded to this node, and sends them to their replicas."""

    def __init__(
        self,
        context: StorageContext,
        blob_store: BlobStore,
        sender: Sender,
        list_writable: Callable[[], list[NodeId]],
        repair: Callable[[str], None],
    ) -> None:
        self._context = context
        self._blob_store = blob_store
        self._sender = sender
        self._list_writable = list_writable
        self._repair = repair
        self._encode_count = ReplicaSets(context.layouts).encode_count
        self._uploads = asyncio.Semaphore(UPLOADS_MAX)
        self._writing = asyncio.Semaphore(context.config.transfers_max)

    async def put(self, source: AsyncIterator[Piece], options: PutOptions) -> BlobInfo:
        self._check_layout()
        pieces: list[bytes] = []
        size = 0
        async for piece in source:
            if isinstance(piece, bytes):
                size += len(piece)
                if size <= INLINE_BYTES_MAX or options.vital:
                    pieces.append(piece)
                    continue
            async with self._uploads:
                return await self._put_large([*pieces, piece], source, options)
        data = b"".join(pieces)
        if size > INLINE_BYTES_MAX:
            try:
                async with self._uploads:
                    return await self._put_large([*pieces], source, options)
            except OSError as error:
                logger.info(f"event=vital_blob_not_kept {size=} {error=}")
        return await self._put_whole(data, options)

    async def adopt(self, path: str, size: int, options: PutOptions) -> BlobInfo:
        self._check_layout()
        disk = self._context.disk
        if size <= INLINE_BYTES_MAX:
            data = await disk.read(path, 0, size)
            _check_size(path, len(data), size)
            return await self._put_whole(data, options)
        async with self._writing:
            chunks = await self._hash(path, size)
            await disk.sync(path)
            kept = await self._keep_file(path, chunks, options)
        return await self._spread(chunks.id, chunks.size, *kept)

    async def _hash(self, path: str, size: int) -> ChunkList:
        disk = self._context.disk
        movers = self._context.rpc.movers
        if self._blob_store.is_bulk(size) and (chunks := await hash_file(movers, path, size)):
            _check_size(path, await disk.size(path) or 0, size)
            return chunks
        chunker = Chunker()
        for start in range(0, size, CHUNK_BYTES):
            list(chunker.push(await disk.read(path, start, CHUNK_BYTES)))
        chunker.finish()
        _check_size(path, chunker.size, size)
        return chunker.chunk_list()

    def _check_layout(self) -> None:
        if not self._context.layouts.layout.nodes:
            raise Unavailable("this node has not received the storage layout yet")

    async def _put_whole(self, data: bytes, options: PutOptions) -> BlobInfo:
        replicas = self._encode_count(options.replicas)
        whole = self._blob_store.whole_copy(data, self._make_pins(options), replicas)
        whole = replace(whole, vital=options.vital)
        targets = self._choose_targets(whole.id, options)
        return await self._spread(whole.id, len(data), whole.pins, targets, whole)

    async def _put_large(
        self, pieces: list[Piece], source: AsyncIterator[Piece], options: PutOptions
    ) -> BlobInfo:
        spool = await self._blob_store.spool()
        try:
            chunker = Chunker()
            for piece in pieces:
                await self._write(spool, chunker, piece)
            pieces.clear()
            async for piece in source:
                await self._write(spool, chunker, piece)
            async with self._writing:
                last = chunker.finish()
                if last:
                    await spool.write(last)
                await spool.finish()
                chunks = chunker.chunk_list()
                kept = await self._keep_file(spool.path, chunks, options)
        except BaseException:
            await self._blob_store.discard(spool)
            raise
        return await self._spread(chunks.id, chunks.size, *kept)

    async def _keep_file(
        self, path: str, chunks: ChunkList, options: PutOptions
    ) -> tuple[Pins, Targets]:
        """Store a file as the local copy of a blob.

        Returns the owner's claim on the blob, and the nodes to which the blob must be sent.
        """
        pins = self._make_pins(options)
        targets = self._choose_targets(chunks.id, options)
        role = self._choose_role(targets)
        replicas = self._encode_count(options.replicas)
        _check_held(await self._blob_store.keep_file(path, chunks, pins, role, replicas=replicas))
        return pins, targets

    def _make_pins(self, options: PutOptions) -> Pins:
        return Pins((pin(options.owner, self._context.make_unique_name(), options.tag),))

    def _choose_role(self, targets: Targets) -> Role:
        return Role.REPLICA if self._context.me in targets.now else Role.CACHE

    async def _write(self, spool: Spool, chunker: Chunker, piece: Piece) -> None:
        match piece:
            case FileWanted():
                await spool.flush()
                piece.file = spool.writer
            case Moved():
                chunker.skip(piece.size, piece.hashes)
                await spool.writer.skip(piece.size)
            case _:
                for parts in chunker.push(piece):
                    async with self._writing:
                        await spool.write(parts)
        if chunker.size > BLOB_BYTES_MAX:
            raise Limit(f"blob too large: at most {BLOB_BYTES_MAX} bytes are allowed")

    def _choose_targets(self, blob: str, options: PutOptions) -> Targets:
        layout = self._context.layouts.layout
        nodes = [node.id for node in layout.nodes if node.state is NodeState.UP]
        durability = options.durability
        # An ephemeral node may vanish at any time, so its own copy is never enough.
        if durability is Durability.LOCAL and self._context.is_ephemeral:
            durability = Durability.QUORUM
        return choose_targets(
            blob=blob,
            me=self._context.me,
            candidates=self._context.layouts.replica_set(partition_of_blob(blob)),
            nodes=nodes,
            alive=self._list_writable(),
            zone=self._context.layouts.zone,
            replicas=options.replicas or layout.replicas,
            durability=durability,
            survives=layout.failures_tolerated,
            is_vital=options.vital,
        )

    async def _spread(
        self, blob: str, size: int, pins: Pins, targets: Targets, whole: Keep | None = None
    ) -> BlobInfo:
        """Send a blob to its target nodes, and wait until enough of them have it on disk.

        The remaining transfers continue in the background. `whole` holds the blob's data if the
        blob is not on this node's disk. Raises Unavailable if too few nodes succeed.
        """
        results: _Results = asyncio.Queue()
        spares = deque(targets.spares)
        # A small blob is written locally below. For a large blob in memory, this node is asked like
        # any other, and may refuse.
        is_here = whole is None or size <= INLINE_BYTES_MAX
        holders = [self._context.me] if is_here and self._context.me in targets.now else []
        asked = [node for node in targets.now if node not in holders]
        for node in asked:
            self._start_sending(node, blob, pins, results, whole)
        waiting = len(asked)
        if is_here and whole is not None:
            keep = self._blob_store.keep_inline
            role = self._choose_role(targets)
            _check_held(await keep(blob, whole.data, pins, role, whole.lease, whole.replicas))
        if any(node not in targets.now for node in targets.replica_set):
            self._repair(blob)
        reason = "no node with free space is alive"
        while not targets.satisfied(holders, self._context.layouts.zone):
            if len(holders) >= targets.copies:  # only a copy in another zone can still help
                zones = dict.fromkeys(map(self._context.layouts.zone, holders))
                spares = deque(
                    node for node in spares if self._context.layouts.zone(node) not in zones
                )
            if not waiting and not spares:
                if len(holders) >= targets.copies_min:
                    break  # No further node or zone accepts a copy, so repair continues.
                raise Unavailable(
                    f"cannot store {blob}: {len(holders)} of {targets.copies_min} copies written; "
                    f"{reason}"
                )
            stored = None
            if waiting:
                node, stored = await self._wait_for_result(results, hurry=bool(spares))
            if stored is not None:
                waiting -= 1
            if stored is not None and stored.copy is Copy.HELD:
                holders.append(node)
                continue
            reason = stored.reason if stored is not None else reason
            # The transfer has failed or is slow, so involve another node.
            if spares:
                self._start_sending(spares.popleft(), blob, pins, results, whole)
                waiting += 1
        return BlobInfo(blob, size, len(holders))

    async def _wait_for_result(
        self, results: _Results, *, hurry: bool
    ) -> tuple[NodeId, Stored | None]:
        """Wait for the next transfer to end, and return its node and result.

        With `hurry`, give up after one call timeout, and return None as the result.
        """
        try:
            async with asyncio.timeout(self._context.config.call_timeout_s if hurry else None):
                return await results.get()
        except TimeoutError:
            return "", None

    def _start_sending(
        self, node: NodeId, blob: str, pins: Pins, results: _Results, whole: Keep | None
    ) -> None:
        """Send a blob to `node` in the background, and always put the outcome into `results`."""

        def on_done(task: asyncio.Task[None]) -> None:
            if task.cancelled() or task.exception():
                results.put_nowait((node, Stored(Copy.FAILED, reason="the storage is stopping")))

        sending = self._send(node, blob, pins, results, whole)
        self._context.background.start(sending).add_done_callback(on_done)

    async def _send(
        self,
        node: NodeId,
        blob: str,
        pins: Pins,
        results: _Results,
        whole: Keep | None,
    ) -> None:
        if whole is None:
            stored = await self._sender.send(node, blob, pins)
        else:
            stored = await self._sender.send_whole(node, whole)
        results.put_nowait((node, stored))
        if stored.copy in (Copy.FAILED, Copy.FULL):
            await self._blob_store.wait_for_changes()  # repair needs this node's copy to be durable
            self._repair(blob)


def _check_held(stored: Stored) -> None:
    assert stored.copy is Copy.HELD, "a new pin cannot be released yet"


def _check_size(path: str, size: int, expected: int) -> None:
    if size != expected:
        raise OSError(errno.EIO, f"{path} has {size} bytes instead of {expected}")
