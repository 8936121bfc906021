"""What is known about DuckDB's Arrow batches, from its own driver or through ADBC."""

import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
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
from peerdisco.dataset.sql.engine import quoted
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
ROW_CHANGES = frozenset({"INSERT", "UPDATE", "DELETE", "TRUNCATE"})
"""The type of a statement does not reveal these keywords, because a SELECT can contain a DELETE."""

_WORD = re.compile(rb"\w+")
_MISMATCH = re.compile(r"(Conversion|Mismatch Type|Out of Range) Error")
_OVERFLOWING_HOURS = r"\d{9}:\d\d:\d\d"
"""Matches the intervals whose nanoseconds can wrap around to a valid value in Arrow."""
_CHANGED_IN_PYTHON = {
    "date": r"\binfinity\b|\(BC\)|\d{5}-\d\d-",
    "time": r"\binfinity\b|\(BC\)|\d{5}-\d\d-|:\d\d\.\d{7}|\b24:00:00",
    "interval": r"\d (year|month)",
}
"""Matches the text of the values that Python lacks, by the start of the name of their type."""
_FAILED_GUARD = "has an inexact value"


class AdbcDuckdbChecks(Checks):
    """Accepts the tested types. ADBC does not pass them on, so `DESCRIBE` finds them."""

    problem = "has an interval with too many hours for Arrow"

    def __init__(self) -> None:
        self._types: dict[str, Any] = {}
        self._guarded: dict[str, str] = {}
        """For each column, a pattern for the text of the values that would not arrive exactly."""

    def execute(self, cursor: Any, statement: Statement) -> None:
        earlier, last = _split_off_last(statement.text)
        if earlier:  # They may create what the last statement reads.
            cursor.execute(earlier)
        if _can_describe(last):
            replace(statement, text=f"DESCRIBE {last}").execute(cursor)
            columns = cursor.fetchall()
            statement.check_columns([name for name, *_ in columns])
            self._types = {name: _parse_type(kind) for name, kind, *_ in columns}
            patterns = {
                name: "|".join(self._list_patterns(set(_list_plain_types(kind))))
                for name, kind in self._types.items()
                if kind is not None
            }
            self._guarded = {name: pattern for name, pattern in patterns.items() if pattern}
        replace(statement, text=_guard_values(last, self._guarded)).execute(cursor)

    def _list_patterns(self, type_names: Collection[str]) -> list[str]:
        return [_OVERFLOWING_HOURS] if "interval" in type_names else []

    @contextmanager
    def translating_errors(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            found = re.search(rf"Error: column (\d+) {_FAILED_GUARD}", str(error))
            if found is None:
                raise
            name = list(self._guarded)[int(found[1])]
            raise BadQuery(f"the column {name!r} {self.problem}. {suggest_cast(name)}") from None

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
            elif type_name == "interval" and name not in self._guarded:
                yield Doubt(
                    f"the intervals in the column {name!r} can be checked only in a query. Use "
                    "SELECT, or name the column's type in schema=",
                    lambda _: True,
                )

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


class DuckdbChecks(AdbcDuckdbChecks):
    """DuckDB's own cursor also names the types of a statement that cannot be described."""

    def execute(self, cursor: Any, statement: Statement) -> None:
        super().execute(cursor, statement)
        self._types = {name: kind for name, kind, *_ in cursor.description or ()}


class DuckdbRowChecks(AdbcDuckdbChecks):
    """Refuses the values that DuckDB's own driver changes when it converts them to Python."""

    problem = (
        "has a value that Python would change, such as an infinite date, an interval of months or "
        "a time with nanoseconds"
    )

    def _list_patterns(self, type_names: Collection[str]) -> list[str]:
        return [
            pattern
            for start, pattern in _CHANGED_IN_PYTHON.items()
            if any(name.startswith(start) for name in type_names)
        ]


def _guard_values(query: str, patterns: Mapping[str, str]) -> str:
    """Return a query that fails if the text of a value matches the pattern for its column.

    The result cannot reveal such a value: the largest interval arrives as minus one microsecond.
    """
    if not patterns:
        return query
    cases = (
        f"WHEN regexp_matches({quoted(name)}::varchar, '{pattern}') "
        f"THEN error('column {number} {_FAILED_GUARD}')"
        for number, (name, pattern) in enumerate(patterns.items())
    )
    return f"FROM ({query}\n) WHERE CASE {' '.join(cases)} ELSE true END"


def _list_plain_types(kind: Any) -> Iterator[str]:
    """Yield the names of the types of which a DuckDB type consists."""
    if kind.id not in NESTED_TYPES:
        yield kind.id
        return
    for _, child in kind.children:
        if not isinstance(child, int):  # the size of an array
            yield from _list_plain_types(child)


def _split_off_last(text: str) -> tuple[str, str]:
    """Split SQL into all statements but the last, and the last statement without its semicolon."""
    encoded = text.encode()
    start = 0
    end = None
    for offset, kind in duckdb.tokenize(text):
        if kind == duckdb.token_type.comment:
            continue
        if encoded.startswith(b";", offset):
            end = offset if end is None else end
        elif end is not None:
            start = offset
            end = None
    return encoded[:start].decode(), encoded[start:end].decode()


def list_keywords(text: str) -> set[str]:
    """Return the keywords in SQL, in uppercase."""
    encoded = text.encode().upper()
    return {
        word[0].decode()
        for offset, kind in duckdb.tokenize(text)
        if kind == duckdb.token_type.keyword and (word := _WORD.match(encoded, offset))
    }


def _can_describe(text: str) -> bool:
    keywords = list_keywords(text)
    # Only WITH can put a change inside a query. Elsewhere, such a keyword is a column's name.
    if "WITH" in keywords and not keywords.isdisjoint(ROW_CHANGES):
        return False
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
