"""Undoes the attribute changes that a call makes to functions passed as its arguments.

Arguments are copies, but a process has only one object of a function without state, so that it
equals the global of that name. See also `loading.py`, which finds these functions.
"""

from functools import partial
from operator import attrgetter
from types import FunctionType, MethodType

_SLOTS = (
    *("__name__", "__qualname__", "__module__", "__doc__"),
    *("__code__", "__defaults__", "__kwdefaults__"),
)
"""The writable attributes that are not in a function's dictionary."""

_slots_of = attrgetter(*_SLOTS)


class SavedAttributes:
    """A snapshot of a function's attributes, which `restore` puts back after a call."""

    def __init__(self, function: FunctionType) -> None:
        self._function = function
        self._slots = _slots_of(function)
        self._others = vars(function).copy()

    def restore(self) -> None:
        function = self._function
        for name, saved, now in zip(_SLOTS, self._slots, _slots_of(function), strict=True):
            if now is not saved:
                setattr(function, name, saved)
        function.__dict__ = self._others


def unwrap_function(callee: object) -> object:
    """Return the function that a bound method or a `partial` calls."""
    while isinstance(callee, partial | MethodType):
        callee = callee.func if isinstance(callee, partial) else callee.__func__
    return callee
