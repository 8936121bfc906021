"""Takes snapshots of the records that a user's function yields.

Pure: it does no I/O and reads no clock.

A function may change a list or an object after yielding it, so all mutable parts of a record are
copied before the function resumes. See also `record_copier.py` and `collect.py`.
"""

import copyreg
import pickle
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from copy import deepcopy
from enum import Enum
from itertools import islice
from operator import is_
from types import FunctionType, NoneType
from typing import Any

from peerdisco import native

type Memo = dict[int, Any]
"""The copies within one record by the ids of their originals, as `deepcopy` keeps them."""
type Copier = Callable[[Any, Memo], Any]

EARLIER = 0
"""The memo key that holds an earlier record's copies, which `record_copier.py` keeps."""

CLASSES_MAX = 256
"""The maximum number of classes whose copier is cached: each task brings classes of its own."""

PLAIN: frozenset[type] = frozenset([str, bytes, int, float, bool, NoneType])
"""The commonest immutable types."""

_LIBRARIES = sys.stdlib_module_names | {"numpy", "pandas", "pyarrow"}
"""Libraries whose classes hash by value only if they are immutable, as dates and decimals are."""
_COPY_HOOKS = (
    "__new__",
    "__slots__",
    "__deepcopy__",
    "__reduce__",
    "__reduce_ex__",
    "__getstate__",
    "__setstate__",
)


class _Classes:
    """A cache of the copy function for each class. Clearing it does not change any result."""

    def __init__(self) -> None:
        self.immutable = set(PLAIN)
        self._copiers: dict[type, Copier] = {}

    def copier(self, kind: type) -> Copier:
        if (copier := self._copiers.get(kind)) is None:
            if len(self._copiers) >= CLASSES_MAX:
                self._copiers.clear()
                self.immutable.intersection_update(PLAIN)
            copier = self._copiers[kind] = _copier_of(kind)
            if copier is _same:
                self.immutable.add(kind)
        return copier


_classes = _Classes()
_immutable = _classes.immutable


class PairColumns(Sequence[tuple[Any, Any]]):
    """A sequence of pairs, stored as a list of keys and a list of values."""

    __slots__ = ("keys", "values")

    def __init__(self, keys: list[Any], values: list[Any]) -> None:
        self.keys = keys
        self.values = values

    def __len__(self) -> int:
        return len(self.keys)

    def __getitem__(self, index: Any) -> Any:
        pair = self.keys[index], self.values[index]
        return PairColumns(*pair) if isinstance(index, slice) else pair


def copy_part(part: Any, memo: Memo) -> Any:
    """Return a deep copy of a key, a value or a part of one. Immutable objects are shared."""
    kind = type(part)
    if kind in _immutable:
        return part
    if id(part) in memo:
        return memo[id(part)]
    return _classes.copier(kind)(part, memo)


def take_chunk(
    records: Iterator[Any], count: int, copy: Copier = copy_part, copy_key: Copier | None = None
) -> Sequence[Any]:
    """Take up to `count` records from an iterator, and return copies of them."""
    if native.loops is None:
        return _take(records, count, copy, copy_key)
    keys, values, non_pairs = native.loops.take(records, count, copy, _immutable, copy_key or copy)
    if not non_pairs:
        return PairColumns(keys, values)
    taken = [*zip(keys, values, strict=True), snapshot(non_pairs[0], copy, copy_key)]
    return taken + _take(records, count - len(taken), copy, copy_key)


def _take(records: Iterator[Any], count: int, copy: Copier, copy_key: Copier | None) -> list[Any]:
    return [
        record
        if type(record) is tuple
        and len(record) == 2
        and type(record[0]) in _immutable
        and type(record[1]) in _immutable
        else snapshot(record, copy, copy_key)
        for record in islice(records, count)
    ]


def snapshot(record: Any, copy: Copier = copy_part, copy_key: Copier | None = None) -> Any:
    """Copy a yielded record, so that later changes by the user's function do not affect it."""
    if type(record) is not tuple:
        if isinstance(record, tuple | list):
            record = tuple(record)
        elif not hasattr(record, "__getitem__"):
            return record  # Not a pair: either a table, or something that is refused later.
    if copy_key is not None and type(record) is tuple and len(record) == 2:
        return copy_key(record[0], {}), deep_copy(record[1], copy)
    return deep_copy(record, copy)


def deep_copy(value: Any, copy: Copier = copy_part) -> Any:
    """Return a deep copy of a value that shares all immutable objects with the original."""
    if native.loops is None:
        return copy(value, {})
    return native.loops.snapshot(value, copy, _immutable)


