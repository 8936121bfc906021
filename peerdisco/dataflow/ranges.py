"""Range partitioning: samples keys, computes range bounds, and assigns keys to ranges.

Pure: it does no I/O and reads no clock.

Bounds ascend, and a key's label is the number of bounds that are not above it. So equal keys have
one label, and any bounds give a total order: a poor sample costs only balance. The keys of pairs
are a list, those of tables a table (`columns/ranges.py`); a `KeyKind` hides the difference.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from itertools import accumulate, chain, compress, repeat
from operator import lt
from random import Random
from typing import Any, Protocol

from peerdisco import native
from peerdisco.dataflow.collect import columns, entry_bytes
from peerdisco.dataflow.errors import BadRecord
from peerdisco.dataflow.nan_keys import has_nan, nan_last
from peerdisco.dataflow.ordering import sorted_batch
from peerdisco.dataflow.record_stream import Batch

KEY_BYTES = 1024
"""A sample has fewer keys if each takes more memory than this."""
KEYS_MIN = 8
DRIFT_MAX = 0.15
"""By how much the share of low keys may differ between the halves of a steady sample."""


class KeyKind(Protocol):
    """The operations that `KeySample` needs on a sequence of keys, for either pairs or tables."""

    def keys_of(self, records: Sequence[Any]) -> Iterable[Any]:
        """Return the keys of a chunk of records, as one or more sequences. Raises BadRecord."""

    def key_bytes(self, keys: Any) -> int:
        """Estimate the memory of one of these keys."""

    def picked(self, keys: Any, positions: Sequence[int]) -> Any:
        """Return the keys at the given positions."""

    def joined(self, pieces: Sequence[Any]) -> Any:
        """Concatenate several sequences of keys. Raises BadRecord."""

    def ranked(self, keys: Any) -> tuple[list[int], list[int]]:
        """Return the positions of the keys in sorted order, and the rank of each key.

        Equal keys have equal ranks.

        Keys that cannot be bounds are left out. Raises BadRecord.
        """

    def records(self, keys: Any, weights: list[float]) -> Sequence[Any]:
        """Combine keys and their weights into records that a collector accepts."""


class PairKeys:
    """The `KeyKind` implementation for the keys of key-value pairs, which are kept in lists."""

    def keys_of(self, records: Sequence[Any]) -> Iterable[Any]:
        return columns(records)[:1]

    def key_bytes(self, keys: Any) -> int:
        return entry_bytes(keys, [None] * len(keys))

    def picked(self, keys: Any, positions: Sequence[int]) -> Any:
        return list(map(keys.__getitem__, positions))

    def joined(self, pieces: Sequence[Any]) -> Any:
        return list(chain.from_iterable(pieces))

    def ranked(self, keys: Any) -> tuple[list[int], list[int]]:
        positions = list(range(len(keys)))
        if has_nan(keys):
            is_usable = [not has_nan([key]) for key in keys]
            keys = list(compress(keys, is_usable))
            positions = list(compress(positions, is_usable))
        keys, order, _ = sorted_batch(Batch(keys, positions, None))
        rises = map(bool, map(lt, keys, keys[1:]))  # only keys that sorting has compared
        return list(order), list(accumulate(rises, initial=0))[: len(keys)]

    def records(self, keys: Any, weights: list[float]) -> Sequence[Any]:
        return list(zip(keys, weights, strict=True))


class KeySample:
    """A random sample of keys, each weighted by the number of records that it represents.

    Attributes:
        keys_max: The most keys that `summary` returns. The sample holds that many, and as many
            again whenever the number of records has tripled.
    """

    def __init__(self, kind: KeyKind, keys_max: int) -> None:
        self.kind = kind
        self.keys_max = self._wanted = keys_max
        self._pieces: list[Any] = []
        self._weights: list[float] = []
        self._records = 0
        self._random = Random(0)

    def __len__(self) -> int:
        return len(self._weights)

    def add(self, records: Sequence[Any], weight: int = 1) -> None:
        """Sample the keys of a chunk of records.

        Each record represents `weight` records. Raises BadRecord if a record is invalid.
        """
        for keys in filter(len, self.kind.keys_of(records)):
            fitting = self._wanted * KEY_BYTES // max(1, self.kind.key_bytes(keys))
            self.keys_max = max(KEYS_MIN, min(self.keys_max, fitting))
            self._records += len(keys) * weight
            share = min(1.0, self.keys_max * weight / self._records)
            if count := min(len(keys), int(len(keys) * share + self._random.random())):
                positions = sorted(self._random.sample(range(len(keys)), count))
                self.extend(self.kind.picked(keys, positions), repeat(weight / share, count))

    def extend(self, keys: Any, weights: Iterable[float]) -> None:
        self._pieces.append(keys)
        self._weights += weights

    def is_steady(self) -> bool:
        """Return True if later keys are distributed like earlier keys, so sampling can stop."""
        order, ranks = self.kind.ranked(self.kind.joined(self._pieces))
        if not order or ranks[0] == ranks[-1]:
            return False
        half = len(self) / 2
        middle = ranks[len(ranks) // 2]
        lows = (order[: bisect(ranks, middle)] for bisect in (bisect_left, bisect_right))
        drifts = (2 * sum(map(half.__gt__, low)) - len(low) for low in lows)
        return all(abs(drift) <= DRIFT_MAX * half for drift in drifts)

    def summary(self, scale: float) -> Sequence[Any]:
        """Summarize the sample as at most `keys_max` quantiles.

        Each quantile is a (key, weight) record, and the weights are multiplied by `scale`.

        Raises BadRecord if the keys cannot be sorted.
        """
        keys, order, _, below = self._sorted()
        if not order:
            return ()
        count = min(self.keys_max, len(order))
        step = below[-1] / count
        places = (bisect_right(below, (number + 0.5) * step) - 1 for number in range(count))
        picked = self.kind.picked(keys, [order[place] for place in places])
        return self.kind.records(picked, [step * scale] * count)

    def bounds(self, partitions: int) -> Any:
        """Return the keys that divide the sample into at most `partitions` even ranges.

        Return None if there is only one range. Raises BadRecord if the keys cannot be sorted.
        """
        keys, order, ranks, below = self._sorted()
        cuts = [order[place] for place in _cuts(ranks, below, partitions)]
        return self.kind.picked(keys, cuts) if cuts else None

    def _sorted(self) -> tuple[Any, list[int], list[int], list[float]]:
        """Return all keys, their sort order and ranks, and the cumulative weights."""
        if not self._pieces:
            return None, [], [], [0.0]
        keys = self.kind.joined(self._pieces)
        order, ranks = self.kind.ranked(keys)
        weights = map(self._weights.__getitem__, order)
        return keys, order, ranks, list(accumulate(weights, initial=0.0))


def _cuts(ranks: list[int], below: list[float], partitions: int) -> Iterable[int]:
    """Yield the position at which each range after the first starts.

    Each range takes an equal fraction of the remaining weight, which compensates for heavy keys.
    """
    start = 0
    while partitions > 1 and start < len(ranks):
        goal = below[start] + (below[-1] - below[start]) / partitions
        rank = ranks[min(bisect_right(below, goal), len(ranks)) - 1]
        first = bisect_left(ranks, rank)
        end = bisect_right(ranks, rank)
        is_nearer = goal - below[first] <= below[end] - goal or end == len(ranks)
        start = first if first > start and is_nearer else end
        partitions -= 1
        if start < len(ranks):
            yield start


def range_labels(bounds: list[Any], keys: Sequence[Any]) -> list[int]:
    """Return the range partition of each key. NaN goes to the last partition. Raises BadRecord."""
    if native.loops is not None and (labels := native.loops.ranges(bounds, keys)) is not None:
        return labels
    try:
        ordered = map(nan_last, keys) if has_nan(keys) else keys
        return list(map(bisect_right, repeat(bounds), ordered))
    except TypeError as error:
        raise BadRecord(f'sort="total" needs comparable keys: {error}') from error
