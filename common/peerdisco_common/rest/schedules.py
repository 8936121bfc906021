"""The REST messages about schedules. All times are seconds since the epoch."""

import enum
import re
import shlex
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Annotated

import msgspec

from peerdisco_common.plural import plural
from peerdisco_common.units import span

SCHEDULE_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_-]{0,47}")
SCHEDULE_NAME_RULE = (
    "invalid schedule name: use up to 48 characters from A-Z a-z 0-9 _ -, and do not start with -"
)
TIME_MAX = 1e11
KEEP_RUNS_DEFAULT = 20
KEEP_RUNS_MAX = 1000
REPEATS_MAX = 10
REPEAT_DELAY_S_DEFAULT = 300.0
REPEAT_DELAY_S_MAX = 86400.0
REPEATED_FLAGS = ("file", "env")
"""These flags take one item each, instead of a list with commas."""

Time = Annotated[float, msgspec.Meta(ge=0, le=TIME_MAX)]


class Cause(enum.StrEnum):
    """Why a schedule has started its program.

    Released clients cannot decode any value other than these.
    """

    CRON = "cron"
    TAG = "tag"
    TRIGGER = "trigger"


class RunState(enum.StrEnum):
    """The state of one execution of a scheduled program.

    The state is `starting` until the cluster has accepted the program's job.
    """

    STARTING = "starting"
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"
    KILLED = "killed"


class Decision(enum.StrEnum):
    """A person's decision about a failed run that is blocking its schedule."""

    UNDO = "undo"
    ACCEPT = "accept"
    REPEAT = "repeat"


class HoldView(msgspec.Struct, frozen=True, kw_only=True):
    """A failed run that has put its schedule on hold.

    The schedule waits until a person decides what to do about the run.

    Attributes:
        tables: The first few tables that the run has appended to or rewritten.
        has_rewritten: Whether the run has replaced or upserted a table that it had read.
        shrinking_table: The table whose write was refused, because it would have removed rows of
            an earlier load.
    """

    name: str
    since: Time
    time: Time
    is_backfill: bool
    tables: tuple[str, ...]
    has_rewritten: bool = False
    shrinking_table: str = ""


class NewSchedule(
    msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True
):
    """The body of a request that adds a schedule. See `Schedules.add` for the other fields.

    Defaults are not sent, because nodes refuse the fields that they do not know.

    Attributes:
        pack: The ID of the blob that contains the serialized job, which executes the program.
        held_run: The failed run that was blocking the schedule when a backup was made. Set this
            only when restoring that backup.
    """

    pack: str
    cron: Annotated[str, msgspec.Meta(max_length=200)] = ""
    timezone: Annotated[str, msgspec.Meta(max_length=64)] = ""
    when: str = ""
    paused: bool = False
    replace: bool = False
    since: Time | None = None
    hold: bool | None = None
    repeat_failed: Annotated[int, msgspec.Meta(ge=0, le=REPEATS_MAX)] | None = None
    repeat_delay: Annotated[float, msgspec.Meta(ge=0, le=REPEAT_DELAY_S_MAX)] | None = None
    keep_runs: Annotated[int, msgspec.Meta(ge=1, le=KEEP_RUNS_MAX)] | None = None
    held_run: HoldView | None = None


class Resolution(
    msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True
):
    """The body of a request that decides what to do about a failed run that blocks a schedule.

    Attributes:
        run: If given, the request is refused unless this is the run that blocks the schedule.
        allow_shrink: Whether the repeated run may remove rows of an earlier load.
    """

    decision: Decision
    run: str = ""
    allow_shrink: bool = False


class Backfill(
    msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True
):
    """The body of a request to run a schedule for past intervals. See `Schedules.backfill`."""

    since: Time
    until: Time
    confirmed: bool = False
    allow_shrink: bool = False


class ScheduledRunView(msgspec.Struct, frozen=True, kw_only=True):
    """One run (execution) of a scheduled program.

    It covers the time interval from `since` to `time`. If `since` is 0, the interval has no start.

    Attributes:
        error: Why the run has failed. Only the newest failed run keeps its error.
        is_backfill: Whether the run covers a past interval. Such a run does not affect where the
            next regular interval starts.
        is_accepted: Whether the failed run's interval counts as done, because a person has
            accepted it, or because only the program's files were lost.
        version: The version of the scheduled program. It is 0 if it was not recorded.
        duration: The seconds from the run's submission to its end, or 0 if they are unknown.
        loads: The number of completed writes that have replaced the rows of the interval.
    """

    name: str
    cause: Cause
    since: float
    time: float
    state: RunState
    error: str = ""
    is_backfill: bool = False
    is_accepted: bool = False
    version: int = 0
    duration: int = 0
    loads: int = 0

    def describe_state(self) -> str:
        """Return the run's state, and mention a person's decision to accept a failed run."""
        return f"{self.state}, accepted" if self.is_accepted else self.state

    def describe_cause(self) -> str:
        """Return one word for the reason why this run was started, such as `backfill`."""
        return "backfill" if self.is_backfill else self.cause


