"""Pickles the user's functions and values with cloudpickle, and corrects what it gets wrong.

Nodes of every release load these pickles, so the corrections must not refer to functions of
peerdisco by name.

Most corrections edit the reduce tuple that cloudpickle returns for an object pickled by value:

    function    (make, (code, shared globals, ...), (attributes, slots), ...)
    class       (make, (metaclass, name, bases, namespace, id, _), (attributes, unused), ...)
    Enum        (make, (bases, name, qualname, members, module, id, _), (attributes, unused), ...)

cloudpickle unpickles the `unused` dictionary but ignores it, so it can carry extra data and calls.
"""

import _thread
import io
import operator
import pickle
import sys
from collections import ChainMap
from collections.abc import Callable, Iterator, Sequence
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
from peerdisco.program.cloudpickle_internals import CallOnLoad
from peerdisco.program.generators import GENERATOR_CLASSES, reduce_watched
from peerdisco.program.memmaps import ARRAY_CLASS, reduce_memmap
from peerdisco.program.modules import own_names
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.local_paths import is_windows

THREAD_CLASS = "threading.Thread"
"""Threads are rejected explicitly, because they consist of locks, which this pickler accepts."""

CLIENT_HINT = (
    "To share one client among the calls of a process, return it from a function that has "
    "@functools.cache, and call that where you need the client"
)

STATELESS_CLASSES = frozenset({"_thread._local", "random.SystemRandom"})
"""Classes whose state means nothing in another process, so they are unpickled as new objects."""

SHARED_GENERATORS = {
    "random": "_inst",
    "numpy.random.mtrand": "_rand",
    "torch": "default_generator",
}
"""Maps a library's module to the variable that holds its global random number generator.

Functions such as `random.random` are methods of that generator. It is pickled by name, because each
task process seeds its own generator.
"""

CLASSES_MAX = 1024
"""The maximum number of classes whose base class names a pickler caches."""

OMITTED_BYTES_MIN = 256 << 10
"""A smaller buffer is not worth mapping into memory, so it stays in its pickle."""

LABEL = "__peerdisco_label__"
"""The name of a pickled global that distinguishes modules with the same name. See `Namespaces`."""

EQUAL_OVERRIDES = "equal_overrides"
"""A key in a class's pickled state, for the names that `_add_equal_overrides` added."""

_MODULE = "builtins.module"
_SCALARS = frozenset({type(None), bool, int, float, str, bytes})
CachedFunction = type(lru_cache(len))
_DISPATCHER = singledispatch(len).__code__  # type: ignore[attr-defined]  # it is a function
LOCKS: dict[type, Callable[[], object]] = {
    type(make()): make for make in (_thread.allocate_lock, _thread.RLock)
}
"""The constructor of each type of lock. A lock is per process, so it is unpickled as a new one."""
type _Reduce = Callable[[CodeType], tuple[Any, tuple[Any, ...]]]


class Unpicklable(TypeError):
    """One of the job's functions or parameters cannot be sent. The message says which and why."""


class Namespaces:
    """Assigns distinct labels to modules that share a name, such as files loaded by their paths."""

    def __init__(self) -> None:
        self._numbers: dict[int, int] = {}

    def label(self, namespace: dict[str, Any]) -> str:
        """Return a unique label for a module, given its namespace.

        The label is the module's name. `#` and a number are appended unless the module is the one
        that `sys.modules` lists under that name.
        """
        name = str(namespace.get("__name__"))
        if getattr(sys.modules.get(name), "__dict__", None) is namespace:
            return name
        return f"{name}#{self._numbers.setdefault(id(namespace), len(self._numbers))}"

    def mark(self, namespace: dict[str, Any], pickled_globals: dict[str, Any]) -> None:
        """Store a module's unique label in its pickled globals, if its name is ambiguous.

        The name is ambiguous if another loaded module has the same name. The label is stored under
        the key `LABEL`.
        """
        label = self.label(namespace)
        if "#" in label and namespace.get("__name__") in sys.modules:
            pickled_globals[LABEL] = label


