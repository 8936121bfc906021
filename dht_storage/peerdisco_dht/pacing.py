"""Rate limits for background work, so that it does not slow down clients and jobs.

Repair and scrubbing ask a `Throttle` for permission before they move data. A lower rate applies
while the node serves clients or runs tasks. The full rate returns a moment afterwards, so that an
idle node rebuilds lost replicas as fast as it can.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import contextmanager

STEP = 1000
"""How many items a loop may handle before it yields to the event loop."""
QUIET_S = 1.0
"""How long the node still counts as busy after its last foreground operation."""
STEP_S = 0.125
"""A transfer process is granted this many seconds' worth of bytes at a time."""
WAIT_S_MAX = 5.0
"""The longest pause that a throttle imposes. With longer pauses, transfers would time out."""


async def in_steps[T](items: Iterable[T]) -> AsyncIterator[T]:
    """Iterate over `items`, and let other tasks run after every STEP items.

    Use this in long loops, which would otherwise block the event loop for seconds.
    """
    for number, item in enumerate(items, 1):
        yield item
        if number % STEP == 0:
            await asyncio.sleep(0)


class RateLimiter:
    """A rate limiter whose rate may differ from one reservation to the next."""

    def __init__(self) -> None:
        self._free_at = 0.0

    def reserve(self, size: int, rate: int, now: float) -> float:
        """Reserve bandwidth for `size` bytes, and return the seconds to wait before using it.

        `rate` is the current limit in bytes per second.
        """
        wait_s = min(WAIT_S_MAX, max(0.0, self._free_at - now))
        self._free_at = now + wait_s + size / rate
        return wait_s


class Traffic:
    """Tracks whether this node is busy with foreground work, such as serving clients.

    Args:
        has_other_work: Returns True while the node is busy with something else, such as tasks.
    """

    def __init__(self, has_other_work: Callable[[], bool] = lambda: False) -> None:
        self._has_other_work = has_other_work
        self._running = 0
        self._ended_at = -QUIET_S

    @contextmanager
    def foreground(self) -> Iterator[None]:
        """Mark the node as busy for the duration of a `with` block."""
        # Fetch the loop now, because an abandoned generator may leave the block outside the loop.
        loop = asyncio.get_running_loop()
        self._running += 1
        try:
            yield
        finally:
            self._running -= 1
            self._ended_at = loop.time()

    def is_busy(self, now: float) -> bool:
        """Return True if foreground work is in progress, or ended less than QUIET_S seconds ago."""
        return self._running > 0 or now - self._ended_at < QUIET_S or self._has_other_work()


class Throttle:
    """Limits the bandwidth of one kind of background work, such as repair, on this node.

    Args:
        bytes_per_s: The limit while the node is otherwise idle.
        busy_bytes_per_s: The limit while the node serves clients or runs tasks.
    """

    def __init__(self, traffic: Traffic, bytes_per_s: int, busy_bytes_per_s: int) -> None:
        self._traffic = traffic
        self._idle_rate = bytes_per_s
        self._busy_rate = min(bytes_per_s, busy_bytes_per_s)
        self._limiter = RateLimiter()
        self.step_bytes = int(self._busy_rate * STEP_S)

    async def take(self, size: int, *, hurry: bool = False) -> None:
        """Wait until the rate limit allows another `size` bytes.

        With `hurry`, the higher limit for an idle node applies even if the node is busy.
        """
        now = asyncio.get_running_loop().time()
        rate = self._busy_rate if self._traffic.is_busy(now) and not hurry else self._idle_rate
        wait_s = self._limiter.reserve(size, rate, now)
        if wait_s:
            await asyncio.sleep(wait_s)
