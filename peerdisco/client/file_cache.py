"""Caches the file metadata that the planner has read, so that later actions can reuse it.

Each key identifies one version of a file: a blob, which never changes, or a path with its size and
modification time.
"""

from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Any

from peerdisco.client.transport.forking import ModuleLock

BYTES_MAX = 32 << 20
ENTRY_BYTES_MAX = 4 << 20
ENTRY_OVERHEAD_BYTES = 300
"""The size limits of the cache and of one entry, and the estimated overhead of each entry."""


class FileCache:
    """A thread-safe cache with a size limit, which evicts the least recently used entry."""

    def __init__(self) -> None:
        self._entries: OrderedDict[Hashable, tuple[Any, int]] = OrderedDict()
        self._total_bytes = 0
        self._lock = ModuleLock()

    def get(self, key: Hashable) -> Any:
        """Return the value for a key, or None."""
        with self._lock:
            if key not in self._entries:
                return None
            self._entries.move_to_end(key)
            return self._entries[key][0]

    def put(self, key: Hashable, value: object, size: int = 0) -> None:
        """Store a value that occupies `size` bytes, unless the value is too large."""
        if size > ENTRY_BYTES_MAX:
            return
        with self._lock:
            if key not in self._entries:
                self._entries[key] = value, size + ENTRY_OVERHEAD_BYTES
                self._total_bytes += size + ENTRY_OVERHEAD_BYTES
            while self._total_bytes > BYTES_MAX:
                _, (_, evicted_bytes) = self._entries.popitem(last=False)
                self._total_bytes -= evicted_bytes

    def get_or_read[T](
        self, key: Hashable, read: Callable[[], T], measure: Callable[[T], int] = lambda _: 0
    ) -> T:
        """Return the value for a key. If it is missing, call `read` and store the result."""
        value: T | None = self.get(key)
        if value is None:
            value = read()
            self.put(key, value, measure(value))
        return value


FILE_CACHE = FileCache()
