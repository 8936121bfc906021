"""cloudpickle, with all members of the Enums that it pickles by value.

It omits aliases, and flags that are not one bit. Such an Enum then lacks them, or cannot be loaded.
"""

from __future__ import annotations

import io
from enum import Enum, EnumType
from typing import Any

import cloudpickle


def add_members(kind: type[Enum], reduced: tuple[Any, ...]) -> None:
    """Complete cloudpickle's reduction of an Enum."""
    members, attributes = reduced[1][3], reduced[2][0]
    members.clear()
    for name, member in kind.__members__.items():
        members[name] = member.value
        attributes.pop(name, None)


class Pickler(cloudpickle.Pickler):  # type: ignore[misc]  # it has no types
    """For records and results; programs need more (`pickling.py`)."""

    def reducer_override(self, value: Any) -> Any:
        reduced = cloudpickle.Pickler.reducer_override(self, value)
        if reduced is not NotImplemented and isinstance(value, EnumType):
            add_members(value, reduced)  # type: ignore[arg-type]  # it is an Enum
        return reduced


def dumps(value: object) -> bytes:
    """Pickle records or results."""
    Pickler(buffer := io.BytesIO(), 5).dump(value)
    return buffer.getvalue()
