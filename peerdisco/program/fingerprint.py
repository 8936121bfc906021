"""Hashes a value and all of the user's code that it reaches, identically in every process.

Hashing a pickle would not work, because pickles vary with paths, line numbers, hash seeds and
random class ids. This module instead walks through what a pickle would contain, using the same
reducers (`pickling.py`), and omits only what no function should depend on. Libraries are hashed by
name, as in a pickle, and are recorded so that their versions can be checked.

Equal hashes must imply equal behaviour. The reverse is desirable but not required.
`client/jobs/recipes.py` decides what is hashed for each stage of a job.
"""

from __future__ import annotations

import dataclasses
import inspect
import io
import os
import pickle
import re
import sys
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from importlib.machinery import EXTENSION_SUFFIXES
from importlib.util import find_spec, resolve_name
from pathlib import Path, PurePath
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple, TypeVar
from weakref import WeakSet

from blake3 import blake3

from peerdisco.program.bytecode import (
    INCIDENTAL,
    code_names,
    code_parts,
    global_uses,
    import_statements,
    variables,
)
from peerdisco.program.extras import hinted_classes, own_subclasses
from peerdisco.program.files import LOCATIONS, texts_of
from peerdisco.program.fingerprint_models import SCHEMA, has_schema, without_addresses
from peerdisco.program.modules import (
    OURS,
    imported_modules,
    inner_imports,
    installed_among,
    own_names,
)
from peerdisco.program.pickling import (
    Contents,
    is_dispatcher,
    is_picklable,
    member_attributes,
    new_pickler,
)
from peerdisco.program.value_hash import Parts, ValueHash

_REDUCERS_OF_SETS: tuple[object, ...] = (set.__reduce__, frozenset.__reduce__)

_OF_CLASSES = INCIDENTAL | {
    *("__slotnames__", "__classdictcell__"),
    *("__annotations__", "__annotations_cache__", "__annotate__"),
}
"""Class attributes that are not hashed; some appear on use. Annotations are hashed by value."""
_OF_MODULES = LOCATIONS | {
    *("__builtins__", "__cached__", "__loader__", "__spec__", "__warningregistry__"),
    *("__annotations__", "__annotate__", "__conditional_annotations__"),
}
_PER_PROCESS = "peerdisco.program.per_process"
_DISPATCH = frozenset({"register", "dispatch", "registry", "_clear_cache"})
"""The attributes that `singledispatch` gives to a function."""
_FINDS_GLOBALS = frozenset({"globals", "eval", "exec", "__import__"})
_FINDS_CODE = frozenset({"__globals__", "f_globals", "import_module", "__subclasses__"})
_IMPORTERS = frozenset({"import_module", "__import__"})
_DOTTED = re.compile(r"\w+(\.\w+)*")
_FINDS_ATTRIBUTES = frozenset(
    {"getattr", "hasattr", "vars", "dir", "attrgetter", "methodcaller", "getmembers"}
    | {"__dict__", "__getattribute__", "__getstate__"}
)
_FIELD = re.compile(r"\.(\w+)")
"""An attribute that a format string may read."""


class Unkeyable(TypeError):
    """A value cannot be fingerprinted. The message says which value, and why."""


_STAGES_MODULE = "peerdisco.client.submitting.stages"
"""A bound method brings its `Stage` along, whose description changes no output."""


class Spare(NamedTuple):
    """Attributes of an object and its classes that are hashed only if some code may read them."""

    holder: object = None
    names: Collection[str] = ()


