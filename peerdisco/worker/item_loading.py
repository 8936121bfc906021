"""Unpickles the items of one job in one process, with the parcels that they refer to.

Functions and classes are loaded once. Every parcel of them brings the program's variables that they
use, but the process has only one of each; `_Variables` decides which value it gets. Arrays are
mapped from their files, copy-on-write. Next: `items.py`, the task.
"""

from __future__ import annotations

import errno
import io
import mmap
import pickle
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from types import FunctionType, ModuleType
from typing import Any

from zstandard import ZstdError

from peerdisco.dataflow.files import Files
from peerdisco.items.blocks import Content, Entry, Setup
from peerdisco.items.parcels import ROOT, VALUE, Reference, Role, Table, Trailer, key_of, trailer_of
from peerdisco.items.sharing import SCALARS, SHARED_BYTES_MIN, is_closure
from peerdisco.library_notes import UNLOADABLE
from peerdisco.messages import Batch
from peerdisco.program.per_process import PerProcess, built
from peerdisco.worker.definitions import Definitions, ProgramUnpickler
from peerdisco.worker.item_taking import OldResults, Taken
from peerdisco.worker.loading import Function, Functions, MissingHere
from peerdisco.worker.messages import RunTask
from peerdisco.worker.ranged_file import InputError
from peerdisco_common.bounded import BoundedDict

DEFINITIONS_MAX = 256
"""Functions and classes that a process keeps: those that were used last."""

VALUES_MAX = 16
"""The same for the large values of a task, and for functions that have copies of large values."""

VARIABLES_MAX = 100_000
"""Globals and attributes of classes whose origins it remembers."""

_Assignment = tuple[Any, str, Any]
"""A module or a class, the name of a variable, and a value that a parcel has for it."""


@dataclass(slots=True)
class _Loaded:
    """A parcel, with all those in it.

    Attributes:
        named: Its value, and extras that must stay alive.
        is_copied: Whether each item of a map gets its own: an array, or what loads at once.
        has_mapping: Whether it has mapped arrays.
        turn: When its assignments were last made.
        inner: The parcels that it refers to.
        memo: That of its unpickler, for `Member`s.
    """

    named: Any = None
    is_copied: bool = True
    has_mapping: bool = False
    assignments: list[_Assignment] = field(default_factory=list)
    turn: int = -1
    inner: dict[Reference, _Loaded] = field(default_factory=dict)
    memo: Any = None

    def member(self, index: int) -> Any:
        if index == ROOT:
            return self.named[VALUE]
        if not isinstance(self.memo, dict):
            self.memo = self.memo.copy()
        return self.memo[index]


