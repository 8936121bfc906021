"""Computes a hash of a value and of all user code that the value refers to.

The hash is the same in every process.

Hashing a pickle would not work, because pickles vary with paths, line numbers, hash seeds and
random class ids. This module instead walks through what a pickle would contain, using the same
reducers (`pickling.py`), and omits only what no function should depend on. Libraries are hashed by
name, as in a pickle, and are recorded so that their versions can be checked.

For example, the fingerprint of `keep` below covers its bytecode, the value of `LIMIT`, and all of
`size`. It covers only the name `json`, and adds that name to `modules`:

    LIMIT = 10

    def size(row):
        return len(json.dumps(row))

    def keep(row):
        return size(row) < LIMIT

Most methods here return the *parts* of a value, which `ValueHash` then hashes recursively. Digests
are stored in caches and with jobs, so the parts and their order must not change.

Equal hashes must imply equal behaviour. The reverse is desirable but not required.
`client/jobs/recipes.py` decides what is hashed for each stage of a job.
"""

import dataclasses
import io
import os
import pickle
import re
import sys
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from importlib.machinery import EXTENSION_SUFFIXES
from importlib.util import find_spec, resolve_name
from itertools import islice
from pathlib import Path, PurePath
from types import CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple
from weakref import WeakSet

from blake3 import blake3

from peerdisco.program import cloudpickle_internals as internals
from peerdisco.program.bytecode import (
    INCIDENTAL,
    code_names,
    code_parts,
    global_uses,
    import_statements,
    variables,
)
from peerdisco.program.extras import hinted_types, own_subclasses
from peerdisco.program.files import LOCATIONS, texts_of
from peerdisco.program.fingerprint_models import SCHEMA, has_schema, without_addresses
from peerdisco.program.hints import annotate_of, is_deferred, stored_hints
from peerdisco.program.modules import (
    OURS,
    imported_modules,
    inner_imports,
    installed_among,
    own_names,
)
from peerdisco.program.pickling import (
    Contents,
    home_of,
    is_dispatcher,
    is_picklable,
    member_attributes,
    new_pickler,
)
from peerdisco.program.type_pickling import bind, detach
from peerdisco.program.value_hash import Parts, ValueHash

_SET_REDUCERS: tuple[object, ...] = (set.__reduce__, frozenset.__reduce__)

_IGNORED_CLASS_ATTRIBUTES = INCIDENTAL | {
    *("__slotnames__", "__classdictcell__"),
    *("__annotations__", "__annotations_cache__", "__annotate__"),
}
"""The class attributes that are not hashed. Python adds some of them when a class is first used.

Annotations are hashed separately, without being evaluated.
"""
_IGNORED_MODULE_ATTRIBUTES = LOCATIONS | {
    *("__builtins__", "__cached__", "__loader__", "__spec__", "__warningregistry__"),
    *("__annotations__", "__annotate__", "__conditional_annotations__"),
}
_CACHED_HINTS = "_with_cache.<locals>.cached"
"""The function in which `type_pickling.py` sends deferred hints together with their values."""
_PER_PROCESS = "peerdisco.program.per_process"
_DISPATCH = frozenset({"register", "dispatch", "registry", "_clear_cache"})
"""The attributes that `singledispatch` adds to a function."""
_FINDS_GLOBALS = frozenset({"globals", "eval", "exec", "__import__"})
"""The built-in functions with which code can reach a global whose name it computes."""
_FINDS_CODE = frozenset({"__globals__", "f_globals", "import_module", "__subclasses__"})
"""The attributes with which code can reach functions and classes that it does not name."""
_IMPORTERS = frozenset({"import_module", "__import__"})
_DOTTED = re.compile(r"\w+(\.\w+)*")
_FINDS_ATTRIBUTES = frozenset(
    {"getattr", "hasattr", "vars", "dir", "attrgetter", "methodcaller", "getmembers"}
    | {"__dict__", "__getattribute__", "__getstate__"}
)
"""The names with which code can read an attribute whose name it computes."""
_FIELD = re.compile(r"\.(\w+)")
"""Matches an attribute that a format string may read, such as `name` in "{0.name}"."""


class Unkeyable(TypeError):
    """A value cannot be fingerprinted. The message says which value, and why."""


_STAGES_MODULE = "peerdisco.client.submitting.stages"
"""The module of `Stage`, whose description is not hashed because it affects no output."""


