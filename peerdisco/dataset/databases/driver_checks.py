"""Refuses the values that database drivers silently change when they build Arrow batches."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

import pyarrow as pa
from pyarrow import compute

from peerdisco.dataflow.columns.nesting import inner_arrays, inner_types, types_within
from peerdisco.errors import BadQuery

_POSTGRES_TYPE = b"POSTGRESQL:type"
_POSTGRES_DAY_MIN = -2_440_588
"""PostgreSQL's earliest date, counted from 1970. Its ADBC driver wraps infinity to below that."""
_DAY_US = 86_400_000_000

_DUCKDB_CHANGED_TYPE = re.compile(r"\b(UHUGEINT|BIT|TIME WITH TIME ZONE)(?=$|[,)\[])")
"""In Arrow, these types wrap around, become internal bytes, and lose their offset."""

_SQLITE_SAMPLE_ROWS = 1024
_SQLITE_ROUNDED_NUMBER = r"^-?\d\.\d{6}e[+-]\d{2,3}$"
"""How the driver prints a float among the rows from which it infers a string or binary type."""


def check_duckdb_types(description: Sequence[Any]) -> None:
    """Raise BadQuery if a cursor's description contains a type that DuckDB exports wrongly."""
    for name, data_type, *_ in description:
        if changed := _DUCKDB_CHANGED_TYPE.search(str(data_type)):
            raise BadQuery(
                f"DuckDB would change the {changed[0]} values in the column {name!r}. Cast them "
                "to varchar in the statement"
            )


def check_decimal_digits(name: str, column: pa.ChunkedArray) -> None:
    """Raise BadQuery for a decimal that exceeds its type, as DuckDB's largest `hugeint`s do."""
    if not any(map(pa.types.is_decimal, types_within(column.type))):
        return
    try:
        column.validate(full=True)
    except pa.ArrowInvalid:
        raise BadQuery(
            f"the column {name!r} has a number with too many digits for {column.type}. Cast the "
            "column to varchar in the statement"
        ) from None


def is_adbc_sqlite(connection: Any) -> bool:
    """Return True for an ADBC connection to SQLite, however its driver was loaded."""
    if not hasattr(connection, "adbc_get_info"):
        return False
    try:
        return bool(connection.adbc_get_info().get("vendor_name") == "SQLite")
    except connection.Error:
        return False


def check_sqlite_values(name: str, column: pa.ChunkedArray, rows_before: int) -> None:
    """Raise BadQuery if the driver may have rounded numbers to give a column a single type."""
    if pa.types.is_floating(column.type):
        sizes = compute.abs(column)
        suspects = compute.less_equal(sizes.filter(compute.greater_equal(sizes, 2.0**53)), 2.0**63)
        mixture = "large integers with floats"
    elif column.type in (pa.string(), pa.binary()) and rows_before < _SQLITE_SAMPLE_ROWS:
        sample = column[: _SQLITE_SAMPLE_ROWS - rows_before]
        suspects = compute.match_substring_regex(sample, _SQLITE_ROUNDED_NUMBER)
        mixture = "numbers with strings"
    else:
        return
    if compute.any(suspects).as_py():
        raise BadQuery(
            f"the column {name!r} may mix {mixture}, in which case the driver has rounded the "
            "numbers. Connect with sqlite3, and leave out arrow=True"
        )


def refuse_postgres_arrays(field: pa.Field) -> None:
    """Raise BadQuery for PostgreSQL arrays, since a batch does not show their dimensions."""
    if _is_from_postgres(field) and any(map(pa.types.is_list, types_within(field.type))):
        raise BadQuery(
            f"the column {field.name!r} has arrays, which the driver flattens if they have several "
            "dimensions. Convert them with to_json() in the statement, or accept flat lists by "
            f"naming their type, as in schema={{{field.name!r}: 'bigint[]'}}"
        )


def check_postgres_values(field: pa.Field, column: pa.ChunkedArray) -> None:
    """Raise BadQuery if a column is from PostgreSQL, and the driver has changed its values."""
    if not _is_from_postgres(field):
        return
    if field.metadata[_POSTGRES_TYPE] in (b"money", b"_money"):
        problem = "amounts of money, whose decimal point the driver drops"
    elif any(map(_has_wrapped_times, column.chunks)):
        problem = "infinite dates, which the driver moves to the distant past"
    else:
        return
    raise BadQuery(f"the column {field.name!r} has {problem}. Convert them in the statement")


def _has_wrapped_times(array: pa.Array) -> bool:
    if inner_types(array.type):
        return any(map(_has_wrapped_times, inner_arrays(array)))
    if not (pa.types.is_date32(array.type) or pa.types.is_timestamp(array.type)):
        return False
    least: int = compute.min(array.view(f"int{array.type.bit_width}")).as_py() or 0
    return least < _POSTGRES_DAY_MIN * (1 if pa.types.is_date32(array.type) else _DAY_US)


def _is_from_postgres(field: pa.Field) -> bool:
    return _POSTGRES_TYPE in (field.metadata or {})
