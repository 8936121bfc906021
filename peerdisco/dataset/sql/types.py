"""How the types of columns reach DuckDB and come back unchanged.

A value that DuckDB would change or refuse is *hidden* in a struct, whose only field is named after
its type. SQL can carry it anywhere, and the type of a result shows where it went. `uses.py` refuses
SQL that would look inside.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from functools import lru_cache
from hashlib import blake2b
from itertools import repeat
from typing import Any

import pyarrow as pa
from duckdb.sqltypes import DuckDBPyType
from pyarrow import types

from peerdisco.dataflow.columns.conversion import converted
from peerdisco.dataflow.columns.json_types import JSON, object_of
from peerdisco.dataflow.columns.nesting import (
    inner_arrays,
    inner_types,
    is_extension,
    nested,
    with_inner_arrays,
    with_inner_types,
)
from peerdisco.dataflow.columns.widening import SQL_DIGITS_MAX
from peerdisco.errors import BadQuery

TYPES_MAX = 1024
"""For how many types a process remembers what DuckDB gets."""
AS_TEXT = ("UUID", "JSON", "ENUM(", "BIT", "BIGNUM", "VARIANT", "TIME WITH")
"""Types of SQL that would not come back from Arrow as they went."""
CODED_TEXT = pa.dictionary(pa.int32(), pa.string())
"""Texts as Parquet's reader gives its dictionaries."""

_TEXT_ENCODINGS = (CODED_TEXT, pa.string_view(), pa.large_string())
_GARBLED = ("BIT", "BIGNUM", "VARIANT", "TIME WITH")
_HIDDEN, _RENAMED = "peerdisco: hidden ", "peerdisco: field "


def is_hidden(kind: pa.DataType) -> bool:
    """Whether DuckDB lacks a type, or would take its values for the numbers that store them."""
    if types.is_decimal(kind):
        return types.is_decimal256(kind) or not 0 <= kind.scale <= kind.precision
    is_number = is_extension(kind) and types.is_primitive(kind.storage_type)
    return bool(is_number or kind == pa.duration("ns"))


def unnameable(kind: pa.DataType) -> list[str]:
    """The fields of a struct that SQL cannot name, or cannot tell from another."""
    names = [field.name for field in kind] if types.is_struct(kind) else []
    counts = Counter(map(str.lower, names))
    return [name for name in names if not name or "\0" in name or counts[name.lower()] > 1]


@lru_cache(TYPES_MAX)
def fed_type(kind: pa.DataType) -> pa.DataType:
    """The type in which DuckDB gets the values of another."""
    if kind == JSON:
        return pa.json_()
    if is_hidden(kind):
        name = _HIDDEN + blake2b(pa.schema({"": kind}).serialize(), digest_size=8).hexdigest()
        return pa.struct({name: _carrier(kind)})
    if is_extension(kind):
        return fed_type(kind.storage_type)
    if odd := set(unnameable(kind)):
        names = (_renamed(field.name) if field.name in odd else field.name for field in kind)
        return pa.struct(zip(names, map(fed_type, inner_types(kind)), strict=True))
    return with_inner_types(kind, list(map(fed_type, inner_types(kind))))


def _carrier(kind: pa.DataType) -> pa.DataType:
    if is_extension(kind):
        return kind.storage_type
    if types.is_decimal256(kind):
        return pa.binary(kind.byte_width)
    return pa.decimal128(SQL_DIGITS_MAX) if types.is_decimal128(kind) else pa.int64()


def fed_schema(schema: pa.Schema) -> pa.Schema:
    """The schema in which DuckDB gets tables."""
    return pa.schema((fed_name(field.name), fed_type(field.type)) for field in schema)


def with_encodings(schema: pa.Schema, given: pa.Schema) -> pa.Schema:
    """A schema with those types of another that are the same to SQL, and need no conversion."""
    if schema == given:
        return schema
    kinds = {field.name: field.type for field in given}
    return pa.schema(
        field.with_type(kind) if _encodes(kind := kinds.get(field.name), field.type) else field
        for field in schema
    )


def _encodes(given: pa.DataType | None, kind: pa.DataType) -> bool:
    if given is not None and (types.is_decimal32(given) or types.is_decimal64(given)):
        return bool(kind == pa.decimal128(given.precision, given.scale) and not is_hidden(kind))
    return kind == pa.string() and given in _TEXT_ENCODINGS


def fed(array: Any) -> Any:
    """Give an array its `fed_type`."""
    if (kind := fed_type(own := array.type)) == own:
        return array
    if own == JSON:
        return pa.ExtensionArray.from_storage(kind, array.storage)
    if is_hidden(own):
        return nested(kind, [array.view(_carrier(own))], array.is_null())
    if is_extension(own):
        return fed(array.storage)
    return with_inner_arrays(array, list(map(fed, inner_arrays(array))), kind)


def restored(array: Any, kind: pa.DataType) -> Any:
    """Undo `fed` for what DuckDB has returned. Raises Misfit."""
    if fed_type(kind) == kind or array.null_count == len(array):
        return converted(array, kind)
    if is_hidden(kind):
        if not types.is_struct(array.type):  # see `uses.computable`
            return converted(array, kind)
        array = inner_arrays(array)[0].cast(_carrier(kind))
        if not is_extension(kind):
            return array.view(kind)
    if is_extension(kind):
        return pa.ExtensionArray.from_storage(kind, restored(array, kind.storage_type))
    inner = list(map(restored, inner_arrays(array), inner_types(kind)))
    return with_inner_arrays(array, inner, kind)


def result_type(made: pa.DataType, kind: DuckDBPyType, read: Collection[Any]) -> pa.DataType:
    """The type for a result, given those within the columns that it has `read`. Raises BadQuery."""
    if str(kind) == "JSON" and JSON in read:
        return JSON
    if str(kind).startswith(_GARBLED) and not str(kind).endswith("]"):
        raise BadQuery(f"a {kind} within a list or a struct would be garbled: cast it to varchar")
    if not (inner := inner_types(made)):
        return made
    if types.is_struct(made) and made[0].name.startswith(_HIDDEN):
        return next(one for one in read if is_hidden(one) and fed_type(one)[0].name == made[0].name)
    kinds = [one for _, one in kind.children if isinstance(one, DuckDBPyType)]
    made = with_inner_types(made, list(map(result_type, inner, kinds, repeat(read))))
    if types.is_struct(made):
        return pa.struct(field.with_name(own_name(field.name)) for field in made)
    is_object = types.is_map(made) and made.key_type == pa.string()
    return object_of(made.item_type) if is_object and object_of(made.item_type) in read else made


def fed_name(name: str) -> str:
    """The name under which DuckDB gets a column."""
    return _renamed(name) if not name or "\0" in name else name


def _renamed(name: str) -> str:
    return _RENAMED + name.encode().hex()


def own_name(name: str) -> str:
    """The name of a column or a field that DuckDB has returned."""
    is_renamed = name.startswith(_RENAMED)
    return bytes.fromhex(name.removeprefix(_RENAMED)).decode() if is_renamed else name
