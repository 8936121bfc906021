"""Joins the chunks of a table as if Arrow had seen all their values at once.

In one array Arrow takes integers among decimals, booleans among floats, times of several zones and
`{}` among other dictionaries, but it does not join arrays of these types. Next: `parquet.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from peerdisco.dataflow.columns.tables import joined, pa

NO_KEYS = "peerdisco: no keys"
"""The dummy key of dictionaries that have no keys so far, which Parquet could not store."""
INTEGER_DIGITS = 20
"""The decimal precision for integers whose values are not at hand."""


def widened(tables: Sequence[Any]) -> Any:
    """Concatenate tables, widening column types as needed. Raises BadRecord."""
    kinds: dict[str, dict[Any, None]] = {}
    for table in tables:
        for field in table.schema:
            kinds.setdefault(field.name, {})[field.type] = None
    doubtful = {
        name: list(some)
        for name, some in kinds.items()
        if len(some) > 1 or any(kind.num_fields or pa.types.is_struct(kind) for kind in some)
    }
    return joined((_table(one, doubtful) for one in tables), are_read=False)


def _table(table: Any, kinds: dict[str, list[Any]]) -> Any:
    for place, field in enumerate(table.schema):
        if field.name in kinds and _type(field.type, kinds[field.name], []) != field.type:
            if pa.types.is_timestamp(field.type):
                column = table[place].cast(_type(field.type, kinds[field.name], []))
                table = table.set_column(place, field.name, column)
                continue
            values = table[place].to_pylist()
            kind = _type(field.type, kinds[field.name], values)
            try:
                column = pa.array(values, kind)
            except pa.ArrowTypeError:  # only a cast makes integers of booleans
                column = table[place].cast(kind)
            table = table.set_column(place, field.name, column)
    return table


def _type(kind: Any, others: list[Any], values: list[Any]) -> Any:
    """Return a type for these values of type `kind` that Arrow can join with the `others`."""
    types, present = pa.types, [value for value in values if value is not None]
    if types.is_boolean(kind) and any(map(types.is_floating, others)):
        return pa.float64()
    if types.is_boolean(kind) and any(map(types.is_integer, others)):
        return pa.int64()
    if types.is_integer(kind) and any(map(types.is_decimal, others)):
        return pa.decimal128(len(str(max(map(abs, present)))) if present else INTEGER_DIGITS)
    if types.is_timestamp(kind) and kind.tz:  # the same moments, in the first zone
        zones = (one.tz for one in others if types.is_timestamp(one) and one.tz)
        return pa.timestamp(kind.unit, next(zones, kind.tz))
    if types.is_list(kind):
        inner = [one.value_type for one in others if types.is_list(one)]
        items = [item for value in present for item in value]
        return pa.list_(kind.value_field.with_type(_type(kind.value_type, inner, items)))
    if not types.is_struct(kind):
        return kind
    fields = [field for one in others if types.is_struct(one) for field in one]
    if all(field.name == NO_KEYS for field in kind):
        name = next((field.name for field in fields if field.name != NO_KEYS), NO_KEYS)
        return pa.struct({name: pa.null()})
    return pa.struct(
        own.with_type(
            _type(
                own.type,
                [field.type for field in fields if field.name == own.name],
                [value[own.name] for value in present],
            )
        )
        for own in kind
    )
