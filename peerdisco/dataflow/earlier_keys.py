"""Notices when `kvgroup` meets a key again after other keys, which shows that a sort is missing.

Pure: it does no I/O and reads no clock.

The keys themselves are kept instead of their hashes, so that an error is never false.
"""

import math
from sys import getsizeof
from typing import Any

from peerdisco.dataflow.nan_keys import has_nan

KEPT_BYTES_MAX = 32 << 20
"""Limits the keys that are kept of an iterator. Those of a list are in memory anyway."""
MEASURED_KEYS = 64
"""One key in this many is measured."""
SLOT_BYTES = 48


class EarlierKeys:
    """The keys of the earlier groups.

    Attributes:
        kept: The keys in their order. The caller appends them, and calls `make_room` now and then.
    """

    def __init__(self, *, is_in_memory: bool) -> None:
        self.kept: list[Any] = []
        self._room = math.inf if is_in_memory else KEPT_BYTES_MAX
        self._index: set[Any] = set()
        self._indexed = 0

    def make_room(self, key: Any) -> int:
        """Return how many more keys may be kept before the next call, or -1 for none at all."""
        size = getsizeof(key) + (sum(map(getsizeof, key)) if isinstance(key, tuple) else 0)
        self._room -= MEASURED_KEYS * (size + SLOT_BYTES)
        return MEASURED_KEYS if self._room > 0 else -1

    def check(self, key: Any) -> None:
        """Raise ValueError if the key is among the earlier ones."""
        while self._indexed < len(self.kept):
            earlier = self.kept[self._indexed]
            self._indexed += 1
            try:
                self._index.add(_as_hashable(earlier) if type(earlier) is list else earlier)
            except Exception:  # noqa: S110 - keys need not be hashable
                pass
        try:
            hashable = _as_hashable(key) if type(key) is list else key
            if hashable not in self._index or has_nan([key]):
                return
        except Exception:
            return
        remedy = (
            "`sorted` cannot order the keys that are or contain NaN: filter or replace NaN before "
            "you yield it, or remove the call to `sorted`"
            if has_nan(self.kept)
            else "the input of kvgroup is not sorted. Write kvgroup(sorted(pairs)). To group only "
            "adjacent records on purpose, use itertools.groupby"
        )
        raise ValueError(f"the records with the key {key!r:.100} are not adjacent, since {remedy}")


def _as_hashable(key: Any) -> Any:
    return (list, *map(_as_hashable, key)) if type(key) is list else key
