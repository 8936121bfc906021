"""The one conversion of columns and of Python values to a type: nothing is lost, or it is refused.

`widening.py` chooses types, and `casts.py` converts what is not nested.
"""

from __future__ import annotations

import ast
import json
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from importlib import import_module
from itertools import chain
from typing import Any

from peerdisco.dataflow.columns.arrays import array_of, values_of
from peerdisco.dataflow.columns.casts import cast, is_text
from peerdisco.dataflow.columns.json_types import (
    JSON,
    JsonType,
    ObjectType,
    exact_number,
    json_texts,
)
from peerdisco.dataflow.columns.nesting import (
    inner_arrays,
    inner_types,
    is_extension,
    is_list,
    nested,
    with_inner_arrays,
)
from peerdisco.dataflow.errors import shown
from peerdisco.native import types_of

pa: Any = import_module("pyarrow")
np: Any = import_module("numpy")
types: Any = pa.types

_FAILURES = (pa.ArrowInvalid, ValueError, TypeError, ArithmeticError, NotImplementedError)
_LISTS = (list, tuple, set, frozenset, np.ndarray)
_OWN_TYPES = {str: pa.string(), float: pa.float64(), bool: pa.bool_(), bytes: pa.binary()}


class Misfit(ValueError):
    """A value that a type does not hold. `origin` names the value's own type."""

    def __init__(self, value: str, origin: str, reason: Exception) -> None:
        super().__init__(f"{value} ({reason})")
        self.origin = origin

    def within(self, name: str, kind: Any) -> str:
        """Say that the value does not fit a column."""
        return (
            f"the column {name!r} is {kind}, and a value of the type {self.origin} does not fit "
            f"it: {self}"
        )


def converted(column: Any, kind: Any) -> Any:
    """Give an array, chunked or not, another type. Structs keep the fields that it names.

    Raises Misfit, with the first value that does not fit.
    """
    if column.type == kind:
        return column
    if isinstance(column, pa.ChunkedArray):
        return pa.chunked_array([converted(one, kind) for one in column.chunks], kind)
    try:
        return _converted(column, kind)
    except _FAILURES as error:
        one, reason = _first_misfit(column, lambda some: _converted(some, kind), error)
    try:
        value = shown(values_of(pa.chunked_array([one]))[0])
    except _FAILURES:  # Python cannot hold it either
        value = one.to_string(skip_new_lines=True)
    raise Misfit(value, str(column.type), reason)


def array_as(values: Sequence[Any], kind: Any, *, has_json: bool = False) -> Any:
    """An array of Python values, each converted as if it were alone. Raises Misfit.

    With `has_json` they come from JSON, whose false is no number.
    """
    try:
        return _array(values, kind, has_json)
    except _FAILURES as error:
        (value,), reason = _first_misfit(values, lambda some: _array(some, kind, has_json), error)
    raise Misfit(shown(value), type(value).__name__, reason)


def _first_misfit(values: Any, convert: Callable[[Any], Any], error: Exception) -> Any:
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


def _converted(array: Any, kind: Any) -> Any:
    if (own := array.type) == kind:
        return array
    if types.is_dictionary(kind):
        if types.is_dictionary(own):
            parts = (
                array.indices.cast(kind.index_type),
                _converted(array.dictionary, kind.value_type),
            )
            return pa.DictionaryArray.from_arrays(*parts, ordered=kind.ordered)
        return _converted(_converted(array, kind.value_type).dictionary_encode(), kind)
    if array.null_count == len(array):
        return pa.nulls(len(array), kind)
    if types.is_dictionary(own):
        values = array.dictionary
        if values.type == pa.string_view():  # as Polars writes it. Arrow cannot decode it.
            values = values.cast(pa.large_string())
        return _converted(values.take(array.indices), kind)
    if is_extension(kind) and own == kind.storage_type and kind != JSON:
        return pa.ExtensionArray.from_storage(kind, array)
    if isinstance(own, JsonType) and own != JSON:  # Polars stores JSON as large strings.
        texts = array.storage.cast(JSON.storage_type)
        return _converted(pa.ExtensionArray.from_storage(JSON, texts), kind)
    if is_extension(own) and _is_its_storage(own):
        return _converted(array.storage, kind)
    if types.is_struct(own) and types.is_struct(kind):
        given = dict(zip((field.name for field in own), inner_arrays(array), strict=True))
        _check_names(given, kind)
        absent = pa.nulls(len(array))
        inner = [_converted(given.get(field.name, absent), field.type) for field in kind]
        return with_inner_arrays(array, inner, kind)
    if (is_list(own) and is_list(kind)) or (types.is_map(own) and types.is_map(kind)):
        inner = list(map(_converted, inner_arrays(array), inner_types(kind)))
        return with_inner_arrays(array, inner, kind)
    if any(is_extension(one) or types.is_nested(one) for one in (own, kind)):
        return _array(values_of(array), kind, own == JSON)
    return cast(array, kind)