class ItemLoader:
    """What a process has loaded of a job over items; it lasts as long as the job's `Functions`.

    Attributes:
        sources: Those of the recently used functions, for tracebacks, by the parcel's key.
        loading_s: Seconds that the current task has spent on loading definitions.
        has_left_files: Whether a task has warned of files in the working directory.
    """

    def __init__(self, functions: Functions, clock: Callable[[], float]) -> None:
        self.setup = Setup(*functions.options.items)
        loader = functions.loader
        self._definitions = loader if isinstance(loader, Definitions) else None
        self._clock = clock
        self._variables = _Variables()
        self._kept: BoundedDict[Reference, _Loaded] = BoundedDict(DEFINITIONS_MAX)
        self._heavy: BoundedDict[Reference, _Loaded] = BoundedDict(VALUES_MAX)
        self._values: BoundedDict[bytes, tuple[Reference, _Loaded]] = BoundedDict(VALUES_MAX)
        self._checked: BoundedDict[bytes, bool] = BoundedDict(DEFINITIONS_MAX)
        self._function: _Loaded | None = None
        self._preparation: _Loaded | None = None
        self._blocks: BoundedDict[bytes | str, Content] = BoundedDict(1)
        self._table: Table = {}
        self._open: Callable[[str], Any] = lambda _: None
        self.sources: BoundedDict[bytes, bytes] = BoundedDict(DEFINITIONS_MAX)
        self.loading_s = 0.0
        self.has_left_files = False

    def begin(self, request: RunTask, batch: Batch, files: Files) -> Iterator[Entry | Taken]:
        """The items of a task. Raises InputError."""
        self._open = partial(_content_of, files, request)
        self.loading_s = 0.0
        content = self._content(batch.block.data or batch.block.url)
        if (plan := content.plan) is None:
            return content.entries(batch.skip, batch.count)
        self._blocks.maximum = 2  # with the plan's source
        old = OldResults(plan, lambda url: files.open_read(request.blob_paths[url]))
        return old.entries(
            batch.skip,
            batch.count,
            lambda: self._content(plan.source).entries(plan.skip + batch.skip, batch.count),
        )

    def _content(self, place: bytes | str) -> Content:
        """That of a block, whose parcels are used from now on."""
        if (content := self._blocks.use(place)) is None:
            try:
                content = Content.of(
                    place if isinstance(place, bytes) else bytes(self._open(place))
                )
            except ZstdError as error:
                raise InputError(
                    f"this node's copy of {place!s:.100} is damaged: {error}"
                ) from None
            self._blocks[place] = content
        self._table = content.table
        return content

    def prepare(self) -> Function | None:
        """Run the initializer if it has not; the function of a map.

        Raises MissingHere, InputError, and what initializers and constructors raise.
        """
        setup = self.setup
        if setup.preparation is not None and self._preparation is None:
            preparation = self._for_all("initializer", setup.preparation)
            initializer, arguments = preparation.named[VALUE]
            if initializer is not None:
                initializer(*arguments)
                self._variables.fix(self._definitions.modules if self._definitions else [])
            self._preparation = preparation
        if setup.function is None:
            self._variables.turn += 1  # the program may have changed them between two blocks
            return None
        self._function = self._function or self._for_all("function", setup.function)
        return built(self._function.named[VALUE])

    def end(self) -> None:
        """Drop the task's arrays, so that what it has written to them reaches no other task."""
        self._values.clear()
        if self._function is not None and _owns_mapping(self._function):
            self._function = None
        for kept in (self._kept, self._heavy):
            for reference in [key for key, one in kept.items() if _owns_mapping(one)]:
                del kept[reference]

    def call_in(self, data: bytes) -> tuple[Function, tuple[Any, ...], dict[str, Any] | None]:
        """The function, the arguments and the keywords of an item. Raises anything."""
        unpickler = _ItemUnpickler(io.BytesIO(data))
        unpickler.resolve, unpickler.resolved = self._of_item, {}
        call: tuple[Function, tuple[Any, ...], dict[str, Any] | None] = unpickler.load()
        return call

    def _for_all(self, what: str, reference: Reference) -> _Loaded:
        try:
            return self._load(reference)
        except InputError:
            raise
        except Exception as error:
            raise MissingHere(
                f"cannot load the {what} on this node: {type(error).__name__}: {error}. "
                f"{UNLOADABLE}"
            ) from error

    def _of_item(self, reference: Reference) -> _Loaded:
        """An item gets its own copy, unless it is immutable, or too slow to load for a map."""
        if reference == self.setup.function and self._function is not None:
            return self._function
        if reference[1] == Role.DEFINITION:
            return self._definition(reference)
        kept = self._values.use(reference[0])
        if kept is not None and (kept[0] == reference or _is_text(kept[1])):
            return kept[1]
        loaded = self._load(reference)
        if _is_text(loaded) or not (loaded.is_copied or self.setup.function is None):
            self._values[reference[0]] = reference, loaded
        return loaded

    def _within(self, outer: _Loaded, reference: Reference) -> _Loaded:
        if reference[1] == Role.DEFINITION:
            inner = self._definition(reference)
            outer.has_mapping |= _owns_mapping(inner)
            return inner
        inner = self._load(reference)
        outer.is_copied &= inner.is_copied
        outer.has_mapping |= inner.has_mapping
        outer.assignments += inner.assignments
        return inner

    def _definition(self, reference: Reference) -> _Loaded:
        key = reference[0]
        if (loaded := self._kept.use(reference) or self._heavy.use(reference)) is None:
            began = self._clock()
            loaded = self._load(reference)
            (self._heavy if loaded.inner else self._kept)[reference] = loaded
            self.loading_s += self._clock() - began
        elif loaded.turn != self._variables.turn:
            self.sources.use(key)
            for holder, name, value in loaded.assignments:
                if self._variables.admits(holder, name, value, key):
                    setattr(holder, name, value)
        loaded.turn = self._variables.turn
        return loaded

    def _load(self, reference: Reference) -> _Loaded:
        key = reference[0]
        place = self.setup.table.get(key) or self._table[key]
        content = self._open(place) if isinstance(place, str) else bytearray(place)
        view = memoryview(content)
        if isinstance(place, str) and not self._checked.use(key):
            if key_of([view]) != key:  # the node may not have read its copy for a day
                raise InputError(f"this node's copy of {place} is damaged")
            self._checked[key] = True
        trailer = trailer_of(content)
        buffers = [view[offset : offset + size] for offset, size in trailer.buffers]
        is_mapped = isinstance(content, mmap.mmap)
        file = content if is_mapped else io.BytesIO(view[: trailer.pickle_bytes])
        loaded = _Loaded(None, trailer.pickle_bytes < SHARED_BYTES_MIN, bool(buffers))
        if trailer.sources:
            self.sources.put(key, trailer.sources)
        self._unpickle(file, buffers, trailer, reference, loaded)
        if reference[1] == Role.ARRAY:
            loaded.is_copied = not _is_text(loaded)
        return loaded

    def _unpickle(
        self,
        file: Any,
        buffers: list[memoryview],
        trailer: Trailer,
        reference: Reference,
        loaded: _Loaded,
    ) -> None:
        def admits(holder: Any, name: str, value: Any) -> bool:
            loaded.assignments.append((holder, name, value))
            return self._variables.admits(holder, name, value, reference[0])

        unpickler: _ItemUnpickler | _ParcelUnpickler
        if self._definitions is None or not trailer.modules:
            unpickler = _ItemUnpickler(file, buffers=buffers)
        else:
            self._definitions.add_packages(trailer.packages)
            unpickler = _ParcelUnpickler(file, self._definitions, trailer.modules, buffers, admits)
        unpickler.resolve, unpickler.resolved = partial(self._within, loaded), loaded.inner
        try:
            loaded.named = unpickler.load()
        finally:
            vars(unpickler).clear()  # it would be in a cycle, and keep mappings for too long
        if reference[1] == Role.COMPOSITE:
            loaded.memo = unpickler.memo


