"""Safely rebuilds objects whose classes the reading program defines, one field at a time.

Data classes, named tuples and enum members are looked up in the modules that the program has
loaded, including `__main__`; nothing is imported for a pickle. None of their code runs: no
`__init__`, `__post_init__` or `__setstate__`. The exceptions are `__hash__` and `__eq__`, which
sets and dictionaries call on their keys. See also `constructors.py`.
"""

import dataclasses
import sys
from collections.abc import Sequence
from enum import Enum, Flag
from functools import cached_property
from types import MemberDescriptorType
from typing import Any

from peerdisco.dataflow.errors import TRUST_HINT, UnsafeRecord
from peerdisco.dataflow.values.constructors import Constructor


def find_loaded(module: str, name: str) -> Any:
    """Look up a dotted name in a loaded module without running `__getattr__`; None if absent."""
    target: Any = sys.modules.get(module)
    for part in name.split("."):
        target = getattr(target, "__dict__", {}).get(part)
    return target


def constructor_for(target: Any) -> Constructor | None:
    """Return a safe constructor for a dataclass, named tuple, enum or enum member, or else None."""
    if isinstance(target, Enum):
        return Constructor(value=target)
    # `__del__` would run on fields that the data has chosen.
    if not isinstance(target, type) or lookup(target, "__del__") is not None:
        return None
    if issubclass(target, Enum):
        return Constructor(_Members(target).find, target, takes_objects=True)
    if issubclass(target, tuple) and hasattr(target, "_fields"):
        fields = _Fields(target)
        return Constructor(fields.new_tuple, target, fields.fill, takes_objects=True)
    if dataclasses.is_dataclass(target):
        fields = _Fields(target)
        return Constructor(fields.new, target, fields.fill, takes_objects=True)
    return None


def lookup(kind: type, name: str) -> Any:
    """Return a class attribute without invoking descriptors, or None if the class has none."""
    return next((vars(base)[name] for base in kind.__mro__ if name in vars(base)), None)


class _Members:
    def __init__(self, kind: Any) -> None:
        self._kind = kind
        self._is_flag = issubclass(kind, Flag) and "_missing_" not in vars(kind)

    def find(self, value: Any) -> Any:
        for member in self._kind.__members__.values():
            if type(member._value_) is type(value) and member._value_ == value:
                return member
        if self._is_flag and type(value) is int:
            return self._kind(value)  # a combination of flags
        raise UnsafeRecord(
            f"the records contain the {self._kind.__qualname__} {value!r:.100}, which "
            "this program does not define: read them with the version of "
            f"{self._kind.__qualname__} that wrote them"
        )


class _Fields:
    """Builds objects of a data class or named tuple without running any of its code."""

    def __init__(self, kind: type) -> None:
        self._kind = kind
        fields = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ()
        self._names = [field.name for field in fields]
        self._needed = {field.name for field in fields if field.init}
        setstate = lookup(kind, "__setstate__")
        self._is_plain = setstate is None or setstate.__module__ == dataclasses.__name__
        has_slots = any(
            isinstance(lookup(kind, name), MemberDescriptorType) for name in self._names
        )
        self._simple = None if has_slots or not self._is_plain else set(self._names)

    def new(self, *arguments: Any) -> Any:
        if arguments:
            raise self._refusal("that was pickled in a custom way")
        return object.__new__(self._kind)

    def new_tuple(self, *values: Any) -> Any:
        self._by_order(self._kind._fields, values)  # type: ignore[attr-defined]  # checked before
        return tuple.__new__(self._kind, values)

    def fill(self, instance: Any, state: Any) -> None:
        """Set fields from what pickle writes as the state of an object."""
        if type(state) is dict and state.keys() == self._simple:
            object.__getattribute__(instance, "__dict__").update(state)
            return
        if not self._is_plain:
            raise self._refusal("that has a custom __setstate__")
        attributes = self._attributes(state)
        if not self._needed <= attributes.keys():
            raise self._refusal(
                f"with the fields {', '.join(attributes)}, but this program's class has "
                f"{', '.join(self._names)}"
            )
        for name, value in attributes.items():
            self._set(instance, name, value)

    def _attributes(self, state: Any) -> dict[str, Any]:
        if type(state) is list:  # frozen classes with slots pickle a list
            return self._by_order(self._names, state)
        attributes: dict[str, Any] = {}
        for part in state if type(state) is tuple else (state,):
            attributes.update(part or {})
        return attributes

    def _by_order(self, names: Sequence[str], values: Sequence[Any]) -> dict[str, Any]:
        if len(names) != len(values):
            raise self._refusal(
                f"with {len(values)} fields, but this program's class has {len(names)}"
            )
        return dict(zip(names, values, strict=True))

    def _set(self, instance: Any, name: str, value: Any) -> None:
        class_attribute = lookup(self._kind, name)
        if isinstance(class_attribute, MemberDescriptorType):
            class_attribute.__set__(instance, value)
        elif name in self._names or not hasattr(class_attribute, "__get__"):
            object.__getattribute__(instance, "__dict__")[name] = value
        elif not isinstance(
            class_attribute, cached_property
        ):  # a cached property is computed again
            raise self._refusal(f"whose {name} hides a method")

    def _refusal(self, what: str) -> UnsafeRecord:
        name = f"{self._kind.__module__}.{self._kind.__qualname__}"
        return UnsafeRecord(
            f"the records contain a {name} {what}: read them with the version of the "
            f"class that wrote them, or {TRUST_HINT}"
        )
