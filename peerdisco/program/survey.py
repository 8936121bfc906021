"""`Survey`: a version of each variable of the program that a function or a class reaches.

A version is a hash of the variable's pickle, in which other functions and classes stand only for
themselves. A survey is much quicker than pickling the function, so a client makes one to see
whether it must; and a worker sees from the versions which variables the program has changed.
Next: `peerdisco/worker/items/variables.py`.
"""

from __future__ import annotations

import marshal
import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from types import CodeType, FunctionType, ModuleType
from typing import Any, TypeVar

from blake3 import blake3

from peerdisco.program.bytecode import codes, global_uses
from peerdisco.program.class_ids import id_of
from peerdisco.program.per_process import PerProcess
from peerdisco.program.pickling import (
    CachedFunction,
    Contents,
    Namespaces,
    home_of,
    is_dispatcher,
    member_attributes,
    new_pickler,
)
from peerdisco_common.bounded import BoundedDict

VERSION_BYTES = 8
CODES_MAX = 4096
"""The most code objects whose global names are cached."""

BUFFERS_MAX, BUFFER_BYTES_MIN = 64, 1 << 20
"""This many arrays of at least this size are hashed only once until `forget`."""

CONSTANT_DEPTH = 6
"""The deepest nesting of decorators and tuples in a function that counts as stateless."""

ABSENT = b""
"""The version of a global that a function names, and its module lacks."""

WHOLE = ""
"""A pseudo-name that marks a module's or class's list of variables as complete."""

NO_LABEL = ""
"""Stands for the label in the `Alias` of a function with state, which may be in any variable."""

DEFINITIONS = (type, FunctionType, ModuleType, CachedFunction, TypeVar, PerProcess)

Versions = dict[str, dict[str, bytes]]
"""The versions of variables, by the label of a module or the id of a class, and then by name."""

_ATOMS = frozenset({int, float, bool, complex, type(None), str, bytes})
_INCIDENTAL = frozenset(
    {"__builtins__", "__loader__", "__spec__", "__warningregistry__", "__dict__", "__weakref__"}
    | {"__slotnames__", "_abc_impl", "__annotations__", "__annotations_cache__"}
)
"""Attributes that are not sent, or that change when a class is used."""

_ROOT = ""
_UNKNOWN = b"?"
"""The version of what cannot be pickled."""


@dataclass(slots=True)
class Findings:
    """What a survey has found.

    Attributes:
        root: The version of the surveyed value itself.
        objects: The ids of the value's mutable objects, except those that only its globals hold.
        tied: The variables that share a mutable object with another variable or with the value.
        aliases: For each shared object's id, the (label, name, version) of variables that are it.
    """

    root: bytes = b""
    versions: Versions = field(default_factory=dict)
    objects: frozenset[int] = frozenset()
    tied: tuple[tuple[str, str], ...] = ()
    aliases: dict[int, list[tuple[str, str, bytes]]] = field(default_factory=dict)


