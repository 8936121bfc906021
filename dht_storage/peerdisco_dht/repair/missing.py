"""Requesting copies that turned out to be corrupt or unreadable on this node.

The other replicas are asked first: one that has a copy sends it. If none has, all other nodes are
asked, since a writer's cache or the copy of a former replica may be the last one. From then on the
node that has a copy repairs the blob, see `repair.py`; so a missing copy is forgotten as soon as
enough nodes have one, or all have responded that they have none. While few have one, this node
knows their number better than they do: they counted this copy in their last scan. Scans of other
nodes find what is not remembered here (after a restart, or when too many copies are missing).
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Mapping, Sequence

from peerdisco_dht.blobs.blob_store import BlobStore
from peerdisco_dht.blobs.identity import partition_of_blob
from peerdisco_dht.blobs.messages import BATCH_MAX, CheckRequest, Held
from peerdisco_dht.calls import Method
from peerdisco_dht.context import StorageContext
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.ports import NodeId
from peerdisco_dht.repair.coverage import ScarceBlobs

logger = logging.getLogger(__name__)

CHECK = Method("dht/blob/look", CheckRequest, Held)
LOST_MAX = 10_000
"""Missing copies that are remembered. One message names BATCH_MAX of them, and one batch goes out
in each `retry_s`, so that a broken disk does not keep the cluster busy with requests."""


class MissingCopies:
    """The copies that this node should have and has lost.

    Attributes:
        news: Set when it has become known how many other nodes have the lost copies.
    """

    def __init__(self, context: StorageContext, blob_store: BlobStore) -> None:
        self._context = context
        self._blob_store = blob_store
        self._lost: dict[str, tuple[float, float]] = {}
        """For each lost copy, when to ask for it next, and how long to wait after that."""
        self._rarest = ScarceBlobs()
        self._due = asyncio.Event()
        self.news = asyncio.Event()
        blob_store.on_lost(self._on_lost)

    async def run(self) -> None:
        """Ask for the missing copies until cancelled, with backoff for unresolved ones."""
        loop = asyncio.get_running_loop()
        while True:
            self._due.clear()
            now = loop.time()
            due = [blob for blob, (at, _) in self._lost.items() if at <= now][:BATCH_MAX]
            if due:
                await self._find_copies(due)
                await asyncio.sleep(self._context.config.retry_s)
                continue
            first = min((at for at, _ in self._lost.values()), default=None)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(first):
                    await self._due.wait()

    def fewest(self) -> int:
        """How many nodes have the rarest blob lost here; 0 when all have enough copies."""
        return self._rarest.fewest(
            lambda blob: blob in self._lost and not self._blob_store.has_good(blob)
        )

    async def replicated_elsewhere(self, blobs: Sequence[str]) -> set[str]:
        """Ask which of at most BATCH_MAX blobs are held by a replica other than this node."""
        replica_sets = {
            blob: self._context.layouts.replica_set(partition_of_blob(blob)) for blob in blobs
        }
        return set(await self.replicas_among(replica_sets))

    async def replicas_among(
        self, nodes_by_blob: Mapping[str, Sequence[NodeId]]
    ) -> dict[str, list[NodeId]]:
        """Ask the given nodes, except this one; return for each blob those with a replica."""
        held, _ = await self._ask(nodes_by_blob, report_only=True)
        return held

    def _on_lost(self, blob: str) -> None:
        if len(self._lost) < LOST_MAX:
            self._lost[blob] = (0.0, self._context.config.retry_s)
            self._note(blob, 1)
            self._due.set()

    async def _find_copies(self, blobs: Sequence[str]) -> None:
        """Ask other nodes to send the lost blobs; unresolved ones are tried again later."""
        replica_sets = {
            blob: self._context.layouts.replica_set(partition_of_blob(blob)) for blob in blobs
        }
        lost = [
            b
            for b in blobs
            if self._context.me in replica_sets[b] and not self._blob_store.has_good(b)
        ]
        held, silent = await self._ask({blob: replica_sets[blob] for blob in lost})
        rest = [blob for blob in lost if blob not in held]
        layout = [node.id for node in self._context.layouts.layout.nodes]
        all_nodes = dict.fromkeys([*self._context.members.alive(), *layout])
        others = {b: [node for node in all_nodes if node not in replica_sets[b]] for b in rest}
        held_elsewhere, silent_elsewhere = await self._ask(others)
        nowhere = [blob for blob in rest if blob not in held_elsewhere]
        if nowhere and not (silent or silent_elsewhere):
            logger.warning(f"event=no_copy_found blobs={len(nowhere)} first={nowhere[0]}")
        now = asyncio.get_running_loop().time()
        for blob in blobs:
            _, pause_s = self._lost.pop(blob)
            holders = held.get(blob) or held_elsewhere.get(blob, [])
            is_unsure = blob in nowhere and (blob in silent or blob in silent_elsewhere)
            if is_unsure or (holders and self._note(blob, len(holders))):
                longer_s = min(2 * pause_s, self._context.config.repair_interval_s)
                self._lost[blob] = (now + pause_s, longer_s)
        self.news.set()

    def _note(self, blob: str, copies: int) -> bool:
        """Record how many other nodes have a lost blob; return whether that is too few."""
        replica_set = self._context.layouts.replica_set(partition_of_blob(blob))
        self._rarest.note(blob, copies, len(replica_set), self._context.layouts.failures_tolerated)
        return self._rarest.copies(blob) is not None

    async def _ask(
        self, nodes_by_blob: Mapping[str, Sequence[NodeId]], *, report_only: bool = False
    ) -> tuple[dict[str, list[NodeId]], list[str]]:
        """Ask nodes for blobs; return the holders of each, and those a silent node may have."""
        asks: dict[NodeId, list[str]] = {}
        for blob, nodes in nodes_by_blob.items():
            for node in nodes:
                if node != self._context.me:
                    asks.setdefault(node, []).append(blob)
        responses = await ask_all(
            list(asks),
            lambda node: self._context.call(
                node, CHECK, CheckRequest(tuple(asks[node]), report_only)
            ),
        )
        held: dict[str, list[NodeId]] = {}
        silent: list[str] = []
        for node, response in responses.items():
            if isinstance(response, Exception):
                silent += asks[node]
            else:
                for blob, has in zip(asks[node], response.held, strict=False):
                    if has:
                        held.setdefault(blob, []).append(node)
        return held, silent