def _is_its_storage(kind: Any) -> bool:
    """Whether the values of an extension are what stores them. A period is not its number."""
    storage = kind.storage_type
    if kind.extension_name in ("arrow.uuid", "pandas.interval") or kind == JSON:
        return False
    return not (types.is_primitive(storage) or isinstance(kind, ObjectType))


def _check_names(given: Mapping[Any, Any], kind: Any) -> None:
    """A key in another letter case would be left out in silence."""
    names = dict.fromkeys(field.name for field in kind)
    absent = {name.lower(): name for name in names if name not in given}
    for key in given if absent else ():
        if key not in names and (name := absent.get(str(key).lower())) is not None:
            raise ValueError(f"its key {key!r} and the field {name!r} differ in their letter case")


def _array(values: Sequence[Any], kind: Any, has_json: bool) -> Any:
    classes = types_of(values) - {type(None)}
    if not classes:
        return pa.nulls(len(values), kind)
    if kind == JSON:
        return pa.ExtensionArray.from_storage(kind, json_texts(values))
    if len(classes) > 1:
        return _by_class(values, kind, has_json)
    (own,) = classes
    if is_extension(kind) and types.is_nested(kind.storage_type) and issubclass(own, (dict, list)):
        return pa.ExtensionArray.from_storage(kind, _array(values, kind.storage_type, has_json))
    if types.is_nested(kind):
        if own is np.ndarray and all(one is None or one.ndim == 1 for one in values):
            return _converted(array_of(values), kind)
        if own is str:
            return _array(
                [one if one is None else _parsed(one) for one in values], kind, has_json=True
            )
        return _nested(values, own, kind, has_json)
    if issubclass(own, (dict, list)) and is_text(kind):
        return json_texts(values).cast(kind)
    if own is Decimal and is_text(kind):  # in one array, all would get the same digits
        return pa.array([one if one is None else str(one) for one in values], kind)
    if has_json and own is bool and not (is_text(kind) or types.is_boolean(kind)):
        raise ValueError("true and false of JSON are no numbers")
    array = _simple(values, own)
    if array.type != kind and any(
        is_extension(one) or one.num_fields for one in (array.type, kind)
    ):
        if own.__name__ not in ("UUID", "Period") or not is_text(kind):
            raise ValueError("it is of another kind")
        return pa.array([one if one is None else str(one) for one in values], kind)
    return _converted(array, kind)


def _simple(values: Sequence[Any], own: type) -> Any:
    """An array of values of one class; numbers that no array holds together are texts."""
    if own in _OWN_TYPES:
        return pa.array(values, _OWN_TYPES[own])
    try:
        return array_of(values)
    except ValueError:
        if own not in (int, Decimal):
            raise
    return pa.array([one if one is None else str(one) for one in values], pa.string())


def _by_class(values: Sequence[Any], kind: Any, has_json: bool) -> Any:
    """Convert the values of each class by themselves, since Arrow would make them alike first."""
    places: dict[type, list[int]] = defaultdict(list)
    for place, value in enumerate(values):
        places[type(value)].append(place)
    parts = [_array([values[n] for n in some], kind, has_json) for some in places.values()]
    return pa.concat_arrays(parts).take(np.argsort(list(chain(*places.values()))))


def _parsed(text: str) -> Any:
    """A list or a dictionary, as JSON or as Python prints it."""
    try:
        value = json.loads(text, parse_float=exact_number)
    except ValueError:
        try:
            value = ast.literal_eval(_Literals().visit(ast.parse(text.strip(), mode="eval")))
        except (SyntaxError, ValueError, RecursionError, MemoryError):
            value = text
    if not isinstance(value, list | dict | None):
        raise TypeError("it is neither a list nor a dictionary")
    return value


class _Literals(ast.NodeTransformer):
    def visit_Name(self, node: ast.Name) -> ast.AST:
        return ast.Constant(float(node.id))  # nan and inf

    def visit_Set(self, _node: ast.Set) -> ast.AST:
        raise ValueError("an array of PostgreSQL, such as {2,1,2}, is no set")


def _nested(values: Sequence[Any], own: type, kind: Any, has_json: bool) -> Any:
    is_null = pa.array([one is None for one in values])
    rows: list[Any] = [() if one is None else one for one in values]
    if types.is_struct(kind) and issubclass(own, Mapping):
        for keys in dict.fromkeys(map(tuple, rows)):
            _check_names(dict.fromkeys(keys), kind)
        fields = [[one.get(field.name) if one else None for one in rows] for field in kind]
    elif types.is_map(kind) and issubclass(own, (Mapping, *_LISTS)):
        pairs = [pair for one in rows for pair in (one.items() if hasattr(one, "items") else one)]
        if not all(isinstance(pair, tuple | list) for pair in pairs):
            raise TypeError("it is no list of pairs")
        fields = [[key for key, _ in pairs], [item for _, item in pairs]]
    elif is_list(kind) and issubclass(own, _LISTS):
        fields = [list(chain.from_iterable(rows))]
    else:
        raise TypeError("it is of another kind")
    inner = [_array(*pair, has_json) for pair in zip(fields, inner_types(kind), strict=True)]
    return nested(kind, inner, is_null, list(map(len, rows)))