@dataclass(slots=True)
class Contents:
    """A record of what a job's pickles contain, and the options with which they are written.

    Attributes:
        definitions: The pickled functions and classes, keyed by `id`.
        must_watch: Returns True for a random number generator from which tasks must not draw.
        imports: Maps the module of each pickled object to True if unpickling certainly imports it.
        named: The classes that are pickled by value, keyed by their id prefix (`class_ids.py`).
        claims_classes: Whether the job may load an earlier run's records as instances of its
            classes.
        updates_classes: Whether a process may load the pickle on top of an earlier version of its
            classes.
        is_trial: Whether the pickle is discarded, so that its classes need no corrections.
        guarded: The objects that may fail to load (`member_objects.py`), keyed by `id`.
        substitutes: The objects to pickle in place of others, keyed by the `id` of the others.
        omits_buffers: Whether large buffers, such as those of arrays, stay outside the pickle.
        buffers: The buffers that the last pickle has omitted.
    """

    definitions: dict[int, Any] = field(default_factory=dict)
    must_watch: Callable[[object], bool] = lambda _: False
    imports: dict[str, bool] = field(default_factory=dict)
    named: dict[str, type] = field(default_factory=dict)
    claims_classes: bool = False
    updates_classes: bool = False
    is_trial: bool = False
    guarded: dict[int, object] = field(default_factory=dict)
    substitutes: dict[int, object] = field(default_factory=dict)
    namespaces: Namespaces = field(default_factory=Namespaces)
    omits_buffers: bool = False
    buffers: Sequence[memoryview] = ()

    def own_functions(self) -> list[FunctionType]:
        """Return the pickled functions that are defined in the user's own modules."""
        own = own_names()
        return [
            definition
            for definition in self.definitions.values()
            if isinstance(definition, FunctionType)
            and definition.__globals__.get("__name__") in own
        ]


def pickle_named(name: str, value: object, contents: Contents | None = None) -> bytes:
    """Pickle one of a job's functions or options. Raises Unpicklable, which mentions `name`."""
    try:
        return dumps(value, contents)
    except Exception as error:
        raise Unpicklable(_explain(name, value, error)) from error


def is_picklable(value: object) -> bool:
    """Return True if `dumps` can pickle the value."""
    try:
        return bool(dumps(value))
    except Exception:
        return False


def dumps(value: object, contents: Contents | None = None) -> bytes:
    """Pickle a value, and record its functions, classes and imports in `contents`, if given."""
    contents = contents or Contents()
    omitted: list[memoryview] = []

    def stays_inside(buffer: pickle.PickleBuffer) -> bool:
        if contents.omits_buffers and len(buffer.raw()) >= OMITTED_BYTES_MIN:
            omitted.append(buffer.raw())
            return False
        return True

    file = io.BytesIO()
    new_pickler(file, contents, buffer_callback=stays_inside).dump(value)
    contents.buffers = omitted
    return file.getvalue()


