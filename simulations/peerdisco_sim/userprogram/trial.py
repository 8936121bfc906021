"""Runs a program, or all of its nights, on a new cluster with at most one fault."""

import contextlib
import re
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path

from peerdisco.client.backup.backups import Backups
from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NoCluster, Unavailable
from peerdisco.client.runs.run import Run, run_program
from peerdisco.client.table_ids import is_within
from peerdisco.errors import PeerdiscoError, TimedOut
from peerdisco.spec.reports import run_logs
from peerdisco_common.rest.schedules import RunState
from peerdisco_common.urls import TAG
from peerdisco_sim.userprogram.plan import Fault, FaultKind, Step
from peerdisco_sim.userprogram.rows import Tables, compare_tables
from peerdisco_sim.userprogram.settings import Settings
from peerdisco_sim.userprogram.striker import Striker
from peerdisco_sim.userprogram.tables import read_tables
from peerdisco_sim.userprogram.testbed import Testbed, open_testbed, tail

SCHEDULE = "nightly"
_FOLDER = re.compile(r'(?<=File ")[^"]*/trial/n\d/[^"]*/')
"""Matches the temporary folder of a program's file in a traceback."""


@dataclass
class Outcome:
    """What has happened in one trial.

    Attributes:
        before, after: The tables after the setup, and after the program.
        start: Like `before`, but including the ignored columns.
        failure: How the program or the check has failed, other than by an injected failure.
        hold: Why the schedule waits for a person.
        outside_writes: The places that `--allow-write` has allowed, and that were written.
        temporary_writes: The names of the files that were written to a temporary folder.
    """

    before: Tables = field(default_factory=dict)
    start: Tables = field(default_factory=dict)
    after: Tables = field(default_factory=dict)
    steps: list[Step] = field(default_factory=list)
    strikes: list[str] = field(default_factory=list)
    failure: str = ""
    hold: str = ""
    outside_writes: list[str] = field(default_factory=list)
    temporary_writes: list[str] = field(default_factory=list)


def run_trial(
    folder: Path, settings: Settings, fault: Fault | None, first: Outcome | None
) -> Outcome:
    """Run one trial, from the same data as the `first`. Raises PeerdiscoError without an outcome.

    All trials use the same paths in `folder`, because a program may write a path into a table.
    """
    with open_testbed(folder / "trial", settings) as testbed:
        client = testbed.cluster.rest()
        with contextlib.closing(client.session):
            trial = _Trial(testbed, client, settings, fault)
            trial.set_up(Backups(folder / "start"), first)
            return trial.run()


