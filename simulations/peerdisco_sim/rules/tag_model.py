"""The sequential model of one tag, for `linearizability.decide`.

A state is the list of entries with the tag's version, and the list that an undelete would bring
back. Lists are interned as chains, so that a state is three small numbers and equal lists are equal
numbers. No run is long enough for a quarantine to end. Pure.
"""

from collections.abc import Hashable
from dataclasses import dataclass

from peerdisco_sim.rules.linearizability import Operation

type Values = tuple[str, ...]
"""Entries of a tag, oldest first."""


@dataclass(frozen=True, slots=True)
class AddEntry:
    """The operation that adds a value to the tag. With `unique`, an existing value is skipped."""

    value: str
    unique: bool = False


@dataclass(frozen=True, slots=True)
class Replace:
    """The operation that replaces all values, if `if_version` is None or the current version."""

    values: Values
    if_version: int | None = None


@dataclass(frozen=True, slots=True)
class Delete:
    """The operation that deletes the tag."""


@dataclass(frozen=True, slots=True)
class Undelete:
    """The operation that restores a deleted tag. It is refused if there is nothing to restore."""


@dataclass(frozen=True, slots=True)
class Get:
    """The operation that reads the tag. Its result is a `Seen`."""


@dataclass(frozen=True, slots=True)
class Seen:
    """The result of a read. `values` is None if the tag did not exist."""

    values: Values | None
    version: int = 0


@dataclass(frozen=True, slots=True)
class Done:
    """The result of a write, which was either applied or refused because its condition failed.

    Attributes:
        version: The version that it created; 0 if its client does not know.
    """

    refused: bool = False
    version: int = 0


_ABSENT = 0
_EMPTY = 1


class TagModel:
    """A `linearizability.Model` whose states are (list, version, deleted list)."""

    def __init__(self) -> None:
        self._children: dict[tuple[int, str], int] = {}
        self._members: dict[int, frozenset[str]] = {_ABSENT: frozenset(), _EMPTY: frozenset()}

    def initial(self) -> Hashable:
        return (_ABSENT, 0, _ABSENT)

    def step(self, state: Hashable, operation: Operation) -> Hashable | None:
        assert isinstance(state, tuple)
        here, version, deleted = state
        action = operation.action
        result = operation.result
        match action:
            case Get():
                assert isinstance(result, Seen)
                return state if self._shows(here, version, result) else None
            case AddEntry(value, unique):
                if unique and value in self._members[here]:
                    return _unless_contradicted(state, result)
                return _unless_contradicted(
                    (self._child(max(here, _EMPTY), value), version + 1, _ABSENT), result
                )
            case Replace(values, if_version):
                current = version if here != _ABSENT else 0
                met = if_version is None or if_version == current
                if operation.is_known and met == _is_refused(result):
                    return None
                return (
                    _unless_contradicted((self._intern(values), version + 1, _ABSENT), result)
                    if met
                    else state
                )
            case Delete():
                return state if here == _ABSENT else (_ABSENT, version + 1, here)
            case Undelete():
                met = here == _ABSENT and deleted != _ABSENT
                if operation.is_known and met == _is_refused(result):
                    return None
                return (
                    _unless_contradicted((deleted, version + 1, _ABSENT), result) if met else state
                )
        raise AssertionError(f"a tag cannot {action}")

    def _shows(self, here: int, version: int, seen: Seen) -> bool:
        if seen.values is None:
            return here == _ABSENT
        return (here, version) == (self._intern(seen.values), seen.version)

    def _intern(self, values: Values) -> int:
        here = _EMPTY
        for value in values:
            here = self._child(here, value)
        return here

    def _child(self, here: int, value: str) -> int:
        key = (here, value)
        child = self._children.get(key)
        if child is None:
            child = self._children[key] = len(self._children) + 2
            self._members[child] = self._members[here] | {value}
        return child


def _unless_contradicted(state: tuple[int, int, int], result: object) -> Hashable | None:
    """Return the state after a write, or None if the client was told a different version."""
    is_wrong = isinstance(result, Done) and result.version not in (0, state[1])
    return None if is_wrong else state


def _is_refused(result: object) -> bool:
    return isinstance(result, Done) and result.refused
