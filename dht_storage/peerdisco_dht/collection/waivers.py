"""`Waivers`: lets an operator free the space of permanently deleted tags without waiting.

The permanent deletion of a tag puts a *waiver* on each copy of the tag's blobs. Storing or pinning
a blob again removes the waiver. Ordinary collections ignore waivers. An *immediate* collection runs
two generations in a row, which skip the lease and the time in the trash for waived copies.

A waiver never overrides a reference, but the lease also protects a write that has pinned a blob and
has not committed yet. Every storage node must therefore take part in an immediate collection, and
finish its tag writes before each mark phase (`blobs/pinning.py`). Consider a write that adds the
waived blob x to another tag:

    it began before the second generation   that generation waits for it, and finds the reference
    it pins x before the second sweep       the pin removes the waiver, and x stays
    it pins x after the second sweep        the write fails with NoSuchBlob, and changes nothing

A node may miss a deletion, or receive its copy afterwards. The nodes therefore share their waivers
before an immediate collection. A shared waiver applies only to copies with exactly the same lease,
because removing a waiver always changes the lease. No step compares the clocks of two nodes.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial

from peerdisco_common.background import each
from peerdisco_dht.blobs.blob_store import BlobStore
from peerdisco_dht.blobs.identity import digest_of
from peerdisco_dht.blobs.messages import BATCH_MAX
from peerdisco_dht.blobs.pins import label_of_tag
from peerdisco_dht.calls import NOTHING, Method, Nothing
from peerdisco_dht.collection.messages import Ack, Waive
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import StorageError
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.ports import NodeId

logger = logging.getLogger(__name__)

WAIVE = Method("dht/collection/waive", Waive, Nothing)
SHARE = Method("dht/collection/share_waivers", Nothing, Ack)
DELETION_WAIT_S = 3.0
"""How long a deletion waits for its waivers. The remaining waivers follow in the background."""
WAIVED_MAX = 1_000_000
"""One immediate collection considers about this many waived copies on each node at most."""


class Waivers:
    """Records which copies belonged to permanently deleted tags, and tells the other nodes."""

    def __init__(self, context: StorageContext, blob_store: BlobStore) -> None:
        self._context = context
        self._blob_store = blob_store
        self._announcing: dict[asyncio.Task[None], None] = {}
        context.serve(WAIVE, self._serve_waive)
        context.epochs.serve(SHARE, self._serve_share)

    async def waive_tag(self, tag: str, list_blobs: Callable[[], Awaitable[Sequence[str]]]) -> None:
        """Waive the leases of a tag's blobs, and of the uploads that were meant for the tag.

        Unreachable nodes and unreadable entries are skipped, which only keeps data for longer.
        """

        async def announce() -> None:
            nodes = await self._send(self._context.members.alive(), Waive(tag=tag))
            try:
                blobs = await list_blobs()
            except StorageError as error:
                logger.info(f"event=waivers_incomplete {tag=} {error=}")
                return
            for start in range(0, len(blobs), BATCH_MAX):
                request = Waive(dict.fromkeys(blobs[start : start + BATCH_MAX]))
                nodes = await self._send(nodes, request)

        task = self._context.background.start(announce())
        self._announcing[task] = None
        task.add_done_callback(self._announcing.pop)
        await asyncio.wait([task], timeout=DELETION_WAIT_S)

    async def list_digests(self) -> dict[bytes, None]:
        """Return the digests of this node's waived copies."""
        digests: dict[bytes, None] = {}
        async for leases in self._scan():
            digests |= dict.fromkeys(map(digest_of, leases))
            if len(digests) >= WAIVED_MAX:
                break
        return digests

    async def _scan(self) -> AsyncIterator[dict[str, float | None]]:
        """Yield the leases of this node's waived copies, one page at a time."""
        for rows in self._blob_store.pages(BATCH_MAX):
            if any(row.is_waived for _, row in rows):
                yield {blob: row.lease for blob, row in rows if row.is_waived}
            await asyncio.sleep(0)

    async def _send(self, nodes: Sequence[NodeId], request: Waive) -> list[NodeId]:
        """Send waivers to `nodes`, and return the nodes that have recorded them."""
        call = partial(
            self._context.call,
            method=WAIVE,
            request=request,
            timeout_s=self._context.config.transfer_timeout_s,
        )
        responses = await ask_all(nodes, call)
        return [node for node in nodes if isinstance(responses[node], Nothing)]

    async def _serve_share(self, _peer: NodeId, _request: Nothing) -> Ack:
        if self._announcing:
            await asyncio.wait(self._announcing, timeout=self._context.config.mark_timeout_s)
        nodes = [node.id for node in self._context.layouts.layout.placement.candidates()]
        async for leases in self._scan():
            if await self._send(nodes, Waive(leases)) != nodes:
                return Ack("it cannot reach all storage nodes")
        return Ack()

    async def _serve_waive(self, _peer: NodeId, request: Waive) -> Nothing:
        store = self._blob_store
        leases = request.leases
        await each(list(leases), lambda blob: store.waive(blob, leases[blob]), BATCH_MAX)
        label = label_of_tag(request.tag)
        after = ""
        while request.tag and (uploads := store.owned_by(label, after, BATCH_MAX)):
            await each(uploads, store.waive, BATCH_MAX)
            after = uploads[-1]
        return NOTHING
