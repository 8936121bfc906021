"""`ReplicaRequests`: creates more copies at once when a tag's replication factor is raised.

A tag's proposer sees every new head. If the tag sets its own number of copies, the proposer tells
the replicas of the tag's blobs, whose repair then sends the missing copies. The number is only ever
raised this way. Lowering it depends on all tags that share a blob, which only garbage collection
knows. The next collection also makes up for any requests that were lost.
"""

from __future__ import annotations

import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence

import msgspec

from peerdisco_dht.blobs.blob_store import BlobStore
from peerdisco_dht.blobs.identity import partition_of_blob
from peerdisco_dht.blobs.messages import BATCH_MAX, ReplicaRequest
from peerdisco_dht.blobs.replica_sets import USUAL, ReplicaSets, replicas_of
from peerdisco_dht.calls import NOTHING, Method, Nothing
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import StorageError, Unavailable
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.ports import NodeId
from peerdisco_dht.tags.head import Segment, TagHead, segments

logger = logging.getLogger(__name__)

REQUEST = Method("dht/blob/wish", ReplicaRequest, Nothing)
SENT_MAX = 50_000
"""How many requested blobs are remembered; forgetting one costs a message."""


class ReplicaRequests:
    """Sends and handles the requests for extra copies of a tag's blobs.

    Args:
        named: Returns the IDs of all blobs that a tag references.
        repair: Schedules a repair check of a local blob.
    """

    def __init__(
        self,
        context: StorageContext,
        blob_store: BlobStore,
        replica_sets: ReplicaSets,
        named: Callable[[TagHead], Awaitable[Sequence[str]]],
        repair: Callable[[str], None],
    ) -> None:
        self._context = context
        self._blob_store = blob_store
        self._replica_sets = replica_sets
        self._named = named
        self._repair = repair
        self._sent: OrderedDict[tuple[str, int], None] = OrderedDict()
        self._newest: dict[str, TagHead] = {}
        context.serve(REQUEST, self._serve)

    def observe(self, register: str, head: TagHead) -> None:
        """Notify the nodes that store a changed tag's blobs of the tag's replication factor.

        Nothing is sent for a tag that uses the cluster's default factor.
        """
        if replicas_of(dict(head.attributes)) == USUAL:
            return
        busy = register in self._newest
        self._newest[register] = head
        if busy:
            return
        try:
            self._context.background.start(self._notify(register))
        except Unavailable:
            del self._newest[register]

    async def _notify(self, register: str) -> None:
        """Send a tag's replication factor to the nodes that store its blobs.

        If the tag changes in the meantime, the notification is repeated.
        """
        notified = None
        try:
            while (head := self._newest[register]) is not notified:
                notified = head
                replicas = replicas_of(dict(head.attributes))
                blobs = await self._named(self._drop_notified_segments(head, replicas))
                fresh = [blob for blob in blobs if (blob, replicas) not in self._sent]
                await self._notify_replicas(fresh, replicas)
        except StorageError as error:
            logger.info(f"event=replica_request_failed register={register} error={error}")
        finally:
            del self._newest[register]

    def _drop_notified_segments(self, head: TagHead, replicas: int) -> TagHead:
        """Return a copy of a tag without the segments that an earlier notification covered.

        A segment is a blob that stores some of a long tag's entries.
        """
        sent = dict.fromkeys(blob for blob in segments(head) if (blob, replicas) in self._sent)
        for blob in sent:
            # A forgotten segment would have to be read again.
            self._sent.move_to_end((blob, replicas))
        items = [
            item for item in head.items if not (isinstance(item, Segment) and item.blob in sent)
        ]
        return msgspec.structs.replace(head, items=tuple(items))

    async def _notify_replicas(self, blobs: Sequence[str], replicas: int) -> None:
        blobs_by_node: dict[NodeId, list[str]] = {}
        for blob in blobs:
            for replica in self._context.layouts.replica_set(partition_of_blob(blob)):
                blobs_by_node.setdefault(replica, []).append(blob)

        async def notify(node: NodeId) -> None:
            for start in range(0, len(blobs_by_node[node]), BATCH_MAX):
                some = tuple(blobs_by_node[node][start : start + BATCH_MAX])
                await self._context.call(node, REQUEST, ReplicaRequest(some, replicas))

        responses = await ask_all(list(blobs_by_node), notify)
        if any(isinstance(response, Exception) for response in responses.values()):
            return
        self._sent.update(dict.fromkeys((blob, replicas) for blob in blobs))
        while len(self._sent) > SENT_MAX:
            self._sent.popitem(last=False)

    async def _serve(self, _peer: NodeId, request: ReplicaRequest) -> Nothing:
        for blob in request.ids[:BATCH_MAX]:
            row = self._blob_store.row(blob)
            count = self._replica_sets.count
            if row is None or count(request.replicas) <= count(row.replicas):
                continue
            if await self._blob_store.set_replicas(blob, request.replicas):
                self._repair(blob)
        return NOTHING
