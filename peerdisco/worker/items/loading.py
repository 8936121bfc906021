"""Unpickles a map's items in a worker process, with the shared objects (parcels) that they use.

Functions and classes are loaded once, and `variables.py` decides what becomes of the program's
variables in them. Each call gets its own copy of everything else; arrays are mapped from their
files, copy-on-write. See also `task.py`.
"""

import errno
import io
import mmap
import pickle
from collections.abc import Callable, Iterator
from compression.zstd import ZstdError
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from types import FunctionType
from typing import Any

from peerdisco.dataflow.files import Files
from peerdisco.items.blocks import BlockContent, Entry, ItemSetup
from peerdisco.items.parcels import (
    VALUE,
    Loaded,
    Reference,
    Role,
    Table,
    Trailer,
    key_of,
    trailer_of,
)
from peerdisco.items.shared import ForOneCall, Mapped
from peerdisco.items.shared_changes import Baseline
from peerdisco.program.class_ids import id_of
from peerdisco.program.per_process import resolve_per_process
from peerdisco.program.pickling import LABEL
from peerdisco.program.survey import NO_LABEL
from peerdisco.spec.messages.task_messages import ItemBatch
from peerdisco.spec.reports.library_notes import UNLOADABLE
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.inputs.ranged_file import InputError
from peerdisco.worker.items.attributes import SavedAttributes, unwrap_function
from peerdisco.worker.items.taking import KeptResult, OldResults
from peerdisco.worker.items.variables import (
    MISSING,
    Assignments,
    Variables,
    VariableValue,
    list_deletions,
    versions_in,
)
from peerdisco.worker.loading import (
    CLASSES,
    BadFunctions,
    Function,
    Functions,
    MissingHere,
    map_privately,
)
from peerdisco.worker.messages import RunTask
from peerdisco.worker.program.definitions import Definitions, ProgramUnpickler
from peerdisco_common.bounded import BoundedDict

DEFINITIONS_MAX = 256
"""Functions and classes that a process keeps: those that were used last."""

VALUES_MAX = 16
"""The most large texts, and functions with copies of large values, that a process keeps."""

SHARED_MAX = 256
"""The most values of `peerdisco.shared` that a process keeps."""

CHECKING_FRACTION_MAX = 0.05
"""The share of a process's working time that may go into checking large shared values."""
CHECKING_S_FREE = 0.001
"""A check that is quicker than this follows every task. So does the first check of a value."""
CHANGED_SHARED = (
    "a call has changed a value of peerdisco.shared, a {}, so later calls in the same process "
    "would compute other results. Copy the value before you change it, or pass it without `shared`"
)

CONSTANTS_MAX = 100_000
"""The most functions without state that a process keeps; it has one object of each."""

COPYING_S_MIN, COPYING_S_MAX = 0.002, 2.0
"""Copies that each take at least the minimum cause a warning once they add up to the maximum."""

SLOW_COPYING = (
    "seconds have gone into giving each call its own copy of a large {}. If the calls only read "
    "it, use peerdisco.shared(value) in its place: that is loaded once in each process"
)


@dataclass(slots=True, eq=False)
class _Loaded(Loaded):
    """An unpickled shared object (parcel), with the variable values that it needs.

    These include the variable values of the other parcels that it uses.

    Attributes:
        stamp: The stamp of the `Variables` when all its assignments were last made.
        since: The number of the last call before its loading in which one of its variables changed.
        aliases: The object of each `Alias` in it, by the label, name and version of its variable.
        constants: The stateless functions that this parcel was the first to load, by version.
        functions: All stateless functions in it.
        in_variables: The functions among the values of its `assignments`, and the `replaced`.
        replaced: Its own copy of each function with state that it has taken from the leader.
        is_program: Whether it has functions or classes of the program.
    """

    assignments: Assignments = field(default_factory=dict)
    stamp: object = None
    since: int = 0
    constants: dict[bytes, Function] = field(default_factory=dict)
    functions: list[Function] = field(default_factory=list)
    in_variables: set[Function] = field(default_factory=set)
    replaced: dict[Function, Function] = field(default_factory=dict)
    is_program: bool = False
    aliases: dict[tuple[str, str, bytes], Any] = field(default_factory=dict)


