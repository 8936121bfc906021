"""Defines the stored state of a schedule.

Pure: it does no I/O and reads no clock.

All schedules share one register, so every field counts against that register's size. Fields are
only ever appended, and their defaults describe a schedule that 0.6.0 has stored.
"""

from peerdisco_common.codec import Message
from peerdisco_common.rest.schedules import (
    KEEP_RUNS_DEFAULT,
    REPEAT_DELAY_S_DEFAULT,
    Cause,
    RunState,
)


class Definition(Message, frozen=True, array_like=True):
    """What a schedule runs, and when.

    Attributes:
        pack: The blob ID of the serialized job.
        program_tag: The tag that protects the serialized job and its wheels from garbage
            collection.
        when: The name of the watched tag, if any.
        version: The number of the program, which grows whenever the program is replaced.
    """

    pack: str
    program_tag: str
    command: str
    owner: str
    cron: str
    timezone: str
    when: str
    version: int = 1


class Policy(Message, frozen=True, array_like=True):
    """Settings for how a schedule treats its finished runs, such as how many it keeps.

    See `Schedules.add` for the fields.
    """

    hold: bool = True
    repeat_failed: int = 0
    repeat_delay_s: float = REPEAT_DELAY_S_DEFAULT
    keep_runs: int = KEEP_RUNS_DEFAULT


class Contents(Message, frozen=True, array_like=True):
    """The version number and content hash of a tag that a schedule watches.

    The default values represent a tag that does not exist.
    """

    version: int = 0
    digest: bytes = b""


class Run(Message, frozen=True, array_like=True):
    """One run in a schedule's history. See `ScheduledRunView` for the other fields.

    Attributes:
        appends: Whether repeating the run's appends would duplicate rows, or None if that is
            unknown.
        is_purged: Whether the run's job is deleted, or is listed in `Schedule.old_runs`.
        allow_shrink: See `RunInfo`.

    Stored runs may have three further values, so a new field must not take their positions.
    """

    name: str
    cause: Cause
    since: float
    time: float
    state: RunState = RunState.STARTING
    error: str = ""
    is_backfill: bool = False
    is_accepted: bool = False
    version: int = 0
    duration_s: int = 0
    appends: bool | None = None
    is_purged: bool = False
    allow_shrink: bool = False
    loads: int = 0


class Interval(Message, frozen=True, array_like=True):
    """The past period for which a schedule must run its program (a backfill)."""

    since: float
    time: float
    allow_shrink: bool = False


class Hold(Message, frozen=True, array_like=True):
    """Records why a schedule is stopped: a retry of a failed run would duplicate or erase rows.

    Attributes:
        run: The name of the run, or "" if the schedule was restored from a backup.
        tables: The first few tables that the run has appended to or rewritten.
        other_tables: The number of further tables.
        began_at: When the run was submitted.
        is_undoing: Whether an undo has begun, so that some of the run's rows may be gone.
        has_rewritten, shrinking_table: See `HoldView`.
    """

    run: str
    since: float
    time: float
    is_backfill: bool
    tables: tuple[str, ...]
    other_tables: int = 0
    began_at: float = 0.0
    is_undoing: bool = False
    has_rewritten: bool = False
    shrinking_table: str = ""


class Skipped(Message, frozen=True, array_like=True):
    """The bad files and records that a run has left out. See `SkippedView` for the fields."""

    run: str
    files: int
    records: int
    new_files: int
    names: tuple[str, ...]


class Hidden(Message, frozen=True, array_like=True):
    """The fields that releases up to 0.10.0 have moved aside in a schedule; see `stored_form.py`.

    Attributes:
        backfills: The backfills, with their positions in the history.
        accepted: The positions and the true states of the accepted runs.
        active: The definition that an active backfill uses.
        has_added_pause: Whether the schedule is paused only for the sake of older releases.
        waiting: The backfills that wait for the active backfill. A pause would not stop them.
    """

    backfills: tuple[tuple[int, Run], ...] = ()
    accepted: tuple[tuple[int, RunState], ...] = ()
    active: Definition | None = None
    has_added_pause: bool = False
    waiting: tuple[Interval, ...] = ()


class Schedule(Message, frozen=True, array_like=True):
    """The whole state of a schedule. See also `ScheduleView`.

    Attributes:
        starts_at: The time up to which no run is due.
        first_since: The start of the first run's interval.
        token: The ID of the access token that has added the schedule, if any.
        runs: The recent runs, newest first.
        active: The definition that the newest run uses, until that run ends.
        is_cancelled: Whether the active run is to be withdrawn unless its job already exists.
        seen: The last version of the watched tag that has been handled.
        owed: If set, the reason why a run is due regardless of the time.
        owed_at: When the run for `owed`, a manual trigger or a backfill became due.
        trigger_id: The ID of the latest trigger request, by which its retries are recognized.
        uncertain_runs: How many runs in a row were started for tag changes that the schedule has
            probably made itself; see `UNCERTAIN_RUNS_MAX`.
        old_runs, old_tags: The jobs and the internal tags that remain to be deleted.
        is_removed: True if the schedule was removed, and only awaits its last run and its cleanup.
        chain: How many scheduled runs have triggered each other in a row to cause the newest run.
        hold: Set while the schedule is stopped after a failed run, until a person decides.
        repeat_at: When the latest failed interval is to be repeated, or 0.
        repeats: How often the latest interval has been repeated.
        backfills: The backfills that wait for their start. There are two only if a backfill is
            being retried.
        previous_tag, previous_version: The program to which a rollback returns, if any.
        request_id: The ID of the latest request for a backfill, a rollback or a decision about
            `hold`, by which its retries are recognized.
        allow_shrink: Whether the next regular run may remove rows of an earlier load.
        hidden: Set only in the stored form.
        dropped, skipped: See `ScheduleView`.
    """

    definition: Definition
    starts_at: float
    first_since: float = 0.0
    token: str = ""
    paused: str = ""
    runs: tuple[Run, ...] = ()
    active: Definition | None = None
    is_cancelled: bool = False
    seen: Contents = Contents()
    owed: Cause | None = None
    owed_at: float = 0.0
    is_triggered: bool = False
    trigger_id: str = ""
    uncertain_runs: int = 0
    error: str = ""
    problem: str = ""
    old_runs: tuple[str, ...] = ()
    old_tags: tuple[str, ...] = ()
    is_removed: bool = False
    chain: int = 0
    policy: Policy = Policy()
    hold: Hold | None = None
    repeat_at: float = 0.0
    repeats: int = 0
    backfills: tuple[Interval, ...] = ()
    previous_tag: str = ""
    previous_version: int = 0
    request_id: str = ""
    allow_shrink: bool = False
    hidden: Hidden | None = None
    dropped: str = ""
    skipped: Skipped | None = None

    @property
    def regular_runs(self) -> list[Run]:
        """The recent runs, without backfills. They determine the next run's time interval."""
        return [run for run in self.runs if not run.is_backfill]
