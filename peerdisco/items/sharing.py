"""Pickles an item as it is now, and decides which of its values become parcels.

Parcels are made of functions and classes, of large arrays and collections, and of any object that
an earlier large item also had. The choice affects only how much is sent: an item comes back as from
a single pickle, and a parcel is named by its content. An object counts as unchanged only within an
*epoch*, in which no code of the program runs. Next: `splitting.py`, then `blocks.py`.
"""

from __future__ import annotations

import time
import weakref
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import count
from types import FunctionType
from typing import Any

from peerdisco.items.parcels import BLOB_BYTES_MIN, VALUE, Parcel, Role, Trailer
from peerdisco.items.shared import Snapshot
from peerdisco.items.splitting import SHARED_BYTES_MIN, Dumped, Splitter, Taken, plain_dump
from peerdisco.jobpack import is_named
from peerdisco.program.by_value import ByValue
from peerdisco.program.files import source_lines
from peerdisco.program.modules import imported_modules, own_names
from peerdisco.program.survey import DEFINITIONS, Findings, Survey, code_digest, has_data
from peerdisco_common.bounded import BoundedDict

GUESSES_MAX = 64
"""The most recurring objects of one item that are pickled on trial and turn out to be small."""

GUESS_DEPTH_MAX = 3
"""The nesting of parcels at which trials stop, or each link of a chain would become a parcel."""

KNOWN_MAX = 4096
"""The most objects that are recognised within an epoch without being pickled again."""

SEEN_BYTES_MAX = 16 << 20
"""After this many pickled bytes, the objects of earlier items are forgotten."""

COMPARING_S_MIN, COMPARING_S_MAX = 0.002, 2.0
"""Comparisons that each take at least the minimum cause a warning once they total the maximum."""

SLOW_COMPARING = (
    "peerdisco: seconds have gone into comparing {} with what was sent before. If it does not "
    "change, use peerdisco.shared(value) in its place: that is not compared again\n"
)


@dataclass(slots=True, eq=False)
class _Definition:
    """A function, a class or a module as it was last sent. It keeps none of the program alive.

    Attributes:
        others: The definitions that are sent with it, although it may not refer to them.
        epoch: The epoch in which the definition was last compared with its parcel.
    """

    parcel: Parcel
    findings: Findings
    others: list[weakref.ref[Any]]
    serial: int
    epoch: int
    is_library: bool
    alive: weakref.ref[Any]


