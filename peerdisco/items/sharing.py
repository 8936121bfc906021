"""Pickles one item, and puts what other items may share into parcels, which are pickled once.

These are all functions and classes, values that look large, and values that turn out to be large
when a second item has them. An item comes back as from a single pickle: what it has in common with
a parcel, such as one node of a graph, is taken from there, and two values that have an object in
common are not taken out. Next: `blocks.py`.
"""

from __future__ import annotations

import array
import math
import pickle
import sys
from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from types import FunctionType, ModuleType, NoneType
from typing import Any, TypeVar
from weakref import WeakKeyDictionary

from peerdisco.items.parcels import (
    BLOB_BYTES_MIN,
    ROOT,
    VALUE,
    Member,
    Parcel,
    Part,
    Reference,
    Role,
    Trailer,
)
from peerdisco.jobpack import is_named
from peerdisco.program.extras import dumped_with_extras
from peerdisco.program.files import Package, needed_packages, source_lines
from peerdisco.program.libraries import Imports, imports_of, merged, named_imports
from peerdisco.program.modules import (
    as_libraries,
    find_own_modules,
    own_modules_by_value,
    own_names,
)
from peerdisco.program.per_process import PerProcess
from peerdisco.program.pickling import LOCKS, CachedFunction, Contents, new_pickler

SHARED_BYTES_MIN = 16 << 10
"""A smaller value is pickled with each item that has it."""

LARGE_BYTES = 1 << 20
LARGE_ELEMENTS = 10_000
"""An array of that size, and a collection of that length, are taken out at first sight."""

BUFFER_BYTES_MIN = 4 << 10
"""A smaller array stays within the pickle of its parcel."""

GUESSES_MAX = 64
"""For each item: how many of the objects that an earlier one had may turn out to be small."""

GUESS_DEPTH_MAX = 3
"""Parcels within each other, below which nothing is guessed: each link of a chain would be one."""

CHECKED_REUSES = 2
CHECK_FACTOR = 8
"""A value that may change is pickled again for its first so many further items, and then whenever
their number has grown by this factor. To do it for each item would undo the gain of sharing."""

KNOWN_MAX = 4096
"""Objects that are recognised without being pickled again."""

HELD_BYTES_MAX = 16 << 20
"""Whenever this much has been pickled, the objects of earlier items are released."""

SCALARS: frozenset[type] = frozenset({int, float, bool, complex, NoneType})

DEFINITIONS = (type, FunctionType, ModuleType, CachedFunction, TypeVar, PerProcess)

_TEXTS = (str, bytes, bytearray)
_COLLECTIONS = (list, tuple, dict, set, frozenset, deque)
_ALL = Role.DEFINITION | Role.ARRAY | Role.COMPOSITE
_WITHIN = {
    Role.DEFINITION: Role.ARRAY | Role.COMPOSITE,
    Role.COMPOSITE: _ALL,
    Role.ARRAY: Role.DEFINITION,
}
"""What may be taken out of a parcel. One that is being made never is, so they form no cycle."""

_Kind = tuple[Role, bool, Callable[[Any], int]]
"""The role of a class's objects, whether their identity matters, and the likely size of one."""

_Way = tuple[Reference, ...]

_Objects = dict[int, object]
"""By their ids, which stay unique while they are held."""


class Changed(ValueError):
    """A value that items share is no longer what was sent."""


@dataclass(slots=True, eq=False)
class _Shared:
    """An object that was pickled by itself.

    Attributes:
        parcel: None if it is too small for one.
        splits: What was taken out of it.
        mutables: Its objects that are more than their values, by id: the memo's index, the object.
        inner: What was taken out of it, by id, with the references.
        reuses: How many later items have it; counted only if it may change.
        is_stale: Whether the value has changed since.
        serial: Tells it from equal objects. A closure keeps it when it is pickled anew.
        apart_from: The `serial` of others, none of which have an object in common.
        is_library: Whether it is pickled by its name, and so never changes.
    """

    value: object
    role: Role
    parcel: Parcel | None
    splits: Role
    mutables: dict[int, tuple[int, object]] = field(default_factory=dict)
    inner: _Used = field(default_factory=dict)
    reuses: int = 0
    is_stale: bool = False
    serial: int = 0
    apart_from: list[int] = field(default_factory=list)
    is_library: bool = False

    def holders(self, way: _Way = ()) -> Iterator[tuple[_Way, _Shared]]:
        """Those that were taken out of it and itself, if they have `mutables`, with their ways."""
        for reference, one in self.inner.values() if self.role is Role.COMPOSITE else ():
            yield from one.holders((*way, reference))
        if self.mutables:
            yield way, self