class Spare(NamedTuple):
    """Optional attributes, which are hashed only if some of the hashed code may read them.

    Attributes:
        holder: The object or class that has the attributes. Its base classes are covered too.
        names: The names of the attributes.
    """

    holder: object = None
    names: Collection[str] = ()


class _Reduction(NamedTuple):
    """The tuple that `__reduce__` returns, with a name for each item."""

    constructor: Any
    arguments: Any
    state: Any = None
    list_items: Any = None
    dict_items: Any = None
    set_state: Any = None


class Fingerprint(ValueHash):
    """The hash of a value and of all the user's code that the value reaches.

    Create it inside an `own_modules_by_value` block. Raises Unkeyable if the value cannot be
    hashed.

    Args:
        with_code: If false, the user's functions, classes and modules are hashed by name only. A
            function's defaults and closure are still hashed, and so is the code of a lambda, which
            has no name.
        spare: The attributes to leave out unless some code may read them.
        sought: Paths to look for in the value's strings and paths. Matches are added to `found`.

    Attributes:
        digest: The resulting hash.
        contents: The functions and classes that the value reaches.
        modules: The dotted names of the modules that the value may import, including the user's
            own.
        unloaded: The user's modules that the value imports, but whose import fails on this machine.
        is_open: Whether the value's code looks up code by computed names, and so may use anything
            that the process has loaded.
        globals: The global variables that the value's code reads, by the names that the code uses.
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
        self._schema_numbers: dict[str, int] = {}
        self._with_code = with_code
        self._spare = spare or Spare()
        self._pickler = _new_reducer()
        self._mentioned_names: set[str] = set()
        self._deferred_attributes: list[tuple[str, object]] = []
        self._whole_modules: list[ModuleType] = []
        digests = [self._digest(value)]
        # Hashing the extras may reveal further extras, so repeat until the list stops changing.
        extras: list[object] = []
        while with_code:
            new_extras = self._extras()
            if not new_extras or list(map(id, new_extras)) == list(map(id, extras)):
                break
            extras = new_extras
            digests.append(self._digest(tuple(extras)))
        self.digest: bytes = blake3(b"".join(digests)).digest()

    def unread(self) -> Spare:
        """Return the optional (`Spare`) attributes that none of the hashed code can read."""
        reads_any = self.is_open or not self._mentioned_names.isdisjoint(_FINDS_ATTRIBUTES)
        return Spare(
            self._spare.holder, () if reads_any else set(self._spare.names) - self._mentioned_names
        )

    def _extras(self) -> list[object]:
        """Return the objects that the hashed code can use without referring to them directly.

        See `extras.py` for the cases.
        """
        unread = self.unread().names
        reads_location = not self._mentioned_names.isdisjoint(LOCATIONS)
        hinted = hinted_types(list(self.contents.definitions.values()))
        return [
            *(kind for *_, kind in hinted if not _is_standard(kind)),
            *filter(is_picklable, own_subclasses(self.contents)),
            *(attribute for attribute in self._deferred_attributes if attribute[0] not in unread),
            *(vars(module).get("__file__") for module in self._whole_modules if reads_location),
        ]

    def _digest(self, value: object) -> bytes:
        try:
            return b"#" + blake3(self.of(value)).digest()
        except Exception as error:
            raise Unkeyable(_explain_failure(self.path, error)) from error

    def _consists_of(self, value: Any) -> Iterator[Any]:
        kind = type(value)
        if kind is CodeType:
            self._mentioned_names.update(value.co_names)
            self._mentioned_names.update(
                *(_FIELD.findall(constant) for constant in value.co_consts if type(constant) is str)
            )
            yield from ("code", *code_parts(value))
        elif kind is FunctionType:
            yield from self._function_parts(detach(value) if is_deferred(value) else value)
        elif issubclass(kind, type):
            yield from self._class_parts(value)
        elif kind is ModuleType:
            yield from self._module_parts(value)
        else:
            yield from self._object_parts(value)

    def _outline(self, value: Any) -> Parts:
        kind = type(value)
        if kind is FunctionType:
            return value.__qualname__, value.__code__, value.__defaults__, value.__closure__
        if kind is CodeType:
            return code_parts(value)
        if issubclass(kind, type | ModuleType):
            return str(getattr(value, "__module__", "")), value.__name__
        with suppress(Exception):  # Hashing the value later reports the error.
            return list(self._object_parts(value))
        return ()

    def _object_parts(self, value: Any) -> Parts:
        """Return the parts to hash for an instance: the pieces that its pickle would contain."""
        kind = type(value)
        if kind is pickle.PickleBuffer:  # the data of an array
            return "buffer", blake3(value.raw()).digest()
        if kind.__module__ == _PER_PROCESS:  # The fourth item of its state is itself a hash.
            return "per_process", *value.__getstate__()[:3]
        if issubclass(kind, PurePath):  # Its pickle may split the path into components.
            self._seek(os.fsencode(value))
        reduced = self._pickler.reducer_override(value)
        if reduced is NotImplemented:
            reduce = self._pickler.dispatch_table.get(kind)
            reduced = reduce(value) if reduce else value.__reduce_ex__(pickle.HIGHEST_PROTOCOL)
        if isinstance(reduced, str):
            module = pickle.whichmodule(value, reduced)  # type: ignore[attr-defined]  # not listed
            own_state = (kind, getattr(value, "__dict__", None)) if module in own_names() else ()
            return *self._name_parts(module, reduced), *own_state
        return self._reduction_parts(value, _Reduction(*islice(reduced, len(_Reduction._fields))))

    def _reduction_parts(self, value: Any, reduction: _Reduction) -> Parts:
        """Return the parts to hash for an object's reduce tuple, without irrelevant details."""
        kind = type(value)
        arguments = reduction.arguments
        state = reduction.state
        if reduction.constructor in (bind, internals.function(internals.TRACK)):
            arguments = arguments[1:]  # The first one differs between processes.
        if kind is WeakSet or kind.__reduce__ in _SET_REDUCERS:
            arguments = (set(value),)  # The reducer returns a list, in an unpredictable order.
        if value is self._spare.holder and type(state) is dict:
            state = self._without_spare(state)
        if type(state) is dict and any(base.__module__ == _STAGES_MODULE for base in kind.__mro__):
            state = {name: item for name, item in state.items() if name != "_description"}
        if has_schema(kind):
            arguments, state = without_addresses((arguments, state), self._schema_numbers)
        return (
            "object",
            reduction.constructor,
            arguments,
            state,
            tuple(reduction.list_items or ()),
            tuple(reduction.dict_items or ()),
            reduction.set_state,
        )

    def _name_parts(self, module: str, name: str) -> Parts:
        """Return the parts to hash for an object that is pickled by its module and name.

        For a compiled module of the user's program, the parts include the content of its file.
        """
        self.modules.add(module)
        self.is_open |= name == "import_module"
        file = getattr(sys.modules.get(module), "__file__", None) or ""
        is_own = file.endswith(tuple(EXTENSION_SUFFIXES)) and module in own_names()
        return "named", module, name, Path(file).read_bytes() if is_own and self._with_code else b""

    def _function_parts(self, function: FunctionType) -> Iterator[Any]:
        """Yield the parts to hash for a function. A library's function is hashed only by name."""
        self.contents.definitions[id(function)] = function
        module = str(function.__module__)
        own = own_names()
        is_named = self._pickler.reducer_override(function) is NotImplemented
        if is_named:
            yield from self._name_parts(module, function.__qualname__)
        if is_dispatcher(function):  # The closure contains caches, so hash the registry instead.
            attributes = vars(function)
            yield {
                kind: implementation
                for kind, implementation in attributes["registry"].items()
                if not is_named or implementation.__module__ in own
            }
            if not is_named:
                yield {name: value for name, value in attributes.items() if name not in _DISPATCH}
        elif not is_named:
            yield from ("function", module, function.__qualname__)
            yield from (function.__defaults__, function.__kwdefaults__, function.__closure__)
            if self._with_code:
                self.modules.add(str(function.__globals__.get("__name__")))
                yield from (function.__name__, function.__doc__, _hints(function))
                yield from function.__type_params__
                yield from (self._attributes(function), function.__code__)
                yield from self._global_parts(function)
                yield from self._import_parts(function)
            elif function.__name__ == "<lambda>":
                yield function.__code__

    def _attributes(self, function: FunctionType) -> dict[str, Any]:
        return vars(function)

    def _global_parts(self, function: FunctionType) -> Iterator[Any]:
        """Yield the parts to hash for the global variables that a function uses."""
        namespace = function.__globals__
        # Record which functions share their globals, without hashing all of the globals. The key is
        # negative so that it differs from the key of the dictionary itself.
        yield self._number(-id(namespace))
        uses = global_uses(function.__code__)
        for name, *attributes in uses:
            if name in namespace:
                yield name
                yield from self._attribute_chain_parts(namespace[name], attributes, name)
        if _IMPORTERS.intersection(code_names(function)):
            self.modules.update(text for text in texts_of(function) if _DOTTED.fullmatch(text))
        self.is_open |= any(name in _FINDS_GLOBALS for name, *_ in uses)
        self.is_open |= (
            bool(self._mentioned_names & _FINDS_CODE) or {"sys", "modules"} <= self._mentioned_names
        )

    def _import_parts(self, function: FunctionType) -> Iterator[Any]:
        """Yield the parts to hash for the `import` statements inside a function."""
        if list(imported_modules([function], ())):
            self._pickler = _new_reducer()  # a new pickler sees the newly registered modules
        own = own_names()
        self.unloaded += filter(_cannot_be_loaded, inner_imports(function))
        for imported, names in import_statements(function):
            with suppress(ImportError):  # The function raises the same error when it runs.
                imported = resolve_name(imported, function.__globals__.get("__package__"))
            self.modules.update([imported, *(f"{imported}.{name}" for name in names)])
            if names and imported in own:
                module = sys.modules.get(imported)
                for name in names:
                    yield from self._attribute_chain_parts(module, [name], imported)
            elif not names:
                # `import a.b` binds `a`, so the function can use both modules.
                for name in (imported, imported.partition(".")[0]):
                    if name in own:
                        yield from self._attribute_chain_parts(sys.modules.get(name), [], imported)

    def _attribute_chain_parts(
        self, value: Any, attributes: Sequence[str], label: str
    ) -> Iterator[Any]:
        """Yield the parts to hash for an attribute chain such as `config.limits.size`.

        If the chain reads a variable of one of the program's own modules, only that variable is
        hashed, not the whole module. `label` is the name under which `value` is reported.
        """
        if type(value) is ModuleType:
            self.modules.add(".".join([value.__name__, *attributes]))
        for name in attributes:
            if not (type(value) is ModuleType and name in vars(value) and self._is_sent(value)):
                break
            yield from (value.__name__, name)
            value = vars(value)[name]
            label = f"{label}.{name}"
        self.globals[label] = value
        yield (value,)

    def _is_sent(self, module: ModuleType) -> bool:
        """Return True if a module is pickled by value instead of by name."""
        _, arguments = self._pickler.dispatch_table[ModuleType](module)
        return len(arguments) > 1

    def _module_parts(self, module: ModuleType) -> Iterator[Any]:
        """Yield the parts to hash for a module: its name, and its variables if it is the user's."""
        yield from self._name_parts(module.__name__, "")
        self.is_open |= module.__name__ == "__main__"
        if self._with_code and self._is_sent(module):
            self._whole_modules.append(module)
            for name, value in list(vars(module).items()):
                if name not in _IGNORED_MODULE_ATTRIBUTES and (
                    type(value) is ModuleType or is_picklable(value)
                ):
                    yield from (name, value)

    def _class_parts(self, kind: type) -> Iterator[Any]:
        """Yield the parts to hash for a class. A library's class is hashed only by name."""
        self.contents.definitions[id(kind)] = kind
        yield from self._name_parts(str(kind.__module__), kind.__qualname__)
        reduced = self._pickler.reducer_override(kind)
        if reduced is NotImplemented or len(reduced) == 2 or not self._with_code:
            return
        arguments = list(reduced[1][:-2])  # Omit the random class id and an unused argument.
        state = reduced[2][0]
        state = {
            name: attribute
            for name, attribute in state.items()
            if name not in _IGNORED_CLASS_ATTRIBUTES
        }
        if SCHEMA in state:
            state[SCHEMA] = without_addresses(state[SCHEMA], self._schema_numbers)
        if "_abc_impl" in state:  # its virtual subclasses
            state["_abc_impl"] = set(state["_abc_impl"])
        doc = vars(kind).get("__doc__")  # On Python 3.15, `kind.__doc__` would evaluate the hints.
        is_generated = not isinstance(doc, str) or doc.startswith(f"{kind.__name__}(")
        if dataclasses.is_dataclass(kind) and is_generated:
            # The generated docstring has the `repr` of the defaults, which may contain addresses.
            state.pop("__doc__", None)
        holder = self._spare.holder
        if kind in (holder if isinstance(holder, type) else type(holder)).__mro__:
            state = self._without_spare(state)
        yield from (type(kind), arguments, state, _annotations(kind))
        yield from member_attributes(kind).items()

    def _without_spare(self, state: dict[str, Any]) -> dict[str, Any]:
        """Return `state` without its optional attributes, and save those for `_extras`."""
        self._deferred_attributes += (
            item for item in state.items() if item[0] in self._spare.names
        )
        return {name: value for name, value in state.items() if name not in self._spare.names}


