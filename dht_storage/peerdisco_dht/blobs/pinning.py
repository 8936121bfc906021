"""`Pinner`: protects blobs from garbage collection while they are added to a tag.

This ensures that a blob exists before a tag references it, and is not collected afterwards.

Before a change to a tag commits, the blobs that it adds are pinned on their replicas. A node that
has the blob renews the lease, takes the copy out of the trash, and only then confirms. So no order
of uploading, tagging and garbage collection loses a blob. The current collection keeps copies that
are leased or were recently touched, and the next collection finds the tag.

A blob that the same owner has just uploaded through this node is skipped, because the upload has
already pinned and leased it.

An immediate collection ignores some leases (`collection/waivers.py`). It first waits for the tag
writes of every storage node, and makes those nodes forget their recent uploads. Any other node
hears of no collection, and so pins the blobs both before and after the commit.

Pinning also reveals the blobs that have fewer copies than the default. If their new tag needs more,
that is requested before the commit, in case this node crashes. It is requested again afterwards, in
case the tag's attribute has changed in between.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from itertools import batched

from peerdisco_common.background import loop_time
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.grouping import group_pairs
from peerdisco_common.urls import BLOB, blob_id
from peerdisco_dht.blobs.acknowledgement import QUORUM_COPIES
from peerdisco_dht.blobs.blob_store import BlobStore
from peerdisco_dht.blobs.identity import check_id, partition_of_blob
from peerdisco_dht.blobs.keyed_locks import KeyedLocks
from peerdisco_dht.blobs.messages import BATCH_MAX, Copy, PinRequest, Stored, StoredItems
from peerdisco_dht.blobs.pins import pin
from peerdisco_dht.blobs.replica_sets import USUAL, ReplicaSets
from peerdisco_dht.blobs.verification import Verifier
from peerdisco_dht.calls import Method, complete
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import BadName, NoSuchBlob, StorageError, Unavailable
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.layout.epochs import StaleEpoch
from peerdisco_dht.layout.layout import Layout
from peerdisco_dht.ports import NodeId

PIN = Method("dht/blob/pin", PinRequest, StoredItems)
EPOCH_CHANGES_MAX = 4
"""Maximum number of attempts to pin blobs while the layout keeps changing."""
RECENT_MAX = 50_000
RECENT_S = 600.0
LONE_COPY_READ_S = 60.0
"""A copy that was verified this recently is not verified again, which could outlast a call."""
REPLICATION_WAIT_S = 5.0
"""How long a change of a tag waits for repair when only one replica of a blob is left."""
RECENT_SHARE = 4
"""A recent upload replaces a pin only for `lease_s` divided by this, and at most for RECENT_S."""

type Scarce = Mapping[str, int]
"""The blobs that have recorded fewer copies than the default, each with that number."""


class Pinner:
    """Protects blobs from garbage collection, by recording a claim (pin) on each of their copies.

    Args:
        repair: Called with the ID of each local blob that turns out to have too few replicas.
        request_copies: Requests the copies that a tag needs of some blobs. It receives the tag's
            name, the number that the write requests for the tag, and the blobs.
    """

    def __init__(
        self,
        context: StorageContext,
        blob_store: BlobStore,
        verifier: Verifier,
        repair: Callable[[str], None],
        request_copies: Callable[[str, int, Scarce], Awaitable[None]],
    ) -> None:
        self._request_copies = request_copies
        self._encode_count = ReplicaSets(context.layouts).encode_count
        self._context = context
        self._repair = repair
        self._blob_store = blob_store
        self._verifier = verifier
        self._recent: BoundedDict[tuple[str, str], tuple[float, int]] = BoundedDict(RECENT_MAX)
        """The start time and the number of copies of the latest uploads, by blob and owner."""
        self._recent_s = min(RECENT_S, context.config.lease_s / RECENT_SHARE)
        self._forgot_at = -math.inf
        """An upload that began by this time of the event loop does not replace a pin."""
        self._writes = KeyedLocks()
        self._since = -1
        self._is_storage_node = False
        self._on_layout(context.layouts.layout)
        context.layouts.subscribe(self._on_layout)
        context.epochs.serve(PIN, self._serve)

    def _on_layout(self, layout: Layout) -> None:
        self._is_storage_node = layout.is_storage_node(self._context.me)
        if layout.since != self._since:  # This node may have been absent from a collection.
            self._since = layout.since
            self._recent.clear()

    @asynccontextmanager
    async def writing(
        self,
        entries: Sequence[Sequence[str]],
        owner: str,
        *,
        tag: str,
        replicas: int = USUAL,
        missing_ok: bool = False,
    ) -> AsyncIterator[None]:
        """Protect the blobs in `entries` while an `async with` block adds them to `tag`."""
        before = (self._since, self._forgot_at)
        async with self._writes.hold(self._context.make_unique_name()):
            scarce = await self.pin_urls(entries, owner, missing_ok=missing_ok)
            if scarce:
                await self._request_copies(tag, replicas, scarce)
            yield
        if missing_ok:
            return
        try:
            if not self._is_storage_node or before != (self._since, self._forgot_at):
                scarce = await self.pin_urls(entries, owner)
            if scarce:
                await self._request_copies(tag, replicas, scarce)
        except StorageError as error:
            raise Unavailable(
                f"the tag was written, but its blobs cannot be confirmed: {error}", unknown=True
            ) from error

    def forget_uploads(self) -> None:
        """Make tag writes pin all earlier uploads, because a collection may reduce their copies."""
        self._forgot_at = loop_time()

    async def finish_writes(self) -> None:
        """Wait for the tag writes in progress, and make later writes pin all earlier uploads."""
        self.forget_uploads()
        await self._writes.wait_for_holders()

    def note_put(self, blob: str, owner: str, began: float, replicas: int | None = None) -> None:
        """Record that `owner` has just uploaded a blob.

        A new blob is safe from garbage collection for a while, so pinning it again can be skipped.
        `began` is the event loop's time at the start of the upload.
        """
        if not self._is_storage_node:
            return
        self._recent.put((blob, owner), (began, self._encode_count(replicas)))
        since = began - self._recent_s
        while next(iter(self._recent.values()))[0] < since:
            self._recent.popitem(last=False)

    async def pin_urls(
        self, entries: Sequence[Sequence[str]], owner: str, *, missing_ok: bool = False
    ) -> Scarce:
        """Protect every blob that the URLs in `entries` refer to. See `pin` for the errors."""
        blobs = [blob_id(url) for entry in entries for url in entry if url.startswith(BLOB)]
        return await self.pin(blobs, owner, missing_ok=missing_ok)

    async def pin(self, blobs: Sequence[str], owner: str, *, missing_ok: bool = False) -> Scarce:
        """Protect `blobs` from deletion for `owner`, and wait until enough nodes confirm it.

        Raises NoSuchBlob if all nodes report that a blob is missing, and Unavailable if too few
        nodes respond. With `missing_ok`, a blob that no responding node has is skipped.
        """
        since = max(loop_time() - self._recent_s, self._forgot_at)
        wanted = []
        scarce: dict[str, int] = {}
        for blob in dict.fromkeys(blobs):
            began, replicas = self._recent.get((blob, owner), (since, USUAL))
            if began <= since:
                wanted.append(check_id(blob))
            elif replicas != USUAL:
                scarce[blob] = replicas
        if not wanted:
            return scarce
        name = pin(owner, self._context.make_unique_name())
        for _ in range(EPOCH_CHANGES_MAX):
            try:
                await self._pin(wanted, name, scarce, missing_ok=missing_ok)
            except StaleEpoch:
                continue
            return scarce
        raise Unavailable("the storage layout changes too often; retry later")

    async def pin_existing(self, blobs: Sequence[str], owner: str) -> list[str]:
        """Pin blobs on their live replicas, and return those that are as safe as a new upload.

        This neither searches for other copies nor waits for repair, since the caller has the data.
        """
        began = loop_time()
        alive = self._context.members.alive()
        replica_sets = {
            blob: self._context.layouts.replica_set(partition_of_blob(check_id(blob)))
            for blob in blobs
        }
        live_replicas = {
            blob: tuple(node for node in nodes if node in alive)
            for blob, nodes in replica_sets.items()
        }
        name = pin(owner, self._context.make_unique_name())
        scarce: dict[str, int] = {}
        try:
            held, _ = await self._pin_on_nodes(live_replicas, name, scarce)
        except StaleEpoch:
            return []
        pinned = [
            blob
            for blob, copies in held.items()
            if copies >= min(QUORUM_COPIES, len(replica_sets[blob])) and blob not in scarce
        ]
        for blob in pinned:
            self.note_put(blob, owner, began)
        return pinned

    async def _pin(
        self, blobs: Sequence[str], name: str, scarce: dict[str, int], *, missing_ok: bool
    ) -> None:
        replica_sets = {
            blob: self._context.layouts.replica_set(partition_of_blob(blob)) for blob in blobs
        }
        if not all(replica_sets.values()):
            raise Unavailable("this node has not received the storage layout yet")
        held, _ = await self._pin_on_nodes(replica_sets, name, scarce)
        lacking = [
            blob
            for blob in blobs
            if held.get(blob, 0) < min(QUORUM_COPIES, len(replica_sets[blob]))
        ]
        if not lacking:
            return
        # Copies may lie outside the replica set, for example on nodes that stood in for dead ones.
        nodes = [node.id for node in self._context.layouts.layout.nodes]
        all_nodes = tuple(dict.fromkeys([*self._context.members.alive(), *nodes]))
        blobs_by_node = dict.fromkeys(lacking, all_nodes)
        deadline = loop_time() + REPLICATION_WAIT_S
        while True:
            # The copies are verified too: if the others were collected, nothing could replace one
            # that is silently corrupt.
            held, silent = await self._pin_on_nodes(blobs_by_node, name, scarce, read=True)
            last = ""
            for blob in lacking:
                copies = held.get(blob, 0)
                enough = min(QUORUM_COPIES, len(replica_sets[blob]))
                # With `missing_ok`, do not wait for a silent node, which may be gone for good.
                if copies >= enough or (not copies and missing_ok):
                    continue
                # Repair copies a last replica to another node, provided that the layout survives
                # the loss of the silent nodes. Then it is worth waiting.
                placement = self._context.layouts.layout.placement
                can_be_repaired = copies and len(silent) > 1 and placement.survives(silent)
                if silent and (missing_ok or not can_be_repaired):
                    raise Unavailable(
                        f"only {copies} replicas of {blob} are reachable; "
                        f"{silent[0]} does not respond"
                    )
                if not copies:
                    raise NoSuchBlob(blob)
                last = blob
            if not last or missing_ok:
                return
            if loop_time() >= deadline:
                raise Unavailable(
                    f"only one replica of {last} is left; retry after the cluster has made "
                    "another copy"
                )
            await asyncio.sleep(self._context.config.retry_s)

    async def _pin_on_nodes(
        self,
        nodes_by_blob: dict[str, tuple[NodeId, ...]],
        name: str,
        scarce: dict[str, int],
        *,
        read: bool = False,
    ) -> tuple[dict[str, int], list[NodeId]]:
        """Ask the given nodes to protect blobs from garbage collection.

        Returns the number of protected copies of each blob, and the nodes that did not respond. If
        only one copy of a blob was requested, that copy counts as a quorum. The blobs that have
        recorded fewer copies than the default are added to `scarce`.
        """
        blobs_by_node = group_pairs(
            (node, blob) for blob, nodes in nodes_by_blob.items() for node in nodes
        )
        responses = await ask_all(
            list(blobs_by_node),
            lambda node: self._pin_on_node(node, blobs_by_node[node], name, read=read),
        )
        held: dict[str, int] = {}
        silent: list[NodeId] = []
        for node, response in responses.items():
            if isinstance(response, StaleEpoch):
                raise response
            if isinstance(response, Exception):
                silent.append(node)
                continue
            for blob, replicas in response:
                held[blob] = held.get(blob, 0) + (QUORUM_COPIES if replicas == 1 else 1)
                if self._encode_count(replicas) != USUAL:
                    scarce[blob] = min(replicas, scarce.get(blob, replicas))
        return held, silent

    async def _pin_on_node(
        self, node: NodeId, blobs: list[str], name: str, *, read: bool
    ) -> list[tuple[str, int]]:
        """Ask one node to protect its copies of `blobs` from deletion.

        Returns a pair (ID, requested number of copies) for each blob that the node has.
        """
        held = []
        for batch in batched(blobs, BATCH_MAX, strict=False):
            request = PinRequest(batch, name, read)
            timeout_s = self._context.config.call_timeout_s
            stored = await self._context.epochs.call(node, PIN, request, timeout_s=timeout_s)
            responses = zip(batch, complete(node, stored.items, batch), strict=True)
            held += [(blob, reply.replicas) for blob, reply in responses if reply.copy is Copy.HELD]
        return held

    async def _serve(self, _peer: NodeId, request: PinRequest) -> StoredItems:
        """Handle a peer's request to protect several local blobs from deletion.

        The blobs are pinned concurrently, so that one disk sync suffices.
        """
        async with asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(self._pin_one(blob, request.pin, read=request.read))
                for blob in request.ids[:BATCH_MAX]
            ]
        return StoredItems(tuple(task.result() for task in tasks))

    async def _pin_one(self, blob: str, name: str, *, read: bool) -> Stored:
        try:
            if not await self._verifier.may_count(blob, within_s=LONE_COPY_READ_S if read else 0.0):
                return Stored(Copy.MISSING)
            stored = await self._blob_store.pin(check_id(blob), name)
            if read and stored.copy is Copy.HELD:
                self._repair(blob)
            return stored
        except (OSError, BadName) as error:
            return Stored(Copy.FAILED, reason=str(error))
