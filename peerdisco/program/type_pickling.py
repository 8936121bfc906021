"""Extends cloudpickle to the definitions of today's Python: deferred hints, aliases and generics.

cloudpickle evaluates a function's hints and drops those of a class. It pickles `type` aliases and
sentinels by names that no node has, and it copies the sentinels of libraries. The pickler here is
the base of all others, so the same rules apply to programs, records and results:

- Deferred code (`hints.py`) is sent unevaluated, with only the values that it names.
- An object that is compared by identity is sent by name if it belongs to a library. Otherwise it
  is rebuilt once, however many pickles contain it.

As in `pickling.py`, the pickles must not refer to functions of peerdisco by name.
"""

import builtins
import copyreg
import dis
import gc
import re
import sys
import types
from annotationlib import ForwardRef
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import cache, lru_cache, partial
from importlib import import_module
from itertools import accumulate
from operator import attrgetter, getitem
from types import CellType, FunctionType, ModuleType, SimpleNamespace
from typing import Any, NewType, ParamSpec, TypeAliasType, TypeVar, TypeVarTuple

import cloudpickle
import msgspec

from peerdisco.program import cloudpickle_internals as internals
from peerdisco.program.bytecode import global_uses
from peerdisco.program.cloudpickle_internals import CallOnLoad, own_module
from peerdisco.program.hints import annotate_of, copy_without_hints, is_deferred, stored_hints
from peerdisco.program.modules import find_own_modules, installed_among, own_names
from peerdisco_common.bounded import BoundedDict

CACHED_MAX = 4096
"""The size of each cache in this module."""

_LazyImport: Any = getattr(types, "LazyImportType", None)
_PENDING_MODULES: set[str] = getattr(sys, "lazy_modules", set())
"""Lazy imports are new in Python 3.15."""
_REFERENCE_STATE = (
    *("__forward_is_argument__", "__forward_is_class__", "__forward_module__", "__owner__"),
    *("__globals__", "__cell__", "__extra_names__"),
)
_GENERATED = re.compile("__(struct_|slots__|match_args__)")
"""Matches the attributes that msgspec derives from the fields of a class."""

_uses = lru_cache(CACHED_MAX)(global_uses)
_generations: BoundedDict[tuple[str, str], tuple[object, int]] = BoundedDict(CACHED_MAX)
"""The last object that was pickled under a module and a name, and how many came before it."""


class Pickler(cloudpickle.Pickler):  # type: ignore[misc]  # it has no types
    """A cloudpickle pickler that keeps hints, aliases, type parameters and sentinels."""

    def reducer_override(self, value: Any) -> Any:
        kind = type(value)
        if kind is FunctionType:
            return NotImplemented if _is_by_name(value) else self._reduce_function(value)
        if not issubclass(kind, type):
            return _REDUCERS.get(id(kind), _reduce_singleton)(value)
        reduced = super().reducer_override(value)
        if reduced is NotImplemented or len(reduced) == 2:
            return reduced
        # A library's root class, such as that of `TypedDict`, is made without its metaclass.
        if kind is not type and value.__bases__ == (object,) and (name := _name_in_library(value)):
            return getattr, (sys.modules[value.__module__], name)
        reduced[2][0].pop("__msgspec_cache__", None)  # msgspec adds it to any class that it uses.
        if isinstance(value, msgspec.StructMeta):
            reduced = _declare_fields(value, reduced)
        elif "__slots__" in vars(value) and not issubclass(value, tuple | Enum):
            reduced[1][3]["__slots__"] = value.__slots__  # Assigning it later creates no slots.
        state, unused = reduced[2]
        if annotate := annotate_of(value):  # Assigning it empties the cache, so it comes first.
            state = {"__annotate__": annotate, **state}
        # A local class keeps cloudpickle's plain name, under which `pickle` finds it in a task.
        if "." in value.__qualname__ and "<" not in value.__qualname__:
            unused["name"] = CallOnLoad(setattr, (value, "__qualname__", value.__qualname__))
        return *reduced[:2], (state, unused), *reduced[3:]

    def _reduce_function(self, function: FunctionType) -> Any:
        bare = detach(function) if is_deferred(function) else copy_without_hints(function)
        if not is_deferred(function):
            _resolve_lazy_imports(function)
        reduced = super().reducer_override(bare)
        slots = reduced[2][1]
        # cloudpickle overlooks the globals that a class body and its hints read.
        code, namespace = bare.__code__, bare.__globals__
        names = [name for name, *_ in _uses(code) if name in namespace and name != "__name__"]
        if missed := {name: namespace[name] for name in names if name not in slots["__globals__"]}:
            slots["__globals__"] |= missed
            find_submodules = internals.function(internals.FIND_SUBMODULES)
            slots[internals.SUBMODULES] += find_submodules(code, missed.values())
        annotate, stored = annotate_of(function), stored_hints(function)
        if annotate is None:
            slots["__annotations__"] = stored or {}
        elif stored is None:
            slots["__annotate__"] = annotate
        else:
            slots["__annotate__"] = CallOnLoad(_with_cache, (annotate, stored))
        if function.__type_params__:
            slots["__type_params__"] = function.__type_params__
        return reduced


