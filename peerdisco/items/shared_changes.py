"""Notices when a call changes a value of `peerdisco.shared`, which later calls would then see.

Only changes that are certain count. These are changes to built-in collections, to data frames, and
to the public attributes that the program's own objects had when they were loaded. A library's
object is not examined, because it may fill caches while it is only read.
"""

import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterator, Sequence
from itertools import chain, compress, islice
from types import SimpleNamespace
from typing import Any

from peerdisco.program.class_ids import id_of

_MAPPINGS = frozenset({dict, OrderedDict, Counter})
_SEQUENCES = frozenset({list, tuple, set, deque})
_ATOMS = frozenset({type(None), bool, int, float, str, bytes})


def copy_frame(value: Any) -> Any:
    """Return a copy of a data frame that shares its data until it is changed, or else None."""
    pandas, polars = sys.modules.get("pandas"), sys.modules.get("polars")
    if pandas and type(value) in (pandas.DataFrame, pandas.Series):
        return value.copy(deep=False)
    if polars and type(value) in (polars.DataFrame, polars.Series):
        return value.clone()
    return None


class Baseline:
    """Refers to the members that a value had when it was loaded, without copying them."""

    def __init__(self, value: object) -> None:
        self._sequences: list[Any] = []
        self._mappings: list[Any] = []
        self._growing: list[tuple[dict[Any, Any], int]] = []
        """Each `defaultdict`, to which a mere lookup adds a key, with its original length."""
        self._attributes: list[tuple[dict[str, Any], str]] = []
        self._frames: list[tuple[Any, Any]] = []
        seen: set[int] = set()
        level = [value]
        while level:
            new = {id(member): member for member in level if id(member) not in seen}
            seen.update(new)
            members = list(chain.from_iterable(map(self._add, new.values())))
            level = list(compress(members, (type(member) not in _ATOMS for member in members)))
        self._members = list(self._iterate_members())

    def has_changed(self) -> bool:
        try:
            is_same = list(self._iterate_members()) == self._members
            return not (is_same and all(frame.equals(copy) for frame, copy in self._frames))
        except Exception:  # Unchanged members are identical, and so are never compared.
            return True

    def _add(self, value: Any) -> Sequence[Any]:
        """Start watching a value, and return its members."""
        kind = type(value)
        if kind in _SEQUENCES:
            self._sequences.append(value)
            return value  # type: ignore[no-any-return]
        if kind in _MAPPINGS:
            self._mappings.append(value)
            return value.values()  # type: ignore[no-any-return]
        if kind is defaultdict:
            self._growing.append((value, len(value)))
            return value.values()  # type: ignore[no-any-return]
        if (copy := copy_frame(value)) is not None:
            self._frames.append((value, copy))
        elif issubclass(kind, SimpleNamespace) or _is_own_class(kind):
            state = getattr(value, "__dict__", {})
            names = [name for name in state if not str(name).startswith("_")]
            self._attributes += ((state, name) for name in names)
            return [state[name] for name in names]
        return ()

    def _iterate_members(self) -> Iterator[Any]:
        return chain(
            map(len, chain(self._sequences, self._mappings)),
            chain.from_iterable(chain(self._sequences, self._mappings)),
            chain.from_iterable(map(dict.values, self._mappings)),
            chain.from_iterable(
                islice(mapping.values(), count) for mapping, count in self._growing
            ),
            (state[name] for state, name in self._attributes),
        )


def _is_own_class(kind: type) -> bool:
    return kind is not object and all(map(id_of, kind.__mro__[:-1]))
