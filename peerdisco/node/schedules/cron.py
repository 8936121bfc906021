"""Computes the due times of a cron expression in a time zone. It never reads a clock."""

import math
import re
from datetime import datetime
from functools import lru_cache
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

ALIASES = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
FIELDS_WITH_SECONDS = 6
CACHED_TIMES_MAX = 1024
MACHINE_ZONES = ("localtime", "posixrules")
"""These names mean different zones on different machines."""
_RANGE_TO_SUNDAY = re.compile(r"\b(mon|tue|wed|thu|fri|sat|[1-6])-(sun|0)\b", re.IGNORECASE)
_USAGE = 'Use five fields (minute, hour, day, month, weekday), such as "30 2 * * *"'


def load_zone(timezone: str) -> ZoneInfo:
    """Return the zone with this IANA name. Raises ValueError."""
    unknown = ValueError(f"unknown time zone {timezone!r}: use an IANA name, such as Europe/Berlin")
    if timezone in MACHINE_ZONES:
        raise unknown
    try:
        return ZoneInfo(timezone)
    except KeyError, ValueError, OSError:
        raise unknown from None


@lru_cache(CACHED_TIMES_MAX)
def next_due(cron: str, timezone: str, after: float) -> float:
    """Return the first time after `after` that matches a cron expression. Raises ValueError."""
    fields = cron.split()
    # With a field for seconds, cronsim would skip or repeat a fixed hour when clocks change.
    if len(fields) == FIELDS_WITH_SECONDS and fields[2] != "*":
        raise ValueError(f"invalid cron expression {cron!r}: it has six fields. {_USAGE}")
    start = datetime.fromtimestamp(math.floor(after), load_zone(timezone))
    try:
        for due in CronSim(_normalize(cron), start):
            # Within an hour that occurs twice, cronsim also yields the first occurrence.
            if due.timestamp() > after:
                return due.timestamp()
    except CronSimError as error:
        reason = str(error).lower()
        raise ValueError(f"invalid cron expression {cron!r}: {reason}. {_USAGE}") from None
    raise ValueError(f"the cron expression {cron!r} is never due")


def _normalize(cron: str) -> str:
    """Expand an alias such as `@daily` in a cron expression, and fix weekday ranges.

    Sunday is written as 7 where it ends a range, as in `sat-sun`.
    """
    others, _, weekdays = ALIASES.get(cron.lower(), cron).rpartition(" ")
    return others + " " + _RANGE_TO_SUNDAY.sub(r"\1-7", weekdays)


def latest_due(cron: str, timezone: str, first: float, now: float) -> float:
    """Return the most recent time, up to `now`, that matches a cron expression.

    `first` is a matching time in the past, at which the search starts.

    This is a binary search, so a year of missed minutes takes only a few steps.
    """
    latest = first
    limit = math.floor(now)
    while latest < limit:
        middle = int(latest + limit) // 2
        due = next_due(cron, timezone, middle)
        if due <= limit:
            latest = due
        else:
            limit = middle
    return latest
