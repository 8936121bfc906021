"""Rate limits of background work, which are lower while there is foreground work.

Repair and scrub take their bytes from a `Throttle` before they move them. While clients put or read
blobs through this node, or tasks run on it, the busy rate applies; a moment after the last of them
the full one, so that an idle node rebuilds as fast as it can.

`Pace` never reads a clock; `Traffic` and `Throttle` know the loop's clock.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import TypeVar

T = TypeVar("T")

STEP = 1000
"""Items that a loop may handle before other tasks have their turn."""
QUIET_S = 1.0
"""How long the foreground counts as busy after its last operation."""
STEP_S = 0.125
"""Movers are given the bytes of this time at once."""
WAIT_S_MAX = 5.0
"""The longest wait for the next piece: a transfer without progress would time out."""


async def in_steps(items: Iterable[T]) -> AsyncIterator[T]:
    """Yield the items, with a turn for other tasks after every STEP: millions take seconds."""
    for number, item in enumerate(items, 1):
        yield item
        if number % STEP == 0:
            await asyncio.sleep(0)


class Pace:
    """A rate limiter whose rate may differ from one reservation to the next."""

    def __init__(self) -> None:
        self._free_at = 0.0

    def reserve(self, size: int, rate: int, now: float) -> float:
        """Reserve time for `size` bytes at `rate` bytes per second; return the seconds to wait."""
        wait_s = min(WAIT_S_MAX, max(0.0, self._free_at - now))
        self._free_at = now + wait_s + size / rate
        return wait_s


class Traffic:
    """Knows whether this node has foreground work; `also` reports work other than for blobs."""

    def __init__(self, also: Callable[[], bool] = lambda: False) -> None:
        self._also = also
        self._running = 0
        self._ended = -QUIET_S

    @contextmanager
    def foreground(self) -> Iterator[None]:
        """Count the block as foreground work."""
        loop = asyncio.get_running_loop()  # an abandoned generator ends the block outside of it
        self._running += 1
        try:
            yield
        finally:
            self._running -= 1
            self._ended = loop.time()

    def busy(self, now: float) -> bool:
        """Whether foreground work is under way, or ended a moment ago."""
        return self._running > 0 or now - self._ended < QUIET_S or self._also()


class Throttle:
    """Limits one kind of background work on this node.

    Args:
        bytes_per_s: The limit without foreground work.
        busy_bytes_per_s: The limit while there is foreground work.
    """

    def __init__(self, traffic: Traffic, bytes_per_s: int, busy_bytes_per_s: int) -> None:
        self._traffic = traffic
        self._full = bytes_per_s
        self._busy = min(bytes_per_s, busy_bytes_per_s)
        self._pace = Pace()
        self.step_bytes = int(self._busy * STEP_S)

    async def take(self, size: int, *, hurry: bool = False) -> None:
        """Wait until this many bytes may move; with `hurry` the full rate always applies."""
        now = asyncio.get_running_loop().time()
        rate = self._busy if self._traffic.busy(now) and not hurry else self._full
        wait_s = self._pace.reserve(size, rate, now)
        if wait_s:
            await asyncio.sleep(wait_s)