class Survey:
    """Computes the versions of the variables that a value reaches, for one value at a time.

    Args:
        version_of: Returns bytes that stand for an object, or None if it has to be pickled.

    Attributes:
        own: The names of the program's modules.
    """

    def __init__(self, namespaces: Namespaces, version_of: Callable[[Any], bytes | None]) -> None:
        self.own: Collection[str] = ()
        self._namespaces, self._version_of = namespaces, version_of
        self._codes: BoundedDict[int, _Code] = BoundedDict(CODES_MAX)
        self._buffers: BoundedDict[int, tuple[object, bytes]] = BoundedDict(BUFFERS_MAX)
        self._contents = Contents()
        self._hash = blake3()
        self._pickler = new_pickler(self, self._contents, None, self._add_buffer, self._reduce)
        self._versions: Versions = {}
        self._due: list[tuple[str, str, Any]] = []
        self._classes: list[type] = []
        self._seeks_subclasses = False

    def of(self, value: object, others: Iterable[object] = (), *, ties: bool = False) -> Findings:
        """Survey a value and the `others` sent with it. `ties` also finds shared objects."""
        found = Findings()
        self._versions, self._classes, self._seeks_subclasses = found.versions, [], False
        self._due = [*((_ROOT, "others", one) for one in others), (_ROOT, _ROOT, value)]
        held: dict[tuple[str, str], dict[int, object]] = {}
        values: list[tuple[int, tuple[str, str, bytes]]] = []
        while self._due:
            label, name, one = self._due.pop()
            counts_ties = ties and (label or not name)
            version = self._version(
                one, held.setdefault((label, name), {}) if counts_ties else None
            )
            if label:
                found.versions[label][name] = version
                values.append((id(one), (label, name, version)))
            elif name != "bases":
                found.root += version
        for kind in self._classes if self._seeks_subclasses else ():
            if kind is not object and kind is not type:
                found.root += b"%d," % len(type.__subclasses__(kind))
        self._classes = []
        if ties:
            counts = Counter(key for objects in held.values() for key in objects)
            found.objects = frozenset(held[_ROOT, _ROOT])
            tied = (at for at, some in held.items() if any(counts[key] > 1 for key in some))
            found.tied = tuple(at for at in tied if at[0])
            for key, variable in values:
                if counts[key] > 1:
                    found.aliases.setdefault(key, []).append(variable)
        return found

    def identity(self, function: Any) -> bytes | tuple[str, str, bytes] | None:
        """Return what follows a module-level function of the program in its `Alias`, else None."""
        if not home_of(function) or self._is_named(function):
            return None
        described, is_stateless = function, is_constant(function)
        if is_stateless:
            try:
                described = function, function.__doc__, function.__annotations__
            except Exception:  # since Python 3.14 they are evaluated here
                return None
        self._versions = {}
        version, self._due = self._version(described, None), []
        if version == _UNKNOWN:
            return None
        return version if is_stateless else (NO_LABEL, function.__name__, version)

    def forget(self) -> None:
        """Drop the cached hashes of arrays, since the program may change them from now on."""
        self._buffers.clear()

    def is_fixed(self, value: Any) -> bool:
        """Whether a definition is a library's and holds nothing of the program."""
        return (
            not isinstance(value, PerProcess) and self._is_named(value) and not is_dispatcher(value)
        )

    def _is_named(self, value: Any) -> bool:
        """Whether a definition is a library's, of which only the name is sent."""
        if isinstance(value, type):
            return not id_of(value)
        home = home_of(value)
        return bool(home) and home not in self.own and home.partition(".")[0] not in self.own

    def _version(self, value: Any, objects: dict[int, object] | None) -> bytes:
        kind = type(value)
        if kind in _ATOMS:
            return blake3(marshal.dumps(value, 2)).digest(VERSION_BYTES)
        if kind is FunctionType and not (has_data(value) or vars(value)):  # quicker than pickling
            return blake3(self._reduce(value)[1][0]).digest(VERSION_BYTES)
        self._hash = blake3()
        try:
            self._pickler.dump(value)
            if objects is not None:
                met = (one for _, one in self._pickler.memo.copy().values())
                objects.update((id(one), one) for one in met if has_identity(type(one)))
        except Exception:  # a module is sent without this value; otherwise pickling reports it
            return _UNKNOWN
        finally:
            self._pickler.memo = {}
            self._contents.generators.clear()
        return self._hash.digest(VERSION_BYTES)

    def write(self, data: Any) -> None:
        self._hash.update(data if type(data) is bytes else memoryview(data).cast("B"))

    def _add_buffer(self, buffer: Any) -> None:
        view = buffer.raw()
        if (known := self._buffers.use(id(view.obj))) is None:
            known = view.obj, blake3(view).digest()
            if len(view) >= BUFFER_BYTES_MIN:
                self._buffers[id(view.obj)] = known
        self._hash.update(known[1])

    def _reduce(self, value: Any) -> Any:
        """Reduce a definition to a stand-in that is only hashed, and queue its variables."""
        if value is bytes:
            return NotImplemented
        if not isinstance(value, DEFINITIONS) or isinstance(value, TypeVar):
            version = self._version_of(value)
            return None if version is None else (bytes, (version,))
        if isinstance(value, PerProcess):
            return bytes, (b"",), value.__getstate__()
        state: Any = None
        if isinstance(value, type):
            self._classes.append(value)
        if self._is_named(value):
            name = f"{home_of(value)} {getattr(value, '__qualname__', '')}".encode()
            state = tuple(vars(value)["registry"].items()) if is_dispatcher(value) else None
        elif isinstance(value, FunctionType):
            name, state = self._function(value)
        elif isinstance(value, type | ModuleType):
            label = id_of(value) if isinstance(value, type) else self._namespaces.label(vars(value))
            name = label.encode()
            if WHOLE not in self._versions.get(label, ()):
                self._want(label, vars(value), [WHOLE, *vars(value)])
                if isinstance(value, type):
                    self._due.append((_ROOT, "bases", (type(value), *value.__bases__)))
                    if of_members := member_attributes(value):
                        self._due.append((_ROOT, "members", of_members))
        else:
            name, state = b"cached", value.__wrapped__
        return bytes, (name,), state

    def _function(self, function: FunctionType) -> tuple[bytes, Any]:
        code, space = function.__code__, function.__globals__
        if (known := self._codes.get(id(code))) is None:
            known = self._codes[id(code)] = _Code(code)
        label = self._namespaces.label(space)
        self._want(label, space, known.names)
        self._seeks_subclasses |= known.seeks_subclasses
        if is_dispatcher(function):  # its closure has a cache
            return known.digest, tuple(vars(function)["registry"].items())
        data = function.__closure__, function.__defaults__, function.__kwdefaults__, vars(function)
        return known.digest + f"{label} {function.__name__}".encode(), data

    def _want(self, label: str, space: Mapping[str, Any], names: Iterable[str]) -> None:
        versions = self._versions.setdefault(label, {})
        for name in names:
            if name not in versions and name not in _INCIDENTAL:
                versions[name] = ABSENT
                if name in space:
                    self._due.append((label, name, space[name]))