def new_pickler(
    file: Any,
    contents: Contents,
    reference: Callable[[Any], object] | None = None,
    buffer_callback: Callable[[Any], object] | None = None,
    reducer: Callable[[Any], Any] | None = None,
) -> Any:
    """Create a cloudpickle pickler with peerdisco's corrections.

    Args:
        file: The object whose `write` method receives the pickle.
        contents: Receives the functions, classes and imports that the pickler encounters.
        reference: The pickler's `persistent_id` function.
        buffer_callback: Receives out-of-band buffers, as in `pickle.Pickler`.
        reducer: Called first for each object. It returns a reduce tuple, or None for the default.
    """
    import cloudpickle  # only clients that submit need it

    from peerdisco.program import enums

    internals.load()
    is_on_windows = is_windows()
    defaults = cloudpickle.CloudPickler.dispatch_table
    class_names: BoundedDict[int, tuple[type, frozenset[str]]] = BoundedDict(CLASSES_MAX)

    class ProgramPickler(enums.Pickler):
        dispatch_table: ClassVar[Any] = ChainMap(_own_reducers(defaults, contents), defaults)

        def reducer_override(self, value: Any) -> Any:
            if reducer is not None and (reduced := reducer(value)) is not None:
                return reduced
            if is_on_windows and (reduced := windows.reduce_for_nodes(value)):
                return reduced
            if id(value) in contents.substitutes:
                return operator.getitem, ([contents.substitutes[id(value)]], 0)
            if id(value) in contents.guarded:
                return _reduce_guarded(value, contents)
            kind = type(value)
            entry = class_names.get(id(kind))
            if entry is None:
                names = (f"{base.__module__}.{base.__name__}" for base in kind.__mro__)
                entry = class_names[id(kind)] = kind, frozenset(names)
                contents.imports.setdefault(str(kind.__module__), False)
            base_names = entry[1]
            if THREAD_CLASS in base_names:
                raise TypeError(f"{value} cannot leave this process, so it cannot be pickled")
            if base_names & STATELESS_CLASSES:
                return kind, ()
            if ARRAY_CLASS in base_names and (reduced := reduce_memmap(value)):
                return reduced
            if base_names & GENERATOR_CLASSES:
                for generator, module, name in shared_generators():
                    if generator is value:
                        return getattr, (sys.modules[module], name)
                if contents.must_watch(value):
                    return reduce_watched(value)
            elif isinstance(value, type | FunctionType):
                contents.definitions[id(value)] = value
                if is_dispatcher(value):  # its cache may hold classes that cannot be pickled
                    vars(value)["_clear_cache"]()
            reduced = super().reducer_override(value)
            if contents.is_trial:
                return reduced
            if _is_class_by_value(value, reduced) and give_id(
                value, reduced[1][-2], contents.named, claims=contents.claims_classes
            ):
                reduced = super().reducer_override(value)  # Reduce again, with the new class id.
            if _is_class_by_value(value, reduced):
                _complete_class(value, reduced, contents)
            if kind is FunctionType and reduced is not NotImplemented:
                _complete_function(value, reduced, contents)
            may_be_named = reduced is NotImplemented and (callable(value) or _MODULE in base_names)
            if may_be_named and (module := home_of(value)):
                contents.imports[module] = True
            return reduced

    if reference is not None:  # Python 3.13.0 refuses it as an attribute of the pickler itself
        ProgramPickler.persistent_id = staticmethod(reference)
    return ProgramPickler(file, buffer_callback=buffer_callback)


def _own_reducers(defaults: Any, contents: Contents) -> dict[type, Callable[[Any], Any]]:
    """Return the reducers that replace or extend cloudpickle's `defaults`, keyed by type."""
    return {
        CodeType: partial(_reduce_code, defaults[CodeType]),
        ModuleType: partial(_reduce_module, defaults[ModuleType], contents.namespaces),
        CachedFunction: partial(_reduce_cached_function, tuple(own_names())),
        **dict.fromkeys((WeakKeyDictionary, WeakValueDictionary), _reduce_weak_mapping),
        **{kind: partial(_reduce_lock, make) for kind, make in LOCKS.items()},
    }


def shared_generators() -> Iterator[tuple[object, str, str]]:
    """Yield (generator, module, name) for each loaded library's global random generator."""
    for module, name in SHARED_GENERATORS.items():
        with suppress(KeyError, AttributeError):
            yield getattr(sys.modules[module], name), module, name


def is_dispatcher(value: object) -> bool:
    """Return True if `value` is a `functools.singledispatch` function."""
    return isinstance(value, FunctionType) and value.__code__ is _DISPATCHER


def _is_class_by_value(value: object, reduced: Any) -> bool:
    """Return True if `value` is a class, and its reduce tuple pickles it by value."""
    return issubclass(type(value), type) and reduced is not NotImplemented and len(reduced) > 2


def _complete_function(
    function: FunctionType, reduced: tuple[Any, ...], contents: Contents
) -> None:
    """Correct the reduce tuple of a function that is pickled by value, in place."""
    shared_globals = reduced[1][1]
    slots = reduced[2][1]
    contents.namespaces.mark(function.__globals__, shared_globals)
    submodules.drop_internal(slots)
    if is_windows():
        windows.keep_named_module(slots["__globals__"])


