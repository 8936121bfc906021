"""`TagTree`: presents tags as folders, split at `:`, and computes the size of each folder.

A blob counts once per folder. Computing sizes requires reading every tag, which is slow in a large
cluster. So a count runs in the background, and its result is cached for all folders below its
prefix. It starts only on request, and is abandoned if nobody asks for it any more. Quotas do not
use these counts.
"""

import asyncio
import heapq
import math
from collections.abc import Mapping, Sequence

import msgspec

from peerdisco_common.background import loop_time
from peerdisco_dht.capacity.usage import BLOBS_MAX, Usage
from peerdisco_dht.context import Background
from peerdisco_dht.errors import Limit, StorageError, Unavailable
from peerdisco_dht.pacing import STEP, in_steps
from peerdisco_dht.tags.head import check_name

SEPARATOR = ":"
ROWS_MAX = 1_000_000
"""Maximum number of tags and folders in one count."""
COUNTS_MAX = 8
"""Maximum number of prefixes with cached counts. The smallest count is evicted first."""
FRESH_S = 2.0
FRESH_SHARE = 20
"""A count is fresh for FRESH_S, or for this multiple of its duration if that is longer."""
UNWATCHED_S = 30.0
"""A count that nobody has asked for during this time is given up."""
KEPT_S = 3600.0
"""A finished count is dropped after this time."""


class Child(msgspec.Struct, frozen=True, gc=False):  # gc=False: there may be a million instances
    """The totals for one tag, or for a folder, which consists of all tags with a common prefix.

    Attributes:
        unknown: The number of blobs whose size is unknown, and is missing from `bytes`.
    """

    name: str
    is_folder: bool
    tags: int
    bytes: int
    unknown: int


class Level(msgspec.Struct, frozen=True):
    """A folder's totals, and its direct children sorted both by name and by size."""

    total: Child
    by_name: Sequence[Child] = ()
    largest_first: Sequence[Child] = ()


class Counted(msgspec.Struct, frozen=True):
    """The last counted sizes for one folder of tags, and the progress of any recount.

    Attributes:
        level: The folder's contents, or None until the first count has finished.
        age_s: The seconds since the count that produced `level` began.
        tags_read: The number of tags that the running count has read, or None if none is running.
        problem: The error of the latest count, or empty if it succeeded.
    """

    level: Level | None
    age_s: float
    tags_read: int | None
    problem: str


class _Count(msgspec.Struct):
    """The cached folder sizes for one prefix, and the state of any recount in progress."""

    levels: Mapping[str, Level] = msgspec.field(default_factory=dict)
    began: float = 0.0
    ended: float = -math.inf
    fresh_s: float = 0.0
    asked_at: float = 0.0
    running: asyncio.Task[None] | None = None
    tags_read: int = 0
    error: StorageError | None = None
    expiry: asyncio.TimerHandle | None = None

    def fresh_until(self, fresh_factor: float) -> float:
        return self.ended + max(FRESH_S, fresh_factor * self.fresh_s)


class TagTree:
    """Computes and caches the sizes of tags, grouped into folders by their name prefixes."""

    def __init__(self, usage: Usage, background: Background) -> None:
        self._usage = usage
        self._background = background
        self._counts: dict[str, _Count] = {}

    async def level(
        self, prefix: str, *, wait_s: float, refresh: bool = False, fresh_factor: float = 1.0
    ) -> Counted:
        """Return the sizes of the tags and folders directly under `prefix`.

        Sizes are cached, and `fresh_factor` multiplies the time for which they stay valid. If they
        have expired or `refresh` is set, a recount starts, and this waits up to `wait_s` seconds
        for it.

        If the recount fails, the cached sizes are returned. If there are none, its error is raised.
        """
        if prefix:
            check_name(prefix)
        known = self._find_newest(prefix)
        own = self._counts.get(prefix)
        fresh_until = max(
            (count.fresh_until(fresh_factor) for count in (known, own) if count), default=0.0
        )
        if (refresh or loop_time() >= fresh_until) and not (own and own.running):
            own = self._start_count(prefix)
        if own is not None and own.running is not None:
            own.asked_at = loop_time() + wait_s
            await asyncio.wait([own.running], timeout=wait_s)
        known = self._find_newest(prefix)
        error = own.error if own else None
        tags_read = own.tags_read if own and own.running else None
        if known is None:
            if error is not None:
                raise error.with_traceback(None)
            return Counted(level=None, age_s=0.0, tags_read=tags_read or 0, problem="")
        level = known.levels.get(prefix) or Level(
            Child(prefix, is_folder=True, tags=0, bytes=0, unknown=0)
        )
        return Counted(level, loop_time() - known.began, tags_read, str(error or ""))

    def _find_newest(self, prefix: str) -> _Count | None:
        """Return the newest finished count of tag sizes that includes the folder `prefix`.

        The result is None if there is no such count.
        """
        covering = [
            count
            for root, count in self._counts.items()
            if count.levels
            and (root == prefix or (prefix.startswith(root) and prefix.endswith(SEPARATOR)))
        ]
        return max(covering, key=lambda count: count.began, default=None)

    def _start_count(self, prefix: str) -> _Count:
        if prefix not in self._counts and len(self._counts) >= COUNTS_MAX:
            idle = [root for root, count in self._counts.items() if count.running is None]
            if not idle:
                raise Unavailable(
                    f"this node is already counting the disk usage of {COUNTS_MAX} prefixes; "
                    "retry in a moment"
                )
            self._drop(min(idle, key=lambda root: self._counts[root].tags_read))
        count = self._counts.setdefault(prefix, _Count())
        count.running = self._background.start(self._count(prefix, count))
        count.tags_read = 0
        count.error = None
        if count.expiry is not None:
            count.expiry.cancel()
        return count

    def _drop(self, prefix: str) -> None:
        if (expiry := self._counts.pop(prefix).expiry) is not None:
            expiry.cancel()

    async def _count(self, prefix: str, count: _Count) -> None:
        loop = asyncio.get_running_loop()
        began = loop.time()
        builder = _Builder(prefix)
        after: str | None = ""
        try:
            while after is not None:
                if loop.time() > count.asked_at + UNWATCHED_S:
                    return
                tags, after = await self._usage.page(prefix, after, is_for_display=True)
                await builder.add(tags, self._usage)
                count.tags_read += len(tags)
            count.levels = await builder.finish()
            count.began = began
        except StorageError as error:
            count.error = error
        finally:
            count.running = None
            count.expiry = loop.call_later(KEPT_S, self._drop, prefix)
        share = 1 if count.error else FRESH_SHARE
        count.ended = loop.time()
        count.fresh_s = share * (loop.time() - began)


