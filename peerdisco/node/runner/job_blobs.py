"""Caches the blobs that many tasks of a job read, so that the tasks on a node share one copy."""

import asyncio
from collections.abc import AsyncIterator, Container, Iterable, Sequence
from contextlib import asynccontextmanager, suppress

import msgspec

from peerdisco.machine import Disk
from peerdisco.node.runner.config import ExecutionConfig
from peerdisco.node.runner.large_inputs import copy_blob
from peerdisco.node.runner.paths import shared_directory
from peerdisco.node.runner.spool import Spool
from peerdisco_common.background import each
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.urls import blob_id
from peerdisco_dht import Blobs

SMALL_BLOBS_MAX = 128
SMALL_BLOB_BYTES_MAX = 256 << 10
"""How many blobs are also kept in memory, and up to which size."""


class _Copy(msgspec.Struct):
    """A cached copy of a blob that has no replica on this node.

    Attributes:
        lock: Keeps concurrent attempts from fetching the blob twice.
        path: The path of the copy, or of the partial file that a cancelled fetch has left.
        size: The size in bytes, or 0 until the copy is complete.
        users: How many attempts are using the copy. A copy in use is never evicted.
    """

    lock: asyncio.Lock = msgspec.field(default_factory=asyncio.Lock)
    path: str = ""
    size: int = 0
    users: int = 0


class JobBlobs:
    """A disk cache of the blobs that a job's tasks share, with least-recently-used eviction.

    A job's cached blobs are dropped when the job ends.
    """

    def __init__(self, disk: Disk, blobs: Blobs, config: ExecutionConfig) -> None:
        self._disk = disk
        self._blobs = blobs
        self._config = config
        self._copies: dict[tuple[str, str], _Copy] = {}
        self._bytes = 0
        self._fetches = 0
        self._small: BoundedDict[tuple[str, str], bytes] = BoundedDict(SMALL_BLOBS_MAX)

    async def read(self, job: str, url: str) -> bytes:
        """Return the contents of a blob. Raises blob storage errors and OSError."""
        data = self._small.use((job, url))
        if data is None:
            async with self.hold(job, [url]) as paths:
                data = await self._disk.read(paths[url])
            if len(data) <= SMALL_BLOB_BYTES_MAX:
                self._small[job, url] = data
        return data

    @asynccontextmanager
    async def hold(
        self, job: str, urls: Sequence[str], hashed: Container[str] = ()
    ) -> AsyncIterator[dict[str, str]]:
        """Make blobs available on this node for the `with` block, and yield their paths by URL.

        For the URLs in `hashed`, this does not verify a replica that is already on this node. The
        code that reads the file must check its hash; see `find_damaged`. Raises blob storage errors
        and OSError.
        """
        paths: dict[str, str] = {}
        used: list[_Copy] = []

        async def find(url: str) -> None:
            is_cached = (job, url) in self._copies and self._copies[job, url].size
            path_of = self._blobs.unverified_path if url in hashed else self._blobs.local_path
            path = None if is_cached else await path_of(blob_id(url))
            if path:
                paths[url] = path
                return
            # Inserting the copy again moves it to the end of the eviction order.
            copy = self._copies[job, url] = self._copies.pop((job, url), _Copy())
            copy.users += 1
            used.append(copy)
            async with copy.lock:
                # A job that was forgotten may come back while its directory is being removed.
                if not copy.size or await self._disk.size(copy.path) != copy.size:
                    await self._fetch(job, url, copy)
            paths[url] = copy.path

        try:
            await each(urls, find, self._config.fetches_max)
            await self._trim()
            yield paths
        finally:
            for copy in used:
                copy.users -= 1

    async def find_damaged(self, job: str, urls: Iterable[str]) -> str | None:
        """Verify the local replicas of these blobs, and return the URL of a corrupt one, if any.

        Corrupt replicas are quarantined.
        """
        replicas = [url for url in urls if (job, url) not in self._copies]
        damaged = [url for url in replicas if await self._blobs.local_path(blob_id(url)) is None]
        return next(iter(damaged), None)

    def forget(self, job: str) -> None:
        """Drop an ended job's blobs from the cache's index, without deleting their files.

        The files are deleted later, together with the job's directory.
        """
        for key in [key for key in self._copies if key[0] == job]:
            self._bytes -= self._copies.pop(key).size
        for key in [key for key in self._small if key[0] == job]:
            del self._small[key]

    async def _fetch(self, job: str, url: str, copy: _Copy) -> None:
        self._resize((job, url), copy, 0)
        await self._remove(copy)
        self._fetches += 1
        spool = Spool(self._disk, shared_directory(job), self._config.spool_bytes_max)
        name = str(self._fetches)
        copy.path = f"{spool.directory}/{name}"
        try:
            async with spool.creating(name) as file:
                await copy_blob(self._blobs, blob_id(url), file)
        except Exception:
            await self._remove(copy)
            raise
        self._resize((job, url), copy, file.size)

    def _resize(self, key: tuple[str, str], copy: _Copy, size: int) -> None:
        if self._copies.get(key) is copy:  # otherwise the copy's job has been forgotten
            self._bytes += size - copy.size
        copy.size = size

    async def _trim(self) -> None:
        """Shrink the cache to its size limit, evicting the least recently used idle blobs."""
        while self._bytes > self._config.shared_bytes_max:
            key = next((key for key, copy in self._copies.items() if not copy.users), None)
            if key is None:
                return
            copy = self._copies.pop(key)
            self._bytes -= copy.size
            await self._remove(copy)

    async def _remove(self, copy: _Copy) -> None:
        if copy.path:
            with suppress(OSError):  # at the latest, the file is removed with its job
                await self._disk.remove(copy.path)
