"""Matches the classes in records from an earlier run with the classes of the current run.

cloudpickle sends the user's classes by value, each with a random id, and the reader creates a new
class for each id. A key that a cached or resumed task wrote would therefore never equal a key that
a new task writes. To fix this, the client replaces the start of each id with a hash of the class's
name and fields. A job with `cache` or `resume` also appends a *claim* marker:

    n3f0a9c41d27e5b8 6c1e07d94ab2f358 +
    name prefix      random           claim

If two ids have the same prefix and either has a claim, the reader uses its own class, just as plain
`pickle` looks up a class by name. Without a claim, and in releases without this scheme, the id is
an ordinary id, and a record keeps the methods with which it was written.
"""

import hashlib
import io
import pickle
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import Enum, EnumType
from functools import partial
from operator import attrgetter
from types import FunctionType
from typing import Any
from weakref import WeakSet

from peerdisco.program import cloudpickle_internals as internals
from peerdisco.program.bytecode import attributes_assigned
from peerdisco.program.stored_code import CheckingUnpickler, ForeignCode, load_with_own_classes
from peerdisco_common.local_paths import is_windows

MARK = "n"
"""The first character of every id that a client assigns. cloudpickle's ids never start with it."""
NAME_CHARACTERS = 16
CLAIM = "+"
"""The suffix of the id of a class that a job with `cache` or `resume` has sent."""
UNNAMED = "x"
"""Follows the prefix if the class's name does not lead to it, as for the result of a factory."""

_CONVERTS_PATHS = is_windows()
_BY_VALUE = internals.MODULE.encode()
_FIELDS = ("_fields", "__match_args__", "__slots__")
_sent: WeakSet[type] = WeakSet()
"""The classes that this process has pickled. Unpickling a record must not overwrite them."""


def give_id(kind: type, pickled_id: str, named: dict[str, type], *, claims: bool) -> bool:
    """Replace the id that cloudpickle chose for a class, and return True if the id changed.

    `named` maps id prefixes to the classes that the job has pickled so far. A second class with the
    same prefix keeps its id. If `claims` is true, the new id ends with `CLAIM`.
    """
    _sent.add(kind)
    prefix = pickled_id[:NAME_CHARACTERS] if pickled_id.startswith(MARK) else name_of(kind)
    if named.setdefault(prefix, kind) is not kind:
        return False
    new_id = prefix + pickled_id[NAME_CHARACTERS:]
    if not pickled_id.startswith(MARK) and not _is_global(kind):
        new_id = prefix + UNNAMED + new_id[NAME_CHARACTERS + 1 :]
    if claims:
        new_id = new_id.removesuffix(CLAIM) + CLAIM
        _forget_earlier_classes(prefix, kind)
    internals.class_ids()[kind] = new_id
    internals.classes()[new_id] = kind
    return new_id != pickled_id


def name_of(kind: type) -> str:
    """Return the prefix of a class's pickle ID, which is a hash of its name and fields."""
    fields = [_stable_repr(getattr(kind, name, None)) for name in _FIELDS]
    fields += _instance_attributes(kind)
    # The name alone cannot distinguish the classes that one factory function creates.
    factory_inputs = [] if _is_global(kind) else list(map(_stable_repr, _factory_inputs(kind)))
    text = ascii((kind.__module__, kind.__qualname__, fields, factory_inputs))
    return (MARK + hashlib.sha256(text.encode()).hexdigest())[:NAME_CHARACTERS]


def is_named(class_id: str) -> bool:
    """Return True if the prefix of this id belongs to only one class of its program."""
    return class_id.startswith(MARK) and not class_id[NAME_CHARACTERS:].startswith(UNNAMED)


def _is_global(kind: type) -> bool:
    with suppress(KeyError, AttributeError):
        return attrgetter(kind.__qualname__)(sys.modules[kind.__module__]) is kind
    return False


def known_class(class_id: str) -> Any:
    """Return the class that a pickled class id refers to in this process, or None if unknown."""
    classes = internals.classes()
    unclaimed_id = class_id.removesuffix(CLAIM)
    for candidate_id in (class_id, unclaimed_id, unclaimed_id + CLAIM):
        if (kind := classes.get(candidate_id)) is not None:
            return kind
    if class_id.startswith(MARK):
        prefix = class_id[:NAME_CHARACTERS]
        for candidate_id, kind in reversed(list(classes.items())):  # The newest class wins.
            if candidate_id.startswith(prefix) and (CLAIM in candidate_id or CLAIM in class_id):
                return kind
    return None


def is_sent(value: object) -> bool:
    """Return True if `value` is a class that has been pickled by value."""
    return isinstance(value, type) and bool(id_of(value))


