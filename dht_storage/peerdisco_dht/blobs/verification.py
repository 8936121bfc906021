"""`Verifier`: checks a whole copy of a blob for corruption before anything relies on it.

Others rely on a copy when a process opens the file directly, when a tag references the blob, when
the blob is uploaded again, or when another node deletes its own copy because this one exists. A
copy may have become corrupt unnoticed, especially in the trash or as a cache.

A verified copy is trusted for a day. This is remembered only in memory, so a restart causes one
extra read. Scrubbing verifies every copy too, but takes two weeks.
"""

import asyncio
import math
from collections import Counter

from peerdisco_common.bounded import BoundedDict
from peerdisco_dht.blobs.blob_store import BlobStore, CorruptCopy
from peerdisco_dht.blobs.keyed_locks import KeyedLocks, counted
from peerdisco_dht.blobs.messages import Role
from peerdisco_dht.blobs.moving import UNPACED, Steps
from peerdisco_dht.pacing import Throttle

TRUSTED_S = 86400.0
TRUSTED_MAX = 250_000
"""Copies that are remembered as good; the least recently read are evicted first.

Each takes some 200 bytes of memory, all of them 50 MB. Jobs over more copies than that on one node
find none remembered, and read everything twice.
"""

PROMOTIONS_MAX = 4
"""Maximum concurrent verifications of copies that are to count as replicas.

A drain requests hundreds.
"""

DEPARTURES_MAX = 4
"""Maximum concurrent verifications for peers that want to delete their own copies."""


class Verifier:
    """Verifies the hashes of this node's blobs on demand, and caches the results.

    `throttle` limits the rate of verifications that no client is waiting for.
    """

    def __init__(self, blob_store: BlobStore, throttle: Throttle) -> None:
        self._blob_store = blob_store
        self._throttle = throttle
        self._locks = KeyedLocks()
        self._promotions = asyncio.Semaphore(PROMOTIONS_MAX)
        self._departures = asyncio.Semaphore(DEPARTURES_MAX)
        self._read_at: BoundedDict[str, float] = BoundedDict(TRUSTED_MAX)
        self._hurried: Counter[str] = Counter()
        """The blobs that a client is waiting for, whose verification is therefore not throttled."""

    async def is_good(self, blob: str, *, within_s: float = TRUSTED_S) -> bool:
        """Return True if this node has an intact copy of a blob. A corrupt copy is set aside.

        The whole copy is read, unless it was verified within the last `within_s` seconds.
        Concurrent callers share one read.
        """
        since = asyncio.get_running_loop().time() - within_s
        with counted(self._hurried, blob):
            return await self._is_good_since(blob, since, throttle=None)

    async def _is_good_since(self, blob: str, since: float, *, throttle: Throttle | None) -> bool:
        async with self._locks.hold(blob):
            if not self._blob_store.has_good(blob):
                return False
            if self._read_at.get(blob, -math.inf) > since:
                return True
            now = asyncio.get_running_loop().time()
            self._read_at.pop(blob, None)
            if not await self._read(blob, throttle):
                return False
            self._read_at[blob] = now
            return True

    async def may_count(self, blob: str, *, within_s: float = 0.0) -> bool:
        """Return True if the local copy of a blob can be trusted to serve as a replica.

        The copy's hashes are checked first if it is only a cache, or is marked for deletion. If
        `within_s` is given, any copy is checked that has not been checked in that many seconds.
        """
        row = self._blob_store.row(blob)
        counts = row is None or (row.role is Role.REPLICA and row.trashed is None)
        if counts and not within_s:
            return True
        async with self._promotions:
            return await self.is_good(blob, within_s=within_s or TRUSTED_S)

    async def may_skip_upload(self, blob: str, *, timeout_s: float) -> bool:
        """Return True if the local copy of a blob that is being uploaded again is intact.

        The copy is always read, because the client may delete its data after the upload. If that
        takes more than `timeout_s` seconds, the result is False, and the upload replaces the copy.
        """
        try:
            async with asyncio.timeout(timeout_s), self._promotions:
                return await self.is_good(blob, within_s=0.0)
        except TimeoutError:
            return False

    async def may_replace(self, blob: str, *, within_s: float) -> bool:
        """Verify the local copy of a blob before a peer deletes its own copy.

        Returns True if the local copy is intact.

        The copy is read at a limited rate, unless it was verified within `within_s` seconds.
        """
        # The time counts from now, and not from when the read begins. A caller that has timed out
        # asks again, and one read then serves all of its requests.
        since = asyncio.get_running_loop().time() - within_s
        async with self._departures:
            return await self._is_good_since(blob, since, throttle=self._throttle)

    async def _read(self, blob: str, throttle: Throttle | None) -> bool:
        """Read a local blob completely, and return True if it is intact.

        If it is corrupt or unreadable, other nodes are asked for a good copy.
        """
        chunks = self._blob_store.chunk_list(blob)
        if chunks is None:
            return False

        async def pace(size: int) -> None:
            if throttle is not None and blob not in self._hurried:
                await throttle.take(size)

        steps = Steps(throttle.step_bytes, pace) if throttle else UNPACED
        try:
            for index in await self._blob_store.verify_in_helper(blob, chunks, steps):
                await pace(len(await self._blob_store.read_chunk(blob, chunks, index)))
        except CorruptCopy:
            return False
        except OSError:
            if self._blob_store.holds(blob):
                self._blob_store.suspect(blob)
            return False
        return True
