"""Pickles calls, moving functions, classes and large values into shared pickles (parcels).

The pickler calls `Packer._persistent_id` for each object. If the object should become a parcel, it
is pickled immediately, because the reference must contain the parcel's hash. Parcels therefore nest
in the same way as their values. `drafts.py` records the result of each pickler run.
"""

import time
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from types import FunctionType
from typing import Any

from peerdisco.items.definitions import DefinitionCache, ScanResult
from peerdisco.items.drafts import Aliases, Draft, Packed
from peerdisco.items.graphs import WALKED_MIN, Graph
from peerdisco.items.kinds import (
    LARGE_BYTES,
    SCALARS,
    SHARED_BYTES_MIN,
    Kind,
    PlainPickler,
    classify,
    has_mutable_cells,
    has_state,
    is_object_array,
)
from peerdisco.items.parcels import (
    BLOB_BYTES_MIN,
    VALUE,
    Alias,
    Member,
    Parcel,
    Reference,
    Role,
    Trailer,
)
from peerdisco.items.values import ComparisonTimer, Trials, ValueCache
from peerdisco.program.by_value import ByValue
from peerdisco.program.pickling import LOCKS, CachedFunction, Contents, new_pickler
from peerdisco.program.survey import has_data
from peerdisco_common.bounded import BoundedDict

KINDS_MAX = 1024
FUNCTIONS = (FunctionType, CachedFunction)