def _complete_class(kind: type, reduced: tuple[Any, ...], contents: Contents) -> None:
    """Add the parts that cloudpickle omits to the reduce tuple of a class, in place."""
    from peerdisco.program import enums

    namespace = reduced[1][3]
    attributes, unused = reduced[2]
    _add_dict_entry(kind, namespace)
    if issubclass(kind, Enum):
        enums.add_constructor(kind, namespace)
        _add_member_attributes(kind, unused, contents)
    if contents.updates_classes or issubclass(kind, Enum):
        _add_equal_overrides(kind, attributes, unused)


def _add_member_attributes(kind: type, unused: dict[str, Any], contents: Contents) -> None:
    """Add calls to an Enum's pickled state that restore the attributes of its members.

    Scalars are restored first, because unpickling the other attributes may hash members by them.
    """
    from peerdisco.program.enums import set_attributes

    attributes = _without_bad_cycles(member_attributes(kind))
    if attributes:
        _guard_objects(attributes, contents)
        scalars = {key: value for key, value in attributes.items() if type(value) in _SCALARS}
        unused["members"] = [
            CallOnLoad(set_attributes, (kind, scalars)),
            CallOnLoad(set_attributes, (kind, attributes)),
        ]


def _without_bad_cycles(attributes: dict[tuple[str, str], Any]) -> dict[tuple[str, str], Any]:
    """Drop the attributes of Enum members whose reference cycles would break unpickling."""
    from peerdisco.program.member_objects import has_bad_cycle

    own = own_names()
    if not has_bad_cycle(list(attributes.values()), own):
        return attributes
    return {key: value for key, value in attributes.items() if not has_bad_cycle(value, own)}


def _guard_objects(attributes: object, contents: Contents) -> None:
    """Find the objects within `attributes` that may fail to unpickle on a node.

    They are added to `contents.guarded`.

    The search does not descend into Enum classes.
    """
    from peerdisco.program.member_objects import may_fail_to_load

    own = own_names()

    def note(value: object) -> object:
        if may_fail_to_load(value, own):
            contents.guarded[id(value)] = value
        elif not isinstance(value, EnumType):
            return None
        return tuple, ()  # A placeholder stops the pickler from descending.

    new_pickler(SimpleNamespace(write=id), Contents(is_trial=True), reducer=note).dump(attributes)


def _reduce_guarded(value: object, contents: Contents) -> tuple[Any, ...]:
    from peerdisco.program.member_objects import reduce_guarded

    inner = Contents(must_watch=contents.must_watch)
    reduced = reduce_guarded(value, own_names(), lambda file, ids: new_pickler(file, inner, ids))
    for module in inner.imports:
        contents.imports.setdefault(module, False)
    return reduced


def member_attributes(kind: type) -> dict[tuple[str, str], Any]:
    """Return the attributes that the user set on an Enum's members, by (member, attribute) name.

    Attributes that cannot be pickled are left out. The result is empty if `kind` is not an Enum.
    """
    from peerdisco.program.enums import INTERNAL

    attributes = {
        (member._name_, key): value
        for member in (kind.__members__.values() if issubclass(kind, Enum) else ())
        for key, value in vars(member).items()
        if key != "__objclass__" and not INTERNAL.fullmatch(key)
    }
    if object_keys := [place for place, value in attributes.items() if type(value) not in _SCALARS]:
        # Share one pickler and its memo, because each attribute may refer to all members.
        trial = new_pickler(
            SimpleNamespace(write=id), Contents(is_trial=True), reducer=_check_exception
        )
        for place in object_keys:
            try:
                trial.dump(attributes[place])
            except Exception:  # The job may never use this attribute, so do not fail.
                del attributes[place]
                trial.clear_memo()
    return attributes


def _check_exception(value: object) -> None:
    """Raise an error if `value` is an exception that cannot be rebuilt from its `args`."""
    if isinstance(value, BaseException):
        copy(value)


