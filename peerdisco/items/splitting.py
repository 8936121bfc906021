"""`Splitter`: a pickler that writes references in place of what a `Sharer` makes parcels of.

No object is loaded twice: one that the pickle has in common with a parcel, such as a node of a
graph, is referred to as a `Member` of that; and of two values with a common object, only the larger
is taken out.
"""

from __future__ import annotations

import array
import math
import pickle
import sys
from collections import deque
from collections.abc import Callable, Iterator, KeysView, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from types import FunctionType, NoneType, SimpleNamespace
from typing import Any, Protocol

from peerdisco.items.parcels import ROOT, Alias, Member, Parcel, Part, Reference, Role
from peerdisco.items.shared import Snapshot
from peerdisco.program.libraries import Imports
from peerdisco.program.modules import installed_among
from peerdisco.program.pickling import LOCKS, Contents, home_of, new_pickler
from peerdisco.program.survey import DEFINITIONS, has_identity
from peerdisco_common.bounded import BoundedDict

SHARED_BYTES_MIN = 16 << 10
"""A smaller value is pickled with each item that has it."""

LARGE_BYTES = 1 << 20
ELEMENT_BYTES = 105
"""The assumed size of a collection's element, for comparing it with `LARGE_BYTES`."""

BUFFER_BYTES_MIN = 4 << 10
"""A smaller array stays within the pickle of its parcel."""

KINDS_MAX = 1024

SCALARS: frozenset[type] = frozenset({int, float, bool, complex, NoneType})

_TEXTS = (str, bytes, bytearray)
_COLLECTIONS = (list, tuple, dict, set, frozenset, deque)

_Kind = tuple[Role, bool, Callable[[Any], int]]
"""The role of a class's objects, whether their identity matters, and the likely size of one."""


@dataclass(slots=True, eq=False)
class Taken:
    """A value that is taken out as a parcel. In a pickle, this object stands for it.

    Attributes:
        number: The number in its `Reference`; if None, equal parcels are numbered in each pickle.
        members: The path, memo index and object of each object with an identity, by its id.
        closure: The ids of the mutable objects in a function's closure and defaults.
        has_definitions: Whether the value refers to the parcel of a function, class or module.
        epoch, imports: The epoch in which the value was pinned, and the imports that this added.
        codes: The digests of the program's code in its own pickle.
    """

    value: object
    role: Role
    parcel: Parcel
    number: int | None = None
    members: dict[int, tuple[tuple[Reference, ...], int, object]] = field(default_factory=dict)
    closure: frozenset[int] | None = None
    has_definitions: bool = False
    codes: frozenset[bytes] = frozenset()
    epoch: int = 0
    imports: Imports = field(default_factory=dict)

    @property
    def reference(self) -> Reference:
        """The reference to this value in a pickle that has no equal value before it."""
        return self.parcel.key, int(self.role), self.number or 0


class Dumped:
    """One pickle that a `Splitter` has written, with the objects and parcels that it has met.

    Attributes:
        buffers: The out-of-band buffers.
        used: The parcels that the pickle refers to, by the id of their object.
        objects: The objects in it that have an identity, and such arrays that it refers to.
        others: The other objects in it, which might be worth sharing, too.
        closures: The `Taken.closure` of the functions that it refers to.
        memo: The pickler's memo, if this is a parcel.
    """

    __slots__ = ("buffers", "closures", "equals", "memo", "objects", "others", "parts", "used")

    def __init__(self) -> None:
        self.parts: list[Part] = []
        self.buffers: list[memoryview] = []
        self.used: dict[int, tuple[Reference, Taken]] = {}
        self.equals: dict[bytes, int] = {}
        self.objects: dict[int, object] = {}
        self.others: dict[int, object] = {}
        self.closures: list[frozenset[int]] = []
        self.memo: dict[int, tuple[int, object]] = {}

    def parcels(self) -> list[Parcel]:
        return [one.parcel for _, one in self.used.values()]

    def all_objects(self) -> dict[int, object]:
        """All objects, including those that are taken out, except for definitions."""
        taken = (one for _, one in self.used.values() if not one.role & Role.DEFINITION)
        return self.objects | self.others | {id(one.value): one.value for one in taken}

    def refer_to(self, key: int, one: Taken) -> Reference:
        """Note a parcel as used for the object with that id, and return its reference."""
        if (known := self.used.get(key)) is None:
            if (number := one.number) is None:
                number = self.equals[one.parcel.key] = self.equals.get(one.parcel.key, -1) + 1
            known = self.used[key] = (one.parcel.key, one.role._value_, number), one
            if one.closure is not None:
                self.closures.append(one.closure)
        return known[0]

    def holders(self) -> list[Taken]:
        """The values that it takes out and that have members, unless they are pinned."""
        used = self.used.items()
        return [one for key, (_, one) in used if one.members and key == id(one.value)]

    def touches(self, taken: Taken) -> bool:
        """Whether this pickle has an object in common with a value."""
        if not (members := taken.members.keys()):
            return False
        return any(not members.isdisjoint(ids) for ids in self._objects_beside(taken))

    def _objects_beside(self, taken: Taken | None) -> Iterator[KeysView[int]]:
        yield self.objects.keys()
        yield from (one.members.keys() for one in self.holders() if one is not taken)

    def is_tied_to_closures(self) -> bool:
        """Whether a function among its values has an object in common with another value."""
        if not self.closures:
            return False
        ids = frozenset[int]().union(*self.closures)
        others = self._objects_beside(None)
        return len(ids) < sum(map(len, self.closures)) or any(some & ids for some in others)

    def has_mutable_cells(self) -> bool:
        """Whether the pickle has an object array whose elements the program may hold elsewhere."""
        arrays = (one for one in self.objects.values() if _has_cells(one))
        return any(has_identity(kind) for one in arrays for kind in set(map(type, one.flat)))  # type: ignore[attr-defined]

    def taken(self, value: object, role: Role, parcel: Parcel) -> Taken:
        """Return the `Taken` for the value whose parcel was made from this pickle."""
        taken = Taken(value, role, parcel)
        taken.has_definitions = any(
            one.role & Role.DEFINITION or one.has_definitions for _, one in self.used.values()
        )
        if role is Role.COMPOSITE:
            members = taken.members
            for reference, one in self.used.values():
                if one.role is Role.ARRAY and id(one.value) in self.objects:
                    members[id(one.value)] = (reference,), ROOT, one.value
                for key, (way, index, held) in one.members.items():
                    members[key] = (reference, *way), index, held
            for key, (index, held) in self.memo.items():
                if index and has_identity(type(held)):  # index 0 is the wrapping dictionary
                    members[key] = (), ROOT if held is value else index, held
        return taken


