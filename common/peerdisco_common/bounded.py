"""A dict with a maximum size, for caches and for records of recent events.

Pure: it does no I/O and reads no clock.
"""

from collections import OrderedDict


class BoundedDict[K, V](OrderedDict[K, V]):
    """A dict that evicts its oldest entry when a new one would exceed `maximum` entries.

    With ordinary indexing, entries are evicted in the order of their first insertion. Access them
    with `use` and `put` to get a least-recently-used cache instead.
    """

    def __init__(self, maximum: int) -> None:
        super().__init__()
        self.maximum = maximum

    def __setitem__(self, key: K, value: V) -> None:
        super().__setitem__(key, value)
        while len(self) > self.maximum:
            self.popitem(last=False)

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.maximum,), None, None, iter(self.items())

    def use(self, key: K) -> V | None:
        """Return a key's value and mark it as the newest entry. Return None for a missing key."""
        if key not in self:
            return None
        self.move_to_end(key)
        return self[key]

    def put(self, key: K, value: V) -> None:
        """Store a value as the newest entry, even if the key already exists."""
        self.pop(key, None)
        self[key] = value
