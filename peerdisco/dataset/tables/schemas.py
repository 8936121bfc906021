"""Helpers for Arrow schemas: looking up columns, merging schemas, and casting tables."""

from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager

import pyarrow as pa
from pyarrow import types

from peerdisco.dataflow.columns.conversion import Misfit, converted
from peerdisco.dataflow.columns.json_types import JSON, JsonType, ObjectType, object_of
from peerdisco.dataflow.columns.nesting import is_list
from peerdisco.dataflow.columns.widening import NoCommonType, common_type
from peerdisco.errors import BadQuery

VALUE = "value"
"""The name of the column that holds rows that are not dictionaries."""
HIDDEN = "peerdisco: "
"""The name prefix of internal columns, which users never see."""
FILLER = "peerdisco: no column"
"""A placeholder column for tables that need no columns, because SQL requires at least one."""
UNKNOWN = "peerdisco: any column"
"""A marker column for an empty dataset of unknown schema, in which any column name is valid."""

type RequiredColumns = Collection[str] | None
"""The lowercase names of the columns that later steps need, or None for all columns."""

WAS_ENUM = b"peerdisco.enum"
"""A metadata key that marks a string column that was a SQL ENUM, and has lost its sort order."""

_CANONICAL_IDS = frozenset(
    data_type.id
    for data_type in (
        pa.int32(),
        pa.int64(),
        pa.float64(),
        pa.decimal128(9),
        pa.string(),
        pa.date32(),
    )
)
"""The most common types that need no normalization. Planning a large query checks thousands."""


def lowercase_names(names: Iterable[str]) -> frozenset[str]:
    """Return the set of names in lowercase, for case-insensitive comparison as in SQL."""
    return frozenset(map(str.lower, names))


def has_only_common_types(schema: pa.Schema) -> bool:
    """Return True if all columns are numbers, strings or dates of the most common types."""
    return all(data_type.id in _CANONICAL_IDS for data_type in schema.types)


def visible_names(schema: pa.Schema) -> list[str]:
    """Return a schema's column names, excluding internal placeholder columns."""
    return [name for name in schema.names if name not in (FILLER, UNKNOWN)]


def visible_schema(schema: pa.Schema) -> pa.Schema:
    """Return the schema that users see, without placeholder columns or field metadata."""
    fields = [(name, schema.field(name).type) for name in visible_names(schema)]
    return pa.schema(fields or [(VALUE, pa.null())])


def is_wanted(name: str, wanted: RequiredColumns) -> bool:
    """Return True if the column is required. `wanted=None` means that all columns are."""
    return wanted is None or name.lower() in wanted


def narrow_schema(schema: pa.Schema, wanted: RequiredColumns) -> pa.Schema:
    """Return a schema with only the `wanted` columns, or a placeholder column if none remain."""
    wanted = None if wanted is None else frozenset(wanted)
    fields = [
        field
        for field in schema
        if field.name == UNKNOWN or (field.name != FILLER and is_wanted(field.name, wanted))
    ]
    return pa.schema(fields or [(FILLER, pa.null())])


def find_field(schema: pa.Schema, name: str) -> pa.Field:
    """Look up a column case-insensitively, raising BadQuery if it does not exist."""
    index = schema.get_field_index(name)
    if index >= 0:
        return schema.field(index)
    for field in schema:
        if field.name.lower() == name.lower():
            return field
    raise BadQuery(f"there is no column {name!r}")


def unify_schemas(schemas: Iterable[pa.Schema]) -> pa.Schema:
    """Merge schemas into one that has all their columns, widening types where necessary.

    Raises BadQuery if a column has incompatible types, or if names differ only in case.
    """
    fields: dict[str, pa.Field] = {}
    schemas = list(schemas)
    for field in (field for schema in schemas for field in schema):
        is_plain = field.type.id in _CANONICAL_IDS and field.nullable and not field.metadata
        if is_plain and field.name.lower() not in fields:
            fields[field.name.lower()] = field
            continue
        merged = fields.get(field.name.lower()) or pa.field(field.name, pa.null())
        if merged.name != field.name:
            raise BadQuery(
                f"the columns {merged.name!r} and {field.name!r} differ only in their letter case, "
                "which SQL ignores: spell them alike, or rename one"
            )
        merged = merged.with_type(common_column_type(field.name, [merged.type, field.type]))
        was_enum = WAS_ENUM in (field.metadata or {})
        fields[field.name.lower()] = merged.with_metadata({WAS_ENUM: b""}) if was_enum else merged
    if not all(UNKNOWN in schema.names for schema in schemas):
        fields.pop(UNKNOWN, None)
    return narrow_schema(pa.schema(list(fields.values()) or [(UNKNOWN, pa.null())]), None)


