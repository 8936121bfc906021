"""Scans the variables that a function or class depends on, and computes a version of each.

A variable's version is a hash of its pickle, in which functions and classes are replaced by short
placeholders. A scan is much faster than pickling the function with all its dependencies. A client
therefore scans a function to decide whether it must be pickled again, and a worker compares the
versions to see which variables the program has changed (`peerdisco/worker/items/variables.py`).

Variables are grouped by a *label*: the name of their module, or the id of their class. For example:

    LIMIT = 10

    def keep(row):
        return len(row) < LIMIT

Scanning `keep` results in `{"__main__": {"len": ABSENT, "LIMIT": <hash of 10>}}`.
"""

import marshal
import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from types import CodeType, FunctionType, ModuleType
from typing import Any, TypeVar

from blake3 import blake3

from peerdisco.program.bytecode import global_uses, walk_code
from peerdisco.program.class_ids import id_of
from peerdisco.program.hints import annotate_of, is_deferred, stored_hints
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
from peerdisco.program.type_pickling import detach
from peerdisco_common.bounded import BoundedDict

VERSION_BYTES = 8
CODES_MAX = 4096
"""The maximum number of code objects whose global names are cached."""

BUFFERS_MAX = 64
BUFFER_BYTES_MIN = 1 << 20
"""The hashes of up to `BUFFERS_MAX` arrays of at least this size are cached until `forget`."""

CONSTANT_DEPTH = 6
"""The deepest nesting of decorators and tuples in a function that counts as stateless."""

ABSENT = b""
"""The version of a global name that a function uses but its module does not define."""

WHOLE = ""
"""A pseudo-name that marks a module's or class's list of variables as complete."""

NO_LABEL = ""
"""The label in the `Alias` of a stateful function, which may be stored in any variable."""

DEFINITIONS = (type, FunctionType, ModuleType, CachedFunction, TypeVar, PerProcess)

type Versions = dict[str, dict[str, bytes]]
"""The versions of variables, by the label of a module or the id of a class, and then by name."""

_ATOMS = frozenset({int, float, bool, complex, type(None), str, bytes})
_INCIDENTAL = frozenset(
    {"__builtins__", "__loader__", "__spec__", "__warningregistry__", "__dict__", "__weakref__"}
    | {
        "__slotnames__",
        "_abc_impl",
        "__annotations__",
        "__annotations_cache__",
        "__msgspec_cache__",
    }
)
"""Attributes that are not sent, or that change when a class is used."""

_ROOT = ""
"""The label under which the scanned value itself is queued, since it is not a variable."""
_UNKNOWN = b"?"
"""The version of a value that cannot be pickled."""


@dataclass(slots=True)
class VariableVersions:
    """The result of scanning a value for the variables that it depends on.

    The last three attributes are set only by a scan with `ties=True`.

    Attributes:
        root: The version of the scanned value itself.
        versions: The version of each variable, by label and then by name.
        objects: The ids of the value's mutable objects, except those that only its globals hold.
        tied: The (label, name) of each variable that shares a mutable object with another variable
            or with the value.
        aliases: Maps the id of each shared object to the (label, name, version) of the variables
            that are bound to that object.
    """

    root: bytes = b""
    versions: Versions = field(default_factory=dict)
    objects: frozenset[int] = frozenset()
    tied: tuple[tuple[str, str], ...] = ()
    aliases: dict[int, list[tuple[str, str, bytes]]] = field(default_factory=dict)


