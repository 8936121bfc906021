"""Conversion of Arrow types for DuckDB, so that columns survive the round trip unchanged.

A value that DuckDB would alter or reject is *hidden*: wrapped in a struct whose only field is named
after the original type. SQL can move such a value around, and the result type shows where to unwrap
it. `uses.py` rejects SQL that would compute with a hidden value.
"""

from collections import Counter
from collections.abc import Collection
from functools import lru_cache
from hashlib import blake2b
from itertools import repeat
from typing import Any

import pyarrow as pa
from duckdb.sqltypes import DuckDBPyType
from pyarrow import compute, types

from peerdisco.dataflow.columns.conversion import converted
from peerdisco.dataflow.columns.json_types import JSON, object_of
from peerdisco.dataflow.columns.nesting import (
    build_nested,
    inner_arrays,
    inner_types,
    is_extension,
    with_inner_arrays,
    with_inner_types,
)
from peerdisco.dataflow.columns.widening import SQL_DIGITS_MAX
from peerdisco.errors import BadQuery

TYPES_MAX = 1024
"""The number of type conversions that each process caches."""
AS_TEXT = ("UUID", "JSON", "ENUM(", "BIT", "BIGNUM", "VARIANT", "TIME WITH")
"""SQL types that are cast to strings, because they would not survive a round trip via Arrow."""
CODED_TEXT = pa.dictionary(pa.int32(), pa.string())
"""The type of the dictionary-encoded strings that the Parquet reader produces."""

_TEXT_ENCODINGS = (CODED_TEXT, pa.string_view(), pa.large_string())
_GARBLED = ("BIT", "BIGNUM", "VARIANT", "TIME WITH")
_HIDDEN = "peerdisco: hidden "
_RENAMED = "peerdisco: field "


def is_hidden(data_type: pa.DataType) -> bool:
    """Return True if DuckDB lacks this Arrow type or would misinterpret its values."""
    if types.is_decimal(data_type):
        return types.is_decimal256(data_type) or not 0 <= data_type.scale <= data_type.precision
    is_number = is_extension(data_type) and types.is_primitive(data_type.storage_type)
    return bool(is_number or data_type == pa.duration("ns"))


def unnameable_fields(data_type: pa.DataType) -> list[str]:
    """Return the struct field names that are invalid in SQL, or that differ only in case."""
    names = [field.name for field in data_type] if types.is_struct(data_type) else []
    counts = Counter(map(str.lower, names))
    return [name for name in names if not name or "\0" in name or counts[name.lower()] > 1]


@lru_cache(TYPES_MAX)
def to_duckdb_type(data_type: pa.DataType) -> pa.DataType:
    """Return the Arrow type in which values of `data_type` are passed to DuckDB."""
    if data_type == JSON:
        return pa.json_()
    if is_hidden(data_type):
        name = _HIDDEN + blake2b(pa.schema({"": data_type}).serialize(), digest_size=8).hexdigest()
        return pa.struct({name: _storage_type(data_type)})
    if is_extension(data_type):
        return to_duckdb_type(data_type.storage_type)
    odd = set(unnameable_fields(data_type))
    if odd:
        names = (
            _escape_name(field.name) if field.name in odd else field.name for field in data_type
        )
        return pa.struct(zip(names, map(to_duckdb_type, inner_types(data_type)), strict=True))
    return with_inner_types(data_type, list(map(to_duckdb_type, inner_types(data_type))))


def _storage_type(data_type: pa.DataType) -> pa.DataType:
    if is_extension(data_type):
        return data_type.storage_type
    if types.is_decimal256(data_type):
        return pa.binary(data_type.byte_width)
    return pa.decimal128(SQL_DIGITS_MAX) if types.is_decimal128(data_type) else pa.int64()


def to_duckdb_schema(schema: pa.Schema) -> pa.Schema:
    """Return the schema in which tables of `schema` are passed to DuckDB."""
    return pa.schema((to_duckdb_name(field.name), to_duckdb_type(field.type)) for field in schema)


def with_encodings(schema: pa.Schema, actual: pa.Schema) -> pa.Schema:
    """Return `schema` with the column encodings of `actual`, to avoid unnecessary casts.

    Only encodings that DuckDB can read directly are adopted.
    """
    if schema == actual:
        return schema
    encodings = {field.name: field.type for field in actual}
    fields = []
    for field in schema:
        encoding = encodings.get(field.name)
        fields.append(field.with_type(encoding) if _encodes(encoding, field.type) else field)
    return pa.schema(fields)


def _encodes(actual: pa.DataType | None, data_type: pa.DataType) -> bool:
    if actual is not None and (types.is_decimal32(actual) or types.is_decimal64(actual)):
        return bool(
            data_type == pa.decimal128(actual.precision, actual.scale) and not is_hidden(data_type)
        )
    return data_type == pa.string() and actual in _TEXT_ENCODINGS


def to_duckdb_array(array: Any) -> Any:
    """Convert an Arrow array to the type in which it is passed to DuckDB."""
    original = array.type
    target = to_duckdb_type(original)
    if target == original:
        return array
    if original == JSON:
        return pa.ExtensionArray.from_storage(target, array.storage)
    if is_hidden(original):
        return build_nested(target, [array.view(_storage_type(original))], array.is_null())
    if is_extension(original):
        return to_duckdb_array(array.storage)
    return with_inner_arrays(array, list(map(to_duckdb_array, inner_arrays(array))), target)


