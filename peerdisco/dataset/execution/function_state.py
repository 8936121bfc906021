"""Detects row functions that keep state between their calls, whose calls must not be spread.

    seen = set()

    def is_new(row):
        is_repeated = row["id"] in seen
        seen.add(row["id"])
        return not is_repeated

In one process, this filter removes duplicates. In several processes, each would have its own set,
and the result would depend on timing.

The *state* of a function is everything in its globals, its closure and its defaults, including
`per_process` objects and the objects of libraries. The state is compared by its pickle. State that
cannot be compared, such as a database connection, counts as changed. The global variables of
libraries are not inspected.
"""

from __future__ import annotations

import _thread
import hashlib
import io
import pickle
import sys
from abc import ABC
from collections.abc import Iterator, Sequence
from contextlib import suppress
from enum import Enum
from functools import cache
from random import Random
from types import FunctionType, ModuleType
from typing import Any, Generic, NamedTuple

from peerdisco.program.bytecode import code_names, import_statements, variables
from peerdisco.program.modules import OURS, is_library_module, is_on_every_node
from peerdisco.program.per_process import Objects, PerProcess

STATE_BYTES_MAX = 1 << 20
"""Larger state counts as changed, because the comparison is repeated for each slow row."""

_SEEDING = frozenset({"seed", "manual_seed", "set_seed", "seed_everything"})
"""After a call of one of these names, every process might draw the same random numbers."""
_DRAWING = frozenset({"random", "default_rng", "uuid1", "uuid4", "urandom", "secrets"})
"""If a `per_process` setup uses one of these names, every process might build another object."""

_STATELESS = (Enum, _thread.LockType, _thread.RLock)
_STATELESS_BASES = (object, ABC, Generic)
_CYTHON = "_cython"
"""The prefix of the modules, without files, that define the types of compiled functions."""


class _Snapshot(NamedTuple):
    """The hash and the size of some pickled state."""

    digest: bytes
    size: int


class FunctionState:
    """Remembers the state of some functions, as it is before their first call."""

    def __init__(self, functions: Sequence[Any]) -> None:
        self._functions = functions
        self._owner = _Owner(functions)
        self._initial = self._take_snapshot(functions)
        self._built: dict[int, tuple[object, _Snapshot | None]] = {}
        """Each `per_process` object by its ID, with its state when it was first seen."""
        self.add_built_objects()

    @property
    def size(self) -> int:
        """The number of bytes that each comparison pickles."""
        snapshots = [self._initial, *(snapshot for _, snapshot in self._built.values())]
        return sum(snapshot.size for snapshot in snapshots if snapshot)

    def add_built_objects(self) -> None:
        """Remember the state of the `per_process` objects that were built since the last call."""
        for instance in Objects.current.all() if Objects.current else ():
            is_engine = type(instance).__module__.partition(".")[0] in OURS  # The DuckDB session.
            if not is_engine and id(instance) not in self._built:
                self._built[id(instance)] = instance, self._take_snapshot(instance)

    def has_changed(self) -> bool:
        """Return True if the state differs now, or if its changes cannot be seen."""
        self.add_built_objects()
        watched = [(self._functions, self._initial), *self._built.values()]
        return any(
            initial is None or self._take_snapshot(value) != initial for value, initial in watched
        )

    def _take_snapshot(self, value: object) -> _Snapshot | None:
        """Return a snapshot of everything that a value refers to, or None if that is impossible."""
        output = _HashingFile()
        pickler = _StatePickler(output, self._owner)
        try:
            pickler.dump(value)
        except Exception:
            return None
        if pickler.has_random_setup():
            return None
        return _Snapshot(output.hash.digest(), output.size)


class _Owner:
    """Tells the modules of the user's program from those of libraries."""

    def __init__(self, functions: Sequence[Any]) -> None:
        # A row function from an installed package is the user's code too.
        modules = (str(getattr(function, "__module__", "")) for function in functions)
        self._packages = {name.partition(".")[0] for name in modules if not is_on_every_node(name)}
        self._answers: dict[str, bool] = {}

    def owns(self, module: object) -> bool:
        """Return True if the module with this name belongs to the user's program."""
        name = str(module)
        if name not in self._answers:
            is_own_package = name.partition(".")[0] in self._packages
            is_library = is_library_module(name) or name.startswith(_CYTHON)
            self._answers[name] = is_own_package or not is_library
        return self._answers[name]


class _HashingFile:
    """A file that keeps only the hash of its contents, and refuses more than `STATE_BYTES_MAX`."""

    def __init__(self) -> None:
        self.hash = hashlib.sha256()
        self.size = 0

    def write(self, data: Any) -> None:
        self.size += memoryview(data).nbytes
        if self.size > STATE_BYTES_MAX:
            raise pickle.PicklingError("the state is too large to compare")
        self.hash.update(data.raw() if isinstance(data, pickle.PickleBuffer) else data)


