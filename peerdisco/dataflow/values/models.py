"""Converts dataclasses, pydantic models and tensors to values that a table column can hold."""

import dataclasses
from collections.abc import Sequence
from enum import Enum
from itertools import chain
from pathlib import PurePath
from typing import Any

from peerdisco.dataflow.values.tensors import is_tensor, may_be_tensor, to_numpy
from peerdisco.native import types_of

DEPTH_MAX = 32
"""How deeply models are searched for within lists and dictionaries."""
MISSING_TYPES = ("NAType", "NaTType")
"""The classes of pandas' missing values, by name, so that pandas need not be loaded."""


def is_model(kind: type) -> bool:
    """Return True for a dataclass, and for the class of a pydantic model."""
    return hasattr(kind, "__dataclass_fields__") or hasattr(kind, "model_dump")


def without_models(values: list[Any]) -> list[Any]:
    """Convert a column's dataclasses, pydantic models and Enum members to plain values.

    A dataclass or a model becomes a dictionary, and an Enum member becomes its value. `pandas.NA`
    and `pandas.NaT` become None, and tensors become NumPy arrays.
    """
    return list(map(as_plain, values)) if _contain_models(values) else values


def as_plain(value: Any) -> Any:
    """Convert the models and Enum members within one value."""
    kind = type(value)
    if kind.__name__ in MISSING_TYPES:
        return None
    if is_tensor(value):
        return to_numpy(value)
    if isinstance(value, Enum):
        return as_plain(value.value)
    if hasattr(kind, "model_dump"):
        return as_plain(value.model_dump())
    if dataclasses.is_dataclass(kind):
        return as_plain(dataclasses.asdict(value))
    if kind is dict:
        return {key: as_plain(item) for key, item in value.items()}
    if kind in (list, tuple):
        return kind(map(as_plain, value))
    if isinstance(value, PurePath) or _is_of_pydantic(kind):
        return str(value)
    return value


def _contain_models(values: Sequence[Any]) -> bool:
    """Return True if any value, at any depth, is a model or another type that must be converted.

    Each level of nesting is checked in one pass, so a column of scalars is cheap.
    """
    for _ in range(DEPTH_MAX):
        kinds = types_of(values)
        if any(map(_needs_conversion, kinds)):
            return True
        if kinds.isdisjoint((dict, list, tuple)):
            return False
        containers = (
            value.values() if type(value) is dict else value
            for value in values
            if type(value) in (dict, list, tuple)
        )
        values = list(chain.from_iterable(containers))
    return False


def _needs_conversion(kind: type) -> bool:
    is_special = kind.__name__ in MISSING_TYPES or issubclass(kind, Enum | PurePath)
    return is_special or is_model(kind) or may_be_tensor(kind) or _is_of_pydantic(kind)


def _is_of_pydantic(kind: type) -> bool:
    """Return True for pydantic's own value types, such as URLs."""
    return kind.__module__.partition(".")[0] in ("pydantic", "pydantic_core")
