"""Pickles a program's functions and values with cloudpickle, and fixes its gaps and mistakes.

Nodes of every release load these pickles, so the fixes name no function of peerdisco.
"""

from __future__ import annotations

import _thread
import io
import operator
import pickle
import sys
from collections import ChainMap
from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import copy
from dataclasses import dataclass, field
from enum import Enum, EnumType
from functools import lru_cache, partial, singledispatch
from types import CodeType, FunctionType, GetSetDescriptorType, ModuleType, SimpleNamespace
from typing import Any, ClassVar
from weakref import WeakKeyDictionary, WeakValueDictionary

from peerdisco.program import cloudpickle_internals as internals
from peerdisco.program import submodules, windows
from peerdisco.program.bytecode import variables
from peerdisco.program.class_ids import give_id
from peerdisco.program.memmaps import ARRAY_CLASS, reduced_memmap
from peerdisco.program.modules import own_names
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.local_paths import is_windows

THREAD_CLASS = "threading.Thread"
"""A thread must be refused explicitly: it consists of locks, which can be pickled here."""

CLIENT_HINT = (
    "To share one client among the calls of a process, return it from a function that has "
    "@functools.cache, and call that where you need the client"
)

STATELESS_CLASSES = frozenset({"_thread._local", "random.SystemRandom"})
"""Classes whose state means nothing in another process, so they are unpickled as new objects."""

GENERATOR_CLASSES = frozenset(
    {
        "random.Random",
        "numpy.random.mtrand.RandomState",
        "numpy.random._generator.Generator",
        "numpy.random.bit_generator.BitGenerator",
        "torch._C.Generator",
    }
)
"""Generators of random numbers. Classes are named, so that nothing is imported for them."""

SHARED_GENERATORS = {
    "random": "_inst",
    "numpy.random.mtrand": "_rand",
    "torch": "default_generator",
}
"""The variable in which a library has its own generator, by module. Functions such as
`random.random` are its methods. It is pickled by name, since each task process seeds it anew."""

CLASSES_MAX = 1024
"""The most classes whose bases a pickler remembers."""

LABEL = "__peerdisco_label__"
"""The pickled global that tells apart modules of the same name; see `Namespaces`."""

EQUAL_OVERRIDES = "equal_overrides"
"""In the unused part of a class's pickled state, the key of the names that cloudpickle omits."""

_MODULE = "builtins.module"
_VALUES = frozenset({type(None), bool, int, float, str, bytes})
CachedFunction = type(lru_cache(len))
_DISPATCHER = singledispatch(len).__code__  # type: ignore[attr-defined]  # it is a function
LOCKS: dict[type, Callable[[], object]] = {
    type(make()): make for make in (_thread.allocate_lock, _thread.RLock)
}
"""The constructor of each type of lock. A lock is per process, so it is unpickled as a new one."""
_Reduce = Callable[[CodeType], tuple[Any, tuple[Any, ...]]]


class Unpicklable(TypeError):
    """One of the job's functions or parameters cannot be sent. The message says which and why."""


class Namespaces:
    """Tells apart modules of one name, such as files that were loaded by their paths."""

    def __init__(self) -> None:
        self._numbers: dict[int, int] = {}

    def label(self, space: dict[str, Any]) -> str:
        """Return a module's name, with `#` and a number unless it is the one in `sys.modules`."""
        name = str(space.get("__name__"))
        if getattr(sys.modules.get(name), "__dict__", None) is space:
            return name
        return f"{name}#{self._numbers.setdefault(id(space), len(self._numbers))}"

    def mark(self, space: dict[str, Any], pickled: dict[str, Any]) -> None:
        """Add `LABEL` to the pickled globals of a module that has the name of another."""
        if "#" in (label := self.label(space)) and space.get("__name__") in sys.modules:
            pickled[LABEL] = label


@dataclass(slots=True)
class Contents:
    """What the pickles of a job contain.

    Attributes:
        definitions: Functions and classes, by their ids.
        generators: Generators of random numbers that were pickled with their state.
        imports: The modules of the pickled objects, and whether unpickling surely imports each.
        named: The classes that are sent, by the names in their ids (`class_ids.py`).
        claims_classes: Whether the job may read records of an earlier run as its own.
        updates_classes: Whether a process may load the pickle over an earlier state of its classes.
        is_trial: Whether the pickle is dropped, so that its classes need not be completed.
        guarded: The objects, by their ids, that may fail to load (`member_objects.py`).
    """

    definitions: dict[int, Any] = field(default_factory=dict)
    generators: list[object] = field(default_factory=list)
    imports: dict[str, bool] = field(default_factory=dict)
    named: dict[str, type] = field(default_factory=dict)
    claims_classes: bool = False
    updates_classes: bool = False
    is_trial: bool = False
    guarded: dict[int, object] = field(default_factory=dict)
    namespaces: Namespaces = field(default_factory=Namespaces)

    def own_functions(self) -> list[FunctionType]:
        """The functions that the program's own modules define."""
        own = own_names()
        functions = (one for one in self.definitions.values() if isinstance(one, FunctionType))
        return [one for one in functions if one.__globals__.get("__name__") in own]

    def about_generators(self) -> str:
        """Return a warning about the pickled random generators, which names one of them."""
        ids = dict.fromkeys(map(id, self.generators))
        names = (
            f"its {label}"
            for function in self.own_functions()
            for label, value in variables(function)
            if id(value) in ids
        )
        name = next(names, f"a {type(self.generators[0]).__name__} object")
        return (
            f"the job takes a generator of random numbers along ({name}): each task gets a copy, "
            "so all tasks draw the same numbers. Create the generator inside the function, for "
            "example with the seed Task.taskid"
        )


