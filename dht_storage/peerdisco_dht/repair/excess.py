"""Removes the copies of blobs that a change of the layout has left on the wrong node."""

import asyncio
import logging
import math
from collections.abc import Callable, Sequence
from itertools import batched

from peerdisco_common.codec import BadMessage
from peerdisco_dht.blobs.blob_store import BlobStore
from peerdisco_dht.blobs.messages import (
    BlobRow,
    Copy,
    Hold,
    Role,
)
from peerdisco_dht.blobs.replica_sets import ReplicaSets
from peerdisco_dht.blobs.sending import Sender
from peerdisco_dht.context import StorageContext
from peerdisco_dht.layout.layout import Layout, NodeState
from peerdisco_dht.ports import NodeId

logger = logging.getLogger(__name__)

EXCESS_WAITING_MAX = 10_000
"""Maximum number of copies that wait for one replica to verify them. Repair finds the rest."""
EXCESS_AT_A_TIME = 8
"""How many copies a replica is asked to verify at a time. Eight DDFS chunks are up to 512 MB."""
RECENTLY_READ_S = 86400.0
"""A replica does not verify a copy again within this time, because that is slow."""


class ExcessCopies:
    """Gives up this node's copies of blobs that now belong on other nodes.

    A node that is leaving deletes such copies, and any other node turns them into caches. Because
    corruption can go unnoticed, the local copy may be the last good one. So one of the replicas
    must verify its own copy first.

    Args:
        again: Called with each blob that must stay for now, so that repair checks it again.
    """

    def __init__(
        self,
        context: StorageContext,
        blob_store: BlobStore,
        sender: Sender,
        replica_sets: ReplicaSets,
        again: Callable[[str], None],
    ) -> None:
        self._context = context
        self._blob_store = blob_store
        self._sender = sender
        self._replica_sets = replica_sets
        self._check_again = again
        self._waiting: dict[NodeId, dict[str, BlobRow]] = {}
        self._has_work = asyncio.Event()
        self._since = context.layouts.layout.since
        self._settled_at = math.inf
        context.layouts.subscribe(self._on_layout)

    @property
    def is_leaving(self) -> bool:
        """True if this node is being drained, or has been retired from the storage layout."""
        entry = self._context.layouts.layout.node(self._context.me)
        return entry is not None and entry.state is not NodeState.UP

    def add(self, blob: str, row: BlobRow, replica: NodeId) -> None:
        """Queue a misplaced local copy of a blob for removal.

        The copy is deleted or turned into a cache only after the node `replica` has verified its
        own copy.
        """
        if row.role is Role.CACHE and not self.is_leaving:
            return
        waiting = self._waiting.setdefault(replica, {})
        if len(waiting) < EXCESS_WAITING_MAX:
            waiting[blob] = row
            self._has_work.set()
        else:
            self._check_again(blob)

    async def run(self) -> None:
        """Remove excess copies until cancelled."""
        self._settled_at = asyncio.get_running_loop().time()
        while True:
            await self._has_work.wait()
            self._has_work.clear()
            waiting = self._waiting
            self._waiting = {}
            async with asyncio.TaskGroup() as group:
                for replica, rows in waiting.items():
                    group.create_task(self._remove_all(replica, list(rows.items())))

    def _on_layout(self, layout: Layout) -> None:
        """Record the time if a new layout has reassigned blobs to other nodes.

        Copies must be verified again after that time.
        """
        if layout.since != self._since:
            self._since = layout.since
            self._settled_at = asyncio.get_running_loop().time()

    async def _remove_all(self, replica: NodeId, copies: Sequence[tuple[str, BlobRow]]) -> None:
        for some in batched(copies, EXCESS_AT_A_TIME, strict=False):
            read = await self._request_verification(replica, some)
            for blob, row in some:
                # Meanwhile the copy may have been pinned, or this node may need it after all.
                needed = self._context.me in self._replica_sets.nodes(blob, row.replicas)
                if blob in read and not needed and self._blob_store.row(blob) == row:
                    await self._remove(blob)
                else:
                    self._check_again(blob)
            if not read:
                await asyncio.sleep(self._context.config.retry_s)

    async def _request_verification(
        self, replica: NodeId, copies: Sequence[tuple[str, BlobRow]]
    ) -> list[str]:
        """Ask the node `replica` to verify its copies of some blobs.

        Returns the IDs of the blobs whose copies are intact.

        If the call times out, the replica keeps reading, so a later request can succeed.
        """
        within_s = min(RECENTLY_READ_S, asyncio.get_running_loop().time() - self._settled_at)
        holds = [
            Hold(blob, row.pins, row.lease, row.replicas, read_within_s=within_s)
            for blob, row in copies
        ]
        try:
            responses = await self._sender.hold(replica, holds)
        except OSError, BadMessage:
            return []
        return [
            hold.id
            for hold, stored in zip(holds, responses, strict=True)
            if stored.copy is Copy.HELD
        ]

    async def _remove(self, blob: str) -> None:
        try:
            await (
                self._blob_store.drop(blob) if self.is_leaving else self._blob_store.demote(blob)
            )
        except OSError as error:  # this node's own disk or index has failed
            logger.warning(f"event=excess_not_removed {blob=} {error=}")
            self._check_again(blob)
