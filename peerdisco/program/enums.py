"""What cloudpickle loses of an Enum that it pickles by value.

It omits aliases and flags that are not one bit, and makes the other members without their
constructor. Records get all members; programs get the rest too (`pickling.py`).
"""

from __future__ import annotations

import _thread
import io
import re
from contextlib import suppress
from enum import Enum, EnumType
from typing import Any

import cloudpickle

INTERNAL = re.compile(r"_[^_].*_")
"""The names that the module `enum` reserves."""
_MIXED_IN = (int, float, complex, str, bytes)
_LOCKS = (_thread.LockType, type(_thread.RLock()))
"""Only the pickler of programs sends these."""


def add_members(kind: type[Enum], reduced: tuple[Any, ...]) -> None:
    """Complete cloudpickle's reduction of an Enum."""
    members, attributes = reduced[1][3], reduced[2][0]
    members.clear()
    for name, member in kind.__members__.items():
        members[name] = member.value
        attributes.pop(name, None)


def add_constructor(kind: Any, members: dict[str, Any]) -> None:
    """Have members made as they are, where their mixed-in type would make others of the values."""
    base = kind._member_type_
    is_plain = base.__new__ is object.__new__
    differs = base in _MIXED_IN and any(base.__getnewargs__(one) != (one.value,) for one in kind)
    if base is object or not (is_plain or differs):
        return

    def new(cls: type, value: object, base: Any, arguments: tuple[Any, ...]) -> Any:
        member = base.__new__(cls, *arguments)
        member._value_ = value
        return member

    for name, member in kind.__members__.items():
        members[name] = member.value, base, () if is_plain else base.__getnewargs__(member)
    members |= {"__new__": new, "__init__": lambda *_: None}


def member_attributes(kind: type) -> dict[tuple[str, str], Any]:
    """What the program has set on an Enum's members, by their names and those of the attributes."""
    found = {}
    for member in kind.__members__.values() if issubclass(kind, Enum) else ():
        for key, value in vars(member).items():
            if key != "__objclass__" and not INTERNAL.fullmatch(key):
                with suppress(Exception):  # one that cannot be sent may never be used
                    dumps(None if isinstance(value, _LOCKS) else value)
                    found[member.name, key] = value
    return found


class Pickler(cloudpickle.Pickler):  # type: ignore[misc]  # it has no types
    """cloudpickle, with all members of Enums."""

    def reducer_override(self, value: Any) -> Any:
        reduced = cloudpickle.Pickler.reducer_override(self, value)
        if reduced is not NotImplemented and isinstance(value, EnumType):
            add_members(value, reduced)  # type: ignore[arg-type]  # it is an Enum
        return reduced


def dumps(value: object) -> bytes:
    """Pickle records or results."""
    Pickler(buffer := io.BytesIO(), 5).dump(value)
    return buffer.getvalue()
