"""Records each write in a ledger table, so that a retry does not apply the write again.

A write inserts its ID into the ledger in its own transaction. If another attempt has committed, the
ID is already there. If another attempt is still open, the ledger's primary key makes this attempt
wait for its outcome.
"""

from contextlib import suppress
from hashlib import blake2b

import psycopg

from peerdisco.dataset.databases.postgres import privileges
from peerdisco.dataset.databases.postgres.catalog import DatabaseTable
from peerdisco.dataset.databases.postgres.connecting import Connection
from peerdisco.dataset.sql.engine import quoted
from peerdisco.errors import BadQuery

LEDGER_COLUMNS = """
    write_id text, table_name text, written_at timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (write_id, table_name)
"""

_END_OTHER_ATTEMPTS = """
    SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE application_name = %s AND pid <> pg_backend_pid()
        AND usename = session_user AND datname = current_database()
"""


def check_ledger(connection: Connection, table: DatabaseTable) -> DatabaseTable:
    """Return the ledger for a table. Raises BadQuery if the user cannot write or create it."""
    ledger = DatabaseTable(connection, (table.schema, "peerdisco_writes"))
    if ledger.exists():
        is_allowed = privileges.may_insert(connection, ledger, ("write_id", "table_name"))
    else:
        is_allowed = privileges.may_create(connection, ledger)
    if is_allowed:
        return ledger
    ((user,),) = connection.execute("SELECT current_user")
    raise BadQuery(
        f"permission denied to record the write in {ledger}. Ask an administrator to run: "
        f"CREATE TABLE IF NOT EXISTS {ledger} ({' '.join(LEDGER_COLUMNS.split())}); "
        f"GRANT INSERT ON {ledger} TO {quoted(user)}"
    )


def claim_write(connection: Connection, table: DatabaseTable, write_id: str) -> bool:
    """Enter a write into the ledger, and return False if it is already there."""
    _end_other_attempts(connection, f"{write_id} {table}")
    ledger = check_ledger(connection, table)
    if not ledger.exists():
        ledger.create(LEDGER_COLUMNS)
    insert = f"INSERT INTO {ledger} (write_id, table_name) VALUES ($1, $2) ON CONFLICT DO NOTHING"
    return bool(psycopg.RawCursor(connection).execute(insert, [write_id, table.name]).rowcount)


def _end_other_attempts(connection: Connection, identity: str) -> None:
    """Disconnect any earlier attempts of this write from the database.

    If an attempt's node has frozen, its connection would hold locks forever.
    """
    name = f"peerdisco write {blake2b(identity.encode(), digest_size=16).hexdigest()}"
    connection.execute("SELECT set_config('application_name', %s, true)", [name])
    ((role,),) = connection.execute("SELECT current_setting('role')")
    # If the user may not end connections, this attempt waits for the earlier attempt instead.
    with suppress(psycopg.errors.InsufficientPrivilege), connection.transaction():
        # Only the login may end its own connections, not a default role that it has assumed.
        connection.execute("SET LOCAL ROLE NONE")
        connection.execute(_END_OTHER_ATTEMPTS, [name])
        connection.execute("SELECT set_config('role', %s, true)", [role])
