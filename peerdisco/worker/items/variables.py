"""`Variables`: restores the globals and class attributes that were sent with each call.

Each parcel of definitions brings the variables that they use, with their versions
(`program/survey.py`), but a process has only one of each variable. A value that a call assigns
stays until a call brings another version of that variable. A value that a call mutates, such as a
cache, may depend on anything the call has read, so it is reset when any variable of its parcel
changes.
"""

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
    """The value and version of one global variable or class attribute, as sent to a worker.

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
    """The versions and values of the variables of one module or class, by name.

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
        """Assign values to the given variables, except those that are listed in `held`."""
        since = self.last_change(
            (variable.holder, variable.name, variable.version) for variable in assignments.values()
        )
        for place, variable in assignments.items():
            if place in held:
                continue
            if variable.name == WHOLE:
                self._set_names(variable, held)
            else:
                self._set(variable, since)

    def admits(self, variable: VariableValue) -> bool:
        """Return True if the unpickler may assign this value to its variable.

        If another value must be kept instead, this method assigns that value and returns False.

        Otherwise, assign the value to keep.
        """
        value = self._choose_value(variable)
        if value is not variable.value:
            _put(variable.holder, variable.name, value)
        return value is variable.value

    def last_change(self, variables: Iterable[tuple[Any, str, bytes | None]]) -> int:
        """Return the number of the last call in which any of these variables changed its version.

        If a given version differs from the assigned version, return the current call's number.
        """
        last = 0
        for holder, name, version in variables:
            if (state := self._holders.get(id(holder))) and name in state.assigned:
                if version is not None and state.assigned[name][0] not in (None, version):
                    return self.now
                last = max(last, state.changed.get(name, 0))
        return last

    def sent(self, holder: Any, name: str, version: bytes, since: int = 0) -> Any:
        """Return the value that was sent for a variable, if it is still valid.

        It is valid if it has this version, and was loaded in the call numbered `since` or later.

        Otherwise return `MISSING`.
        """
        if (state := self._holders.get(id(holder))) is None or state.made.get(name, -1) < since:
            return MISSING
        last, value = state.assigned[name]
        return value if last == version else MISSING

    def keep_initial(self, modules: Iterable[ModuleType]) -> None:
        """Save the variable values that the initializer function has left.

        They are later used in place of the versions that the variables had before the initializer
        ran.
        """
        for module in modules:
            self._get_state(module)
        for known in self._holders.values():
            for name, value in vars(known.holder).items():
                if name in known.assigned:
                    version, sent = known.assigned[name]
                    if version is not None or sent is not value or not _is_definition(value):
                        known.initial[name] = version, value
                elif not (_is_definition(value) or name.startswith("__")):
                    known.initial[name] = None, value

    def _set_names(self, whole: VariableValue, held: Container[Place]) -> None:
        """Delete the variables that a module or class no longer has.

        Any difference in its set of variable names is recorded as a change.
        """
        known = self._get_state(whole.holder)
        if WHOLE in known.assigned and known.assigned[WHOLE][0] != whole.version:
            known.changed[WHOLE] = self.now
            self._changed()
        known.assigned[WHOLE] = whole.version, MISSING
        for name in [name for name, (version, _) in known.assigned.items() if version]:
            if name not in whole.value and (id(whole.holder), name) not in held:
                self._set(VariableValue(whole.holder, name, MISSING, ABSENT))

    def _set(self, variable: VariableValue, since: int = 0) -> None:
        _put(variable.holder, variable.name, self._choose_value(variable, since))

    def _choose_value(self, variable: VariableValue, since: int = 0) -> Any:
        """Decide which value a variable gets for the current call, and record that value.

        A value that was loaded before the call numbered `since` is replaced.
        """
        state = self._get_state(variable.holder)
        name = variable.name
        value = variable.value
        if (initial := state.initial.get(name)) is not None:
            if initial[0] is None:  # an unknown version is taken from the first call
                initial = state.initial[name] = variable.version, initial[1]
            if variable.version in (None, initial[0]):
                value = initial[1]
        current = vars(variable.holder).get(name, MISSING)
        if (last := state.assigned.get(name)) is not None:
            if variable.version not in (None, last[0]) and last[0] is not None:
                state.changed[name] = self.now
                self._changed()
            elif current is not last[1] or not (
                variable.is_tied or variable.version is None or state.made.get(name, 0) < since
            ):
                return current
        elif value is MISSING and current is not MISSING:  # set by a call, under a computed name
            state.assigned[name] = variable.version, MISSING
            return current
        if last is None or last[1] is not value:
            state.made[name] = variable.made
        state.assigned[name] = variable.version, value
        self.stamp += current is not value
        return value

    def _get_state(self, holder: Any) -> _Holder:
        if (known := self._holders.use(id(holder))) is None:
            known = self._holders[id(holder)] = _Holder(holder)
        return known


def versions_in(trailer: Trailer) -> Versions:
    """Return the versions of the variables that a shared object (parcel) uses.

    The version of a `WHOLE` entry is the list of all variable names in its module or class.
    """
    versions = {label: dict(names) for label, names in (trailer.versions or {}).items()}
    for names in versions.values():
        if WHOLE in names:
            present = sorted(name for name, version in names.items() if version != ABSENT)
            names[WHOLE] = ascii(present).encode()
    return versions


def list_deletions(versions: Versions, holder_of: Callable[[str], Any]) -> Assignments:
    """Return the assignments that delete the variables which `versions` marks as absent."""
    assignments: Assignments = {}
    for label, names in versions.items():
        if (holder := holder_of(label)) is not None:
            for name, version in names.items():
                if name == WHOLE:
                    assignments[id(holder), name] = VariableValue(holder, name, names, version)
                elif version == ABSENT:
                    assignments[id(holder), name] = VariableValue(holder, name, MISSING, ABSENT)
    return assignments


def _put(holder: Any, name: str, value: Any) -> None:
    if vars(holder).get(name, MISSING) is value:
        return
    if value is MISSING:
        delattr(holder, name)
    else:
        setattr(holder, name, value)


def _is_definition(value: object) -> bool:
    return isinstance(value, type | FunctionType | ModuleType)
