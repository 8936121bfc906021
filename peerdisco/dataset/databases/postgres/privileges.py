"""Checks that the user may run a write, before any rows are computed.

The checks read only the catalog. Planning the statements would check the same privileges, but would
wait for locks on the table.
"""

from collections.abc import Collection, Iterator, Sequence

from peerdisco.dataset.databases.postgres.catalog import DatabaseTable
from peerdisco.dataset.databases.postgres.connecting import Connection
from peerdisco.dataset.sql.engine import quoted
from peerdisco.errors import BadQuery
from peerdisco.spec.table_changes import REPLACE, UPSERT

_LIST_FORBIDDEN_SEQUENCES = """
    SELECT sequence.oid::regclass::text, attname FROM pg_attrdef d
    JOIN pg_attribute ON attrelid = adrelid AND attnum = adnum
    JOIN pg_depend ON classid = 'pg_attrdef'::regclass AND objid = d.oid
        AND refclassid = 'pg_class'::regclass
    JOIN pg_class sequence ON sequence.oid = refobjid
    WHERE adrelid = %s::regclass AND CASE WHEN sequence.relkind = 'S'
        THEN NOT has_sequence_privilege(sequence.oid, 'USAGE, UPDATE') END
"""


def check_privileges(
    connection: Connection,
    table: DatabaseTable,
    mode: str,
    columns: Collection[str],
    key: Sequence[str],
) -> None:
    """Raise BadQuery if the user lacks a privilege for writing `columns` of an existing table.

    `columns` is empty if the columns are not known yet.
    """
    missing = list(_find_missing_grants(connection, table, mode, columns, key))
    if missing:
        _refuse(connection, table, missing)


def check_creation(connection: Connection, table: DatabaseTable) -> None:
    """Raise BadQuery if the user cannot create a table."""
    if not may_create(connection, table):
        _refuse(connection, table, [f"CREATE ON SCHEMA {quoted(table.schema)}"])


def may_create(connection: Connection, table: DatabaseTable) -> bool:
    """Return True if the user may create tables in the schema of `table`."""
    return _holds(connection, "has_schema_privilege(%s, 'CREATE')", table.schema)


def may_insert(connection: Connection, table: DatabaseTable, columns: Collection[str]) -> bool:
    """Return True if the user may insert into these columns of an existing table."""
    return not _find_forbidden_columns(connection, table, "INSERT", columns)


def may_select(connection: Connection, table: DatabaseTable, columns: Collection[str]) -> bool:
    """Return True if the user may read these columns of an existing table."""
    return not _find_forbidden_columns(connection, table, "SELECT", columns)


def may_create_temporary_tables(connection: Connection) -> bool:
    """Return True if the user has the `TEMPORARY` privilege on the database."""
    return _holds(connection, "has_database_privilege(current_database(), 'TEMPORARY')")


def _find_missing_grants(
    connection: Connection,
    table: DatabaseTable,
    mode: str,
    columns: Collection[str],
    key: Sequence[str],
) -> Iterator[str]:
    """Yield the missing privileges, in the syntax of `GRANT`."""
    needed = {"INSERT": columns}
    if mode == UPSERT:
        needed.update(SELECT=key, UPDATE=[name for name in columns if name not in key])
    for privilege, names in needed.items():
        if forbidden := _find_forbidden_columns(connection, table, privilege, names):
            yield f"{privilege} ({', '.join(map(quoted, forbidden))}) ON {table}"
    if not columns and not _holds(connection, "has_any_column_privilege(%s, 'INSERT')", str(table)):
        yield f"INSERT ON {table}"
    if mode == REPLACE and not _holds(connection, "has_table_privilege(%s, 'DELETE')", str(table)):
        yield f"DELETE ON {table}"
    # An upsert needs no sequence if all of its rows exist, which is not known yet.
    if columns and mode != UPSERT:
        for sequence, column in connection.execute(_LIST_FORBIDDEN_SEQUENCES, [str(table)]):
            if column not in columns:
                yield f"USAGE ON SEQUENCE {sequence}"


def _find_forbidden_columns(
    connection: Connection, table: DatabaseTable, privilege: str, columns: Collection[str]
) -> list[str]:
    query = "SELECT name FROM unnest(%s::text[]) name WHERE NOT has_column_privilege(%s, name, %s)"
    return [name for (name,) in connection.execute(query, [list(columns), str(table), privilege])]


def _holds(connection: Connection, condition: str, *parameters: str) -> bool:
    ((result,),) = connection.execute(f"SELECT {condition}", parameters)
    return bool(result)


def _refuse(connection: Connection, table: DatabaseTable, grants: Sequence[str]) -> None:
    ((user,),) = connection.execute("SELECT current_user")
    statements = "; ".join(f"GRANT {grant} TO {quoted(user)}" for grant in grants)
    raise BadQuery(
        f"permission denied to write {table}. Nothing was written. Ask an administrator to run: "
        f"{statements}"
    )