class ItemLoader:
    """Loads a job's items, and caches their functions and shared values for the job's later tasks.

    Attributes:
        sources: The source lines of recently used functions, for tracebacks, by the parcel's key.
        loading_s: Seconds that the current task has spent on loading definitions.
        warning: A warning about slow copying that has yet to be reported.
        saved: The functions among the last call's arguments, as they were before that call.
    """

    def __init__(self, functions: Functions, clock: Callable[[], float]) -> None:
        self.setup = ItemSetup(*functions.options.items)
        loader = functions.loader
        self._definitions = loader if isinstance(loader, Definitions) else None
        self._clock = clock
        self._variables = Variables(functions.objects.note_change)
        self._leader: _Loaded | None = None
        """The parcel whose variables take precedence in the current call."""
        self._classes: list[_Loaded] = []
        self._kept: BoundedDict[Reference, _Loaded] = BoundedDict(DEFINITIONS_MAX)
        self._heavy: BoundedDict[Reference, _Loaded] = BoundedDict(VALUES_MAX)
        self._texts: BoundedDict[bytes, _Loaded] = BoundedDict(VALUES_MAX)
        self._shared: BoundedDict[bytes, _Loaded] = BoundedDict(SHARED_MAX)
        self._baselines: BoundedDict[bytes, tuple[str, Baseline]] = BoundedDict(SHARED_MAX)
        self._work_s_until_check = 0.0
        self._checked: BoundedDict[bytes, bool] = BoundedDict(DEFINITIONS_MAX)
        self._constants: BoundedDict[bytes, Function] = BoundedDict(CONSTANTS_MAX)
        self._copying_s = 0.0
        self.warning = ""
        self._function: _Loaded | None = None
        self._bound: set[Function] = set()
        """The functions that a map's function has as globals, or within it, as a `partial` does."""
        self._preparation: _Loaded | None = None
        self._blocks: BoundedDict[bytes | str, BlockContent] = BoundedDict(1)
        self._table: Table = {}
        self._open: Callable[[str], Any] = lambda _: None
        self.sources: BoundedDict[bytes, bytes] = BoundedDict(DEFINITIONS_MAX)
        self.saved: list[SavedAttributes] = []
        self.loading_s = 0.0

    def begin(
        self, request: RunTask, batch: ItemBatch, files: Files
    ) -> Iterator[Entry | KeptResult]:
        """Start a task, and return an iterator over its items. Raises InputError."""
        self._open = partial(_content_of, files, request)
        self.loading_s = 0.0
        content = self._content(batch.block.data or batch.block.url)
        if (plan := content.plan) is None:
            return content.entries(batch.skip, batch.count)
        self._blocks.maximum = 2  # the plan's block and its source block
        old = OldResults(plan, lambda url: files.open_read(request.blob_paths[url]))
        return old.entries(
            batch.skip,
            batch.count,
            lambda: self._content(plan.source).entries(plan.skip + batch.skip, batch.count),
        )

    def _content(self, place: bytes | str) -> BlockContent:
        """Read a block of items, and make its table of shared objects (parcels) the current one."""
        if (content := self._blocks.use(place)) is None:
            try:
                content = BlockContent.of(
                    place if isinstance(place, bytes) else bytes(self._open(place))
                )
            except ZstdError as error:
                raise InputError(
                    f"this node's copy of {place!s:.100} is damaged: {error}"
                ) from None
            self._blocks[place] = content
        self._table = content.table
        return content

    def prepare(self, *, builds: bool = True) -> Function | None:
        """Run the initializer once, and return the function of a map, or None for an Executor.

        Raises MissingHere, InputError, and what initializers and constructors raise.
        """
        setup = self.setup
        if setup.preparation is not None and self._preparation is None:
            preparation = self._load_job_wide("initializer", setup.preparation)
            initializer, arguments = preparation.named[VALUE]
            if initializer is not None:
                with RUNNING.facts.setting_up() if RUNNING.facts else nullcontext():
                    initializer(*arguments)
                self._variables.keep_initial(self._definitions.modules if self._definitions else [])
            self._preparation = preparation
        if setup.function is not None and self._function is None:
            loaded = self._function = self._load_job_wide("function", setup.function)
            self._bound = {*loaded.in_variables, *_global_functions(loaded)}
            if setup.function[1] != Role.DEFINITION:
                self._bound |= {*loaded.functions, *_kept_functions(loaded)}
        self.restore()
        function: Function | None = self._function.named[VALUE] if self._function else None
        return resolve_per_process(function) if builds and function is not None else function

    def end(self) -> None:
        """Drop the large strings that were cached for the task that has just ended."""
        self._texts.clear()

    def check_shared_values(self, work_s: float) -> None:
        """Raise BadFunctions if the calls, which took `work_s`, have changed a shared value."""
        self._work_s_until_check -= work_s
        if not self._baselines or self._work_s_until_check > 0:
            return
        began = self._clock()
        for kind, baseline in self._baselines.values():
            if baseline.has_changed():
                raise BadFunctions(CHANGED_SHARED.format(kind))
        checking_s = self._clock() - began
        is_free = checking_s < CHECKING_S_FREE
        self._work_s_until_check = 0.0 if is_free else checking_s / CHECKING_FRACTION_MAX

    def _watch_shared(self, key: bytes, value: object) -> None:
        self._baselines[key] = type(value).__name__, Baseline(value)
        self._work_s_until_check = 0.0

    def restore(self) -> None:
        """Restore the variables of a map's function, which the last item may have replaced."""
        self._leader = None
        if self._function is not None:
            self._assign(self._function)

    def restore_arguments(self) -> None:
        """Undo the last call's changes to function attributes.

        Call this after pickling its result.
        """
        while self.saved:
            self.saved.pop().restore()

    def call_in(self, data: bytes) -> tuple[Function, tuple[Any, ...], dict[str, Any] | None]:
        """Unpickle an item into function, arguments and keywords. May raise any exception."""
        self.restore_arguments()  # this may be a retry
        self._classes = []
        self._variables.now += 1
        item = Loaded()
        outside = partial(item.object_for, load=self._resolve_argument)
        unpickler = _ItemUnpickler(outside, io.BytesIO(data))
        call: tuple[Function, tuple[Any, ...], dict[str, Any] | None] = unpickler.load()
        for loaded in self._classes:
            bases = set(map(id, loaded.named[VALUE].__mro__))
            own = {
                place: function
                for place, function in loaded.assignments.items()
                if place[0] in bases
            }
            self._variables.assign(own)
        # The function keeps what calls do to it, to its globals, and to what a map has bound to it.
        if given := set(_kept_functions(item, self._function)) - self._bound:
            given.difference_update(_global_functions(item))
            called = unwrap_function(call[0])
            self.saved = [SavedAttributes(function) for function in given if function is not called]
        return call

    def _load_job_wide(self, what: str, reference: Reference) -> _Loaded:
        self._leader = None
        try:
            return self._load(reference)
        except InputError:
            raise
        except Exception as error:
            raise MissingHere(
                f"cannot load the {what} on this node: {type(error).__name__}: {error}. "
                f"{UNLOADABLE}"
            ) from error

    def _resolve_argument(self, reference: Reference) -> _Loaded:
        loaded = self._resolve(reference)
        if reference[1] == Role.SHARED:
            return _Loaded({VALUE: ForOneCall(loaded.named[VALUE])})
        return loaded

    def _resolve(self, reference: Reference) -> _Loaded:
        """Return the loaded shared object (parcel) that a reference points to.

        Definitions, strings and shared values are cached. Any other parcel is loaded again for each
        call.
        """
        key, role, _ = reference
        if reference == self.setup.function and self._function is not None:
            return self._function
        if role == Role.SHARED:
            if (loaded := self._shared.use(key)) is None:
                mapped = Mapped(memoryview(self._read(key)))
                mapped.on_load = partial(self._watch_shared, key)
                loaded = self._shared[key] = _Loaded({VALUE: mapped})
            return loaded
        loaded = self._texts.use(key) or self._kept.use(reference) or self._heavy.use(reference)
        if loaded is None or (loaded.aliases and self._has_lost_an_alias(loaded)):
            loaded = self._load_and_cache(reference)
        self.sources.use(key)
        self._assign(loaded)
        if role & Role.ARGUMENT and isinstance(loaded.named[VALUE], type):
            self._classes.append(loaded)
        return loaded

    def _load_and_cache(self, reference: Reference) -> _Loaded:
        key, role, _ = reference
        is_copy = key in self._checked
        began = self._clock()
        loaded = self._load(reference)
        value = loaded.named[VALUE]
        seconds = self._clock() - began
        if role == Role.DEFINITION or isinstance(value, type):
            (self._heavy if loaded.inner else self._kept)[reference] = loaded
            self.loading_s += seconds
        elif type(value) in (str, bytes):
            self._texts[key] = loaded
        elif is_copy and seconds >= COPYING_S_MIN:
            before = self._copying_s
            self._copying_s = self._copying_s + seconds
            if before < COPYING_S_MAX <= self._copying_s:
                self.warning = SLOW_COPYING.format(type(value).__name__)
        return loaded

    def _outside(self, outer: _Loaded, given: Any) -> Any:
        if type(given) is not list:
            return outer.object_for(given, partial(self._within, outer))
        value, *variables = given  # an `Alias`
        if type(variables[0]) is bytes:
            version = variables[0]
            function = self._constants.use(version) or outer.constants.setdefault(version, value)
            outer.functions.append(function)
            return function
        held = self._leader.assignments if self._leader else ()
        for label, name, version in variables:
            since = 0 if (id(self._holder(label)), name) in held else outer.since
            if (own := self._own(label, name, version, since)) is not MISSING:
                if label == NO_LABEL:
                    outer.replaced[own] = value
                value = own
                break
        outer.aliases.update(dict.fromkeys(variables, value))
        return value

    def _has_lost_an_alias(self, loaded: _Loaded) -> bool:
        for variable, value in loaded.aliases.items():
            if (own := self._own(*variable)) is not MISSING and own is not value:
                return True
        return False

    def _own(self, label: str, name: str, version: bytes, since: int = 0) -> Any:
        """Return the already loaded object to which an `Alias` refers in the current call.

        Returns `MISSING` if there is no such object.
        """
        if label != NO_LABEL:
            return self._variables.sent(self._holder(label), name, version, since)
        if (leader := self._leader) is None or (label, name, version) not in leader.aliases:
            return MISSING
        for variable in leader.assignments.values():  # the variable may be from an earlier parcel
            if (variable.name, variable.version) == (name, version):
                return self._variables.sent(variable.holder, name, version)
        return leader.aliases[label, name, version]

    def _holder(self, label: str) -> Any:
        return (self._definitions and self._definitions.get(label)) or CLASSES.get(label)

    def _within(self, outer: _Loaded, reference: Reference) -> _Loaded:
        inner = self._resolve(reference)
        outer.assignments = inner.assignments | outer.assignments
        outer.aliases = inner.aliases | outer.aliases
        return inner

    def _assign(self, loaded: _Loaded) -> None:
        if loaded.assignments:
            leader = self._leader = self._leader or loaded
            if loaded.stamp != (self._variables.stamp, id(leader)):
                held = () if leader is loaded else leader.assignments
                self._variables.assign(loaded.assignments, held)
                loaded.stamp = self._variables.stamp, id(leader)

    def _read(self, key: bytes) -> mmap.mmap | bytearray:
        place = self.setup.table.get(key) or self._table[key]
        content = self._open(place) if isinstance(place, str) else bytearray(place)
        if not self._checked.use(key):
            # The only check before use: the node verifies its copy only if the task fails.
            if isinstance(place, str) and key_of([memoryview(content)]) != key:
                raise InputError(f"this node's copy of {place} is damaged")
            self._checked[key] = True
        return content

    def _load(self, reference: Reference) -> _Loaded:
        content = self._read(reference[0])
        view = memoryview(content)
        trailer = trailer_of(content)
        loaded = _Loaded()
        versions = versions_in(trailer)
        loaded.is_program = bool(versions)
        is_mapped = isinstance(content, mmap.mmap)
        file: Any = content if is_mapped else io.BytesIO(view[: trailer.pickle_bytes])
        if trailer.sources:
            self.sources.put(reference[0], trailer.sources)
        outside = partial(self._outside, loaded)
        buffers = trailer.views(view)
        if (definitions := self._definitions) is None or not trailer.modules:
            unpickler = _ItemUnpickler(outside, file, buffers=buffers)
        else:
            definitions.add_packages(trailer.packages)
            loaded.since = self._variables.last_change(
                (self._holder(label), name, version)
                for label, names in versions.items()
                for name, version in names.items()
            )
            admits = partial(self._admits, trailer, loaded)
            modules = trailer.modules
            unpickler = _ParcelUnpickler(outside, file, definitions, modules, buffers, admits)
            unpickler.replaced = loaded.replaced
        try:
            loaded.named = unpickler.load()
        finally:
            vars(unpickler).clear()  # break a cycle that would keep files mapped for too long
        for version, function in loaded.constants.items():  # complete only after the load
            self._constants.put(version, function)
        if reference[1] == Role.COMPOSITE:
            loaded.memo = unpickler.memo
        if definitions and versions:
            absent = list_deletions(versions, self._holder)
            loaded.assignments = absent | loaded.assignments
            self._variables.assign(absent, self._leader.assignments if self._leader else ())
        values = (value.value for value in loaded.assignments.values())
        loaded.in_variables = {value for value in values if type(value) is FunctionType}
        loaded.in_variables.update(loaded.replaced)
        return loaded

    def _admits(
        self, trailer: Trailer, loaded: _Loaded, holder: Any, name: str, value: Any
    ) -> bool:
        if isinstance(holder, type):
            label = id_of(holder)
        else:
            label = vars(holder).get(LABEL) or holder.__name__
        version = (trailer.versions or {}).get(label, {}).get(name)
        place = (id(holder), name)
        is_tied = (label, name) in trailer.tied
        variable = loaded.assignments[place] = VariableValue(
            holder, name, value, version, is_tied, self._variables.now
        )
        is_held = self._leader is not None and place in self._leader.assignments
        return not is_held and self._variables.admits(variable)


