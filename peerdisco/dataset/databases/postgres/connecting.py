"""Connects to PostgreSQL, and distinguishes a refused login from a temporary outage."""

import re
from collections.abc import Iterator
from typing import Any

import psycopg
from psycopg import pq
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from peerdisco.dataset.databases.address import Address, DatabaseUnavailable, resolve_url
from peerdisco.errors import BadQuery

type Connection = psycopg.Connection[Any]

CONNECT_TIMEOUT_S = 10
KEEPALIVE = {"idle": 30, "interval": 10, "count": 6}
"""With these TCP settings, each side notices within 90 seconds that the other has vanished."""

_HOST_OPTIONS = ("host", "hostaddr", "port")
"""The options that list one value for each host, separated by commas."""
_IS_FULL = re.compile(r"too many|connection slots|no more connections")
_HAS_OTHER_ROLE = re.compile(r"session is (not )?read-only|server is (not )?in hot standby mode")
"""Matches a host that `target_session_attrs` has rejected, as happens during a failover."""
_IS_POOLER_WAITING = re.compile(
    r"server login has been failing|query_wait_timeout|client_login_timeout"
    r"|pgbouncer cannot connect to server|(pooler is|server) shutting down|server conn crashed"
)
"""Matches PgBouncer's errors during a restart. A ping only reaches the pooler, which is running."""
_IS_TLS_REFUSAL = re.compile(
    r"certificate (verify|file|for|present)|private key file|alert .*(certificate|unknown ca)"
    r"|does not support SSL"
)
"""Matches errors in the TLS setup, which a ping would mistake for a server that is down."""


def connect(address: Address, *, needs_primary: bool) -> Connection:
    """Connect to a server. Raises DatabaseUnavailable if a retry may help, or else BadQuery.

    A failed connection has no SQLSTATE. The failure is permanent if every host was accepting
    connections both before and after it.
    """
    options = _build_options(address, needs_primary=needs_primary)
    was_accepting = False
    while True:
        try:
            # Prepared statements would outlive the transaction behind a connection pooler.
            return psycopg.connect(make_conninfo("", **options), prepare_threshold=None)
        except psycopg.Error as error:
            message = f"cannot connect to PostgreSQL: {error}"
            is_timeout = isinstance(error, psycopg.errors.ConnectionTimeout)
        if _IS_TLS_REFUSAL.search(message):
            raise BadQuery(message)
        outages = (_IS_FULL, _HAS_OTHER_ROLE, _IS_POOLER_WAITING)
        is_temporary = is_timeout or any(outage.search(message) for outage in outages)
        if is_temporary or any(map(_is_down, _split_hosts(options))):
            raise DatabaseUnavailable(message)
        if was_accepting:
            raise BadQuery(message)
        was_accepting = True


def _build_options(address: Address, *, needs_primary: bool) -> dict[str, Any]:
    """Return libpq's options for an address, with our defaults where the URL sets none."""
    given = _parse_url(resolve_url(address))
    defaults: dict[str, Any] = {f"keepalives_{name}": value for name, value in KEEPALIVE.items()}
    defaults.update(connect_timeout=CONNECT_TIMEOUT_S, application_name="peerdisco")
    if needs_primary and _count_hosts(given) > 1:
        # Otherwise, libpq would settle for a standby while the primary restarts.
        defaults.update(target_session_attrs="read-write")
    return defaults | given | {"client_encoding": "UTF8"}


def _parse_url(url: str) -> dict[str, Any]:
    try:
        given: dict[str, Any] = conninfo_to_dict(url)
    except psycopg.Error, UnicodeError:  # The driver's message might quote the password.
        given = {}
    # An unescaped password spills into these fields, which connection errors would show.
    has_spilled = any("@" in str(given.get(name, "")) for name in ("host", "port", "dbname"))
    if given and not has_spilled:
        return given
    if reason := _find_error_outside_password(url):
        raise BadQuery(f"the database URL is invalid: {reason}")
    # A complete example URL would be masked in the job's error, like a real password.
    raise BadQuery(
        "the database URL is invalid. After postgresql://, write USER:PASSWORD@HOST:PORT/NAME, "
        "and percent-encode special characters in the password, such as %40 for @"
    )


def _find_error_outside_password(url: str) -> str:
    """Return the driver's error message for a URL, or an empty string.

    Any password is removed from the URL first, so that the message cannot contain it.
    """
    scheme, separator, rest = url.partition("://")
    rest, _, after_password = rest.partition("password=")
    if not separator or "@" in after_password:
        return ""
    try:
        conninfo_to_dict(
            f"{scheme}://{rest.rpartition('@')[2]}" + "password=" * bool(after_password)
        )
    except psycopg.Error as error:
        return str(error).strip()
    except UnicodeError:
        pass
    return ""


def _count_hosts(options: dict[str, Any]) -> int:
    return 1 + max(str(options.get(name, "")).count(",") for name in _HOST_OPTIONS)


def _split_hosts(options: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Split connection options that list several hosts into one set of options per host.

    If only one port is given, it applies to all hosts.
    """
    lists = {name: str(options[name]).split(",") for name in _HOST_OPTIONS if name in options}
    for index in range(_count_hosts(options)):
        own = {name: values[index % len(values)] for name, values in lists.items()}
        yield options | own | {"target_session_attrs": "any"}


def _is_down(options: dict[str, Any]) -> bool:
    status = pq.PGconn.ping(make_conninfo("", **options).encode())
    return status in (pq.Ping.REJECT, pq.Ping.NO_RESPONSE)