@dataclass(frozen=True, slots=True)
class CallOnLoad:
    """An object whose unpickling calls the function."""

    function: Callable[..., Any]
    arguments: tuple[Any, ...]

    def __reduce__(self) -> tuple[Callable[..., Any], tuple[Any, ...]]:
        return self.function, self.arguments


def pickled(name: str, value: object, contents: Contents | None = None) -> bytes:
    """The pickle of the job's function or option of that name. Raises Unpicklable."""
    try:
        return dumps(value, contents)
    except Exception as error:
        raise Unpicklable(_explain(name, value, error)) from error


def is_picklable(value: object) -> bool:
    """Whether `dumps` succeeds."""
    try:
        return bool(dumps(value))
    except Exception:
        return False


def dumps(value: object, contents: Contents | None = None) -> bytes:
    """Pickle, and add what the pickle contains to `contents`."""
    buffer = io.BytesIO()
    new_pickler(buffer, Contents() if contents is None else contents).dump(value)
    return buffer.getvalue()


def new_pickler(
    file: Any,
    found: Contents,
    reference: Callable[[Any], object] | None = None,
    buffer_callback: Callable[[Any], object] | None = None,
    reducer: Callable[[Any], Any] | None = None,
) -> Any:
    """A pickler that adds what it meets to `found`.

    `reference` is its `persistent_id`. `reducer` is asked first, and may return None.
    """
    import cloudpickle  # only clients that submit need it

    from peerdisco.program import enums

    internals.load()
    is_on_windows = is_windows()
    known = cloudpickle.CloudPickler.dispatch_table
    class_names: BoundedDict[int, tuple[type, frozenset[str]]] = BoundedDict(CLASSES_MAX)

    class ProgramPickler(enums.Pickler):
        dispatch_table: ClassVar[Any] = ChainMap(_own_reducers(known, found), known)

        def reducer_override(self, value: Any) -> Any:
            if reducer is not None and (reduced := reducer(value)) is not None:
                return reduced
            if is_on_windows and (reduced := windows.reduce_for_nodes(value)):
                return reduced
            if id(value) in found.guarded:
                return _reduce_guarded(value, found)
            kind = type(value)
            if (known := class_names.get(id(kind))) is None:
                names = (f"{one.__module__}.{one.__name__}" for one in kind.__mro__)
                known = class_names[id(kind)] = kind, frozenset(names)
                found.imports.setdefault(str(kind.__module__), False)
            classes = known[1]
            if THREAD_CLASS in classes:
                raise TypeError(f"{value} cannot leave this process")
            if classes & STATELESS_CLASSES:
                return kind, ()
            if ARRAY_CLASS in classes and (reduced := reduced_memmap(value)):
                return reduced
            if classes & GENERATOR_CLASSES:
                for generator, module, name in shared_generators():
                    if generator is value:
                        return getattr, (sys.modules[module], name)
                found.generators.append(value)
            elif isinstance(value, type | FunctionType):
                found.definitions[id(value)] = value
                if is_dispatcher(value):  # its cache may hold classes that cannot be pickled
                    vars(value)["_clear_cache"]()
            reduced = super().reducer_override(value)
            if found.is_trial:
                return reduced
            if _is_skeleton(value, reduced) and give_id(
                value, reduced[1][-2], found.named, claims=found.claims_classes
            ):
                reduced = super().reducer_override(value)
            if _is_skeleton(value, reduced):
                _complete_class(value, reduced, found)
            if kind is FunctionType and reduced is not NotImplemented:
                _complete_function(value, reduced, found)
            may_be_named = reduced is NotImplemented and (callable(value) or _MODULE in classes)
            if may_be_named and (module := home_of(value)):
                found.imports[module] = True
            return reduced

    if reference is not None:  # Python 3.13.0 refuses it as an attribute of the pickler itself
        ProgramPickler.persistent_id = staticmethod(reference)
    return ProgramPickler(file, buffer_callback=buffer_callback)


