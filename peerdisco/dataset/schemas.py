"""The types of a dataset's columns: how they widen, and how a table is made to have them."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

import numpy as np
import pyarrow as pa
from pyarrow import types

from peerdisco.errors import BadQuery

VALUE = "value"
"""The column of rows that are no dictionaries."""
FILLER = "peerdisco: no column"
"""Stands in where no column is needed, since SQL has no tables without any."""
UNKNOWN = "peerdisco: any column"
"""Marks a dataset with neither rows nor a schema, which has whatever columns a step asks for."""

Wanted = Collection[str] | None
"""Names in lower case, since SQL ignores the case; None for all columns."""

DECIMAL_DIGITS_MAX = 38
_INTERVAL = np.dtype([("months", "i4"), ("days", "i4"), ("nanoseconds", "i8")])
_DAY_MICROSECONDS = 86_400_000_000


def names_of(schema: pa.Schema) -> list[str]:
    """The names of the columns that users see."""
    return [name for name in schema.names if name not in (FILLER, UNKNOWN)]


def visible(schema: pa.Schema) -> pa.Schema:
    """The schema of a result."""
    return pa.schema([*map(schema.field, names_of(schema))] or [(VALUE, pa.null())])


def is_wanted(name: str, wanted: Wanted) -> bool:
    """Whether a column is among the wanted ones."""
    return wanted is None or name.lower() in wanted


def narrowed(schema: pa.Schema, wanted: Wanted) -> pa.Schema:
    """Leave out the columns that are not wanted."""
    fields = [
        field
        for field in schema
        if field.name == UNKNOWN or (field.name != FILLER and is_wanted(field.name, wanted))
    ]
    return pa.schema(fields or [(FILLER, pa.null())])


def field_of(schema: pa.Schema, name: str) -> pa.Field:
    """Find a column as SQL does. Raises BadQuery."""
    for field in schema:
        if field.name.lower() == name.lower():
            return field
    raise BadQuery(f"there is no column {name!r}")


def unified(schemas: Iterable[pa.Schema]) -> pa.Schema:
    """The schema that has all these columns and holds all their values. Raises BadQuery."""
    found: dict[str, tuple[str, pa.DataType]] = {}
    schemas = list(schemas)
    for field in (field for schema in schemas for field in schema):
        name, kind = found.get(field.name.lower(), (field.name, pa.null()))
        if name != field.name:
            raise BadQuery(
                f"the columns {name!r} and {field.name!r} differ only in their letter case, which "
                "SQL ignores: spell them alike, or rename one"
            )
        found[name.lower()] = name, _common(name, kind, _plain(field.type, is_inner=False))
    if not all(UNKNOWN in schema.names for schema in schemas):
        found.pop(UNKNOWN, None)
    return narrowed(pa.schema(list(found.values()) or [(UNKNOWN, pa.null())]), None)


def _plain(kind: pa.DataType, *, is_inner: bool = True) -> pa.DataType:
    """The one type that stands for all encodings of the same values."""
    if kind in (pa.large_string(), pa.string_view(), pa.uuid(), pa.json_()):
        return pa.string()
    if kind in (pa.large_binary(), pa.binary_view()) or types.is_fixed_size_binary(kind):
        return pa.binary()
    if types.is_interval(kind) or (is_inner and kind == pa.duration("ns")):
        return pa.duration("us")  # `Engine` guards only whole columns from losing nanoseconds
    if types.is_dictionary(kind):
        return _plain(kind.value_type)
    if types.is_map(kind):
        return pa.map_(_plain(kind.key_type), _plain(kind.item_type))
    if _is_list(kind):
        return pa.list_(_plain(kind.value_type), getattr(kind, "list_size", -1))
    if types.is_struct(kind):
        return pa.struct([(field.name, _plain(field.type)) for field in kind])
    return pa.float32() if types.is_float16(kind) else kind


def _is_list(kind: pa.DataType) -> bool:
    return bool(types.is_list(kind) or types.is_large_list(kind) or types.is_fixed_size_list(kind))


def _common(name: str, one: pa.DataType, other: pa.DataType) -> pa.DataType:
    both = one, other
    if one == other or any(map(types.is_null, both)):
        return other if types.is_null(one) else one
    if all(map(_is_list, both)):
        return pa.list_(_common(name, one.value_type, other.value_type))
    if all(map(types.is_struct, both)):
        inner = {field.name: field.type for field in one}
        for field in other:
            known = inner.get(field.name, pa.null())
            inner[field.name] = _common(f"{name}.{field.name}", known, field.type)
        return pa.struct(inner)
    if all(types.is_timestamp(kind) and kind.tz for kind in both) and one.tz != other.tz:
        return _common(name, pa.timestamp(one.unit, "UTC"), pa.timestamp(other.unit, "UTC"))
    if family(one) == family(other) == "numbers" and (wider := _common_number(one, other)):
        return wider
    if one.id == other.id and getattr(one, "tz", None) == getattr(other, "tz", None):
        units = ["s", "ms", "us", "ns"]
        if hasattr(one, "unit"):
            return max(both, key=lambda kind: units.index(kind.unit))
    first, second = sorted(map(str, both))
    raise BadQuery(
        f"the column {name!r} is {first} in some rows and {second} in others: convert its values "
        "to one type, or name that in schema="
    )


def _common_number(*both: pa.DataType) -> pa.DataType | None:
    has_floats = any(map(types.is_floating, both))
    if not any(map(types.is_decimal, both)):
        return pa.float64() if has_floats else pa.int64()
    scale = max(getattr(kind, "scale", 0) for kind in both)
    whole = max(getattr(kind, "precision", 20) - getattr(kind, "scale", 0) for kind in both)
    return None if has_floats else pa.decimal128(min(whole + scale, DECIMAL_DIGITS_MAX), scale)


def family(kind: pa.DataType) -> str:
    """A word for the types whose values can equal each other."""
    checks = types.is_integer, types.is_floating, types.is_decimal, types.is_boolean
    if any(check(kind) for check in checks):
        return "numbers"
    if types.is_date(kind) or types.is_timestamp(kind):
        return "moments"
    return "durations" if types.is_duration(kind) else str(kind)


def conformed(table: pa.Table, schema: pa.Schema) -> pa.Table:
    """Give a table exactly this schema, with nulls for missing columns. Raises BadQuery."""
    if table.schema.equals(schema, check_metadata=True):
        return table
    given = dict(zip(table.column_names, table.columns, strict=True))
    columns = [
        _cast(field, given[field.name]) if field.name in given else pa.nulls(len(table), field.type)
        for field in schema
    ]
    return pa.Table.from_arrays(columns, schema=schema)


def empty(schema: pa.Schema) -> pa.Table:
    """A table without rows."""
    return pa.Table.from_arrays([pa.nulls(0, kind) for kind in schema.types], schema=schema)


def _cast(field: pa.Field, column: Any) -> Any:
    if column.type == field.type:
        return column
    if column.null_count == len(column):
        return pa.nulls(len(column), field.type)
    try:
        if _needs_converting(column.type):
            column = _converted(column.combine_chunks())
        return _without_loss(column, field.type)
    except (pa.ArrowInvalid, pa.ArrowNotImplementedError, pa.ArrowTypeError) as error:
        raise BadQuery(
            f"the column {field.name!r} is {field.type}, and a value of the type {column.type} "
            f"does not fit it: {error}"
        ) from None


def _without_loss(column: Any, kind: pa.DataType) -> Any:
    """Cast, and also refuse what Arrow takes for safe: 5 as true, noon as a day, 1.239 as 1.24."""
    if types.is_floating(column.type) and types.is_decimal(kind):
        column = column.cast(pa.string())
    made = column.cast(kind)
    is_coarse = types.is_boolean(kind) or types.is_date(kind)
    if is_coarse and family(column.type) == family(kind) and made.cast(column.type) != column:
        raise pa.ArrowInvalid("it would change")
    return made


def _needs_converting(kind: pa.DataType) -> bool:
    inner = (kind.field(number).type for number in range(kind.num_fields))
    return types.is_interval(kind) or kind == pa.uuid() or any(map(_needs_converting, inner))


def _converted(array: Any) -> Any:
    """Convert the intervals and UUIDs at any depth, which Arrow cannot cast."""
    if not _needs_converting(kind := array.type):
        return array
    if types.is_interval(kind):
        return _durations(array)
    if kind == pa.uuid():
        return pa.array([one and str(one) for one in array.to_pylist()], pa.string())
    if types.is_struct(kind):
        return array.from_arrays(
            [*map(_converted, array.flatten())], kind.names, mask=array.is_null()
        )
    if types.is_fixed_size_list(kind):
        array = array.cast(pa.list_(kind.value_type))
    inner = (array.keys, array.items) if types.is_map(kind) else (array.values,)
    offsets = pa.array(array.offsets.to_numpy())  # Arrow takes no mask with those of a slice
    return array.from_arrays(offsets, *map(_converted, inner), mask=array.is_null())


def _durations(intervals: Any) -> Any:
    """Convert the intervals that DuckDB makes of durations, which Parquet could not store."""
    start = intervals.offset * _INTERVAL.itemsize
    parts = np.frombuffer(intervals.buffers()[1], _INTERVAL, len(intervals), start)
    missing = intervals.is_null().to_numpy(zero_copy_only=False)
    if parts["months"][~missing].any():
        raise pa.ArrowInvalid("months have no fixed length; count them with date_diff")
    total = parts["days"].astype("i8") * _DAY_MICROSECONDS + parts["nanoseconds"] // 1000
    return pa.array(total, pa.duration("us"), mask=missing)
