"""Converts Arrow columns and Python values to a given type, and rejects any lossy conversion.

`widening.py` chooses the types, and `casts.py` converts non-nested arrays.
"""

import ast
import json
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from decimal import Decimal
from itertools import chain
from typing import Any

import numpy as np
import pyarrow as pa
from pyarrow import types

from peerdisco.dataflow.columns.arrays import array_of, is_missing, values_of
from peerdisco.dataflow.columns.casts import cast, check_zones_are_kept, is_text
from peerdisco.dataflow.columns.json_types import (
    JSON,
    JsonType,
    ObjectType,
    exact_number,
    json_texts,
)
from peerdisco.dataflow.columns.nesting import (
    build_nested,
    inner_arrays,
    inner_types,
    is_extension,
    is_list,
    with_inner_arrays,
)
from peerdisco.dataflow.errors import shown
from peerdisco.dataflow.values.models import MISSING_TYPES
from peerdisco.native import types_of
from peerdisco_common.grouping import group_pairs

_FAILURES = (pa.ArrowInvalid, ValueError, TypeError, ArithmeticError, NotImplementedError)
_LISTS = (list, tuple, set, frozenset, np.ndarray)
_OWN_TYPES = {str: pa.string(), float: pa.float64(), bool: pa.bool_(), bytes: pa.binary()}


class Misfit(ValueError):
    """A value cannot be converted to the target type. `origin` names the value's own type."""

    def __init__(self, value: str, origin: str, reason: Exception) -> None:
        super().__init__(f"{value} ({reason})")
        self.origin = origin

    def within(self, name: str, kind: pa.DataType) -> str:
        """Return an error message stating that the value does not fit the named column's type."""
        return (
            f"the column {name!r} is {kind}, and a value of the type {self.origin} does not fit "
            f"it: {self}"
        )


def converted(column: Any, kind: pa.DataType) -> Any:
    """Convert an Arrow array or chunked array to the type `kind`.

    Struct fields that `kind` lacks are dropped. Raises Misfit for the first value that does not
    fit.
    """
    if column.type == kind:
        return column
    if isinstance(column, pa.ChunkedArray):
        return pa.chunked_array([converted(chunk, kind) for chunk in column.chunks], kind)
    try:
        return _convert_array(column, kind)
    except _FAILURES as error:
        misfit, reason = _first_misfit(column, lambda part: _convert_array(part, kind), error)
    try:
        value = shown(values_of(pa.chunked_array([misfit]))[0])
    except _FAILURES:  # Python cannot hold it either
        value = misfit.to_string(skip_new_lines=True)
    raise Misfit(value, str(column.type), reason)


def array_as(values: Sequence[Any], kind: pa.DataType, *, has_json: bool = False) -> pa.Array:
    """Build an Arrow array of type `kind`, converting each Python value independently.

    Pass `has_json` if the values come from JSON, whose booleans must not become numbers. Raises
    Misfit for the first value that does not fit.
    """
    try:
        return _build_array(values, kind, has_json)
    except _FAILURES as error:
        (value,), reason = _first_misfit(
            values, lambda part: _build_array(part, kind, has_json), error
        )
    raise Misfit(shown(value), type(value).__name__, reason)


def _first_misfit(values: Any, convert: Callable[[Any], Any], error: Exception) -> Any:
    # Bisect, because Arrow's errors do not say which value has failed.
    while half := len(values) // 2:
        try:
            convert(values[:half])
            values = values[half:]
        except _FAILURES:
            values = values[:half]
    try:
        convert(values)
    except _FAILURES as own:
        error = own
    return values, error