def _own_reducers(known: Any, found: Contents) -> dict[type, Callable[[Any], Any]]:
    """The entries that replace or extend the `known` ones of cloudpickle's dispatch table."""
    return {
        CodeType: partial(_with_file_name, known[CodeType]),
        ModuleType: partial(_with_label, known[ModuleType], found.namespaces),
        CachedFunction: partial(_with_cache, tuple(own_names())),
        **dict.fromkeys((WeakKeyDictionary, WeakValueDictionary), _with_items),
        **{kind: partial(_new_lock, make) for kind, make in LOCKS.items()},
    }


def shared_generators() -> Iterator[tuple[object, str, str]]:
    """The loaded generators of `SHARED_GENERATORS`, each with its module and its name."""
    for module, name in SHARED_GENERATORS.items():
        with suppress(KeyError, AttributeError):
            yield getattr(sys.modules[module], name), module, name


def is_dispatcher(value: object) -> bool:
    """Whether a value is a function that `functools.singledispatch` has made."""
    return isinstance(value, FunctionType) and value.__code__ is _DISPATCHER


def _is_skeleton(value: object, reduced: Any) -> bool:
    """Whether a class is pickled by value."""
    return issubclass(type(value), type) and reduced is not NotImplemented and len(reduced) > 2


def _complete_function(
    function: FunctionType, reduced: tuple[Any, ...], contents: Contents
) -> None:
    """Adjust the state of a function that is pickled by value."""
    contents.namespaces.mark(function.__globals__, reduced[1][1])
    submodules.drop_internal(reduced[2][1])
    if is_windows():
        windows.keep_named_module(reduced[2][1]["__globals__"])


def _complete_class(kind: type, reduced: tuple[Any, ...], contents: Contents) -> None:
    """Add what cloudpickle omits."""
    from peerdisco.program import enums

    _add_dict_entry(kind, reduced[1][3])
    if issubclass(kind, Enum):
        enums.add_constructor(kind, reduced[1][3])
        _add_member_attributes(kind, reduced[2][1], contents)
    if contents.updates_classes or issubclass(kind, Enum):
        _add_equal_overrides(kind, *reduced[2])


def _add_member_attributes(kind: type, unused: dict[str, Any], contents: Contents) -> None:
    """Have them set on load: first plain values, by which the others may hash members."""
    from peerdisco.program.enums import set_attributes

    if found := _without_bad_cycles(member_attributes(kind)):
        _guard_objects(found, contents)
        plain = {at: value for at, value in found.items() if type(value) in _VALUES}
        unused["members"] = [CallOnLoad(set_attributes, (kind, some)) for some in (plain, found)]


def _without_bad_cycles(attributes: dict[tuple[str, str], Any]) -> dict[tuple[str, str], Any]:
    from peerdisco.program.member_objects import has_bad_cycle

    own = own_names()
    if not has_bad_cycle(list(attributes.values()), own):
        return attributes
    return {at: value for at, value in attributes.items() if not has_bad_cycle(value, own)}


def _guard_objects(attributes: object, contents: Contents) -> None:
    """Add to `contents.guarded` what these attributes lead to, other than through an Enum."""
    from peerdisco.program.member_objects import may_fail_to_load

    own = own_names()

    def note(value: object) -> object:
        if may_fail_to_load(value, own):
            contents.guarded[id(value)] = value
        elif not isinstance(value, EnumType):
            return None
        return tuple, ()

    new_pickler(SimpleNamespace(write=id), Contents(is_trial=True), reducer=note).dump(attributes)


def _reduce_guarded(value: object, contents: Contents) -> tuple[Any, ...]:
    from peerdisco.program.member_objects import reduce_guarded

    inner = Contents(generators=contents.generators)
    reduced = reduce_guarded(value, own_names(), lambda file, ids: new_pickler(file, inner, ids))
    for module in inner.imports:
        contents.imports.setdefault(module, False)
    return reduced


def member_attributes(kind: type) -> dict[tuple[str, str], Any]:
    """What the program has set on an Enum's members, by their names and those of the attributes."""
    from peerdisco.program.enums import INTERNAL

    found = {
        (member._name_, key): value
        for member in (kind.__members__.values() if issubclass(kind, Enum) else ())
        for key, value in vars(member).items()
        if key != "__objclass__" and not INTERNAL.fullmatch(key)
    }
    if objects := [at for at, value in found.items() if type(value) not in _VALUES]:
        # One pickler, since each of them may lead to all members.
        trial = new_pickler(SimpleNamespace(write=id), Contents(is_trial=True), reducer=_try_error)
        for at in objects:
            try:
                trial.dump(found[at])
            except Exception:  # one that cannot be sent may never be used
                del found[at]
                trial.clear_memo()
    return found


