"""The REST messages about schedules. All times are seconds since the epoch."""

from __future__ import annotations

import enum
import re
from datetime import UTC, datetime
from typing import Annotated

import msgspec

SCHEDULE_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_-]{0,47}")
SCHEDULE_NAME_RULE = (
    "invalid schedule name: use up to 48 characters from A-Z a-z 0-9 _ -, and do not start with -"
)
TIME_MAX = 1e11


class Cause(enum.StrEnum):
    """Why a schedule has started a run."""

    CRON = "cron"
    TAG = "tag"
    TRIGGER = "trigger"


class RunState(enum.StrEnum):
    """The state of a scheduled run. A run is `starting` until the cluster has accepted its job."""

    STARTING = "starting"
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"
    KILLED = "killed"


class NewSchedule(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of a request that adds a schedule. See `Schedules.add` for the other fields.

    Attributes:
        pack: The ID of a blob that contains the job pack of a run.
    """

    pack: str
    cron: Annotated[str, msgspec.Meta(max_length=200)] = ""
    timezone: Annotated[str, msgspec.Meta(max_length=64)] = ""
    when: str = ""
    paused: bool = False
    replace: bool = False
    since: Annotated[float, msgspec.Meta(ge=0, le=TIME_MAX)] | None = None


class ScheduledRunView(msgspec.Struct, frozen=True, kw_only=True):
    """A run of a schedule, which covers the interval from `since` (0 for no start) to `time`.

    Attributes:
        error: Why the run has failed. Only the newest few runs keep their errors.
        is_backfill: Whether the run covers a past interval without moving the schedule's position.
    """

    name: str
    cause: Cause
    since: float
    time: float
    state: RunState
    error: str = ""
    is_backfill: bool = False


class ScheduleView(msgspec.Struct, frozen=True, kw_only=True):
    """A schedule without its code.

    Attributes:
        state: The first that applies of `paused`, `overdue`, `running`, `failed` and `waiting`.
        paused: Who or what has paused the schedule. It is empty for an active schedule.
        error: Why the latest finished run has failed. It is empty after a success.
        problem: What currently prevents the schedule from starting a run.
        next_time: When the next run is due, or 0 if that is unknown. It may be in the past.
        since: The end of the interval of the latest successful run, or 0.
        program_tag: The internal tag that lists the job pack, followed by its wheels.
        runs: The recent runs, newest first.
        held: Why the schedule waits for a person's decision, or "" if the schedule is not held.
    """

    name: str
    command: str
    owner: str
    cron: str
    timezone: str
    when: str
    state: str
    paused: str
    error: str
    problem: str
    next_time: float
    since: float
    program_tag: str
    runs: tuple[ScheduledRunView, ...]
    held: str = ""

    def describe_timing(self) -> str:
        """Return a phrase that says when the schedule runs."""
        by_time = self.cron and f"{self.cron} ({self.timezone})"
        by_tag = self.when and f"when {self.when} changes"
        return ", and ".join(filter(None, (by_time, by_tag)))

    def format_time(self, time: float) -> str:
        """Format a time in the schedule's zone, or in UTC if this machine lacks that zone."""
        from zoneinfo import ZoneInfo

        if not time:
            return "-"
        try:
            local = datetime.fromtimestamp(time, ZoneInfo(self.timezone))
        except KeyError:
            local = datetime.fromtimestamp(time, UTC)
        return local.strftime("%Y-%m-%d %H:%M:%S %Z")


class SchedulePage(msgspec.Struct, frozen=True, kw_only=True):
    """All schedules of a cluster, sorted by name."""

    schedules: tuple[ScheduleView, ...]