def _convert_array(array: pa.Array, kind: pa.DataType) -> pa.Array:
    if (source := array.type) == kind:
        return array
    if types.is_dictionary(kind):
        if types.is_dictionary(source):
            parts = (
                array.indices.cast(kind.index_type),
                _convert_array(array.dictionary, kind.value_type),
            )
            return pa.DictionaryArray.from_arrays(*parts, ordered=kind.ordered)
        return _convert_array(_convert_array(array, kind.value_type).dictionary_encode(), kind)
    if array.null_count == len(array):
        return pa.nulls(len(array), kind)
    if types.is_dictionary(source):
        values = array.dictionary
        if values.type == pa.string_view():  # as Polars writes it. Arrow cannot decode it.
            values = values.cast(pa.large_string())
        return _convert_array(values.take(array.indices), kind)
    if is_extension(kind) and source == kind.storage_type and kind != JSON:
        return pa.ExtensionArray.from_storage(kind, array)
    if isinstance(source, JsonType) and source != JSON:  # Polars stores JSON as large strings.
        texts = array.storage.cast(JSON.storage_type)
        return _convert_array(pa.ExtensionArray.from_storage(JSON, texts), kind)
    if is_extension(source) and _is_its_storage(source):
        return _convert_array(array.storage, kind)
    if types.is_struct(source) and types.is_struct(kind):
        children = dict(zip((field.name for field in source), inner_arrays(array), strict=True))
        _check_names(children, kind)
        absent = pa.nulls(len(array))
        inner = [_convert_array(children.get(field.name, absent), field.type) for field in kind]
        return with_inner_arrays(array, inner, kind)
    if (is_list(source) and is_list(kind)) or (types.is_map(source) and types.is_map(kind)):
        inner = list(map(_convert_array, inner_arrays(array), inner_types(kind)))
        return with_inner_arrays(array, inner, kind)
    if any(is_extension(data_type) or types.is_nested(data_type) for data_type in (source, kind)):
        return _build_array(values_of(array), kind, source == JSON)
    return cast(array, kind)


def _is_its_storage(kind: pa.DataType) -> bool:
    """Return True if an Arrow extension type's values are the same as its stored values.

    A pandas period is a counterexample, because it is stored as a number.
    """
    storage = kind.storage_type
    if kind.extension_name in ("arrow.uuid", "pandas.interval") or kind == JSON:
        return False
    return not (types.is_primitive(storage) or isinstance(kind, ObjectType))


def _check_names(given: Mapping[Any, Any], kind: pa.DataType) -> None:
    """Raise ValueError if a key matches a struct field except for case, as it would be dropped."""
    names = dict.fromkeys(field.name for field in kind)
    absent = {name.lower(): name for name in names if name not in given}
    if not absent:
        return
    for key in given:
        if key not in names and (name := absent.get(str(key).lower())) is not None:
            raise ValueError(
                f"the dictionary key {key!r} and the field {name!r} differ in their letter case"
            )


def _build_array(values: Sequence[Any], kind: pa.DataType, has_json: bool) -> pa.Array:
    classes = types_of(values) - {type(None)}
    if not classes:
        return pa.nulls(len(values), kind)
    if kind == JSON:
        return pa.ExtensionArray.from_storage(kind, json_texts(values))
    if len(classes) > 1:
        return _build_by_class(values, kind, has_json)
    (value_class,) = classes
    if value_class.__name__ in MISSING_TYPES or (
        value_class is float and not types.is_floating(kind)
    ):
        values = [None if is_missing(value) else value for value in values]
        if values.count(None) == len(values):
            return pa.nulls(len(values), kind)
    if issubclass(value_class, datetime) and types.is_temporal(kind):
        check_zones_are_kept(values, kind)
    if (
        is_extension(kind)
        and types.is_nested(kind.storage_type)
        and issubclass(value_class, (dict, list))
    ):
        return pa.ExtensionArray.from_storage(
            kind, _build_array(values, kind.storage_type, has_json)
        )
    if types.is_nested(kind):
        if value_class is np.ndarray and all(value is None or value.ndim == 1 for value in values):
            return _convert_array(array_of(values), kind)
        if value_class is str:
            return _build_array(
                [value if value is None else _parse_container(value) for value in values],
                kind,
                has_json=True,
            )
        return _build_nested_array(values, value_class, kind, has_json)
    if issubclass(value_class, (dict, list)) and is_text(kind):
        return json_texts(values).cast(kind)
    if value_class is Decimal and is_text(kind):  # in one array, all would get the same digits
        return pa.array([value if value is None else str(value) for value in values], kind)
    if has_json and value_class is bool and not (is_text(kind) or types.is_boolean(kind)):
        raise ValueError("JSON true and false cannot be converted to numbers")
    array = _build_flat_array(values, value_class)
    if array.type != kind and any(
        is_extension(value) or value.num_fields for value in (array.type, kind)
    ):
        if value_class.__name__ not in ("UUID", "Period") or not is_text(kind):
            raise ValueError("the value's type is incompatible with the column's type")
        return pa.array([value if value is None else str(value) for value in values], kind)
    return _convert_array(array, kind)


