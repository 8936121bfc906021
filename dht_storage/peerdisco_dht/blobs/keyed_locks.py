"""Serializes or counts the operations on one blob, while other blobs proceed in parallel."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager


class KeyedLocks:
    """A separate asyncio lock for each key, which exists only while it is held or awaited."""

    def __init__(self) -> None:
        self._locks: dict[str, tuple[asyncio.Lock, int]] = {}

    async def wait_for_holders(self) -> None:
        """Return when all current holders and waiters have released their locks."""
        for key in list(self._locks):
            if key in self._locks:
                async with self.hold(key):
                    pass

    @asynccontextmanager
    async def hold(self, key: str) -> AsyncIterator[None]:
        """Hold the lock for `key` during an `async with` block."""
        lock, users = self._locks.get(key, (None, 0))
        lock = lock or asyncio.Lock()
        self._locks[key] = (lock, users + 1)
        try:
            async with lock:
                yield
        finally:
            _, users = self._locks[key]
            if users == 1:
                del self._locks[key]
            else:
                self._locks[key] = (lock, users - 1)


@contextmanager
def counted(running: Counter[str], key: str) -> Iterator[None]:
    """Count a `with` block in `running`, which contains a key only while one of its blocks runs."""
    running[key] += 1
    try:
        yield
    finally:
        running[key] -= 1
        if not running[key]:
            del running[key]