class _StatePickler(pickle.Pickler):
    """Pickles values for a comparison, together with the variables that their code uses.

    The output is never unpickled, so an object may be replaced by any description of its state.
    """

    def __init__(self, output: _HashingFile, owner: _Owner) -> None:
        super().__init__(output, pickle.HIGHEST_PROTOCOL)
        self._owner = owner
        self._names: set[str] = set()
        """The global and attribute names in the user's code that was reached."""
        self._has_setup = False

    def has_random_setup(self) -> bool:
        """Return True if random numbers could make the result depend on the number of processes."""
        suspicious = _SEEDING | _DRAWING if self._has_setup else _SEEDING
        return not suspicious.isdisjoint(self._names)

    def reducer_override(self, value: Any) -> Any:
        if value is object:
            return NotImplemented
        parts = self._list_parts(value)
        # Pickle memoizes an object before it saves the third item, which ends cycles.
        return NotImplemented if parts is None else (object, (), parts)

    def _list_parts(self, value: Any) -> list[Any] | None:
        """Return the values that describe an object, or None if its own pickle describes it."""
        if isinstance(value, type):
            return self._list_class_parts(value)
        if isinstance(value, FunctionType):
            return list(self._list_function_parts(value))
        if isinstance(value, ModuleType):
            return [value.__name__]
        if isinstance(value, _STATELESS) or _is_standard_stream(value):
            return [id(value)]
        if isinstance(value, Iterator | Random) or hasattr(type(value), "standard_normal"):
            raise pickle.PicklingError("iterators and random generators change with every use")
        if isinstance(value, PerProcess):
            self._has_setup = True
            kind, *_ = value.__getstate__()
            return [kind]  # `FunctionState` watches the object once it is built.
        if isinstance(value, staticmethod | classmethod):
            return [value.__func__]
        if isinstance(value, property):
            return [value.fget, value.fset]
        if hasattr(type(value), "cache_info") and self._owner.owns(value.__module__):
            if value.cache_info().currsize:
                raise pickle.PicklingError("the values in a functools cache cannot be seen")
            return [value.__wrapped__]
        if all(map(self._is_plain_base, type(value).__mro__)):
            # The class's own `__getstate__` could leave out the attributes that change.
            return [object.__getstate__(value), type(value)]
        self._note_library_function(value)
        return None

    def _is_plain_base(self, kind: type) -> bool:
        return kind in _STATELESS_BASES or self._owner.owns(kind.__module__)

    def _note_library_function(self, value: object) -> None:
        """Record a function's real name, because `import ... as` hides it from the user's code."""
        if callable(value) and type(value).__module__.startswith(("builtins", _CYTHON)):
            self._names.add(getattr(value, "__name__", ""))

    def _list_class_parts(self, kind: type) -> list[Any]:
        if not self._owner.owns(kind.__module__):
            return [id(kind)]
        attributes = [
            attribute
            for name, attribute in vars(kind).items()
            if isinstance(attribute, FunctionType) or not name.startswith(("__", "_abc_"))
        ]
        return [*attributes, *kind.__bases__]

    def _list_function_parts(self, function: FunctionType) -> Iterator[Any]:
        yield id(function.__code__)
        yield vars(function)
        if not self._owner.owns(function.__module__):
            self._note_library_function(function)
            # A library's decorator keeps the user's function in its closure.
            for cell in function.__closure__ or ():
                with suppress(ValueError):  # The variable is not assigned yet.
                    yield cell.cell_contents
            return
        names = code_names(function)
        self._names.update(names, _list_import_time_seeding(function.__module__))
        yield function.__defaults__
        yield function.__kwdefaults__
        values = [value for _, value in variables(function)]
        values += [sys.modules.get(module) for module, _ in import_statements(function)]
        yield from self._add_module_attributes(values, names)

    def _add_module_attributes(self, values: list[Any], names: list[str]) -> list[Any]:
        """Append the attributes with these names of each user module among the values."""
        opened = set()
        for value in values:  # The loop also visits the submodules that it appends.
            is_own = isinstance(value, ModuleType) and self._owner.owns(value.__name__)
            if is_own and value not in opened:
                opened.add(value)
                values.extend(map(vars(value).get, names))
        return values


@cache
def _list_import_time_seeding(module: str) -> tuple[str, ...]:
    """Return the seeding names that a module uses while each process imports it."""
    loader = getattr(sys.modules.get(module), "__loader__", None)
    if module == "__main__" or not hasattr(loader, "get_code"):
        return ()  # The module was sent by value, so its top-level code does not run here.
    code = loader.get_code(module)  # type: ignore[union-attr]
    return tuple(_SEEDING.intersection(code.co_names if code else ()))


def _is_standard_stream(value: object) -> bool:
    return isinstance(value, io.IOBase) and (value is sys.stdout or value is sys.stderr)
