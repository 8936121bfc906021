"""The types of a dataset's columns: how they widen, and how a table is made to have them."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager

import pyarrow as pa
from pyarrow import types

from peerdisco.dataflow.columns.conversion import Misfit, converted
from peerdisco.dataflow.columns.nesting import is_list
from peerdisco.dataflow.columns.widening import NoCommonType, common_type
from peerdisco.errors import BadQuery

VALUE = "value"
"""The column of rows that are no dictionaries."""
HIDDEN = "peerdisco: "
"""Begins the names of columns that only steps see."""
FILLER = "peerdisco: no column"
"""Stands in where no column is needed, since SQL has no tables without any."""
UNKNOWN = "peerdisco: any column"
"""Marks a dataset with neither rows nor a schema, which has whatever columns a step asks for."""

Wanted = Collection[str] | None
"""Names in lower case, since SQL ignores the case; None for all columns."""

WAS_ENUM = b"peerdisco.enum"
"""Marks a field of text that SQL has made of an ENUM, whose order it has lost."""


def lowered(names: Iterable[str]) -> frozenset[str]:
    """Names as SQL compares them."""
    return frozenset(map(str.lower, names))


def names_of(schema: pa.Schema) -> list[str]:
    """The names of the columns that users see."""
    return [name for name in schema.names if name not in (FILLER, UNKNOWN)]


def visible(schema: pa.Schema) -> pa.Schema:
    """The schema of a result."""
    fields = [(name, schema.field(name).type) for name in names_of(schema)]
    return pa.schema(fields or [(VALUE, pa.null())])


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
    found: dict[str, pa.Field] = {}
    schemas = list(schemas)
    for field in (field for schema in schemas for field in schema):
        known = found.get(field.name.lower()) or pa.field(field.name, pa.null())
        if known.name != field.name:
            raise BadQuery(
                f"the columns {known.name!r} and {field.name!r} differ only in their letter case, "
                "which SQL ignores: spell them alike, or rename one"
            )
        known = known.with_type(common_of(field.name, [known.type, field.type]))
        was_enum = WAS_ENUM in (field.metadata or {})
        found[field.name.lower()] = known.with_metadata({WAS_ENUM: b""}) if was_enum else known
    if not all(UNKNOWN in schema.names for schema in schemas):
        found.pop(UNKNOWN, None)
    return narrowed(pa.schema(list(found.values()) or [(UNKNOWN, pa.null())]), None)


def common_of(name: str, kinds: Iterable[pa.DataType]) -> pa.DataType:
    """The type of a column with values of all these types. Raises BadQuery."""
    found = pa.null()
    try:
        for kind in kinds:
            found = common_type(found, _plain(kind, is_inner=False), for_sql=True, path=(name,))
    except NoCommonType as error:
        first, second = error.kinds
        raise BadQuery(
            f"the column {'.'.join(error.path)!r} is {first} in some rows and {second} in others: "
            "convert its values to one type, or name that in schema="
        ) from None
    return found


def _plain(kind: pa.DataType, *, is_inner: bool = True) -> pa.DataType:
    """The one type that stands for all encodings of the same values."""
    if kind in (pa.large_string(), pa.string_view(), pa.uuid(), pa.json_()):
        return pa.string()
    if kind in (pa.large_binary(), pa.binary_view()) or types.is_fixed_size_binary(kind):
        return pa.binary()
    if types.is_interval(kind) or (is_inner and kind == pa.duration("ns")):
        return pa.duration("us")  # SQL computes with nanoseconds only in whole columns
    if kind == pa.bool8():
        return pa.bool_()
    if types.is_dictionary(kind):
        return _plain(kind.value_type)
    if types.is_map(kind):
        return pa.map_(_plain(kind.key_type), _plain(kind.item_type))
    if is_list(kind):
        return pa.list_(_plain(kind.value_type), getattr(kind, "list_size", -1))
    if types.is_struct(kind):
        return pa.struct([(field.name, _plain(field.type)) for field in kind])
    return pa.float32() if types.is_float16(kind) else kind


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
    given = {name.lower(): column for name, column in given.items()} | given
    columns = []
    for field in schema:
        column = given.get(field.name, given.get(field.name.lower()))
        if column is None:
            column = pa.nulls(len(table), field.type)
        elif column.type != field.type:
            with fitting(field):
                column = converted(column, field.type)
        columns.append(column)
    return pa.Table.from_arrays(columns, schema=schema)


def empty(schema: pa.Schema) -> pa.Table:
    """A table without rows."""
    return pa.Table.from_arrays([pa.nulls(0, kind) for kind in schema.types], schema=schema)


@contextmanager
def fitting(field: pa.Field) -> Iterator[None]:
    """Raise BadQuery for a value that does not fit a column."""
    try:
        yield
    except Misfit as misfit:
        raise BadQuery(
            f"{misfit.within(field.name, field.type)}. Convert it, or name another type in schema="
        ) from None
