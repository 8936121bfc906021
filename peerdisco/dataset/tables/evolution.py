"""Schema evolution: the columns that a table has after rows are added to it.

The new schema follows from types alone, so every task computes the same one. `fit_rows` then
converts the values, and refuses any that would change. Old files are never rewritten: the new
schema is always what `uniting.py` makes of the old files together with the new ones.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

import pyarrow as pa
from pyarrow import types

from peerdisco.client.warnings import did_you_mean
from peerdisco.dataflow.columns.conversion import Misfit, converted
from peerdisco.dataflow.columns.json_types import NO_KEYS
from peerdisco.dataflow.columns.nesting import inner_types, is_list, types_within, with_inner_types
from peerdisco.dataflow.columns.round_trip import convert_reversibly
from peerdisco.dataflow.columns.widening import NoCommonType, common_type
from peerdisco.dataset.tables.schemas import UNKNOWN, common_column_type, conformed, lowercase_names
from peerdisco.errors import BadQuery

PLACEHOLDER_TYPES = (pa.string(), pa.float64())
"""The types that CSV and pandas give to a column without values."""


@dataclass(frozen=True)
class Evolution:
    """How a write may change the schema of its table.

    Attributes:
        is_allowed: Whether the write may add columns and widen types (`evolve_schema=True`).
        empty_columns: The columns that have a placeholder type, and contain only nulls.
        fixed_paths: The columns and struct fields that must keep their types, because a wider
            type would not hold their stored values, or would rename their partitions.
        string_columns: The columns that accept only strings; see `writes/csv_strings.py`.
    """

    is_allowed: bool = False
    empty_columns: tuple[str, ...] = ()
    fixed_paths: tuple[str, ...] = ()
    string_columns: tuple[str, ...] = ()

    def apply(self, table: pa.Schema, rows: pa.Schema) -> pa.Schema:
        """Return a table's schema after new rows are added, raising BadQuery if they do not fit."""
        incoming = {field.name.lower(): field for field in rows}
        fields = []
        for field in table:
            new_field = incoming.pop(field.name.lower(), field)
            fields.append(field.with_type(self._column_type(field, new_field.type)))
        self._check_new([field.name for field in incoming.values()], table.names)
        return pa.schema([*fields, *incoming.values()])

    def _column_type(self, column: pa.Field, new_type: pa.DataType) -> pa.DataType:
        if column.name in self.empty_columns:
            wider = _common(column.type, new_type)
            return new_type if wider is None else wider
        return common_column_type(
            column.name, [column.type, self._type(column.name, column.type, new_type)]
        )

    def _type(self, path: str, stored: pa.DataType, new_type: pa.DataType) -> pa.DataType:
        both = stored, new_type
        if stored == new_type or types.is_null(new_type):
            return stored
        if types.is_null(stored):
            return new_type
        if all(map(types.is_struct, both)):
            return self._struct_type(path, stored, new_type)
        if all(map(is_list, both)) or all(map(types.is_map, both)):
            pairs = zip(inner_types(stored), inner_types(new_type), strict=True)
            return with_inner_types(stored, [self._type(path, *pair) for pair in pairs])
        may_widen = self.is_allowed or stored == NO_KEYS
        is_fixed = any(f"{fixed}.".startswith(f"{path}.") for fixed in self.fixed_paths)
        return _widen(stored, new_type) if may_widen and not is_fixed else stored

    def _struct_type(self, path: str, stored: pa.DataType, new_struct: pa.DataType) -> pa.DataType:
        incoming = {field.name: field.type for field in new_struct}
        fields = {}
        for field in stored:
            new_type = incoming.pop(field.name, field.type)
            fields[field.name] = self._type(f"{path}.{field.name}", field.type, new_type)
        for name in incoming:
            if name.lower() in lowercase_names(fields):
                raise BadQuery(
                    f"the field {name!r} of {path!r} has a different letter case in the table. "
                    "Nothing was written. Spell the field as the table does"
                )
        self._check_new([f"{path}.{name}" for name in incoming], [])
        return pa.struct(fields | incoming)

    def _check_new(self, names: list[str], known: list[str]) -> None:
        if names and not self.is_allowed:
            raise BadQuery(
                "the target lacks "
                f"{', '.join(map(repr, names))}{did_you_mean(names[0], known) or '.'} Nothing was "
                "written. Pass evolve_schema=True to extend the table, or drop or rename the new "
                "columns"
            )


