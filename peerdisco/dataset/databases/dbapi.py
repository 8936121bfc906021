"""Reads the result of a statement through any DB-API driver, inferring types from the values."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.columns.conversion import array_as
from peerdisco.dataflow.columns.nesting import types_within
from peerdisco.dataset.databases.drivers.checks import Checks
from peerdisco.dataset.databases.drivers.duckdb import ROW_CHANGES, DuckdbRowChecks, list_keywords
from peerdisco.dataset.databases.drivers.result import ArrowResult, choose_adbc_checks
from peerdisco.dataset.databases.statement import BATCH_BYTES, Statement
from peerdisco.dataset.tables.rows import chunk_to_table, rows_to_chunk
from peerdisco.dataset.tables.schemas import (
    common_column_type,
    conformed,
    report_invalid_values,
    unify_schemas,
)
from peerdisco.errors import BadQuery

type Declared = Mapping[str, pa.DataType]

FIRST_BATCH_ROWS = 512
BATCH_ROWS_MAX = 16_384

DUCKDB_READ_ONLY = "BEGIN TRANSACTION READ ONLY"
"""DuckDB commits automatically, so a retried task would lose the rows of `DELETE ... RETURNING`."""


def read_rows(
    connect: Callable[[], Any], statement: Statement, store: Callable[[pa.Table], None]
) -> pa.Schema:
    """Pass the statement's rows to `store` in batches, and return a schema that fits them all.

    The connection is closed without a commit.
    """
    with open_connection(connect) as connection:
        cursor = open_cursor(connection)
        if type(connection).__module__ == "sqlite3":
            cursor.execute("PRAGMA query_only = ON")
        elif is_duckdb(connection) and _may_change_stored_rows(connection, statement):
            cursor.execute(DUCKDB_READ_ONLY)
        # An ADBC driver converts the rows from Arrow batches, so these need the same checks.
        if checks := choose_adbc_checks(connection):
            with closing(cursor):
                result = ArrowResult(cursor, statement, checks, keeps_error_types=True)
                tables = _convert_batches(result, statement.declared)
                return _store_tables(result.schema.names, tables, statement.declared, store)
        checks = DuckdbRowChecks() if is_duckdb(connection) else Checks()
        with checks.translating_errors():
            checks.execute(cursor, statement)
            names = [column[0] for column in cursor.description or ()]
            statement.check_columns(names)
            tables = _fetch_tables(cursor, names, statement.declared)
            return _store_tables(names, tables, statement.declared, store)


def _store_tables(
    names: Sequence[str],
    tables: Iterable[pa.Table],
    declared: Declared,
    store: Callable[[pa.Table], None],
) -> pa.Schema:
    schema = pa.schema({name: declared.get(name, pa.null()) for name in names})
    for table in tables:
        schema = unify_schemas([schema, table.schema])
        store(table)
    return schema


def _fetch_tables(cursor: Any, names: Sequence[str], declared: Declared) -> Iterator[pa.Table]:
    count = FIRST_BATCH_ROWS
    while rows := cursor.fetchmany(count):
        table = _build_table(names, rows, declared)
        yield table
        count = min(BATCH_ROWS_MAX, 1 + len(rows) * BATCH_BYTES // max(1, table.nbytes))


def _convert_batches(result: ArrowResult, declared: Declared) -> Iterator[pa.Table]:
    """Yield tables whose types are inferred from the values, as for any other driver."""
    for batch in result.read_batches():
        for start in range(0, len(batch), BATCH_ROWS_MAX):
            rows = batch.slice(start, BATCH_ROWS_MAX)
            names = rows.schema.names
            yield pa.table({name: _convert_column(name, rows[name], declared) for name in names})


def _convert_column(name: str, array: pa.Array, declared: Declared) -> Any:
    kinds = list(types_within(array.type))
    has_nested_uuids = bool(array.type.num_fields) and pa.uuid() in kinds  # Rows cannot hold them.
    if not (has_nested_uuids or any(map(_changes_in_python, kinds))):
        with suppress(OverflowError):  # Python has no dates before the year 1 or after 9999.
            return _build_column(name, array.to_pylist(), declared)
    field = pa.field(name, declared.get(name) or common_column_type(name, [array.type]))
    return conformed(pa.table({name: array}), pa.schema([field]))[name]


def open_connection(connect: Callable[[], Any]) -> closing[Any]:
    """Call the user's connection function, for use in a `with` statement. Raises BadQuery."""
    connection = connect()
    if not hasattr(connection, "cursor"):
        raise BadQuery(
            "the connection function must return a DB-API connection, which has a cursor() "
            f"method; got a {type(connection).__name__}. With SQLAlchemy, use raw_connection()"
        )
    return closing(connection)


def is_duckdb(connection: object) -> bool:
    """Return True for a connection of DuckDB's own driver."""
    return type(connection).__name__ == "DuckDBPyConnection"


def open_cursor(connection: Any) -> Any:
    """Return a cursor that has the connection's settings.

    DuckDB's `cursor()` opens another connection, which ignores `USE` and temporary tables.
    """
    return connection if is_duckdb(connection) else connection.cursor()


def _may_change_stored_rows(connection: Any, statement: Statement) -> bool:
    """Return True if a DuckDB statement changes rows, and a database outlives the connection.

    Other statements may create views or fill tables in memory, so they need to write.
    """
    keywords = list_keywords(statement.text)
    if keywords.isdisjoint(ROW_CHANGES):
        return False
    files = connection.execute("FROM duckdb_databases() WHERE path IS NOT NULL AND NOT readonly")
    return bool(files.fetchall()) or "ATTACH" in keywords


def _build_table(names: Sequence[str], rows: Sequence[Any], declared: Declared) -> pa.Table:
    if isinstance(rows[0], Mapping):
        rows = [[row[name] for name in names] for row in rows]
    columns = zip(names, zip(*rows, strict=True), strict=True)
    return pa.table({name: _build_column(name, values, declared) for name, values in columns})


def _changes_in_python(kind: pa.DataType) -> bool:
    """Return True for maps, which would become lists of pairs, and for times in nanoseconds."""
    return pa.types.is_map(kind) or getattr(kind, "unit", "") == "ns"


def _build_column(name: str, values: Sequence[Any], declared: Declared) -> Any:
    if name not in declared:
        return chunk_to_table(rows_to_chunk([{name: value} for value in values]))[name]
    _refuse_bytes_as_numbers(name, values, declared[name])
    with report_invalid_values(pa.field(name, declared[name])):
        return array_as(list(values), declared[name])


def _refuse_bytes_as_numbers(name: str, values: Sequence[Any], declared: pa.DataType) -> None:
    """Raise BadQuery if the driver returns bytes for an integer or boolean column.

    Such bytes are ambiguous: MySQL's drivers return the `BIT` value 49 as the bytes of "1".
    """
    is_number = pa.types.is_integer(declared) or pa.types.is_boolean(declared)
    if is_number and any(isinstance(value, bytes | bytearray) for value in values):
        raise BadQuery(
            f"the driver returns bytes for the column {name!r}, which could be digits or bits. "
            f"Convert the column to a number in the statement, as in `{name} + 0`"
        )
