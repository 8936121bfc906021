"""Which values have a parcel, and which are worth trying. This affects only how much is sent."""

from __future__ import annotations

import time
from collections.abc import Callable

from peerdisco.items.drafts import Draft, Packed
from peerdisco.items.kinds import SHARED_BYTES_MIN
from peerdisco_common.bounded import BoundedDict

KNOWN_MAX = 4096
"""The most values that are recognised within an instant without being pickled again."""

FAILED_TRIALS_MAX = 64
"""The most values of one call that are pickled on trial and turn out to be small."""

TRIAL_DEPTH_MAX = 3
"""The nesting of parcels at which trials stop, or each link of a chain would become a parcel."""

SEEN_BYTES_MAX = 16 << 20
"""After this many pickled bytes, the objects of earlier calls are forgotten."""

COMPARING_S_MIN, COMPARING_S_MAX = 0.002, 2.0
"""Comparisons that each take at least the minimum cause a warning once they total the maximum."""

SLOW_COMPARING = (
    "peerdisco: seconds have gone into comparing {} with what was sent before. If it does not "
    "change, use peerdisco.shared(value) in its place: that is not compared again\n"
)


class ValueCache:
    """The parcels of this instant's values.

    A value may be temporary, so it is kept beyond the next call only once it has recurred.
    """

    def __init__(self) -> None:
        self._of_this_call: dict[int, Packed] = {}
        self._of_last_call: dict[int, Packed] = {}
        self._recurring: BoundedDict[int, Packed] = BoundedDict(KNOWN_MAX)
        self._sources: BoundedDict[bytes, int] = BoundedDict(KNOWN_MAX)
        """The id of the value that each parcel was last made of, in any instant."""

    @property
    def new_bytes(self) -> int:
        """The size of the parcels that were made for this call."""
        return sum(one.parcel.size for one in self._of_this_call.values())

    def next_call(self) -> None:
        self._of_last_call, self._of_this_call = self._of_this_call, {}

    def next_instant(self) -> None:
        self._of_last_call, self._of_this_call = {}, {}
        self._recurring.clear()

    def find(self, value: object) -> Packed | None:
        key = id(value)
        if key in self._of_last_call:
            self._recurring[key] = self._of_last_call.pop(key)
        return self._of_this_call.get(key) or self._recurring.use(key)

    def add(self, packed: Packed) -> bool:
        """Keep a new parcel, and return whether an equal one was made before."""
        key = id(packed.value)
        self._of_this_call[key] = packed
        if (earlier := self._sources.get(packed.parcel.key)) is not None:
            self._recurring.pop(earlier, None)
            self._recurring[key] = packed
        self._sources.put(packed.parcel.key, key)
        return earlier is not None


class Trials:
    """Chooses the values to pickle on trial: those that an earlier large pickle also had.

    Only pickling tells how large an arbitrary object is.

    Args:
        keeps_alive: Whether it holds the objects. Otherwise a reused id causes a needless trial.
    """

    def __init__(self, *, keeps_alive: bool) -> None:
        self._keeps_alive = keeps_alive
        self._seen: dict[int, object] = {}
        self._tried: set[int] = set()
        self._seen_bytes = self._failures = 0

    def next_call(self) -> None:
        self._failures = 0

    def note(self, draft: Draft, size: int) -> None:
        """Remember the objects of a large pickle, which took `size` bytes with its new parcels."""
        self._seen_bytes += size
        if self._seen_bytes > SEEN_BYTES_MAX:
            self._seen, self._tried, self._seen_bytes = {}, set(), 0
        contents = draft.contents()
        self._seen |= contents if self._keeps_alive else dict.fromkeys(contents)

    def is_due(self, value: object, depth: int) -> bool:
        """Whether to try a value that is within `depth` parcels."""
        return (
            id(value) in self._seen
            and self._failures < FAILED_TRIALS_MAX
            and depth < TRIAL_DEPTH_MAX
        )

    def record(self, packed: Packed, *, has_failed: bool) -> None:
        """Learn from a trial.

        The value's members are not tried until they are seen without it. Otherwise each node of a
        graph would become another parcel of the whole graph.
        """
        key = id(packed.value)
        self._failures += has_failed
        if key not in self._tried:
            self._tried.add(key)
            for member, (path, _, _) in packed.members.items():
                if not path and member != key:
                    self._seen.pop(member, None)
        if packed.parcel.size < SHARED_BYTES_MIN:
            self._seen.pop(key, None)


class ComparingTime:
    """Adds up the time spent on finding that nothing has changed, and warns of it once."""

    def __init__(self, warn: Callable[[str], object]) -> None:
        self._warn = warn
        self._total_s = 0.0

    def add(self, began: float, what: str) -> None:
        """Count a comparison that began at this `time.thread_time()`."""
        if (seconds := time.thread_time() - began) >= COMPARING_S_MIN:
            before, self._total_s = self._total_s, self._total_s + seconds
            if before < COMPARING_S_MAX <= self._total_s:
                self._warn(SLOW_COMPARING.format(what))
