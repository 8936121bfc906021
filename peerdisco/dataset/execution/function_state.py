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
libraries are not inspected; see `user_code.py` for what counts as a library.
"""

from __future__ import annotations

import _thread
import hashlib
import io
import os
import pickle
import sys
from abc import ABC
from collections.abc import Iterator, Sequence
from contextlib import suppress
from enum import Enum
from functools import cache
from importlib.util import resolve_name
from random import Random
from types import FunctionType, ModuleType
from typing import Any, Generic, NamedTuple

from peerdisco.dataset.execution.user_code import CYTHON, UserCode
from peerdisco.program.bytecode import code_names, import_statements, variables
from peerdisco.program.modules import OURS
from peerdisco.program.per_process import Objects, PerProcess

STATE_BYTES_MAX = 1 << 20
"""Larger state counts as changed, because the comparison is repeated for each slow row."""
OBJECT_BYTES = 200
"""Inspecting one object takes as long as pickling this much plain data, and counts as that size."""

_SEEDING = frozenset({"seed", "manual_seed", "set_seed", "seed_everything"})
"""After a call of one of these names, every process might draw the same random numbers."""
_DRAWING = frozenset({"random", "default_rng", "uuid1", "uuid4", "urandom", "secrets"})
"""If a `per_process` setup uses one of these names, every process might build another object."""

_INDIRECT = frozenset({"globals", "__subclasses__", "duckdb"})
"""With these names, code can reach state outside its variables, such as DuckDB's own database."""

_STATELESS = (_thread.LockType, _thread.RLock)
_STATELESS_BASES = (object, ABC, Generic)


class _Snapshot(NamedTuple):
    """The hash and the size of some pickled state."""

    digest: bytes
    size: int


class FunctionState:
    """Remembers the state of some functions, as it is before their first call."""

    def __init__(self, functions: Sequence[Any]) -> None:
        self._functions = functions
        self._user_code = UserCode(functions)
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
        pickler = _StatePickler(output, self._user_code)
        try:
            pickler.dump_state(value)
        except Exception:
            return None
        if pickler.has_hidden_state():
            return None
        return _Snapshot(output.hash.digest(), output.size)


class _HashingFile:
    """A file that keeps only the hash of its contents, and refuses more than `STATE_BYTES_MAX`."""

    def __init__(self) -> None:
        self.hash = hashlib.sha256()
        self.size = 0

    def write(self, data: Any) -> None:
        self.add_size(memoryview(data).nbytes)
        self.hash.update(data.raw() if isinstance(data, pickle.PickleBuffer) else data)

    def add_size(self, size: int) -> None:
        self.size += size
        if self.size > STATE_BYTES_MAX:
            raise pickle.PicklingError("the function's state is too large to check for changes")


