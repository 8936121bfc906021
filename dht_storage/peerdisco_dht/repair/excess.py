"""Removing excess copies, once the replicas are verified.

Corruption is unknown until the next scrub, so a copy here may be the last good one although every
replica reports its own. Therefore one of the replicas reads its copy first; what it read long ago,
or before the replica set changed, does not count. That may take longer than a call: the replica
continues to read, and is asked again. `repair.py` finds the excess copies, and why others must
stay.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Sequence

from peerdisco_common.codec import BadMessage
from peerdisco_dht.blobs.blob_store import BlobStore
from peerdisco_dht.blobs.messages import BlobRow, Copy, Hold, Role
from peerdisco_dht.blobs.replica_sets import ReplicaSets
from peerdisco_dht.blobs.sending import Sender
from peerdisco_dht.layout.layout import Layout, NodeState
from peerdisco_dht.ports import NodeId
from peerdisco_dht.site import Site

logger = logging.getLogger(__name__)

WAITING_MAX = 10_000
"""Copies that may wait for one replica; repair finds the rest again."""
AT_A_TIME = 8
"""Copies that a replica is asked to read at a time: at most 512 MB, if they are DDFS chunks."""
RECENT_S = 86400.0
"""A copy that the replica has read more recently is not read again, since that takes long."""


class ExcessCopies:
    """Deletes excess copies while this node leaves, or else turns them into caches.

    Args:
        again: Called with each copy that must stay for now, so that repair checks it again.
    """

    def __init__(
        self,
        site: Site,
        blob_store: BlobStore,
        sender: Sender,
        replica_sets: ReplicaSets,
        again: Callable[[str], None],
    ) -> None:
        self._site = site
        self._blob_store = blob_store
        self._sender = sender
        self._replica_sets = replica_sets
        self._again = again
        self._waiting: dict[NodeId, dict[str, BlobRow]] = {}
        self._filled = asyncio.Event()
        self._since = site.layouts.layout.since
        self._settled_at = math.inf
        site.layouts.subscribe(self._on_layout)

    @property
    def leaves(self) -> bool:
        """Whether this node is leaving the layout."""
        entry = self._site.layouts.layout.node(self._site.me)
        return entry is not None and entry.state is not NodeState.UP

    def add(self, blob: str, row: BlobRow, replica: NodeId) -> None:
        """Remove a copy when that replica has read its own; a cache only if this node leaves."""
        if row.role is Role.CACHE and not self.leaves:
            return
        waiting = self._waiting.setdefault(replica, {})
        if len(waiting) < WAITING_MAX:
            waiting[blob] = row
            self._filled.set()
        else:
            self._again(blob)

    async def run(self) -> None:
        """Remove excess copies until cancelled."""
        self._settled_at = asyncio.get_running_loop().time()
        while True:
            await self._filled.wait()
            self._filled.clear()
            waiting, self._waiting = self._waiting, {}
            async with asyncio.TaskGroup() as group:
                for replica, rows in waiting.items():
                    group.create_task(self._remove_all(replica, list(rows.items())))

    def _on_layout(self, layout: Layout) -> None:
        """What was read before the replica set changed does not count."""
        if layout.since != self._since:
            self._since = layout.since
            self._settled_at = asyncio.get_running_loop().time()

    async def _remove_all(self, replica: NodeId, copies: Sequence[tuple[str, BlobRow]]) -> None:
        for start in range(0, len(copies), AT_A_TIME):
            some = copies[start : start + AT_A_TIME]
            read = await self._read(replica, some)
            for blob, row in some:
                # Meanwhile it may have been pinned, or this node may need it after all.
                needed = self._site.me in self._replica_sets.nodes(blob, row.replicas)
                if blob in read and not needed and self._blob_store.row(blob) == row:
                    await self._remove(blob)
                else:
                    self._again(blob)
            if not read:
                await asyncio.sleep(self._site.config.retry_s)

    async def _read(self, replica: NodeId, copies: Sequence[tuple[str, BlobRow]]) -> list[str]:
        """The copies that the replica has too, and has read recently."""
        within_s = min(RECENT_S, asyncio.get_running_loop().time() - self._settled_at)
        holds = [
            Hold(blob, row.pins, row.lease, row.replicas, read_within_s=within_s)
            for blob, row in copies
        ]
        try:
            responses = await self._sender.hold(replica, holds)
        except (OSError, BadMessage):
            return []
        return [
            hold.id for hold, each in zip(holds, responses, strict=True) if each.copy is Copy.HELD
        ]

    async def _remove(self, blob: str) -> None:
        try:
            await (self._blob_store.drop(blob) if self.leaves else self._blob_store.demote(blob))
        except OSError as error:  # this node's own disk or index has failed
            logger.warning(f"event=excess_not_removed {blob=} {error=}")
            self._again(blob)
