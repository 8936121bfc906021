"""A dict with a maximum size, for caches and for memories of recent events. Pure."""

from __future__ import annotations

from collections import OrderedDict
from typing import TypeVar

K = TypeVar("K")
V = TypeVar("V")


class BoundedDict(OrderedDict[K, V]):
    """Evicts its oldest entry when a new one would exceed the maximum.

    An entry ages from its first insertion. Callers of `use` and `put` get a least-recently-used
    cache instead.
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
        """Return a key's value and make it the newest entry; None if the key is missing."""
        if key not in self:
            return None
        self.move_to_end(key)
        return self[key]

    def put(self, key: K, value: V) -> None:
        """Store a value as the newest entry, also if its key is known."""
        self.pop(key, None)
        self[key] = value