def _build_flat_array(values: Sequence[Any], value_class: type) -> pa.Array:
    """Build an Arrow array from Python values that all have the same class.

    Numbers that fit no Arrow type become strings.
    """
    if value_class in _OWN_TYPES:
        return pa.array(values, _OWN_TYPES[value_class])
    try:
        return array_of(values)
    except ValueError:
        if value_class not in (int, Decimal):
            raise
    return pa.array([value if value is None else str(value) for value in values], pa.string())


def _build_by_class(values: Sequence[Any], kind: pa.DataType, has_json: bool) -> pa.Array:
    """Convert the values of each Python class separately, since Arrow would first coerce them."""
    places = group_pairs((type(value), place) for place, value in enumerate(values))
    parts = [
        _build_array([values[index] for index in indexes], kind, has_json)
        for indexes in places.values()
    ]
    return pa.concat_arrays(parts).take(np.argsort(list(chain(*places.values()))))


def _parse_container(text: str) -> Any:
    """Parse a list or a dictionary that is written as JSON or as a Python literal."""
    try:
        value = json.loads(text, parse_float=exact_number)
    except ValueError:
        try:
            value = ast.literal_eval(_Literals().visit(ast.parse(text.strip(), mode="eval")))
        except SyntaxError, ValueError, RecursionError, MemoryError:
            value = text
    if not isinstance(value, list | dict | None):
        raise TypeError("the value is neither a list nor a dictionary")
    return value


class _Literals(ast.NodeTransformer):
    def visit_Name(self, node: ast.Name) -> ast.AST:
        return ast.Constant(float(node.id))  # nan and inf

    def visit_Set(self, _node: ast.Set) -> ast.AST:
        raise ValueError(
            "a PostgreSQL array, such as {2,1,2}, is not a set, and cannot be parsed as a Python "
            "literal"
        )


def _build_nested_array(
    values: Sequence[Any], value_class: type, kind: pa.DataType, has_json: bool
) -> pa.Array:
    is_null = pa.array([row is None for row in values])
    rows: list[Any] = [() if row is None else row for row in values]
    if types.is_struct(kind) and issubclass(value_class, Mapping):
        for keys in dict.fromkeys(map(tuple, rows)):
            _check_names(dict.fromkeys(keys), kind)
        fields = [[row.get(field.name) if row else None for row in rows] for field in kind]
    elif types.is_map(kind) and issubclass(value_class, (Mapping, *_LISTS)):
        pairs = [pair for row in rows for pair in (row.items() if hasattr(row, "items") else row)]
        if not all(isinstance(pair, tuple | list) for pair in pairs):
            raise TypeError("the value is not a list of pairs")
        fields = [[key for key, _ in pairs], [item for _, item in pairs]]
    elif is_list(kind) and issubclass(value_class, _LISTS):
        fields = [list(chain.from_iterable(rows))]
    else:
        raise TypeError("the value's type is incompatible with the column's type")
    inner = [_build_array(*pair, has_json) for pair in zip(fields, inner_types(kind), strict=True)]
    return build_nested(kind, inner, is_null, list(map(len, rows)))
