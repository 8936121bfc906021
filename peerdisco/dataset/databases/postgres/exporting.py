"""Streams the result of one statement out of PostgreSQL, with `COPY ... TO STDOUT`."""

import selectors
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cache, partial

import psycopg
import pyarrow as pa
from psycopg.pq.abc import PGconn
from pyarrow import csv

from peerdisco.dataset.databases.address import Address
from peerdisco.dataset.databases.postgres.column_types import look_up_type
from peerdisco.dataset.databases.postgres.connecting import Connection
from peerdisco.dataset.databases.postgres.parameters import bind_parameters
from peerdisco.dataset.databases.postgres.parsing import ColumnParser
from peerdisco.dataset.databases.postgres.session import (
    check_result,
    describe_statement,
    transaction,
)
from peerdisco.dataset.databases.statement import BATCH_BYTES, Statement

_FIRST_LINE = b"skipped\n"
"""Precedes each batch, because Arrow would drop a byte order mark from the first value."""
_LIST_LOCKED_TABLES = """
    SELECT DISTINCT concat_ws('.', current_database(), nspname, relname)
    FROM pg_catalog.pg_locks
    JOIN pg_catalog.pg_class ON pg_class.oid IN (relation, pg_partition_root(relation))
    JOIN pg_catalog.pg_namespace ON pg_namespace.oid = relnamespace
    WHERE pid = pg_backend_pid() AND relkind IN ('r', 'p')
"""


def read_rows(
    address: Address,
    statement: Statement,
    store: Callable[[pa.Table], None],
    report_tables: Callable[[list[str]], None] | None = None,
) -> pa.Schema:
    """Pass the statement's rows to `store` in batches, and return their final schema.

    `report_tables` receives the tables that the statement has used, if the server reveals them.
    """
    with transaction(address, "run the statement", is_read_only=True) as connection:
        query = bind_parameters(connection, statement).encode()
        parsers = _describe(connection, query, statement)
        _lock_partitions(connection.pgconn, query)
        for data in _copy_out(connection.pgconn, query):
            store(_parse_batch(data, parsers))
        if report_tables:
            with suppress(psycopg.DatabaseError):  # Some servers hide their locks.
                report_tables([name for (name,) in connection.execute(_LIST_LOCKED_TABLES)])
    return pa.schema({parser.name: parser.final_type for parser in parsers})


def _describe(connection: Connection, query: bytes, statement: Statement) -> list[ColumnParser]:
    """Return a parser for each result column, without running the query.

    Preparing the query proves that it is one complete statement. It also locks the query's tables,
    so their columns cannot change before the rows are read.
    """
    result = describe_statement(connection, query)
    names = [(result.fname(index) or b"").decode() for index in range(result.nfields)]
    statement.check_columns(names)
    look_up = cache(partial(look_up_type, connection))
    return [
        ColumnParser(
            name, look_up(result.ftype(index), result.fmod(index)), statement.declared.get(name)
        )
        for index, name in enumerate(names)
    ]


def _lock_partitions(connection: PGconn, query: bytes) -> None:
    """Plan the query, which locks the partitions and the inherited tables that it reads.

    A `SELECT` takes its snapshot after planning, but `COPY` takes it before. If `COPY` had to wait
    for a partition that is being reloaded, it would find that partition empty.
    """
    check_result(connection.exec_(b"EXPLAIN (COSTS OFF) " + query))


def _copy_out(connection: PGconn, query: bytes) -> Iterator[bytearray]:
    """Yield whole CSV rows in batches. This avoids the cost per row of psycopg's `Copy` object.

    The job's `timeout` and TCP keepalives limit the wait for the server.
    """
    check_result(connection.exec_(b"COPY (" + query + b"\n) TO STDOUT (FORMAT csv)"))
    next_row = connection.get_copy_data
    batch = bytearray(_FIRST_LINE)
    with selectors.DefaultSelector() as selector:
        selector.register(connection.socket, selectors.EVENT_READ)
        while True:
            size, row = next_row(1)
            if size > 0:
                batch += row
                if len(batch) >= BATCH_BYTES:
                    yield batch
                    batch = bytearray(_FIRST_LINE)
            elif size == 0:
                selector.select()
                connection.consume_input()
            else:
                break
    check_result(connection.get_result())  # The statement may have failed after some of its rows.
    connection.get_result()  # libpq accepts another statement only after this empty result.
    if batch != _FIRST_LINE:
        yield batch


def _parse_batch(data: bytearray, parsers: Sequence[ColumnParser]) -> pa.Table:
    names = [parser.name for parser in parsers]
    texts = csv.read_csv(
        pa.BufferReader(data),
        csv.ReadOptions(column_names=names, skip_rows=1, block_size=len(data), use_threads=False),
        csv.ParseOptions(newlines_in_values=True, ignore_empty_lines=False),
        csv.ConvertOptions(
            column_types=dict.fromkeys(names, pa.string()),
            null_values=[""],
            strings_can_be_null=True,
            quoted_strings_can_be_null=False,
        ),
    )
    columns = [parser.parse(texts[parser.name].combine_chunks()) for parser in parsers]
    return pa.table(columns, names=names)