class SkippedView(msgspec.Struct, frozen=True, kw_only=True):
    """The bad files and records that the jobs of a scheduled run have left out.

    Attributes:
        run: The name of the run.
        new_files: How many of the files the previous run did not skip.
        names: The names of the first few of the new files, or of all files if none is new. It is
            empty if many other schedules have skipped files too.
    """

    run: str
    files: int
    records: int
    new_files: int
    names: tuple[str, ...]

    def describe_counts(self) -> str:
        """Return a phrase such as `2 files and 5 bad records`."""
        counts = {"file": self.files, "bad record": self.records}
        return " and ".join(plural(count, noun) for noun, count in counts.items() if count)

    def describe(self) -> str:
        """Return the counts, followed by the names of some files."""
        more = (self.new_files or self.files) - len(self.names)
        names = ", ".join(self.names) + (f" and {more:,} more" if more > 0 else "")
        label = "new: " if 0 < self.new_files < self.files else ""
        return self.describe_counts() + (f" ({label}{names})" if self.names else "")


class ScheduleView(msgspec.Struct, frozen=True, kw_only=True):
    """The settings and state of a schedule, without its program's code.

    Attributes:
        state: One of `held`, `paused`, `overdue`, `running`, `failed` and `waiting`. If several
            apply, the first in this list is used.
        paused: Who or what has paused the schedule. It is empty for an active schedule.
        error: Why the latest finished run has failed. It is empty after a success.
        problem: What currently prevents the schedule from starting a run.
        next_time: When the next run is due, or 0 if that is unknown. It may be in the past.
        since: The end of the interval of the latest successful run, or 0.
        program_tag: The internal tag that stores the serialized program, followed by its wheels.
        runs: The recent runs, newest first.
        held: Why the schedule waits for a person's decision, or "" if the schedule is not held.
        held_run: The failed run that blocks the schedule until a person decides, if any.
        version: The program's version number, which grows whenever the program is replaced.
        previous_version: The version to which a rollback returns, or 0 if there is none.
        hold, repeat_failed, repeat_delay, keep_runs: See `Schedules.add`.
        may_append: True if a recent run has appended or rewritten rows. It is also true if the node
            does not know whether one has.
        options: The options of the program, for display. A list of schedules omits them.
        is_triggered: Whether a trigger waits for the start of its run.
        dropped: The waiting requests that a pause, a hold or a new `since` has cancelled:
            `trigger`, `backfill` or `trigger and backfill`. The next request or run clears it.
        skipped: What the latest run to skip anything has left out, until a later regular run
            succeeds without skipping anything.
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
    held_run: HoldView | None = None
    version: int = 1
    previous_version: int = 0
    hold: bool = True
    repeat_failed: int = 0
    repeat_delay: float = REPEAT_DELAY_S_DEFAULT
    keep_runs: int = KEEP_RUNS_DEFAULT
    may_append: bool = False
    options: dict[str, str] = msgspec.field(default_factory=dict)
    is_triggered: bool = False
    dropped: str = ""
    skipped: SkippedView | None = None

    def describe_dropped(self) -> str:
        """Return a sentence about the cancelled requests, or "" if there are none."""
        return self.dropped and (
            f"The waiting {self.dropped} will not run. Repeat the request if you still need it."
        )

    def describe_backfill_error(self) -> str:
        """Return the name and the error of the latest backfill, or "" unless it has failed."""
        run = next((run for run in self.runs if run.is_backfill), None)
        return f"{run.name} did not succeed: {run.error}" if run and run.error else ""

    def describe_timing(self) -> str:
        """Return a phrase that says when the schedule runs."""
        by_time = self.cron and f"{self.cron} ({self.timezone})"
        by_tag = self.when and f"when {self.when} changes"
        return ", and ".join(filter(None, (by_time, by_tag)))

    def describe_policy(self) -> str:
        """Return a phrase that says what happens after a run has failed."""
        after_append = "hold the schedule" if self.hold else "continue (--no-hold)"
        policy = f"if the run has appended or rewritten rows, {after_append}"
        if not self.repeat_failed:
            return policy
        repeats = f"{plural(self.repeat_failed, 'time')}, after {span(self.repeat_delay)}"
        return f"{policy}; otherwise repeat it up to {repeats}"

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


def format_options(options: Mapping[str, str]) -> str:
    """Return the `options` of a schedule as the flags of a shell command."""
    words = []
    for name, value in options.items():
        for item in value.split(",") if name in REPEATED_FLAGS else [value]:
            words += [f"--{name}", item] if item else []
    return shlex.join(words)
