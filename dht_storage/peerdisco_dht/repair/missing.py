"""`MissingCopies`: asks other nodes to replace the copies that this node has lost.

The blob's other replicas are asked first, and one that has a copy sends it. If none has, all other
nodes are asked, because a cache or a former replica may be the last copy. Whichever node has a copy
then repairs the blob (see `repair.py`).

A lost copy is tracked until another node has had time to report the shortage, or all nodes have
responded that they lack the blob. Until then this node reports the blob as scarce, because the
others still count the lost copy. If many copies are lost, all nodes are also asked to scan.
"""

import asyncio
import contextlib
import logging
from collections.abc import Mapping, Sequence

import msgspec

from peerdisco_common.background import loop_time
from peerdisco_common.backoff import Backoff
from peerdisco_common.grouping import group_pairs
from peerdisco_dht.blobs.blob_store import BlobStore
from peerdisco_dht.blobs.identity import partition_of_blob
from peerdisco_dht.blobs.messages import BATCH_MAX, CheckRequest, Held, Where
from peerdisco_dht.calls import NOTHING, Method, Nothing
from peerdisco_dht.context import StorageContext
from peerdisco_dht.errors import Unavailable
from peerdisco_dht.fanout import ask_all
from peerdisco_dht.ports import NodeId
from peerdisco_dht.repair.rules import is_at_risk
from peerdisco_dht.repair.silence import SilentPeers

logger = logging.getLogger(__name__)

CHECK = Method("dht/blob/look", CheckRequest, Held)
SCAN = Method("dht/repair/now", Nothing, Nothing)
SEARCH = Method("dht/lost/search", Nothing, Nothing)
HANDOVER_S = 5.0
"""The time that a node with a copy needs to count the blob's copies, and to report the result."""
RETRY_S_MAX = 15.0
SEARCH_RETRIES_MAX = 20
"""The retries of a request for a search."""
LOST_MAX = 10_000
"""Maximum number of lost copies that are tracked.

Only one batch is requested every `retry_s`, so that a broken disk does not flood the cluster.
"""


async def request_search(context: StorageContext) -> None:
    """Ask for a search for lost blobs. All nodes are asked, because any may have to search.

    The nodes that do not respond are asked again in the background.
    """

    async def ask(nodes: Sequence[NodeId]) -> list[NodeId]:
        responses = await ask_all(nodes, lambda node: context.call(node, SEARCH, NOTHING))
        return [node for node in nodes if isinstance(responses[node], Exception)]

    async def retry(nodes: Sequence[NodeId]) -> None:
        backoff = Backoff(context.config.retry_s, max(context.config.retry_s, RETRY_S_MAX))
        for _ in range(SEARCH_RETRIES_MAX):
            await asyncio.sleep(backoff.next())
            if not (nodes := await ask(nodes)):
                return

    if silent := await ask(list(context.members.alive())):
        with contextlib.suppress(Unavailable):
            context.background.start(retry(silent))


class LostCopy(msgspec.Struct):
    """A copy that this node has lost. It is *handed over* once a holder knows of the loss."""

    backoff: Backoff
    copies_at_risk: int
    """The number of surviving copies if that is dangerously low, and otherwise 0."""
    due: float = 0.0
    """When to ask for the copy next, or when to stop reporting it once it is handed over."""
    is_handed_over: bool = False
    is_reported: bool = False
    """Whether a search was requested because no live node has a copy."""


