"""Preserves the parts of an Enum that cloudpickle loses when it pickles the class by value.

cloudpickle omits aliases and flags that are not a single bit, and it creates the other members
without calling their constructor. Pickles of records only restore the missing members. Pickles of
programs also restore the rest (see `pickling.py`).
"""

from __future__ import annotations

import io
import re
from collections.abc import Callable
from enum import Enum, EnumType
from enum import member as as_member
from typing import Any

import cloudpickle

INTERNAL = re.compile(r"_[^_].*_")
"""The names that the module `enum` reserves."""
_MIXED_IN = (int, float, complex, str, bytes)


def add_members(kind: type[Enum], reduced: tuple[Any, ...]) -> None:
    """Add all members, including aliases, to cloudpickle's reduce tuple for an Enum, in place."""
    members, attributes = reduced[1][3], reduced[2][0]
    members.clear()
    for name, member in kind.__members__.items():
        value = member._value_
        members[name] = as_member(value) if hasattr(value, "__get__") else value
        attributes.pop(name, None)


def add_constructor(kind: Any, members: dict[str, Any]) -> None:
    """Have members made as they are, where their mixed-in type would make others of the values."""
    base = kind._member_type_
    is_plain = base.__new__ is object.__new__
    differs = base in _MIXED_IN and any(base.__getnewargs__(one) != (one._value_,) for one in kind)
    if base is object or not members or not (is_plain or differs):
        return
    for name, member in kind.__members__.items():
        members[name] = member._value_, base, () if is_plain else base.__getnewargs__(member)
    members |= {"__new__": _new, "__init__": _init}


def by_value(function: Callable[..., Any]) -> Callable[..., Any]:
    """Hide a function's name, which nodes may lack.

    A local function would be another one in each pickle, so the class would seem to have changed.
    """
    function.__qualname__ = f"<locals>.{function.__name__}"
    return function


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
    """Give members their attributes, by their names and those of the attributes."""
    members = kind._member_map_
    # An `__init__` can give two members one value. Here they are one, which gets nothing of either.
    merged = {members[name]._name_ for name, _ in attributes if members[name]._name_ != name}
    for (name, key), value in attributes.items():
        if members[name]._name_ not in merged:
            vars(members[name])[key] = value


class Pickler(cloudpickle.Pickler):  # type: ignore[misc]  # it has no types
    """A cloudpickle pickler that keeps all members of an Enum, including aliases."""

    def reducer_override(self, value: Any) -> Any:
        reduced = cloudpickle.Pickler.reducer_override(self, value)
        if reduced is not NotImplemented and isinstance(value, EnumType):
            add_members(value, reduced)  # type: ignore[arg-type]  # it is an Enum
        return reduced


def dumps(value: object) -> bytes:
    """Pickle records or results."""
    Pickler(buffer := io.BytesIO(), 5).dump(value)
    return buffer.getvalue()