def common_column_type(name: str, data_types: Iterable[pa.DataType]) -> pa.DataType:
    """Return a type that can hold values of all the given types, or raise BadQuery."""
    common = pa.null()
    try:
        for data_type in data_types:
            common = common_type(
                common, _canonical_type(data_type, is_inner=False), for_sql=True, path=(name,)
            )
    except NoCommonType as error:
        first, second = error.kinds
        raise BadQuery(
            f"the column {'.'.join(error.path)!r} is {first} in some rows and {second} in others: "
            "convert its values to one type, or name the type in schema="
        ) from None
    return common


def _canonical_type(data_type: pa.DataType, *, is_inner: bool = True) -> pa.DataType:
    """Normalize an Arrow type, so that different encodings of the same values compare equal."""
    if data_type.id in _CANONICAL_IDS:
        return data_type
    if data_type in (pa.large_string(), pa.string_view(), pa.uuid(), pa.json_()):
        return pa.string()
    if data_type in (pa.large_binary(), pa.binary_view()) or types.is_fixed_size_binary(data_type):
        return pa.binary()
    if types.is_interval(data_type) or (is_inner and data_type == pa.duration("ns")):
        return pa.duration("us")  # SQL computes with nanoseconds only in whole columns
    if isinstance(data_type, JsonType):  # Polars stores JSON as large strings.
        return JSON
    if isinstance(data_type, ObjectType):
        return object_of(_canonical_type(data_type.item_type))
    if data_type == pa.bool8():
        return pa.bool_()
    if types.is_dictionary(data_type):
        return _canonical_type(data_type.value_type)
    if types.is_map(data_type):
        return pa.map_(_canonical_type(data_type.key_type), _canonical_type(data_type.item_type))
    if is_list(data_type):
        return pa.list_(_canonical_type(data_type.value_type), getattr(data_type, "list_size", -1))
    if types.is_struct(data_type):
        return pa.struct([(field.name, _canonical_type(field.type)) for field in data_type])
    return pa.float32() if types.is_float16(data_type) else data_type


def type_family(data_type: pa.DataType) -> str:
    """Return a category name that is the same for types whose values can be compared."""
    checks = types.is_integer, types.is_floating, types.is_decimal, types.is_boolean
    if any(check(data_type) for check in checks):
        return "numbers"
    if types.is_date(data_type) or types.is_timestamp(data_type):
        return "timestamps"
    return "durations" if types.is_duration(data_type) else str(data_type)


def conformed(table: pa.Table, schema: pa.Schema) -> pa.Table:
    """Cast a table to exactly this schema, filling missing columns with nulls.

    Raises BadQuery if a value does not fit its new type.
    """
    if table.schema.equals(schema, check_metadata=True):
        return table
    by_name = dict(zip(table.column_names, table.columns, strict=True))
    by_name = {name.lower(): column for name, column in by_name.items()} | by_name
    columns = []
    for field in schema:
        column = by_name.get(field.name, by_name.get(field.name.lower()))
        if column is None:
            column = pa.nulls(len(table), field.type)
        elif column.type != field.type:
            with report_invalid_values(field):
                column = converted(column, field.type)
        columns.append(column)
    return pa.Table.from_arrays(columns, schema=schema)


def empty_table(schema: pa.Schema) -> pa.Table:
    """Return a table with the given schema and no rows."""
    return pa.Table.from_arrays(
        [pa.nulls(0, data_type) for data_type in schema.types], schema=schema
    )


@contextmanager
def report_invalid_values(field: pa.Field) -> Iterator[None]:
    """Turn conversion errors in the `with` block into a BadQuery that names the column."""
    try:
        yield
    except Misfit as misfit:
        raise BadQuery(
            f"{misfit.within(field.name, field.type)}. Convert it, or name another type in schema="
        ) from None