class _Folder(msgspec.Struct):
    """The running totals of a folder or tag while its blobs are being counted."""

    name: str
    tags: int = 0
    bytes: int = 0
    unknown: int = 0
    blobs: dict[str, None] = msgspec.field(default_factory=dict)
    children: list[Child] = msgspec.field(default_factory=list)

    def add(self, blob: str, size: int) -> None:
        if blob not in self.blobs:
            self.blobs[blob] = None
            self.bytes += max(size, 0)
            self.unknown += size < 0

    def child(self, *, is_folder: bool) -> Child:
        return Child(self.name, is_folder, self.tags, self.bytes, self.unknown)


class _Builder:
    """Computes the totals of nested folders from tags that arrive sorted by name."""

    def __init__(self, prefix: str) -> None:
        self._open = [_Folder(prefix)]
        self._levels: dict[str, Level] = {}
        self._rows = 0
        self._steps = 0

    async def add(self, tags: Mapping[str, tuple[str, Sequence[str]]], usage: Usage) -> None:
        """Add the next page of tags, given as a mapping from name to (owner, blob IDs)."""
        named: dict[str, None] = {}
        async for blob in in_steps(blob for _, blobs in tags.values() for blob in blobs):
            named[blob] = None
        sizes = await usage.sizes(list(named))
        for name, (_, blobs) in tags.items():
            await self._enter(name)
            tag = _Folder(name)
            for folder in (*self._open, tag):
                folder.tags += 1
                for blob in blobs:
                    folder.add(blob, sizes.get(blob, -1))
                    self._steps += 1
                    if self._steps % STEP == 0:
                        await asyncio.sleep(0)
            self._open[-1].children.append(tag.child(is_folder=False))
            self._rows += 1
        if self._rows > ROWS_MAX or len(self._open[0].blobs) > BLOBS_MAX:
            raise Limit("too many tags or blobs to count: use a narrower prefix")

    async def finish(self) -> Mapping[str, Level]:
        while self._open:
            await self._close()
        return self._levels

    async def _enter(self, tag: str) -> None:
        """Update the stack of open folders, so that it ends with the folder that contains `tag`.

        The totals of the folders that are closed are then complete.
        """
        while not tag.startswith(self._open[-1].name):
            await self._close()
        while end := tag.find(SEPARATOR, len(self._open[-1].name)) + 1:
            self._open.append(_Folder(tag[:end]))
            self._rows += 1

    async def _close(self) -> None:
        folder = self._open.pop()
        total = folder.child(is_folder=True)
        children = tuple(folder.children)
        self._levels[folder.name] = Level(total, children, await _sort_by_size(children))
        if self._open:
            self._open[-1].children.append(total)


async def _sort_by_size(children: Sequence[Child]) -> Sequence[Child]:
    """Return `children` with the largest first, yielding to the event loop while sorting."""

    def key(child: Child) -> int:
        return -child.bytes

    if len(children) <= STEP:
        return tuple(sorted(children, key=key))
    runs = []
    for start in range(0, len(children), STEP):
        runs.append(sorted(children[start : start + STEP], key=key))
        await asyncio.sleep(0)
    return tuple([child async for child in in_steps(heapq.merge(*runs, key=key))])