class Fingerprint(ValueHash):
    """The hash of one value. Make it within `own_modules_by_value`. Raises Unkeyable.

    Args:
        with_code: If false, the program's functions, classes and modules count by their names.
            What a function was made with, its defaults and its closure, still counts, and so does
            the code of a lambda, which has no name.
        sought: Paths to look for in the value's strings and paths.

    Attributes:
        contents: The functions and classes that the value reaches.
        modules: The dotted names of the modules that the value may import, own ones included.
        unloaded: The program's modules that the value imports, but whose import fails here.
        is_open: Whether the value's code looks up code by computed names, and so may find anything
            that the process has loaded.
        globals: The variables of modules that its code reads, by the names that it uses.
    """

    def __init__(
        self,
        value: object,
        *,
        with_code: bool = True,
        spare: Spare | None = None,
        sought: Collection[bytes] = (),
    ) -> None:
        super().__init__(sought=sought)
        self.contents = Contents()
        self.modules: set[str] = set()
        self.unloaded: list[str] = []
        self.is_open = False
        self.globals: dict[str, object] = {}
        self._refs: dict[str, int] = {}
        self._with_code = with_code
        self._spare = spare or Spare()
        self._pickler = _pickler()
        self._names: set[str] = set()
        self._put_off: list[tuple[str, object]] = []
        self._whole_modules: list[ModuleType] = []
        digests, extras = [self._digest(value)], list[object]()
        while (
            with_code and (more := self._extras()) and list(map(id, more)) != list(map(id, extras))
        ):
            extras = more
            digests.append(self._digest(tuple(extras)))
        self.digest: bytes = blake3(b"".join(digests)).digest()

    def unread(self) -> Spare:
        """Return the spare attributes that none of the hashed code may read."""
        reads_any = self.is_open or not self._names.isdisjoint(_FINDS_ATTRIBUTES)
        return Spare(self._spare.holder, () if reads_any else set(self._spare.names) - self._names)

    def _extras(self) -> list[object]:
        """Return what the hashed code can find without referring to it; see `extras.py`."""
        unread = self.unread().names
        reads_file_location = not self._names.isdisjoint(LOCATIONS)
        return [
            *hinted_classes(list(self.contents.definitions.values())),
            *filter(is_picklable, own_subclasses(self.contents)),
            *(one for one in self._put_off if one[0] not in unread),
            *(vars(one).get("__file__") for one in self._whole_modules if reads_file_location),
        ]

    def _digest(self, value: object) -> bytes:
        try:
            return b"#" + blake3(self.of(value)).digest()
        except Exception as error:
            raise Unkeyable(_explained(self.path, error)) from error

    def _consists_of(self, value: Any) -> Iterator[Any]:
        kind = type(value)
        if kind is CodeType:
            self._names.update(value.co_names)
            self._names.update(
                *(_FIELD.findall(constant) for constant in value.co_consts if type(constant) is str)
            )
            yield from ("code", *code_parts(value))
        elif kind is FunctionType:
            yield from self._function(value)
        elif issubclass(kind, type):
            yield from self._class(value)
        elif kind is ModuleType:
            yield from self._module(value)
        else:
            yield from self._object(value)

    def _outline(self, value: Any) -> Parts:
        kind = type(value)
        if kind is FunctionType:
            return value.__qualname__, value.__code__, value.__defaults__, value.__closure__
        if kind is CodeType:
            return code_parts(value)
        if issubclass(kind, type | ModuleType):
            return str(getattr(value, "__module__", "")), value.__name__
        with suppress(Exception):  # the hashing itself reports the error
            return list(self._object(value))
        return ()

    def _object(self, value: Any) -> Parts:
        kind = type(value)
        if kind is pickle.PickleBuffer:  # the data of an array
            return "buffer", blake3(value.raw()).digest()
        if kind.__module__ == _PER_PROCESS:  # the rest of its state is made from a fingerprint
            return "per_process", *value.__getstate__()[:3]
        if kind is TypeVar:  # its pickle has a random id
            variance = value.__covariant__, value.__contravariant__
            return "TypeVar", value.__name__, value.__bound__, value.__constraints__, variance
        if issubclass(kind, PurePath):  # it may be pickled in parts
            self._seek(os.fsencode(value))
        reduced = self._pickler.reducer_override(value)
        if reduced is NotImplemented:
            reduce = self._pickler.dispatch_table.get(kind)
            reduced = reduce(value) if reduce else value.__reduce_ex__(pickle.HIGHEST_PROTOCOL)
        if isinstance(reduced, str):
            module = pickle.whichmodule(value, reduced)  # type: ignore[attr-defined]  # not listed
            own = (kind, getattr(value, "__dict__", None)) if module in own_names() else ()
            return *self._named(module, reduced), *own
        make, arguments, state, items, pairs, setter = (*reduced, None, None, None, None)[:6]
        if kind is WeakSet or kind.__reduce__ in _REDUCERS_OF_SETS:
            arguments = (set(value),)  # pickled as a list in hash order
        if value is self._spare.holder and type(state) is dict:
            state = self._without_spare(state)
        if type(state) is dict and any(one.__module__ == _STAGES_MODULE for one in kind.__mro__):
            state = {name: one for name, one in state.items() if name != "_description"}
        if has_schema(kind):
            arguments, state = without_addresses((arguments, state), self._refs)
        return "object", make, arguments, state, tuple(items or ()), tuple(pairs or ()), setter

    def _named(self, module: str, name: str) -> Parts:
        """Hash an imported name. A compiled module of the program counts by its file's content."""
        self.modules.add(module)
        self.is_open |= name == "import_module"
        file = getattr(sys.modules.get(module), "__file__", None) or ""
        is_own = file.endswith(tuple(EXTENSION_SUFFIXES)) and module in own_names()
        return "named", module, name, Path(file).read_bytes() if is_own and self._with_code else b""

    def _function(self, function: FunctionType) -> Iterator[Any]:
        self.contents.definitions[id(function)] = function
        module, own = str(function.__module__), own_names()
        is_named = self._pickler.reducer_override(function) is NotImplemented
        if is_named:
            yield from self._named(module, function.__qualname__)
        if is_dispatcher(function):  # its closure has caches
            registry = vars(function)["registry"].items()
            yield {kind: one for kind, one in registry if not is_named or one.__module__ in own}
            if not is_named:
                yield {name: one for name, one in vars(function).items() if name not in _DISPATCH}
        elif not is_named:
            yield from ("function", module, function.__qualname__)
            yield from (function.__defaults__, function.__kwdefaults__, function.__closure__)
            if self._with_code:
                self.modules.add(str(function.__globals__.get("__name__")))
                yield from (function.__name__, function.__doc__, function.__annotations__)
                yield from (self._attributes(function), function.__code__)
                yield from self._globals(function)
                yield from self._imports(function)
            elif function.__name__ == "<lambda>":
                yield function.__code__

    def _attributes(self, function: FunctionType) -> dict[str, Any]:
        return vars(function)

    def _globals(self, function: FunctionType) -> Iterator[Any]:
        namespace = function.__globals__
        yield self._number(-id(namespace))  # identifies the globals without hashing them
        uses = global_uses(function.__code__)
        for name, *attributes in uses:
            if name in namespace:
                yield name
                yield from self._reached(namespace[name], attributes, name)
        if _IMPORTERS.intersection(code_names(function)):
            self.modules.update(text for text in texts_of(function) if _DOTTED.fullmatch(text))
        self.is_open |= any(name in _FINDS_GLOBALS for name, *_ in uses)
        self.is_open |= bool(self._names & _FINDS_CODE) or {"sys", "modules"} <= self._names

    def _imports(self, function: FunctionType) -> Iterator[Any]:
        """Yield the parts to hash for the `import` statements inside a function."""
        if list(imported_modules([function], ())):
            self._pickler = _pickler()  # a new pickler sees the newly registered modules
        own = own_names()
        self.unloaded += filter(_cannot_be_loaded, inner_imports(function))
        for written, names in import_statements(function):
            with suppress(ImportError):  # the function raises it when it runs
                written = resolve_name(written, function.__globals__.get("__package__"))
            self.modules.update([written, *(f"{written}.{name}" for name in names)])
            bound = [] if names else [written.partition(".")[0]]  # `import a.b` binds `a`
            for module in (
                sys.modules.get(module_name)
                for module_name in (written, *bound)
                if module_name in own
            ):
                for attributes in [[name] for name in names] or [[]]:
                    yield from self._reached(module, attributes, written)

    def _reached(self, value: Any, attributes: Sequence[str], shown: str) -> Iterator[Any]:
        """Yield the parts to hash for an attribute chain such as `config.limits.size`.

        If the chain reads a variable of one of the program's own modules, only that variable is
        hashed, not the whole module. `shown` is the name under which `value` is reported.
        """
        if type(value) is ModuleType:
            self.modules.add(".".join([value.__name__, *attributes]))
        for name in attributes:
            if not (type(value) is ModuleType and name in vars(value) and self._is_sent(value)):
                break
            yield from (value.__name__, name)
            value, shown = vars(value)[name], f"{shown}.{name}"
        self.globals[shown] = value
        yield (value,)

    def _is_sent(self, module: ModuleType) -> bool:
        """Return True if a module is pickled by value instead of by name."""
        _, arguments = self._pickler.dispatch_table[ModuleType](module)
        return len(arguments) > 1

    def _module(self, module: ModuleType) -> Iterator[Any]:
        yield from self._named(module.__name__, "")
        self.is_open |= module.__name__ == "__main__"
        if self._with_code and self._is_sent(module):
            self._whole_modules.append(module)
            for name, value in list(vars(module).items()):
                if name not in _OF_MODULES and (type(value) is ModuleType or is_picklable(value)):
                    yield from (name, value)

    def _class(self, kind: type) -> Iterator[Any]:
        self.contents.definitions[id(kind)] = kind
        yield from self._named(str(kind.__module__), kind.__qualname__)
        reduced = self._pickler.reducer_override(kind)
        if reduced is NotImplemented or len(reduced) == 2 or not self._with_code:
            return
        _, (*arguments, _random_id, _), (state, _), *_ = reduced
        state = {name: attribute for name, attribute in state.items() if name not in _OF_CLASSES}
        if SCHEMA in state:
            state[SCHEMA] = without_addresses(state[SCHEMA], self._refs)
        if "_abc_impl" in state:  # its virtual subclasses
            state["_abc_impl"] = set(state["_abc_impl"])
        if dataclasses.is_dataclass(kind) and str(kind.__doc__).startswith(f"{kind.__name__}("):
            state.pop("__doc__", None)  # made from the `repr` of defaults, which may have addresses
        holder = self._spare.holder
        if kind in (holder if isinstance(holder, type) else type(holder)).__mro__:
            state = self._without_spare(state)
        yield from (type(kind), arguments, state, _annotations(kind))
        yield from member_attributes(kind).items()

    def _without_spare(self, state: dict[str, Any]) -> dict[str, Any]:
        self._put_off += (item for item in state.items() if item[0] in self._spare.names)
        return {name: value for name, value in state.items() if name not in self._spare.names}