def _is_text(loaded: _Loaded) -> bool:
    return type(loaded.named[VALUE]) in (str, bytes)


def _owns_mapping(loaded: _Loaded) -> bool:
    """Whether it may have arrays of its own. Those in globals belong to the process."""
    value = loaded.named[VALUE]
    if not loaded.has_mapping or isinstance(value, type | ModuleType | PerProcess):
        return False
    return not isinstance(value, FunctionType) or is_closure(value)


def _content_of(files: Files, request: RunTask, url: str) -> mmap.mmap | bytearray:
    """A private, writable copy of a blob, which costs nothing until it is read if it is a file."""
    try:
        with files.open_read(request.blob_paths[url]) as file:
            try:
                descriptor = file.fileno()
            except (AttributeError, io.UnsupportedOperation):
                return bytearray(file.read())
            return mmap.mmap(descriptor, 0, access=mmap.ACCESS_COPY)
    except OSError as error:
        if error.errno == errno.ENOMEM:
            raise MemoryError("a large value does not fit into the job's `memory`") from None
        if error.errno == errno.EMFILE:  # the function keeps the arrays of earlier items
            raise
        raise InputError(f"cannot read {url}: {error}") from error


class _Resolving:
    """Loads each parcel once for a pickle."""

    resolve: Callable[[Reference], _Loaded]
    resolved: dict[Reference, _Loaded]

    def persistent_load(self, given: Any, /) -> Any:
        """The object for a `Reference` or a `Member`."""
        (reference, *way), index = ((given,), ROOT) if len(given) == 3 else given
        if (loaded := self.resolved.get(reference)) is None:
            loaded = self.resolved[reference] = self.resolve(reference)
        for step in way:
            loaded = loaded.inner[step]
        return loaded.member(index)


class _ItemUnpickler(_Resolving, pickle.Unpickler):
    pass


class _ParcelUnpickler(_Resolving, ProgramUnpickler):
    pass


@dataclass(slots=True)
class _Origin:
    """Where the value of a variable came from; it holds the module or class for its id's sake."""

    holder: Any
    value: Any
    parcel: bytes
    turn: int


class _Variables:
    """Decides whether the value that a parcel brings replaces that of a global or class attribute.

    What the process has made of a variable stays, unless the program may have changed it since. So
    the first parcel in a turn decides, and the same parcel or an equal number changes nothing.
    Variables that the initializer has had are never replaced.

    Attributes:
        turn: All parcels that are used in one turn were pickled at the same time.
    """

    def __init__(self) -> None:
        self._origins: BoundedDict[tuple[int, str], _Origin] = BoundedDict(VARIABLES_MAX)
        self._fixed: dict[tuple[int, str], Any] = {}
        self.turn = 0

    def admits(self, holder: Any, name: str, value: Any, parcel: bytes) -> bool:
        """Whether the variable is to get this value."""
        place = id(holder), name
        if place in self._fixed:
            return False
        last = self._origins.use(place)
        if last is not None and (
            last.turn == self.turn or last.parcel == parcel or _is_same_constant(last.value, value)
        ):
            last.turn = self.turn
            return False
        self._origins[place] = _Origin(holder, value, parcel, self.turn)
        return True

    def fix(self, modules: list[ModuleType]) -> None:
        """After the initializer: keep all variables, but for definitions that it has not set."""
        holders = {id(one.holder): one.holder for one in self._origins.values()}
        for holder in (*modules, *holders.values()):
            for name, value in vars(holder).items():
                origin = self._origins.get((id(holder), name))
                is_sent = origin is not None and origin.value is value
                is_own_name = origin is None and getattr(value, "__qualname__", None) == name
                is_definition = isinstance(value, type | FunctionType | ModuleType)
                if not (is_definition and (is_sent or is_own_name)):
                    self._fixed[id(holder), name] = holder


def _is_same_constant(one: object, other: object) -> bool:
    kind = type(one)
    if kind is not type(other) or not (kind in SCALARS or kind in (str, bytes)):
        return False
    return one == other if kind not in (float, complex) else repr(one) == repr(other)