class _Trial:
    def __init__(
        self, testbed: Testbed, client: Cluster, settings: Settings, fault: Fault | None
    ) -> None:
        self._testbed = testbed
        self._client = client
        self._settings = settings
        self._fault = fault
        self._striker = Striker(testbed, client, fault)
        self._outcome = Outcome()
        self._arguments = list(map(testbed.expand, settings.arguments))
        self._options = {
            **settings.run_options,
            "env": testbed.variables or None,
            "timezone": settings.timezone,
        }

    def set_up(self, backups: Backups, first: Outcome | None) -> None:
        """Run the setup, which may also reset a database, and restore any tags that differ."""
        setup = self._settings.setup
        if setup is None:
            return
        if failure := self._testbed.run_script(setup):
            raise PeerdiscoError(failure)
        self._outcome.before = self._read_tables(self._settings.ignore_columns)
        # The program may compute other columns from an ignored column of the starting data.
        tables = self._outcome.start = self._read_tables(ignored_columns=())
        has_tags = any(name.startswith(TAG) for name in tables)
        if first is None:
            if has_tags:
                backups.create(peer=self._client)
        elif compare_tables(first.start, tables):
            for backup in backups.list() if has_tags else ():
                backups.restore(backup=backup.id, overwrite=True, peer=self._client)
            restored = self._read_tables(self._settings.ignore_columns)
            for difference in compare_tables(first.before, restored):
                raise PeerdiscoError(
                    f"{setup} creates other data in {difference.table} each time. Use fixed times "
                    "and random seeds in it"
                )

    def run(self) -> Outcome:
        """Run the program and the check, and read the tables."""
        outcome = self._outcome
        supervisor = self._testbed.supervisor
        supervisor.is_pausing = True
        if self._settings.nights:
            self._run_nights()
        else:
            self._run_once()
        # The jobs of a successful run continue, even if the program has not waited for them.
        self._wait(lambda: all(job.state.is_final for job in self._client.all_jobs()))
        supervisor.is_pausing = False
        outcome.steps = self._striker.steps
        outcome.strikes = self._striker.strikes
        outcome.after = self._read_tables(self._settings.ignore_columns)
        if self._settings.check and not (outcome.failure or outcome.hold):
            outcome.failure = self._testbed.run_script(self._settings.check)
        if supervisor.refusals:
            raise PeerdiscoError("\n".join(sorted(supervisor.refusals)))
        for place in sorted(supervisor.writes):
            if not is_within(place, str(self._testbed.root)):
                outcome.outside_writes.append(place)
            elif not is_within(place, str(self._testbed.shared)):
                outcome.temporary_writes.append(Path(place).name)
        return outcome

    def _run_once(self) -> None:
        [(since, until)] = self._settings.list_intervals()
        options = {**self._options, "since": since, "until": until, "peer": self._client}
        run = run_program(self._settings.program, self._arguments, **options)
        self._wait(lambda: run.status().state.is_final)
        self._outcome.failure = _describe_failure(run)

    def _run_nights(self) -> None:
        """Run each night as a backfill, since a schedule's own intervals follow the real clock.

        As in a schedule, the next night also covers a failed night. The last night is repeated.
        """
        settings = self._settings
        options = {**self._options, "cron": "@daily", "paused": True, "hold": settings.hold}
        self._client.schedules.add(SCHEDULE, settings.program, self._arguments, **options)
        intervals = settings.list_intervals()
        since = intervals[0][0]
        assert since is not None
        fails_night = self._fault is not None and self._fault.kind is FaultKind.NIGHT
        for night, (_, until) in enumerate([*intervals, intervals[-1]], 1):
            if since == until:
                return
            self._striker.night = night
            was_struck = bool(self._striker.strikes)
            run = self._run_night(since, until)
            if not (failure := _describe_failure(run)):
                since = until
            elif not (fails_night and self._striker.strikes):
                self._outcome.failure = f"In night {night}: {failure}"
            elif not was_struck:
                self._outcome.hold = self._client.schedules.show(SCHEDULE).held
            elif table := self._find_shrinking_table(run):
                self._outcome.hold = f"the next run would have removed loaded rows from {table}"
            else:
                self._outcome.failure = f"In a run after the failed night: {failure}"
            if self._outcome.failure or self._outcome.hold:
                return

    def _run_night(self, since: datetime, until: datetime) -> Run:
        schedules = self._client.schedules
        earlier = {run.name for run in schedules.show(SCHEDULE).runs}
        schedules.backfill(SCHEDULE, since, until, confirmed=True)

        def has_ended() -> bool:
            new = [run for run in schedules.show(SCHEDULE).runs if run.name not in earlier]
            return bool(new) and new[0].state not in (RunState.STARTING, RunState.RUNNING)

        self._wait(has_ended)
        return Run(schedules.show(SCHEDULE).runs[0].name, self._client)

    def _find_shrinking_table(self, run: Run) -> str:
        """Return the table whose refused write would hold a regular run, but not a backfill."""
        entries = [urls[0] for urls in self._client.tag(run_logs.journal_tag(run.name)).urls]
        return "".join(run_logs.find_markers(entries, run_logs.SHRINK)[:1])

    def _wait(self, has_ended: Callable[[], bool]) -> None:
        limit_s = self._settings.time_limit
        deadline = time.monotonic() + limit_s
        while time.monotonic() < deadline:
            self._striker.serve()
            with contextlib.suppress(NoCluster, Unavailable):
                if has_ended():
                    return
        last = "".join(f", and was last seen {step}" for step in self._striker.steps[-1:])
        raise TimedOut(
            f"the program did not end within {limit_s:g} s{last}. If it is only slow, use less "
            "data or raise --time-limit"
        )

    def _read_tables(self, ignored_columns: Sequence[str]) -> Tables:
        return read_tables(
            self._client, self._testbed.shared, self._settings.ignore_tables, ignored_columns
        )


def _describe_failure(run: Run) -> str:
    """Describe how a finished run has failed, or return "" if it has succeeded."""
    status = run.details().exit_status
    if status is None:
        error = run.status().error
        return f"The run was stopped: {error.message if error else 'it was killed'}"
    if not status:
        return ""
    errors = b"".join(data for stream, data in run.printed() if stream == "stderr")
    return f"The program exited with status {status}.\n{_FOLDER.sub('', tail(errors))}".strip()