class _Code:
    """What a survey needs of a code object, which is kept alive so that its id stays unique."""

    def __init__(self, code: CodeType) -> None:
        self._code = code
        self.names = list(dict.fromkeys(name for name, *_ in global_uses(code)))
        self.digest = code_digest(code)
        self.seeks_subclasses = any("__subclasses__" in one.co_names for one in codes(code))


def code_digest(code: CodeType) -> bytes:
    """Hash a code object, including its file name and line numbers."""
    return blake3(marshal.dumps(_without_slices(code), 2)).digest(VERSION_BYTES)


def _without_slices(constant: Any) -> Any:
    """Replace the slices among the constants of Python 3.14, which marshal's version 2 rejects."""
    if type(constant) is slice:
        return ["slice", constant.start, constant.stop, constant.step]  # no constant is a list
    if type(constant) is tuple:
        return tuple(map(_without_slices, constant))
    if type(constant) is CodeType and sys.version_info >= (3, 14):
        return constant.replace(co_consts=_without_slices(constant.co_consts))
    return constant


def has_data(value: object) -> bool:
    """Whether a value is a function with a closure or with defaults."""
    return isinstance(value, FunctionType) and any(
        (value.__closure__, value.__defaults__, value.__kwdefaults__)
    )


def is_constant(value: Any, depth: int = CONSTANT_DEPTH) -> bool:
    """Whether a value holds nothing that a call could mutate, other than definitions."""
    if type(value) is FunctionType:
        try:
            cells = [one.cell_contents for one in value.__closure__ or ()]
        except ValueError:  # an empty cell
            return False
        named = (value.__kwdefaults__ or {}) | vars(value)
        value = (*cells, *(value.__defaults__ or ()), *named.values())
    if type(value) in (tuple, frozenset):
        return depth > 0 and all(is_constant(one, depth - 1) for one in value)
    return type(value) in _ATOMS or isinstance(value, type | ModuleType | Enum)


def has_identity(kind: type) -> bool:
    """Whether the objects of a class are data that a function could tell from equal copies."""
    if issubclass(kind, DEFINITIONS):
        return False
    if isinstance(method := kind.__hash__, FunctionType):  # such an object may still be mutable
        return str(method.__module__).partition(".")[0] not in sys.stdlib_module_names
    return method in (None, object.__hash__)
