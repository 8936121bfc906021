"""Measures this node's free disk space, and decides what to refuse when it runs low.

Below the *low* mark, a node accepts no new copies, except small ones that jobs need in order to
finish. Writers and repair use another node instead, and repair moves those copies back later. The
node also evicts its caches, oldest first.

Below the *read-only* mark, a node accepts no copies at all, and rejects clients' uploads. Reading,
deleting, changing tags and garbage collection always continue, using the space that remains.
"""

import asyncio
import enum
import logging
from collections.abc import Awaitable, Callable, Collection, Sequence
from itertools import batched

from peerdisco_common.background import loop_time
from peerdisco_common.codec import Message
from peerdisco_dht.blobs.blob_store import BlobStore
from peerdisco_dht.blobs.messages import BATCH_MAX, Role, Where
from peerdisco_dht.config import StorageConfig
from peerdisco_dht.errors import StorageFull
from peerdisco_dht.ports import Disk, Members, NodeId

logger = logging.getLogger(__name__)

AGE_S = 1.0
"""The free space is measured again when the last measurement is older than this."""
FREE_BYTES_PER_REQUEST = 1 << 20
"""A measurement serves one request for each MiB that was free. Small blobs are stored in the index,
and could otherwise fill a disk between two measurements, which would stop the node."""
EVICTION_INTERVAL_S = 30.0
EVICTION_PAUSE = 4
"""The pause between two scans for caches, as a multiple of a scan's duration."""
EVICTIONS_MAX = 20_000
"""Maximum number of caches that are evicted after one scan."""
PAGE_ROWS = 500
CACHE_IDLE_S = 600.0
"""A cache that was made or used for a put more recently is not evicted: it may be in use."""


class SpaceState(enum.StrEnum):
    """Whether a node has enough free disk space, is low on space, or is too full for any writes."""

    OK = "ok"
    LOW = "low"
    """The node accepts no new replicas, except small vital blobs."""
    READ_ONLY = "read-only"
    """The node accepts neither new replicas nor uploads from clients."""


class Space(Message, frozen=True, array_like=True):
    """The size and free space of the file system that holds a node's data.

    Attributes:
        total: The size in bytes, or 0 before the first measurement.
        free: The number of free bytes.
    """

    total: int = 0
    free: int = 0
    state: SpaceState = SpaceState.OK


def state_of(free: int, total: int, config: StorageConfig) -> SpaceState:
    """Classify a file system with `free` of `total` bytes free as OK, low or read-only."""
    if free < min(config.read_only_bytes, int(config.read_only_share * total)):
        return SpaceState.READ_ONLY
    if free < _low_mark(total, config):
        return SpaceState.LOW
    return SpaceState.OK


def _low_mark(total: int, config: StorageConfig) -> int:
    return min(config.low_bytes, int(config.low_share * total))


class DiskSpace:
    """Monitors this node's free disk space, and decides whether new blobs are accepted."""

    def __init__(self, disk: Disk, config: StorageConfig) -> None:
        self._disk = disk
        self._config = config
        self._asked_at = -AGE_S
        self._requests = 0
        self._where = ""
        self._change_listeners: list[Callable[[], None]] = []
        self.space = Space()

    def on_change(self, listener: Callable[[], None]) -> None:
        """Call `listener` whenever a measurement finds the disk in another `SpaceState`."""
        self._change_listeners.append(listener)

    @property
    def usable_bytes(self) -> int:
        """The number of bytes that can be stored before space is low, or -1 if not yet measured."""
        free = self.space.free
        total = self.space.total
        return max(0, free - _low_mark(total, self._config)) if total else -1

    async def measure(self) -> Space:
        """Return the disk's space, measuring it again if the last result may be outdated."""
        now = loop_time()
        self._requests += 1
        is_used_up = self.space.free < self._requests * FREE_BYTES_PER_REQUEST
        if is_used_up or now - self._asked_at >= AGE_S:
            self._requests = 0
            self._asked_at = now
            try:
                found = await self._disk.space()
            except OSError as error:
                logger.warning(f"event=disk_space_unknown error={error}")
                return self.space
            state = state_of(found.free_bytes, found.total_bytes, self._config)
            has_changed = state is not self.space.state
            self._where = found.where
            self.space = Space(found.total_bytes, found.free_bytes, state)
            if has_changed:
                logger.warning(f"event=disk_space state={state} free={found.free_bytes}")
                for listener in self._change_listeners:
                    listener()
        return self.space

    async def measure_again(self) -> None:
        """Measure the space at once, because files were deleted."""
        self._asked_at = -AGE_S
        await self.measure()

    async def check_put(self) -> None:
        """Raise StorageFull if this node's disk is too full to accept an upload."""
        space = await self.measure()
        if space.state is SpaceState.READ_ONLY:
            raise StorageFull(
                f"the disk of this node is full: {self._where or 'it'} has {space.free >> 20} "
                f"of {space.total >> 20} MB free. Free some space, or use another node."
            )

    async def explain_refusal(self, vital: bool) -> str:
        """Return the reason why this node has no space for another replica, or "" if it has.

        A `vital` blob is still accepted when space is low, but not when the node is read-only.
        """
        space = await self.measure()
        if space.state is SpaceState.OK or (vital and space.state is SpaceState.LOW):
            return ""
        return f"low disk space: {space.free} of {space.total} bytes free"


