"""`Draft`: the record of one run of the pickler. It pickles nothing itself.

No object may be loaded twice. A *holder* is a parcel with objects that have an identity, its
*members*; a draft refers to these as `Member`s instead of pickling them. That fails if a member
comes before its holder, as in `f(rows[0], rows)`, or if two holders have a member in common. The
draft then `has_duplicates`, and a `revised` one, which knows its holders in advance, replaces it.
Next: `packing.py`, which fills drafts.
"""

from __future__ import annotations

import pickle
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from peerdisco.items.kinds import has_state
from peerdisco.items.parcels import ROOT, Member, Parcel, Part, Reference, Role
from peerdisco.program.survey import has_identity

BUFFER_BYTES_MIN = 4 << 10
"""A smaller array stays within the pickle of its parcel."""

Members = dict[int, tuple[tuple[Reference, ...], int, object]]
"""By an object's id: the nested parcels that lead to it, its index in the memo, and the object."""

Aliases = dict[int, Sequence[object]]
"""By an object's id: what follows the object in its `Alias`; empty if it needs none."""


@dataclass(slots=True, eq=False)
class Packed:
    """A value with its parcel. In a pickle, this object stands for the value.

    Attributes:
        number: The number in its `Reference`; if None, equal parcels are numbered in each pickle.
        state: The ids of the mutable objects of a function that each call gets a copy of.
        needs_definitions: Whether it refers to the parcel of a function, a class or a module.
        codes: The digests of the program's code in its own pickle.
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
        """The reference to this value in a pickle that has no equal value before it."""
        return self.parcel.key, int(self.role), self.number or 0

    def overlaps(self, other: Packed) -> bool:
        return not self.members.keys().isdisjoint(other.members.keys())


@dataclass(slots=True, eq=False)
class Draft:
    """A pickle, with the objects that it contains and the parcels that it refers to.

    Attributes:
        aliases: None unless the pickle is *self-contained*: it has its functions and classes.
        splits: Whether large values are left to parcels.
        callee: The function, if this is the pickle of a call. As a holder it takes precedence.
        holders: The holders whose members are referred to.
        is_revised: Whether it takes no further holders.
        reached: The holders that the pickled value has an object in common with.
        objects: The objects with an identity that it contains, and such arrays that it refers to.
        others: The other objects that it contains.
        states: The `Packed.state` of the functions that it refers to.
        announced: The object that the pickle must continue with: after the start of an `Alias`
            its first element, and after the start of an instance usually its class.
        definitions: The references to definitions, by their ids and whether they are arguments.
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
        """Keep a piece without copying it; the pickler passes large texts as they are."""
        self.parts.append(part if type(part) is bytes else pickle.PickleBuffer(part).raw())

    def is_in_band(self, buffer: pickle.PickleBuffer) -> bool:
        """The pickler's `buffer_callback`: keep a large buffer beside the pickle."""
        view = buffer.raw()
        if len(view) >= BUFFER_BYTES_MIN:
            self.buffers.append(view)
        return len(view) < BUFFER_BYTES_MIN

    def refer_to(self, packed: Packed) -> Reference:
        """Return the reference to a parcel. Equal values that are not one object get two."""
        key, role = packed.parcel.key, packed.role._value_
        if (reference := self._references.get((id(packed.value), role, key))) is None:
            if (number := packed.number) is None:
                number = self._equals[key] = self._equals.get(key, -1) + 1
            reference = self._references[id(packed.value), role, key] = key, role, number
            self._used[reference] = packed
            if packed.state is not None:
                self.states.append(packed.state)
        return reference

    def may_take(self, packed: Packed) -> bool:
        """Whether a parcel duplicates no member of a fixed holder, and no object with an alias."""
        if self.is_revised and packed.members:
            return False
        aliased = (packed.members[key][2] for key in self.aliases or () if key in packed.members)
        # A function has its alias in every parcel.
        return all(one is packed.value or has_state(one) for one in aliased)

    def take(self, packed: Packed) -> Reference:
        """Leave a value to its parcel, and return the reference."""
        if packed.members:
            overlapping = [one for one in self.holders if one.overlaps(packed)]
            if overlapping or not self.objects.keys().isdisjoint(packed.members.keys()):
                self.has_duplicates = True
            self.reached |= dict.fromkeys([*overlapping, packed])
            self.holders.append(packed)
        elif packed.role is Role.ARRAY and has_identity(type(packed.value)):
            self.objects[id(packed.value)] = packed.value
        reference = self._values[id(packed.value)] = self.refer_to(packed)
        return reference

    def find(self, value: object) -> Reference | Member | None:
        """Return how to refer to a value that is already left to a parcel, or is within one."""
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
        """Return an empty draft with holders that do not overlap, preferring the larger ones."""
        draft = Draft(self.aliases, self.splits, self.callee, is_revised=True)
        for one in sorted(self.reached, key=lambda one: -one.parcel.size):
            if not any(map(one.overlaps, draft.holders)):
                draft.holders.append(one)
        return draft

    def has_part_of(self, holder: Packed) -> bool:
        """Whether the pickled value, or the state of a function in it, has a holder's member."""
        members = holder.members.keys()
        return holder in self.reached or not all(map(members.isdisjoint, self.states))

    def shares_state(self) -> bool:
        """Whether the state of a function in it has an object in common with another value."""
        if not self.states:
            return False
        ids = frozenset[int]().union(*self.states)
        if len(ids) < sum(map(len, self.states)):
            return True
        others = (self.objects.keys(), *(one.members.keys() for one in self.holders))
        return not all(some.isdisjoint(ids) for some in others)

    def parcels(self) -> list[Parcel]:
        return [one.parcel for one in self._used.values()]

    def contents(self) -> dict[int, object]:
        """All its objects by their ids, including those left to parcels, except for definitions."""
        left = (one for one in self._used.values() if not one.role & Role.DEFINITION)
        return self.objects | self.others | {id(one.value): one.value for one in left}

    def packed(self, value: object, role: Role, parcel: Parcel) -> Packed:
        """Describe the parcel that was made of this draft."""
        packed = Packed(value, role, parcel)
        packed.needs_definitions = any(
            one.role & Role.DEFINITION or one.needs_definitions for one in self._used.values()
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
