"""The schedules of a cluster, as `Cluster.schedules`."""

from __future__ import annotations

import secrets
import threading
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote

from peerdisco.client.earlier_nodes import newer_route
from peerdisco.client.errors import BadInput, NotFound, PeerdiscoError
from peerdisco.client.names import owner
from peerdisco.client.runs.current import read_recorded
from peerdisco.client.transport.session import Session
from peerdisco.client.warnings import warn
from peerdisco_common.rest.messages import USER_HEADER
from peerdisco_common.rest.schedules import (
    SCHEDULE_NAME,
    SCHEDULE_NAME_RULE,
    Cause,
    NewSchedule,
    RunState,
    SchedulePage,
    ScheduleView,
)
from peerdisco_common.urls import tag_name

PATH = "/api/v1/schedules"
POLL_S = 0.25


class Schedules:
    """Runs programs at fixed times, or after a tag has changed. Available as `Cluster.schedules`.

    The methods return a view of the schedule with the attributes `name`, `state`, `command`,
    `cron`, `timezone`, `when`, `next_time`, `since`, `paused`, `error`, `problem` and `runs`. The
    runs are listed newest first, each with a `name`, `state`, `cause`, `since` and `time`. Times
    are seconds since the epoch. The methods raise NotFound for an unknown schedule.
    """

    def __init__(self, session: Session, upload_program: Callable[..., None]) -> None:
        self._session = session
        self._upload_program = upload_program

    def add(
        self,
        name: str,
        program: str | Path,
        arguments: Sequence[str] = (),
        *,
        cron: str | None = None,
        timezone: str | None = None,
        when: str | None = None,
        replace: bool = False,
        paused: bool = False,
        since: datetime | None = None,
        files: Iterable[str | Path] = (),
        **options: Any,
    ) -> ScheduleView:
        """Store a copy of a program in the cluster, and run it on a schedule.

        The runs of a schedule never overlap. One run covers all due times and tag changes that
        were missed, and `run_interval` returns the interval that it covers.

        Args:
            name: Up to 48 ASCII letters, digits, underscores and hyphens.
            program: The path of the program. Your own modules that it imports are stored with it.
            arguments: The command-line arguments of the program.
            cron: A cron expression, such as `"30 2 * * *"` or `"@hourly"`.
            timezone: The IANA time zone of `cron` and of `run_time`. The default is UTC.
            when: A tag. The program runs after the tag's contents have changed.
            replace: Whether to replace an existing schedule. The schedule keeps its history and
                stays paused if it was. It keeps its timing unless you pass `cron` or `when`.
            paused: Whether to add the schedule in the paused state.
            since: The start of the next run's interval. It must have a time zone. With `replace`,
                this also clears the schedule's history.
            files: Files and folders to copy into the program's working directory.
            options: The job options that `run_program` accepts.

        Raises:
            BadInput: `name` or `since` is invalid.
            BadJob: A file is missing, the program has a syntax error, or an option is invalid.
            Refused: The timing is invalid, a secret is missing, or the schedule already exists.
        """
        _check_name(name)
        if since is not None and since.utcoffset() is None:
            raise BadInput("since needs a time zone, as in 2026-01-31T00:00Z")
        stored: list[ScheduleView] = []

        def store(pack: str) -> None:
            request = NewSchedule(
                pack=pack,
                cron=cron or "",
                timezone=timezone or "",
                when=when or "",
                paused=paused,
                replace=replace,
                since=since.timestamp() if since else None,
            )
            stored.append(call_schedule(self._session, "PUT", name, value=request))

        self._upload_program(name, Path(program), arguments, files, options, store)
        if when:
            self._warn_if_missing(tag_name(when))
        return stored[-1]

    def show(self, name: str) -> ScheduleView:
        """Return a schedule and its recent runs."""
        return call_schedule(self._session, "GET", name)

    def pause(self, name: str) -> ScheduleView:
        """Stop starting runs. An active run continues."""
        return call_schedule(self._session, "POST", name, "/pause")

    def resume(self, name: str) -> ScheduleView:
        """Resume a schedule. If it has missed due times or tag changes, one run starts at once."""
        return call_schedule(self._session, "POST", name, "/resume")

    def trigger(self, name: str, *, wait: bool = False) -> ScheduleView:
        """Start a run as soon as no other run is active, even if the schedule is paused.

        Args:
            name: The name of the schedule.
            wait: Whether to wait for the run's end, and raise PeerdiscoError unless it succeeds.
        """
        # A restarted run replays these steps, so it does not trigger the schedule again.
        path = read_recorded("name a trigger", name, lambda: f"/trigger?id={secrets.token_hex(8)}")

        def send() -> ScheduleView:
            view = call_schedule(self._session, "POST", name, path)
            return self._wait_for_triggered(view) if wait else view

        return read_recorded("trigger a schedule", name, send)

    def remove(self, name: str) -> ScheduleView:
        """Remove a schedule. Its runs remain as ordinary jobs, and an active run continues."""
        return call_schedule(self._session, "DELETE", name)

    def _wait_for_triggered(self, view: ScheduleView) -> ScheduleView:
        earlier = {run.name for run in view.runs}
        while True:
            threading.Event().wait(POLL_S)
            before, view = view, self.show(view.name)
            if view.problem not in ("", before.problem):
                warn(f"the schedule {view.name} is waiting: {view.problem}")
            new = [run for run in view.runs if run.name not in earlier]
            run = next((run for run in reversed(new) if run.cause is Cause.TRIGGER), None)
            if run is None:
                if not view.next_time:
                    raise PeerdiscoError(f"{view.name} was paused before its run could start")
            elif run.state is RunState.DONE:
                return view
            elif run.state in (RunState.FAILED, RunState.KILLED):
                raise PeerdiscoError(f"the run {run.name} did not succeed: {view.error}")

    def _warn_if_missing(self, tag: str) -> None:
        try:
            self._session.command("GET", f"/api/v1/tags/{quote(tag, safe='')}/history")
        except NotFound:
            warn(f"the tag {tag} does not exist yet, so the schedule waits for its creation")

    # Defined last, since it hides the built-in `list` from the annotations that follow it.
    def list(self) -> tuple[ScheduleView, ...]:
        """Return all schedules, sorted by name."""
        with newer_route("schedules"):
            return self._session.call("GET", PATH, SchedulePage).schedules


def call_schedule(
    session: Session, method: str, name: str, action: str = "", value: NewSchedule | None = None
) -> ScheduleView:
    """Send a request about one schedule."""
    _check_name(name)
    path, headers = f"{PATH}/{name}{action}", {USER_HEADER: quote(owner())}
    with newer_route("schedules"):
        return session.call(method, path, ScheduleView, value=value, headers=headers)


def _check_name(name: str) -> None:
    if not SCHEDULE_NAME.fullmatch(name):
        raise BadInput(SCHEDULE_NAME_RULE)