def has_untyped_values(schema: pa.Schema) -> bool:
    """Return True if any column, struct field or list item has no concrete type yet."""
    return any(
        inner in (pa.null(), NO_KEYS) for kind in schema.types for inner in types_within(kind)
    )


def missing_columns(table: pa.Schema, rows: pa.Schema) -> list[str]:
    """Return the columns and struct fields of a table that new rows lack."""
    return [] if UNKNOWN in rows.names else list(_missing_fields(table, rows, ""))


def _missing_fields(
    stored: Iterable[pa.Field], new_fields: Iterable[pa.Field], prefix: str
) -> Iterator[str]:
    new_types = {field.name.lower(): field.type for field in new_fields}
    for field in stored:
        new_type = new_types.get(field.name.lower())
        if new_type is None:
            yield prefix + field.name
        elif types.is_struct(field.type) and types.is_struct(new_type):
            yield from _missing_fields(field.type, new_type, f"{prefix}{field.name}.")


def fit_rows(rows: pa.Table, schema: pa.Schema, evolution: Evolution) -> pa.Table:
    """Convert new rows to the table's schema, raising BadQuery if a value would change."""
    fields = {field.name.lower(): field for field in schema}
    for number, new_field in enumerate(rows.schema):
        field = fields.get(new_field.name.lower())
        if field is None or field.type == new_field.type:
            continue
        if field.name in evolution.string_columns and rows[number].null_count < len(rows):
            raise BadQuery(
                f"the column {field.name!r} is {new_field.type}, but string in the target. A "
                "value inferred from CSV may have lost its text (1.10 becomes 1.1). Nothing was "
                f"written. Read it with schema={{{field.name!r}: str}}, or cast it with "
                "with_columns"
            )
        is_widening = _common(field.type, new_field.type) == field.type
        convert = converted if is_widening else convert_reversibly
        try:
            rows = rows.set_column(number, field, convert(rows[number], field.type))
        except Misfit as misfit:
            raise BadQuery(
                f"the column {field.name!r} is {new_field.type}, but {field.type} in the target, "
                f"which cannot hold {misfit}. Nothing was written. "
                f"{_remedy(field, new_field, evolution)}"
            ) from None
    return conformed(rows, schema)


def fit_batches(
    schema: pa.Schema, evolution: Evolution, batches: Iterator[pa.RecordBatch]
) -> Iterator[pa.Table]:
    """Convert each record batch to the target table's schema. See `fit_rows`."""
    for batch in batches:
        yield fit_rows(pa.Table.from_batches([batch]), schema, evolution)


def _remedy(stored: pa.Field, new_field: pa.Field, evolution: Evolution) -> str:
    if _widen(stored.type, new_field.type) == stored.type:
        reason = "evolve_schema=True has no wider type for both"
    elif evolution.is_allowed:
        reason = "evolve_schema=True cannot widen the column without changing its stored values"
    else:
        return "Pass evolve_schema=True to widen the column, or convert it with with_columns"
    return f"Convert it with with_columns, or rewrite the table with another type; {reason}"


def _widen(stored: pa.DataType, new_type: pa.DataType) -> pa.DataType:
    """Return a common type that preserves the stored values, or `stored` if there is none."""
    wider = _common(stored, new_type)
    if wider is None or types.is_boolean(stored) or common_type(stored, new_type) == stored:
        return stored
    if types.is_decimal(wider) and _whole_digits(wider) < _whole_digits(stored):
        return stored
    return wider


def _whole_digits(kind: pa.DataType) -> int:
    if types.is_decimal(kind):
        return int(kind.precision - kind.scale)
    return len(str(1 << kind.bit_width))


def _common(stored: pa.DataType, new_type: pa.DataType) -> pa.DataType | None:
    try:
        common_type(stored, new_type)
        return common_type(stored, new_type, for_sql=True)
    except NoCommonType:
        return None