def _try_error(value: object) -> None:
    """Fail as loading would, for an exception whose constructor takes other arguments."""
    if isinstance(value, BaseException):
        copy(value)


def _add_dict_entry(kind: type, namespace: dict[str, Any]) -> None:
    """Add a class's own `__dict__` to what it is made with, since it cannot be set later.

    cloudpickle does that only for a property. An Enum is made with its members instead.
    """
    entry = vars(kind).get("__dict__")
    if not (isinstance(entry, GetSetDescriptorType | None) or issubclass(kind, Enum)):
        namespace["__dict__"] = entry


def _add_equal_overrides(kind: type, attributes: dict[str, Any], unused: dict[str, Any]) -> None:
    """Add the attributes that cloudpickle omits because a base has the same object.

    Without them, a class that is already loaded would keep its earlier values, and an Enum
    would get its metaclass's `__str__`.
    """
    from peerdisco.program.enums import INTERNAL

    added = {}
    for name, value in vars(kind).items():
        if name == "__dict__" or (issubclass(kind, Enum) and INTERNAL.fullmatch(name)):
            continue
        owners = [one for one in kind.__mro__[1:] if name in vars(one) and vars(one)[name] is value]
        if owners and name not in attributes:
            added[name] = value
            if type(value) not in _VALUES and _is_from_library(owners[-1]):  # it must be no copy
                added[name] = CallOnLoad(operator.getitem, (CallOnLoad(vars, (owners[-1],)), name))
    attributes |= added
    unused[EQUAL_OVERRIDES] = tuple(added)


def _is_from_library(kind: type) -> bool:
    home = home_of(kind)
    return bool(home) and {home, home.partition(".")[0]}.isdisjoint(own_names())


def home_of(value: Any) -> str:
    """The module by whose name something is pickled; empty if there is none."""
    with suppress(Exception):  # a callable object may fail in any way
        if isinstance(value, ModuleType):
            return value.__name__ if value.__name__ in sys.modules else ""
        if type(value).__name__ == "ufunc":  # SciPy's ufuncs do not know their module
            return str(pickle.whichmodule(value, value.__name__))  # type: ignore[attr-defined]
        if operator.attrgetter(value.__qualname__)(sys.modules[value.__module__]) is value:
            return str(value.__module__)
    return ""


def _with_label(reduce: Callable[[Any], Any], namespaces: Namespaces, module: ModuleType) -> Any:
    make, arguments = reduce(module)
    if len(arguments) > 1:  # it is pickled by value
        namespaces.mark(vars(module), arguments[1])
    return make, arguments


def _with_items(mapping: Any) -> tuple[Any, ...]:
    return type(mapping), (), None, None, iter(list(mapping.items()))


def _new_lock(make: Callable[[], object], _: object) -> tuple[Any, tuple[()]]:
    return make, ()


def _with_file_name(reduce: _Reduce, code: CodeType) -> tuple[Any, tuple[Any, ...]]:
    """Reduce a code object as cloudpickle does, but keep its file name for tracebacks."""
    rebuild, arguments = reduce(code)
    named = [code.co_filename if _is_placeholder_file_name(part) else part for part in arguments]
    return rebuild, tuple(named)


def _with_cache(by_value: tuple[str, ...], function: Any) -> str | tuple[Any, tuple[Any, ...]]:
    """Reduce an `lru_cache` function; cloudpickle would send a name that nodes may lack."""
    module, name = function.__module__, getattr(function, "__qualname__", "")
    is_own = f"{module}.".startswith(tuple(f"{own}." for own in by_value))
    try:
        # A cache around a library's function has that function's name, but is another object.
        is_named = not is_own and operator.attrgetter(name)(sys.modules.get(module)) is function
    except AttributeError:
        is_named = False
    if is_named:
        return name
    given = function.cache_parameters()
    decorator = CallOnLoad(lru_cache, (given["maxsize"], given["typed"]))
    return operator.call, (decorator, function.__wrapped__)


def _is_placeholder_file_name(part: object) -> bool:
    return isinstance(part, str) and part == "<dynamic-code>"


def _explain(name: str, value: object, error: Exception) -> str:
    what = "the job's params" if name == "params" else f"the job's {name} function"
    return (
        f"{what} cannot be sent to the nodes{culprit_in(value)}: {error}. Open files, sockets, "
        "threads and connections cannot leave this machine: create them inside the "
        f"function. {CLIENT_HINT}"
    )


def culprit_in(function: object) -> str:
    """Name the function's variable that cannot be pickled, for a message; empty if none."""
    function = getattr(function, "__func__", function)
    for label, candidate in variables(function) if isinstance(function, FunctionType) else ():
        try:
            dumps(candidate)
        except Exception as error:
            return f" through its {label} ({type(error).__name__})"
    return ""
