"""Opens a PostgreSQL transaction, and decides which of its errors can be retried."""

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress

import psycopg
from psycopg import pq
from psycopg.errors import error_from_result
from psycopg.pq.abc import PGresult

from peerdisco.dataset.databases.address import Address, DatabaseUnavailable
from peerdisco.dataset.databases.postgres.connecting import KEEPALIVE, Connection, connect
from peerdisco.errors import BadQuery

LOCK_TIMEOUT_S = 600
"""How long a statement waits for a lock, unless the server or the URL sets a limit."""
CLIENT_CHECK_S = 1
"""How often the server checks, during a statement, that the task is still connected."""
TRANSIENT_STATES = ("08", "40001", "40P01", "53300", "57P01", "57P02", "57P03")
"""The SQLSTATE prefixes of lost connections, conflicts, deadlocks, overload and restarts."""

# The time zone is left alone, because it determines what expressions such as `t::date` mean.
# So is the IntervalStyle sql_standard, in which the sign of '-1 2:00' applies to both fields.
_SETTINGS = f"""
    SET LOCAL DateStyle = ISO;
    SELECT set_config('IntervalStyle', 'postgres', true)
        WHERE current_setting('IntervalStyle') <> 'sql_standard';
    SET LOCAL extra_float_digits = 3;
    SET LOCAL bytea_output = hex;
    SET LOCAL array_nulls = on;
    SET LOCAL tcp_keepalives_idle = {KEEPALIVE["idle"]};
    SET LOCAL tcp_keepalives_interval = {KEEPALIVE["interval"]};
    SET LOCAL tcp_keepalives_count = {KEEPALIVE["count"]};
    SELECT set_config('lock_timeout', '{LOCK_TIMEOUT_S}s', true)
        WHERE current_setting('lock_timeout') = '0';
    SELECT set_config('synchronous_commit', 'on', true)
        WHERE current_setting('synchronous_commit') = 'off'
"""
_WATCH_CLIENT = f"""
    SELECT set_config('client_connection_check_interval', '{CLIENT_CHECK_S}s', true)
        WHERE current_setting('client_connection_check_interval', true) = '0'
"""
"""Makes the server stop a statement whose task was killed. This needs PostgreSQL 14."""
_SUCCESSES = (pq.ExecStatus.COMMAND_OK, pq.ExecStatus.TUPLES_OK, pq.ExecStatus.COPY_OUT)
_IN_TRANSACTION = (pq.TransactionStatus.INTRANS, pq.TransactionStatus.INERROR)


@contextmanager
def transaction(
    address: Address, action: str, *, is_read_only: bool, needs_primary: bool = False
) -> Iterator[Connection]:
    """Open a transaction, which is rolled back unless the caller commits it.

    `action` is a phrase for error messages. Errors of the driver become DatabaseUnavailable if a
    retry may help, and BadQuery otherwise.
    """
    with closing(connect(address, needs_primary=needs_primary)) as connection:
        connection.read_only = is_read_only or None
        # After waiting for a lock, a statement must see what the lock's holder has committed. With
        # an earlier snapshot, a table that was truncated and refilled would appear empty.
        connection.isolation_level = psycopg.IsolationLevel.READ_COMMITTED
        try:
            connection.execute(_SETTINGS)
            # A server on Windows refuses this setting.
            with suppress(psycopg.errors.InvalidParameterValue), connection.transaction():
                connection.execute(_WATCH_CLIENT)
            yield connection
        except psycopg.Error as error:
            is_lost = error.sqlstate is None and isinstance(error, psycopg.OperationalError)
            if is_lost or connection.broken or (error.sqlstate or "").startswith(TRANSIENT_STATES):
                raise DatabaseUnavailable(f"PostgreSQL failed to {action}: {error}") from None
            raise BadQuery(f"PostgreSQL refused to {action}: {error}") from None
        finally:
            # A pooler would drop its connection to the server if ours closed in a transaction.
            if connection.info.transaction_status in _IN_TRANSACTION:
                with suppress(psycopg.Error):
                    connection.rollback()


def describe_statement(
    connection: Connection, statement: bytes, parameter_types: Sequence[int] = ()
) -> PGresult:
    """Return the types of a statement's parameters and columns, without running it."""
    check_result(connection.pgconn.prepare(b"", statement, parameter_types))
    return check_result(connection.pgconn.describe_prepared(b""))


def check_result(result: PGresult | None) -> PGresult:
    """Return the result of a direct call to libpq, or raise its error."""
    if result is None:
        raise psycopg.OperationalError("the server sent no result")
    if result.status not in _SUCCESSES:
        raise error_from_result(result)
    return result
