"""Unpickles items without importing or calling anything, because the pickles are untrusted.

Each name or object in a pickle becomes an inert *stand-in* that records how it was built. The
record omits details that vary between runs of a program: file names, line numbers and class ids.
`item_keys.py` hashes the stand-ins.
"""

import io
import pickle
import weakref
from collections.abc import Callable, Iterable
from typing import Any

from peerdisco.program import cloudpickle_internals as internals
from peerdisco.program.pickling import EQUAL_OVERRIDES, LABEL
from peerdisco_common.bounded import BoundedDict

NAMES_MAX = 4096
"""The maximum number of names whose stand-ins are cached."""

_VALUE_MODULES = frozenset({"datetime", "decimal", "fractions", "pathlib", "uuid", "zoneinfo"})
_VALUE_NAMES = frozenset({"builtins.complex", "builtins.range", "numpy.dtype", "numpy.scalar"})
"""The names of types and functions that build plain values, whose identity does not matter."""

_CODE_ARGUMENTS = 18
_CODE_PLACES = (10, 13, 14)
"""The positions of the file, first line and line table among a code object's arguments."""


class Built:
    """A stand-in for an object, which records the call that created it and later modifications."""

    __slots__ = ("__weakref__", "is_value", "parts")

    def __init__(self, *parts: Any) -> None:
        self.parts = list(parts)
        self.is_value = getattr(parts[0], "makes_values", False)

    def __call__(self, *arguments: Any) -> Built:
        if self.parts[1:] == [("CodeType",)] and len(arguments) == _CODE_ARGUMENTS:
            arguments = tuple(
                argument
                for position, argument in enumerate(arguments)
                if position not in _CODE_PLACES
            )
        return Built(self, arguments)

    def __setstate__(self, state: Any) -> None:
        self.parts += "state", state

    def __setitem__(self, key: Any, value: Any) -> None:
        self.parts += "item", key, value

    def extend(self, values: Iterable[Any]) -> None:
        """Record the values that the unpickler appends to this object."""
        for value in values:
            self.parts += "append", value


class StandInClass(type):
    """A harmless substitute for any object that a pickle may use as a class.

    It can stand for an imported name, a pickled definition, or a newly created class.
    """

    parts: list[Any]
    called: Callable[[Any, tuple[Any, ...]], Any]
    is_value = True
    makes_values = False
    internal = ""
    """The function's name, if this stands for a function of cloudpickle."""

    def __call__(cls, *arguments: Any) -> Any:
        return cls.called(cls, arguments)


class StandIns:
    """Loads pickles with stand-ins instead of real objects. `load` is reentrant."""

    def __init__(self) -> None:
        self._names: BoundedDict[tuple[str, str], StandInClass] = BoundedDict(NAMES_MAX)
        self._pairs: list[tuple[weakref.ref[Built], StandInClass, tuple[Any, ...]]] = []

    def load(
        self, data: Any, outside: Callable[[Any], Any] = repr, buffers: Any = None
    ) -> tuple[Any, Any]:
        """Unpickle `data` using stand-ins, and return the value and the unpickler's memo.

        The function `outside` is called to load each persistent id.
        """
        unpickler = _Unpickler(data, buffers, self._named, outside)
        outer = self._pairs
        self._pairs = []
        try:
            value = unpickler.load()
            for result, called, (first, state) in self._pairs:
                # A pickle drops the result of a call that sets the state of its first argument.
                if result() is None and type(first) in (Built, StandInClass):
                    first.parts += "set", called, state
            return value, unpickler.memo
        finally:
            self._pairs = outer

    def plain(self, data: bytes) -> Any:
        """Load a pickle that does not refer to any separately pickled value."""
        return self.load(data)[0]

    def new(self, *parts: Any) -> StandInClass:
        return StandInClass("", (), {"parts": list(parts), "called": self._call, "__new__": _new})

    def _named(self, module: str, name: str) -> StandInClass:
        if (stand_in := self._names.use((module, name))) is None:
            stand_in = self._names[module, name] = self.new("name", module, name)
            top = module.partition(".")[0]
            stand_in.makes_values = top in _VALUE_MODULES or f"{top}.{name}" in _VALUE_NAMES
            stand_in.internal = name if module == internals.MODULE else ""
        return stand_in

    def _call(self, called: StandInClass, arguments: tuple[Any, ...]) -> Any:
        match called.internal, arguments:
            case internals.MAKE_CLASS | internals.MAKE_ENUM, (*others, _, extra):
                stand_in = self.new("class", called, *others, extra)
                stand_in.is_value = False
                return stand_in
            case internals.TRACK, (_, *others):
                arguments = tuple(others)
            case internals.MAKE_FUNCTION, (_, dict(module), *_):
                # Globals that the function really uses are also in its state.
                _drop(module, "__file__", "__path__", LABEL)
            case internals.FILL_FUNCTION, (_, (_, dict(slots))):
                _drop(slots, internals.SUBMODULES)
            case internals.FILL_CLASS, (_, (dict(attributes), dict(unused))):
                overrides = unused.pop(EQUAL_OVERRIDES, ())
                _drop(attributes, "__firstlineno__", "__slotnames__", *overrides)
        built = Built(called, arguments)
        if len(arguments) == 2:
            self._pairs.append((weakref.ref(built), called, arguments))
        return built


class _Unpickler(pickle.Unpickler):
    def __init__(
        self, data: Any, buffers: Any, named: Callable[..., Any], outside: Callable[[Any], Any]
    ) -> None:
        super().__init__(io.BytesIO(data), buffers=buffers)
        self.named = named
        self.outside = outside

    def find_class(self, module: str, name: str, /) -> Any:
        return self.named(module, name)

    def persistent_load(self, persistent_id: Any, /) -> Any:
        return self.outside(persistent_id)


def _new(kind: type, /, *arguments: Any, **keywords: Any) -> Built:
    return Built(kind, "new", arguments, *keywords.items())


def _drop(mapping: dict[str, Any], *names: str) -> None:
    for name in names:
        mapping.pop(name, None)
