"""`Packer`: runs the pickler, and makes parcels of the values that it meets.

`_persistent_id` decides about each object. If it wants a parcel, it pickles that at once, since the
reference has the parcel's hash. So parcels nest as their values do; this is the only recursion.
Next: `drafts.py`.
"""

from __future__ import annotations

import time
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from types import FunctionType
from typing import Any

from peerdisco.items.definitions import DefinitionCache, Surveyed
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
from peerdisco.items.values import ComparingTime, Trials, ValueCache
from peerdisco.program.by_value import ByValue
from peerdisco.program.pickling import LOCKS, CachedFunction, Contents, new_pickler
from peerdisco.program.survey import has_data
from peerdisco_common.bounded import BoundedDict

KINDS_MAX = 1024
FUNCTIONS = (FunctionType, CachedFunction)


class Packer:
    """Pickles calls and parcels; in one thread at a time. `Sharer` describes the arguments."""

    def __init__(self, by_value: ByValue, *, copies: bool, warn: Callable[[str], object]) -> None:
        self._by_value, self._copies = by_value, copies
        self._comparing = ComparingTime(warn)
        self._definitions = DefinitionCache(by_value.namespaces, self._comparing)
        self._values = ValueCache()
        self._trials = Trials(keeps_alive=not copies)
        self._kinds: BoundedDict[type, Kind] = BoundedDict(KINDS_MAX)
        self._copied: weakref.WeakValueDictionary[bytes, Parcel] = weakref.WeakValueDictionary()
        self._idle: tuple[Any, Contents] | None = None
        """The pickler of calls, since making one takes longer than a small call."""
        self._draft = Draft()
        """The innermost draft that is being written."""
        self._open: list[int] = []
        """The ids of the values whose parcels are being made, outermost first."""
        self._graph: Graph | None = None
        """The last holder that a call has met only after many of its members."""
        self._program_instant = 0

    @property
    def instant(self) -> int:
        return self._definitions.instant

    def next_instant(self) -> None:
        self._definitions.next_instant()
        self._values.next_instant()
        self._graph = None

    def next_call(self, program_instant: int) -> None:
        """Begin a call that gets the program's functions and classes as of that instant."""
        self._program_instant = program_instant
        self._values.next_call()
        self._trials.next_call()

    def write_call(self, call: object, draft: Draft) -> Draft:
        """Pickle a call into an empty draft, and return that. It may have duplicates."""
        idle, self._idle = self._idle, None
        if idle is None:
            contents = self._by_value.contents(of_data=True)
            idle = new_pickler(self, contents, self._persistent_id), contents
        pickler, contents = idle
        try:
            self._run(pickler, call, draft)
        finally:  # it must keep nothing of the call alive
            pickler.clear_memo()
            contents.generators.clear()
        if draft.size < SHARED_BYTES_MIN:  # else its memo has become slow to clear
            self._idle = idle
        if draft.has_duplicates:
            self._note_graph(draft)
        return draft

    def note_sent(self, draft: Draft) -> None:
        """Let later calls share the values that they have in common with this pickle."""
        if (size := draft.size + sum(map(len, draft.buffers))) >= SHARED_BYTES_MIN:
            self._trials.note(draft, size + self._values.new_bytes)

    def pack_definition(self, value: Any, *, is_argument: bool) -> Packed:
        """Return the parcel of a function, a class or a module, pickling it only if it changed."""
        is_copied = is_argument and has_state(value)
        since = self.instant if is_argument else self._program_instant
        if (sent := self._definitions.find(value, since, with_state=is_copied)) is None:
            packed, surveyed, _ = self._pack_self_contained(value, Role.DEFINITION)
            sent = self._definitions.add(value, packed.parcel, surveyed)
        packed = Packed(value, Role.DEFINITION, sent.parcel)
        if is_argument and not sent.is_library and (is_copied or isinstance(value, type)):
            packed.role |= Role.ARGUMENT
        if is_copied:
            packed.state = sent.findings.objects
        elif has_data(value):  # a process caches it, and must not confuse it with an equal one
            packed.number = sent.serial
        return packed

    def pack_object(self, value: object) -> Packed:
        """Return the parcel of an object as it is in this instant, however small."""
        known = self._values.find(value)
        return known if known and known.members else self._pack_value(value, Role.COMPOSITE)

    def pack_whole(self, value: object, role: Role, required_modules: Sequence[str] = ()) -> Packed:
        """Make one parcel of a value, its functions and classes, and the required modules."""
        return self._pack_self_contained(value, role, required_modules)[0]

    def pack_call(self, call: tuple[object, ...]) -> Packed:
        """Make one parcel of a call; a function that has its own keeps that, with its members."""
        return self._pack_self_contained(call, Role.DEFINITION | Role.ARGUMENT, callee=call[0])[0]

    def write(self, part: Any) -> None:
        """This object is the file of its picklers."""
        self._draft.write(part)

    def _note_graph(self, draft: Draft) -> None:
        taken = (one for one in draft.reached if one is not draft.callee)  # that may be outdated
        holder = max(taken, key=lambda one: one.parcel.size)
        is_known = self._graph is not None and self._graph.packed is holder
        if not is_known and sum(key in holder.members for key in draft.objects) >= WALKED_MIN:
            self._graph = Graph(holder)

    def _persistent_id(self, value: Any) -> Reference | Member | Alias | None:
        """Return what stands for an object, or None to pickle it. Called for each, also numbers."""
        cls = type(value)
        if cls in SCALARS or ((cls is str or cls is bytes) and len(value) < SHARED_BYTES_MIN):
            return None
        draft, key = self._draft, id(value)
        is_announced, draft.announced = value is draft.announced, None
        if cls is Packed:
            return draft.refer_to(value)
        aliases = draft.aliases
        if aliases is not None and not is_announced and (alias := self._alias(value, aliases)):
            draft.announced = value
            return alias
        kind = self._kinds.get(cls) or self._kinds.setdefault(cls, classify(cls))
        if (found := draft.find(value)) is not None:
            return found
        if kind.role is Role.DEFINITION:
            if aliases is not None:
                return None
            return self._refer_to_definition(value, is_class_of_object=is_announced)
        contained = draft.objects if kind.has_identity else draft.others
        if key in contained:
            return None
        if cls in LOCKS and aliases is None:
            raise TypeError("cannot pickle a lock: it would not exclude the other processes")
        if self._graph is not None and self._takes_graph(self._graph, value):
            return draft.find(value)
        if (packed := self._parcel_for(value, kind)) is not None:
            return draft.take(packed)
        contained[key], draft.announced = value, cls
        return None

    def _takes_graph(self, graph: Graph, value: object) -> bool:
        """Let a call's draft take a graph if the value leads to it, and return whether it did."""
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
        if (reference := draft.definitions.get((id(value), is_argument))) is None:
            reference = draft.refer_to(self.pack_definition(value, is_argument=is_argument))
            draft.definitions[id(value), is_argument] = reference
        return reference

    def _parcel_for(self, value: Any, kind: Kind) -> Packed | None:
        """Return the parcel that the current draft should leave a value to, if any."""
        draft, role = self._draft, kind.role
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
        """Make the parcel of a value that is no definition, in the cheapest form that fits it."""
        began = time.thread_time()
        packed = self._pack_plain(value, role) if may_be_plain else None
        if packed is None and role is Role.ARRAY:
            packed = self._pack_array(value)
        if packed is None and not self._by_value.is_active:
            packed = self._pack_data(value)
        if packed is None:
            packed = self.pack_whole(value, Role.COMPOSITE)
        if self._values.add(packed) and not self._open:
            self._comparing.add(began, f"a large {type(value).__name__}")
        return packed

    def _pack_plain(self, value: object, role: Role) -> Packed | None:
        """Pack built-in collections of numbers and texts; None for any other value."""
        draft = Draft()
        pickler = PlainPickler(draft)
        try:
            pickler.dump({VALUE: value})
        except Exception:
            return None
        draft.memo = pickler.memo.copy()
        return self._finish(value, role, draft, Trailer())

    def _pack_array(self, value: object) -> Packed | None:
        """Pack an array or a table in one piece; None if other values may share its cells."""
        packed, _, draft = self._pack_self_contained(value, Role.ARRAY)
        return None if any(map(has_mutable_cells, draft.objects.values())) else packed

    def _pack_data(self, value: object) -> Packed | None:
        """Pack a value without its definitions; None if a function's state may be part of it."""
        with self._opened(value, self._by_value.contents(of_data=True)) as pickler:
            draft = self._write_parcel(pickler, {VALUE: value}, Draft())
        return None if draft.states else self._finish(value, Role.COMPOSITE, draft, Trailer())

    def _pack_self_contained(
        self, value: object, role: Role, required_modules: Sequence[str] = (), callee: object = None
    ) -> tuple[Packed, Surveyed, Draft]:
        """Pack a value with its functions and classes, and the versions of their variables."""
        named = {VALUE: value}
        if required_modules:
            named["required_modules"] = required_modules
        by_value, is_definition = self._by_value, bool(role & Role.DEFINITION)
        contents = by_value.contents()
        aliases: Aliases = {}
        with by_value.active(), self._opened(value, contents) as pickler:

            def write(root: object) -> Draft:
                empty = Draft(aliases, role is not Role.ARRAY, callee)
                return self._write_parcel(pickler, root, empty)

            self._definitions.refresh_modules()
            draft, packages = by_value.dumped(named, contents, write)
            surveyed = self._definitions.survey(
                value, draft, contents, packages, required_modules, is_definition=is_definition
            )
            # Versions are final only now, since they need the ids that the pickle gave to classes.
            functions = (one for key, (_, one) in draft.memo.items() if aliases.get(key))
            final: Aliases = {id(one): self._definitions.alias_of(one) for one in functions}
            final |= surveyed.findings.aliases if is_definition else {}
            if any(aliases.get(key) != alias for key, alias in final.items()):
                aliases |= final
                draft, _ = by_value.dumped(named, contents, write)
        packed = self._finish(value, role, draft, surveyed.trailer)
        packed.codes = surveyed.codes
        if is_definition:
            self.note_sent(draft)
        return packed, surveyed, draft

    @contextmanager
    def _opened(self, value: object, contents: Contents) -> Iterator[Any]:
        """Provide a pickler for the parcel of a value."""
        pickler = new_pickler(self, contents, self._persistent_id, self._is_in_band)
        self._open.append(id(value))
        try:
            yield pickler
        finally:
            self._open.pop()
            contents.definitions.clear()  # the pickler's class holds it until it is collected
            contents.generators.clear()

    def _is_in_band(self, buffer: Any) -> bool:
        return self._draft.is_in_band(buffer)

    def _write_parcel(self, pickler: Any, root: object, draft: Draft) -> Draft:
        """Pickle into an empty draft; return that, or its revision if it has duplicates."""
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
        outer, self._draft = self._draft, draft
        try:
            pickler.dump(root)
        finally:
            self._draft = outer

    def _finish(self, value: object, role: Role, draft: Draft, trailer: Trailer) -> Packed:
        parcel = Parcel.of(draft.parts, draft.buffers, trailer, draft.parcels())
        if self._copies:
            parcel = self._copied.setdefault(parcel.key, parcel).copied()
        return draft.packed(value, role, parcel)
