"""Sends the rows of a write to the server.

They go either directly into the target table, or to a staging area that SQL can read.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

import psycopg
import pyarrow as pa
from psycopg.generators import send

from peerdisco.dataset.databases.postgres import privileges
from peerdisco.dataset.databases.postgres.catalog import DatabaseTable
from peerdisco.dataset.databases.postgres.column_types import ColumnType
from peerdisco.dataset.databases.postgres.connecting import Connection
from peerdisco.dataset.databases.postgres.formatting import format_columns, format_rows
from peerdisco.dataset.sql.engine import quoted
from peerdisco.errors import BadQuery

SEND_BYTES = 1 << 20
"""The size of the rows that are sent at a time. The server loads them while more are formatted."""
PARAMETER_BYTES_MAX = 32 << 20
"""The limit on rows that are sent as parameters, which both sides must hold in memory."""

_TEMPORARY_TABLE = "pg_temp.peerdisco_new_rows"


@dataclass(frozen=True)
class NewRows:
    """The rows of a write, as a SQL relation with the names of the table's columns."""

    relation: str
    parameters: Sequence[list[str | None]] = ()

    def execute(self, connection: Connection, statement: str) -> psycopg.Cursor[tuple[object, ...]]:
        """Run a statement that reads `relation`."""
        return psycopg.RawCursor(connection).execute(statement, self.parameters or None)


def join_names(names: Iterable[str]) -> str:
    """Return quoted column names, separated by commas."""
    return ", ".join(map(quoted, names))


def copy_rows(
    connection: Connection, name: str, columns: Mapping[str, ColumnType], tables: Iterable[pa.Table]
) -> None:
    """Append rows to the table `name` with `COPY`."""
    statement = f"COPY {name} ({join_names(columns)}) FROM STDIN (FORMAT csv)"
    with connection.cursor().copy(statement) as copy:
        for table in tables:
            rows = 1 + len(table) * SEND_BYTES // max(1, table.nbytes)
            for start in range(0, len(table), rows):
                copy.write(format_rows(table.slice(start, rows), columns))
                # Otherwise libpq buffers without limit when the server is slower than this task.
                connection.wait(send(connection.pgconn))


def stage_rows(
    connection: Connection,
    table: DatabaseTable,
    columns: Mapping[str, ColumnType],
    tables: Iterable[pa.Table],
) -> NewRows:
    """Make rows for `table` readable by SQL, in a temporary table if the user may create one."""
    if not privileges.may_create_temporary_tables(connection):
        return _pass_as_parameters(table, columns, tables)
    connection.execute(
        f"CREATE TEMP TABLE {_TEMPORARY_TABLE} ON COMMIT DROP "
        f"AS SELECT {join_names(columns)} FROM {table} WITH NO DATA"
    )
    copy_rows(connection, _TEMPORARY_TABLE, columns, tables)
    return NewRows(_TEMPORARY_TABLE)


def _pass_as_parameters(
    table: DatabaseTable, columns: Mapping[str, ColumnType], tables: Iterable[pa.Table]
) -> NewRows:
    """Return a relation that unpacks one array of strings for each column."""
    arrays: list[list[str | None]] = [[] for _ in columns]
    size = 0
    for batch in tables:
        for array, values in zip(arrays, format_columns(batch, columns), strict=True):
            strings = values.cast(pa.string())
            size += strings.nbytes
            if size > PARAMETER_BYTES_MAX:
                raise BadQuery(
                    f"writing more than {PARAMETER_BYTES_MAX >> 20} MiB to {table} in this way "
                    "needs a temporary table. Nothing was written. Write fewer rows at a time, or "
                    "ask an administrator to grant TEMPORARY on the database"
                )
            array += strings.to_pylist()
    collations = table.find_collations()
    # A cast to a type with a length would silently truncate, whereas the insert checks the length.
    casts = ", ".join(
        f"{quoted(name)}::{column_type.unrestricted} {collations.get(name, '')} AS {quoted(name)}"
        for name, column_type in columns.items()
    )
    placeholders = ", ".join(f"${number}::text[]" for number in range(1, len(columns) + 1))
    relation = f"(SELECT {casts} FROM unnest({placeholders}) AS strings ({join_names(columns)}))"
    return NewRows(relation, arrays)