def from_duckdb_array(array: Any, data_type: pa.DataType) -> Any:
    """Convert an array from DuckDB back to its original type, raising Misfit on failure."""
    if to_duckdb_type(data_type) == data_type or array.null_count == len(array):
        return converted(array, data_type)
    if is_hidden(data_type):
        if not types.is_struct(array.type):  # see `uses.computable_schema`
            return converted(array, data_type)
        array = inner_arrays(array)[0].cast(_storage_type(data_type))
        if not is_extension(data_type):
            return array.view(data_type)
    if is_extension(data_type):
        return pa.ExtensionArray.from_storage(
            data_type, from_duckdb_array(array, data_type.storage_type)
        )
    inner = list(map(from_duckdb_array, inner_arrays(array), inner_types(data_type)))
    return with_inner_arrays(array, inner, data_type)


def check_range(name: str, array: Any, sql_type: DuckDBPyType) -> None:
    """Raise BadQuery if a column from DuckDB has a value that its Arrow type does not allow."""
    if _has_narrower_range(array.type) and (not _is_valid(array) or _has_wrapped(array, sql_type)):
        raise BadQuery(
            f"the column {name!r} has a value that a dataset cannot store, such as the time "
            "24:00:00 or an integer of 39 digits: cast it to varchar"
        )


def has_infinite_nanoseconds(array: Any) -> bool:
    """Return True if an array contains a nanosecond timestamp that DuckDB treats as infinity.

    Nested values are checked too.
    """
    if inner_types(array.type):
        return any(map(has_infinite_nanoseconds, inner_arrays(array)))
    if not (types.is_timestamp(array.type) and array.type.unit == "ns"):
        return False
    ends = compute.min_max(array.view(pa.int64())).as_py().values()
    return any(abs(end or 0) == (1 << 63) - 1 for end in ends)


def _is_valid(array: Any) -> bool:
    try:
        array.validate(full=True)
    except pa.ArrowInvalid:
        return False
    return True


def _has_wrapped(array: Any, sql_type: DuckDBPyType) -> bool:
    """Return True if a UHUGEINT value from DuckDB has overflowed into a negative decimal.

    This happens for values of 2^127 or more.
    """
    if str(sql_type) == "UHUGEINT":
        return bool(compute.any(compute.less(array, pa.scalar(0, array.type))).as_py())
    if "UHUGEINT" not in str(sql_type) or not inner_types(array.type):
        return False
    return any(map(_has_wrapped, inner_arrays(array), _inner_sql_types(sql_type)))


def _inner_sql_types(sql_type: DuckDBPyType) -> list[DuckDBPyType]:
    return [child for _, child in sql_type.children if isinstance(child, DuckDBPyType)]


@lru_cache(TYPES_MAX)
def _has_narrower_range(data_type: pa.DataType) -> bool:
    """Return True if DuckDB can produce values that are out of range for this Arrow type.

    That applies to a type that contains a time, or a nested HUGEINT, which DuckDB returns as a
    decimal.
    """
    return types.is_time(data_type) or any(
        inner == pa.decimal128(SQL_DIGITS_MAX) or _has_narrower_range(inner)
        for inner in inner_types(data_type)
    )


def result_type(
    result: pa.DataType, sql_type: DuckDBPyType, input_types: Collection[Any]
) -> pa.DataType:
    """Return the Arrow type of a SQL result, restoring types that were wrapped for DuckDB.

    `input_types` are all types in the columns that the statement reads. Raises BadQuery if the
    result cannot be represented.
    """
    if str(sql_type) == "JSON" and JSON in input_types:
        return JSON
    if str(sql_type).startswith(_GARBLED) and not str(sql_type).endswith("]"):
        raise BadQuery(
            f"a {sql_type} within a list or a struct would be garbled: cast it to varchar"
        )
    if types.is_map(result) and types.is_null(result.key_type):
        raise BadQuery("an empty map has no key type: cast it, as in map()::map(varchar, int)")
    inner = inner_types(result)
    if not inner:
        return result
    if types.is_struct(result) and result[0].name.startswith(_HIDDEN):
        return next(
            original
            for original in input_types
            if is_hidden(original) and to_duckdb_type(original)[0].name == result[0].name
        )
    children = _inner_sql_types(sql_type)
    result = with_inner_types(result, list(map(result_type, inner, children, repeat(input_types))))
    if types.is_struct(result):
        return pa.struct(field.with_name(from_duckdb_name(field.name)) for field in result)
    is_object = types.is_map(result) and result.key_type == pa.string()
    return (
        object_of(result.item_type)
        if is_object and object_of(result.item_type) in input_types
        else result
    )


def to_duckdb_name(name: str) -> str:
    """Escape a column name that DuckDB would reject, and return other names unchanged."""
    return _escape_name(name) if not name or "\0" in name else name


def _escape_name(name: str) -> str:
    return _RENAMED + name.encode().hex()


def from_duckdb_name(name: str) -> str:
    """Restore the original name of a column or field that was escaped for DuckDB."""
    is_renamed = name.startswith(_RENAMED)
    return bytes.fromhex(name.removeprefix(_RENAMED)).decode() if is_renamed else name
