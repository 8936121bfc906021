"""Type inference for JSON values.

A `Shape` summarizes the values seen in one field, and the Arrow type is chosen only after all
shapes are merged. Widening the type row by row would lose information: 1 could become 1.0 before a
later row shows that the field must stay JSON. Shapes can be merged in any order.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial, reduce
from itertools import chain
from typing import Any

import msgspec
import numpy as np
import pyarrow as pa
from pyarrow import compute

from peerdisco.dataflow.columns.json_types import JSON, object_of
from peerdisco.dataflow.columns.nesting import types_within
from peerdisco.dataflow.texts.json_documents import NESTING_MAX
from peerdisco.dataset.tables.json_originals import ReturnedJson
from peerdisco.dataset.tables.rows import describe_deep_nesting, infer_array
from peerdisco.dataset.tables.schemas import common_column_type
from peerdisco.dataset.tables.tensors import convert_tensors, has_vectors
from peerdisco.errors import BadQuery
from peerdisco.native import types_of

KEYS_MAX = 4096
"""Objects with more distinct keys than this are always treated as maps instead of structs."""
FIELDS_MAX = 200
ALIKE_RATIO = 5
UNLIKE_RATIO = 15
"""Thresholds for treating JSON objects as maps instead of structs.

There must be more than `FIELDS_MAX` distinct keys, and `ALIKE_RATIO` times more than in the largest
object. `UNLIKE_RATIO` applies if the values have mixed types, which SQL cannot compute with.
"""

_FLOAT_INTEGERS = range(-(2**53), 2**53 + 1)
_SIGNED = range(-(2**63), 2**63)
_UNSIGNED = range(2**64)
_ARRAYS = {str: pa.string(), float: pa.float64(), bool: pa.bool_(), int: pa.int64()}
_SIMPLE = {"text": pa.string(), "float": pa.float64(), "boolean": pa.bool_()}


class Shape(msgspec.Struct, omit_defaults=True):
    """A summary of the values seen in one JSON field, from which its type is inferred.

    Attributes:
        kinds: The kinds of JSON value seen, such as `text` and `object`.
        limits: The types among `float`, `signed` and `unsigned` that cannot hold all the integers.
        items: The shape of the items of arrays.
        fields: The shape of each object field, in order of first appearance.
        unnamed: The merged shape of all object values, once there are too many keys to track.
        width: The largest number of keys in a single object.
        others: The Arrow types of non-JSON values from Python functions, as serialized schemas.
        narrowest: The smallest number of keys in a single object.
        returned: The values that a function has returned in place of JSON values. The other
            attributes do not describe these values.
    """

    kinds: set[str] = set()
    limits: set[str] = set()
    items: Shape | None = None
    fields: dict[str, Shape] = {}
    unnamed: Shape | None = None
    width: int = 0
    others: set[bytes] = set()
    narrowest: int = KEYS_MAX
    returned: Returned | None = None

    def merge(self, other: Shape) -> Shape:
        """Merge another shape into this shape in place, and return `self`."""
        self.kinds |= other.kinds
        self.limits |= other.limits
        self.others |= other.others
        self.width = max(self.width, other.width)
        self.narrowest = min(self.narrowest, other.narrowest)
        if other.returned is not None:
            self.returned = (self.returned or Returned(Shape())).merge(other.returned)
        if other.items is not None:
            self.items = (self.items or Shape()).merge(other.items)
        if other.unnamed is not None:
            self.unnamed = (self.unnamed or Shape()).merge(other.unnamed)
        for key, shape in other.fields.items():
            self.fields.setdefault(key, Shape()).merge(shape)
        if self.kinds and (self.unnamed is not None or len(self.fields) > KEYS_MAX):
            self.unnamed = self._of_any_key()
            self.fields = {}
        return self

    def type(self, name: str) -> pa.DataType:
        """Return an Arrow type that holds all the values seen. `name` is used in errors."""
        if self.returned is not None:
            return self._type_after_function(name, self.returned)
        return common_column_type(name, [self._own_type(name), *_decode_types(self.others)])

    def _type_after_function(self, name: str, returned: Returned) -> pa.DataType:
        """Return the type of a column whose JSON values have passed through a function.

        The input's type is kept if no value has changed, or if an inferred type would alter the
        documents.
        """
        source_type, *other_types = _decode_types(returned.types)
        if not (returned.is_changed or self.kinds or self.others or other_types):
            return source_type
        whole = merge_shapes([returned.shape, msgspec.structs.replace(self, returned=None)])
        is_nested = bool(whole.kinds & {"object", "array"})
        is_json = source_type == JSON and not other_types and not _has_others(whole)
        if is_nested and is_json and (returned.needs_text or _is_uneven(whole)):
            return JSON
        return whole.type(name)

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
            case ["too deep"]:
                raise BadQuery(describe_deep_nesting(name))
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
        return pa.struct((key, shape.type(f"{name}.{key}")) for key, shape in self.fields.items())

    def _of_any_key(self) -> Shape:
        return merge_shapes([*self.fields.values(), self.unnamed or Shape()])


class Returned(msgspec.Struct, omit_defaults=True):
    """A summary of the `ReturnedJson` values in one column.

    Attributes:
        shape: The shape of the returned values.
        types: The types of the columns that the originals came from, as serialized schemas.
        is_changed: Whether any value differs from its original.
        needs_text: Whether any value can be stored only as JSON text.
    """

    shape: Shape
    types: set[bytes] = set()
    is_changed: bool = False
    needs_text: bool = False

    def merge(self, other: Returned) -> Returned:
        """Merge another summary into this summary in place, and return `self`."""
        self.shape.merge(other.shape)
        self.types |= other.types
        self.is_changed |= other.is_changed
        self.needs_text |= other.needs_text
        return self


def _is_uneven(shape: Shape) -> bool:
    """Return True if storing the values in one Arrow type would change them.

    That happens if objects would gain keys, or integers would become floats.
    """
    match sorted(shape.kinds):
        case ["float", "integer"]:
            return True
        case ["array" | "object"]:
            lacks_keys = shape.narrowest < len(shape.fields)
            return lacks_keys or any(map(_is_uneven, _list_inner_shapes(shape)))
    return False


def is_too_deep(shape: Shape) -> bool:
    """Return True if any of the values is nested more than `NESTING_MAX` levels deep."""
    return "too deep" in shape.kinds or any(map(is_too_deep, _list_inner_shapes(shape)))


def _has_others(shape: Shape) -> bool:
    return bool(shape.others) or any(map(_has_others, _list_inner_shapes(shape)))


def _list_inner_shapes(shape: Shape) -> list[Shape]:
    return [*shape.fields.values(), *filter(None, (shape.items, shape.unnamed))]


def _encode_type(data_type: pa.DataType) -> bytes:
    return bytes(pa.schema({"": data_type}).serialize())


def _decode_types(encoded: Iterable[bytes]) -> list[pa.DataType]:
    return [pa.ipc.read_schema(pa.py_buffer(data))[0].type for data in sorted(encoded)]


def merge_shapes(shapes: Iterable[Shape]) -> Shape:
    """Merge the summaries of several sets of JSON values into a new summary."""
    return reduce(Shape.merge, shapes, Shape())


def shape_and_array(name: str, values: Sequence[Any]) -> tuple[Shape, Any]:
    """Summarize the types of a column's JSON values, and try to convert the values to Arrow.

    Returns `(shape, array)`. The array is None if a lossless conversion must wait until the
    column's final type is known.
    """
    value_type, *others = types_of(values) - {type(None)} or {type(None)}
    if value_type in _ARRAYS and not others:
        with suppress(OverflowError, UnicodeEncodeError):
            array = pa.array(values, _ARRAYS[value_type])
            ends = compute.min_max(array).as_py().values() if value_type is int else [value_type()]
            return infer_shape(name, list(ends)), array
    shape = infer_shape(name, values)
    return shape, None if shape.kinds or shape.returned else infer_array(name, values)


def shape_and_vectors(name: str, values: Sequence[Any]) -> tuple[Shape, Any]:
    """Like `shape_and_array`, but the type of NumPy vectors includes their length."""
    if not (has_vectors(values) and types_of(values) <= {np.ndarray, type(None)}):
        return shape_and_array(name, values)
    array = convert_tensors(name, values, partial(infer_array, name))
    return Shape(others={_encode_type(array.type)}), array


def infer_shape(name: str, values: Sequence[Any], depth: int = 0) -> Shape:
    """Summarize the types and structure of the values in the column `name`.

    `depth` is the number of arrays and objects around the values within their column.
    """
    classes = types_of(values)
    if depth >= NESTING_MAX and classes & {list, dict}:
        # This is no error yet, because a value further out may turn out to need the type JSON.
        return Shape({"too deep"})
    return merge_shapes(
        _shape_of_class(
            name,
            value_type,
            values
            if len(classes) == 1
            else [value for value in values if type(value) is value_type],
            depth,
        )
        for value_type in classes - {type(None)}
    )


def _shape_of_class(name: str, value_type: type, values: Sequence[Any], depth: int) -> Shape:
    if value_type is str:
        return Shape({"text" if _is_unicode(values) else "surrogates"})
    if value_type is int:
        ends = min(values), max(values)
        ranges = {"float": _FLOAT_INTEGERS, "signed": _SIGNED, "unsigned": _UNSIGNED}
        limits = {
            word for word, allowed in ranges.items() if not all(end in allowed for end in ends)
        }
        return Shape({"integer"}, limits)
    if value_type in (float, bool):
        return Shape({"float" if value_type is float else "boolean"})
    if value_type is list:
        return Shape(
            {"array"}, items=infer_shape(name, list(chain.from_iterable(values)), depth + 1)
        )
    if value_type is dict:
        keys = list(chain.from_iterable(values))
        if types_of(keys) <= {str}:
            return (
                _shape_of_objects(name, values, depth + 1)
                if _is_unicode(keys)
                else Shape({"surrogates"})
            )
    if value_type is ReturnedJson:
        return Shape(returned=_summarize_returned(name, values))
    if value_type is np.ndarray and not any(value.dtype.hasobject for value in values):
        # Only the length of a one-dimensional array does not affect its type.
        by_type = {(value.dtype, value.ndim == 1 or value.shape): value for value in values}
        values = list(by_type.values())
    return Shape(others={_encode_type(infer_array(name, values).type)})


def _summarize_returned(name: str, values: Sequence[ReturnedJson]) -> Returned:
    # Hashing a type is slow, and most values share one type object.
    types = {id(item.data_type): item.data_type for item in values}
    return Returned(
        infer_shape(name, [item.value for item in values]),
        set(map(_encode_type, types.values())),
        is_changed=any(item.is_changed for item in values),
        needs_text=any(item.needs_text for item in values),
    )


def _shape_of_objects(name: str, objects: Sequence[dict[str, Any]], depth: int) -> Shape:
    by_key = defaultdict(list)
    for key, value in chain.from_iterable(map(dict.items, objects)):
        by_key[key].append(value)
    shape = Shape({"object"}, width=max(map(len, objects)), narrowest=min(map(len, objects)))
    if len(by_key) > KEYS_MAX:
        shape.unnamed = infer_shape(name, list(chain.from_iterable(by_key.values())), depth)
    else:
        shape.fields = {
            key: infer_shape(f"{name}.{key}", values, depth) for key, values in by_key.items()
        }
    return shape


def _is_unicode(strings: Sequence[str]) -> bool:
    try:
        "".join(strings).encode()
    except UnicodeEncodeError:
        return False
    return True
