"""Copies a task's records, preserving sentinel objects and reusing copies of linked objects.

A node of a tree with parent links reaches the whole tree. Checking that the tree is unchanged is
far cheaper than copying and storing it again for each record. See `snapshot_records.py`.

This module is pure.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from operator import is_
from types import FunctionType, MethodType, ModuleType
from typing import Any

from peerdisco.dataflow.snapshot_records import (
    EARLIER,
    Memo,
    class_without_equality,
    copy_object,
    copy_part,
    is_immutable,
    is_ordinary,
)
from peerdisco.program.bytecode import code_names

REUSED_OBJECTS_MIN = 50
"""A copy of this many objects is worth keeping for the next record."""

LINKED_OBJECTS_MAX = 1000
HEAVY_RECORDS_MAX = 100
"""A task warns when this many records have each had more than LINKED_OBJECTS_MAX objects."""

BUFFER_SAMPLE = 8
"""How many entries of a combiner's buffer are looked at, and how many members of each."""


class RecordCopier:
    """Copies the keys and values of one task's records.

    Objects that the functions in `observers` refer to, such as sentinels, are never copied.
    """

    def __init__(self, warn: Callable[[str], None], observers: Iterable[Any] = ()) -> None:
        self._warn = warn
        self._constants = {id(value): value for value in _named_objects(observers)}
        self._earlier: _Graph | None = None
        self._misses = self._heavy_records = 0

    def key(self, part: Any, memo: Memo) -> Any:
        """Copy a key, or return the key itself if a copy would not be equal to it.

        An unequal copy would end up in a different group.
        """
        kind: Any = type(part)
        if kind is tuple:
            return tuple(self.key(field, memo) for field in part)
        if kind.__hash__ is object.__hash__:
            return part
        copy = self.value(part, memo)
        with suppress(Exception):  # the key may be unhashable
            return copy if hash(copy) == hash(part) and copy == part else part
        return copy

    def value(self, part: Any, memo: Memo) -> Any:
        """Return a deep copy, which may share unchanged objects with an earlier record."""
        if self._constants:
            memo.update(self._constants)
        if self._earlier is not None:
            memo[EARLIER] = self._earlier
        known = len(memo)
        try:
            copy = copy_part(part, memo)
        except RecursionError:  # a long chain, which pickle or a combiner may still handle
            memo.clear()
            return copy_object(part, memo)
        if (count := len(memo) - known) >= REUSED_OBJECTS_MIN:
            self._keep(part, memo)
            if count > LINKED_OBJECTS_MAX:
                self._count_heavy(memo)
        return copy

    def check_buffer(self, key: Any, value: Any, buffer: dict[Any, Any]) -> None:
        """Warn if a combiner tells values apart by identity, which copying breaks."""
        if (kind := class_without_equality(value)) is None or id(value) in self._constants:
            return
        holders = [buffer.get(key), *islice(buffer.values(), BUFFER_SAMPLE)]
        if class_without_equality(key) is not kind:  # keys are not copied
            holders.append(buffer)
        for holder in holders:
            members = islice(holder, BUFFER_SAMPLE) if isinstance(holder, set | dict) else ()
            if sum(class_without_equality(member) is kind for member in members) > 1:
                self._warn(
                    f"the combiner keeps values of the class {kind.__qualname__}, which has no "
                    "__eq__, in a set or as keys, but values are copied, so one that "
                    "is yielded twice counts as two: make the class a dataclass(frozen=True), or "
                    "yield a field that identifies the object"
                )

    def _keep(self, part: Any, memo: Memo) -> None:
        if self._earlier is not None and self._earlier.was_reused:
            self._earlier.was_reused = False
            self._misses = 0
            return
        self._misses += 1
        # Try only after 1, 2, 4... misses: it is wasted on records that share nothing.
        self._earlier = _graph_of(part, memo) if self._misses.bit_count() == 1 else None

    def _count_heavy(self, memo: Memo) -> None:
        self._heavy_records += 1
        if self._heavy_records != HEAVY_RECORDS_MAX:
            return
        kinds = (type(copy) for key, copy in memo.items() if key and key not in self._constants)
        if kind := next((kind for kind in kinds if kind.__module__ != "builtins"), None):
            self._warn(
                f"records with a {kind.__qualname__} each reach more than {LINKED_OBJECTS_MAX} "
                "objects, which makes copying them slow: yield only the fields that you need, "
                "and put what all records share into params"
            )


class _Graph(dict[int, Any]):
    """A cache of the copies of linked objects, keyed by the `id` of each original.

    It also keeps a snapshot of the originals, to detect changes.
    """

    def __init__(self, originals: list[Any], memo: Memo) -> None:
        super().__init__(
            (id(original), memo[id(original)]) for original in originals if id(original) in memo
        )
        self.was_reused = False
        self._objects = [original for original in originals if is_ordinary(type(original))]
        self._containers = [
            original for original in originals if type(original) in (list, set, dict)
        ]
        self._containers += map(vars, self._objects)
        self._dicts = [original for original in self._containers if type(original) is dict]
        self._originals = originals  # kept alive, so that their ids stay unique
        self._lengths = list(map(len, self._containers))
        self._contents = list(self._current_contents())

    def reuse(self, memo: Memo) -> bool:
        """Add the cached copies to a `deepcopy` memo, and return True.

        If an original has changed, add nothing and return False.
        """
        lengths = list(map(len, self._containers))
        if lengths != self._lengths or not all(map(is_, self._current_contents(), self._contents)):
            return False
        memo.update(self)
        self.was_reused = True
        return True

    def _current_contents(self) -> Iterator[Any]:
        return chain(
            map(type, self._objects),
            map(vars, self._objects),
            chain.from_iterable(self._containers),
            chain.from_iterable(map(dict.values, self._dicts)),
        )


def _graph_of(root: Any, memo: Memo) -> _Graph | None:
    """Snapshot all objects reachable from `root`. Return None if changes could go undetected.

    This is the case for objects such as NumPy arrays.
    """
    reached = {}
    pending = [root]
    while pending:
        part = pending.pop()
        kind = type(part)
        if id(part) in reached or is_immutable(kind):
            continue
        reached[id(part)] = part
        if kind in (list, tuple, set, frozenset):
            pending += part
        elif kind is dict:
            pending += chain(part, part.values())
        elif is_ordinary(kind):
            pending += vars(part).values()
        else:
            return None
    return _Graph(list(reached.values()), memo)


def _named_objects(functions: Iterable[Any]) -> Iterator[Any]:
    """Yield the objects that some functions refer to and that compare only by identity.

    References through other functions are followed too.
    """
    seen = set()
    pending = list(functions)
    while pending:
        candidate = pending.pop()
        if id(candidate) in seen:
            continue
        seen.add(id(candidate))
        kind: Any = type(candidate)
        if kind is FunctionType:
            pending += _named_by(candidate)
        elif kind in (MethodType, partial):
            pending.append(candidate.func if kind is partial else candidate.__func__)
        elif kind.__eq__ is object.__eq__ and not is_immutable(kind):
            yield candidate


def _named_by(function: FunctionType) -> Iterator[Any]:
    names = code_names(function)
    named = [function.__globals__.get(name) for name in names]
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # an empty cell
            named.append(cell.cell_contents)
    for value in (*named, *(function.__defaults__ or ())):
        yield value
        if isinstance(value, type | ModuleType):  # for a sentinel like `Marker.MISSING`
            yield from map(vars(value).get, names)