def by_value(function: Callable[..., Any]) -> Callable[..., Any]:
    """Decorate a function so that it is pickled by value, because older nodes may lack it.

    A nested function is also pickled by value, but it would be a new object in each pickle, so the
    class that uses it would appear to have changed. The code, variable names and docstring of a
    decorated function become part of pickles and hashes, so do not edit them needlessly.
    """
    function.__qualname__ = f"<locals>.{function.__name__}"
    return function


def detach(deferred: FunctionType) -> FunctionType:
    """Copy deferred code into a namespace that contains only the values that the code names.

    The original may refer to the whole namespace of a class. A value that cannot be pickled is left
    out, because most hints are never read. Reading that hint in a task raises NameError.
    """
    code = deferred.__code__
    cells = []
    for name, cell in zip(code.co_freevars, deferred.__closure__ or (), strict=True):
        cells.append(CellType())
        with suppress(ValueError):  # The variable is not assigned yet.
            value = cell.cell_contents
            if name == "__classdict__":
                value = _select(value, [*_uses(code), *zip(code.co_freevars)])
            if _can_be_sent(value):
                cells[-1].cell_contents = value
    return copy_without_hints(deferred, _select(deferred.__globals__, _uses(code)), tuple(cells))


def _select(namespace: Mapping[str, Any], uses: Sequence[tuple[str, ...]]) -> dict[str, Any]:
    """Return the picklable variables of a namespace that the dotted names in `uses` start with.

    For a hint such as `models.Row`, a placeholder with the one attribute replaces the user's
    module or object, whose other attributes may be large, secret or impossible to send.
    """
    selected = {}
    for name in dict.fromkeys(use[0] for use in uses if use[0] in namespace):
        value = namespace[name]
        inner = [use[1:] for use in uses if use[0] == name]
        if all(inner) and not (isinstance(value, type) or _is_library_module(value)):
            with suppress(AttributeError):
                attributes = object.__getattribute__(value, "__dict__")
                if all(use[0] in attributes for use in inner):
                    value = SimpleNamespace(**_select(attributes, inner))
        if _can_be_sent(value):
            selected[name] = value
    return selected


def _is_library_module(value: object) -> bool:
    return isinstance(value, ModuleType) and value.__name__ != "__main__" and _is_by_name(value)


def _is_by_name(definition: object) -> bool:
    return bool(internals.function(internals.IS_BY_NAME)(definition))


def _can_be_sent(value: object) -> bool:
    """Return True if a value can be pickled, assuming that its functions and classes can be."""
    try:
        _Trial(SimpleNamespace(write=id)).dump(value)
    except Exception:
        return False
    return True


class _Trial(Pickler):
    """A pickler that stops at functions and classes, whose hints may lead back to the value."""

    def reducer_override(self, value: Any) -> Any:
        if value is not tuple and isinstance(value, type | FunctionType):
            return tuple, ()
        return super().reducer_override(value)


@by_value
def _with_cache(annotate: Any, hints: Any) -> Any:
    # A function cannot be given both its deferred hints and their values, which may be edited.
    def cached(format: int, /) -> Any:  # noqa: A002 - Python prescribes the name
        if format == 1:
            return dict(hints)
        return __import__("annotationlib").call_annotate_function(annotate, format)

    return cached


def _resolve_lazy_imports(function: FunctionType) -> None:
    """Import what a function's code would import lazily, so that the job knows its libraries."""
    for use in _uses(function.__code__):
        with suppress(ImportError):  # The import stays lazy, because only the nodes may have it.
            if type(value := function.__globals__.get(use[0])) is _LazyImport:
                function.__globals__[use[0]] = _resolve(value)
            for module in list(accumulate(use, "{}.{}".format))[1:]:
                if module in _PENDING_MODULES:
                    import_module(module)


def _resolve(lazy_import: Any) -> Any:
    value = lazy_import.resolve()
    for module in find_own_modules():  # The end of `own_modules_by_value` undoes this.
        cloudpickle.register_pickle_by_value(module)
    return value


