"""The correspondence between PostgreSQL types and Arrow types."""

from dataclasses import dataclass

import pyarrow as pa
from pyarrow import types

from peerdisco.dataflow.columns.json_types import JSON, ObjectType
from peerdisco.dataflow.columns.nesting import is_extension, is_list
from peerdisco.dataflow.columns.widening import SQL_DIGITS_MAX
from peerdisco.dataset.databases.postgres.connecting import Connection
from peerdisco.errors import BadQuery

ARROW_TYPES = {
    "bool": pa.bool_(),
    "int2": pa.int16(),
    "int4": pa.int32(),
    "int8": pa.int64(),
    "float4": pa.float32(),
    "float8": pa.float64(),
    "text": pa.string(),
    "bytea": pa.binary(),
    "date": pa.date32(),
    "time": pa.time64("us"),
    "timestamp": pa.timestamp("us"),
    "timestamptz": pa.timestamp("us", "UTC"),
    "interval": pa.duration("us"),
    "json": JSON,
    "jsonb": JSON,
}
MODIFIER_OFFSET = 4
"""PostgreSQL adds this to the modifiers of `numeric`, `varchar` and `char`."""

_CREATED_TYPES = {arrow_type: name for name, arrow_type in ARROW_TYPES.items()} | {
    pa.int8(): "int2",
    pa.uint8(): "int2",
    pa.uint16(): "int4",
    pa.uint32(): "int8",
    pa.uint64(): "numeric(20)",
    pa.date64(): "date",
}
_LOOKUP = """
    SELECT CASE WHEN typnamespace = 'pg_catalog'::regnamespace THEN typname ELSE '' END,
        format_type(oid, %s), format_type(oid, -1), typbasetype, typtypmod,
        CASE WHEN typinput = 'array_in'::regproc AND typdelim = ',' THEN typelem END
    FROM pg_type WHERE oid = %s
"""


@dataclass(frozen=True)
class ColumnType:
    """A PostgreSQL type, with any domain replaced by its base type.

    Attributes:
        name: The internal name of a built-in type, or "" for any other type.
        shown: The type as it is written in SQL.
        unrestricted: The same, without any length or precision.
        modifier: The encoded length or precision, or -1 if there is none.
        element: The element type of an array.
    """

    name: str
    shown: str
    unrestricted: str
    modifier: int
    element: ColumnType | None = None

    @property
    def is_text(self) -> bool:
        return self.name in ("text", "varchar", "bpchar") or self.shown == "citext"

    @property
    def precision(self) -> int:
        """For a time, a timestamp or an interval, the number of digits after the seconds."""
        return 6 if self.modifier < 0 else min(6, self.modifier & 0xFFFF)

    @property
    def digits(self) -> tuple[int, int] | None:
        """The precision and scale of a `numeric` type that declares them."""
        if self.name != "numeric" or self.modifier < 0:
            return None
        precision, scale = divmod(self.modifier - MODIFIER_OFFSET, 1 << 16)
        return precision, (scale ^ 1024) - 1024  # The scale is a signed 11-bit integer.

    @property
    def arrow_type(self) -> pa.DataType:
        """The Arrow type of the values. It is a string if no other type always fits."""
        if self.element:
            return pa.list_(self.element.arrow_type)
        if self.digits and 0 <= self.digits[1] <= self.digits[0] <= SQL_DIGITS_MAX:
            return pa.decimal128(*self.digits)
        return ARROW_TYPES.get(self.name, pa.string())


def look_up_type(connection: Connection, oid: int, modifier: int) -> ColumnType:
    """Describe a type from the server's catalog."""
    (row,) = connection.execute(_LOOKUP, [modifier, oid])
    name, shown, unrestricted, base, base_modifier, element = row
    if base:
        return look_up_type(connection, base, base_modifier)
    element_type = look_up_type(connection, element, modifier) if element else None
    return ColumnType(name, shown, unrestricted, modifier, element_type)


def choose_sql_type(name: str, data_type: pa.DataType) -> str:
    """Return the PostgreSQL type for the column `name` of a new table, or raise BadQuery."""
    if is_extension(data_type):
        if data_type == JSON or isinstance(data_type, ObjectType):
            return "jsonb"
    elif is_list(data_type) and not types.is_nested(data_type.value_type):
        return choose_sql_type(name, data_type.value_type) + "[]"
    elif types.is_nested(data_type):
        return "jsonb"
    elif types.is_decimal(data_type):
        return "numeric"  # The precision may be inferred, and too small for the next write.
    elif types.is_timestamp(data_type):
        return "timestamptz" if data_type.tz else "timestamp"
    elif types.is_time(data_type):
        return "time"
    elif types.is_duration(data_type):
        return "interval"
    elif data_type in _CREATED_TYPES:
        return _CREATED_TYPES[data_type]
    raise BadQuery(
        f"cannot choose a PostgreSQL type for the column {name!r}, whose type is {data_type}. Cast "
        'it, as in with_columns(x="x::varchar"), or create the table first'
    )