class LastingFingerprint(Fingerprint):
    """A fingerprint that stays the same when peerdisco is upgraded.

    This holds even if peerdisco's functions and classes move to other modules.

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

    def _object_parts(self, value: Any) -> Parts:
        if issubclass(type(value), Path):
            self.paths[value] = None
        return super()._object_parts(value)

    def _attributes(self, function: FunctionType) -> dict[str, Any]:
        attributes = vars(function)
        if "retry_with" in attributes and attributes.get("statistics"):
            return attributes | {"statistics": {}}  # tenacity records the times of the last call
        return attributes

    def _name_parts(self, module: str, name: str) -> Parts:
        """Like `Fingerprint._name_parts`, but treat all of peerdisco's modules as one module."""
        is_ours = module.partition(".")[0] in OURS
        return super()._name_parts("peerdisco" if is_ours else module, name)


def shared_objects(fingerprints: Sequence[Fingerprint]) -> list[tuple[int, int, int, int]]:
    """List the mutable objects that several fingerprinted values have in common.

    Sharing affects behaviour, because one function sees the changes that another makes. Each entry
    has a fingerprint's index and its number for the object, then the same for an earlier
    fingerprint.
    """
    return sorted(
        (later_index, later.numbers[key], earlier_index, earlier.numbers[key])
        for later_index, later in enumerate(fingerprints)
        for earlier_index, earlier in enumerate(fingerprints[:later_index])
        for key in later.numbers.keys() & earlier.numbers.keys()
    )