def class_without_equality(key: Any) -> type | None:
    """Find an object within a key that would not equal its own copy, and return its class.

    Returns None if there is no such object.
    """
    if isinstance(key, tuple):
        return next(filter(None, map(class_without_equality, key)), None)
    kind: Any = type(key)
    if kind in _immutable or kind.__eq__ is not object.__eq__:
        return None
    return None if _classes.copier(kind) is _same else kind


def is_immutable(kind: type) -> bool:
    """Return True if objects of this class are treated as immutable, and so are never copied."""
    return kind in _immutable or _classes.copier(kind) is _same


def is_ordinary(kind: type) -> bool:
    """Return True if the whole state of this class's objects is in their `__dict__`."""
    return _classes.copier(kind) is _copy_attributes


def _copier_of(kind: type) -> Copier:
    if kind in _CONTAINERS:
        return _CONTAINERS[kind]
    if _never_changes(kind):
        return _same
    if issubclass(kind, tuple) and hasattr(kind, "_make") and not kind.__dictoffset__:
        return _copy_tuple  # a named tuple
    has_hooks = any(name in vars(base) for base in kind.__mro__[:-1] for name in _COPY_HOOKS)
    is_simple = kind.__dictoffset__ and not has_hooks and kind not in copyreg.dispatch_table
    return _copy_attributes if is_simple else copy_object


def _never_changes(kind: type) -> bool:
    has_no_state = kind.__basicsize__ == object.__basicsize__ and not kind.__dictoffset__
    if has_no_state or kind is FunctionType or issubclass(kind, Enum | type):
        return True
    package = str(kind.__module__).partition(".")[0]
    if package in ("builtins", "itertools") and issubclass(kind, Iterator):
        return True  # Copying an iterator would copy all of its source.
    has_value_hash = kind.__hash__ not in (None, object.__hash__)
    is_view = any(base.__name__ == "void" for base in kind.__mro__)  # a row of a numpy array
    return has_value_hash and package in _LIBRARIES and not (is_view or issubclass(kind, tuple))


def _same(part: Any, _: Memo) -> Any:
    return part


def _copy_tuple(part: tuple[Any, ...], memo: Memo) -> Any:
    if _immutable.issuperset(map(type, part)):
        return part
    fields = [copy_part(field, memo) for field in part]
    return part if all(map(is_, fields, part)) else tuple.__new__(type(part), fields)


def _copy_list(part: list[Any], memo: Memo) -> Any:
    copy = memo[id(part)] = part.copy()
    if not _immutable.issuperset(map(type, copy)):
        for index, item in enumerate(copy):
            copy[index] = copy_part(item, memo)
    return copy


def _copy_dict(part: dict[Any, Any], memo: Memo) -> Any:
    copy = memo[id(part)] = part.copy()
    if not (_immutable.issuperset(map(type, copy.values())) and PLAIN.issuperset(map(type, copy))):
        items = list(copy.items())
        copy.clear()
        for key, value in items:
            copy[copy_part(key, memo)] = copy_part(value, memo)
    return copy


def _copy_set(part: set[Any] | frozenset[Any], memo: Memo) -> Any:
    is_flat = _immutable.issuperset(map(type, part))
    members = () if is_flat else [copy_part(member, memo) for member in part]
    copy = part.copy() if all(map(is_, members, part)) else type(part)(members)
    return memo.setdefault(id(part), copy)


_CONTAINERS: dict[type, Copier] = {
    tuple: _copy_tuple,
    list: _copy_list,
    dict: _copy_dict,
    set: _copy_set,
    frozenset: _copy_set,
}


def _copy_attributes(part: Any, memo: Memo) -> Any:
    """Deep-copy an object of an ordinary class, several times faster than `deepcopy`."""
    if not part.__dict__:
        return part  # a sentinel: it has nothing but its identity
    if id(part) in memo.get(EARLIER, ()) and memo.pop(EARLIER).reuse(memo):
        return memo[id(part)]
    copy = memo[id(part)] = object.__new__(type(part))
    attributes = copy.__dict__
    attributes.update(part.__dict__)
    for name, value in attributes.items():
        if type(value) not in _immutable:
            attributes[name] = copy_part(value, memo)
    return copy


def copy_object(part: Any, memo: Memo) -> Any:
    """Copy an object with `deepcopy`, or by pickling if that fails.

    If both fail, the object itself is returned.
    """
    known = len(memo)
    with suppress(Exception):  # the code of its class may raise anything
        return deepcopy(part, memo)
    while len(memo) > known:
        memo.popitem()  # drop the unfinished copies
    from peerdisco.program import enums  # most jobs never need cloudpickle

    try:
        return pickle.loads(enums.dumps(part))  # noqa: S301 - it was written just now
    except MemoryError:
        raise
    except Exception:
        return part  # A combiner may still use it; otherwise storing it reports the error.
