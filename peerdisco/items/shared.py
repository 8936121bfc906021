"""Support for `peerdisco.shared`: values that are pickled once and loaded once per process."""

import io
import operator
import pickle
import sys
from collections.abc import Callable
from typing import Any, NamedTuple, cast

from peerdisco.items.parcels import Parcel, Part, Trailer, trailer_of
from peerdisco.items.shared_changes import copy_frame
from peerdisco.program.pickling import Contents, new_pickler
from peerdisco.program.survey import DEFINITIONS, has_data


def shared[T](value: T) -> T:
    """Take a snapshot of a large, read-only value that many calls use.

    Pass the returned handle as an argument, or store it in a global variable. On the workers, the
    handle is replaced by the value itself. The value is pickled only once, so later changes to the
    original do not reach the calls.

    Each worker process loads the value once for all its calls, so calls must not modify it. Numeric
    NumPy arrays are read-only, and a changed collection fails the job. A call may change a data
    frame that it receives as an argument, because that is a copy which shares its data.

    If the value cannot be pickled, that error propagates.

    Args:
        value: The object to share.

    Returns:
        A handle for the value. The client cannot read the value through the handle.

    Example:
        >>> import peerdisco
        >>> prices = peerdisco.shared({"tea": 3, "cake": 5})
        >>> list(peerdisco.map(lambda name: prices[name], ["tea", "cake"]))
        [3, 5]
    """
    return cast("T", value if isinstance(value, Shared) else Shared(value))


class Shared:
    """The handle that `shared` returns. Functions and classes in the value are sent separately."""

    def __init__(self, value: object) -> None:
        numbers: dict[int, int] = {}
        definitions: list[object] = []
        buffers: list[memoryview] = []

        def reference(member: object) -> int | None:
            if not isinstance(member, DEFINITIONS) or has_data(member):
                return None
            if numbers.setdefault(id(member), len(definitions)) == len(definitions):
                definitions.append(member)
            return numbers[id(member)]

        def keep_buffer(buffer: pickle.PickleBuffer) -> None:
            buffers.append(buffer.raw())

        file = io.BytesIO()
        new_pickler(file, Contents(must_watch=lambda _: True), reference, keep_buffer).dump(value)
        self._snapshot = Snapshot(Parcel.of([file.getvalue()], buffers, Trailer(), ()).copied())
        self._definitions = tuple(definitions)
        self._kind = type(value).__name__

    def __reduce__(self) -> tuple[Any, ...]:
        return _value, (self._snapshot, self._definitions)

    def __repr__(self) -> str:
        return f"<shared {self._kind}, which only the nodes can read>"


class Snapshot:
    """The pickled bytes of a `peerdisco.shared` value on the client."""

    def __init__(self, parcel: Parcel) -> None:
        self.parcel = parcel

    def __reduce__(self) -> tuple[Any, ...]:
        return Mapped, (self.parcel.parts[0],)


class Mapped:
    """The pickled bytes of a `peerdisco.shared` value on a worker, and the cached value."""

    def __init__(self, content: Part) -> None:
        self.content = content
        self.loaded: tuple[tuple[object, ...], Any] | None = None
        self.on_load: Callable[[Any], None] | None = None


class ForOneCall(NamedTuple):
    """Marks a shared value that is among the arguments of a call, and so is not kept after it."""

    snapshot: Mapped


def _value(snapshot: Mapped | ForOneCall, definitions: tuple[object, ...]) -> Any:
    """Unpickle a shared value, reusing the cached value unless its classes or functions changed."""
    if isinstance(snapshot, ForOneCall):
        value = _value(snapshot.snapshot, definitions)
        return value if (frame := copy_frame(value)) is None else frame
    if snapshot.loaded is None or not all(map(operator.is_, snapshot.loaded[0], definitions)):
        view = memoryview(snapshot.content).toreadonly()
        trailer = trailer_of(view)
        unpickler = _Unpickler(
            io.BytesIO(view[: trailer.pickle_bytes]), buffers=trailer.views(view)
        )
        unpickler.definitions = definitions
        snapshot.loaded = definitions, unpickler.load()
        array = getattr(sys.modules.get("numpy"), "ndarray", ())
        for member in unpickler.memo.copy().values() if array else ():
            if isinstance(member, array) and not member.dtype.hasobject:
                member.flags.writeable = False  # strided arrays are copies, so writable
        if snapshot.on_load is not None:
            snapshot.on_load(snapshot.loaded[1])
    return snapshot.loaded[1]


class _Unpickler(pickle.Unpickler):
    definitions: tuple[object, ...]

    def persistent_load(self, number: Any, /) -> Any:
        return self.definitions[number]