def _cannot_be_loaded(module: str) -> bool:
    """Return True if one of the user's modules exists but could not be imported."""
    if module in sys.modules or installed_among([module.partition(".")[0]]):
        return False
    with suppress(Exception):  # the name is a variable, or its package cannot be imported
        return find_spec(module) is not None
    return "." in module and _cannot_be_loaded(module.rpartition(".")[0])


def _is_standard(kind: object) -> bool:
    """Return True for anything that can be imported from the standard library."""
    return home_of(kind).partition(".")[0] in sys.stdlib_module_names


def _new_reducer() -> Any:
    """Create a pickler that is used only for its reducers, and never writes a pickle."""
    return new_pickler(io.BytesIO(), Contents())


def _hints(definition: Any) -> Any:
    """Return what defines the hints of a function or class, whether or not they were evaluated."""
    annotate, stored = annotate_of(definition), stored_hints(definition)
    if annotate is None:
        return stored or {}
    if (
        getattr(annotate, "__qualname__", "") == _CACHED_HINTS
    ):  # They were evaluated, and then sent.
        annotate, stored = (cell.cell_contents for cell in annotate.__closure__)
    with suppress(Exception):  # If the program has evaluated them, it may have edited the result.
        if stored is None or stored == (fresh := annotate(1)):
            return annotate
        if len({Fingerprint(hints, with_code=False).digest for hints in (stored, fresh)}) == 1:
            return annotate
    return annotate, stored


