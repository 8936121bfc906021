"""`Variables`: gives a call the program's globals and class attributes as they were sent with it.

Each parcel of definitions brings the variables that they use, with their versions
(`program/survey.py`), but a process has only one of each variable. A value that a call assigns
stays until a call brings another version of that variable. A value that a call mutates, such as a
cache, may depend on anything the call has read, so it is reset when any variable of its parcel
changes.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from dataclasses import dataclass, field
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from peerdisco.items.parcels import Trailer
from peerdisco.program.survey import ABSENT, WHOLE, Versions
from peerdisco_common.bounded import BoundedDict

HOLDERS_MAX = 10_000
"""The most modules and classes whose variables a process tracks."""

MISSING: Any = object()

Place = tuple[int, str]
"""The id of a module or a class, and a name."""


class VariableValue(NamedTuple):
    """What a parcel has for a variable.

    Attributes:
        holder: A module or a class.
        value: The value or `MISSING`; for the name `WHOLE`, all names that the holder has.
        version: None, as sent by earlier releases, matches any version.
        is_tied: Whether it has objects in common with other parts of its parcel.
        made: The `Variables.now` at which the value was loaded.
    """

    holder: Any
    name: str
    value: Any
    version: bytes | None
    is_tied: bool = False
    made: int = 0


Assignments = dict[Place, VariableValue]


@dataclass(slots=True)
class _Holder:
    """The state of a module's or a class's variables, each by its name.

    Attributes:
        assigned, initial: The version and the value, as last assigned and after the initializer.
        made, changed: The calls in which the value was loaded, and in which the version changed.
    """

    holder: Any
    assigned: dict[str, tuple[bytes | None, Any]] = field(default_factory=dict)
    initial: dict[str, tuple[bytes | None, Any]] = field(default_factory=dict)
    made: dict[str, int] = field(default_factory=dict)
    changed: dict[str, int] = field(default_factory=dict)


class Variables:
    """The program's globals and class attributes in one process, and their versions.

    Args:
        changed: Called when a variable gets another version.

    Attributes:
        stamp: Changes whenever a variable is assigned.
        now: The number of the current call.
    """

    def __init__(self, changed: Callable[[], None]) -> None:
        self._holders: BoundedDict[int, _Holder] = BoundedDict(HOLDERS_MAX)
        self._changed = changed
        self.stamp = self.now = 0

    def assign(self, assignments: Assignments, held: Container[Place] = ()) -> None:
        """Make the assignments, but for those to the places that are `held`."""
        since = self.last_change(
            (one.holder, one.name, one.version) for one in assignments.values()
        )
        for place, one in assignments.items():
            if place in held:
                continue
            if one.name == WHOLE:
                self._set_names(one, held)
            else:
                self._set(one, since)

    def admits(self, one: VariableValue) -> bool:
        """Return whether the unpickler may assign this value; if not, set the one to keep."""
        value = self._wanted(one)
        if value is not one.value:
            _put(one.holder, one.name, value)
        return value is one.value

    def last_change(self, variables: Iterable[tuple[Any, str, bytes | None]]) -> int:
        """Return the last call that changed a (holder, name, version); this one if any differs."""
        last = 0
        for holder, name, version in variables:
            if (known := self._holders.get(id(holder))) and name in known.assigned:
                if version is not None and known.assigned[name][0] not in (None, version):
                    return self.now
                last = max(last, known.changed.get(name, 0))
        return last

    def sent(self, holder: Any, name: str, version: bytes, since: int = 0) -> Any:
        """Return a variable's value of this version, if loaded from `since` on; else `MISSING`."""
        if (known := self._holders.get(id(holder))) is None or known.made.get(name, -1) < since:
            return MISSING
        last, value = known.assigned[name]
        return value if last == version else MISSING

    def keep_initial(self, modules: Iterable[ModuleType]) -> None:
        """Keep the values that the initializer has left, in place of the versions it began with."""
        for module in modules:
            self._of(module)
        for known in self._holders.values():
            for name, value in vars(known.holder).items():
                if name in known.assigned:
                    version, sent = known.assigned[name]
                    if version is not None or sent is not value or not _is_definition(value):
                        known.initial[name] = version, value
                elif not (_is_definition(value) or name.startswith("__")):
                    known.initial[name] = None, value

    def _set_names(self, whole: VariableValue, held: Container[Place]) -> None:
        """Delete the variables that a holder no longer has. Other names count as a change."""
        known = self._of(whole.holder)
        if WHOLE in known.assigned and known.assigned[WHOLE][0] != whole.version:
            known.changed[WHOLE] = self.now
            self._changed()
        known.assigned[WHOLE] = whole.version, MISSING
        for name in [name for name, (version, _) in known.assigned.items() if version]:
            if name not in whole.value and (id(whole.holder), name) not in held:
                self._set(VariableValue(whole.holder, name, MISSING, ABSENT))

    def _set(self, one: VariableValue, since: int = 0) -> None:
        _put(one.holder, one.name, self._wanted(one, since))

    def _wanted(self, one: VariableValue, since: int = 0) -> Any:
        """Choose and record a variable's value; one that was loaded before `since` is replaced."""
        known, name, value = self._of(one.holder), one.name, one.value
        if (initial := known.initial.get(name)) is not None:
            if initial[0] is None:  # an unknown version is taken from the first call
                initial = known.initial[name] = one.version, initial[1]
            if one.version in (None, initial[0]):
                value = initial[1]
        current = vars(one.holder).get(name, MISSING)
        if (last := known.assigned.get(name)) is not None:
            if one.version not in (None, last[0]) and last[0] is not None:
                known.changed[name] = self.now
                self._changed()
            elif current is not last[1] or not (
                one.is_tied or one.version is None or known.made.get(name, 0) < since
            ):
                return current
        elif value is MISSING and current is not MISSING:  # set by a call, under a computed name
            known.assigned[name] = one.version, MISSING
            return current
        if last is None or last[1] is not value:
            known.made[name] = one.made
        known.assigned[name] = one.version, value
        self.stamp += current is not value
        return value

    def _of(self, holder: Any) -> _Holder:
        if (known := self._holders.use(id(holder))) is None:
            known = self._holders[id(holder)] = _Holder(holder)
        return known


def versions_in(trailer: Trailer) -> Versions:
    """A parcel's versions, with the list of a holder's names as the version of its `WHOLE`."""
    versions = {label: dict(names) for label, names in (trailer.versions or {}).items()}
    for names in versions.values():
        if WHOLE in names:
            present = sorted(name for name, version in names.items() if version != ABSENT)
            names[WHOLE] = ascii(present).encode()
    return versions


def absences(versions: Versions, holder_of: Callable[[str], Any]) -> Assignments:
    """Return assignments that delete the variables which a parcel lists as absent."""
    found: Assignments = {}
    for label, names in versions.items():
        if (holder := holder_of(label)) is not None:
            for name, version in names.items():
                if name == WHOLE:
                    found[id(holder), name] = VariableValue(holder, name, names, version)
                elif version == ABSENT:
                    found[id(holder), name] = VariableValue(holder, name, MISSING, ABSENT)
    return found


def _put(holder: Any, name: str, value: Any) -> None:
    if vars(holder).get(name, MISSING) is value:
        return
    if value is MISSING:
        delattr(holder, name)
    else:
        setattr(holder, name, value)


def _is_definition(value: object) -> bool:
    return isinstance(value, type | FunctionType | ModuleType)
