"""`shared`: a value that is pickled once, and loaded once in each process."""

from __future__ import annotations

import io
import operator
import pickle
import sys
from typing import Any, TypeVar, cast

from peerdisco.items.parcels import Parcel, Part, Trailer, trailer_of
from peerdisco.program.pickling import Contents, new_pickler
from peerdisco.program.survey import DEFINITIONS, has_data

T = TypeVar("T")


def shared(value: T) -> T:
    """Take a snapshot of a large value that many calls read, and return a handle to it.

    Pass it as an argument, or keep it in a global: on the nodes it is the value itself. It is never
    compared again, so later changes do not reach the calls. Each process loads it once for all its
    calls, which must not change it; arrays of numbers are read-only.

    Raises what pickling the value raises.
    """
    return cast("T", value if isinstance(value, Shared) else Shared(value))


class Shared:
    """The handle that `shared` returns. Functions and classes in the value are sent separately."""

    def __init__(self, value: object) -> None:
        numbers: dict[int, int] = {}
        definitions: list[object] = []
        buffers: list[memoryview] = []

        def reference(one: object) -> int | None:
            if not isinstance(one, DEFINITIONS) or has_data(one):
                return None
            if numbers.setdefault(id(one), len(definitions)) == len(definitions):
                definitions.append(one)
            return numbers[id(one)]

        file = io.BytesIO()
        new_pickler(file, Contents(), reference, lambda one: buffers.append(one.raw())).dump(value)
        self._snapshot = Snapshot(Parcel.of([file.getvalue()], buffers, Trailer(), ()).copied())
        self._definitions = tuple(definitions)
        self._kind = type(value).__name__

    def __reduce__(self) -> tuple[Any, ...]:
        return _value, (self._snapshot, self._definitions)

    def __repr__(self) -> str:
        return f"<shared {self._kind}, which only the nodes can read>"


class Snapshot:
    """The parcel of a shared value."""

    def __init__(self, parcel: Parcel) -> None:
        self.parcel = parcel

    def __reduce__(self) -> tuple[Any, ...]:
        return Mapped, (self.parcel.parts[0],)


class Mapped:
    """The bytes of a `Snapshot` on a node, and what was loaded from them."""

    def __init__(self, content: Part) -> None:
        self.content = content
        self.loaded: tuple[tuple[object, ...], Any] | None = None


def _value(snapshot: Mapped, definitions: tuple[object, ...]) -> Any:
    """Load a snapshot once, and again if it comes with other classes or functions."""
    if snapshot.loaded is None or not all(map(operator.is_, snapshot.loaded[0], definitions)):
        view = memoryview(snapshot.content).toreadonly()
        trailer = trailer_of(view)
        unpickler = _Unpickler(
            io.BytesIO(view[: trailer.pickle_bytes]), buffers=trailer.views(view)
        )
        unpickler.definitions = definitions
        snapshot.loaded = definitions, unpickler.load()
        array = getattr(sys.modules.get("numpy"), "ndarray", ())
        for one in unpickler.memo.copy().values() if array else ():
            if isinstance(one, array) and not one.dtype.hasobject:
                one.flags.writeable = False  # strided arrays are copies, so writable
    return snapshot.loaded[1]


class _Unpickler(pickle.Unpickler):
    definitions: tuple[object, ...]

    def persistent_load(self, number: Any, /) -> Any:
        return self.definitions[number]
