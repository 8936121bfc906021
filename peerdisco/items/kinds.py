"""What a type says about its objects: their role as parcels, and how large one probably is."""

from __future__ import annotations

import array
import math
import pickle
import sys
from collections import deque
from collections.abc import Callable
from functools import partial
from types import FunctionType, NoneType
from typing import Any, NamedTuple

from peerdisco.items.parcels import Role
from peerdisco.items.shared import Snapshot
from peerdisco.program.bytecode import codes
from peerdisco.program.modules import installed_among
from peerdisco.program.pickling import home_of
from peerdisco.program.survey import DEFINITIONS, has_identity, is_constant

SHARED_BYTES_MIN = 16 << 10
"""A smaller value is pickled with each item that has it."""

LARGE_BYTES = 1 << 20
"""A value of this estimated size becomes a parcel when it is first met."""

ELEMENT_BYTES = 105
"""The assumed size of a collection's element."""

SCALARS: frozenset[type] = frozenset({int, float, bool, complex, NoneType})

_TEXTS = (str, bytes, bytearray)
_COLLECTIONS = (list, tuple, dict, set, frozenset, deque)


class Kind(NamedTuple):
    """What all objects of a type have in common.

    Attributes:
        has_identity: Whether a call could tell such an object from an equal copy.
        size_of: Estimates an object's bytes without pickling it; 0 if that is impossible.
    """

    role: Role
    has_identity: bool
    size_of: Callable[[Any], int]


class PlainPickler(pickle.Pickler):
    """Pickles plain data without a Python call for each object, and refuses all else."""

    def __init__(self, file: Any) -> None:
        super().__init__(file, 5)

    def reducer_override(self, _: object, /) -> Any:
        raise TypeError("no plain data")


def classify(cls: type) -> Kind:
    """Describe a type. This is slow, so callers keep the result."""
    role = Role.COMPOSITE
    size_of: Callable[[Any], int] = _unknown_bytes
    if cls is Snapshot:
        role = Role.SHARED
    elif issubclass(cls, DEFINITIONS):
        role = Role.DEFINITION
    elif cls in _TEXTS:
        role, size_of = Role.ARRAY, len
    elif cls is array.array or any("__array__" in vars(one) for one in cls.__mro__):
        size_of = _array_bytes
        if installed_among([str(cls.__module__).partition(".")[0]]):
            role = Role.ARRAY  # not the program's types, whose parts may be arguments too
    elif cls in _COLLECTIONS:
        size_of = _collection_bytes
    elif base := next((one for one in _COLLECTIONS if issubclass(cls, one)), None):
        size_of = partial(_subclass_bytes, base)
    return Kind(role, has_identity(cls), size_of)


def has_state(value: object) -> bool:
    """Whether a function has a closure, or defaults or attributes that a call could mutate.

    The closure of a decorated function of a module does not count: it is a part of the program.
    Nor do the attributes of one that names itself: it uses them as it would use globals.
    """
    if type(value) is not FunctionType:
        return False
    if value.__closure__:
        return not home_of(value)
    defaults = (*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values())
    if not {*SCALARS, str, bytes}.issuperset(map(type, defaults)):
        return True
    return not (all(map(is_constant, vars(value).values())) or _names_itself(value))


def is_object_array(value: object) -> bool:
    """Whether a value is an array of numpy whose cells are Python objects."""
    numpy = sys.modules.get("numpy")
    return bool(numpy and isinstance(value, numpy.ndarray) and value.dtype.hasobject)


def has_mutable_cells(value: Any) -> bool:
    """Whether a value is an array of objects that the program may also hold elsewhere."""
    return is_object_array(value) and any(has_identity(one) for one in set(map(type, value.flat)))


def _names_itself(function: FunctionType) -> bool:
    name = function.__name__
    return function.__globals__.get(name) is function and any(
        name in one.co_names for one in codes(function.__code__)
    )


def _unknown_bytes(_: object) -> int:
    return 0


def _collection_bytes(value: Any) -> int:
    first: Any = next(iter(value), None) if len(value) > 64 else None
    return len(value) * max(ELEMENT_BYTES, len(first) if type(first) in _TEXTS else 0)


def _subclass_bytes(base: Any, value: object) -> int:
    length: int = base.__len__(value)  # the subclass's own method is code of the program
    return length * ELEMENT_BYTES


def _array_bytes(value: Any) -> int:
    try:
        if isinstance(size := getattr(value, "nbytes", None), int):
            return size
        return 8 * math.prod(getattr(value, "shape", None) or (len(value),))
    except Exception:  # it only resembles an array
        return 0