_Used = dict[int, tuple[Reference, _Shared]]


class Sharer:
    """Pickles the items of one job.

    Args:
        warn: Is told what will differ in the tasks.
        lock: Held while the program's modules are registered with cloudpickle.
        resumes: Whether the job has values of an earlier run, which are to be of today's classes.
        provided: The top-level modules of the job's packages, which are not sent.

    Attributes:
        repeated: Objects of recent large items, which may be shared by the next ones.
        may_change: Whether the program's code runs between two items.
        named: The `Contents.imports` of all items, outside of their functions and classes.
    """

    def __init__(
        self,
        warn: Callable[[str], None] = lambda _: None,
        lock: AbstractContextManager[object] | None = None,
        *,
        resumes: bool = False,
        provided: Collection[str] = (),
    ) -> None:
        self.new_contents = (
            partial(Contents, named={}, claims_classes=True) if resumes else Contents
        )
        self._warn = warn
        self._provided = provided
        self._lock = lock or nullcontext()
        self._known: OrderedDict[int, _Shared] = OrderedDict()
        self._pinned: _Shared | None = None
        self._open: _Objects = {}
        self._packages: dict[str, Package] = {}
        self._loaded: list[ModuleType] = []
        self._own: list[ModuleType] = []
        self._is_registered = False
        self._items: _Splitter | None = None
        self._pickled_bytes = self._released_at = 0
        self._guesses = 0
        self._serials = count()
        self._closures: WeakKeyDictionary[object, int] = WeakKeyDictionary()
        self._changed: _Shared | None = None
        self._checked: _Shared | None = None
        self.repeated: _Objects = {}
        self.may_change = False
        self.named: dict[str, bool] = {}
        self._imports: Imports = {}

    def imports(self) -> Imports:
        """Those of all that it has pickled."""
        return merged(self._imports, named_imports(self.named))

    def pin(self, value: object, required_modules: Sequence[str] = ()) -> tuple[Reference, Parcel]:
        """Make a parcel of a value of any size, for all items. Raises what pickling raises."""
        role = Role.DEFINITION if isinstance(value, DEFINITIONS) else Role.COMPOSITE
        self._guesses, self._pinned = 0, None
        one = self._pinned = self._share(value, role, _ALL, 0, required_modules)
        assert one.parcel is not None
        return _Dumped(is_item=True).refer_to(one), one.parcel

    def pickled(self, item: object) -> tuple[bytes, list[Parcel]]:
        """The pickle of an item, and the parcels that it refers to. Raises what pickling raises."""
        if self._pickled_bytes - self._released_at > HELD_BYTES_MAX:
            self._release()
        while len(self._known) > KNOWN_MAX:
            self._check(self._known.popitem(last=False)[1])
        self._guesses = 0
        splitter, self._items = self._items or _Splitter(self, _ALL), None
        before, serial = self._pickled_bytes, next(self._serials)
        dumped = splitter.dump(item)
        if self.may_change and self._has_stale(dumped.used, serial):
            dumped = splitter.dump(item)
        data = b"".join(dumped.parts)
        if len(data) >= SHARED_BYTES_MIN or self._pickled_bytes > before:
            self._note(dumped, len(data), before)
        if len(data) < BUFFER_BYTES_MIN:  # else its memo has become slow to clear
            self._items = splitter
        return data, dumped.parcels()

    def forget(self) -> None:
        """The program may change its objects from now on, so they will be pickled anew."""
        for key in [key for key, one in self._known.items() if not one.is_library]:
            del self._known[key]
        self._items = self._pinned = None
        self.repeated = dict.fromkeys(self.repeated)  # a wrong guess only costs time

    def check_unchanged(self) -> None:
        """Raises Changed if an item may have got a value as it was for an earlier one."""
        for one in list(self._known.values()):
            self._check(one)
        if self._changed is not None:
            raise Changed(
                f"a large {type(self._changed.value).__name__} that several items share was "
                "changed while the items were read, but it is sent only once: yield a copy each "
                "time it has changed"
            )

    def shared(self, value: object, role: Role, splits: int, is_large: bool) -> _Shared | None:
        """What stands for an object in a pickle from which `splits` are taken out, if anything."""
        key = id(value)
        if key in self._open:
            return None
        if self._checked is not None and (key in self._checked.inner or not is_large):
            return self._checked.inner.get(key, (None, None))[1]  # as it was at first
        if self._pinned is not None and self._pinned.value is value:
            return self._pinned
        if key in self._known:
            self._known.move_to_end(key)
            one = self._known[key]
        else:
            may_guess = self._guesses < GUESSES_MAX and len(self._open) < GUESS_DEPTH_MAX
            if not (is_large or (may_guess and key in self.repeated)):
                return None
            size_min = 0 if role is Role.DEFINITION else SHARED_BYTES_MIN
            one = self._share(value, role, Role(splits), size_min)
            self._guesses += not self._is_taken_out(one)
            self._known[key] = one
        return one if self._is_taken_out(one) else None

    def _is_taken_out(self, one: _Shared) -> bool:
        is_nested = bool(self._open) and one.role is not Role.DEFINITION
        return one.parcel is not None and (not is_nested or one.parcel.size >= BLOB_BYTES_MIN)

    def _share(
        self, value: object, role: Role, splits: Role, size_min: int, required: Sequence[str] = ()
    ) -> _Shared:
        splits &= _WITHIN[role]
        before = self._pickled_bytes
        parcel, dumped = self._parcel(value, splits, required)
        one = _Shared(value, role, None, splits, serial=next(self._serials))
        if parcel.size >= size_min:
            one.parcel, one.inner = parcel, dumped.used
        if one.parcel is not None and role is not Role.DEFINITION:
            one.mutables = dumped.memo if role is Role.COMPOSITE else {}
            if id(value) in dumped.mutables:
                one.mutables[id(value)] = ROOT, None  # `_release` counts its references
        if role is Role.DEFINITION:
            is_named_only = len(parcel.parts) == 2 and b"cloudpickle" not in bytes(parcel.parts[0])
            one.is_library = is_named_only and not isinstance(value, PerProcess)
            self._note(dumped, parcel.size, before)
            if is_closure(value):
                one.serial = self._closures.setdefault(value, one.serial)
        elif one.parcel is not None:
            self._pickled_bytes += parcel.size
        return one

    def _parcel(
        self, value: object, splits: Role, required: Sequence[str] = ()
    ) -> tuple[Parcel, _Dumped]:
        self._open[id(value)] = value
        try:
            dumped, trailer = self._dump(value, splits, required)
        finally:
            del self._open[id(value)]
        return Parcel.of(dumped.parts, dumped.buffers, trailer, dumped.parcels()), dumped

    def _dump(
        self, value: object, splits: Role, required: Sequence[str]
    ) -> tuple[_Dumped, Trailer]:
        named: dict[str, object] = {VALUE: value}
        if required:
            named["required_modules"] = required
        if splits & Role.DEFINITION and not required:
            dumped, trailer = _Splitter(self, splits, has_buffers=True).dump(named), Trailer()
        else:
            with self._by_value():
                contents = self.new_contents()
                splitter = _Splitter(self, splits & ~Role.DEFINITION, contents, has_buffers=True)
                dumped = dumped_with_extras(named, contents, self._warn, splitter.dump)
                trailer = self._trailer(contents, dumped.parts)
                self._imports = merged(self._imports, imports_of(contents))
                contents.definitions.clear()  # the pickler's class holds it until it is collected
        return dumped, trailer

    def _trailer(self, contents: Contents, parts: Sequence[Part]) -> Trailer:
        """What a pack has beside the pickles of its functions."""
        if contents.generators:
            self._warn(contents.about_generators())
        frames = tuple(one for one in parts if isinstance(one, bytes) and len(one) < LARGE_BYTES)
        functions = contents.own_functions()
        return Trailer(
            tuple(name for name in sorted(own_names()) if is_named(name, frames)),
            source_lines(functions),
            needed_packages(functions, self._warn, self._packages),
        )

    @contextmanager
    def _by_value(self) -> Iterator[None]:
        """Never while the program's iterable runs, which may submit a job itself."""
        if self._is_registered:
            yield
            return
        if (loaded := list(sys.modules.values())) != self._loaded:  # finding them takes long
            with as_libraries(self._provided):
                self._loaded, self._own = loaded, find_own_modules()
        with self._lock, as_libraries(self._provided), own_modules_by_value(self._own):
            self._is_registered = True
            try:
                yield
            finally:
                self._is_registered = False

    def _note(self, dumped: _Dumped, size: int, before: int) -> None:
        """Remember the objects of a pickle that took long, with the parcels made for it."""
        self._pickled_bytes += size
        if self._pickled_bytes - before >= SHARED_BYTES_MIN:
            self.repeated.update(dumped.mutables)
            self.repeated.update(dumped.others)

    def _release(self) -> None:
        """Drop the objects that nothing else refers to, since no further item can have them."""
        self.repeated, self._released_at = {}, self._pickled_bytes
        unused = _Shared(object(), Role.ARRAY, None, _ALL)
        for key in list(reversed(self._known)):  # one that holds others is newer than these
            if sys.getrefcount(self._known[key].value) <= sys.getrefcount(unused.value):
                self._check(self._known.pop(key))

    def _has_stale(self, used: _Used, serial: int) -> bool:
        """Count a use of those that are older than `serial`, and forget those that have changed."""
        for _, one in used.values():
            if one.role is Role.DEFINITION or isinstance(one.value, str | bytes):
                continue
            one.is_stale |= self._has_stale(one.inner, serial)
            if one is self._pinned:  # it cannot be sent again
                self._changed = one if one.is_stale else self._changed
            elif one.serial < serial and not one.is_stale:
                one.reuses += 1
                if _is_due(one.reuses) and self._differs(one):
                    one.is_stale = True
                    self._changed = one if one.reuses > CHECKED_REUSES else self._changed
            if one.is_stale and self._known.get(id(one.value)) is one:
                del self._known[id(one.value)]
        return any(one.is_stale for _, one in used.values())

    def _check(self, one: _Shared) -> None:
        """At its end: some of its items have got it unchecked."""
        if one.reuses > CHECKED_REUSES and self._differs(one):
            self._changed = one

    def _differs(self, one: _Shared) -> bool:
        assert one.parcel is not None
        self._checked = one
        try:
            return self._parcel(one.value, one.splits)[0].key != one.parcel.key
        except Exception:
            return True
        finally:
            self._checked = None


