"""Join keys as Python values, which can be compared with partition values and Parquet statistics.

This works only for types whose values are equal in Python exactly if they are equal in a join.
Floats are left out because of NaN, and all pairs of types that a join would cast inexactly.
"""

from collections.abc import Iterable
from typing import Any

import pyarrow as pa
from pyarrow import compute, types

from peerdisco.dataset.sql.types import is_hidden

KEY_ROWS_MAX = 20_000
"""Only the minimum and maximum are taken from the keys of a side with more rows."""


def key_kind(data_type: pa.DataType) -> str:
    """Return a name that comparable key types share, or an empty string for an unsuitable type."""
    if is_hidden(data_type):
        return ""
    if types.is_integer(data_type):
        return "integer"
    if types.is_timestamp(data_type) and data_type.unit != "ns":
        return "timestamptz" if data_type.tz else "timestamp"
    is_plain = data_type in (pa.string(), pa.date32()) or types.is_decimal128(data_type)
    return str(data_type) if is_plain else ""


def find_key_columns(tables: Iterable[pa.Table], name: str, kind: str) -> list[Any] | None:
    """Return the column `name` of each table, or None unless all have a type of this kind."""
    columns = []
    for table in tables:
        found = [column for column in table.column_names if column.lower() == name.lower()]
        if len(found) != 1 or key_kind(table[found[0]].type) != kind:
            return None
        columns.append(table[found[0]])
    return columns


def list_keys(columns: Iterable[Any]) -> list[Any] | None:
    """Return the distinct values in ascending order, or None if Python cannot represent them."""
    keys = set()
    try:
        for column in columns:
            values = compute.unique(column).drop_null()
            if getattr(values.type, "tz", None):  # Python compares times of one zone by the clock.
                values = values.cast(pa.timestamp(values.type.unit, "UTC"))
            keys.update(values.to_pylist())
    except ValueError, OverflowError:
        return None
    return sorted(keys)


def list_extremes(columns: Iterable[Any]) -> list[Any] | None:
    """Like `list_keys`, but return only the minimum and the maximum of each column."""
    extremes = (compute.min_max(column).values() for column in columns)
    return list_keys(pa.repeat(value, 1) for pair in extremes for value in pair)