def _reduce_lazy_import(value: Any) -> Any:
    """Reduce a lazy import to its statement, or to its result if that is the user's own."""
    target = repr(value).split("'")[1]
    name = target.partition(".")[0]
    if not installed_among([name]):
        return getitem, ([_resolve(value)], 0)
    statement = f"lazy import {target}"
    if _LazyImport in map(type, gc.get_referents(value)):  # It is a name inside a lazy module.
        module, _, name = target.rpartition(".")
        statement = f"lazy from {module} import {name}"
    return eval, (f"exec({statement!r}) or globals()[{name!r}]", {})


def _declare_fields(struct: Any, reduced: Any) -> Any:
    """Move the fields and options of a `msgspec.Struct` into the call that creates the class."""
    metaclass, name, bases, namespace, *others = reduced[1]
    inherited = [field for base in struct.__mro__[1:] for field in _list_fields(base)]
    own = {field[0]: field[1] for field in _list_fields(struct) if field not in inherited}
    namespace |= {key: CallOnLoad(partial(msgspec.field, **own[key]), ()) for key in own}
    namespace["__annotate_func__"] = CallOnLoad(_constant, (dict.fromkeys(own, object),))
    state = {key: value for key, value in reduced[2][0].items() if not _GENERATED.match(key)}
    namespace |= {key: state[key] for key in ["__post_init__"] if key in state}
    config = struct.__struct_config__
    options = {key: getattr(config, key) for key in dir(config) if not key.startswith("_")}
    make = partial(metaclass, **options, kw_only=not own.keys() <= set(struct.__match_args__))
    return reduced[0], (make, name, bases, namespace, *others), (state, {}), *reduced[3:]


def _list_fields(struct: Any) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield each field's name and `msgspec.field` arguments. `structs.fields` evaluates hints."""
    names = getattr(struct, "__struct_fields__", ())
    if type(names) is tuple and names:
        defaults = dict(zip(reversed(names), reversed(struct.__struct_defaults__), strict=False))
        for name, encoded in zip(names, struct.__struct_encode_fields__, strict=True):
            default = defaults.get(name, msgspec.NODEFAULT)
            if type(default).__module__ == "msgspec._core" and hasattr(default, "factory"):
                yield name, {"name": encoded, "default_factory": default.factory}
            else:
                yield name, {"name": encoded, "default": default}


@by_value
def _constant(value: Any) -> Any:
    return lambda _: value


def _reduce_forward_reference(reference: Any) -> Any:
    """Reduce a `ForwardRef` without its compiled code, its module and its class's namespace."""
    text = reference.__forward_arg__
    uses = list(zip(re.findall(r"\w+", text)))
    state = {name: getattr(reference, name) for name in _REFERENCE_STATE}
    if isinstance(owner := state["__owner__"], type):
        # A decorator that adds slots discards the class that the reference was made for.
        with suppress(KeyError, AttributeError):
            state["__owner__"] = attrgetter(owner.__qualname__)(sys.modules[owner.__module__])
    if state["__globals__"] is not None:
        state["__globals__"] = _select(state["__globals__"], uses)
    if isinstance(cells := state["__cell__"], dict):
        state["__cell__"] = {name: cell for name, cell in cells.items() if (name,) in uses}
    return ForwardRef, (text,), (None, state)


def _reduce_type_parameter(parameter: Any) -> Any:
    """Reduce a `TypeVar`, `ParamSpec` or `TypeVarTuple`, and keep its identity as for a class."""
    if _is_global(parameter) and not _is_own(parameter):
        return NotImplemented
    name = parameter.__name__
    bound, constraints, default = (
        getattr(parameter, f"evaluate_{part}", None) for part in ("bound", "constraints", "default")
    )
    if is_deferred(bound):
        made = _call_intrinsic("TYPEVAR_WITH_BOUND", name, bound)
    elif is_deferred(constraints):
        made = _call_intrinsic("TYPEVAR_WITH_CONSTRAINTS", name, constraints)
    else:
        options = ["bound", "covariant", "contravariant", "infer_variance"]
        options += [] if is_deferred(default) else ["default"]
        keywords = {key: getattr(parameter, f"__{key}__", False) for key in options}
        given = {key: value for key, value in keywords.items() if value is not False}
        kind: Any = type(parameter)
        make = partial(kind, **given)
        made = CallOnLoad(make, (name, *getattr(parameter, "__constraints__", ())))
    if is_deferred(default):
        made = _call_intrinsic("SET_TYPEPARAM_DEFAULT", made, default)
    key = internals.function(internals.GET_ID)(parameter)
    state = None, {"__module__": parameter.__module__}
    return internals.function(internals.TRACK), (key, made), state


