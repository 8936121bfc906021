"""Loads rows into a PostgreSQL table in one transaction, exactly once.

The transaction first inserts the write's ID into a ledger table. If another attempt has committed,
the ID is already there, and nothing is done. If another attempt is still open, the ledger's primary
key makes this attempt wait for its outcome.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from hashlib import blake2b

import psycopg
import pyarrow as pa
from psycopg.generators import send

from peerdisco.dataset.databases.postgres.catalog import DatabaseTable
from peerdisco.dataset.databases.postgres.column_types import ColumnType, choose_sql_type
from peerdisco.dataset.databases.postgres.formatting import format_rows
from peerdisco.dataset.databases.postgres.session import Connection, transaction
from peerdisco.dataset.databases.target import Target
from peerdisco.dataset.sql.engine import quoted
from peerdisco.dataset.tables.schemas import find_field
from peerdisco.errors import BadQuery
from peerdisco.spec.table_changes import REPLACE, UPSERT

LEDGER = "peerdisco_writes"
LEDGER_COLUMNS = """
    write_id text, table_name text, written_at timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (write_id, table_name)
"""
SEND_BYTES = 1 << 20
"""The size of the rows that are sent at a time. The server loads them while more are formatted."""

_NEW_ROWS = "pg_temp.peerdisco_new_rows"
_END_OTHER_ATTEMPTS = """
    SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE application_name = %s AND pid <> pg_backend_pid()
        AND usename = session_user AND datname = current_database()
