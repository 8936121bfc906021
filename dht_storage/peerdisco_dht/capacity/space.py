"""How full this node's disk is, and what it therefore refuses.

Below the *low* mark a node accepts no new copies, except small ones that jobs need to finish:
writers and repair use the next node in the blob's order, and repair moves the copies back later.
Caches are evicted, the oldest first. Below the *read-only* mark it accepts none, and clients cannot
put blobs through it. Reading, deleting, tags and garbage collection always continue: space is
reserved.

`state_of` applies these rules, and `DiskSpace` asks the disk, at most once a second.
"""

from __future__ import annotations

import asyncio
import enum
import logging
from collections.abc import Awaitable, Callable, Collection, Sequence

from peerdisco_common.codec import Message
from peerdisco_dht.blobs.blob_store import BlobStore
from peerdisco_dht.blobs.messages import BATCH_MAX, Role, Where
from peerdisco_dht.config import StorageConfig
from peerdisco_dht.errors import StorageFull
from peerdisco_dht.ports import Address, Disk, Members, NodeId

logger = logging.getLogger(__name__)

AGE_S = 1.0
"""The disk is asked again when the last measurement is older."""
EVICTION_INTERVAL_S = 30.0
EVICTION_PAUSE = 4
"""The pause between two scans, as a multiple of their duration: they may take minutes."""
EVICTIONS_MAX = 20_000
"""Maximum number of caches that are evicted after one scan."""
PAGE_ROWS = 500
CACHE_IDLE_S = 600.0
"""A cache that was made or used for a put more recently is not evicted: it may be in use."""


class SpaceState(enum.StrEnum):
    """How a node reacts to the amount of free space."""

    OK = "ok"
    LOW = "low"
    """Accepts no new copies."""
    READ_ONLY = "read-only"
    """Accepts neither new copies nor puts of clients."""


class Space(Message, frozen=True, array_like=True):
    """The file system of a node's data directory.

    Attributes:
        total: The size in bytes; 0 before the first measurement.
        free: The free bytes.
    """

    total: int = 0
    free: int = 0
    state: SpaceState = SpaceState.OK


def state_of(free: int, total: int, config: StorageConfig) -> SpaceState:
    """The state of a file system with this much free space."""
    if free < min(config.read_only_bytes, int(config.read_only_share * total)):
        return SpaceState.READ_ONLY
    if free < _low_mark(total, config):
        return SpaceState.LOW
    return SpaceState.OK


def _low_mark(total: int, config: StorageConfig) -> int:
    return min(config.low_bytes, int(config.low_share * total))


class DiskSpace:
    """Measures the free space of this node's disk, and says what must be refused."""

    def __init__(self, disk: Disk, config: StorageConfig) -> None:
        self._disk = disk
        self._config = config
        self._asked_at = -AGE_S
        self._where = ""
        self.space = Space()

    @property
    def usable_bytes(self) -> int:
        """The free space above the low mark, as last measured; -1 before that."""
        free, total = self.space.free, self.space.total
        return max(0, free - _low_mark(total, self._config)) if total else -1

    async def measure(self) -> Space:
        """Return the disk's space, measuring it again if the last result is older than AGE_S."""
        now = asyncio.get_running_loop().time()
        if now - self._asked_at >= AGE_S:
            self._asked_at = now
            try:
                found = await self._disk.space()
            except OSError as error:
                logger.warning(f"event=disk_space_unknown error={error}")
                return self.space
            state = state_of(found.free_bytes, found.total_bytes, self._config)
            if state is not self.space.state:
                logger.warning(f"event=disk_space state={state} free={found.free_bytes}")
            self._where = found.where
            self.space = Space(found.total_bytes, found.free_bytes, state)
        return self.space

    async def check_put(self) -> None:
        """Raises StorageFull when no blob may be put through this node."""
        space = await self.measure()
        if space.state is SpaceState.READ_ONLY:
            raise StorageFull(
                f"the disk of this node is full: {self._where or 'it'} has {space.free >> 20} "
                f"of {space.total >> 20} MB free. Free some space, or use another node."
            )

    async def refusal(self, vital: bool) -> str:
        """Why this node takes no new copy; empty when it does."""
        space = await self.measure()
        if space.state is SpaceState.OK or (vital and space.state is SpaceState.LOW):
            return ""
        return f"low disk space: {space.free} of {space.total} bytes free"


class WritableMembers:
    """The members that a writer may choose: without this node while it accepts no new copies."""

    def __init__(self, me: NodeId, members: Members, disk_space: DiskSpace) -> None:
        self._me = me
        self._members = members
        self._disk_space = disk_space

    def alive(self) -> list[NodeId]:
        alive = self._members.alive()
        if self._disk_space.space.state is SpaceState.OK:
            return alive
        return [node for node in alive if node != self._me]

    def address_of(self, node: NodeId) -> Address | None:
        return self._members.address_of(node)


class Evictor:
    """Evicts caches while space is low, and expired ones on nodes that garbage collections skip.

    Garbage collections sweep only nodes that may be replicas. Elsewhere a cache would outlive the
    replicas, and repair would take it for the last copy and restore them.

    A cache may be the last readable copy: it is evicted only when a replica confirms that it has
    one.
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
        loop = asyncio.get_running_loop()
        while True:
            took_s = 0.0
            try:
                is_low = (await self._disk_space.measure()).state is not SpaceState.OK
                if is_low or not self._is_swept():
                    began = loop.time()
                    now = self._wall_time()
                    newest = now + self._lease_s - CACHE_IDLE_S if is_low else now
                    caches = await self._find(newest)
                    took_s = loop.time() - began
                    await self._evict(caches, until_ok=is_low)
            except OSError as error:
                logger.warning(f"event=eviction_interrupted error={error}")
            await asyncio.sleep(max(EVICTION_INTERVAL_S, EVICTION_PAUSE * took_s))

    async def _find(self, newest: float) -> list[str]:
        """Caches whose lease ends no later than `newest`, the oldest first."""
        caches: list[tuple[float, str]] = []
        after = ""
        while rows := self._blob_store.scan(after, PAGE_ROWS):
            after = rows[-1][0]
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
        """Evict caches of blobs that a replica has."""
        for start in range(0, len(caches), BATCH_MAX):
            some = caches[start : start + BATCH_MAX]
            held = await self._replicated_elsewhere(some)
            for blob in (blob for blob in some if blob in held):
                if until_ok and (await self._disk_space.measure()).state is SpaceState.OK:
                    return
                if await self._blob_store.evict(blob):
                    logger.info(f"event=cache_evicted blob={blob}")
