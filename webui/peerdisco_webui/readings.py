"""A cache for the data that pages read from other nodes, shared by all browser tabs.

Nothing is read unless a page asks for it. The page waits briefly for a new value, and otherwise
shows the previous one. The longer a read takes, the less often it is repeated. For example, a read
that takes 50 ms is reused by automatic refreshes for 200 times as long, or 10 seconds.
"""

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable
from dataclasses import dataclass
from typing import Any

import msgspec
from aiohttp import web

from peerdisco_common.background import Spawn, background, loop_time
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.errors import ApiError, Unavailable

KEPT_MAX = 64
WAIT_S = 0.2
POLLED_FRESH_FACTOR = 200
"""Automatic refreshes reuse a value for this multiple of the time that it took to read."""
COUNT_FRESH_FACTOR = 20
"""A newly opened page reuses a count for this multiple of the time that it took to read."""
FRESH_S_MAX = 15.0
COUNT_FRESH_S_MAX = 3600.0

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Reading[T]:
    """The result of fetching data from other nodes: either a value or an error.

    Both are None until the first read ends.
    """

    value: T | None = None
    error: ApiError | None = None
    began: float = -math.inf
    took_s: float = 0.0


class _Entry(msgspec.Struct):
    latest: Reading[Any] = msgspec.field(default_factory=Reading)
    running: asyncio.Future[None] | None = None


class Readings:
    """Caches what pages read from other nodes, by key, and renews it in the background."""

    def __init__(self) -> None:
        self._entries: BoundedDict[Hashable, _Entry] = BoundedDict(KEPT_MAX)
        self._spawn: Spawn | None = None

    async def serve(self, _: web.Application) -> AsyncIterator[None]:
        """Allow reads to run in the background for as long as the application serves."""
        async with background() as self._spawn:
            yield

    async def get[T](
        self,
        key: Hashable,
        read: Callable[[], Awaitable[T]],
        *,
        is_polled: bool,
        is_count: bool = False,
        wait_s: float | None = WAIT_S,
        fresh_for_s: Callable[[T], float] | None = None,
    ) -> Reading[T]:
        """Return the latest cached result for a key.

        If a refresh is due, this starts it, and waits up to `wait_s` seconds for it.

        Args:
            key: Identifies the reading in the cache.
            read: Reads the value, with a timeout of its own.
            is_polled: Whether this is an automatic refresh of an open page. Otherwise, a new read
                starts at once.
            is_count: Whether the read gets slower as the data grows. If so, even a newly opened
                page reuses a recent value.
            wait_s: The longest wait for a running read; None waits for its end.
            fresh_for_s: Returns how long a value stays fresh. By default, this depends on how long
                the read took.
        """
        assert self._spawn is not None, "the application is not serving"
        entry = self._entries.use(key) or self._entries.setdefault(key, _Entry())
        if entry.running is not None and not (is_polled or is_count):
            # A read that is already running may predate a change: let it end, then start another.
            await asyncio.wait([entry.running], timeout=wait_s)
        latest = entry.latest
        if is_polled:
            fresh_factor = POLLED_FRESH_FACTOR
        elif is_count:
            fresh_factor = COUNT_FRESH_FACTOR
        else:
            fresh_factor = 0
        longest_s = COUNT_FRESH_S_MAX if is_count and latest.error is None else FRESH_S_MAX
        fresh_s = min(fresh_factor * latest.took_s, longest_s)
        if fresh_for_s is not None:
            fresh_s = 0.0 if latest.value is None else fresh_for_s(latest.value)
        due = latest.began + latest.took_s + fresh_s
        if entry.running is None and loop_time() >= due:
            entry.running = self._spawn(_renew(entry, read))
        if entry.running is not None:
            await asyncio.wait([entry.running], timeout=wait_s)
        return entry.latest


async def _renew(entry: _Entry, read: Callable[[], Awaitable[object]]) -> None:
    """Call `read`, and store its value or its error in the cache entry."""
    began = loop_time()
    value = None
    problem = None
    try:
        value = await read()
    except ApiError as error:
        problem = error
    except Exception as error:  # a failed read must not end the service
        if not isinstance(error, OSError):
            log.exception("reading_failed")
        problem = Unavailable(str(error) or "too few nodes respond")
    finally:
        entry.running = None
    entry.latest = Reading(value, problem, began, loop_time() - began)
