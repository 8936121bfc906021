"""`BlobService`: the remote methods through which a node serves its blobs to its peers.

A small blob arrives whole (`keep`). A larger blob is announced by an Offer, whose chunk list is
verified first. Then either a mover copies it from the sender's file (`pull`), or it follows as a
stream (`push`). A response of HELD means that the hash was verified, and that the file, its
directory and its index row are synced.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager, nullcontext
from functools import partial

from peerdisco_common.codec import BadMessage, decode, encode, encode_frame
from peerdisco_dht.blobs.blob_store import INLINE_BYTES_MAX, BlobStore
from peerdisco_dht.blobs.identity import (
    BLOB_BYTES_MAX,
    CHUNK_BYTES,
    Chunker,
    ChunkList,
    chunk_list_of,
)
from peerdisco_dht.blobs.keyed_locks import counted
from peerdisco_dht.blobs.messages import (
    BATCH_MAX,
    BlobRow,
    Copy,
    Get,
    Header,
    Held,
    Hold,
    Holds,
    Ids,
    Keep,
    Offer,
    Permit,
    Release,
    Role,
    Sizes,
    Stored,
    StoredItems,
    Where,
)
from peerdisco_dht.blobs.moving import UNPACED, Steps
from peerdisco_dht.blobs.replica_sets import ReplicaSets
from peerdisco_dht.blobs.spool import Spool
from peerdisco_dht.blobs.verification import Verifier
from peerdisco_dht.calls import Method
from peerdisco_dht.context import StorageContext
from peerdisco_dht.pacing import Throttle, Traffic
from peerdisco_dht.ports import NodeId

HAS = Method("dht/blob/has", Ids, Held)
SIZES = Method("dht/blob/sizes", Ids, Sizes)
HOLD = Method("dht/blob/hold", Holds, StoredItems)
KEEP = Method("dht/blob/keep", Keep, Stored)
PUSH = "dht/blob/push"
PULL = "dht/blob/pull"
PERMIT = Method("dht/blob/permit", Permit, Permit)
GET = "dht/blob/get"
RELEASE = Method("dht/blob/release", Release, Stored)

PROGRESS = b"."
"""A keepalive byte that is sent during a pull, so that the sender does not time out."""

type Fill = Callable[[Offer, ChunkList, Spool], AsyncGenerator[None]]
"""Writes an offered blob to a spool and verifies it; yields when it has made progress."""


class BlobService:
    """Handles peers' requests to store, read, pin and release this node's blobs.

    Args:
        refusal: Given whether a new blob is vital, returns the reason why there is no space for it,
            or an empty string.
        traffic: Records that the node is busy while it serves foreground transfers.
        throttle: Limits how fast background transfers are received.
        on_received: Called with the sender and the blob's ID after a new copy has been stored.
    """

    def __init__(
        self,
        context: StorageContext,
        blob_store: BlobStore,
        verifier: Verifier,
        replica_sets: ReplicaSets,
        refusal: Callable[[bool], Awaitable[str]],
        traffic: Traffic,
        throttle: Throttle,
        on_received: Callable[[NodeId, str], None],
    ) -> None:
        self._on_received = on_received
        self._context = context
        self._blob_store = blob_store
        self._verifier = verifier
        self._replica_sets = replica_sets
        self._refusal = refusal
        self._traffic = traffic
        self._throttle = throttle
        # Separate limits for foreground and background streams; further senders wait.
        self._receiving = asyncio.Semaphore(context.config.transfers_max)
        self._rebuilding = asyncio.Semaphore(context.config.transfers_max)
        self._arriving: Counter[str] = Counter()
        context.serve(HAS, self._has)
        context.serve(SIZES, self._sizes)
        context.serve(HOLD, self._hold)
        context.serve(KEEP, self._keep)
        context.serve(RELEASE, self._release)
        context.rpc.serve_push(PUSH, self._push)
        context.rpc.serve_fetch(PULL, self._pull)
        context.rpc.serve_fetch(GET, self._get)

    async def _has(self, _peer: NodeId, request: Ids) -> Held:
        return Held(tuple(self._blob_store.holds(blob) for blob in request.ids[:BATCH_MAX]))

    async def _sizes(self, _peer: NodeId, request: Ids) -> Sizes:
        rows = map(self._blob_store.row, request.ids[:BATCH_MAX])
        return Sizes(tuple(_get_size(row) for row in rows))

    async def _hold(self, peer: NodeId, request: Holds) -> StoredItems:
        """Keep local copies of blobs as replicas at a peer's request, and record who needs them.

        The blobs are handled concurrently, so that one disk sync suffices.
        """
        async with asyncio.TaskGroup() as group:
            holds = request.items[:BATCH_MAX]
            tasks = [group.create_task(self._hold_one(peer, item)) for item in holds]
        return StoredItems(tuple(task.result() for task in tasks))

    async def _hold_one(self, peer: NodeId, item: Hold) -> Stored:
        try:
            if not await self._may_rely_on_copy(item):
                return await self._refuse_if_full() or self._report_missing(item.id)
            adopts = self._replica_sets.should_adopt_count(self._context.me, peer, item.id)
            replicas = item.replicas if adopts or item.is_upload else None
            stored = await self._blob_store.hold(
                item.id, item.pins, item.lease, replicas, is_upload=item.is_upload
            )
            if stored.copy is Copy.MISSING:
                return await self._refuse_if_full() or self._report_missing(item.id)
            return stored
        except OSError as error:
            return Stored(Copy.FAILED, reason=str(error))

    async def _may_rely_on_copy(self, item: Hold) -> bool:
        """Verify the local copy of a blob as far as a peer's request requires."""
        if item.read_within_s:
            return await self._verifier.may_replace(item.id, within_s=item.read_within_s)
        if item.is_upload and self._blob_store.holds(item.id):
            timeout_s = self._context.config.call_timeout_s / 2
            return await self._verifier.may_skip_upload(item.id, timeout_s=timeout_s)
        return await self._verifier.may_count(item.id)

    async def _refuse_if_full(self, *, vital: bool = False) -> Stored | None:
        """Return a refusal if this node has no space for another blob, and None if it has."""
        reason = await self._refusal(vital)
        return Stored(Copy.FULL, reason=reason) if reason else None

    def _report_missing(self, blob: str) -> Stored:
        return Stored(Copy.MISSING, arriving=blob in self._arriving)

    async def _keep(self, peer: NodeId, request: Keep) -> Stored:
        try:
            _check(len(request.data) <= INLINE_BYTES_MAX, "blob too large for this call")
            _check(chunk_list_of(request.data).id == request.id, "hash mismatch")
            full = (
                None
                if self._blob_store.holds(request.id)
                else await self._refuse_if_full(vital=request.vital)
            )
            if full:
                return full
            stored = await self._blob_store.keep_inline(
                request.id,
                request.data,
                request.pins,
                Role.REPLICA,
                request.lease,
                request.replicas,
            )
        except (BadMessage, OSError) as error:
            return Stored(Copy.FAILED, reason=str(error))
        self._on_received(peer, request.id)
        return stored

    async def _release(self, _peer: NodeId, request: Release) -> Stored:
        try:
            await self._blob_store.release(request.id, request.owner)
        except OSError as error:
            return Stored(Copy.FAILED, reason=str(error))
        return Stored(Copy.RELEASED)

    async def _push(self, peer: NodeId, body: bytes, pieces: AsyncIterator[bytes]) -> bytes:
        responses = self._receive(peer, body, partial(self._from_stream, pieces))
        return [response async for response in responses][-1]

    def _pull(self, peer: NodeId, body: bytes) -> AsyncIterator[bytes]:
        return self._receive(peer, body, partial(self._from_file, peer))

    async def _receive(self, peer: NodeId, body: bytes, fill: Fill) -> AsyncGenerator[bytes]:
        """Receive and store an offered blob, unless this node already has it.

        Yields PROGRESS markers to keep the sender waiting, and finally an encoded Stored response.
        """
        try:
            offer = decode(body, Offer)
            chunks = ChunkList(offer.size, offer.hashes)
            _check(0 <= offer.size <= BLOB_BYTES_MAX, "invalid size")
            _check(chunks.matches(offer.id), "the chunk list does not match the blob")
            known = Hold(
                offer.id, offer.pins, offer.lease, offer.replicas, is_upload=not offer.background
            )
            stored = await self._hold_one(peer, known)
            if stored.copy is Copy.MISSING and not (offer.background and stored.arriving):
                async with self._spooling(offer) as spool:
                    yield PROGRESS  # ends the work if the sender has not waited for the slot
                    async with aclosing(fill(offer, chunks, spool)) as steps:
                        async for _ in steps:
                            yield PROGRESS
                    await spool.finish()
                    stored = await self._blob_store.keep_file(
                        spool.path, chunks, offer.pins, Role.REPLICA, offer.lease, offer.replicas
                    )
                self._on_received(peer, offer.id)
        except (BadMessage, OSError) as error:
            stored = Stored(Copy.FAILED, reason=str(error))
        yield encode(stored)

    @asynccontextmanager
    async def _spooling(self, offer: Offer) -> AsyncIterator[Spool]:
        """Wait for a transfer slot, and provide a temporary file that is deleted on failure."""
        traffic = nullcontext() if offer.background else self._traffic.foreground()
        with counted(self._arriving, offer.id), traffic:
            async with self._rebuilding if offer.background else self._receiving:
                # The sender already has the blob in its page cache, so this node need not.
                spool = await self._blob_store.spool(cached=False)
                try:
                    yield spool
                except BaseException:
                    await self._blob_store.discard(spool)
                    raise

    async def _from_stream(
        self, pieces: AsyncIterator[bytes], offer: Offer, chunks: ChunkList, spool: Spool
    ) -> AsyncGenerator[None]:
        chunker = Chunker()
        while (
            piece := await _read_piece(pieces, self._context.config.transfer_timeout_s)
        ) is not None:
            _check(chunker.size + len(piece) <= chunks.size, "received more bytes than announced")
            if offer.background:
                await self._throttle.take(len(piece))
            for parts in chunker.push(piece):
                await spool.write(parts)
        if last := chunker.finish():
            await spool.write(last)
        _check(chunker.chunk_list() == chunks, "the data does not match the blob's hash")
        yield

    async def _from_file(
        self, peer: NodeId, offer: Offer, chunks: ChunkList, spool: Spool
    ) -> AsyncGenerator[None]:
        async def pace(size: int) -> None:
            timeout_s = self._context.config.transfer_timeout_s
            await self._context.call(peer, PERMIT, Permit(offer.id, size), timeout_s=timeout_s)
            await self._throttle.take(size)

        _check(self._blob_store.is_bulk(chunks.size), "too small for this node's movers")
        step_bytes = min(offer.step_bytes, self._throttle.step_bytes)
        steps = Steps(step_bytes, pace) if offer.background else UNPACED
        source = self._blob_store.make_remote_file(peer, chunks)
        missing = chunks.size
        async with aclosing(source.copy(0, chunks.size, spool.writer, steps)) as sizes:
            async for size in sizes:
                missing -= size
                if missing:
                    yield
        _check(not missing, "the mover stopped")

    async def _get(self, _peer: NodeId, body: bytes) -> AsyncIterator[bytes]:
        """Stream a blob's header and requested chunks to a peer. An error aborts the stream."""
        request = decode(body, Get)
        chunks = self._blob_store.chunk_list(request.id)
        if chunks is None:
            yield encode_frame(Header(found=False))
            return
        is_bulk = 0 < request.bulk_bytes <= chunks.size and self._blob_store.is_bulk(chunks.size)
        head = encode_frame(
            Header(found=True, size=chunks.size, hashes=chunks.hashes, is_bulk=is_bulk)
        )
        for start in range(0, len(head), CHUNK_BYTES):
            yield head[start : start + CHUNK_BYTES]
        if is_bulk:
            with self._traffic.foreground():
                return
        end = chunks.count if request.end is None else min(request.end, chunks.count)
        for index in range(max(0, request.first), end):
            with self._traffic.foreground():
                chunk = await self._blob_store.read_chunk(request.id, chunks, index)
            yield chunk


async def _read_piece(pieces: AsyncIterator[bytes], silence_s: float) -> bytes | None:
    """Return the next piece of a stream, or None at its end.

    Raises TimeoutError after `silence_s` seconds without data. A sender that loses power never
    closes its connection, and its blob would be reported as arriving forever.
    """
    try:
        async with asyncio.timeout(silence_s):
            return await anext(pieces, None)
    except TimeoutError:
        raise TimeoutError(f"no data from the sender for {silence_s:.0f} s") from None


def _get_size(row: BlobRow | None) -> int:
    return row.size if row is not None and row.where is not Where.NOWHERE else -1


def _check(holds: bool, message: str) -> None:
    if not holds:
        raise BadMessage(message)