def _add_dict_entry(kind: type, namespace: dict[str, Any]) -> None:
    """Add a class's custom `__dict__` attribute to the namespace from which the class is rebuilt.

    This attribute cannot be set after the class exists. cloudpickle preserves it only if it is a
    property. Enums are skipped, because their namespace holds their members.
    """
    entry = vars(kind).get("__dict__")
    if not (isinstance(entry, GetSetDescriptorType | None) or issubclass(kind, Enum)):
        namespace["__dict__"] = entry


def _add_equal_overrides(kind: type, attributes: dict[str, Any], unused: dict[str, Any]) -> None:
    """Add the class attributes that cloudpickle omits as duplicates of a base class's.

    cloudpickle omits an attribute if a base class has the very same object under that name.

    Without them, a class that is already loaded would keep its earlier values, and an Enum
    would get its metaclass's `__str__`.
    """
    from peerdisco.program.enums import INTERNAL

    added = {}
    for name, value in vars(kind).items():
        if name == "__dict__" or (issubclass(kind, Enum) and INTERNAL.fullmatch(name)):
            continue
        bases = kind.__mro__[1:]
        owners = [base for base in bases if name in vars(base) and vars(base)[name] is value]
        if owners and name not in attributes:
            added[name] = value
            # Look up a library's object on the node, because a copy would not be identical to it.
            if type(value) not in _SCALARS and _is_from_library(owners[-1]):
                added[name] = CallOnLoad(operator.getitem, (CallOnLoad(vars, (owners[-1],)), name))
    attributes |= added
    unused[EQUAL_OVERRIDES] = tuple(added)


def _is_from_library(kind: type) -> bool:
    home = home_of(kind)
    return bool(home) and {home, home.partition(".")[0]}.isdisjoint(own_names())


def home_of(value: Any) -> str:
    """Return the name of the module from which `value` can be imported, or "" if there is none."""
    with suppress(Exception):  # a callable object may fail in any way
        if isinstance(value, ModuleType):
            return value.__name__ if value.__name__ in sys.modules else ""
        if type(value).__name__ == "ufunc":  # SciPy's ufuncs do not know their module
            return str(pickle.whichmodule(value, value.__name__))  # type: ignore[attr-defined]
        if operator.attrgetter(value.__qualname__)(sys.modules[value.__module__]) is value:
            return str(value.__module__)
    return ""


def _reduce_module(reduce: Callable[[Any], Any], namespaces: Namespaces, module: ModuleType) -> Any:
    make, arguments = reduce(module)
    if len(arguments) > 1:  # it is pickled by value
        namespaces.mark(vars(module), arguments[1])
    return make, arguments


def _reduce_weak_mapping(mapping: Any) -> tuple[Any, ...]:
    return type(mapping), (), None, None, iter(list(mapping.items()))


def _reduce_lock(make: Callable[[], object], _: object) -> tuple[Any, tuple[()]]:
    return make, ()


def _reduce_code(reduce: _Reduce, code: CodeType) -> tuple[Any, tuple[Any, ...]]:
    """Reduce a code object as cloudpickle does, but keep its file name for tracebacks."""
    rebuild, arguments = reduce(code)
    restored = [code.co_filename if _is_placeholder_file_name(part) else part for part in arguments]
    return rebuild, tuple(restored)


def _reduce_cached_function(
    by_value: tuple[str, ...], function: Any
) -> str | tuple[Any, tuple[Any, ...]]:
    """Return the pickle reduce value for a function that is wrapped in `lru_cache`.

    cloudpickle would send only the function's name, which may not exist on the nodes.
    """
    is_own = f"{function.__module__}.".startswith(tuple(f"{own}." for own in by_value))
    # A cache around a library's function has that function's name, but is another object.
    if not is_own and home_of(function):
        return str(function.__qualname__)
    parameters = function.cache_parameters()
    decorator = CallOnLoad(lru_cache, (parameters["maxsize"], parameters["typed"]))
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
    """Return a phrase for an error message that names a function's unpicklable variable, or ""."""
    function = getattr(function, "__func__", function)
    for label, candidate in variables(function) if isinstance(function, FunctionType) else ():
        try:
            dumps(candidate)
        except Exception as error:
            return f" through its {label} ({type(error).__name__})"
    return ""
