"""Reads the result of a statement as Arrow batches, for `read_sql(..., arrow=True)`.

Job packs refer to `ArrowDriver` by name, so it must not be renamed.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.columns.nesting import types_within
from peerdisco.dataset.databases import driver_checks
from peerdisco.dataset.databases.dbapi import (
    DUCKDB_READ_ONLY,
    execute,
    is_duckdb,
    open_connection,
    open_cursor,
)
from peerdisco.dataset.databases.statement import BATCH_BYTES, Statement
from peerdisco.dataset.tables.schemas import conformed, unify_schemas
from peerdisco.errors import BadQuery

_METHODS = ("to_arrow_reader", "fetch_record_batch")
"""The cursor methods of DuckDB and of ADBC that return a `RecordBatchReader`."""


@dataclass(frozen=True)
class ArrowDriver:
    """A connection function whose cursors offer Arrow batches."""

    connect: Callable[[], Any]

    def read_rows(self, statement: Statement, store: Callable[[pa.Table], None]) -> pa.Schema:
        """Pass the statement's rows to `store`, and return their schema."""
        with (
            open_connection(self.connect) as connection,
            closing(open_cursor(connection)) as cursor,
        ):
            is_sqlite = driver_checks.is_adbc_sqlite(connection)
            reader = _open_reader(cursor, statement)
            statement.check_columns(reader.schema.names)
            fields = (_choose_field(field, statement) for field in reader.schema)
            schema = unify_schemas([pa.schema(fields)])
            rows_before = 0
            for table in _read_tables(reader):
                for field, column in zip(table.schema, table.columns, strict=True):
                    driver_checks.check_postgres_values(field, column)
                    driver_checks.check_decimal_digits(field.name, column)
                    if is_sqlite:
                        driver_checks.check_sqlite_values(field.name, column, rows_before)
                store(conformed(table, schema))
                rows_before += len(table)
            return schema


def _open_reader(cursor: Any, statement: Statement) -> pa.RecordBatchReader:
    method = next((name for name in _METHODS if hasattr(cursor, name)), None)
    if method is None:
        raise BadQuery(
            f"the driver {type(cursor).__module__} offers no Arrow batches: use an ADBC driver, "
            "or leave out arrow=True"
        )
    if is_duckdb(cursor):
        cursor.execute(DUCKDB_READ_ONLY)
        execute(cursor, statement)
        driver_checks.check_duckdb_types(cursor.description or ())
    else:
        execute(cursor, statement)
    with warnings.catch_warnings():  # DuckDB advises an API that the user cannot choose.
        warnings.filterwarnings("ignore", "Arrow output on a DB-API result")
        return getattr(cursor, method)()


def _choose_field(field: pa.Field, statement: Statement) -> pa.Field:
    """Return a column with its final type, or raise BadQuery if its values would be misread."""
    declared = statement.declared.get(field.name)
    if declared is None:
        driver_checks.refuse_postgres_arrays(field)
    for inner in types_within(field.type):
        if isinstance(inner, pa.OpaqueType):
            is_text = pa.types.is_string(inner.storage_type)
            if declared is None or not is_text:
                advice = f", or name its type, as in schema={{{field.name!r}: 'decimal(18, 2)'}}"
                raise BadQuery(
                    f"the driver has no Arrow type for the {inner.type_name} values in the column "
                    f"{field.name!r}. Cast the column in the statement{advice if is_text else ''}"
                )
    return pa.field(field.name, field.type if declared is None else declared)


def _read_tables(reader: pa.RecordBatchReader) -> Iterator[pa.Table]:
    """Yield tables of about `BATCH_BYTES`, whatever size the driver's batches have."""
    pending = []
    size = 0
    for batch in reader:
        row_bytes = max(1, batch.get_total_buffer_size() // max(1, len(batch)))
        count = 1 + BATCH_BYTES // row_bytes
        for start in range(0, len(batch), count):
            pending.append(batch.slice(start, count))
            size += len(pending[-1]) * row_bytes
            if size >= BATCH_BYTES:
                yield pa.Table.from_batches(pending).combine_chunks()
                pending = []
                size = 0
    if pending:
        yield pa.Table.from_batches(pending).combine_chunks()
