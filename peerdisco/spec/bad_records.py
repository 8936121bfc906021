"""The records that a job with `max_bad_records` has set aside, and when they are too many. Pure.

A task counts them in a counter, and lists the first in the blob of its side results. So both are
replaced, cached and resumed with its outputs. Next: `worker/bad_records.py`.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import asdict

from peerdisco.spec.counters import INTERNAL
from peerdisco_common.codec import Message
from peerdisco_common.rest.bad_records import BadRecordView

COUNTER = f"{INTERNAL}bad records"
LISTED_MAX = 1000
"""How many bad records are listed, of a task and of a job."""
TOO_MANY = "too many bad records"


class TooManyBadRecords(Exception):
    """A job has exceeded its `max_bad_records`."""


class SetAside(Message, frozen=True, array_like=True):
    """A bad record as it is stored; `BadRecordView` explains the fields."""

    file: str
    line: int
    row: int
    count: int
    text: str
    error: str

    def view(self, stage: str, task: int) -> BadRecordView:
        return BadRecordView(**asdict(self), stage=stage, task=task)


def bad_records_in(counters: Iterable[tuple[str, int]]) -> int:
    """The number of bad records among the counters of tasks or stages."""
    return sum(count for name, count in counters if name == COUNTER)


def over_count(limit: float, bad: int) -> str:
    """The error for a job with this many bad records so far; empty if it may go on."""
    if 0 < limit < 1 or bad <= limit:
        return ""
    return f"{TOO_MANY}: at least {bad:,}, and max_bad_records is {limit:,.0f}"


def over_share(limit: float, stage: str, bad: int, read: int) -> str:
    """The error for a complete stage that has read so many records; empty if the job may go on."""
    share = bad / max(read, bad, 1)  # divide: in floating point, 0.29 * 100 is less than 29
    if not 0 < limit < share:
        return ""
    return (
        f"{TOO_MANY}: {bad:,} of {read:,} in stage {stage} are a share of {share:.3g}, and "
        f"max_bad_records is {limit:g}"
    )
