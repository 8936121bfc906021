"""The functions that read the clock. A query replaces them with constants, so all tasks agree."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import UTC, datetime

from peerdisco.client.runs.interval import run_time
from peerdisco.client.steps.current import current_attempt
from peerdisco.errors import BadQuery
from peerdisco_common.contexts import assigned

OFFSET = "+00:00:00"
"""Ends the constants for the time, so that `plan/query_times.py` can find them in a plan."""

_NOW = "'{now}'::TIMESTAMPTZ"
_TODAY = "'{day}'::TIMESTAMPTZ::DATE"
_DEFINITIONS = {
    **dict.fromkeys(("now", "transaction_timestamp"), _NOW),
    **dict.fromkeys(("current_timestamp", "get_current_timestamp"), _NOW),
    **dict.fromkeys(("current_date", "today"), _TODAY),
    **dict.fromkeys(("current_time", "get_current_time"), f"{_NOW}::TIMETZ"),
    **dict.fromkeys(("localtimestamp", "current_localtimestamp"), f"{_NOW}::TIMESTAMP"),
    **dict.fromkeys(("localtime", "current_localtime"), f"{_NOW}::TIMESTAMP::TIME"),
    "age": f"age({_TODAY}, $1)",
    "ago": f"{_NOW} - $1::INTERVAL",
}
"""The SQL for each function. A query that needs only the day keeps its cache key for that day."""
_LOCAL_FUNCTIONS = (
    *("current_date", "today", "age"),
    *("localtimestamp", "current_localtimestamp", "localtime", "current_localtime"),
)
"""The functions whose result depends on a time zone, which is always UTC in SQL."""
_shared_time: ContextVar[datetime | None] = ContextVar("shared_time", default=None)


def check_zone(construct: str, now: datetime) -> None:
    """Raise BadQuery in a run whose day may differ from the day in UTC."""
    seasons = (now.replace(month=month, day=1) for month in (1, 7))
    if any(time.utcoffset() for time in (now, *seasons)):
        raise BadQuery(
            f"{construct} would use UTC, but this run has the time zone {now.tzinfo}. Pass the "
            "run's own time as a parameter, as in query('... $day', day=run_time().date()), or "
            f"write timezone('{now.tzinfo}', now())::date"
        )


def query_time() -> datetime:
    """Return the time of a new query. In a run, it is the same in every attempt."""
    return _shared_time.get() or (run_time() if current_attempt() else datetime.now(UTC))


@contextmanager
def sharing_one_time() -> Iterator[None]:
    """Give all expressions that a block or a method parses the same time."""
    with assigned(_shared_time, query_time()):
        yield


def define_clock(function: str, now: datetime) -> str:
    """Return the SQL that replaces a function which reads the clock. `$1` is its argument."""
    if function not in _DEFINITIONS:
        raise BadQuery(f"SQL queries do not support {function}(): use now()")
    if function in _LOCAL_FUNCTIONS:
        check_zone(function, now)
    now = now.astimezone(UTC)
    return _DEFINITIONS[function].format(
        now=f"{now:%Y-%m-%dT%H:%M:%S.%f}{OFFSET}", day=f"{now:%Y-%m-%d}T00:00:00{OFFSET}"
    )
