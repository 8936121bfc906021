"""What is known about DuckDB's Arrow batches, from its own driver or through ADBC."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import duckdb
import pyarrow as pa

from peerdisco.dataset.databases.drivers.checks import (
    Checks,
    Doubt,
    check_validity,
    doubt_untested,
    fields_within,
    suggest_cast,
)
from peerdisco.dataset.databases.statement import Statement
from peerdisco.dataset.sql.types import has_infinite_nanoseconds
from peerdisco.errors import BadQuery

EXACT_TYPES = frozenset(
    {
        *("null", "boolean", "tinyint", "smallint", "integer", "bigint", "hugeint"),
        *("utinyint", "usmallint", "uinteger", "ubigint", "float", "double", "decimal"),
        *("varchar", "enum", "uuid", "blob", "geometry", "date", "time", "time_ns", "interval"),
        *("timestamp", "timestamp_s", "timestamp_ms", "timestamp_ns"),
        *("timestamp with time zone", "timestamptz_ns"),
    }
)
"""The types whose values arrive exactly, except for the values that `check_values` refuses."""
NESTED_TYPES = frozenset({"list", "array", "struct", "tuple", "map", "union"})
"""The types that are exact if all types within them are."""
CHANGED_TYPES = frozenset({"uhugeint", "bit", "time with time zone", "variant", "bignum"})
"""No `schema=` restores these types. They wrap around, lose their offset or are internal bytes."""

_MISMATCH = re.compile(r"(Conversion|Mismatch Type|Out of Range) Error")


class DuckdbChecks(Checks):
    """Accepts the tested types, which the cursor of DuckDB's own driver names."""

    def __init__(self) -> None:
        self._types: dict[str, Any] = {}

    def execute(self, cursor: Any, statement: Statement) -> None:
        statement.execute(cursor)
        self._types = {name: kind for name, kind, *_ in cursor.description or ()}

    def find_doubts(self, field: pa.Field) -> Iterator[Doubt]:
        name = field.name
        if self._types.get(name) is None:
            if any(_may_hide_changed_type(inner.type) for inner in fields_within(field)):
                yield Doubt(
                    f"the driver does not report the DuckDB type of the column {name!r}. Connect "
                    "with duckdb.connect, or name the column's type in schema=",
                    lambda _: True,
                )
        else:
            yield from self._doubt_named_types(field)
        yield from super().find_doubts(field)

    def _doubt_named_types(self, field: pa.Field) -> Iterator[Doubt]:
        name = field.name
        for type_name in _list_plain_types(self._types[name]):
            if type_name in CHANGED_TYPES:
                yield Doubt(
                    f"DuckDB would change the {type_name.upper()} values in the column {name!r}. "
                    + suggest_cast(name, "json" if type_name == "variant" else "varchar")
                )
            elif type_name not in EXACT_TYPES:
                yield doubt_untested(name, type_name.upper(), field.type)

    def check_values(self, field: pa.Field, column: pa.Array, _rows_before: int) -> None:
        check_validity(field.name, column)
        if has_infinite_nanoseconds(column):
            raise BadQuery(
                f"the column {field.name!r} has an infinite timestamp, which becomes a finite one "
                f"in nanoseconds. {suggest_cast(field.name)}"
            )

    def explain_error(self, message: str, _schema: pa.Schema) -> str:
        is_mismatch = _MISMATCH.match(message)
        return f"the statement has failed to convert a value: {message}" if is_mismatch else ""


class AdbcDuckdbChecks(DuckdbChecks):
    """Asks DuckDB for the result's types, which ADBC does not pass on."""

    def execute(self, cursor: Any, statement: Statement) -> None:
        earlier, last = _split_off_last(statement.text)
        if earlier:  # They may create what the last statement reads.
            cursor.execute(earlier)
        if _can_describe(last):
            replace(statement, text=f"DESCRIBE {last}").execute(cursor)
            self._types = {name: _parse_type(kind) for name, kind, *_ in cursor.fetchall()}
        replace(statement, text=last).execute(cursor)


def _list_plain_types(kind: Any) -> Iterator[str]:
    """Yield the names of the types of which a DuckDB type consists."""
    if kind.id not in NESTED_TYPES:
        yield kind.id
        return
    for _, child in kind.children:
        if not isinstance(child, int):  # the size of an array
            yield from _list_plain_types(child)


def _split_off_last(text: str) -> tuple[str, str]:
    """Split SQL into all statements but the last, which may be none, and the last statement."""
    encoded = text.encode()
    start = 0
    is_after_semicolon = False
    for offset, kind in duckdb.tokenize(text):
        if kind == duckdb.token_type.comment:
            continue
        is_semicolon = encoded.startswith(b";", offset)
        if is_after_semicolon and not is_semicolon:
            start = offset
        is_after_semicolon = is_semicolon
    return encoded[:start].decode(), encoded[start:].decode()


def _can_describe(text: str) -> bool:
    try:
        return bool(duckdb.extract_statements(f"DESCRIBE {text}"))
    except duckdb.Error:
        return False


def _parse_type(text: str) -> Any:
    """Return the DuckDB type with this name, or None for the type of an extension."""
    try:
        return duckdb.sqltype(text)
    except duckdb.Error:
        return None


def _may_hide_changed_type(kind: pa.DataType) -> bool:
    """Return False for the Arrow types that DuckDB creates only for its exact types."""
    types = pa.types
    exact = (types.is_null, types.is_boolean, types.is_integer, types.is_floating, types.is_string)
    exact_times = (types.is_date, types.is_timestamp)
    nested = (types.is_list, types.is_struct, types.is_map)
    return not any(test(kind) for test in (*exact, *exact_times, *nested))
