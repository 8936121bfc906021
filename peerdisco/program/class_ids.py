"""How a class of the program is recognised in records that another run of the program has written.

cloudpickle sends such a class by value, with a random id, and makes a class for each id. So keys
from cached or resumed tasks would never equal those from new ones. Here the id of a class that a
client sends begins with a hash of its name and fields, and a job with `cache` or `resume` *claims*
that prefix. If either id has a claim, a reader uses its own class with that prefix, as plain
`pickle` would by name. Without a claim, and in other releases, it is an ordinary id: a record keeps
the methods that it was written with.
"""

from __future__ import annotations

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
from peerdisco.program import submodules
from peerdisco.program.bytecode import attributes_assigned
from peerdisco_common.local_paths import is_windows

MARK = "n"
"""Begins every id that a client gives. cloudpickle's random ids never begin with it."""
NAME_CHARACTERS = 16
CLAIM = "+"
"""Ends the id of a class that a job with `cache` or `resume` has sent."""

_CONVERTS_PATHS = is_windows()
_BY_VALUE = internals.MODULE.encode()
_FIELDS = ("_fields", "__match_args__", "__slots__")
_sent: WeakSet[type] = WeakSet()
"""The classes that this process has sent. A record's copy of one must not replace what it has."""


def give_id(kind: type, pickled_id: str, named: dict[str, type], *, claims: bool) -> bool:
    """Replace the id that cloudpickle has chosen for a class, and return whether it changed.

    `named` has the job's classes so far; a second class of the same name keeps its id.
    """
    _sent.add(kind)
    name = pickled_id[:NAME_CHARACTERS] if pickled_id.startswith(MARK) else name_of(kind)
    if named.setdefault(name, kind) is not kind:
        return False
    new = name + pickled_id[NAME_CHARACTERS:]
    if claims:
        new = new.removesuffix(CLAIM) + CLAIM
        _supersede(name, kind)
    internals.class_ids()[kind] = new
    internals.classes()[new] = kind
    return new != pickled_id


def name_of(kind: type) -> str:
    """Hash a class's name and fields into the prefix of its id."""
    is_global = False
    with suppress(KeyError, AttributeError):
        is_global = attrgetter(kind.__qualname__)(sys.modules[kind.__module__]) is kind
    fields = [_shown(getattr(kind, name, None)) for name in _FIELDS]
    fields += _assigned(kind)
    made_with = [] if is_global else list(map(_shown, _made_with(kind)))
    text = ascii((kind.__module__, kind.__qualname__, fields, made_with))
    return (MARK + hashlib.sha256(text.encode()).hexdigest())[:NAME_CHARACTERS]


def known_class(class_id: str) -> Any:
    """The class of this process that an id stands for; None if there is none."""
    classes, plain = internals.classes(), class_id.removesuffix(CLAIM)
    for key in (class_id, plain, plain + CLAIM):
        if (kind := classes.get(key)) is not None:
            return kind
    if class_id.startswith(MARK):
        for key, kind in reversed(list(classes.items())):
            if key.startswith(class_id[:NAME_CHARACTERS]) and CLAIM in key + class_id:
                return kind
    return None


def is_sent(value: object) -> bool:
    """Whether a value is a class that has been pickled by value."""
    return isinstance(value, type) and bool(id_of(value))


def id_of(kind: type) -> str:
    """The id of a class that has been pickled by value; else empty."""
    try:
        return internals.class_ids().get(kind, "") if internals.MODULE in sys.modules else ""
    except TypeError:  # its metaclass has no hash
        return ""


def _supersede(name: str, kind: type) -> None:
    """Forget earlier definitions of a class, such as those from rerunning a notebook's cell."""
    classes = internals.classes()
    for key, earlier in list(classes.items()):
        if key.startswith(name) and earlier is not kind:
            del classes[key]
            internals.class_ids().pop(earlier, None)


def loads(data: bytes) -> Any:
    """`pickle.loads`, with the classes that this process has."""
    # `in` takes twice as long as `find` for short pickles.
    if data.find(_BY_VALUE) < 0 and not _CONVERTS_PATHS:
        return pickle.loads(data)  # noqa: S301 - the caller trusts it
    return RecordUnpickler(data).load()


class RecordUnpickler(submodules.Unpickler):
    """Unpickles records, and gives their classes the definitions of this run."""

    def __init__(self, data: bytes) -> None:
        super().__init__(io.BytesIO(data))
        self._taken: set[int] = set()

    def find_class(self, module: str, name: str, /) -> Any:
        """Find what the pickle names, but wrap cloudpickle's functions that rebuild classes."""
        found = super().find_class(module, name)
        # The memo keeps the result: a bound method would put all records into a cycle.
        if module == internals.MODULE and name in internals.MAKE_TYPES:
            return partial(_class, self._taken, found)
        if module == internals.MODULE and name == internals.FILL_CLASS:
            return partial(_fill, self._taken, found)
        return found


def _class(taken: set[int], make: Callable[..., type], *arguments: Any) -> Any:
    class_id = arguments[-2]
    # Of an Enum, cloudpickle would first make the members again, which may fail.
    if isinstance(loaded := internals.classes().get(class_id), EnumType) or loaded in _sent:
        taken.add(id(loaded))
        return loaded
    kind = None if not class_id or class_id in internals.classes() else known_class(class_id)
    if kind is not None and issubclass(kind, Enum):  # members are pickled by their values
        members = {name: member._value_ for name, member in kind.__members__.items()}
        kind = kind if arguments[3].items() <= members.items() else None
    if kind is None:
        return make(*arguments)
    taken.add(id(kind))
    return kind


def _fill(taken: set[int], fill: Callable[..., type], kind: type, state: Any) -> type:
    """Fill a new class, but not one of this run, whose methods may have been fixed since."""
    if issubclass(kind, Enum):  # earlier releases have aliases among the attributes
        state = {k: v for k, v in state[0].items() if k not in kind.__members__}, *state[1:]
    return kind if id(kind) in taken else fill(kind, state)


def _assigned(kind: type) -> list[str]:
    """The fields of a plain class: the attributes that its constructors set."""
    constructors = (vars(base).get("__init__") for base in kind.__mro__)
    codes = [one.__code__ for one in constructors if type(one) is FunctionType]
    return sorted({name for code in codes for name in attributes_assigned(code)})


def _made_with(kind: type) -> Iterator[object]:
    """Yield the values that distinguish the classes that one factory function makes."""
    yield from kind.__bases__
    for name, value in sorted(vars(kind).items()):
        if not name.startswith("_"):
            yield value
        for cell in value.__closure__ or () if type(value) is FunctionType else ():
            with suppress(ValueError):  # not assigned yet
                yield cell.cell_contents


def _shown(value: object) -> str:
    """A value as text without addresses, and without running code of the program."""
    kinds = (str, bytes, int, float, bool)
    if type(value) in kinds or (type(value) is tuple and all(type(x) in kinds for x in value)):
        with suppress(ValueError):  # too many digits
            return repr(value)
    named: Any = value if issubclass(type(value), type | FunctionType) else type(value)
    return str(named.__qualname__)
