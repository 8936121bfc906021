"""Bookkeeping for one run of the pickler, which ensures that no object is sent twice.

In `f(rows, rows[0])`, the second argument must still be an element of the first after unpickling.
If `rows` becomes a parcel, that parcel is a *holder*, and the mutable objects inside it are its
*members*. The call then refers to `rows[0]` as a `Member` instead of pickling it again.

This fails in `f(rows[0], rows)`, where the member is pickled before its holder is known, or if two
holders share a member. The draft then sets `has_duplicates`, and the call is pickled again into a
`revised` draft that knows its holders in advance. `packing.py` runs the pickler.
"""

import pickle
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from peerdisco.items.kinds import has_state
from peerdisco.items.parcels import ROOT, Member, Parcel, Part, Reference, Role
from peerdisco.program.survey import has_identity

BUFFER_BYTES_MIN = 4 << 10
"""Arrays smaller than this are stored inside the pickle, not as out-of-band buffers."""

type Members = dict[int, tuple[tuple[Reference, ...], int, object]]
"""Maps an object's id to its path through nested parcels, its pickle memo index, and itself."""

type Aliases = dict[int, Sequence[object]]
"""Maps an object's id to the identity by which workers recognize it (the tail of an `Alias`)."""


@dataclass(slots=True, eq=False)
class Packed:
    """A value that was pickled separately, together with the resulting pickle (its parcel).

    When the pickler encounters this object, it writes a reference to the parcel.

    Attributes:
        number: The last element of the `Reference`. If None, each pickle numbers equal parcels.
        members: The objects inside the value that other pickles can refer to.
        state: For a function that is copied for each call, the ids of its mutable objects.
        needs_definitions: Whether the parcel refers to the parcel of a function, class or module.
        codes: The hashes of the user's code in the parcel's own pickle.
    """

    value: object
    role: Role
    parcel: Parcel
    number: int | None = None
    members: Members = field(default_factory=dict)
    state: frozenset[int] | None = None
    needs_definitions: bool = False
    codes: frozenset[bytes] = frozenset()

    @property
    def reference(self) -> Reference:
        """The persistent ID by which other pickles refer to this value.

        The ID assumes that no equal value occurs earlier in the referring pickle.
        """
        return self.parcel.key, int(self.role), self.number or 0

    def overlaps(self, other: Packed) -> bool:
        return not self.members.keys().isdisjoint(other.members.keys())


