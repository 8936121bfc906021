"""`PinReleaser`: releases the pins of owners that have ended, such as purged jobs, on all nodes.

No central list of an owner's blobs can be complete. An upload may succeed after its caller has
given up, and copies may lie outside their replica sets. So each node searches its own index. A node
that misses the request is asked again for a while. After that, it learns of released pins through
repair, and garbage collection deletes the rest.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from peerdisco_common.background import each
from peerdisco_common.bounded import BoundedDict
from peerdisco_dht.blobs.blob_store import BlobStore
from peerdisco_dht.blobs.messages import BATCH_MAX, Disown
from peerdisco_dht.calls import NOTHING, Method, Nothing
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import Unavailable
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.ports import NodeId

DISOWN = Method("dht/blob/disown", Disown, Nothing)
ENDED_MAX = 1000
"""How many ended owners are remembered, to release late pins and to notify unresponsive nodes."""
OWNERS_AT_A_TIME = 64
"""How many owners have their pins released concurrently, so that they share commits."""
LATE_S = 2.0
"""A pin of an ended owner is released after this delay, so that its upload can finish first."""
RETRY_S = 5.0
RETRIES_MAX = 120
"""How often a node that missed a request is asked again."""


class PinReleaser:
    """Releases the blobs that finished owners, such as purged jobs, no longer need.

    Each owner has a claim (pin) on its blobs, which protects them from deletion.

    A blob is deleted when its last claim is dropped.

    Args:
        repair: Called with each blob that survives here because another owner still claims it.
            Nodes that did not know of that claim have deleted their copies, so the blob may need
            repair.
    """

    def __init__(
        self, context: StorageContext, blob_store: BlobStore, repair: Callable[[str], None]
    ) -> None:
        self._context = context
        self._blob_store = blob_store
        self._repair = repair
        self._ended: BoundedDict[str, bool] = BoundedDict(ENDED_MAX)
        """For each ended owner, whether the release of a late pin is already scheduled."""
        self._missed: dict[NodeId, BoundedDict[str, None]] = {}
        self._retries: dict[NodeId, int] = {}
        blob_store.on_claimed(self._on_pinned)
        context.serve(DISOWN, self._serve)

    async def release_owners(self, owners: Sequence[str], others: Sequence[NodeId] = ()) -> None:
        """Tell every node that `owners`, such as purged jobs, no longer need their blobs.

        Storage nodes that do not respond are asked again later. The nodes in `others` have only
        cached copies, which expire anyway, so they are asked only once.
        """
        context = self._context
        request = Disown(tuple(owners))
        alive = list(dict.fromkeys([context.me, *context.members.alive()]))
        asked = list(dict.fromkeys([*alive, *others]))
        responses = await ask_all(asked, lambda node: context.call(node, DISOWN, request))
        storage_nodes = [node.id for node in context.layouts.layout.nodes]
        for node in dict.fromkeys([*alive, *storage_nodes]):
            if isinstance(responses.get(node), Nothing):
                continue
            if node not in self._missed:
                context.background.start(self._retry(node))
                self._missed[node] = BoundedDict(ENDED_MAX)
            self._retries[node] = RETRIES_MAX
            for owner in owners:
                self._missed[node][owner] = None

    def forget(self) -> None:
        """Clear the record of finished blob owners, because new owners may reuse their names."""
        self._ended.clear()
        for missed in self._missed.values():
            missed.clear()

    async def _retry(self, node: NodeId) -> None:
        context = self._context
        missed = self._missed[node]
        while missed and self._retries[node]:
            self._retries[node] -= 1
            await asyncio.sleep(RETRY_S)
            request = Disown(tuple(missed))
            nodes = [node] if node == context.me or node in context.members.alive() else []
            responses = await ask_all(nodes, partial(context.call, method=DISOWN, request=request))
            if isinstance(responses.get(node), Nothing):
                for owner in request.owners:
                    missed.pop(owner, None)
        del self._missed[node], self._retries[node]

    async def _serve(self, _peer: NodeId, request: Disown) -> Nothing:
        """Handle a peer's request to release all blobs of some finished owners.

        The work continues even if the peer stops waiting for the response.
        """
        for owner in request.owners:
            self._ended.setdefault(owner, False)
        with suppress(Unavailable):
            releasing = each(request.owners, self._release, OWNERS_AT_A_TIME)
            await asyncio.wait([self._context.background.start(releasing)])
        return NOTHING

    def _on_pinned(self, owner: str) -> None:
        """Schedule the release of a blob that was pinned too late, after its job was purged."""

        async def release_later() -> None:
            await asyncio.sleep(LATE_S)
            if owner in self._ended:
                self._ended[owner] = False
                await self._release(owner)

        if self._ended.get(owner) is False:
            with suppress(Unavailable):
                self._context.background.start(release_later())
                self._ended[owner] = True

    async def _release(self, owner: str) -> None:
        async def release(blob: str) -> None:
            await self._blob_store.release(blob, owner)
            if self._blob_store.holds(blob):
                self._repair(blob)

        after = ""
        while blobs := self._blob_store.owned_by(owner, after, BATCH_MAX):
            await each(blobs, release, BATCH_MAX)  # all at once, so that the rows share one commit
            after = blobs[-1]