"""


def check_write(target: Target, schema: pa.Schema) -> None:
    """Check the login and the columns of a write.

    This takes no locks, because a frozen attempt of a resumed write may still hold them.
    """
    with transaction(target.address, f"write {target}", is_read_only=True) as connection:
        table = DatabaseTable(connection, target.path)
        if not table.exists():
            _define_columns(target, schema)
            return
        if target.mode == REPLACE:
            table.refuse_cascades()
        table.match_columns(schema.names)


def write_once(
    target: Target, schema: pa.Schema, tables: Iterable[pa.Table], write_id: str
) -> bool:
    """Apply a write and return True, or return False if it was committed earlier."""
    with transaction(target.address, f"write {target}", is_read_only=False) as connection:
        table = DatabaseTable(connection, target.path)
        _end_other_attempts(connection, f"{write_id} {table}")
        if not _claim(connection, table, write_id):
            return False
        if not table.exists():
            if not schema:  # There are no rows, and no columns from which to create a table.
                return True
            table.create(_define_columns(target, schema))
        # Both locks keep the columns fixed and admit readers. The first also excludes writers.
        lock = "SHARE ROW EXCLUSIVE" if target.mode == REPLACE else "ROW EXCLUSIVE"
        connection.execute(f"LOCK TABLE {table} IN {lock} MODE")
        columns = table.match_columns(schema.names)
        if target.mode == REPLACE:
            table.refuse_cascades()
            connection.execute("SET CONSTRAINTS ALL DEFERRED")
            # After TRUNCATE, a reader with an earlier snapshot would see an empty table.
            connection.execute(f"DELETE FROM {table}")
        if columns and target.mode == UPSERT:
            by_lowercase = {name.lower(): name for name in columns}
            key = [by_lowercase[name.lower()] for name in target.key]
            _upsert(connection, table, columns, key, tables)
        elif columns:
            _copy_in(connection, str(table), columns, tables)
        connection.commit()
    return True


def _end_other_attempts(connection: Connection, identity: str) -> None:
    """Disconnect earlier attempts of this write, whose frozen node would hold locks forever."""
    name = f"peerdisco write {blake2b(identity.encode(), digest_size=16).hexdigest()}"
    connection.execute("SELECT set_config('application_name', %s, true)", [name])
    # Only the login may end its own connections, not a default role that the login has assumed.
    ((role,),) = connection.execute("SELECT current_setting('role')")
    connection.execute("SET LOCAL ROLE NONE")
    connection.execute(_END_OTHER_ATTEMPTS, [name])
    connection.execute("SELECT set_config('role', %s, true)", [role])


def _claim(connection: Connection, table: DatabaseTable, write_id: str) -> bool:
    """Enter the write into the ledger, and return False if it is already there."""
    ledger = DatabaseTable(connection, (table.schema, LEDGER))
    insert = f"INSERT INTO {ledger} (write_id, table_name) VALUES ($1, $2) ON CONFLICT DO NOTHING"
    try:
        if not ledger.exists():
            ledger.create(LEDGER_COLUMNS)
        return bool(psycopg.RawCursor(connection).execute(insert, [write_id, table.name]).rowcount)
    except psycopg.errors.InsufficientPrivilege as error:
        raise BadQuery(
            f"PostgreSQL refused to record the write in {ledger}: {error.diag.message_primary}. "
            f"Ask an administrator to run: CREATE TABLE IF NOT EXISTS {ledger} "
            f"({' '.join(LEDGER_COLUMNS.split())}); "
            f"GRANT INSERT ON {ledger} TO {quoted(connection.info.user)}"
        ) from None


def _define_columns(target: Target, schema: pa.Schema) -> str:
    terms = [f"{quoted(field.name)} {choose_sql_type(field.name, field.type)}" for field in schema]
    if target.key and schema:
        terms.append(f"PRIMARY KEY ({_join(find_field(schema, name).name for name in target.key)})")
    return ", ".join(terms)


def _join(names: Iterable[str]) -> str:
    return ", ".join(map(quoted, names))


def _copy_in(
    connection: Connection, name: str, columns: Mapping[str, ColumnType], tables: Iterable[pa.Table]
) -> None:
    statement = f"COPY {name} ({_join(columns)}) FROM STDIN (FORMAT csv)"
    with connection.cursor().copy(statement) as copy:
        for table in tables:
            rows = 1 + len(table) * SEND_BYTES // max(1, table.nbytes)
            for start in range(0, len(table), rows):
                copy.write(format_rows(table.slice(start, rows), columns))
                # Otherwise libpq buffers without limit when the server is slower than this task.
                connection.wait(send(connection.pgconn))


def _upsert(
    connection: Connection,
    table: DatabaseTable,
    columns: Mapping[str, ColumnType],
    key: Sequence[str],
    tables: Iterable[pa.Table],
) -> None:
    names = _join(columns)
    updates = [f"{quoted(name)} = excluded.{quoted(name)}" for name in columns if name not in key]
    action = f"UPDATE SET {', '.join(updates)}" if updates else "NOTHING"
    # Concurrent upserts lock their rows in the same order, so they cannot deadlock.
    insert = (
        f"INSERT INTO {table} AS target ({names}) OVERRIDING SYSTEM VALUE "
        f"SELECT * FROM {_NEW_ROWS} ORDER BY {_join(key)} ON CONFLICT ({_join(key)}) DO {action}"
    )
    connection.execute(
        f"CREATE TEMP TABLE {_NEW_ROWS} ON COMMIT DROP AS SELECT {names} FROM {table} WITH NO DATA"
    )
    try:
        connection.execute(f"EXPLAIN {insert}")
    except psycopg.errors.InvalidColumnReference as error:
        raise BadQuery(
            f"PostgreSQL refused the upsert: {error}. Nothing was written. Choose another key, or "
            f"run: CREATE UNIQUE INDEX ON {table} ({_join(key)})"
        ) from None
    _copy_in(connection, _NEW_ROWS, columns, tables)
    _check_keys(connection, _join(key))
    if table.requires_other_columns(list(columns)):
        _update_existing_rows(connection, table, columns, key)
    connection.execute(insert)


def _update_existing_rows(
    connection: Connection, table: DatabaseTable, columns: Iterable[str], key: Sequence[str]
) -> None:
    """Apply and remove the new rows whose key exists.

    `ON CONFLICT` checks a row as an insert first, so it refuses a row without a required column.
    """
    matches = " AND ".join(f"target.{name} = fresh.{name}" for name in map(quoted, key))
    updates = [f"{quoted(name)} = fresh.{quoted(name)}" for name in columns if name not in key]
    existing = f"SELECT fresh.ctid FROM {table} AS target JOIN {_NEW_ROWS} AS fresh ON {matches}"
    if updates:
        existing = (
            f"UPDATE {table} AS target SET {', '.join(updates)} FROM {_NEW_ROWS} AS fresh "
            f"WHERE {matches} RETURNING fresh.ctid"
        )
    connection.execute(
        f"WITH existing AS ({existing}) DELETE FROM {_NEW_ROWS} WHERE ctid IN (TABLE existing)"
    )


def _check_keys(connection: Connection, key: str) -> None:
    """Refuse duplicate keys, and null keys, which each upsert would insert once more."""
    invalid = connection.execute(
        f"SELECT ROW({key})::text, count(*), num_nulls({key}) FROM {_NEW_ROWS} GROUP BY {key} "
        f"HAVING count(*) > 1 OR num_nulls({key}) > 0 LIMIT 1"
    )
    for value, count, nulls in invalid:
        if nulls:
            raise BadQuery(
                f"a new row has a null in its key ({key}). Nothing was written. Filter out such "
                "rows, or replace the null with coalesce"
            )
        raise BadQuery(
            f"{count} new rows have the key ({key}) = {value}. Nothing was written. Choose one "
            'row for each key, as in distinct("id", keep="updated desc")'
        )
