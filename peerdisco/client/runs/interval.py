"""The logical time of a run, and the interval of time whose data the run processes."""

import functools
import os
from datetime import UTC, datetime, tzinfo
from pathlib import Path
from typing import NamedTuple

from peerdisco.client.runs.interval_condition import build_condition
from peerdisco.client.steps.current import current_attempt, note_interval_use
from peerdisco.errors import PeerdiscoError
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.process.main_shim import PACK_VARIABLE


class Interval(NamedTuple):
    """The period of time whose data a run processes. It includes its start, but not its end."""

    start: datetime | None
    end: datetime

    def contains(self, column: str, *, zone: str | tzinfo | None = None) -> str:
        """Return a SQL condition that selects the rows whose timestamp is in this interval.

        Pass the condition both to `filter` and as `replace_where`, and the load is safe to repeat
        while the source keeps its rows. The write refuses to replace earlier rows with fewer rows.
        If the interval has no start, that write refuses to remove rows, except those that an
        earlier try of the same schedule's first run has written.

        Args:
            column: The name of a column of timestamps. Datasets refuse dates and strings, because
                an interval can split a day.
            zone: The time zone of timestamps that have none, such as `"Europe/Berlin"`. The default
                is UTC. It has no effect on a column that has a zone.

        Returns:
            A string, which you can combine with other SQL, as in `f"{night} and shop = 7"`.
        """
        return build_condition(column, self.start, self.end, zone)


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
    return find_bounds()[1]


def run_interval() -> Interval:
    """Return the start and the end of the interval that this run covers.

    The end is `run_time()`. The start is the time of the schedule's last successful run, so the
    interval includes any runs that were missed or failed. Without such a run, the start is None.

    The result is a pair, whose method `contains(column, zone=None)` returns the SQL condition for a
    column of timestamps. Timestamps without a zone are in UTC, unless you pass `zone`.

    Example:
        >>> import datetime, peerdisco
        >>> start, end = peerdisco.run_interval()
        >>> events = peerdisco.from_items([{"created": datetime.datetime(2020, 1, 1)}])
        >>> events.filter(peerdisco.run_interval().contains("created")).count()
        1
    """
    if RUNNING.facts is not None and current_attempt() is None:
        _refuse_in_job_of_run()
    note_interval_use()
    return Interval(*find_bounds())


def _refuse_in_job_of_run() -> None:
    """Raise PeerdiscoError if a task of a run's job asks for the run's time interval.

    Only the run's program knows the interval. A task would wrongly receive all of history.
    """
    from peerdisco import jobpack

    pack = os.environ.get(PACK_VARIABLE)
    if pack and jobpack.parse(Path(pack).read_bytes(), python=None).spec.parent_has_interval:
        raise PeerdiscoError(
            "a job's function cannot call run_interval(), because only the run's program knows "
            "the interval. Call it in the program, and pass the result to the function"
        )


def find_bounds() -> tuple[datetime | None, datetime]:
    """Return the start and the end of the run's interval, without recording their use."""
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