def id_of(kind: type) -> str:
    """Return the id of a class that has been pickled by value, or "" for any other class."""
    try:
        return internals.class_ids().get(kind, "") if internals.MODULE in sys.modules else ""
    except TypeError:  # The metaclass makes the class unhashable.
        return ""


def _forget_earlier_classes(prefix: str, kind: type) -> None:
    """Forget earlier definitions of a class, such as those from rerunning a notebook's cell."""
    classes = internals.classes()
    for class_id, earlier in list(classes.items()):
        if class_id.startswith(prefix) and earlier is not kind:
            del classes[class_id]
            internals.class_ids().pop(earlier, None)


def loads(data: bytes) -> Any:
    """Unpickle `data` like `pickle.loads`, but reuse this process's classes where they match.

    Raises ForeignCode if the data needs code that another Python has compiled.
    """
    # `in` takes twice as long as `find` for short pickles.
    if data.find(_BY_VALUE) < 0 and not _CONVERTS_PATHS:
        return pickle.loads(data)  # noqa: S301 - the caller trusts it
    try:
        return RecordUnpickler(data).load()
    except ForeignCode:
        return load_with_own_classes(data)


class RecordUnpickler(CheckingUnpickler):
    """Unpickles records as instances of this run's classes, where the class ids match."""

    def __init__(self, data: bytes) -> None:
        super().__init__(io.BytesIO(data))
        self._reused: set[int] = set()

    def find_class(self, module: str, name: str, /) -> Any:
        """Find what the pickle names, but wrap cloudpickle's functions that rebuild classes."""
        target = super().find_class(module, name)
        # The unpickler's memo keeps the returned object. A bound method would create a reference
        # cycle that keeps all records alive, so use `partial`.
        if module == internals.MODULE and name in internals.MAKE_TYPES:
            return partial(_reuse_or_make_class, self._reused, target)
        if module == internals.MODULE and name == internals.FILL_CLASS:
            return partial(_fill_class, self._reused, target)
        return target


def _reuse_or_make_class(reused: set[int], make: Callable[..., type], *arguments: Any) -> Any:
    """Return the matching class of this process for a pickled class, if there is one.

    Otherwise, the class is created by calling `make`.

    The `id` of a reused class is added to `reused`, so that `_fill_class` leaves it unchanged.
    """
    class_id = arguments[-2]
    loaded = internals.classes().get(class_id)
    # Even for a known Enum, cloudpickle would create the members again, which may fail.
    if isinstance(loaded, EnumType) or loaded in _sent:
        reused.add(id(loaded))
        return loaded
    kind = None if not class_id or class_id in internals.classes() else known_class(class_id)
    if kind is not None and issubclass(kind, Enum):
        # Members are pickled by their values, so every pickled member must still exist unchanged.
        members = {name: member._value_ for name, member in kind.__members__.items()}
        kind = kind if arguments[3].items() <= members.items() else None
    if kind is None:
        return make(*arguments)
    reused.add(id(kind))
    return kind


def _fill_class(reused: set[int], fill: Callable[..., type], kind: type, state: Any) -> type:
    """Set the pickled attributes on a newly created class, and return the class.

    A reused class stays unchanged, because the user may have fixed its methods since the record was
    written.
    """
    if issubclass(kind, Enum):  # Earlier releases pickled aliases as attributes.
        members = kind.__members__
        attributes = {name: value for name, value in state[0].items() if name not in members}
        state = attributes, *state[1:]
    return kind if id(kind) in reused else fill(kind, state)


def _instance_attributes(kind: type) -> list[str]:
    """Return the sorted names of the attributes that a class's `__init__` methods assign."""
    constructors = (vars(base).get("__init__") for base in kind.__mro__)
    codes = [method.__code__ for method in constructors if type(method) is FunctionType]
    return sorted({name for code in codes for name in attributes_assigned(code)})


def _factory_inputs(kind: type) -> Iterator[object]:
    """Yield the values that distinguish a class from others made by the same factory function."""
    yield from kind.__bases__
    for name, value in sorted(vars(kind).items()):
        if not name.startswith("_"):
            yield value
        if type(value) is FunctionType:
            for cell in value.__closure__ or ():
                with suppress(ValueError):  # The variable is not assigned yet.
                    yield cell.cell_contents


def _stable_repr(value: object) -> str:
    """Describe a value without its memory address, and without running the user's code."""
    scalars = (str, bytes, int, float, bool)
    if type(value) in scalars or (
        type(value) is tuple and all(type(item) in scalars for item in value)
    ):
        with suppress(ValueError):  # An integer may have too many digits for `repr`.
            return repr(value)
    named: Any = value if issubclass(type(value), type | FunctionType) else type(value)
    return str(named.__qualname__)
