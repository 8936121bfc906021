"""Records taken from the user's functions as they are at that moment.

A function may go on with a list that it has yielded: clear it, or fill it further. Whatever has no
hash is such a thing, and is copied before the function runs on. That goes as deep as tuples do; a
list within a list stays the function's own. Next: `collect.py`, where the records go.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from itertools import compress, islice
from typing import Any

from peerdisco import native

_HASHED: frozenset[Any] = frozenset()
"""Looking something up in it only takes its hash."""


class Taken(Sequence[tuple[Any, Any]]):
    """Pairs of which there are only the columns.

    Attributes:
        keys: Their keys.
        values: Likewise.
    """

    __slots__ = ("keys", "values")

    def __init__(self, keys: list[Any], values: list[Any]) -> None:
        self.keys = keys
        self.values = values

    def __len__(self) -> int:
        return len(self.keys)

    def __getitem__(self, index: Any) -> Any:
        found = self.keys[index], self.values[index]
        return Taken(*found) if isinstance(index, slice) else found


def take_chunk(records: Iterator[Any], count: int) -> Sequence[Any]:
    """The next records, at most so many. Raises what the iterator raises."""
    if native.loops is None:
        return take(records, count)
    keys, values, odd = native.loops.take(records, count, _settled_part)
    if not odd:
        return Taken(keys, values)
    taken = [*zip(keys, values, strict=True), settled(odd[0])]
    return taken + take(records, count - len(taken))


def take(records: Iterable[Any], count: int | None = None) -> list[Any]:
    """The next records as they are: all, or at most so many. Raises what the iterator raises."""
    taken: list[Any] = []
    # Each record is hashed before the next one is asked for, without a step of Python's per record.
    steps = compress(map(taken.append, islice(records, count)), map(_HASHED.__contains__, taken))
    while True:
        before = len(taken)
        try:
            any(steps)
            return taken
        except Exception:
            if len(taken) == before or _has_hash(taken[-1]):
                raise  # It came from the iterator.
            taken[-1] = settled(taken[-1])


def settled(record: Any) -> Any:
    """A record that its function cannot change any more."""
    try:
        hash(record)  # not `_has_hash`: this runs for each record that is added to an output
    except Exception:
        if isinstance(record, tuple | list):
            return tuple(map(_settled_part, record))
    return record


def _settled_part(part: Any) -> Any:
    if _has_hash(part):
        return part
    if type(part) is tuple:
        return tuple(map(_settled_part, part))
    if isinstance(part, tuple) and hasattr(part, "_make"):  # a named one
        return part._make(map(_settled_part, part))
    return copy(part)


def _has_hash(part: Any) -> bool:
    try:
        hash(part)
    except Exception:
        return False
    return True
