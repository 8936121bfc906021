"""Opens a PostgreSQL transaction, and decides which of its errors are worth a retry."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any, TypeAlias

import psycopg
from psycopg import pq
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg.errors import error_from_result
from psycopg.pq.abc import PGresult

from peerdisco.dataset.databases.address import Address, DatabaseUnavailable, resolve_url
from peerdisco.errors import BadQuery

Connection: TypeAlias = psycopg.Connection[Any]

CONNECT_TIMEOUT_S = 10
KEEPALIVE = {"idle": 30, "interval": 10, "count": 6}
"""With these TCP settings, each side notices within 90 seconds that the other has vanished."""
LOCK_TIMEOUT_S = 600
"""How long a statement waits for a lock, unless the server or the URL sets a limit."""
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
_IS_FULL = re.compile(r"too many|connection slots|no more connections")
_IS_TLS_REFUSAL = re.compile(
    r"certificate (verify|file|for|present)|private key file|alert .*(certificate|unknown ca)"
    r"|does not support SSL"
)
"""Matches errors in the TLS setup, which a ping would mistake for a server that is down."""


@contextmanager
def transaction(address: Address, action: str, *, is_read_only: bool) -> Iterator[Connection]:
    """Open a transaction, which is rolled back unless the caller commits it.

    `action` is a phrase for error messages. Errors of the driver become DatabaseUnavailable if a
    retry may help, and BadQuery otherwise.
    """
    levels = psycopg.IsolationLevel
    with closing(_connect(_connection_string(address))) as connection:
        connection.read_only = is_read_only or None
        # After a write has waited for a lock, it must see what the lock's holder has committed.
        connection.isolation_level = (
            levels.REPEATABLE_READ if is_read_only else levels.READ_COMMITTED
        )
        try:
            connection.execute(_SETTINGS)
            yield connection
        except psycopg.Error as error:
            is_lost = error.sqlstate is None and isinstance(error, psycopg.OperationalError)
            if is_lost or connection.broken or (error.sqlstate or "").startswith(TRANSIENT_STATES):
                raise DatabaseUnavailable(f"PostgreSQL failed to {action}: {error}") from None
            raise BadQuery(f"PostgreSQL refused to {action}: {error}") from None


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
    if result.status not in (pq.ExecStatus.COMMAND_OK, pq.ExecStatus.COPY_OUT):
        raise error_from_result(result)
    return result


def _connection_string(address: Address) -> str:
    try:
        given = conninfo_to_dict(resolve_url(address))
    except (psycopg.Error, UnicodeError):  # The driver's message would quote the password.
        given = {}
    # An unescaped password spills into these fields, which connection errors would show.
    has_spilled = any("@" in str(given.get(name, "")) for name in ("host", "port", "dbname"))
    if not given or has_spilled:
        # A complete example URL would be masked in the job's error, like a real password.
        raise BadQuery(
            "the database URL is invalid. After postgresql://, write USER:PASSWORD@HOST:PORT/NAME, "
            "and percent-encode special characters in the password, such as %40 for @"
        )
    defaults: dict[str, Any] = {f"keepalives_{name}": value for name, value in KEEPALIVE.items()}
    defaults.update(connect_timeout=CONNECT_TIMEOUT_S, application_name="peerdisco")
    return str(make_conninfo("", **(defaults | given | {"client_encoding": "UTF8"})))


def _connect(connection_string: str) -> Connection:
    """Connect to the server, telling a refused login from an outage.

    A failed connection has no SQLSTATE. The failure is permanent if the server was accepting
    connections both before and after it.
    """
    was_accepting = False
    while True:
        try:
            # Prepared statements would outlive the transaction behind a connection pooler.
            return psycopg.connect(connection_string, prepare_threshold=None)
        except psycopg.Error as error:
            message = f"cannot connect to PostgreSQL: {error}"
            is_timeout = isinstance(error, psycopg.errors.ConnectionTimeout)
        if _IS_TLS_REFUSAL.search(message):
            raise BadQuery(message)
        outages = (pq.Ping.REJECT, pq.Ping.NO_RESPONSE)
        if (
            is_timeout
            or _IS_FULL.search(message)
            or pq.PGconn.ping(connection_string.encode()) in outages
        ):
            raise DatabaseUnavailable(message)
        if was_accepting:
            raise BadQuery(message)
        was_accepting = True
