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
from pyarrow import compute

from peerdisco.dataflow.columns.nesting import inner_arrays, inner_types, types_within
from peerdisco.dataset.databases.dbapi import execute, open_connection
from peerdisco.dataset.databases.statement import BATCH_BYTES, Statement
from peerdisco.dataset.tables.schemas import conformed, unify_schemas
from peerdisco.errors import BadQuery

_METHODS = ("to_arrow_reader", "fetch_record_batch")
"""The cursor methods of DuckDB and of ADBC that return a `RecordBatchReader`."""
_POSTGRES_TYPE = b"POSTGRESQL:type"
_POSTGRES_DAY_MIN = -2_440_588
"""PostgreSQL's earliest date, counted from 1970. Its ADBC driver wraps infinity to below that."""
_DAY_US = 86_400_000_000


@dataclass(frozen=True)
class ArrowDriver:
    """A connection function whose cursors offer Arrow batches."""

    connect: Callable[[], Any]

    def read_rows(self, statement: Statement, store: Callable[[pa.Table], None]) -> pa.Schema:
        """Pass the statement's rows to `store`, and return their schema."""
        with open_connection(self.connect) as connection, closing(connection.cursor()) as cursor:
            method = next((name for name in _METHODS if hasattr(cursor, name)), None)
            if method is None:
                raise BadQuery(
                    f"the driver {type(connection).__module__} offers no Arrow batches: use an "
                    "ADBC driver, or leave out arrow=True"
                )
            execute(cursor, statement)
            with warnings.catch_warnings():  # DuckDB advises an API that the user cannot choose.
                warnings.filterwarnings("ignore", "Arrow output on a DB-API result")
                reader = getattr(cursor, method)()
            statement.check_columns(reader.schema.names)
            fields = (_choose_field(field, statement) for field in reader.schema)
            schema = unify_schemas([pa.schema(fields)])
            for table in _read_tables(reader):
                for field, column in zip(table.schema, table.columns, strict=True):
                    if _POSTGRES_TYPE in (field.metadata or {}):
                        _check_postgres_values(field, column)
                store(conformed(table, schema))
            return schema


def _choose_field(field: pa.Field, statement: Statement) -> pa.Field:
    """Return a column with its final type, or raise BadQuery if its values would be misread."""
    declared = statement.declared.get(field.name)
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


def _check_postgres_values(field: pa.Field, column: pa.ChunkedArray) -> None:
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
