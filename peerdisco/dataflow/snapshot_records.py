"""Takes records from the user's functions, as snapshots.

A function may clear or extend a list after yielding it. So unhashable values are copied before the
function resumes. The copy descends into tuples only: a list within a list is still shared with the
function. Next: `collect.py`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from itertools import compress, islice
from typing import Any

from peerdisco import native

_HASHED: frozenset[Any] = frozenset()
"""A lookup in this set does nothing but compute a hash."""


class PairColumns(Sequence[tuple[Any, Any]]):
    """A sequence of pairs, stored as a list of keys and a list of values."""

    __slots__ = ("keys", "values")

    def __init__(self, keys: list[Any], values: list[Any]) -> None:
        self.keys = keys
        self.values = values

    def __len__(self) -> int:
        return len(self.keys)

    def __getitem__(self, index: Any) -> Any:
        found = self.keys[index], self.values[index]
        return PairColumns(*found) if isinstance(index, slice) else found


def take_chunk(records: Iterator[Any], count: int) -> Sequence[Any]:
    """Snapshots of up to `count` records. Raises what the iterator raises."""
    if native.loops is None:
        return take(records, count)
    keys, values, odd = native.loops.take(records, count, _snapshot_part)
    if not odd:
        return PairColumns(keys, values)
    taken = [*zip(keys, values, strict=True), snapshot(odd[0])]
    return taken + take(records, count - len(taken))


def take(records: Iterable[Any], count: int | None = None) -> list[Any]:
    """Snapshots of all records, or of up to `count`. Raises what the iterator raises."""
    taken: list[Any] = []
    # Each record is hashed before the next one is requested, with no Python code per record.
    steps = compress(map(taken.append, islice(records, count)), map(_HASHED.__contains__, taken))
    while True:
        before = len(taken)
        try:
            any(steps)
            return taken
        except Exception:
            if len(taken) == before or _has_hash(taken[-1]):
                raise  # It came from the iterator.
            taken[-1] = snapshot(taken[-1])


def snapshot(record: Any) -> Any:
    """A record that its function cannot change any more."""
    try:
        hash(record)  # not `_has_hash`: this runs for each record that is added to an output
    except Exception:
        if isinstance(record, tuple | list):
            return tuple(map(_snapshot_part, record))
    return record


def _snapshot_part(part: Any) -> Any:
    if _has_hash(part):
        return part
    if type(part) is tuple:
        return tuple(map(_snapshot_part, part))
    if isinstance(part, tuple) and hasattr(part, "_make"):  # a named one
        return part._make(map(_snapshot_part, part))
    return copy(part)


def _has_hash(part: Any) -> bool:
    try:
        hash(part)
    except Exception:
        return False
    return True