class DependencyScanner:
    """Computes the versions of the variables that a value depends on, for one value at a time.

    Args:
        version_of: Returns a precomputed version for an object, or None if the object must be
            pickled.

    Attributes:
        own: The names of the user's own modules.
    """

    def __init__(self, namespaces: Namespaces, version_of: Callable[[Any], bytes | None]) -> None:
        self.own: Collection[str] = ()
        self._namespaces = namespaces
        self._version_of = version_of
        self._codes: BoundedDict[int, _CodeSummary] = BoundedDict(CODES_MAX)
        self._buffers: BoundedDict[int, tuple[object, bytes]] = BoundedDict(BUFFERS_MAX)
        self._contents = Contents()
        self._hash = blake3()
        self._pickler = new_pickler(
            self, self._contents, buffer_callback=self._add_buffer, reducer=self._reduce
        )
        self._versions: Versions = {}
        self._queue: list[tuple[str, str, Any]] = []
        self._classes: list[type] = []
        self._seeks_subclasses = False

    def scan(
        self, value: object, others: Iterable[object] = (), *, ties: bool = False
    ) -> VariableVersions:
        """Compute a version hash for each variable that `value` depends on.

        The variables of `others`, the values that are sent together with `value`, are included.

        With `ties`, also find the mutable objects that several variables share.
        """
        result = VariableVersions()
        self._versions = result.versions
        self._classes = []
        self._seeks_subclasses = False
        self._queue = [*((_ROOT, "others", other) for other in others), (_ROOT, _ROOT, value)]
        objects_by_variable: dict[tuple[str, str], dict[int, object]] = {}
        bindings: list[tuple[int, tuple[str, str, bytes]]] = []
        while self._queue:  # Hashing a function or class queues the variables that it uses.
            label, name, current = self._queue.pop()
            is_variable = label != _ROOT
            objects = None
            if ties and (is_variable or name == _ROOT):
                objects = objects_by_variable.setdefault((label, name), {})
            version = self._version(current, objects)
            if is_variable:
                result.versions[label][name] = version
                bindings.append((id(current), (label, name, version)))
            elif name != "bases":  # Base classes are hashed only to queue their variables.
                result.root += version
        if self._seeks_subclasses:  # Defining a new subclass then counts as a change.
            for kind in self._classes:
                if kind is not object and kind is not type:
                    result.root += b"%d," % len(type.__subclasses__(kind))
        self._classes = []
        if ties:
            _add_shared_objects(result, objects_by_variable, bindings)
        return result

    def identity(self, function: Any) -> bytes | tuple[str, str, bytes] | None:
        """Return the ID by which workers recognize one of the user's module-level functions.

        The ID becomes the second item of an `Alias`. Returns None for any other function, and for
        a function that cannot be pickled.
        """
        if not home_of(function) or self._is_named(function) or is_deferred(function):
            return None
        is_stateless = is_constant(function)
        hashed = function
        if is_stateless:
            annotate = annotate_of(function)
            named = detach(annotate).__globals__ if is_deferred(annotate) else None
            hints = annotate or stored_hints(function), named, function.__type_params__
            hashed = function, function.__doc__, hints
        self._versions = {}
        version = self._version(hashed, None)
        self._queue = []  # The function's globals are not part of its identity.
        if version == _UNKNOWN:
            return None
        return version if is_stateless else (NO_LABEL, function.__name__, version)

    def forget(self) -> None:
        """Drop the cached hashes of arrays, since the program may change them from now on."""
        self._buffers.clear()

    def is_fixed(self, value: Any) -> bool:
        """Return True if a function or class is from a library and holds no user code."""
        return (
            not isinstance(value, PerProcess) and self._is_named(value) and not is_dispatcher(value)
        )

    def _is_named(self, value: Any) -> bool:
        """Return True if a function, class or module is from a library, and is sent by name."""
        if isinstance(value, type):
            return not id_of(value)
        home = home_of(value)
        return bool(home) and home not in self.own and home.partition(".")[0] not in self.own

    def _version(self, value: Any, objects: dict[int, object] | None) -> bytes:
        """Return the hash of a value's pickle, and add its mutable objects to `objects`."""
        kind = type(value)
        if kind in _ATOMS:
            return blake3(marshal.dumps(value, 2)).digest(VERSION_BYTES)
        if kind is FunctionType and not (has_data(value) or vars(value)):  # quicker than pickling
            return blake3(self._reduce(value)[1][0]).digest(VERSION_BYTES)
        self._hash = blake3()
        try:
            self._pickler.dump(value)
            if objects is not None:
                parts = (part for _, part in self._pickler.memo.copy().values())
                objects.update((id(part), part) for part in parts if has_identity(type(part)))
        except Exception:  # A module is sent without such a value. Elsewhere, pickling reports it.
            return _UNKNOWN
        finally:
            self._pickler.memo = {}
        return self._hash.digest(VERSION_BYTES)

    def write(self, data: Any) -> None:
        """Hash output from the pickler, which uses this object as its file."""
        self._hash.update(data if type(data) is bytes else memoryview(data).cast("B"))

    def _add_buffer(self, buffer: Any) -> None:
        view = buffer.raw()
        entry = self._buffers.use(id(view.obj))
        if entry is None:
            entry = view.obj, blake3(view).digest()
            if len(view) >= BUFFER_BYTES_MIN:
                self._buffers[id(view.obj)] = entry
        self._hash.update(entry[1])

    def _reduce(self, value: Any) -> Any:
        """Reduce a function, class or module to a placeholder, and queue its variables."""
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
            name, state = self._reduce_function(value)
        elif isinstance(value, type | ModuleType):
            label = id_of(value) if isinstance(value, type) else self._namespaces.label(vars(value))
            name = label.encode()
            if WHOLE not in self._versions.get(label, ()):
                self._enqueue(label, vars(value), [WHOLE, *vars(value)])
                if isinstance(value, type):
                    self._queue.append((_ROOT, "bases", (type(value), *value.__bases__)))
                    if attributes := member_attributes(value):
                        self._queue.append((_ROOT, "members", attributes))
        else:
            name = b"cached"
            state = value.__wrapped__
        return bytes, (name,), state

    def _reduce_function(self, function: FunctionType) -> tuple[bytes, Any]:
        """Return the name and the state of the placeholder that is hashed for a function.

        The function's global variables are queued for hashing.
        """
        code = function.__code__
        namespace = function.__globals__
        summary = self._codes.get(id(code))
        if summary is None:
            summary = self._codes[id(code)] = _CodeSummary(code)
        label = self._namespaces.label(namespace)
        self._enqueue(label, namespace, summary.names)
        self._seeks_subclasses |= summary.seeks_subclasses
        if is_deferred(function):  # Its closure may contain the whole namespace of a class.
            return summary.digest, None
        if is_dispatcher(function):  # its closure has a cache
            return summary.digest, tuple(vars(function)["registry"].items())
        data = function.__closure__, function.__defaults__, function.__kwdefaults__, vars(function)
        return summary.digest + f"{label} {function.__name__}".encode(), data

    def _enqueue(self, label: str, namespace: Mapping[str, Any], names: Iterable[str]) -> None:
        """Queue the variables `names` of a module or class for hashing, unless they are known."""
        versions = self._versions.setdefault(label, {})
        for name in names:
            if name not in versions and name not in _INCIDENTAL:
                versions[name] = ABSENT
                if name in namespace:
                    self._queue.append((label, name, namespace[name]))