@dataclass(slots=True, eq=False)
class Draft:
    """A pickle under construction, with a record of the objects that it contains or refers to.

    Attributes:
        aliases: None unless the pickle is *self-contained*, meaning that it includes its functions
            and classes.
        splits: Whether large values are moved into separate parcels.
        callee: The function, if this is the pickle of a call. It takes precedence as a holder.
        holders: The parcels whose members are referenced instead of being pickled again.
        is_revised: Whether this is a second attempt, whose list of holders is fixed.
        has_duplicates: Whether some object would be unpickled twice.
        reached: The holders that share an object with the pickled value.
        objects: The contained objects whose identity matters, and referenced mutable arrays.
        others: All other contained objects.
        states: The `Packed.state` of each referenced function.
        announced: The object that the pickler is expected to visit next: the first element of an
            `Alias` that it has just started, or the class of an instance.
        definitions: References to definitions, keyed by id and by whether they are arguments.
        memo: The pickler's memo, if this is the pickle of a parcel.
    """

    aliases: Aliases | None = None
    splits: bool = True
    callee: object = None
    holders: list[Packed] = field(default_factory=list)
    is_revised: bool = False
    has_duplicates: bool = False
    reached: dict[Packed, None] = field(default_factory=dict)
    parts: list[Part] = field(default_factory=list)
    buffers: list[memoryview] = field(default_factory=list)
    objects: dict[int, object] = field(default_factory=dict)
    others: dict[int, object] = field(default_factory=dict)
    states: list[frozenset[int]] = field(default_factory=list)
    announced: object = None
    definitions: dict[tuple[int, bool], Reference] = field(default_factory=dict)
    memo: dict[int, tuple[int, object]] = field(default_factory=dict)
    _used: dict[Reference, Packed] = field(default_factory=dict)
    _references: dict[tuple[int, int, bytes], Reference] = field(default_factory=dict)
    _values: dict[int, Reference] = field(default_factory=dict)
    _equals: dict[bytes, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        if type(self.callee) is Packed and self.callee.members:
            self.holders.append(self.callee)

    @property
    def size(self) -> int:
        return sum(map(len, self.parts))

    def write(self, part: Any) -> None:
        """Append a piece of the pickler's output without copying it."""
        self.parts.append(part if type(part) is bytes else pickle.PickleBuffer(part).raw())

    def is_in_band(self, buffer: pickle.PickleBuffer) -> bool:
        """Return True if a buffer is small enough to be pickled inline.

        A larger buffer is added to `buffers`, to be stored out of band.
        """
        view = buffer.raw()
        if len(view) >= BUFFER_BYTES_MIN:
            self.buffers.append(view)
        return len(view) < BUFFER_BYTES_MIN

    def refer_to(self, packed: Packed) -> Reference:
        """Return the persistent ID for a separately pickled value.

        Equal but distinct objects get different IDs, so that they stay distinct when unpickled.
        """
        key = packed.parcel.key
        role = packed.role._value_
        reference = self._references.get((id(packed.value), role, key))
        if reference is None:
            number = packed.number
            if number is None:
                number = self._equals[key] = self._equals.get(key, -1) + 1
            reference = self._references[id(packed.value), role, key] = key, role, number
            self._used[reference] = packed
            if packed.state is not None:
                self.states.append(packed.state)
        return reference

    def may_take(self, packed: Packed) -> bool:
        """Return True if this pickle can refer to `packed` without duplicating any object.

        It could duplicate a member of a revised draft's holder, or an object that has an alias.
        """
        if self.is_revised and packed.members:
            return False
        aliased = (packed.members[key][2] for key in self.aliases or () if key in packed.members)
        # A function has its alias in every parcel.
        return all(member is packed.value or has_state(member) for member in aliased)

    def take(self, packed: Packed) -> Reference:
        """Record that a value is pickled separately, and return the reference that replaces it."""
        if packed.members:
            overlapping = [holder for holder in self.holders if holder.overlaps(packed)]
            if overlapping or not self.objects.keys().isdisjoint(packed.members.keys()):
                self.has_duplicates = True
            self.reached |= dict.fromkeys([*overlapping, packed])
            self.holders.append(packed)
        elif packed.role is Role.ARRAY and has_identity(type(packed.value)):
            self.objects[id(packed.value)] = packed.value
        reference = self._values[id(packed.value)] = self.refer_to(packed)
        return reference

    def find(self, value: object) -> Reference | Member | None:
        """Return a reference to a value that is already in a separate pickle, otherwise None."""
        key = id(value)
        if key in self._values:
            return self._values[key]
        for holder in self.holders:
            if holder.value is value:
                self.reached[holder] = None
                return self.refer_to(holder)
            if key in holder.members:
                self.reached[holder] = None
                path, index, _ = holder.members[key]
                return (self.refer_to(holder), *path), index
        return None

    def revised(self) -> Draft:
        """Return an empty draft for a second pickling attempt that avoids duplicate objects.

        Its holders are fixed in advance and do not overlap. Larger holders are preferred.
        """
        draft = Draft(self.aliases, self.splits, self.callee, is_revised=True)
        for holder in sorted(self.reached, key=lambda holder: -holder.parcel.size):
            if not any(map(holder.overlaps, draft.holders)):
                draft.holders.append(holder)
        return draft

    def has_part_of(self, holder: Packed) -> bool:
        """Return True if this pickle and the separate pickle `holder` have an object in common.

        Objects in the closures of referenced functions count too.
        """
        members = holder.members.keys()
        return holder in self.reached or not all(map(members.isdisjoint, self.states))

    def shares_state(self) -> bool:
        """Return True if a function's closure or defaults share an object with another value."""
        if not self.states:
            return False
        ids = frozenset[int]().union(*self.states)
        if len(ids) < sum(map(len, self.states)):
            return True
        others = (self.objects.keys(), *(holder.members.keys() for holder in self.holders))
        return not all(keys.isdisjoint(ids) for keys in others)

    def parcels(self) -> list[Parcel]:
        return [packed.parcel for packed in self._used.values()]

    def contents(self) -> dict[int, object]:
        """Return the data objects that the pickle contains or refers to, keyed by id."""
        referenced = (packed for packed in self._used.values() if not packed.role & Role.DEFINITION)
        return (
            self.objects | self.others | {id(packed.value): packed.value for packed in referenced}
        )

    def to_packed(self, value: object, role: Role, parcel: Parcel) -> Packed:
        """Return the `Packed` record for a value whose finished pickle is `parcel`."""
        packed = Packed(value, role, parcel)
        packed.needs_definitions = any(
            inner.role & Role.DEFINITION or inner.needs_definitions for inner in self._used.values()
        )
        if role is Role.COMPOSITE:
            packed.members = self._members(value)
        return packed

    def _members(self, value: object) -> Members:
        members: Members = {}
        for reference, inner in self._used.items():
            if inner.role is Role.ARRAY and id(inner.value) in self.objects:
                members[id(inner.value)] = (reference,), ROOT, inner.value
            for key, (path, index, member) in inner.members.items():
                members[key] = (reference, *path), index, member
        for key, (index, member) in self.memo.items():
            # Index 0 is the wrapping dictionary.
            if index and (has_identity(type(member)) or has_state(member)):
                members[key] = (), ROOT if member is value else index, member
        return members