class _Dumped:
    """A pickle.

    Attributes:
        buffers: Those that are out of band.
        used: What it refers to, by the id of the object.
        equals: How many objects it has taken out as each parcel.
        mutables: Its own objects that are more than their values.
        memo: The same as in `_Shared`, if it is the pickle of a parcel.
        others: Its other arrays and objects, which might be worth sharing, too.
    """

    __slots__ = ("buffers", "equals", "is_item", "memo", "mutables", "others", "parts", "used")

    def __init__(self, *, is_item: bool) -> None:
        self.is_item = is_item
        self.parts: list[Part] = []
        self.buffers: list[memoryview] = []
        self.used: _Used = {}
        self.equals: dict[bytes, int] = {}
        self.mutables: _Objects = {}
        self.memo: dict[int, tuple[int, object]] = {}
        self.others: _Objects = {}

    def parcels(self) -> list[Parcel]:
        return [one.parcel for _, one in self.used.values() if one.parcel is not None]

    def refer_to(self, one: _Shared) -> Reference:
        assert one.parcel is not None
        if (known := self.used.get(id(one.value))) is not None:
            return known[0]
        number = self.equals[one.parcel.key] = self.equals.get(one.parcel.key, -1) + 1
        if is_closure(one.value) or (self.is_item and one.role is not Role.DEFINITION):
            number = one.serial  # a process keeps it, and must not take an equal one for it
        reference = one.parcel.key, one.role._value_, number
        self.used[id(one.value)] = reference, one
        return reference

    def is_entangled(self) -> bool:
        """Whether an object would be loaded twice: from two parcels, or from one and from here."""
        holders = [held for _, one in self.used.values() for _, held in one.holders()]
        if not holders:
            return False
        if any(not one.mutables.keys().isdisjoint(self.mutables.keys()) for one in holders):
            return True
        *others, largest = sorted(holders, key=lambda one: len(one.mutables))
        company = [one.serial for one in others]
        if largest.apart_from != company:  # the next item is likely to have the same
            ids = [key for one in others for key in one.mutables]
            if len(set(ids)) < len(ids) or not largest.mutables.keys().isdisjoint(ids):
                return True
            largest.apart_from = company
        return False