def _add_shared_objects(
    result: VariableVersions,
    objects_by_variable: Mapping[tuple[str, str], Collection[int]],
    bindings: Iterable[tuple[int, tuple[str, str, bytes]]],
) -> None:
    """Record in `result` which mutable objects occur in more than one variable.

    Args:
        result: The scan result to complete.
        objects_by_variable: The ids of the mutable objects inside each (label, name).
        bindings: The id of each variable's value, and the variable's (label, name, version).
    """
    counts = Counter(key for objects in objects_by_variable.values() for key in objects)
    result.objects = frozenset(objects_by_variable[_ROOT, _ROOT])
    result.tied = tuple(
        (label, name)
        for (label, name), objects in objects_by_variable.items()
        if label != _ROOT and any(counts[key] > 1 for key in objects)
    )
    for key, variable in bindings:
        if counts[key] > 1:
            result.aliases.setdefault(key, []).append(variable)


class _CodeSummary:
    """Cached information about a code object, such as its hash and the globals that it uses.

    The code object is kept alive, so that its `id` stays unique.
    """

    def __init__(self, code: CodeType) -> None:
        self._code = code
        self.names = list(dict.fromkeys(name for name, *_ in global_uses(code)))
        self.digest = code_digest(code)
        self.seeks_subclasses = any("__subclasses__" in part.co_names for part in walk_code(code))


def code_digest(code: CodeType) -> bytes:
    """Hash a code object, including its file name and line numbers."""
    return blake3(marshal.dumps(_without_slices(code), 2)).digest(VERSION_BYTES)


def _without_slices(constant: Any) -> Any:
    """Replace slice constants, which marshal version 2 rejects, with lists."""
    if type(constant) is slice:
        return ["slice", constant.start, constant.stop, constant.step]  # no constant is a list
    if type(constant) is tuple:
        return tuple(map(_without_slices, constant))
    if type(constant) is CodeType:
        return constant.replace(co_consts=_without_slices(constant.co_consts))
    return constant


def has_data(value: object) -> bool:
    """Return True if `value` is a function with a closure or with default arguments."""
    return isinstance(value, FunctionType) and any(
        (value.__closure__, value.__defaults__, value.__kwdefaults__)
    )


def is_constant(value: Any, depth: int = CONSTANT_DEPTH) -> bool:
    """Return True if a value holds nothing mutable, apart from classes and modules."""
    if type(value) is FunctionType:
        try:
            cells = [cell.cell_contents for cell in value.__closure__ or ()]
        except ValueError:  # an empty cell
            return False
        named = (value.__kwdefaults__ or {}) | vars(value)
        value = (*cells, *(value.__defaults__ or ()), *named.values())
    if type(value) in (tuple, frozenset):
        return depth > 0 and all(is_constant(item, depth - 1) for item in value)
    return type(value) in _ATOMS or isinstance(value, type | ModuleType | Enum)


def has_identity(kind: type) -> bool:
    """Return True if instances of the class `kind` may be mutable data.

    For such an instance, it matters whether several variables share it.

    A function could distinguish such an instance from an equal copy. Functions, classes and modules
    do not count as data.
    """
    if issubclass(kind, DEFINITIONS):
        return False
    if isinstance(method := kind.__hash__, FunctionType):  # such an object may still be mutable
        return str(method.__module__).partition(".")[0] not in sys.stdlib_module_names
    return method in (None, object.__hash__)
