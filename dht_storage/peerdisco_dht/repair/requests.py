"""`ReplicaRequests`: tells the holders of blobs that a tag needs more copies of them.

Each copy records how many copies its blob needs, and repair sends the missing ones. The number is
raised at once in all of these cases:

- A tag's number rises, or the cluster's default changes (`raised.py`).
- A blob with few copies is added to a tag that needs more. The write waits (`blobs/pinning.py`).
- A blob is added to a tag that needs more than the default. The tag's proposer sees the new head.
- The same content is uploaded again with a higher number (`blobs/blob_store.py`).

Lowering the number depends on all tags that share a blob, which only garbage collection knows.
"""

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from itertools import batched

import msgspec

from peerdisco_common.grouping import group_pairs
from peerdisco_dht.blobs.blob_store import BlobStore
from peerdisco_dht.blobs.identity import partition_of_blob
from peerdisco_dht.blobs.leases import Leases
from peerdisco_dht.blobs.messages import BATCH_MAX, CheckRequest, ReplicaRequest
from peerdisco_dht.blobs.replica_sets import USUAL, ReplicaSets, replicas_of
from peerdisco_dht.calls import NOTHING, Method, Nothing, complete
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import StorageError, Unavailable
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.ports import NodeId
from peerdisco_dht.repair.missing import CHECK
from peerdisco_dht.tags.head import segments
from peerdisco_dht.tags.messages import Segment, TagHead

logger = logging.getLogger(__name__)

REQUEST = Method("dht/blob/wish", ReplicaRequest, Nothing)
SENT_MAX = 50_000
"""How many requested blobs are remembered; forgetting one costs a message."""


class ReplicaRequests:
    """Sends and handles the requests for extra copies of a tag's blobs.

    Args:
        named: Returns the IDs of all blobs that a tag references.
        repair: Schedules the repair of a local blob, given its previous number of copies.
    """

    def __init__(
        self,
        context: StorageContext,
        blob_store: BlobStore,
        leases: Leases,
        replica_sets: ReplicaSets,
        named: Callable[[TagHead], Awaitable[Sequence[str]]],
        repair: Callable[[str, int], None],
    ) -> None:
        self._context = context
        self._blob_store = blob_store
        self._replica_sets = replica_sets
        self._leases = leases
        self._named = named
        self._repair = repair
        self._sent: OrderedDict[tuple[str, int], None] = OrderedDict()
        self._sent_in = leases.generation
        self._newest: dict[str, TagHead] = {}
        context.serve(REQUEST, self._serve)

    async def request(self, blobs: Sequence[str], replicas: int) -> tuple[list[NodeId], list[str]]:
        """Make the holders of `blobs` record at least `replicas` copies, and check the blobs.

        Returns the nodes that did not respond, and the blobs that only those nodes may have.
        """
        layouts = self._context.layouts
        silent: dict[NodeId, None] = {}
        unconfirmed: list[str] = []
        for start in range(0, len(blobs), BATCH_MAX):
            rest = blobs[start : start + BATCH_MAX]
            homes = {blob: layouts.replica_set(partition_of_blob(blob)) for blob in rest}
            # A blob that its replica set lacks may be on a stand-in or on a former replica.
            for is_home in (True, False):
                blobs_by_node = {
                    node.id: [blob for blob in rest if (node.id in homes[blob]) is is_home]
                    for node in layouts.layout.nodes
                }
                held = await self._tell(blobs_by_node, replicas, silent)
                rest = [blob for blob in rest if blob not in held]
            unconfirmed += rest
        return list(silent), unconfirmed if silent else []

    async def repeat(
        self, blobs: Sequence[str], replicas: int, nodes: Sequence[NodeId]
    ) -> list[NodeId]:
        """Repeat a request for the nodes that have missed it. Return those that miss it again."""
        nodes = [node for node in nodes if self._context.layouts.layout.node(node)]
        silent: dict[NodeId, None] = {}
        for some in batched(blobs, BATCH_MAX, strict=False):
            await self._tell(dict.fromkeys(nodes, some), replicas, silent)
        return list(silent)

    async def _tell(
        self,
        blobs_by_node: Mapping[NodeId, Sequence[str]],
        replicas: int,
        silent: dict[NodeId, None],
    ) -> set[str]:
        """Send one batch to each node, and return the blobs that any of those nodes has.

        Nodes that are dead or fail are added to `silent`. The nodes in `silent` are not asked.
        """

        async def tell(node: NodeId) -> list[str]:
            if node not in self._context.members.alive():
                raise ConnectionError(f"{node} is down")
            blobs = tuple(blobs_by_node[node])
            await self._context.call(node, REQUEST, ReplicaRequest(blobs, replicas))
            response = await self._context.call(node, CHECK, CheckRequest(blobs))
            held = zip(blobs, complete(node, response.held, blobs), strict=True)
            return [blob for blob, is_held in held if is_held]

        nodes = [node for node, blobs in blobs_by_node.items() if blobs and node not in silent]
        found: set[str] = set()
        for node, response in (await ask_all(nodes, tell)).items():
            if isinstance(response, Exception):
                silent[node] = None
            else:
                found.update(response)
        return found

    async def adopt_default(self, previous: int) -> None:
        """Apply a raised default to the local blobs that requested at least the `previous` one.

        Their number may have hidden the request of a tag that uses the default.
        """
        for rows in self._blob_store.pages(BATCH_MAX):
            await self._raise([blob for blob, row in rows if row.replicas >= previous], USUAL)
            await asyncio.sleep(0)

    def observe(self, register: str, head: TagHead) -> None:
        """Notify the nodes that store a changed tag's blobs of the tag's replication factor.

        This is needed only if the factor exceeds the cluster's default.
        """
        if replicas_of(head.attributes) <= self._replica_sets.count(USUAL):
            return
        if self._sent_in != self._leases.generation:  # A collection may have lowered the numbers.
            self._sent_in = self._leases.generation
            self._sent.clear()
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
        blobs_by_node = group_pairs(
            (replica, blob)
            for blob in blobs
            for replica in self._context.layouts.replica_set(partition_of_blob(blob))
        )

        async def notify(node: NodeId) -> None:
            for some in batched(blobs_by_node[node], BATCH_MAX, strict=False):
                await self._context.call(node, REQUEST, ReplicaRequest(some, replicas))

        responses = await ask_all(list(blobs_by_node), notify)
        if any(isinstance(response, Exception) for response in responses.values()):
            return
        self._sent.update(dict.fromkeys((blob, replicas) for blob in blobs))
        while len(self._sent) > SENT_MAX:
            self._sent.popitem(last=False)

    async def _serve(self, _peer: NodeId, request: ReplicaRequest) -> Nothing:
        await self._raise(request.ids[:BATCH_MAX], request.replicas)
        return NOTHING

    async def _raise(self, blobs: Sequence[str], replicas: int) -> None:
        """Update local copies concurrently, so that one disk sync suffices."""

        async def raise_one(blob: str) -> None:
            if (before := await self._blob_store.raise_replicas(blob, replicas)) is not None:
                self._repair(blob, before)

        for outcome in (await ask_all(blobs, raise_one)).values():
            if isinstance(outcome, Exception):
                raise outcome