class LastingFingerprint(Fingerprint):
    """A hash that outlasts an upgrade of peerdisco, whose names may move to other modules.

    Attributes:
        paths: The `Path` objects within the value.
    """

    def __init__(self, value: object, *, with_code: bool = True) -> None:
        self.paths: dict[Path, None] = {}
        super().__init__(value, with_code=with_code)

    def versions(self) -> dict[str, str]:
        """Return the versions of Python and of the libraries that may affect the hash."""
        versions = {"Python": f"{sys.version_info.major}.{sys.version_info.minor}"}
        for package in sorted({module.partition(".")[0] for module in self.modules}):
            version = getattr(sys.modules.get(package), "__dict__", {}).get("__version__")
            is_library = package not in (*OURS, "__main__", "cloudpickle")
            if is_library and package not in sys.stdlib_module_names and isinstance(version, str):
                versions[package] = str(version)
        return versions

    def _object(self, value: Any) -> Parts:
        if issubclass(type(value), Path):
            self.paths[value] = None
        return super()._object(value)

    def _attributes(self, function: FunctionType) -> dict[str, Any]:
        attributes = vars(function)
        if "retry_with" in attributes and attributes.get("statistics"):
            return attributes | {"statistics": {}}  # tenacity records the times of the last call
        return attributes

    def _named(self, module: str, name: str) -> Parts:
        """Return the parts to hash for an object that is pickled by its module and name.

        For a compiled module of the user's program, the parts include the content of its file.
        """
        is_ours = module.partition(".")[0] in OURS
        return super()._named("peerdisco" if is_ours else module, name)


