"""`Settings`: the program to test, and how to test it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from peerdisco.client.errors import BadInput
from peerdisco_sim.userprogram.plan import FaultKind

CLEAN_TRIALS = 2
FAULTS_MAX = 30
NIGHTS_MAX = 31
TIME_LIMIT_S = 600.0

Interval = tuple[datetime | None, datetime]


@dataclass(frozen=True, kw_only=True)
class Settings:
    """The options of `peerdisco simulate program`. The constructor raises BadInput.

    Attributes:
        run_options: Further keyword arguments of `run_program`.
        now: The time from which the default intervals of all trials are computed.
    """

    program: str | Path
    arguments: Sequence[str] = ()
    setup: str | Path | None = None
    check: str | Path | None = None
    nights: int = 0
    hold: bool = True
    since: datetime | None = None
    until: datetime | None = None
    timezone: str | None = None
    ignore_columns: Sequence[str] = ()
    ignore_tables: Sequence[str] = ()
    allow_writes: Sequence[str] = ()
    seed: int = 1
    max_faults: int | None = None
    fault: str | None = None
    time_limit: float = TIME_LIMIT_S
    env: Mapping[str, str] | None = None
    run_options: Mapping[str, Any] = field(default_factory=dict)
    now: datetime = field(default_factory=lambda: datetime.now(UTC).replace(microsecond=0))

    def __post_init__(self) -> None:
        for name in ("arguments", "ignore_columns", "ignore_tables", "allow_writes"):
            if isinstance(getattr(self, name), str):
                raise BadInput(f"{name} must be a list of strings, not one string")
        program = None if self.run_options.get("module") else self.program
        for file in (program, self.setup, self.check):
            if file is not None and not Path(file).is_file():
                raise BadInput(f"there is no file {file}. Pass the path of a Python program")
        if not all(self.allow_writes):
            raise BadInput("--allow-write is empty. Pass a folder, a URL or secret:NAME")
        if not 0 <= self.nights <= NIGHTS_MAX:
            raise BadInput(f"--nights must be between 1 and {NIGHTS_MAX}")
        fails_night = self.fault and self.parse_fault()[0] is FaultKind.NIGHT
        if not self.nights and (fails_night or not self.hold):
            raise BadInput("--no-hold and the fault `night` apply to a schedule. Add --nights")
        self.list_intervals()

    @property
    def faults_max(self) -> int:
        """The largest number of trials with a fault."""
        return 1 if self.fault else self.max_faults or FAULTS_MAX

    def parse_fault(self) -> tuple[FaultKind, int]:
        """Return the kind and the step of the only fault to inject."""
        kind, _, step = (self.fault or "").partition(":")
        try:
            return FaultKind(kind), int(step)
        except ValueError:
            raise BadInput(
                f"invalid fault {self.fault!r}: use KIND:STEP from a report, as in program:3. "
                f"The kinds are {', '.join(FaultKind)}"
            ) from None

    def list_intervals(self) -> list[Interval]:
        """Return the interval of each night, or the interval of the only run."""
        try:
            zone = ZoneInfo(self.timezone or "UTC")
        except ZoneInfoNotFoundError, ValueError, OSError:
            raise BadInput(
                f"unknown time zone {self.timezone!r}: use a name such as Europe/Oslo"
            ) from None
        since, until = (
            time and time.replace(tzinfo=time.tzinfo or zone).astimezone(zone)
            for time in (self.since, self.until)
        )
        if since and since >= (until or self.now):
            raise BadInput("--since must be earlier than --until, which defaults to the present")
        if not self.nights:
            return [(since, until or self.now)]
        days = timedelta(days=self.nights)
        midnight = self.now.astimezone(zone).replace(hour=0, minute=0, second=0)
        until = until or (since + days if since else midnight)
        since = since or until - days
        if until > self.now:
            raise BadInput(f"the last night ends in the future, at {until}. Choose earlier times")
        span = until - since
        return list(pairwise(since + span * n / self.nights for n in range(self.nights + 1)))