def list_writable(me: NodeId, members: Members, disk_space: DiskSpace) -> list[NodeId]:
    """List the live nodes that may receive new blobs.

    This node is left out while its disk is too full. Other nodes are not checked.
    """
    alive = members.alive()
    if disk_space.space.state is SpaceState.OK:
        return alive
    return [node for node in alive if node != me]


class Evictor:
    """Deletes cached copies of blobs when this node is low on space.

    A cached copy may be the last readable one, so it is deleted only if another node has a replica
    of the blob. That replica is not verified first, because durability never depends on caches.

    On a node that takes no part in garbage collection, expired caches are deleted as well.
    Otherwise, repair could use them to restore blobs that were deleted as garbage.
    """

    def __init__(
        self,
        disk_space: DiskSpace,
        blob_store: BlobStore,
        replicated_elsewhere: Callable[[Sequence[str]], Awaitable[Collection[str]]],
        is_swept: Callable[[], bool],
        wall_time: Callable[[], float],
        lease_s: float,
    ) -> None:
        self._disk_space = disk_space
        self._blob_store = blob_store
        self._replicated_elsewhere = replicated_elsewhere
        self._is_swept = is_swept
        self._wall_time = wall_time
        self._lease_s = lease_s

    async def run(self) -> None:
        """Check the free space periodically, until cancelled."""
        while True:
            took_s = 0.0
            try:
                is_low = (await self._disk_space.measure()).state is not SpaceState.OK
                if is_low or not self._is_swept():
                    began = loop_time()
                    now = self._wall_time()
                    newest = now + self._lease_s - CACHE_IDLE_S if is_low else now
                    caches = await self._find_caches(newest)
                    took_s = loop_time() - began
                    await self._evict(caches, until_ok=is_low)
            except OSError as error:
                logger.warning(f"event=eviction_interrupted error={error}")
            await asyncio.sleep(max(EVICTION_INTERVAL_S, EVICTION_PAUSE * took_s))

    async def _find_caches(self, newest: float) -> list[str]:
        """List the cached blobs that may be evicted, oldest first.

        These are the blobs whose leases expire no later than the wall time `newest`.
        """
        caches: list[tuple[float, str]] = []
        for rows in self._blob_store.pages(PAGE_ROWS):
            caches += [
                (row.lease, blob)
                for blob, row in rows
                if row.role is Role.CACHE and row.where is not Where.NOWHERE and row.lease <= newest
            ]
            if len(caches) >= 2 * EVICTIONS_MAX:
                caches = sorted(caches)[:EVICTIONS_MAX]
            await asyncio.sleep(0)
        return [blob for _, blob in sorted(caches)[:EVICTIONS_MAX]]

    async def _evict(self, caches: Sequence[str], *, until_ok: bool) -> None:
        """Delete cached copies of blobs, but only if another node has a replica of the blob.

        With `until_ok`, stop as soon as this node has enough free space.
        """
        for batch in batched(caches, BATCH_MAX, strict=False):
            held = await self._replicated_elsewhere(batch)
            for blob in (blob for blob in batch if blob in held):
                if until_ok and (await self._disk_space.measure()).state is SpaceState.OK:
                    return
                if await self._blob_store.evict(blob):
                    logger.info(f"event=cache_evicted blob={blob}")