class _StatePickler(pickle.Pickler):
    """Pickles values for a comparison, together with the variables that their code uses.

    The output is never unpickled, so an object may be replaced by any description of its state.
    """

    def __init__(self, output: _HashingFile, user_code: UserCode) -> None:
        super().__init__(output, pickle.HIGHEST_PROTOCOL)
        self._user_code = user_code
        self._output = output
        self._names: set[str] = set()
        """The global and attribute names in the user's code that was reached."""
        self._modules: list[ModuleType] = []
        self._has_setup = False

    def dump_state(self, value: object) -> None:
        """Pickle a value, and those attributes of the user's modules that its code mentions."""
        self.dump(value)
        dumped = None
        # The attributes may include further functions and modules, so repeat until none is new.
        while dumped != (len(self._modules), len(self._names)):
            dumped = len(self._modules), len(self._names)
            names = sorted(self._names)
            self.dump([vars(module).get(name) for module in self._modules for name in names])
        if "environ" in self._names:
            self.dump(dict(os.environ))

    def has_hidden_state(self) -> bool:
        """Return True if the names in the user's code suggest state that the pickle lacks."""
        suspicious = _SEEDING | _INDIRECT
        if self._has_setup:
            suspicious |= _DRAWING
        return not suspicious.isdisjoint(self._names)

    def reducer_override(self, value: Any) -> Any:
        if value is object:
            return NotImplemented
        self._output.add_size(OBJECT_BYTES)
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
            if self._user_code.includes(value.__name__):
                self._modules.append(value)
            self._note_package(value.__name__)
            return [value.__name__]
        if isinstance(value, Enum):
            return [id(value), *(part for name, part in vars(value).items() if name[0] != "_")]
        if isinstance(value, _STATELESS) or _is_standard_stream(value):
            return [id(value)]
        if isinstance(value, Iterator | Random) or hasattr(type(value), "standard_normal"):
            raise pickle.PicklingError(
                "cannot check the function's state, because iterators and random generators "
                "change with every use"
            )
        if isinstance(value, PerProcess):
            self._has_setup = True
            kind, *_ = value.__getstate__()
            return [kind]  # `FunctionState` watches the object once it is built.
        if isinstance(value, staticmethod | classmethod):
            return [value.__func__]
        if isinstance(value, property):
            return [value.fget, value.fset]
        if hasattr(type(value), "cache_info") and self._user_code.includes(value.__module__):
            if value.cache_info().currsize:
                raise pickle.PicklingError(
                    "cannot check the function's state, because a functools cache hides its values"
                )
            return [value.__wrapped__]
        if all(map(self._is_plain_base, type(value).__mro__)):
            # The class's own `__getstate__` could leave out the attributes that change.
            return [object.__getstate__(value), type(value)]
        if hasattr(type(value), "nbytes") and value.nbytes > STATE_BYTES_MAX:
            raise pickle.PicklingError(
                "cannot check the function's state, because pickling this array could copy all "
                "its data"
            )
        self._note_library_function(value)
        return None

    def _is_plain_base(self, kind: type) -> bool:
        return kind in _STATELESS_BASES or self._user_code.includes(kind.__module__)

    def _note_library_function(self, value: object) -> None:
        """Record a function's real name, because `import ... as` hides it from the user's code."""
        if callable(value) and type(value).__module__.startswith(("builtins", CYTHON)):
            self._names.add(getattr(value, "__name__", ""))
            self._note_package(getattr(value, "__module__", ""))

    def _note_package(self, module: object) -> None:
        """Record the real name of a module's package. `_duckdb` counts as `duckdb`."""
        self._names.add(str(module).partition(".")[0].lstrip("_"))

    def _list_class_parts(self, kind: type) -> list[Any]:
        if not self._user_code.includes(kind.__module__):
            return [id(kind)]
        attributes = [
            attribute
            for name, attribute in vars(kind).items()
            if isinstance(attribute, FunctionType) or not name.startswith(("__", "_abc_"))
        ]
        return [*attributes, *kind.__bases__, type(kind)]

    def _list_function_parts(self, function: FunctionType) -> Iterator[Any]:
        yield id(function.__code__)
        yield vars(function)
        if not self._user_code.includes(function.__module__):
            self._note_library_function(function)
            # A library's decorator keeps the user's function in its closure.
            for cell in function.__closure__ or ():
                with suppress(ValueError):  # The variable is not assigned yet.
                    yield cell.cell_contents
            return
        self._names.update(code_names(function), _list_import_time_seeding(function.__module__))
        yield function.__defaults__
        yield function.__kwdefaults__
        yield from (value for _, value in variables(function))
        yield from self._list_imported_modules(function)

    def _list_imported_modules(self, function: FunctionType) -> list[ModuleType]:
        """Return the user's loaded modules that import statements inside a function name."""
        package = function.__globals__.get("__package__")
        names = (resolve_name(name, package) for name, _ in import_statements(function))
        loaded = (name for name in names if name in sys.modules)
        return [sys.modules[name] for name in loaded if self._user_code.includes(name)]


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