class _Sharer(Protocol):
    def constant(self, value: object) -> bytes | None: ...
    def value(self, value: object, role: Role, *, is_large: bool) -> Taken | None: ...
    def definition(self, value: Any, *, is_argument: bool, is_copied: bool) -> Taken: ...


class Splitter:
    """Pickles items, or the values of parcels.

    Args:
        by_value: Whether definitions stay in the pickle.
        splits: Whether values are taken out.

    Attributes:
        aliases: The objects that are written as an `Alias`; see `Findings.aliases`.
    """

    def __init__(
        self,
        sharer: _Sharer,
        contents: Contents,
        *,
        is_item: bool = False,
        by_value: bool = False,
        splits: bool = True,
    ) -> None:
        self._sharer, self._contents = sharer, contents
        self._is_item, self._by_value, self._splits = is_item, by_value, splits
        self._kinds: BoundedDict[type, _Kind] = BoundedDict(KINDS_MAX)
        self._dumped = Dumped()
        self._holders: Sequence[Taken] = ()
        self._function: object = None
        self._previous: type | None = None
        self.aliases: dict[int, Sequence[object]] = {}
        self._is_in_alias = False
        buffers = None if is_item else self._is_in_band
        self._pickler = new_pickler(self, contents, self._reference, buffers)

    def dump(self, value: Any, holder: Taken | None = None) -> Dumped:
        """Pickle a value with references to parcels; `holder` is always among them."""
        dumped = self._dump(value, [holder] if holder else ())
        found = dumped.holders() if dumped.used and not holder else None
        if found and any(map(dumped.touches, found)):
            apart: list[Taken] = []
            for one in sorted(found, key=lambda one: -one.parcel.size):
                if all(one.members.keys().isdisjoint(other.members.keys()) for other in apart):
                    apart.append(one)
            dumped = self._dump(value, apart)
        return dumped

    def _dump(self, value: Any, holders: Sequence[Taken]) -> Dumped:
        dumped, idle = Dumped(), self._dumped
        self._dumped, self._holders = dumped, holders
        self._function = value[0] if self._is_item and type(value) is tuple else None
        try:
            self._pickler.dump(value)
            if self._splits and not self._is_item:
                dumped.memo = self._pickler.memo.copy()
        finally:  # this object is in a cycle with its pickler, and must hold nothing
            self._pickler.clear_memo()
            self._dumped, self._holders, self._function = idle, (), None
            if not self._by_value:
                self._contents.generators.clear()
        return dumped

    def write(self, part: Any) -> None:
        """Keep a piece without copying it; the pickler passes large texts as they are."""
        self._dumped.parts.append(_as_part(part))

    def _is_in_band(self, buffer: pickle.PickleBuffer) -> bool:
        view = buffer.raw()
        if len(view) >= BUFFER_BYTES_MIN:
            self._dumped.buffers.append(view)
        return len(view) < BUFFER_BYTES_MIN

    def _reference(self, value: Any) -> Reference | Member | Alias | None:
        """The persistent id of an object. This is called for each one, also for numbers."""
        kind = type(value)
        if kind in SCALARS or ((kind is str or kind is bytes) and len(value) < SHARED_BYTES_MIN):
            return None
        key, dumped, previous, self._previous = id(value), self._dumped, self._previous, kind
        if kind is Taken:
            return dumped.refer_to(key, value)
        if kind is FunctionType and self._by_value and key not in self.aliases:
            version = self._sharer.constant(value)
            self.aliases[key] = [version] if version else []
        if self.aliases.get(key):
            self._is_in_alias = not self._is_in_alias  # the pickler asks for its first element next
            if self._is_in_alias:
                return [value, *self.aliases[key]]
        role, is_object, size_of = self._kinds.get(kind) or self._classify(kind)
        if role is Role.DEFINITION:
            return None if self._by_value else self._definition(value, previous)
        for holder in self._holders:
            if holder.value is value:
                return dumped.refer_to(key, holder)
            if (member := holder.members.get(key)) is not None:
                return (dumped.refer_to(id(holder.value), holder), *member[0]), member[1]
        if key in dumped.used:
            return dumped.used[key][0]
        if key in dumped.objects or key in dumped.others:
            return None
        taken = Taken(value, role, value.parcel) if role is Role.SHARED else None
        if self._splits and not taken:
            taken = self._value(value, role, size_of(value))
        if taken is None or taken.role is Role.ARRAY:
            (dumped.objects if is_object else dumped.others)[key] = value
        return dumped.refer_to(key, taken) if taken else None

    def _value(self, value: Any, role: Role, size: int) -> Taken | None:
        if role is Role.ARRAY and size < SHARED_BYTES_MIN:
            return None
        if role is Role.ARRAY and _has_cells(value):
            role = Role.COMPOSITE
        if role is Role.COMPOSITE and self._holders:
            return None
        taken = self._sharer.value(value, role, is_large=size >= LARGE_BYTES)
        aliased = (key for key in self.aliases if key != id(value))
        # A value with an aliased member stays inline, since its own parcel would duplicate that.
        return None if taken and any(key in taken.members for key in aliased) else taken

    def _definition(self, value: Any, previous: type | None) -> Reference:
        """Refer to a definition; it is an argument unless it is the callee or an object's class."""
        is_argument = value is not previous and value is not self._function
        key = -id(value) if is_argument else id(value)
        if key in self._dumped.used:
            return self._dumped.used[key][0]
        is_copied = is_argument and _has_own_variables(value)
        taken = self._sharer.definition(value, is_argument=is_argument, is_copied=is_copied)
        if not taken.role & Role.ARGUMENT:
            key = id(value)
        return self._dumped.refer_to(key, taken)

    def _classify(self, kind: type) -> _Kind:
        if kind in LOCKS and not self._by_value:
            raise TypeError("cannot pickle a lock: it would not exclude the other processes")
        size_of: Callable[[Any], int] = _no_size
        role = Role.SHARED if kind is Snapshot else Role.COMPOSITE
        if issubclass(kind, DEFINITIONS):
            role = Role.DEFINITION
        elif kind in _TEXTS:
            role, size_of = Role.ARRAY, len
        elif kind is array.array or any("__array__" in vars(one) for one in kind.__mro__):
            size_of = _array_bytes
            if installed_among([str(kind.__module__).partition(".")[0]]):
                role = Role.ARRAY  # not the program's types, whose parts may be arguments too
        elif kind in _COLLECTIONS:
            size_of = _collection_bytes
        elif base := next((one for one in _COLLECTIONS if issubclass(kind, one)), None):
            size_of = lambda one: base.__len__(one) * ELEMENT_BYTES  # noqa: E731 - it is no function of its own
        known = self._kinds[kind] = role, has_identity(kind), size_of
        return known


