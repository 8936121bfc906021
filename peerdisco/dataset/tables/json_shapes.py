"""`Shape`: what the values of a field of JSON have been, and the type that holds them all.

A type cannot be widened step by step here: 1 would become 1.0, or an object get null for the keys
of others, before a later row shows that the field must stay JSON. Shapes merge in any order.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import reduce
from itertools import chain
from typing import Any

import msgspec
import numpy as np
import pyarrow as pa
from pyarrow import compute

from peerdisco.dataflow.columns.json_types import JSON, object_of
from peerdisco.dataflow.columns.nesting import types_within
from peerdisco.dataset.tables.rows import guessed_array
from peerdisco.dataset.tables.schemas import common_of
from peerdisco.native import types_of

KEYS_MAX = 4096
"""Beyond so many, the keys of an object are data whatever else holds, and are forgotten."""
FIELDS_MAX, ALIKE_RATIO, UNLIKE_RATIO = 200, 5, 15
"""More keys than FIELDS_MAX are data if they are so many times those of any one object.

The larger ratio is for values of several types, with which SQL could no longer compute.
"""

_FLOAT_INTEGERS = range(-(2**53), 2**53 + 1)
_SIGNED, _UNSIGNED = range(-(2**63), 2**63), range(2**64)
_ARRAYS = {str: pa.string(), float: pa.float64(), bool: pa.bool_(), int: pa.int64()}
_SIMPLE = {"text": pa.string(), "float": pa.float64(), "boolean": pa.bool_()}


class Shape(msgspec.Struct, omit_defaults=True):
    """The values at one place of some rows.

    Attributes:
        kinds: Words for those of JSON, such as `text` and `object`.
        limits: Which of `float`, `signed` and `unsigned` do not hold all its integers.
        items: The items of its arrays.
        fields: The values in its objects by their keys, in the order in which these first came.
        unnamed: Those values whose keys are forgotten.
        width: The most keys of one object.
        others: For what functions return and JSON lacks, each type as a schema of Arrow.
    """

    kinds: set[str] = set()
    limits: set[str] = set()
    items: Shape | None = None
    fields: dict[str, Shape] = {}
    unnamed: Shape | None = None
    width: int = 0
    others: set[bytes] = set()

    def merge(self, other: Shape) -> Shape:
        """Add the values of another shape, which stays as it is. Returns `self`."""
        self.kinds |= other.kinds
        self.limits |= other.limits
        self.others |= other.others
        self.width = max(self.width, other.width)
        if other.items is not None:
            self.items = (self.items or Shape()).merge(other.items)
        if other.unnamed is not None:
            self.unnamed = (self.unnamed or Shape()).merge(other.unnamed)
        for key, shape in other.fields.items():
            self.fields.setdefault(key, Shape()).merge(shape)
        if self.kinds and (self.unnamed is not None or len(self.fields) > KEYS_MAX):
            self.unnamed, self.fields = self._of_any_key(), {}
        return self

    def type(self, name: str) -> pa.DataType:
        """The type for all its values, in the column `name`. Raises BadQuery."""
        others = (pa.ipc.read_schema(pa.py_buffer(one))[0].type for one in sorted(self.others))
        return common_of(name, [self._own_type(name), *others])

    def _own_type(self, name: str) -> pa.DataType:
        match sorted(self.kinds):
            case []:
                return pa.null()
            case [kind] if kind in _SIMPLE:
                return _SIMPLE[kind]
            case ["integer"] if not self.limits >= {"signed", "unsigned"}:
                return pa.uint64() if "signed" in self.limits else pa.int64()
            case ["float", "integer"] if "float" not in self.limits:
                return pa.float64()
            case ["array"] if self.items is not None:
                return pa.list_(self.items.type(name))
            case ["object"]:
                return self._object_type(name)
        return JSON

    def _object_type(self, name: str) -> pa.DataType:
        def has_more_keys(ratio: int) -> bool:
            return self.unnamed is not None or len(self.fields) > max(
                FIELDS_MAX, ratio * self.width
            )

        if has_more_keys(ALIKE_RATIO):
            item = self._of_any_key().type(name)
            if JSON not in types_within(item) or has_more_keys(UNLIKE_RATIO):
                return object_of(JSON if item == pa.null() else item)
        return pa.struct((key, one.type(f"{name}.{key}")) for key, one in self.fields.items())

    def _of_any_key(self) -> Shape:
        return merged([*self.fields.values(), self.unnamed or Shape()])


def merged(shapes: Iterable[Shape]) -> Shape:
    """A new shape with the values of all."""
    return reduce(Shape.merge, shapes, Shape())


def shape_and_array(name: str, values: Sequence[Any]) -> tuple[Shape, Any]:
    """The shape of a column, and its array if that loses nothing whatever the final type is."""
    own, *others = types_of(values) - {type(None)} or {type(None)}
    if own in _ARRAYS and not others:
        with suppress(OverflowError, UnicodeEncodeError):
            array = pa.array(values, _ARRAYS[own])
            ends = compute.min_max(array).as_py().values() if own is int else [own()]
            return shape_of(name, list(ends)), array
    shape = shape_of(name, values)
    return shape, None if shape.kinds else guessed_array(name, values)


def shape_of(name: str, values: Sequence[Any]) -> Shape:
    """The shape of some values in the column `name`. Raises BadQuery."""
    classes = types_of(values)
    return merged(
        _of_class(name, own, values if len(classes) == 1 else [v for v in values if type(v) is own])
        for own in classes - {type(None)}
    )


def _of_class(name: str, own: type, values: Sequence[Any]) -> Shape:
    if own is str:
        return Shape({"text" if _is_unicode(values) else "surrogates"})
    if own is int:
        ends = min(values), max(values)
        ranges = {"float": _FLOAT_INTEGERS, "signed": _SIGNED, "unsigned": _UNSIGNED}
        limits = {word for word, held in ranges.items() if not all(end in held for end in ends)}
        return Shape({"integer"}, limits)
    if own in (float, bool):
        return Shape({"float" if own is float else "boolean"})
    if own is list:
        return Shape({"array"}, items=shape_of(name, list(chain.from_iterable(values))))
    if own is dict and types_of(keys := list(chain.from_iterable(values))) <= {str}:
        return _of_objects(name, values) if _is_unicode(keys) else Shape({"surrogates"})
    if own is np.ndarray and not any(one.dtype.hasobject for one in values):
        values = list({(one.dtype, one.ndim): one for one in values}.values())
    kind = guessed_array(name, values).type
    return Shape(others={pa.schema({"": kind}).serialize().to_pybytes()})


def _of_objects(name: str, objects: Sequence[dict[str, Any]]) -> Shape:
    by_key = defaultdict(list)
    for key, value in chain.from_iterable(map(dict.items, objects)):
        by_key[key].append(value)
    shape = Shape({"object"}, width=max(map(len, objects)))
    if len(by_key) > KEYS_MAX:
        shape.unnamed = shape_of(name, list(chain.from_iterable(by_key.values())))
    else:
        shape.fields = {key: shape_of(f"{name}.{key}", some) for key, some in by_key.items()}
    return shape


def _is_unicode(texts: Sequence[str]) -> bool:
    try:
        "".join(texts).encode()
    except UnicodeEncodeError:
        return False
    return True
