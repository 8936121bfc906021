"""What is known about ADBC's PostgreSQL driver."""

import re
from collections.abc import Iterator

import pyarrow as pa
from pyarrow import compute

from peerdisco.dataflow.columns.nesting import is_extension, is_list
from peerdisco.dataset.databases.drivers.checks import (
    Checks,
    Doubt,
    check_validity,
    doubt_untested,
    fields_within,
    leaf_arrays,
    suggest_cast,
)
from peerdisco.dataset.sql.engine import quoted
from peerdisco.errors import BadQuery

TYPE_KEY = b"POSTGRESQL:type"
"""The metadata in which recent drivers name the type of every field."""
_UNMAPPED_TYPE_KEY = b"ADBC:postgresql:typname"
"""The metadata in which all drivers name a type for which they have no Arrow type."""

EXACT_TYPES = frozenset(
    {
        *("bool", "int2", "int4", "int8", "oid", "float4", "float8", "numeric"),
        *("text", "varchar", "bpchar", "name", "json", "jsonb", "uuid", "bytea"),
        *("date", "time", "timestamp", "timestamptz", "interval"),
    }
)
"""The types whose values arrive exactly, except for the values that `check_values` refuses."""
_UTF8_TYPES = ("citext", "xml")
"""These arrive as the bytes of their text, so `schema=` can restore them."""

_SQL_TYPES = {
    **dict.fromkeys((pa.int16(), pa.int32(), pa.int64()), "bigint"),
    pa.bool_(): "boolean",
    pa.float32(): "float",
    pa.float64(): "double",
    pa.binary(): "blob",
    pa.date32(): "date",
    pa.time64("us"): "time",
    pa.timestamp("us"): "timestamp",
    pa.timestamp("us", "UTC"): "timestamptz",
    pa.month_day_nano_interval(): "interval",
}
_DAY_MIN = -2_440_588
"""PostgreSQL's earliest date, counted from 1970. The driver wraps infinity to below that."""
_DAY_US = 86_400_000_000
_UNCONVERTED_VALUE = re.compile(r"ReadRecord failed|would overflow when converting")
_FAILED_CAST = re.compile(r"ERROR: +(invalid input|cannot cast|.*out of range|numeric field)")


class PostgresChecks(Checks):
    """Accepts the tested types, enums, and composite types that consist of these."""

    def find_doubts(self, field: pa.Field) -> Iterator[Doubt]:
        return _find_doubts_within(field, field)

    def check_values(self, field: pa.Field, column: pa.Array, _rows_before: int) -> None:
        check_validity(field.name, column)
        leaves = (inner for inner in fields_within(field) if not inner.type.num_fields)
        for leaf, array in zip(leaves, leaf_arrays(column), strict=True):
            if _has_wrapped_times(array):
                problem = "infinite or very late dates, which the driver moves to the distant past"
            elif _get_type_name(leaf) == "oid" and _find_least(array) < 0:
                problem = "a large oid, which the driver makes negative"
            else:
                continue
            raise BadQuery(f"the column {field.name!r} has {problem}. {suggest_cast(field.name)}")

    def explain_error(self, message: str, schema: pa.Schema) -> str:
        if _FAILED_CAST.search(message):
            return f"the statement has failed to convert a value: {message}"
        if not _UNCONVERTED_VALUE.search(message):
            return ""
        # The driver does not name the column, but only these types can fail.
        suspects = [
            field.name
            for field in schema
            if field.type.num_fields or pa.types.is_interval(field.type)
        ]
        names = " or ".join(map(repr, suspects or schema.names))
        return (
            f"the driver cannot convert a value in the column {names}: {message}. Cast the column "
            "to varchar in the statement"
        )


def _find_doubts_within(column: pa.Field, field: pa.Field) -> Iterator[Doubt]:
    """Yield the doubts about a field's members first, because `schema=` may not overrule them."""
    for number in range(field.type.num_fields):
        member = field.type.field(number)
        for doubt in _find_doubts_within(column, member):
            yield _apply_to_member(doubt, member.name)
    if own_doubt := _find_doubt(column, field):
        yield own_doubt