def _reduce_named(value: Any) -> Any:
    """Reduce a `type` alias, a `NewType` or a sentinel, which pickle would look up by name."""
    if _is_global(value) and not _is_own(value):
        return NotImplemented
    name, module = value.__name__, value.__module__
    if isinstance(value, TypeAliasType) and is_deferred(value.evaluate_value):
        parts = name, value.__type_params__ or None, value.evaluate_value
        made = _call_intrinsic("TYPEALIAS", parts)
    else:
        # These constructors take the module from the globals of their caller.
        make: Any = type(value)
        if isinstance(value, TypeAliasType):
            make = partial(make, value=value.__value__, type_params=value.__type_params__)
        elif make is NewType:
            make = partial(make, tp=value.__supertype__)
        elif repr(value) != name:
            make = partial(make, repr=repr(value))
        made = CallOnLoad(eval, (f"make({name!r})", {"__name__": module, "make": make}))
    return _reduce_global(value, module, name if _is_global(value) else f"<{name}>", made)


def _reduce_global(value: object, module: str, name: str, made: CallOnLoad) -> tuple[Any, ...]:
    """Reduce an object to `made`, unless its module already has it from another pickle."""
    last, generation = _generations.use((module, name)) or (value, 0)
    _generations[module, name] = value, (generation := generation + (last is not value))
    return bind, (generation, own_module(module), name, made)


@by_value
def bind(generation: int, home: Any, name: str, made: Any) -> Any:
    """Return the object that is already loaded under a name, or else store and return `made`.

    A task's `home` is the program's real module. Any other reader receives an empty one.
    """
    loaded = __import__("sys").modules.get(home.__name__, home)
    if loaded is not home and type(vars(loaded).get(name)) is type(made):
        return vars(loaded)[name]
    made = vars(home).setdefault(f"__peerdisco_{name}_{generation}__", made)
    vars(home).setdefault(name, made)
    return made


def _is_global(value: Any) -> bool:
    return getattr(sys.modules.get(value.__module__), value.__name__, None) is value


def _is_own(value: Any) -> bool:
    module = str(value.__module__)
    return not own_names().isdisjoint((module, module.partition(".")[0]))


def _call_intrinsic(name: str, *arguments: object) -> CallOnLoad:
    return CallOnLoad(_assemble(f"INTRINSIC_{name}", len(arguments)), arguments)


@cache
def _assemble(intrinsic: str, count: int) -> FunctionType:
    """Return a function that passes its `count` arguments to an operation of the interpreter.

    These operations are the only way to create an alias or a type parameter from deferred code.
    """
    number = getattr(dis, f"_intrinsic_{count}_descs").index(intrinsic)
    template = (lambda a: (a,)) if count == 1 else (lambda a, b: (a, b))
    call = bytes([dis.opmap[f"CALL_INTRINSIC_{count}"], number])
    code = template.__code__
    instructions = code.co_code.replace(bytes([dis.opmap["BUILD_TUPLE"], count]), call)
    return FunctionType(code.replace(co_code=instructions), {})


def _reduce_singleton(value: Any) -> Any:
    """Reduce a library's stateless global, or the user's object that asks to be pickled by name."""
    kind: Any = type(value)
    if type(kind.__reduce__) is FunctionType and _is_own(kind):
        if kind in copyreg.dispatch_table:
            return NotImplemented
        if not isinstance(reduced := value.__reduce_ex__(5), str):
            return reduced
        made = CallOnLoad(object.__new__, (kind,))
        return *_reduce_global(value, kind.__module__, reduced, made), value.__getstate__()
    is_plain = kind.__reduce__ is object.__reduce__ and kind.__base__ is object
    if is_plain and kind.__dictoffset__ and not object.__getattribute__(value, "__dict__"):
        return _name_in_library(value) or NotImplemented
    return NotImplemented


def _name_in_library(value: Any) -> str:
    """Return the name of a global of the object's library module that refers to it, or ""."""
    kind = value if isinstance(value, type) else type(value)
    variables = {} if _is_own(kind) else getattr(sys.modules.get(kind.__module__), "__dict__", {})
    return next((name for name, item in variables.copy().items() if item is value), "")


_REDUCERS: dict[int, Callable[[Any], Any]] = {
    id(ForwardRef): _reduce_forward_reference,
    id(_LazyImport): _reduce_lazy_import,
    **dict.fromkeys(map(id, (TypeVar, ParamSpec, TypeVarTuple)), _reduce_type_parameter),
    **dict.fromkeys(
        map(id, (TypeAliasType, NewType, getattr(builtins, "sentinel", NewType))), _reduce_named
    ),
}
"""Reducers by the `id` of a class, because a metaclass may make a class unhashable."""
