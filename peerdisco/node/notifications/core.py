"""Decides which notifications must be sent to the cluster's webhook.

Pure: it does no I/O and reads no clock.

The state has a *cursor* for each schedule, which records what was already reported. `observe`
advances the cursors and fills the outbox in one step, and the result is stored by one
compare-and-set. Each event therefore enters the outbox exactly once, whichever node fails.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import NamedTuple

from msgspec import field
from msgspec.structs import replace

from peerdisco.node.notifications import outbox
from peerdisco.node.notifications.outbox import Outbox, Report
from peerdisco.node.schedules.requests import REVOKED
from peerdisco_common.codec import Message
from peerdisco_common.rest.schedules import RunState, ScheduledRunView, ScheduleView
from peerdisco_common.rest.webhook import Event, Format

CURSOR_RUNS = 3
"""A cursor names several runs, so that it keeps its place if one of them leaves the history."""
DETAIL_BYTES_MAX = 600


@dataclass(frozen=True, slots=True)
class NotificationsConfig:
    """How a node reports to the webhook that `peerdisco webhook set` configures.

    Attributes:
        check_interval_s: The interval between checks for events to report.
        overdue_after_s: How long an overdue schedule, a nearly full disk or a similar problem must
            last before it is reported.
        tolerance_after_s: How long the cluster must be unable to lose a node before that is
            reported.
        timeout_s: How long the webhook may take to respond.
        retry_for_s: How long a message is retried before it is dropped.
    """

    check_interval_s: float = 5.0
    overdue_after_s: float = 60.0
    tolerance_after_s: float = 300.0
    timeout_s: float = 10.0
    retry_for_s: float = 86400.0

    def __post_init__(self) -> None:
        """Validate the settings.

        Raises ValueError for values that would keep the node busy, or make it wait forever.
        """
        if min(self.check_interval_s, self.timeout_s) <= 0:
            raise ValueError("invalid check_interval_s or timeout_s: they must be more than 0")


class Webhook(Message, frozen=True, array_like=True):
    """The settings of the webhook. See `WebhookView` for the fields."""

    secret: str
    successes: bool
    changed_at: float
    changed_by: str
    format: str = Format.JSON.value


class Alarm(Message, frozen=True, array_like=True):
    """Tracks how long a problem has lasted, so that brief problems cause no notification.

    `since` is the time at which the problem began, or 0 while there is no problem.
    """

    since: float = 0.0
    is_reported: bool = False


class Cursor(Message, frozen=True, array_like=True):
    """Records which events of one job schedule have already been reported to the webhook.

    Attributes:
        runs: The names of the newest finished runs.
        held_after: If the schedule was reported as stopped after a failure, its newest finished run
            at that time. It is None if the schedule is not stopped.
        is_troubled: True if a problem was reported, but no recovery has been reported since.
        is_revoked: True once the schedule was reported as paused because its token was revoked.
    """

    runs: tuple[str, ...] = ()
    held_after: str | None = None
    overdue: Alarm = Alarm()
    is_troubled: bool = False
    is_revoked: bool = False


class State(Message, frozen=True, array_like=True):
    """The cluster's stored webhook settings, queued messages and already reported events.

    Attributes:
        had_tolerance: Whether the cluster has ever had enough nodes to survive a failure.
        hazards: The alarms for `Health.hazards`, by their event.
    """

    webhook: Webhook | None = None
    outbox: Outbox = Outbox()
    cursors: dict[str, Cursor] = field(default_factory=dict)
    had_tolerance: bool = False
    intolerance: Alarm = Alarm()
    hazards: dict[str, Alarm] = field(default_factory=dict)

    @property
    def has_problem(self) -> bool:
        """Whether a problem has been reported that has not ended yet."""
        alarms = (self.intolerance, *self.hazards.values())
        is_troubled = any(cursor.is_troubled for cursor in self.cursors.values())
        return is_troubled or any(alarm.is_reported for alarm in alarms)


class Health(NamedTuple):
    """Whether the cluster can survive the loss of a node, with a summary sentence for users.

    `hazards` are conditions that will make later work fail; see `hazards.py`.
    """

    can_lose_node: bool
    has_enough_nodes: bool
    headline: str
    hazards: tuple[Report, ...] = ()


def set_webhook(
    state: State, webhook: Webhook, schedules: Sequence[ScheduleView], prefix: str
) -> State:
    """Return the notification state with the webhook set.

    If there was a webhook before, the new one receives the messages that are still queued. If there
    was none, scheduled runs that have already finished are not reported.
    """
    if state.webhook is not None:
        cleared = replace(state.outbox, error="", dropped=0, last_dropped=(), retry_at=0.0)
        return replace(state, webhook=webhook, outbox=cleared)
    cursors = {view.name: Cursor(_newest_names(_finished_runs(view))) for view in schedules}
    return State(webhook, Outbox(prefix), cursors)


def observe(
    state: State,
    schedules: Sequence[ScheduleView],
    health: Health,
    now: float,
    config: NotificationsConfig,
) -> State:
    """Queue a notification for each unreported change in the schedules or the cluster's health.

    Read `schedules` after `state`. Otherwise old events would be reported again.
    """
    assert state.webhook is not None
    reports: list[Report] = []
    cursors = {}
    for view in schedules:
        cursor = _follow_runs(state.cursors.get(view.name, Cursor()), view, reports)
        cursors[view.name] = _follow_state(cursor, view, now, config, reports)
    state = _follow_health(state, health, now, config, reports)
    wanted = [
        replace(report, detail=_shorten(report.detail))
        for report in reports
        if report.event != Event.SUCCEEDED or (state.webhook and state.webhook.successes)
    ]
    return replace(state, cursors=cursors, outbox=outbox.add(state.outbox, wanted, now))


def _follow_runs(cursor: Cursor, view: ScheduleView, reports: list[Report]) -> Cursor:
    """Add a notification to `reports` for each newly finished run of a schedule, oldest first."""
    finished = _finished_runs(view)
    is_troubled = cursor.is_troubled
    for run in reversed(list(takewhile(lambda run: run.name not in cursor.runs, finished))):
        has_failed = run.state is not RunState.DONE
        event = Event.FAILED if has_failed else Event.SUCCEEDED
        reports.append(Report(event, view.name, run.name, run.error, run.is_backfill))
        if not run.is_backfill:  # A backfill says nothing about the schedule's own intervals.
            if is_troubled and not has_failed:
                reports.append(Report(Event.RECOVERED, view.name, run.name))
            is_troubled = has_failed
        skipped = view.skipped
        if skipped and skipped.run == run.name and (skipped.records or skipped.new_files):
            detail = skipped.describe() if skipped.new_files else skipped.describe_counts()
            reports.append(Report(Event.SKIPPED, view.name, run.name, detail))
    return replace(cursor, runs=_newest_names(finished), is_troubled=is_troubled)


def _follow_state(
    cursor: Cursor,
    view: ScheduleView,
    now: float,
    config: NotificationsConfig,
    reports: list[Report],
) -> Cursor:
    """Add a notification to `reports` if a schedule has a new problem.

    The schedule may have stopped after a failure, be overdue, or be paused because its access token
    was revoked.
    """
    reported_before = len(reports)
    # A hold is identified by its run, because one may follow another between two observations.
    held_after = "".join(cursor.runs[:1]) if view.held else None
    if held_after not in (None, cursor.held_after):
        reports.append(Report(Event.HELD, view.name, held_after or "", view.held))
    overdue = _advance_alarm(cursor.overdue, view.state == "overdue", now, config.overdue_after_s)
    if overdue.is_reported and not cursor.overdue.is_reported:
        reports.append(Report(Event.OVERDUE, view.name, detail=view.problem))
    # Whoever pauses a schedule knows of it, but its owner may not know of a revoked token.
    is_revoked = view.paused.endswith(REVOKED)
    if is_revoked and not cursor.is_revoked:
        reports.append(Report(Event.REVOKED, view.name, detail=view.paused))
    is_troubled = cursor.is_troubled or len(reports) > reported_before
    return Cursor(cursor.runs, held_after, overdue, is_troubled, is_revoked)


def _follow_health(
    state: State, health: Health, now: float, config: NotificationsConfig, reports: list[Report]
) -> State:
    had_tolerance = state.had_tolerance or health.has_enough_nodes
    is_lost = had_tolerance and not health.can_lose_node
    alarm = _advance_alarm(state.intolerance, is_lost, now, config.tolerance_after_s)
    if alarm.is_reported != state.intolerance.is_reported:
        event = Event.TOLERANCE_LOST if alarm.is_reported else Event.TOLERANCE_RESTORED
        reports.append(Report(event, detail=health.headline))
    hazards = {}
    for hazard in health.hazards:
        before = state.hazards.get(hazard.event, Alarm())
        hazards[hazard.event] = _advance_alarm(before, True, now, config.overdue_after_s)
        if hazards[hazard.event].is_reported and not before.is_reported:
            reports.append(hazard)
    return replace(state, had_tolerance=had_tolerance, intolerance=alarm, hazards=hazards)


def _advance_alarm(alarm: Alarm, holds: bool, now: float, delay_s: float) -> Alarm:
    if not holds:
        return Alarm()
    since = min(alarm.since or now, now)  # The clocks may have been set back.
    return Alarm(since, alarm.is_reported or now - since >= delay_s)


def _finished_runs(view: ScheduleView) -> list[ScheduledRunView]:
    return [
        run for run in view.runs if run.state in (RunState.DONE, RunState.FAILED, RunState.KILLED)
    ]


def _newest_names(runs: Sequence[ScheduledRunView]) -> tuple[str, ...]:
    return tuple(run.name for run in runs[:CURSOR_RUNS])


def _shorten(detail: str) -> str:
    return detail.encode(errors="replace")[:DETAIL_BYTES_MAX].decode(errors="ignore")
