"""Detects row functions that keep state between their calls, whose calls must not be spread.

    seen = set()

    def is_new(row):
        is_repeated = row["id"] in seen
        seen.add(row["id"])
        return not is_repeated

In one process, this filter removes duplicates. In several processes, each would have its own set,
and the result would depend on timing.

The *state* of a function is the plain data in its globals, its closure, its defaults and the
program's objects that they refer to, including `per_process` objects. Objects of libraries are left
out, so a function that loads a model into a global variable still counts as stateless.
"""

from __future__ import annotations

import io
from collections import deque
from collections.abc import Hashable, Iterable, Iterator, Sequence
from datetime import date, time, timedelta
from functools import partial
from inspect import getattr_static
from numbers import Number
from pathlib import PurePath
from random import Random
from types import FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any
from uuid import UUID

import numpy as np

from peerdisco.program.bytecode import code_names, variables
from peerdisco.program.modules import is_library_module, is_on_every_node
from peerdisco.program.per_process import Objects, PerProcess

VALUES_MAX = 500
ITEMS_MAX = 32
ARRAY_BYTES_MAX = 4096
"""The limits on inspected values, on the items of a container, and on the size of an array.

The inspection is repeated for each slow row. Larger state therefore counts as changed.
"""

_SEEDING = frozenset({"seed", "manual_seed", "set_seed", "seed_everything"})
_GENERATORS = frozenset({"Random", "RandomState", "default_rng", "Generator"})
"""The names by which code usually seeds a library's global generator, or creates its own."""

_SCALARS = (Number, str, bytes, date, time, timedelta, PurePath, UUID)
_CONTAINERS = (list, tuple, set, frozenset, deque, bytearray)


class FunctionState:
    """Remembers the state of some functions, as it is before their first call."""

    def __init__(self, functions: Sequence[Any]) -> None:
        self._functions = functions
        # A function of an installed package is the user's code too.
        modules = (str(getattr(function, "__module__", "")) for function in functions)
        self._packages = {name.partition(".")[0] for name in modules if not is_on_every_node(name)}
        self._is_own_module: dict[str, bool] = {}
        self._initial = self._describe(functions)
        self._built: dict[int, tuple[object, list[Hashable] | None]] = {}
        """Each `per_process` object by its ID, with its state when it was first seen."""
        self.add_built_objects()

    def add_built_objects(self) -> None:
        """Remember the state of the `per_process` objects that were built since the last call."""
        for instance in Objects.current.all() if Objects.current else ():
            if id(instance) not in self._built:
                self._built[id(instance)] = instance, self._describe([instance])

    def has_changed(self) -> bool:
        """Return True if the state differs now, or if its changes cannot be seen."""
        self.add_built_objects()
        if self._initial is None or self._describe(self._functions) != self._initial:
            return True
        return any(
            initial is None or self._describe([instance]) != initial
            for instance, initial in self._built.values()
        )

    def _describe(self, roots: Sequence[Any]) -> list[Hashable] | None:
        description: list[Hashable] = []
        waiting = deque(roots)
        visited: dict[int, object] = {}  # It keeps the objects alive, so that their IDs are unique.
        try:
            while waiting:
                value = waiting.popleft()
                if len(description) >= VALUES_MAX or _is_too_large(value):
                    return None
                if isinstance(value, _SCALARS):
                    # NaN differs from itself, but a list finds the same object equal.
                    description.append(value)
                elif _is_generator(value) or self._sets_seed(value):
                    return None
                elif id(value) not in visited and self._is_inspected(value):
                    visited[id(value)] = value
                    mark, parts = self._open(value)
                    description.append(mark)
                    waiting.extend(parts)
        except RuntimeError:  # Another thread has changed a container.
            return None
        return description

    def _sets_seed(self, value: object) -> bool:
        """Return True for code after which every process might draw the same random numbers."""
        names = _SEEDING
        if isinstance(value, PerProcess):
            names |= _GENERATORS
            kind, *_ = value.__getstate__()
            value = getattr_static(kind, "__init__") if isinstance(kind, type) else kind
        elif isinstance(value, FunctionType) and not self._is_own(value.__module__):
            return False
        return isinstance(value, FunctionType) and not names.isdisjoint(code_names(value))

    def _is_inspected(self, value: object) -> bool:
        """Return False for None and for the objects of libraries."""
        if isinstance(value, (*_CONTAINERS, dict, partial, MethodType, SimpleNamespace)):
            return True
        if isinstance(value, np.ndarray):
            return True
        if isinstance(value, FunctionType):  # A library's decorator may wrap the user's function.
            return hasattr(value, "__wrapped__") or self._is_own(value.__module__)
        return self._is_own((value if isinstance(value, type) else type(value)).__module__)

    def _is_own(self, module: object) -> bool:
        name = str(module)
        if name not in self._is_own_module:
            is_own_package = name.partition(".")[0] in self._packages
            self._is_own_module[name] = is_own_package or not is_library_module(name)
        return self._is_own_module[name]

    def _open(self, value: Any) -> tuple[Hashable, Iterable[Any]]:
        """Return a mark that describes a value itself, and the values that it refers to."""
        if isinstance(value, dict):
            # An entry that holds a library's object is a cache, such as that of a loaded model.
            entries = [entry for entry in value.items() if not self._is_library_object(entry[1])]
            return len(entries), [part for entry in entries for part in entry]
        if isinstance(value, _CONTAINERS):
            return len(value), list(value)
        if isinstance(value, np.ndarray):
            return value.tobytes(), ()
        if isinstance(value, partial):
            return None, (value.func, value.args, value.keywords)
        if isinstance(value, MethodType):
            return None, (value.__func__, value.__self__)
        if isinstance(value, FunctionType):
            return None, self._list_variables(value)
        if isinstance(value, type):
            attributes = vars(value).items()
            own = (part for name, part in attributes if name == "__call__" or name[:2] != "__")
            return None, [*(getattr(part, "__func__", part) for part in own), *value.__bases__]
        slots = (name for name in getattr(type(value), "__slots__", ()) if name[:2] != "__")
        in_slots = [getattr(value, name, None) for name in slots]
        return None, (*getattr(value, "__dict__", {}).values(), *in_slots, type(value))

    def _is_library_object(self, value: object) -> bool:
        is_plain = value is None or isinstance(value, _SCALARS) or _is_generator(value)
        return not (is_plain or self._is_inspected(value))

    def _list_variables(self, function: FunctionType) -> Iterator[Any]:
        yield from vars(function).values()
        if not self._is_own(function.__module__):
            return
        yield from (function.__defaults__, function.__kwdefaults__)
        for _, value in variables(function):
            if isinstance(value, ModuleType) and self._is_own(value.__name__):
                yield from map(vars(value).get, code_names(function))
            else:
                yield value


def _is_too_large(value: object) -> bool:
    if isinstance(value, np.ndarray):
        return bool(value.nbytes > ARRAY_BYTES_MAX)
    return isinstance(value, (*_CONTAINERS, dict)) and len(value) > ITEMS_MAX


def _is_generator(value: object) -> bool:
    """Return True for an object that changes with every use, in a way that cannot be seen."""
    if isinstance(value, Iterator | Random):
        return not isinstance(value, io.IOBase)
    return hasattr(type(value), "standard_normal")  # This avoids importing `numpy.random`.