def _apply_to_member(doubt: Doubt, name: str) -> Doubt:
    """Return a doubt that judges only the declared type of a list's items or a struct's member."""

    def accepts(declared: pa.DataType) -> bool:
        if pa.types.is_struct(declared):
            members = (member for member in declared if member.name.lower() == name.lower())
            return all(doubt.accepts(member.type) for member in members)
        return doubt.accepts(declared.value_type if is_list(declared) else declared)

    return Doubt(doubt.problem, accepts)


def _find_doubt(column: pa.Field, field: pa.Field) -> Doubt | None:
    """Return the doubt about a field within a column, without regard to its own fields."""
    name = column.name
    kind = field.type
    type_name = _get_type_name(field)
    if is_list(kind):
        return Doubt(
            f"the column {name!r} has arrays, which the driver flattens if they have several "
            f"dimensions. Convert them with to_json({quoted(name)}) in the statement, or accept "
            f"flat lists by naming their type, as in {_suggest_schema(column)}",
            lambda _: True,
        )
    if pa.types.is_struct(kind) and type_name == "record":
        return Doubt(
            f"the driver cannot read the anonymous records in the column {name!r}. Convert them "
            f"with to_json({quoted(name)}) in the statement"
        )
    # A string of any other type is an enum, or a domain over text.
    if pa.types.is_struct(kind) or pa.types.is_string(kind):
        return None
    return _doubt_plain_type(column, type_name, kind)


def _doubt_plain_type(column: pa.Field, type_name: str, kind: pa.DataType) -> Doubt | None:
    name = column.name
    is_internal = getattr(kind, "storage_type", kind) == pa.binary() and type_name != "bytea"
    if type_name in EXACT_TYPES and not is_internal:  # Older drivers do not convert a `uuid`.
        return None
    cast = suggest_cast(name)
    if type_name == "money":
        as_decimal = suggest_cast(name, "numeric")
        as_decimal += f", and name its type, as in schema={{{name!r}: 'decimal(18, 2)'}}"
        return Doubt(
            f"the column {name!r} has amounts of money, whose decimal point the driver drops. "
            + (cast if column.type.num_fields else as_decimal)
        )
    if type_name in _UTF8_TYPES:
        return Doubt(
            f"the driver returns bytes for the {type_name} values in the column {name!r}. {cast}",
            lambda _: True,
        )
    if type_name:
        return doubt_untested(name, type_name, kind)
    if not pa.types.is_int64(kind):
        return None
    return Doubt(
        f"the driver is too old to tell whether the column {name!r} has integers or money, whose "
        "decimal point it drops. Upgrade adbc-driver-postgresql to 1.13 or later, or cast money to "
        "numeric in the statement. Only if the column has no money, name its type, as in "
        + _suggest_schema(column),
        lambda _: True,
    )


def _suggest_schema(column: pa.Field) -> str:
    return f"schema={{{column.name!r}: {_name_sql_type(column.type)!r}}}"


def _name_sql_type(kind: pa.DataType) -> str:
    """Return the name by which `schema=` keeps one of the driver's Arrow types."""
    if is_list(kind):
        return f"{_name_sql_type(kind.value_type)}[]"
    if pa.types.is_struct(kind):
        members = (f"{quoted(field.name)} {_name_sql_type(field.type)}" for field in kind)
        return f"struct({', '.join(members)})"
    return "varchar" if is_extension(kind) else _SQL_TYPES.get(kind, "varchar")


def _get_type_name(field: pa.Field) -> str:
    """Return PostgreSQL's name of a field's type, or "" if the driver is too old to report it."""
    metadata = field.metadata or {}
    type_name: bytes = metadata.get(TYPE_KEY) or metadata.get(_UNMAPPED_TYPE_KEY, b"")
    return type_name.decode(errors="replace")


def _has_wrapped_times(array: pa.Array) -> bool:
    if pa.types.is_date32(array.type):
        return _find_least(array) < _DAY_MIN
    return pa.types.is_timestamp(array.type) and _find_least(array) < _DAY_MIN * _DAY_US


def _find_least(array: pa.Array) -> int:
    """Return the smallest of the integers in which an array stores its values, or 0."""
    least: int | None = compute.min(array.view(f"int{array.type.bit_width}")).as_py()
    return least or 0