def plain_dump(value: object) -> Dumped | None:
    """Pickle plain data without a Python call for each object; None for any other value."""
    dumped = Dumped()
    pickler = PlainPickler(SimpleNamespace(write=lambda part: dumped.parts.append(_as_part(part))))
    with suppress(Exception):
        pickler.dump(value)
        dumped.memo = pickler.memo.copy()
        return dumped
    return None


class PlainPickler(pickle.Pickler):
    """Refuses all but plain data."""

    def __init__(self, file: Any) -> None:
        super().__init__(file, 5)

    def reducer_override(self, _: object, /) -> Any:
        raise TypeError("no plain data")


def _has_own_variables(value: object) -> bool:
    """Whether a function has a closure or mutable defaults; module-level decorated ones do not."""
    if type(value) is not FunctionType:
        return False
    if value.__closure__:
        return not home_of(value)
    defaults = (*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values())
    return not {*SCALARS, str, bytes}.issuperset(map(type, defaults))


def _has_cells(value: Any) -> bool:
    numpy = sys.modules.get("numpy")
    return bool(numpy and isinstance(value, numpy.ndarray) and value.dtype.hasobject)


def _as_part(part: Any) -> Part:
    return part if type(part) is bytes else pickle.PickleBuffer(part).raw()


def _no_size(_: object) -> int:
    return 0


def _collection_bytes(value: Any) -> int:
    first = next(iter(value), None) if len(value) > 64 else None
    return len(value) * max(ELEMENT_BYTES, len(first) if type(first) in _TEXTS else 0)  # type: ignore[arg-type]


def _array_bytes(value: Any) -> int:
    try:
        if isinstance(size := getattr(value, "nbytes", None), int):
            return size
        return 8 * math.prod(getattr(value, "shape", None) or (len(value),))
    except Exception:  # it only resembles an array
        return 0
