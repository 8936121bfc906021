"""Preserves the parts of an Enum that cloudpickle loses when it pickles the class by value.

cloudpickle omits aliases and flags that are not a single bit, and it creates the other members
without calling their constructor. Pickles of records only restore the missing members. Pickles of
programs also restore the rest (see `pickling.py`).
"""

import io
import re
from enum import Enum, EnumType
from enum import member as as_member
from typing import Any

from peerdisco.program import type_pickling
from peerdisco.program.type_pickling import by_value

INTERNAL = re.compile(r"_[^_].*_")
"""Matches the `_sunder_` names, which the `enum` module reserves."""


def add_members(kind: type[Enum], reduced: tuple[Any, ...]) -> None:
    """Add all members, including aliases, to cloudpickle's reduce tuple for an Enum, in place."""
    members = reduced[1][3]
    attributes = reduced[2][0]
    members.clear()
    for name, member in kind.__members__.items():
        value = member._value_
        members[name] = as_member(value) if hasattr(value, "__get__") else value
        attributes.pop(name, None)


def add_constructor(kind: Any, members: dict[str, Any]) -> None:
    """Add a constructor to a pickled Enum if its members cannot be rebuilt from their values.

    This applies to an Enum with a mixed-in type, for example `class Size(int, Enum)` whose
    `__new__` sets a `_value_` other than the integer. `members` is updated in place.
    """
    base = kind._member_type_
    is_plain = base.__new__ is object.__new__
    differs = base in (int, float, complex, str, bytes) and any(
        base.__getnewargs__(member) != (member._value_,) for member in kind
    )
    if base is object or not members or not (is_plain or differs):
        return
    for name, member in kind.__members__.items():
        members[name] = member._value_, base, () if is_plain else base.__getnewargs__(member)
    members |= {"__new__": _new, "__init__": _init}


@by_value
def _new(cls: type, value: object, base: Any, arguments: tuple[Any, ...]) -> Any:
    member = base.__new__(cls, *arguments)
    member._value_ = value
    return member


@by_value
def _init(*_: object) -> None:
    pass


@by_value
def set_attributes(kind: Any, attributes: dict[tuple[str, str], Any]) -> None:
    """Restore the custom attributes of an Enum's members.

    `attributes` maps each pair of (member name, attribute name) to a value.
    """
    members = kind._member_map_
    # An `__init__` can give two members one value. Here they are one, which gets nothing of either.
    merged = {members[name]._name_ for name, _ in attributes if members[name]._name_ != name}
    for (name, key), value in attributes.items():
        if members[name]._name_ not in merged:
            vars(members[name])[key] = value


class Pickler(type_pickling.Pickler):
    """A cloudpickle pickler that keeps all members of an Enum, including aliases."""

    def reducer_override(self, value: Any) -> Any:
        reduced = super().reducer_override(value)
        if reduced is not NotImplemented and isinstance(value, EnumType):
            add_members(value, reduced)  # type: ignore[arg-type]  # it is an Enum
        return reduced


def dumps(value: object) -> bytes:
    """Pickle records or results with cloudpickle, keeping all members of their Enum classes."""
    buffer = io.BytesIO()
    Pickler(buffer, 5).dump(value)
    return buffer.getvalue()
