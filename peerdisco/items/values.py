"""Caches and heuristics that decide which values are pickled once and shared between calls.

These decisions affect only how many bytes are sent, never the result of a call.
"""

import time
from collections.abc import Callable

from peerdisco.items.drafts import Draft, Packed
from peerdisco.items.kinds import SHARED_BYTES_MIN
from peerdisco_common.bounded import BoundedDict

KNOWN_MAX = 4096
"""The maximum number of recurring values whose pickles are cached."""

FAILED_TRIALS_MAX = 64
"""The maximum number of values per call that are test-pickled and prove too small to share."""

TRIAL_DEPTH_MAX = 3
"""The maximum nesting depth for test-pickling, so that a linked list is not split at every link."""

SEEN_BYTES_MAX = 16 << 20
"""After this many pickled bytes, the objects of earlier calls are forgotten."""

COMPARING_S_MIN = 0.002
COMPARING_S_MAX = 2.0
"""The user is warned once change checks slower than the minimum add up to the maximum."""

SLOW_COMPARING = (
    "peerdisco: comparing {} with what was sent before has taken several seconds. If the value "
    "does not change, wrap it in peerdisco.shared(value), which is not compared again\n"
)


class ValueCache:
    """Caches pickles by object ID, until user code runs and could modify the objects.

    A value may be temporary, so it is kept beyond the next call only if it is used again.
    """

    def __init__(self) -> None:
        self._of_this_call: dict[int, Packed] = {}
        self._of_last_call: dict[int, Packed] = {}
        self._recurring: BoundedDict[int, Packed] = BoundedDict(KNOWN_MAX)
        self._sources: BoundedDict[bytes, int] = BoundedDict(KNOWN_MAX)
        """Maps each content hash to the id of the last value that produced it."""

    @property
    def new_bytes(self) -> int:
        """The total size of the shared objects that were pickled for the current call."""
        return sum(packed.parcel.size for packed in self._of_this_call.values())

    def next_call(self) -> None:
        self._of_last_call = self._of_this_call
        self._of_this_call = {}

    def next_instant(self) -> None:
        self._of_last_call = {}
        self._of_this_call = {}
        self._recurring.clear()

    def find(self, value: object) -> Packed | None:
        key = id(value)
        if key in self._of_last_call:
            self._recurring[key] = self._of_last_call.pop(key)
        return self._of_this_call.get(key) or self._recurring.use(key)

    def add(self, packed: Packed) -> bool:
        """Cache a newly pickled value, and return True if the same bytes were seen before."""
        key = id(packed.value)
        self._of_this_call[key] = packed
        earlier = self._sources.get(packed.parcel.key)
        if earlier is not None:
            self._recurring.pop(earlier, None)
            self._recurring[key] = packed
        self._sources.put(packed.parcel.key, key)
        return earlier is not None


class Trials:
    """Chooses which objects to test-pickle, to find out whether they are worth sharing.

    The size of an arbitrary object is known only after pickling it. The candidates are objects that
    also occurred in an earlier large pickle.

    Args:
        keeps_alive: Whether to keep references to the objects. Without references, a reused id can
            cause an unnecessary trial.
    """

    def __init__(self, *, keeps_alive: bool) -> None:
        self._keeps_alive = keeps_alive
        self._seen: dict[int, object] = {}
        self._tried: set[int] = set()
        self._seen_bytes = self._failures = 0

    def next_call(self) -> None:
        self._failures = 0

    def note(self, draft: Draft, size: int) -> None:
        """Record the objects in a large pickle as candidates for sharing between calls.

        `size` is the pickle's total size in bytes.
        """
        self._seen_bytes += size
        if self._seen_bytes > SEEN_BYTES_MAX:
            self._seen = {}
            self._tried = set()
            self._seen_bytes = 0
        contents = draft.contents()
        self._seen |= contents if self._keeps_alive else dict.fromkeys(contents)

    def is_due(self, value: object, depth: int) -> bool:
        """Return True if a value at nesting level `depth` should be test-pickled for sharing."""
        return (
            id(value) in self._seen
            and self._failures < FAILED_TRIALS_MAX
            and depth < TRIAL_DEPTH_MAX
        )

    def record(self, packed: Packed, *, has_failed: bool) -> None:
        """Update the sharing candidates after a value has been test-pickled.

        The objects inside the value stop being candidates until they are seen on their own.
        Otherwise, each node of a graph would become another copy of the whole graph.
        """
        key = id(packed.value)
        if has_failed:
            self._failures += 1
        if key not in self._tried:
            self._tried.add(key)
            for member, (path, _, _) in packed.members.items():
                if not path and member != key:
                    self._seen.pop(member, None)
        if packed.parcel.size < SHARED_BYTES_MIN:
            self._seen.pop(key, None)


class ComparisonTimer:
    """Measures the time spent checking unchanged objects, and warns once if it is excessive."""

    def __init__(self, warn: Callable[[str], object]) -> None:
        self._warn = warn
        self._total_s = 0.0

    def add(self, began: float, what: str) -> None:
        """Add the time since `began`, a `time.thread_time()` value, to the total."""
        seconds = time.thread_time() - began
        if seconds >= COMPARING_S_MIN:
            before = self._total_s
            self._total_s += seconds
            if before < COMPARING_S_MAX <= self._total_s:
                self._warn(SLOW_COMPARING.format(what))