def _annotations(kind: type) -> object:
    hints = _hints(kind)
    return tuple(hints.items()) if type(hints) is dict else hints


def _explain_failure(path: Sequence[Any], error: Exception) -> str:
    """Return a message that explains why the last value in `path` could not be hashed.

    The message names the nearest function or class on the path, and its variable that leads to the
    value.
    """
    culprit = f"a {type(path[-1]).__qualname__}"
    for index in reversed(range(len(path) - 1)):
        owner = path[index]
        inner_ids = set(map(id, path[index + 1 :]))
        for label, value in _variables(owner):
            if id(value) in inner_ids:
                return f"the {label} of {owner.__qualname__} holds {culprit} ({error})"
    return f"it holds {culprit} ({error})"


def _variables(owner: Any) -> Iterator[tuple[str, object]]:
    """Yield (description, value) for a function's variables or a class's attributes."""
    if type(owner) is FunctionType:
        yield from variables(owner)
        parameters = owner.__code__.co_varnames[: owner.__code__.co_argcount]
        defaults = zip(reversed(parameters), reversed(owner.__defaults__ or ()), strict=False)
        for name, value in (*defaults, *(owner.__kwdefaults__ or {}).items()):
            yield f"default of {name!r}", value
    elif issubclass(type(owner), type):
        yield from ((f"attribute {name!r}", value) for name, value in vars(owner).items())