class Packer:
    """Pickles calls, moving large or repeated objects into separate pickles (parcels).

    This class is not thread-safe. See `Sharer` for the constructor's arguments.
    """

    def __init__(self, by_value: ByValue, *, copies: bool, warn: Callable[[str], object]) -> None:
        self._by_value = by_value
        self._copies = copies
        self._comparing = ComparisonTimer(warn)
        self._definitions = DefinitionCache(by_value.namespaces, self._comparing)
        self._values = ValueCache()
        self._trials = Trials(keeps_alive=not copies)
        self._kinds: BoundedDict[type, Kind] = BoundedDict(KINDS_MAX)
        self._copied: weakref.WeakValueDictionary[bytes, Parcel] = weakref.WeakValueDictionary()
        self._idle: Any = None
        """A reusable pickler, because creating one takes longer than pickling a small call."""
        self._draft = Draft()
        """The record of the innermost pickle that is being written."""
        self._open: list[int] = []
        """The ids of the values that are currently being pickled separately, outermost first."""
        self._graph: Graph | None = None
        """The most recent shared value that a call reached only through many of its parts."""
        self._program_instant = 0

    @property
    def instant(self) -> int:
        return self._definitions.instant

    def next_instant(self) -> None:
        self._definitions.next_instant()
        self._values.next_instant()
        self._graph = None

    def next_call(self, program_instant: int) -> None:
        """Reset the per-call state before the next call is pickled.

        The call may reuse the functions and classes that were pickled in the cache generation
        `program_instant`.
        """
        self._program_instant = program_instant
        self._by_value.generators.call += 1
        self._values.next_call()
        self._trials.next_call()

    def write_call(self, call: object, draft: Draft) -> Draft:
        """Pickle a call into the empty `draft`, and return the draft.

        The caller must check `has_duplicates` on the result.
        """
        pickler = self._idle or new_pickler(
            self, self._by_value.contents(of_data=True), self._persistent_id
        )
        self._idle = None
        try:
            self._run(pickler, call, draft)
        finally:  # The reusable pickler must not keep the call's objects alive.
            pickler.clear_memo()
        if draft.size < SHARED_BYTES_MIN:  # After a large pickle, the memo stays slow to clear.
            self._idle = pickler
        if draft.has_duplicates:
            self._note_graph(draft)
        return draft

    def note_sent(self, draft: Draft) -> None:
        """Record the objects in a large pickle, so that later calls can share repeated objects."""
        size = draft.size + sum(map(len, draft.buffers))
        if size >= SHARED_BYTES_MIN:
            self._trials.note(draft, size + self._values.new_bytes)

    def pack_definition(self, value: Any, *, is_argument: bool) -> Packed:
        """Pickle a function, class or module, reusing the previous pickle if it is unchanged."""
        is_copied = is_argument and has_state(value)
        since = self.instant if is_argument else self._program_instant
        sent = self._definitions.find(value, since, with_state=is_copied)
        if sent is None:
            with self._by_value.generators.in_function():
                packed, scan, _ = self._pack_self_contained(value, Role.DEFINITION)
            sent = self._definitions.add(value, packed.parcel, scan)
        packed = Packed(value, Role.DEFINITION, sent.parcel)
        if is_argument and not sent.is_library and (is_copied or isinstance(value, type)):
            packed.role |= Role.ARGUMENT
        if is_copied:
            packed.state = sent.variables.objects
        # Workers cache this definition, and must not confuse it with an equal one.
        elif has_data(value):
            packed.number = sent.serial
        return packed

    def pack_object(self, value: object) -> Packed:
        """Pickle an object separately in its current state, regardless of its size."""
        known = self._values.find(value)
        return known if known and known.members else self._pack_value(value, Role.COMPOSITE)

    def pack_whole(self, value: object, role: Role, required_modules: Sequence[str] = ()) -> Packed:
        """Pickle a value together with its functions, classes and required modules."""
        return self._pack_self_contained(value, role, required_modules)[0]

    def pack_call(self, call: tuple[object, ...]) -> Packed:
        """Pickle a whole call as one unit, so that closures and arguments can share objects.

        A function that has already been pickled separately is still referenced, not copied.
        """
        return self._pack_self_contained(call, Role.DEFINITION | Role.ARGUMENT, callee=call[0])[0]

    def write(self, part: Any) -> None:
        """Receive output from a pickler, which uses this object as its file."""
        self._draft.write(part)

    def _note_graph(self, draft: Draft) -> None:
        # The callee's parcel may be outdated.
        taken = (packed for packed in draft.reached if packed is not draft.callee)
        holder = max(taken, key=lambda packed: packed.parcel.size)
        is_known = self._graph is not None and self._graph.packed is holder
        if not is_known and sum(key in holder.members for key in draft.objects) >= WALKED_MIN:
            self._graph = Graph(holder)

    def _persistent_id(self, value: Any) -> Reference | Member | Alias | None:
        """Return a reference that replaces an object, or None to pickle the object normally.

        The pickler calls this for every object, including numbers, so it must be fast.
        """
        cls = type(value)
        if cls in SCALARS or ((cls is str or cls is bytes) and len(value) < SHARED_BYTES_MIN):
            return None
        draft = self._draft
        key = id(value)
        is_announced = value is draft.announced
        draft.announced = None
        if cls is Packed:
            return draft.refer_to(value)
        aliases = draft.aliases
        if aliases is not None and not is_announced:
            alias = self._alias(value, aliases)
            if alias:
                draft.announced = value
                return alias
        kind = self._kinds.get(cls) or self._kinds.setdefault(cls, classify(cls))
        reference = draft.find(value)
        if reference is not None:
            return reference
        if kind.role is Role.DEFINITION:
            if aliases is not None:
                return None
            return self._refer_to_definition(value, is_class_of_object=is_announced)
        contained = draft.objects if kind.has_identity else draft.others
        if key in contained:
            return None
        if cls in LOCKS and aliases is None:
            raise TypeError(
                "cannot pickle a lock: a copy of the lock would not block other processes"
            )
        if self._graph is not None and self._try_reuse_graph(self._graph, value):
            return draft.find(value)
        packed = self._parcel_for(value, kind)
        if packed is not None:
            return draft.take(packed)
        contained[key] = value
        draft.announced = cls
        return None

    def _try_reuse_graph(self, graph: Graph, value: object) -> bool:
        """Try to reuse the pickle of a cyclic object graph that contains `value`.

        Returns True on success, which requires a path from `value` back to the graph's root.
        """
        if self._open or not (graph.is_reached_from(value) and self._draft.may_take(graph.packed)):
            return False
        self._draft.take(graph.packed)
        return True

    def _alias(self, value: object, aliases: Aliases) -> Alias | None:
        key = id(value)
        if type(value) in FUNCTIONS and key not in aliases:
            aliases[key] = self._definitions.alias_of(value)
        return [value, *aliases[key]] if aliases.get(key) else None

    def _refer_to_definition(self, value: object, *, is_class_of_object: bool) -> Reference:
        draft = self._draft
        is_argument = not is_class_of_object and value is not draft.callee
        reference = draft.definitions.get((id(value), is_argument))
        if reference is None:
            reference = draft.refer_to(self.pack_definition(value, is_argument=is_argument))
            draft.definitions[id(value), is_argument] = reference
        return reference

    def _parcel_for(self, value: Any, kind: Kind) -> Packed | None:
        """Return a separate pickle for a value that is worth sharing, otherwise None."""
        draft = self._draft
        role = kind.role
        if role is Role.SHARED:
            return Packed(value, role, value.parcel)
        if not draft.splits or id(value) in self._open:
            return None
        size = kind.size_of(value)
        if role is Role.ARRAY:
            if size < SHARED_BYTES_MIN:
                return None
            role = Role.COMPOSITE if is_object_array(value) else role
        if draft.is_revised and role is Role.COMPOSITE:
            return None
        packed = self._values.find(value)
        if packed is None or (packed.needs_definitions and draft.aliases is not None):
            if size >= LARGE_BYTES:
                packed = self._pack_value(value, role, may_be_plain=True)
            elif self._trials.is_due(value, len(self._open)):
                packed = self._pack_value(value, role)
                self._trials.record(packed, has_failed=not self._is_worth_sharing(packed))
            else:
                return None
        return packed if self._is_worth_sharing(packed) and draft.may_take(packed) else None

    def _is_worth_sharing(self, packed: Packed) -> bool:
        return packed.parcel.size >= (BLOB_BYTES_MIN if self._open else SHARED_BYTES_MIN)

    def _pack_value(self, value: object, role: Role, *, may_be_plain: bool = False) -> Packed:
        """Pickle a data value separately, using the cheapest method that can handle it."""
        began = time.thread_time()
        unwatched = self._by_value.generators.unwatched
        packed = self._pack_plain(value, role) if may_be_plain else None
        if packed is None and role is Role.ARRAY:
            packed = self._pack_array(value)
        if packed is None and not self._by_value.is_active:
            packed = self._pack_data(value)
        if packed is None:
            packed = self.pack_whole(value, Role.COMPOSITE)
        # If another call brings the same generator, it needs another pickle.
        may_reuse = unwatched == self._by_value.generators.unwatched
        if may_reuse and self._values.add(packed) and not self._open:
            self._comparing.add(began, f"a large {type(value).__name__}")
        return packed

    def _pack_plain(self, value: object, role: Role) -> Packed | None:
        """Pickle a value of built-in data types quickly, or return None if it has other types."""
        draft = Draft()
        pickler = PlainPickler(draft)
        try:
            pickler.dump({VALUE: value})
        except Exception:
            return None
        draft.memo = pickler.memo.copy()
        return self._finish(value, role, draft, Trailer())

    def _pack_array(self, value: object) -> Packed | None:
        """Pickle an array or table in one piece, or return None if it holds mutable objects."""
        packed, _, draft = self._pack_self_contained(value, Role.ARRAY)
        return None if any(map(has_mutable_cells, draft.objects.values())) else packed

    def _pack_data(self, value: object) -> Packed | None:
        """Pickle a value with references to its functions and classes instead of copies.

        Returns None if the value contains a stateful function, which may share objects with it.
        """
        with self._open_pickler(value, self._by_value.contents(of_data=True)) as pickler:
            draft = self._write_parcel(pickler, {VALUE: value}, Draft())
        return None if draft.states else self._finish(value, Role.COMPOSITE, draft, Trailer())

    def _pack_self_contained(
        self, value: object, role: Role, required_modules: Sequence[str] = (), callee: object = None
    ) -> tuple[Packed, ScanResult, Draft]:
        """Pickle a value together with the functions and classes that it uses.

        The versions of their global variables are included.
        """
        named = {VALUE: value}
        if required_modules:
            named["required_modules"] = required_modules
        by_value = self._by_value
        is_definition = bool(role & Role.DEFINITION)
        contents = by_value.contents()
        aliases: Aliases = {}
        with by_value.active(), self._open_pickler(value, contents) as pickler:

            def write(root: object) -> Draft:
                empty = Draft(aliases, splits=role is not Role.ARRAY, callee=callee)
                return self._write_parcel(pickler, root, empty)

            self._definitions.refresh_modules()
            draft, packages = by_value.dump(named, contents, write)
            scan = self._definitions.scan(
                value, draft, contents, packages, required_modules, is_definition=is_definition
            )
            # Versions are final only now, since they need the ids that the pickle gave to classes.
            functions = (function for key, (_, function) in draft.memo.items() if aliases.get(key))
            final: Aliases = {
                id(function): self._definitions.alias_of(function) for function in functions
            }
            final |= scan.variables.aliases if is_definition else {}
            if any(aliases.get(key) != alias for key, alias in final.items()):
                aliases |= final
                draft, _ = by_value.dump(named, contents, write)
        packed = self._finish(value, role, draft, scan.trailer)
        packed.codes = scan.codes
        if is_definition:
            self.note_sent(draft)
        return packed, scan, draft

    @contextmanager
    def _open_pickler(self, value: object, contents: Contents) -> Iterator[Any]:
        """Provide a new pickler, and mark `value` as being pickled until the block ends."""
        pickler = new_pickler(self, contents, self._persistent_id, self._is_in_band)
        self._open.append(id(value))
        try:
            yield pickler
        finally:
            self._open.pop()
            # The pickler's class would keep these objects alive until garbage collection.
            contents.definitions.clear()

    def _is_in_band(self, buffer: Any) -> bool:
        return self._draft.is_in_band(buffer)

    def _write_parcel(self, pickler: Any, root: object, draft: Draft) -> Draft:
        """Pickle `root` and return the draft, making a second attempt if objects are duplicated."""
        try:
            self._run(pickler, root, draft)
            if draft.has_duplicates:
                pickler.clear_memo()
                draft = draft.revised()
                self._run(pickler, root, draft)
            draft.memo = pickler.memo.copy()
        finally:
            pickler.clear_memo()
        return draft

    def _run(self, pickler: Any, root: object, draft: Draft) -> None:
        outer = self._draft
        self._draft = draft
        try:
            pickler.dump(root)
        finally:
            self._draft = outer

    def _finish(self, value: object, role: Role, draft: Draft, trailer: Trailer) -> Packed:
        parcel = Parcel.of(draft.parts, draft.buffers, trailer, draft.parcels())
        if self._copies:
            parcel = self._copied.setdefault(parcel.key, parcel).copied()
        return draft.to_packed(value, role, parcel)
