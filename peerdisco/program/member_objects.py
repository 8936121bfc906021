"""Protects a job from Enum member attributes that a node may be unable to unpickle.

A job sends all attributes of an Enum's members, although it may use none of them. An object that
belongs to a library, or that runs code when it is unpickled, is therefore sent as a nested pickle.
If loading it fails, a placeholder takes its place, and raises the error only when it is used.
`pickling.py` calls these functions.
"""

import io
import pickle
import sys
from collections.abc import Callable, Collection
from enum import Enum
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any

from peerdisco.program.type_pickling import by_value

type MakePickler = Callable[[Any, Callable[[Any], object]], Any]
"""A function that creates a pickler, given a file and a `persistent_id` function."""

_LOAD_HOOKS = ("__setstate__", "__reduce__", "__reduce_ex__", "__new__")
_ON_EVERY_NODE = frozenset({*sys.stdlib_module_names, "cloudpickle", "peerdisco"})


def may_fail_to_load(value: object, own_modules: Collection[str]) -> bool:
    """Return True if unpickling `value` would import a library or run the user's own code."""
    module = _module_of(value)
    package = module.partition(".")[0]
    if package in _ON_EVERY_NODE:
        return False
    if module in sys.modules and module not in own_modules and package not in own_modules:
        # The value belongs to a library. Only a local definition is sent without an import.
        return not _is_definition(value) or "<" not in getattr(value, "__qualname__", "")
    if _is_definition(value) or isinstance(value, Enum | tuple):
        return False
    return any(isinstance(getattr(type(value), hook, None), FunctionType) for hook in _LOAD_HOOKS)


def _is_definition(value: object) -> bool:
    return issubclass(type(value), (type, FunctionType, BuiltinFunctionType, ModuleType))


def _module_of(value: Any) -> str:
    if isinstance(value, ModuleType):
        return value.__name__
    return str((value if _is_definition(value) else type(value)).__module__)


def reduce_guarded(
    value: object, own_modules: Collection[str], make_pickler: MakePickler
) -> tuple[Any, ...]:
    """Return a reduce tuple that stores `value` as a nested pickle.

    If a node cannot load the nested pickle, it substitutes a placeholder that raises on use. The
    program's functions and classes stay in the outer pickle.
    """
    outer: list[object] = []

    def reference(part: object) -> int | None:
        package = _module_of(part).partition(".")[0]
        is_shared = _is_definition(part) or package == "peerdisco"
        if not is_shared or may_fail_to_load(part, own_modules):
            return None
        outer.append(part)
        return len(outer) - 1

    buffer = io.BytesIO()
    make_pickler(buffer, reference).dump(value)
    return _load_or_stand_in, (buffer.getvalue(), tuple(outer))


@by_value
def _load_or_stand_in(data: bytes, outer: tuple[object, ...]) -> object:
    class Unpickler(pickle.Unpickler):
        def persistent_load(self, number: int) -> object:
            return outer[number]

    try:
        return Unpickler(io.BytesIO(data)).load()
    except Exception as error:
        message = f"this node cannot load what an Enum member's attribute holds: {error!r}"

    def fail(*_: object, **__: object) -> None:
        raise RuntimeError(message)

    def attribute(_: object, name: str) -> None:
        raise (AttributeError if name.startswith("__") else RuntimeError)(message)

    uses = ("call", "bool", "eq", "str", "repr", "iter", "len", "getitem", "reduce_ex")
    methods = {f"__{use}__": fail for use in uses}
    return type("NotLoaded", (), {**methods, "__getattr__": attribute, "__hash__": lambda _: 0})()


def has_bad_cycle(value: object, own_modules: Collection[str]) -> bool:
    """Return True if `value` contains a reference cycle that would make unpickling fail.

    Unpickling fails if it has to hash an object before that object's attributes are restored.

    This happens when a reference cycle passes through a set. The check pickles and unpickles
    `value`, copying only containers and plain objects.
    """
    uncopied: list[object] = []

    class Pickler(pickle.Pickler):
        def persistent_id(self, part: object) -> int | None:
            if isinstance(part, list | tuple | set | frozenset | dict | int):
                is_copied = not isinstance(part, Enum)
            else:
                is_copied = _is_plain_object(part) and not hasattr(type(part), "__del__")
            if is_copied and not may_fail_to_load(part, own_modules):
                return None
            uncopied.append(part)
            return len(uncopied) - 1

    class Unpickler(pickle.Unpickler):
        def persistent_load(self, number: int) -> object:
            return uncopied[number]

    buffer = io.BytesIO()
    try:
        Pickler(buffer, pickle.HIGHEST_PROTOCOL).dump(value)
        buffer.seek(0)
        Unpickler(buffer).load()
    except Exception:  # a `__hash__` may raise anything
        return True
    return False


def _is_plain_object(value: object) -> bool:
    """Return True for an instance of a user or third-party class that is not an Enum."""
    is_standard = _module_of(value).partition(".")[0] in _ON_EVERY_NODE
    return not (is_standard or _is_definition(value) or isinstance(value, Enum))
