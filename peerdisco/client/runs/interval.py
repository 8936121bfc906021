"""The logical time of a run, and the interval of time whose data the run processes."""

from __future__ import annotations

import functools
from datetime import UTC, datetime

from peerdisco.client.runs.current import Steps, current_attempt
from peerdisco.spec import run_logs


def run_time() -> datetime:
    """Return the logical time of this run, which is the same in every attempt.

    Use this function instead of `datetime.now()` in a program that you start with `peerdisco run`.
    For a scheduled run, the result is the time at which the run was due, in the schedule's time
    zone. For any other run, it is the time of submission in UTC. Outside a run, it is the time of
    the first call, so the same program also works on your own machine.

    Example:
        >>> import peerdisco
        >>> peerdisco.run_time() == peerdisco.run_time()
        True
    """
    return _find_bounds()[1]


def run_interval() -> tuple[datetime | None, datetime]:
    """Return the start and the end of the interval that this run covers.

    The end is `run_time()`. The start is the time of the schedule's last successful run, so the
    interval includes any runs that were missed or failed. Without such a run, the start is None.
    """
    Steps.current.add_marker(run_logs.INTERVAL_USED)
    return _find_bounds()


def _find_bounds() -> tuple[datetime | None, datetime]:
    from zoneinfo import ZoneInfo

    attempt = current_attempt()
    if attempt is None:
        return None, _time_of_first_call()
    zone = ZoneInfo(attempt.timezone) if attempt.timezone else UTC
    start = datetime.fromtimestamp(attempt.since, zone) if attempt.since else None
    return start, datetime.fromtimestamp(attempt.time, zone)


@functools.cache
def _time_of_first_call() -> datetime:
    return datetime.now(UTC)
