"""Classification of types for pickling, and cheap estimates of object sizes."""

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
from peerdisco.program.bytecode import walk_code
from peerdisco.program.modules import installed_among
from peerdisco.program.pickling import home_of
from peerdisco.program.survey import DEFINITIONS, has_identity, is_constant

SHARED_BYTES_MIN = 16 << 10
"""Values smaller than this are pickled with every item instead of being shared."""

LARGE_BYTES = 1 << 20
"""A value with at least this estimated size is pickled separately the first time it is seen."""

ELEMENT_BYTES = 105
"""The assumed size of a collection's element."""

SCALARS: frozenset[type] = frozenset({int, float, bool, complex, NoneType})

_TEXTS = (str, bytes, bytearray)
_COLLECTIONS = (list, tuple, dict, set, frozenset, deque)


class Kind(NamedTuple):
    """How the objects of one type are treated when they are pickled.

    Attributes:
        has_identity: Whether a function could distinguish such an object from an equal copy.
        size_of: Estimates an object's size in bytes without pickling it, or returns 0.
    """

    role: Role
    has_identity: bool
    size_of: Callable[[Any], int]


class PlainPickler(pickle.Pickler):
    """A fast pickler that accepts only built-in data types, and raises TypeError otherwise."""

    def __init__(self, file: Any) -> None:
        super().__init__(file, 5)

    def reducer_override(self, _: object, /) -> Any:
        raise TypeError("no plain data")


def classify(cls: type) -> Kind:
    """Determine how objects of a type are pickled. This is slow, so callers cache the result."""
    role = Role.COMPOSITE
    size_of: Callable[[Any], int] = _unknown_bytes
    if cls is Snapshot:
        role = Role.SHARED
    elif issubclass(cls, DEFINITIONS):
        role = Role.DEFINITION
    elif cls in _TEXTS:
        role = Role.ARRAY
        size_of = len
    elif cls is array.array or any("__array__" in vars(parent) for parent in cls.__mro__):
        size_of = _array_bytes
        if installed_among([str(cls.__module__).partition(".")[0]]):
            # Only for library types: parts of a user's object may be passed as arguments too.
            role = Role.ARRAY
    elif cls in _COLLECTIONS:
        size_of = _collection_bytes
    elif issubclass(cls, _COLLECTIONS):
        base = next(collection for collection in _COLLECTIONS if issubclass(cls, collection))
        size_of = partial(_subclass_bytes, base)
    return Kind(role, has_identity(cls), size_of)


def has_state(value: object) -> bool:
    """Return True for a function with a closure, or with mutable defaults or attributes.

    Two cases count as global program state instead: the closure of a decorated module-level
    function, and the attributes of a function that refers to itself by name.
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
    """Return True if the value is a NumPy array that contains Python objects."""
    numpy = sys.modules.get("numpy")
    return bool(numpy and isinstance(value, numpy.ndarray) and value.dtype.hasobject)


def has_mutable_cells(value: Any) -> bool:
    """Return True if the value is a NumPy array that contains mutable Python objects."""
    return is_object_array(value) and any(
        has_identity(cell_type) for cell_type in set(map(type, value.flat))
    )


def _names_itself(function: FunctionType) -> bool:
    name = function.__name__
    return function.__globals__.get(name) is function and any(
        name in code.co_names for code in walk_code(function.__code__)
    )


def _unknown_bytes(_: object) -> int:
    return 0


def _collection_bytes(value: Any) -> int:
    first: Any = next(iter(value), None) if len(value) > 64 else None
    return len(value) * max(ELEMENT_BYTES, len(first) if type(first) in _TEXTS else 0)


def _subclass_bytes(base: Any, value: object) -> int:
    length: int = base.__len__(value)  # An overridden `__len__` would run user code.
    return length * ELEMENT_BYTES


def _array_bytes(value: Any) -> int:
    try:
        size = getattr(value, "nbytes", None)
        if isinstance(size, int):
            return size
        return 8 * math.prod(getattr(value, "shape", None) or (len(value),))
    except Exception:  # The value is not a real array.
        return 0
