"""Run-length encodes the equal records that a map function yields.

Pure: it does no I/O and reads no clock.

`("the", 1)` is then partitioned, sorted, compressed and sent once, with a count, instead of
thousands of times. Counting uses equality, for which 1, 1.0 and True are the same, but a record
must come out as it went in. So columns are counted only if their types cannot be confused, and
separately for each combination of types. Other records are left to the caller, as are all records
once counting has proved not to pay.

Counting reorders the records of one task, so readers must not rely on their order.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain, repeat, starmap
from operator import itemgetter
from types import NoneType
from typing import Any

from peerdisco import native
from peerdisco.dataflow.record_stream import Batch

TRIAL_RECORDS = 1 << 15
"""The number of records after which counting may be abandoned."""

DISTINCT_SHARE_MAX = 0.7
"""Above this share of distinct records the hash table costs more than it saves."""

REPETITIONS_MIN = 4
"""Records that repeat less often, on average, are not worth sorting and gathering."""

TOTAL_MAX = 1 << 62
"""Counts must fit into a machine word."""

_NUMBERS = frozenset([int, bool, float])
_PLAIN = frozenset([str, bytes, NoneType]) | _NUMBERS
_first, _second = itemgetter(0), itemgetter(1)


class RunLengths:
    """Counts how often each distinct record occurs.

    `is_worthwhile` becomes False once too few records repeat.
    """

    def __init__(self) -> None:
        self.is_worthwhile = True
        self._added = 0
        self._counts = new_counts()

    @property
    def entries(self) -> int:
        return len(self._counts)

    def add(self, keys: list[Any], values: list[Any]) -> bool:
        """Count a chunk of records.

        Return False, and count nothing, if their types are unsuitable.
        """
        if not self._counts.add(keys, values):
            return False
        self._added += len(keys)
        if self._added >= TRIAL_RECORDS:
            self.is_worthwhile = self.entries <= DISTINCT_SHARE_MAX * self._added
        return True

    def drain(self) -> Iterator[Batch]:
        """Remove all counted records, and return them as batches.

        The batches are sorted if records repeat often.

        Readers merge sorted runs (`ordering.py`). Sorting other records would cost a third of the
        task's time.
        """
        repeats = self._added >= REPETITIONS_MIN * self.entries
        self._added = 0
        return starmap(_in_order if repeats else _unsorted, self._counts.drain())


def sorted_runs(counts: native.Counts) -> Iterator[Batch]:
    """Empty a table of record counts into batches.

    The batches are sorted by key and value, if these can be ordered.
    """
    for keys, values, numbers in counts.drain():
        if values.count(values[0]) < len(values):
            with suppress(TypeError):
                values, keys, numbers = sorted_columns(values, keys, numbers)
        yield _in_order(keys, values, numbers)


def new_counts() -> native.Counts:
    """Create an empty table of record counts, using the C implementation if it is available."""
    return _Counts() if native.loops is None else native.loops.Counts()


class _Counts:
    """The Python equivalent of native.Counts."""

    def __init__(self) -> None:
        self._by_signature: dict[tuple[str, str], Counter[tuple[Any, Any]]] = {}
        self._total = 0

    def __len__(self) -> int:
        return sum(map(len, self._by_signature.values()))

    def add(self, keys: list[Any], values: list[Any], counts: list[Any] | None = None) -> bool:
        key_signature = _signature(keys)
        value_signature = _signature(values)
        if key_signature is None or value_signature is None or not self._can_add_up(counts or ()):
            return False
        counter = self._by_signature.setdefault((key_signature, value_signature), Counter())
        pairs = zip(keys, values, strict=True)
        if counts is None:
            counter.update(pairs)
        else:
            for pair, count in zip(pairs, counts, strict=True):
                counter[pair] = counter.get(pair, 0) + count
        return True

    def _can_add_up(self, counts: Sequence[Any]) -> bool:
        if not set(map(type, counts)) <= {int}:
            return False
        total: int = self._total + sum(map(abs, counts))
        if total <= TOTAL_MAX:
            self._total = total
        return total <= TOTAL_MAX

    def drain(self) -> list[tuple[list[Any], list[Any], list[int]]]:
        counters = self._by_signature
        self._by_signature = {}
        self._total = 0
        return [
            (list(map(_first, counter)), list(map(_second, counter)), list(counter.values()))
            for counter in counters.values()
        ]


def _signature(column: Sequence[Any]) -> str | None:
    """Return a string that describes the types of a column's values.

    Returns None if two values could be equal and yet distinguishable, like `1` and `1.0`.
    """
    types = set(map(type, column))
    if types == {tuple}:
        inner = list(chain.from_iterable(column))
        if tuple in set(map(type, inner)):
            return None
        signature = _signature(inner)
        return None if signature is None else f"tuple of {signature}"
    numbers = types & _NUMBERS
    if not types <= _PLAIN or len(numbers) > 1:
        return None
    if float in numbers and 0.0 in column:
        return None  # 0.0 == -0.0
    return next((kind.__name__ for kind in (int, bool, float) if kind in numbers), "plain")


def _in_order(keys: list[Any], values: list[Any], counts: list[int]) -> Batch:
    """Build a batch that is sorted by key, so that later sorts only need to merge.

    The batch stays unsorted if the keys cannot be compared.
    """
    with suppress(TypeError):
        keys, values, counts = sorted_columns(keys, values, counts)
    return Batch(keys, values, counts)


def _unsorted(keys: list[Any], values: list[Any], counts: list[int]) -> Batch:
    """Build a batch without sorting it.

    The counts are omitted if no record repeats, which makes the batch cheaper to write and read.
    """
    return Batch(keys, values, None if counts.count(1) == len(counts) else counts)


def bare(records: list[Any]) -> Batch:
    """Create a batch of plain records instead of key-value pairs.

    Such a batch is recognized by its `values`, which is a tuple instead of a list.
    """
    return Batch(records, (None,) * len(records), None)


def is_bare(batch: Batch) -> bool:
    """Return True if the batch holds plain records instead of key-value pairs."""
    return isinstance(batch.values, tuple)


def expand(batch: Batch) -> Iterator[Any]:
    """Iterate over the records of a batch. A repeated record is yielded as the same object."""
    if is_bare(batch):
        return iter(batch.keys)
    pairs = zip(batch.keys, batch.values, strict=True)
    if batch.counts is None:
        return pairs
    return chain.from_iterable(map(repeat, pairs, batch.counts))


def sorted_columns(*columns: list[Any]) -> tuple[list[Any], ...]:
    """Sort parallel columns stably by the first column. Raises TypeError if it has no order."""
    if native.loops is not None and (result := native.loops.sort(*columns)) is not None:
        return result
    first = columns[0]
    order = sorted(range(len(first)), key=first.__getitem__)
    return tuple(list(map(column.__getitem__, order)) for column in columns)