class _Splitter:
    """A pickler that takes out what is shared, as far as `splits` allows."""

    def __init__(
        self,
        sharer: Sharer,
        splits: Role,
        contents: Contents | None = None,
        *,
        has_buffers: bool = False,
    ) -> None:
        self._sharer = sharer
        self._allowed = self._splits = int(splits)
        self._kinds: dict[type, _Kind] = {}
        self._dumped = _NOTHING
        self._is_for_parcel = has_buffers
        self._holders: list[tuple[_Shared, _Way, _Shared]] = []
        self._pickler = new_pickler(
            self,
            contents or sharer.new_contents(imports=sharer.named),
            self._reference,
            self._is_in_band if has_buffers else None,
        )

    def dump(self, value: object) -> _Dumped:
        self._splits = self._allowed
        dumped = self._dump(value)
        if dumped.used and dumped.is_entangled():
            outer = [one for _, one in dumped.used.values()]
            self._holders = [(one, *held) for one in outer for held in one.holders()]
            dumped = self._dump(value)
            if dumped.is_entangled():
                self._splits &= ~int(Role.COMPOSITE)
                dumped = self._dump(value)
        return dumped

    def _dump(self, value: object) -> _Dumped:
        dumped = self._dumped = _Dumped(is_item=not self._is_for_parcel)
        try:
            self._pickler.dump(value)
            # It holds the value in a dictionary, which no item can refer to.
            if (
                self._is_for_parcel
                and dumped.mutables.pop(id(value), None)
                and _has_members(dumped, value)
            ):
                memo = self._pickler.memo.copy()
                dumped.memo = {key: memo[key] for key in dumped.mutables if key in memo}
        finally:  # this object is in a cycle with its pickler, and must hold nothing
            self._pickler.clear_memo()
            self._dumped, self._holders = _NOTHING, []
        return dumped

    def write(self, part: Any) -> None:
        """The pickler passes large texts as they are, so nothing is copied."""
        self._dumped.parts.append(part if type(part) is bytes else pickle.PickleBuffer(part).raw())

    def _is_in_band(self, buffer: pickle.PickleBuffer) -> bool:
        view = buffer.raw()
        if len(view) >= BUFFER_BYTES_MIN:
            self._dumped.buffers.append(view)
        return len(view) < BUFFER_BYTES_MIN

    def _reference(self, value: Any) -> Reference | Member | None:
        """The persistent id of an object. This is called for each one, also for numbers."""
        kind = type(value)
        if kind in SCALARS or ((kind is str or kind is bytes) and len(value) < SHARED_BYTES_MIN):
            return None
        key, dumped = id(value), self._dumped
        for outer, way, holder in self._holders:
            if key in holder.mutables and outer.value is not value:
                return (dumped.refer_to(outer), *way), holder.mutables[key][0]
        if key in dumped.used:
            return dumped.used[key][0]
        if key in dumped.mutables or key in dumped.others:
            return None
        role, is_mutable, size_of = self._kinds.get(kind) or self._classify(kind)
        size = size_of(value)
        if self._splits & role._value_ and (role is not Role.ARRAY or size >= SHARED_BYTES_MIN):
            one = self._sharer.shared(value, role, self._splits, size >= LARGE_BYTES)
            if one is not None:
                return dumped.refer_to(one)
        (dumped.mutables if is_mutable else dumped.others)[key] = value
        return None

    def _classify(self, kind: type) -> _Kind:
        if kind in LOCKS and self._splits & Role.DEFINITION:
            raise TypeError("cannot pickle a lock: it would not exclude the other processes")
        known: _Kind
        if issubclass(kind, DEFINITIONS):
            known = Role.DEFINITION, False, lambda _: LARGE_BYTES
        elif kind in _TEXTS:
            known = Role.ARRAY, kind is bytearray, len
        elif kind is array.array or any("__array__" in vars(one) for one in kind.__mro__):
            known = Role.ARRAY, kind.__hash__ in (None, object.__hash__), _array_bytes
        else:
            is_mutable = kind.__hash__ in (None, object.__hash__)
            base = next((one for one in _COLLECTIONS if issubclass(kind, one)), None)
            if base is None:
                known = Role.COMPOSITE, is_mutable, lambda _: 0
            else:
                length, weight = base.__len__, -(-LARGE_BYTES // LARGE_ELEMENTS)
                known = Role.COMPOSITE, is_mutable, lambda one: length(one) * weight
        self._kinds[kind] = known
        return known


_NOTHING = _Dumped(is_item=False)


def is_closure(value: object) -> bool:
    """Whether it is a function with variables or defaults of its own, which calls may change."""
    return isinstance(value, FunctionType) and any(
        (value.__closure__, value.__defaults__, value.__kwdefaults__)
    )


def _is_due(reuses: int) -> bool:
    """Whether a value that may change is checked now."""
    return reuses <= CHECKED_REUSES or reuses == CHECK_FACTOR ** round(
        math.log(reuses, CHECK_FACTOR)
    )


def _has_members(dumped: _Dumped, named: Any) -> bool:
    """Whether more than the value itself is mutable; copying the memo takes long."""
    return len(dumped.mutables) > (id(named[VALUE]) in dumped.mutables)


def _array_bytes(value: Any) -> int:
    try:
        if isinstance(size := getattr(value, "nbytes", None), int):
            return size
        return 8 * math.prod(getattr(value, "shape", None) or (len(value),))
    except Exception:  # it only resembles an array
        return 0
