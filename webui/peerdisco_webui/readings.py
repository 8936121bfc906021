"""What pages read from other nodes: shared by all tabs, and read less often if it takes long.

Nothing is read unless a page asks. A page waits briefly, and else shows the previous reading.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from aiohttp import web

from peerdisco_common.background import Spawn, background
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.rest.errors import ApiError, Unavailable

T = TypeVar("T")

KEPT_MAX = 64
WAIT_S = 0.2
POLLED_REST, ASKED_REST = 200, 20
"""A reading stays fresh for these multiples of its duration: for refreshes, and for counts."""
REST_S_MAX, COUNT_REST_S_MAX = 15.0, 3600.0

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Reading(Generic[T]):
    """The outcome of reading from other nodes: a value or an error; neither before the first."""

    value: T | None = None
    error: ApiError | None = None
    began: float = -math.inf
    took_s: float = 0.0


@dataclass(slots=True)
class _Slot:
    latest: Reading[Any] = field(default_factory=Reading)
    running: asyncio.Future[None] | None = None


class Readings:
    """Caches what pages read from other nodes, by key, and renews it in the background."""

    def __init__(self) -> None:
        self._slots: BoundedDict[Hashable, _Slot] = BoundedDict(KEPT_MAX)
        self._spawn: Spawn | None = None

    async def serve(self, _: web.Application) -> AsyncIterator[None]:
        """Read in the background while the application serves."""
        async with background() as self._spawn:
            yield

    async def get(
        self,
        key: Hashable,
        read: Callable[[], Awaitable[T]],
        *,
        is_polled: bool,
        is_count: bool = False,
        wait_s: float | None = WAIT_S,
        lasts_s: Callable[[T], float] | None = None,
    ) -> Reading[T]:
        """Return the latest reading; if a new one is due, start it and wait up to `wait_s`.

        Args:
            key: Identifies the reading in the cache.
            read: Reads the value, with a timeout of its own.
            is_polled: Whether an open tab is refreshing. Otherwise a new reading begins at once.
            is_count: Whether reading gets slower with more data; even a new page then reuses it.
            wait_s: The longest wait for a running read; None waits for its end.
            lasts_s: Returns how long a value stays fresh, in place of the rule by duration.
        """
        assert self._spawn is not None, "requests come while the application serves"
        slot = self._slots.use(key) or self._slots.setdefault(key, _Slot())
        if slot.running is not None and not (is_polled or is_count):
            # A read that is already running may predate a change: let it end, then start another.
            await asyncio.wait([slot.running], timeout=wait_s)
        latest = slot.latest
        share = POLLED_REST if is_polled else ASKED_REST * is_count
        longest_s = COUNT_REST_S_MAX if is_count and latest.error is None else REST_S_MAX
        rest_s = min(share * latest.took_s, longest_s)
        if lasts_s is not None:
            rest_s = 0.0 if latest.value is None else lasts_s(latest.value)
        due = latest.began + latest.took_s + rest_s
        if slot.running is None and asyncio.get_running_loop().time() >= due:
            slot.running = self._spawn(_renew(slot, read))
        if slot.running is not None:
            await asyncio.wait([slot.running], timeout=wait_s)
        return slot.latest


async def _renew(slot: _Slot, read: Callable[[], Awaitable[object]]) -> None:
    now = asyncio.get_running_loop().time
    began, value, problem = now(), None, None
    try:
        value = await read()
    except ApiError as error:
        problem = error
    except Exception as error:  # a failed read must not end the service
        if not isinstance(error, OSError):
            log.exception("reading_failed")
        problem = Unavailable(str(error) or "too few nodes respond")
    finally:
        slot.running = None
    slot.latest = Reading(value, problem, began, now() - began)