def shared_objects(fingerprints: Sequence[Fingerprint]) -> list[tuple[int, int, int, int]]:
    """List the objects that several values share, since one function sees another's changes."""
    return sorted(
        (later_index, later.numbers[key], earlier_index, earlier.numbers[key])
        for later_index, later in enumerate(fingerprints)
        for earlier_index, earlier in enumerate(fingerprints[:later_index])
        for key in later.numbers.keys() & earlier.numbers.keys()
    )


def _cannot_be_loaded(module: str) -> bool:
    if module in sys.modules or installed_among([module.partition(".")[0]]):
        return False
    with suppress(Exception):  # the name is a variable, or its package cannot be imported
        return find_spec(module) is not None
    return "." in module and _cannot_be_loaded(module.rpartition(".")[0])


def _pickler() -> Any:
    return new_pickler(io.BytesIO(), Contents())


def _annotations(kind: type) -> object:
    with suppress(Exception):  # since Python 3.14 they are evaluated, which may fail
        return tuple(inspect.get_annotations(kind).items())
    return None


def _explained(path: Sequence[Any], error: Exception) -> str:
    """Return a message that explains why the last value in `path` could not be hashed.

    The message names the nearest function or class on the path, and its variable that leads to the
    value.
    """
    what = f"a {type(path[-1]).__qualname__}"
    for index in reversed(range(len(path) - 1)):
        owner, below = path[index], set(map(id, path[index + 1 :]))
        for label, value in _variables(owner):
            if id(value) in below:
                return f"the {label} of {owner.__qualname__} holds {what} ({error})"
    return f"it holds {what} ({error})"


def _variables(owner: Any) -> Iterator[tuple[str, object]]:
    if type(owner) is FunctionType:
        yield from variables(owner)
        code, defaults = owner.__code__, owner.__defaults__ or ()
        named = zip(
            reversed(code.co_varnames[: code.co_argcount]), reversed(defaults), strict=False
        )
        for name, value in (*named, *(owner.__kwdefaults__ or {}).items()):
            yield f"default of {name!r}", value
    elif issubclass(type(owner), type):
        yield from ((f"attribute {name!r}", value) for name, value in vars(owner).items())
