"""Undoes the changes that a block of code makes to the variables of the user's program.

The state of libraries is not restored.
"""

import copy
import gc
import logging
from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain, count
from operator import is_
from types import CellType, FunctionType, MemberDescriptorType, MethodType, ModuleType
from typing import Any

from peerdisco.program.bytecode import code_names, code_texts

_UNSET = object()
_ATOMS = frozenset({str, bytes, int, float, bool, type(None)})


@contextmanager
def restoring_state(
    roots: Iterable[object], own: Container[str], shared: Container[int]
) -> Iterator[None]:
    """Restore all objects that are reachable from `roots` to their earlier state after the block.

    `own` names the program's modules, and `shared` has the ids of objects of libraries.
    """
    snapshot = _Snapshot(own, shared)
    snapshot.take(roots)
    try:
        yield
    finally:
        for undo in snapshot.undo:
            undo()


class _Snapshot:
    """Shallow copies of reachable objects.

    Class and module attributes count only if code names them.
    """

    def __init__(self, own: Container[str], shared: Container[int]) -> None:
        self._own = own
        self._shared = shared
        self._seen: dict[int, object] = {}
        self._names: set[str] = set()
        self._unnamed: dict[str, list[object]] = {}
        self.undo: list[Callable[[], None]] = []

    def take(self, roots: Iterable[object]) -> None:
        pending = list(roots)
        while pending:
            value = pending.pop()
            if id(value) not in self._seen and id(value) not in self._shared:
                self._seen[id(value)] = value
                pending += (part for part in self._save(value) if type(part) not in _ATOMS)

    def _save(self, value: Any) -> Iterable[object]:
        """Save one object's state, and return the objects that it refers to."""
        kind = type(value)
        if kind is FunctionType:
            return self._function(value) if value.__globals__.get("__name__") in self._own else ()
        if issubclass(kind, ModuleType):
            return self._module(vars(value)) if vars(value).get("__name__") in self._own else ()
        if issubclass(kind, type):
            return self._class(value) if value.__module__ in self._own else ()
        if kind in (MethodType, classmethod, staticmethod, partial, property, tuple, frozenset):
            return gc.get_referents(value)
        return () if issubclass(kind, logging.Logger) else self._object(value)

    def _function(self, function: FunctionType) -> Iterator[object]:
        names = {*code_names(function), *code_texts(function)}
        self._names |= names
        for name in sorted(names):
            yield from self._unnamed.pop(name, ())
        yield from self._module(function.__globals__)
        yield from (*(function.__closure__ or ()), *(function.__defaults__ or ()))
        yield from (function.__kwdefaults__, vars(function))

    def _module(self, variables: dict[str, Any]) -> Iterator[object]:
        if id(variables) not in self._seen:
            self._seen[id(variables)] = variables
            self._dict(variables)
            yield from self._named(variables.items())

    def _class(self, kind: type) -> Iterator[object]:
        before = dict(vars(kind))
        for name, value in before.items():
            _spare(value, partial(type.__setattr__, kind, name))
        self.undo.append(partial(_reset_class, kind, before))
        self._names.update(name for name in before if name.startswith("__"))  # used implicitly
        yield from (type(kind), *kind.__bases__, *self._named(vars(kind).items()))

    def _named(self, attributes: Iterable[tuple[str, object]]) -> Iterator[object]:
        for name, value in attributes:
            if name not in self._names:
                self._unnamed.setdefault(name, []).append(value)
            elif name != "__builtins__":
                yield value

    def _object(self, instance: Any) -> Iterator[object]:
        yield type(instance)
        if isinstance(instance, dict):
            yield from self._dict(instance)
        elif isinstance(instance, list | set | deque):
            items = list(instance)
            self.undo.append(partial(_reset_items, instance, items))
            yield from items
        elif isinstance(instance, tuple):
            yield from instance
        with suppress(AttributeError):
            yield object.__getattribute__(instance, "__dict__")
        slots: list[Any] = [vars(CellType)["cell_contents"]] if type(instance) is CellType else []
        for kind in type(instance).__mro__:
            if "__slots__" in vars(kind):
                slots += (
                    member for member in vars(kind).values() if type(member) is MemberDescriptorType
                )
        for slot in slots:
            with suppress(AttributeError, ValueError):  # it is empty
                value = slot.__get__(instance)
                self.undo.append(partial(slot.__set__, instance, value))
                _spare(value, partial(slot.__set__, instance))
                yield value

    def _dict(self, mapping: dict[Any, Any]) -> list[object]:
        keys = list(mapping)
        values = list(mapping.values())
        self.undo.append(partial(_reset_dict, mapping, keys, values))
        if count in map(type, values):
            for key, value in zip(keys, values, strict=True):
                _spare(value, partial(mapping.__setitem__, key))
        return values


def _spare(value: object, assign: Callable[[object], None]) -> None:
    """Temporarily replace an `itertools.count` with a copy, to protect the original.

    A counter cannot be rewound once it has advanced.
    """
    if type(value) is count:
        assign(copy.copy(value))


def _are_same(now: Iterable[object], before: Iterable[object]) -> bool:
    return all(map(is_, chain(now, [_UNSET]), chain(before, [_UNSET])))


def _reset_items(items: list[Any] | set[Any] | deque[Any], before: list[Any]) -> None:
    if not _are_same(items, before):
        items.clear()
        (items.update if isinstance(items, set) else items.extend)(before)


def _reset_dict(mapping: dict[Any, Any], keys: list[Any], values: list[Any]) -> None:
    if not (_are_same(mapping, keys) and _are_same(mapping.values(), values)):
        mapping.clear()
        for key, value in zip(keys, values, strict=True):
            mapping[key] = value  # noqa: PERF403 - `Counter.update` would count the pairs


def _reset_class(kind: type, before: dict[str, Any]) -> None:
    for name in vars(kind).keys() - before.keys():
        type.__delattr__(kind, name)
    for name, value in before.items():
        if vars(kind).get(name, _UNSET) is not value:
            type.__setattr__(kind, name, value)