class Sharer:
    """Pickles the items of one map, or the calls of one Executor; in one thread at a time.

    Args:
        copies: Whether parcels are copied, so that later changes by the program do not reach them.
        tell: Gets advice for the program's user.

    Attributes:
        is_used: Whether it has pickled anything in this epoch.
    """

    def __init__(
        self,
        by_value: ByValue | None = None,
        *,
        copies: bool = False,
        tell: Callable[[str], object] = lambda _: None,
    ) -> None:
        self.by_value = by_value or ByValue()
        self._copies, self._tell = copies, tell
        self._survey = Survey(self.by_value.namespaces, _key_of_snapshot)
        self._definitions: dict[int, _Definition] = {}
        self._serials = count(1)
        self._copied: weakref.WeakValueDictionary[bytes, Parcel] = weakref.WeakValueDictionary()
        self._made: BoundedDict[bytes, int] = BoundedDict(KNOWN_MAX)
        """The id of the object that each parcel was last made of."""
        self._known: BoundedDict[int, Taken] = BoundedDict(KNOWN_MAX)
        self._new: dict[int, Taken] = {}
        self._previous: dict[int, Taken] = {}
        """The last item's parcel values. They may be temporary, so only recurring ones stay."""
        self._seen: dict[int, object] = {}
        self._small: set[int] = set()
        """Ids within this item's too small trial parcels; in a graph each would pickle it again."""
        self._open: set[int] = set()
        self._splitter: Splitter | None = None
        self._epoch = self._since = self._guesses = self._seen_bytes = 0
        self._comparing_s = 0.0
        self.is_used = False

    def next_epoch(self) -> None:
        """The program may run from now on, so its objects will be compared again."""
        self._epoch += 1
        self.is_used = False
        self._new, self._previous = {}, {}
        self._known.clear()
        self._survey.forget()

    def pinned(self, value: object, required_modules: Sequence[str] | None = None) -> Taken:
        """Pickle a value now into a parcel for any number of items. Raises what pickling raises.

        With `required_modules` it is one pickle with all its functions, and with these modules.
        """
        self._guesses, self._since, self.is_used = 0, self._epoch, True
        self.by_value.recent_imports = {}
        if required_modules is not None:
            taken = self._whole(value, Role.DEFINITION, required_modules)[0]
        elif isinstance(value, DEFINITIONS):
            taken = self.definition(value, is_argument=False, is_copied=False)
        else:
            taken = self._new[id(value)] = self._value(value, Role.COMPOSITE)
        taken.epoch, taken.imports = self._epoch, self.by_value.recent_imports
        return taken

    def pickled(
        self, function: object, arguments: tuple[Any, ...], keywords: Mapping[str, Any] | None
    ) -> tuple[bytes, list[Parcel]]:
        """The pickle of a call, and the parcels that it refers to. Raises what pickling raises.

        The function may be `pinned`; the classes of objects are then as at that time, too.
        """
        self.is_used = True
        pinned = function if type(function) is Taken else None
        self._since = pinned.epoch if pinned else self._epoch
        self._guesses, self._previous, self._new = 0, self._new, {}
        self._small.clear()
        splitter, self._splitter = self._splitter or self._data_splitter(is_item=True), None
        call = function, arguments, keywords
        dumped = splitter.dump(call)
        if pinned and dumped.touches(pinned):  # as `map(graph.visit, graph.nodes)` does
            holder = self._found(id(pinned.value)) or self._value(pinned.value, Role.COMPOSITE)
            self._new[id(pinned.value)] = holder
            dumped = splitter.dump((pinned.value, arguments, keywords), holder)
        if dumped.is_tied_to_closures():
            dumped = splitter.dump(self._whole(call, Role.DEFINITION | Role.ARGUMENT)[0])
        data = b"".join(dumped.parts)
        self._note(dumped, len(data))
        if len(data) < SHARED_BYTES_MIN:  # else its memo has become slow to clear
            self._splitter = splitter
        return data, dumped.parcels()

    def definition(self, value: Any, *, is_argument: bool, is_copied: bool) -> Taken:
        """Return the parcel of a function, a class or a module, pickling it anew if it changed."""
        known = self._definitions.get(id(value))
        since = self._epoch if is_argument else self._since
        if known is None or not (known.is_library or known.epoch >= since):
            known = self._compared(value, known, is_copied=is_copied)
        is_marked = is_argument and not known.is_library and (is_copied or isinstance(value, type))
        taken = Taken(value, Role.DEFINITION | Role.ARGUMENT * is_marked, known.parcel)
        if is_copied:
            taken.closure = known.findings.objects
        elif has_data(value):  # a process caches it, and must not confuse it with an equal one
            taken.number = known.serial
        return taken

    def constant(self, value: object) -> bytes | None:
        return self._survey.constant(value) if type(value) is FunctionType else None

    def value(self, value: object, role: Role, *, is_large: bool) -> Taken | None:
        """Return the parcel of an object that is no definition, or None if it is not worth one."""
        key = id(value)
        if key in self._open:
            return None
        if (taken := self._found(key)) is None or (
            self.by_value.is_active and taken.has_definitions
        ):
            may_guess = self._guesses < GUESSES_MAX and len(self._open) < GUESS_DEPTH_MAX
            is_small = self._open and key in self._small
            if not (is_large or (may_guess and key in self._seen and not is_small)):
                return None
            taken = self._new[key] = self._value(value, role, is_plain_first=is_large)
            self._guesses += not self._is_worth(taken)
        if taken.parcel.size < SHARED_BYTES_MIN:
            self._seen.pop(key, None)
        return taken if self._is_worth(taken) else None

    def _is_worth(self, taken: Taken) -> bool:
        return taken.parcel.size >= (BLOB_BYTES_MIN if self._open else SHARED_BYTES_MIN)

    def _found(self, key: int) -> Taken | None:
        if key in self._previous:
            self._known[key] = self._previous.pop(key)
        return self._new.get(key) or self._known.use(key)

    def _compared(self, value: Any, known: _Definition | None, *, is_copied: bool) -> _Definition:
        if known is not None:
            began = time.thread_time()
            found = self._survey.of(value, _alive(known.others), ties=is_copied)
            if (found.root, found.versions) == (known.findings.root, known.findings.versions):
                self._count_comparing(began, f"the variables of {getattr(value, '__name__', '')}")
                known.epoch = self._epoch
                if is_copied:
                    known.findings = found
                return known
        taken, findings, others = self._whole(value, Role.DEFINITION)
        key, definitions = id(value), self._definitions
        known = definitions[key] = _Definition(
            taken.parcel,
            findings,
            list(map(weakref.ref, others)),
            known.serial if known else next(self._serials),
            self._epoch,
            self._survey.is_fixed(value),
            weakref.ref(value, lambda _: definitions.pop(key, None)),
        )
        return known

    def _value(self, value: object, role: Role, *, is_plain_first: bool = False) -> Taken:
        began = time.thread_time()
        if is_plain_first and (dumped := plain_dump({VALUE: value})):
            taken = self._taken(value, role, dumped, Trailer())
        elif role is Role.ARRAY or self.by_value.is_active:
            taken = self._whole(value, role)[0]
        else:
            self._open.add(id(value))
            try:
                dumped = self._data_splitter(is_item=False).dump({VALUE: value})
            finally:
                self._open.remove(id(value))
            if dumped.closures:  # their variables may be its objects
                taken = self._whole(value, role)[0]
            else:
                taken = self._taken(value, role, dumped, Trailer())
                if not self._is_worth(taken):
                    self._small.update(dumped.objects, dumped.others)
        if (earlier := self._made.get(taken.parcel.key)) is not None:
            self._known.pop(earlier, None)
            self._known[id(value)] = taken
            if not self._open:
                self._count_comparing(began, f"a large {type(value).__name__}")
        self._made.put(taken.parcel.key, id(value))
        return taken

    def _whole(
        self, value: object, role: Role, required: Sequence[str] = ()
    ) -> tuple[Taken, Findings, list[object]]:
        """Pickle a value with its definitions; return the parcel, its survey and further roots."""
        named = {VALUE: value, "required_modules": required} if required else {VALUE: value}
        self._open.add(id(value))
        try:
            with self.by_value.active():
                contents = self.by_value.contents()
                self._survey.own = own_names()
                splitter = Splitter(self, contents, by_value=True, splits=role is not Role.ARRAY)
                dumped, packages = self.by_value.dumped(named, contents, splitter.dump)
                definitions = list(contents.definitions.values())
                others = [*imported_modules(definitions, required), *definitions]
                sources = source_lines(functions := contents.own_functions())
                self._survey.own = own = own_names()
                others = [
                    one for one in others if one is not value and not self._survey.is_fixed(one)
                ]
                frames = tuple(
                    one for one in dumped.parts if type(one) is bytes and len(one) < 1 << 20
                )
                modules = tuple(name for name in sorted(own) if is_named(name, frames))
                found = Findings()
                if modules or role & Role.DEFINITION:
                    found = self._survey.of(value, others, ties=True)
                if found.aliases and role & Role.DEFINITION:
                    splitter.aliases |= found.aliases
                    dumped, _ = self.by_value.dumped(named, contents, splitter.dump)
                contents.definitions.clear()  # the pickler's class holds it until it is collected
        finally:
            self._open.discard(id(value))
        if role is Role.ARRAY and dumped.has_mutable_cells():
            return self._value(value, Role.COMPOSITE), found, others
        trailer = Trailer(modules, sources, packages, versions=found.versions, tied=found.tied)
        taken = self._taken(value, role, dumped, trailer)
        taken.codes = frozenset(code_digest(one.__code__) for one in functions)
        if role & Role.DEFINITION:
            self._note(dumped, taken.parcel.size)
        return taken, found, others

    def _taken(self, value: object, role: Role, dumped: Dumped, trailer: Trailer) -> Taken:
        parcel = Parcel.of(dumped.parts, dumped.buffers, trailer, dumped.parcels())
        if self._copies:
            parcel = self._copied.setdefault(parcel.key, parcel).copied()
        return dumped.taken(value, role, parcel)

    def _data_splitter(self, *, is_item: bool) -> Splitter:
        return Splitter(self, self.by_value.contents(of_data=True), is_item=is_item)

    def _note(self, dumped: Dumped, size: int) -> None:
        """Remember a large pickle's objects. A map keeps them alive, or their ids could recur."""
        if size >= SHARED_BYTES_MIN:
            self._seen_bytes += size + sum(one.parcel.size for one in self._new.values())
            if self._seen_bytes > SEEN_BYTES_MAX:
                self._seen, self._seen_bytes = {}, 0
            objects = dumped.all_objects()
            self._seen |= dict.fromkeys(objects) if self._copies else objects

    def _count_comparing(self, began: float, what: str) -> None:
        if (seconds := time.thread_time() - began) >= COMPARING_S_MIN:
            before, self._comparing_s = self._comparing_s, self._comparing_s + seconds
            if before < COMPARING_S_MAX <= self._comparing_s:
                self._tell(SLOW_COMPARING.format(what))


def _alive(references: Iterable[weakref.ref[Any]]) -> list[object]:
    return [one for reference in references if (one := reference()) is not None]


def _key_of_snapshot(value: object) -> bytes | None:
    return value.parcel.key if type(value) in (Snapshot, Taken) else None  # type: ignore[attr-defined]
