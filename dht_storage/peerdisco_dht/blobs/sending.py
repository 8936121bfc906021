"""`Sender`: sends one copy of a blob to a peer, from this node's disk or from memory.

A large blob is pulled by the peer's mover. If that fails, the blob is pushed as a stream.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import nullcontext
from functools import partial

from msgspec.structs import replace

from peerdisco_common.codec import BadMessage, decode, encode
from peerdisco_dht.blobs.blob_store import INLINE_BYTES_MAX, BlobStore, CorruptCopy
from peerdisco_dht.blobs.identity import CHUNK_BYTES, ChunkList, chunk_list_of
from peerdisco_dht.blobs.messages import Copy, Hold, Holds, Keep, Offer, Permit, Stored
from peerdisco_dht.blobs.pins import Pins
from peerdisco_dht.blobs.service import HOLD, KEEP, PERMIT, PROGRESS, PULL, PUSH
from peerdisco_dht.calls import complete
from peerdisco_dht.context import StorageContext
from peerdisco_dht.pacing import Throttle
from peerdisco_dht.ports import NodeId

UNOFFERED_BYTES_MAX = 4 << 20
"""Before sending a larger blob, or any blob for repair, ask whether the peer already has it.

A smaller blob is rarely there, and the question would be a large part of its cost.
"""


class Sender:
    """Sends copies of blobs to other nodes, with a limit on concurrent foreground transfers."""

    def __init__(self, context: StorageContext, blob_store: BlobStore) -> None:
        self._context = context
        self._blob_store = blob_store
        self._streams = asyncio.Semaphore(context.config.transfers_max)
        self._paces: dict[tuple[NodeId, str], Callable[[int], Awaitable[None]]] = {}
        """The throttle of each blob that a peer pulls in the background."""
        context.serve(PERMIT, self._permit)

    async def send(
        self,
        peer: NodeId,
        blob: str,
        pins: Pins,
        *,
        throttle: Throttle | None = None,
        hurry: bool = False,
    ) -> Stored:
        """Copy a local blob to `peer`, and return the outcome. Failures are returned, not raised.

        Passing `throttle` makes this a rate-limited background transfer, which is skipped if the
        peer is already receiving the blob. The caller must limit the number of such transfers.
        """
        try:
            row = self._blob_store.row(blob)
            chunks = self._blob_store.chunk_list(blob)
            if row is None or chunks is None:
                return Stored(Copy.MISSING, reason="no longer on this node")
            if chunks.size <= INLINE_BYTES_MAX:
                if throttle is not None:
                    await throttle.take(chunks.size, hurry=hurry)
                data = b"".join([chunk async for chunk in self._read_verified(blob, chunks)])
                keep = Keep(id=blob, pins=pins, data=data, lease=row.lease, replicas=row.replicas)
                return await self.send_small(peer, keep)
            background = throttle is not None
            if background or chunks.size > UNOFFERED_BYTES_MAX:
                hold = Hold(blob, pins, row.lease, row.replicas, is_upload=not background)
                held = (await self.hold(peer, [hold]))[0]
                if held.copy is not Copy.MISSING or (held.arriving and background):
                    return held
            offer = Offer(
                id=blob,
                pins=pins,
                size=chunks.size,
                hashes=chunks.hashes,
                lease=row.lease,
                background=background,
                replicas=row.replicas,
            )
            source = self._read_unverified(blob, chunks, throttle, hurry=hurry)
            async with nullcontext() if background else self._streams:
                if self._blob_store.is_bulk(chunks.size):
                    stored = await self._request_pull(peer, offer, throttle, hurry=hurry)
                    if stored.copy is not Copy.FAILED:
                        return stored
                stored = await self._push(peer, offer, source)
                if stored.copy is Copy.FAILED:
                    # The receiver verifies the bytes, so the sender need not. But if it fails, our
                    # own copy may be corrupt, and reading it to the end shows this.
                    async for _ in self._read_verified(blob, chunks):
                        pass
            return stored
        except (OSError, BadMessage, CorruptCopy) as error:
            return Stored(Copy.FAILED, reason=f"{peer}: {error}")

    async def send_whole(self, peer: NodeId, keep: Keep) -> Stored:
        """Send a blob of any size from memory to `peer`. Failures are returned, not raised."""
        if len(keep.data) <= INLINE_BYTES_MAX:
            return await self.send_small(peer, keep)

        async def source() -> AsyncIterator[bytes]:
            for start in range(0, len(keep.data), CHUNK_BYTES):
                yield keep.data[start : start + CHUNK_BYTES]

        chunks = chunk_list_of(keep.data)
        offer = Offer(
            id=keep.id,
            pins=keep.pins,
            size=chunks.size,
            hashes=chunks.hashes,
            lease=keep.lease,
            replicas=keep.replicas,
        )
        try:
            async with self._streams:
                return await self._push(peer, offer, source())
        except (OSError, BadMessage) as error:
            return Stored(Copy.FAILED, reason=f"{peer}: {error}")

    async def send_small(self, peer: NodeId, keep: Keep) -> Stored:
        """Send a small blob to `peer` in a single call. Failures are returned, not raised."""
        try:
            return await self._context.call(peer, KEEP, keep)
        except (OSError, BadMessage) as error:
            return Stored(Copy.FAILED, reason=f"{peer}: {error}")

    async def hold(self, peer: NodeId, items: list[Hold]) -> Sequence[Stored]:
        """Ask `peer` to keep its copies of some blobs as replicas, and return the result for each.

        Raises OSError or BadMessage if the call fails.
        """
        stored = await self._context.call(peer, HOLD, Holds(tuple(items)))
        return complete(peer, stored.items, items)

    async def _request_pull(
        self, peer: NodeId, offer: Offer, throttle: Throttle | None, *, hurry: bool
    ) -> Stored:
        if throttle is not None:
            offer = replace(offer, step_bytes=throttle.step_bytes)
            self._paces[peer, offer.id] = partial(throttle.take, hurry=hurry)
        try:
            async with self._context.rpc.fetch(
                peer, PULL, encode(offer), timeout=self._context.config.transfer_timeout_s
            ) as pieces:
                response = b"".join([piece async for piece in pieces])
                return decode(response.lstrip(PROGRESS), Stored)
        except ConnectionError as error:
            return Stored(Copy.FAILED, reason=str(error))
        finally:
            if throttle is not None:
                self._paces.pop((peer, offer.id), None)

    async def _permit(self, peer: NodeId, request: Permit) -> Permit:
        if (pace := self._paces.get((peer, request.id))) is not None:
            await pace(request.size)
        return request

    async def _push(self, peer: NodeId, offer: Offer, source: AsyncIterator[bytes]) -> Stored:
        data = await self._context.rpc.push(
            peer,
            PUSH,
            encode(offer),
            source,
            timeout=self._context.config.transfer_timeout_s,
            size=offer.size,
        )
        return decode(data, Stored)

    async def _read_verified(self, blob: str, chunks: ChunkList) -> AsyncIterator[bytes]:
        for index in range(chunks.count):
            yield await self._blob_store.read_chunk(blob, chunks, index)

    async def _read_unverified(
        self, blob: str, chunks: ChunkList, throttle: Throttle | None, *, hurry: bool
    ) -> AsyncIterator[bytes]:
        for index in range(chunks.count):
            chunk = await self._blob_store.read_raw(blob, chunks, index)
            if throttle is not None:
                await throttle.take(len(chunk), hurry=hurry)
            yield chunk
