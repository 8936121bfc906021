"""The SQL condition that selects the rows of a run's interval.

The condition is a plain string, so that it can be a part of any expression or query. Its last term
is always true, and only marks the column:

    ("created" < TIMESTAMP '2026-03-05 01:30:00' AND typeof("created") <> 'first run_interval')

Datasets look for that term to check the column's type (`dataset/sql/time_comparisons.py`), and to
protect a table's history from an interval without a start (`dataset/writes/first_load.py`).
"""

from bisect import bisect_left
from datetime import UTC, datetime, timedelta, tzinfo

BOUNDED = "run_interval"
UNBOUNDED = "first run_interval"


def build_condition(
    column: str, start: datetime | None, end: datetime, zone: str | tzinfo | None
) -> str:
    """Return SQL that is true if the column is at or after `start`, and before `end`."""
    if not isinstance(column, str) or not column or "\0" in column:
        raise TypeError(f"contains() takes the name of a column; got {column!r:.100}")
    name = '"' + column.replace('"', '""') + '"'
    local_zone = _load_zone(zone)
    terms = [] if start is None else _compare(name, ">=", start, local_zone)
    terms += _compare(name, "<", end, local_zone)
    terms.append(f"typeof({name}) <> '{UNBOUNDED if start is None else BOUNDED}'")
    return f"({' AND '.join(terms)})"


def _load_zone(zone: str | tzinfo | None) -> tzinfo:
    from zoneinfo import ZoneInfo

    if zone is None or isinstance(zone, tzinfo):
        return zone or UTC
    try:
        return ZoneInfo(zone)
    except KeyError, ValueError, OSError:
        raise ValueError(
            f"unknown time zone {zone!r:.100}: pass a name such as zone='Europe/Berlin'. If the "
            "name is right, install the package tzdata"
        ) from None


def _compare(name: str, operator: str, bound: datetime, zone: tzinfo) -> list[str]:
    """Return the SQL conditions that compare a timestamp column with `bound`.

    The conditions are correct whether or not the column has a time zone.
    """
    # Datasets evaluate SQL in UTC, so a UTC time without a zone suits every type of timestamp.
    utc, local = _wall_time(bound, UTC), _settled_wall_time(bound, zone)
    if utc == local:
        return [f"{name} {operator} {_literal(utc)}"]
    has_zone = f"regexp_matches(typeof({name}), 'TZ|ZONE')"
    # The first term is redundant, but its constant lets a query skip files and row groups.
    wider = min(utc, local) if operator == ">=" else max(utc, local)
    return [
        f"{name} {operator} {_literal(wider)}",
        f"{name} {operator} if({has_zone}, {_literal(utc)}, {_literal(local)})",
    ]


def _settled_wall_time(instant: datetime, zone: tzinfo) -> datetime:
    """Convert an instant to local time, avoiding an hour that is about to be repeated.

    The result is the earliest time that the zone's clocks show at or after the instant.

    That is the current time, except in an hour that daylight saving is about to repeat. Rows can
    still arrive for all of that hour, so the whole hour is left to a later interval.
    """
    local = instant.astimezone(zone)
    wall_time = local.replace(tzinfo=None)
    repeated = local.replace(fold=1).astimezone(UTC) - instant.astimezone(UTC)
    whole_second = instant.astimezone(UTC).replace(microsecond=0)

    def wall_time_after(seconds: int) -> datetime:
        return _wall_time(whole_second + timedelta(seconds=seconds), zone)

    if not repeated:
        return wall_time
    seconds = range(1, int(repeated.total_seconds()) + 1)
    change = bisect_left(seconds, 1, key=lambda second: wall_time_after(second).fold)
    return wall_time_after(seconds[change])


def _wall_time(instant: datetime, zone: tzinfo) -> datetime:
    return instant.astimezone(zone).replace(tzinfo=None)


def _literal(time: datetime) -> str:
    return f"TIMESTAMP '{time.isoformat(' ')}'"
