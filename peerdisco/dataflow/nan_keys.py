"""Handles keys that contain NaN.

NaN has no order, so an ordinary sort could leave equal keys apart. Pure: it does no I/O and reads
no clock.

NaN here means any number or time that does not equal itself. `ordering.py` uses this module.
"""

from collections.abc import Sequence
from dataclasses import fields, is_dataclass
from functools import total_ordering
from itertools import chain
from numbers import Number
from operator import ne
from typing import Any

from peerdisco.native import types_of

NAN_WARNING = (
    "some keys are or contain NaN, which equals no other key and has no order, so `sorted` may "
    "separate equal keys: filter or replace NaN before you yield it, or use sort=True"
)

_NEVER = frozenset([str, bytes, int, bool, type(None)])


def has_nan(keys: Sequence[Any]) -> bool:
    """Return True if any key is NaN, or contains NaN in a tuple, a list or an ordered dataclass."""
    kinds = types_of(keys)
    if kinds <= _NEVER:
        return False
    for kind in sorted(kinds - _NEVER, key=repr):
        same_type: Sequence[Any]
        same_type = keys if len(kinds) == 1 else [key for key in keys if type(key) is kind]
        if issubclass(kind, tuple | list):
            is_found = has_nan(list(chain.from_iterable(same_type)))
        elif is_dataclass(kind) and "__lt__" in vars(kind):
            names = [field.name for field in fields(kind) if field.compare]
            is_found = any(
                has_nan([getattr(key, name, None) for key in same_type]) for name in names
            )
        else:
            is_found = _may_be_nan(kind) and any(map(ne, same_type, same_type))
        if is_found:
            return True
    return False


def _may_be_nan(kind: type) -> bool:
    return issubclass(kind, Number) or kind.__name__ in ("NaTType", "datetime64", "timedelta64")


def nan_last(key: Any) -> Any:
    """Return a sort key that orders NaN after all other values, even inside tuples and lists."""
    kind = type(key)
    if kind in _NEVER:
        return key
    if isinstance(key, tuple | list) and kind.__lt__ in (tuple.__lt__, list.__lt__):
        return (tuple if isinstance(key, tuple) else list)(map(nan_last, key))
    return _LAST if _may_be_nan(kind) and key != key else key


@total_ordering
class _Last:
    """A sort key that is greater than any other."""

    __array_ufunc__ = None  # numpy's scalars leave the comparison to this class

    def __lt__(self, other: object) -> bool:
        return False


_LAST = _Last()