def _kept_functions(outer: Loaded, skipped: Loaded | None = None) -> Iterator[Any]:
    """Yield the user's functions within a loaded object that stay alive after a call.

    `outer` is a loaded call or a shared object (parcel).

    One that is a global of its own parcel is left out: its attributes may belong with other
    globals, such as a flag that says that they are set.
    """
    inner: Any
    for (_, role, _), inner in outer.inner.items():
        if inner is skipped:
            continue
        value = inner.named[VALUE]
        if role == Role.DEFINITION or isinstance(value, type):
            if inner.is_program and type(value) is FunctionType and value not in inner.in_variables:
                yield value
        else:
            yield from (
                function for function in inner.functions if function not in inner.in_variables
            )
            yield from _kept_functions(inner, skipped)


def _global_functions(outer: Loaded) -> Iterator[Function]:
    """Yield the functions that are variable values in the shared objects within `outer`.

    `outer` is a loaded call or a shared object (parcel).
    """
    inner: Any
    for inner in outer.inner.values():
        yield from inner.in_variables
        yield from _global_functions(inner)


def _content_of(files: Files, request: RunTask, url: str) -> mmap.mmap | bytearray:
    try:
        with files.open_read(request.blob_paths[url]) as file:
            return map_privately(file)
    except OSError as error:
        if error.errno == errno.ENOMEM:
            raise MemoryError("a large value does not fit into the job's `memory` limit") from None
        if error.errno == errno.EMFILE:  # the function keeps the arrays of earlier items
            raise
        raise InputError(f"cannot read {url}: {error}") from error


class _ItemUnpickler(pickle.Unpickler):
    def __init__(self, outside: Callable[[Any], Any], *arguments: Any, **keywords: Any) -> None:
        super().__init__(*arguments, **keywords)
        self._outside = outside

    def persistent_load(self, given: Any, /) -> Any:
        """Resolve a pickled `Reference`, `Member` or `Alias` to the object that it refers to."""
        return self._outside(given)


class _ParcelUnpickler(_ItemUnpickler, ProgramUnpickler):
    replaced: dict[Any, Any]

    def _fill_function(self, fill: Callable[..., Any], function: FunctionType, state: Any) -> Any:
        """Restore a function's pickled state, without changing a function that replaces it.

        If the function was replaced by an already loaded one, the state goes to the pickle's own
        copy, because the replacement must keep its state.
        """
        return super()._fill_function(fill, self.replaced.get(function, function), state)