class MissingCopies:
    """Requests replacements for the blobs that are corrupt, unreadable or missing on this node.

    Attributes:
        news: An event that is set after each search for other copies of the lost blobs.
    """

    def __init__(self, context: StorageContext, blob_store: BlobStore, peers: SilentPeers) -> None:
        self._context = context
        self._peers = peers
        self._blob_store = blob_store
        self._lost: dict[str, LostCopy] = {}
        self._unasked: dict[NodeId, None] = {}
        """The nodes that must still be asked to scan."""
        self._due = asyncio.Event()
        self.news = asyncio.Event()
        blob_store.on_lost(self._on_lost)

    async def run(self) -> None:
        """Ask other nodes to replace the lost copies, retrying with backoff, until cancelled."""
        while True:
            self._due.clear()
            now = loop_time()
            for blob, copy in list(self._lost.items()):
                if copy.is_handed_over and copy.due <= now:
                    del self._lost[blob]
            due = [blob for blob, copy in self._lost.items() if copy.due <= now][:BATCH_MAX]
            if due or self._unasked:
                await self._ask_for_scans()
                await self._find_copies(due)
                await asyncio.sleep(self._context.config.retry_s)
                continue
            first = min((copy.due for copy in self._lost.values()), default=None)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(first):
                    await self._due.wait()

    def fewest(self) -> int:
        """Return the lowest number of surviving copies among the blobs that this node has lost.

        The result is 0 if all of these blobs have enough copies.
        """
        at_risk = [blob for blob, copy in self._lost.items() if copy.copies_at_risk]
        for blob in sorted(at_risk, key=lambda blob: self._lost[blob].copies_at_risk):
            if self._needs_copy(blob):
                return self._lost[blob].copies_at_risk
            self._lost[blob].copies_at_risk = 0
        return 0

    def _needs_copy(self, blob: str) -> bool:
        """Return False if a lost copy has been replaced, or if its owners have released it."""
        row = self._blob_store.row(blob)
        is_released = row is not None and row.where is Where.NOWHERE and not row.pins.live
        return not (is_released or self._blob_store.has_good(blob))

    @property
    def is_asking(self) -> bool:
        """Whether the other nodes may still count a copy that this node has lost."""
        return bool(self._lost or self._unasked)

    async def replicated_elsewhere(self, blobs: Sequence[str]) -> set[str]:
        """Return the subset of `blobs` that have a confirmed replica on another node.

        Only the nodes in each blob's replica set are asked.

        At most BATCH_MAX blobs may be given.
        """
        replica_sets = {blob: self._find_replica_set(blob) for blob in blobs}
        held, _ = await self.ask(replica_sets, report_only=True)
        return set(held)

    def _on_lost(self, blob: str) -> None:
        if len(self._lost) >= BATCH_MAX:
            self._unasked = dict.fromkeys(self._context.members.alive())
        if len(self._lost) < LOST_MAX:
            retry_s = self._context.config.retry_s
            backoff = Backoff(retry_s, max(retry_s, RETRY_S_MAX))
            self._lost[blob] = LostCopy(backoff, self._count_if_at_risk(blob, 1))
            self._due.set()

    async def _ask_for_scans(self) -> None:
        """Ask the live nodes to scan. A node that is down scans when it starts."""
        nodes = [node for node in self._context.members.alive() if node in self._unasked]
        self._unasked = {}
        responses = await self._peers.ask_all(
            nodes, lambda node: self._context.call(node, SCAN, NOTHING)
        )
        self._unasked |= {node: None for node in nodes if isinstance(responses[node], Exception)}

    async def _find_copies(self, blobs: Sequence[str]) -> None:
        """Ask other nodes to send replacements for the blobs that this node has lost.

        A blob whose fate remains unknown is tried again later.
        """
        alive = self._context.members.alive()
        lost = [blob for blob in blobs if self._needs_copy(blob)]
        replicas = {
            blob: [node for node in self._find_replica_set(blob) if node in alive] for blob in lost
        }
        held, silent = await self.ask(replicas)
        rest = [blob for blob in lost if blob not in held]
        others = {blob: [node for node in alive if node not in replicas[blob]] for blob in rest}
        held_elsewhere, silent_elsewhere = await self.ask(others)
        silent |= silent_elsewhere
        nowhere = [blob for blob in rest if blob not in held_elsewhere and blob not in silent]
        await self._report_no_copy(nowhere)
        if any(node.id not in alive for node in self._context.layouts.layout.nodes):
            silent.update(nowhere)  # A node that is down may return with a copy.
        now = loop_time()
        for blob in blobs:
            copy = self._lost.pop(blob)
            holders = held.get(blob) or held_elsewhere.get(blob, [])
            if holders:
                at_risk = self._count_if_at_risk(blob, len(holders))
                until = now + HANDOVER_S
                self._lost[blob] = LostCopy(copy.backoff, at_risk, until, is_handed_over=True)
            elif blob in silent:
                copy.due = now + copy.backoff.next()
                self._lost[blob] = copy
        self.news.set()

    async def _report_no_copy(self, blobs: Sequence[str]) -> None:
        """Leave the blobs that no live node has to the search for lost blobs, once for each."""
        new = [blob for blob in blobs if not self._lost[blob].is_reported]
        for blob in new:
            self._lost[blob].copies_at_risk = 0
            self._lost[blob].is_reported = True
        if new:
            logger.warning(f"event=no_copy_found blobs={len(new)} first={new[0]}")
            await request_search(self._context)

    def _find_replica_set(self, blob: str) -> tuple[NodeId, ...]:
        return self._context.layouts.replica_set(partition_of_blob(blob))

    def _count_if_at_risk(self, blob: str, copies: int) -> int:
        wanted = len(self._find_replica_set(blob))
        return copies if is_at_risk(copies, wanted, self._context.layouts.failures_tolerated) else 0

    async def ask(
        self, nodes_by_blob: Mapping[str, Sequence[NodeId]], *, report_only: bool = False
    ) -> tuple[dict[str, list[NodeId]], set[str]]:
        """Ask the nodes in `nodes_by_blob` whether they have their respective blobs.

        Returns the nodes that have each blob, and the blobs for which some node did not respond.
        """
        blobs_by_node = group_pairs(
            (node, blob)
            for blob, nodes in nodes_by_blob.items()
            for node in nodes
            if node != self._context.me
        )
        responses = await self._peers.ask_all(
            list(blobs_by_node),
            lambda node: self._context.call(
                node, CHECK, CheckRequest(tuple(blobs_by_node[node]), report_only)
            ),
        )
        held: dict[str, list[NodeId]] = {}
        silent: set[str] = set()
        for node, response in responses.items():
            if isinstance(response, Exception):
                silent.update(blobs_by_node[node])
            else:
                for blob, has in zip(blobs_by_node[node], response.held, strict=False):
                    if has:
                        held.setdefault(blob, []).append(node)
        return held, silent
