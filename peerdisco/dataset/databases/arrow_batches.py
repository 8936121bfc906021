"""Reads the result of a statement as Arrow batches, for `read_sql(..., arrow=True)`.

Job packs refer to `ArrowDriver` by name, so it must not be renamed.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from dataclasses import dataclass
from typing import Any

import pyarrow as pa

from peerdisco.dataflow.columns.nesting import types_within
from peerdisco.dataset.databases.dbapi import (
    DUCKDB_READ_ONLY,
    is_duckdb,
    open_connection,
    open_cursor,
)
from peerdisco.dataset.databases.drivers.result import (
    ArrowResult,
    choose_adbc_checks,
    choose_cursor_checks,
)
from peerdisco.dataset.databases.statement import BATCH_BYTES, Statement
from peerdisco.dataset.tables.schemas import conformed, unify_schemas
from peerdisco.errors import BadQuery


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
            if is_duckdb(cursor):
                cursor.execute(DUCKDB_READ_ONLY)
            checks = choose_adbc_checks(connection) or choose_cursor_checks(cursor)
            result = ArrowResult(cursor, statement, checks)
            fields = (_choose_field(field, statement) for field in result.schema)
            schema = unify_schemas([pa.schema(fields)])
            for table in _read_tables(result.read_batches()):
                store(conformed(table, schema))
            return schema


def _choose_field(field: pa.Field, statement: Statement) -> pa.Field:
    """Return a column with its final type, or raise BadQuery if a dataset has no such type."""
    name = field.name
    if name in statement.declared:
        return pa.field(name, statement.declared[name])
    for inner in types_within(field.type):
        if isinstance(inner, pa.OpaqueType):
            raise BadQuery(
                f"the driver has no Arrow type for the {inner.type_name} values in the column "
                f"{name!r}. Cast the column in the statement, or name its type, as in "
                f"schema={{{name!r}: 'decimal(18, 2)'}}"
            )
    return pa.field(name, field.type)


def _read_tables(batches: Iterable[pa.RecordBatch]) -> Iterator[pa.Table]:
    """Yield tables of about `BATCH_BYTES`, whatever size the driver's batches have."""
    pending = []
    size = 0
    for batch in batches:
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
