"""The functions that read the clock. A query replaces them with constants, so all tasks agree."""

from collections.abc import Sequence
from datetime import UTC, datetime

from peerdisco.client.runs.interval import run_time
from peerdisco.client.steps.current import current_attempt
from peerdisco.dataset.plan.query_times import format_day, format_time
from peerdisco.dataset.query.grammar import refuse
from peerdisco.dataset.query.trees import string_constant, template
from peerdisco.dataset.sql.expressions import Tree
from peerdisco.errors import BadQuery

_NOW = "$1::TIMESTAMPTZ"
_TODAY = "$2::TIMESTAMPTZ::DATE"
_DEFINITIONS = {
    **dict.fromkeys(("now", "transaction_timestamp"), _NOW),
    **dict.fromkeys(("current_timestamp", "get_current_timestamp"), _NOW),
    **dict.fromkeys(("current_date", "today"), _TODAY),
    **dict.fromkeys(("current_time", "get_current_time"), f"{_NOW}::TIMETZ"),
    **dict.fromkeys(("localtimestamp", "current_localtimestamp"), f"{_NOW}::TIMESTAMP"),
    **dict.fromkeys(("localtime", "current_localtime"), f"{_NOW}::TIMESTAMP::TIME"),
    "age": f"age({_TODAY}, $3)",
    "ago": f"{_NOW} - $3::INTERVAL",
}
"""The SQL for each function. A query that needs only the day keeps its cache key for that day."""
_LOCAL_FUNCTIONS = (
    *("current_date", "today", "age"),
    *("localtimestamp", "current_localtimestamp", "localtime", "current_localtime"),
)
"""The functions whose result depends on a time zone, which is always UTC in SQL."""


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
    return run_time() if current_attempt() else datetime.now(UTC)


def fix_clock(function: str, operands: Sequence[Tree], now: datetime) -> Tree:
    """Return the expression that replaces a call or a keyword which reads the clock."""
    if function not in _DEFINITIONS:
        refuse(f"{function}()", "use now()")
    if function in _LOCAL_FUNCTIONS:
        check_zone(function, now)
    now = now.astimezone(UTC)
    constants = string_constant(format_time(now)), string_constant(format_day(now))
    return template(_DEFINITIONS[function], *constants, *operands)
