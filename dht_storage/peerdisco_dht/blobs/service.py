"""The blob service that every node offers to its peers.

Small blobs arrive whole (`keep`). Others come with an Offer, whose chunk list is verified first: a
mover copies a large one from the sender's file (`pull`), and else it follows as a stream (`push`).
A response of HELD means: the hash was verified, and file, directory and index row are synced.
"""

from __future__ import annotations

import asyncio
import struct
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator
from contextlib import aclosing, asynccontextmanager, contextmanager, nullcontext
from functools import partial

from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_dht.blobs.blob_store import INLINE_BYTES_MAX, BlobStore, Spool
from peerdisco_dht.blobs.identity import (
    BLOB_BYTES_MAX,
    CHUNK_BYTES,
    Chunker,
    ChunkList,
    chunk_list_of,
)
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

LENGTH = struct.Struct(">I")
"""The length in front of a Header."""
PROGRESS = b"."
"""Precedes the response to a pull whenever more has arrived, so that the sender keeps waiting."""

Fill = Callable[[Offer, ChunkList, Spool], AsyncGenerator[None, None]]
"""Writes an offered blob to a spool and verifies it; yields when it has made progress."""


class BlobService:
    """Serves this node's blob store to its peers.

    Args:
        replica_sets: Which nodes should have copies, and which know the requested number.
        refusal: Takes whether a new copy is vital; returns why it is refused now, or "".
        throttle: Limits how fast background copies are received.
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
    ) -> None:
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
        return Sizes(tuple(_size(row) for row in rows))

    async def _hold(self, peer: NodeId, request: Holds) -> StoredItems:
        """Merge pins into copies, all at once, so that the changed rows share one commit."""
        async with asyncio.TaskGroup() as group:
            holds = request.items[:BATCH_MAX]
            tasks = [group.create_task(self._hold_one(peer, item)) for item in holds]
        return StoredItems(tuple(task.result() for task in tasks))

    async def _hold_one(self, peer: NodeId, item: Hold) -> Stored:
        try:
            if item.read_within_s:
                good = await self._verifier.may_replace(item.id, within_s=item.read_within_s)
            else:
                good = await self._verifier.may_count(item.id)
            if not good:
                return await self._full() or self._missing(item.id)
            replicas = (
                item.replicas
                if self._replica_sets.defers(self._context.me, peer, item.id)
                else None
            )
            stored = await self._blob_store.hold(item.id, item.pins, item.lease, replicas)
            if stored.copy is Copy.MISSING:
                return await self._full() or self._missing(item.id)
            return stored
        except OSError as error:
            return Stored(Copy.FAILED, reason=str(error))

    async def _full(self, *, vital: bool = False) -> Stored | None:
        """The response that refuses a new copy, while this node must not accept any."""
        reason = await self._refusal(vital)
        return Stored(Copy.FULL, reason=reason) if reason else None

    def _missing(self, blob: str) -> Stored:
        return Stored(Copy.MISSING, arriving=blob in self._arriving)

    @contextmanager
    def _arrival(self, blob: str) -> Iterator[None]:
        """Report the blob as arriving during the block, so that other nodes need not send it."""
        self._arriving[blob] += 1
        try:
            yield
        finally:
            self._arriving[blob] -= 1
            if not self._arriving[blob]:
                del self._arriving[blob]

    async def _keep(self, _peer: NodeId, request: Keep) -> Stored:
        try:
            _check(len(request.data) <= INLINE_BYTES_MAX, "blob too large for this call")
            _check(chunk_list_of(request.data).id == request.id, "hash mismatch")
            full = (
                None
                if self._blob_store.holds(request.id)
                else await self._full(vital=request.vital)
            )
            return full or await self._blob_store.keep_inline(
                request.id,
                request.data,
                request.pins,
                Role.REPLICA,
                request.lease,
                request.replicas,
            )
        except (BadMessage, OSError) as error:
            return Stored(Copy.FAILED, reason=str(error))

    async def _release(self, _peer: NodeId, request: Release) -> Stored:
        try:
            await self._blob_store.release(request.id, request.owner)
        except OSError as error:
            return Stored(Copy.FAILED, reason=str(error))
        return Stored(Copy.RELEASED)

    async def _push(self, peer: NodeId, body: bytes, pieces: AsyncIterator[bytes]) -> bytes:
        responses = self._take_in(peer, body, partial(self._from_stream, pieces))
        return [response async for response in responses][-1]

    def _pull(self, peer: NodeId, body: bytes) -> AsyncIterator[bytes]:
        return self._take_in(peer, body, partial(self._from_file, peer))

    async def _take_in(self, peer: NodeId, body: bytes, fill: Fill) -> AsyncGenerator[bytes, None]:
        """Store an offered blob unless it is here; yield `PROGRESS`, and at last a Stored."""
        try:
            offer = decode(body, Offer)
            chunks = ChunkList(offer.size, offer.hashes)
            _check(0 <= offer.size <= BLOB_BYTES_MAX, "invalid size")
            _check(chunks.matches(offer.id), "the chunk list does not match the blob")
            known = Hold(offer.id, offer.pins, offer.lease, offer.replicas)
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
        except (BadMessage, OSError) as error:
            stored = Stored(Copy.FAILED, reason=str(error))
        yield encode(stored)

    @asynccontextmanager
    async def _spooling(self, offer: Offer) -> AsyncIterator[Spool]:
        """Wait for a free slot, and lend a spool that is discarded if the block fails.

        The file need not stay in the page cache: the sender has the blob in its own already.
        """
        traffic = nullcontext() if offer.background else self._traffic.foreground()
        with self._arrival(offer.id), traffic:
            async with self._rebuilding if offer.background else self._receiving:
                spool = await self._blob_store.spool(cached=False)
                try:
                    yield spool
                except BaseException:
                    await self._blob_store.discard(spool)
                    raise

    async def _from_stream(
        self, pieces: AsyncIterator[bytes], offer: Offer, chunks: ChunkList, spool: Spool
    ) -> AsyncGenerator[None, None]:
        chunker = Chunker()
        while (piece := await _next(pieces, self._context.config.transfer_timeout_s)) is not None:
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
    ) -> AsyncGenerator[None, None]:
        async def pace(size: int) -> None:
            timeout_s = self._context.config.transfer_timeout_s
            await self._context.call(peer, PERMIT, Permit(offer.id, size), timeout_s=timeout_s)
            await self._throttle.take(size)

        _check(self._blob_store.is_bulk(chunks.size), "too small for this node's movers")
        step_bytes = min(offer.step_bytes, self._throttle.step_bytes)
        steps = Steps(step_bytes, pace) if offer.background else UNPACED
        source, missing = self._blob_store.file_on(peer, chunks), chunks.size
        async with aclosing(source.copy(0, chunks.size, spool.writer, steps)) as sizes:
            async for size in sizes:
                if missing := missing - size:
                    yield
        _check(not missing, "the mover stopped")

    async def _get(self, peer: NodeId, body: bytes) -> AsyncIterator[bytes]:
        """Stream a header and chunks. Raising aborts the stream, so it never looks complete."""
        del peer
        request = decode(body, Get)
        chunks = self._blob_store.chunk_list(request.id)
        if chunks is None:
            yield frame(Header(found=False))
            return
        is_bulk = 0 < request.bulk_bytes <= chunks.size and self._blob_store.is_bulk(chunks.size)
        head = frame(Header(found=True, size=chunks.size, hashes=chunks.hashes, is_bulk=is_bulk))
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


def frame(header: Header) -> bytes:
    """Encode a header, preceded by its length."""
    data = encode(header)
    return LENGTH.pack(len(data)) + data


async def _next(pieces: AsyncIterator[bytes], silence_s: float) -> bytes | None:
    """The next piece, or None at the end; raises TimeoutError after `silence_s` without one.

    A machine that loses power closes no connection: its stream would stay open forever, and the
    blob would be reported as arriving.
    """
    try:
        async with asyncio.timeout(silence_s):
            return await anext(pieces, None)
    except TimeoutError:
        raise TimeoutError(f"no data from the sender for {silence_s:.0f} s") from None


def _size(row: BlobRow | None) -> int:
    return row.size if row is not None and row.where is not Where.NOWHERE else -1


def _check(holds: bool, otherwise: str) -> None:
    if not holds:
        raise BadMessage(otherwise)
