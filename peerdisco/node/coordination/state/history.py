"""`JobHistory`: the most recent events of a job, as users see them. This module is pure.

Job events, printed lines and warnings have separate size limits, so that a task that prints in a
loop cannot push out the reason why a task failed. Failures and incidents are events that are also
kept in lists of their own, so that routine events cannot push them out either. All share one
sequence of numbers, in which a gap marks omitted events.
"""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from heapq import merge
from operator import attrgetter

from msgspec.structs import replace

from peerdisco.node.coordination.state.log_events import NodeChecked
from peerdisco.node.coordination.state.status_messages import Event, JobStatus, Loss
from peerdisco.spec.calls.call_limits import SERVER_WARNING
from peerdisco.spec.calls.call_warnings import CALL_WARNING
from peerdisco.spec.reports.counters import Counters
from peerdisco.spec.reports.error_groups import ErrorGroup, locate_group, with_group
from peerdisco.spec.reports.library_notes import PREPARING, VERSIONS_WARNINGS
from peerdisco.spec.reports.warning_texts import ALWAYS_SHOWN, FILES_LEFT, NO_SLOT, SLOW_STEP
from peerdisco.spec.writing.column_orders import Order, order_warnings

EVENTS_MAX = 200
FAILURES_MAX = 100
INCIDENTS_MAX = 100
LOSSES_SHOWN_MAX = 20
"""The number of lost nodes whose costs are listed separately."""
PRINTED_MAX = 200
WARNINGS_MAX = 100
"""Maximum number of distinct warnings; repetitions do not count."""
CALL_WARNINGS_MAX = 50
"""The maximum number of warnings from user calls, so that they cannot crowd out other warnings."""
MORE_CALL_WARNINGS = f"{CALL_WARNING}too many different warnings; the others are omitted"
LINE_NUMBER = re.compile(r"\bline \d+")
MORE_WARNINGS = "WARNING: too many different warnings; the others are omitted"
FORECAST = "WARNING: forecast: "
"""The prefix of the warnings from `forecasts.py`, which a waiting client shows immediately."""
HEAVY_KEYS_MAX = 16
REUSED = "Tasks: "
"""The prefix of the event that reports how many tasks a job has reused."""


@dataclass(slots=True)
class JobHistory:
    """The bounded lists of a job's events, printed lines, warnings and errors.

    Attributes:
        is_muted: True if no events are recorded. The coordinator's uncommitted copy of the state is
            muted, because users never see it.
        failures: The latest events about failed or lost attempts, and about lost outputs.
        incidents: The latest events about lost nodes, failovers and other troubles of the whole
            job. One incident may cause hundreds of failures, so the two have separate limits.
        losses: What each lost node has cost, with the latest loss last.
        warnings: The warnings for the user, without duplicates.
        events_total: The number of events so far, including omitted ones.
        column_orders: For each table, the first column order that a task reported.
        errors: The grouped errors of attempts and items, which outlast the events about them.
        builds: For each node, when it started and finished building the job's environment. The
            second time is 0 during the build.
        heavy_keys: For each stage, the keys that it wrote most often, most frequent first.
    """

    events: list[Event] = field(default_factory=list)
    failures: list[Event] = field(default_factory=list)
    incidents: list[Event] = field(default_factory=list)
    losses: list[Loss] = field(default_factory=list)
    printed: list[Event] = field(default_factory=list)
    warnings: list[Event] = field(default_factory=list)
    events_total: int = 0
    is_muted: bool = False
    column_orders: dict[str, int] = field(default_factory=dict)
    errors: tuple[ErrorGroup, ...] = ()
    builds: dict[str, tuple[float, float]] = field(default_factory=dict)
    heavy_keys: dict[int, Counters] = field(default_factory=dict)

    def copy_muted(self) -> JobHistory:
        """Return a copy that ignores new events."""
        return JobHistory(
            events=list(self.events),
            failures=list(self.failures),
            incidents=list(self.incidents),
            losses=list(self.losses),
            printed=list(self.printed),
            warnings=list(self.warnings),
            events_total=self.events_total,
            is_muted=True,
            column_orders=dict(self.column_orders),
            errors=self.errors,
            builds=dict(self.builds),
            heavy_keys=dict(self.heavy_keys),
        )

    def list_all(self) -> tuple[Event, ...]:
        """Return the events, printed lines and warnings together, in the order of their numbers."""
        oldest = self.events[0].number if self.events else 0
        older = (
            [event for event in kept if event.number < oldest]
            for kept in (self.failures, self.incidents)
        )
        lists = (*older, self.events, self.printed, self.warnings)
        return tuple(merge(*lists, key=attrgetter("number")))

    def add_event(self, at: float, node: str, message: str, *values: object) -> None:
        """Record an event. If `values` are given, `message` is a %-format string for them."""
        if not self.is_muted:
            self._append(self.events, at, node, message % values if values else message, EVENTS_MAX)

    def add_failure(self, at: float, node: str, message: str, *values: object) -> None:
        """Record an event that only later failures can push out."""
        self.add_event(at, node, message, *values)
        self._keep_last_event(self.failures, FAILURES_MAX)

    def add_incident(self, at: float, node: str, message: str, *values: object) -> None:
        """Record an event that only later incidents can push out."""
        self.add_event(at, node, message, *values)
        self._keep_last_event(self.incidents, INCIDENTS_MAX)

    def _keep_last_event(self, kept: list[Event], limit: int) -> None:
        if not self.is_muted:
            kept.append(self.events[-1])
            del kept[:-limit]

    def add_loss(
        self,
        node: str,
        *,
        at: float = 0.0,
        interrupted: int = 0,
        tasks: int = 0,
        discarded_s: float = 0.0,
    ) -> str:
        """Add to the cost of a node's loss, and return the `Loss.node` under which it is listed."""
        by_node = {loss.node: loss for loss in self.losses}
        if node not in by_node and len(by_node) >= LOSSES_SHOWN_MAX:
            node = ""
        earlier = by_node.pop(node, None) or Loss(node)
        loss = replace(
            earlier,
            at=at or earlier.at,
            interrupted=earlier.interrupted + interrupted,
            tasks=earlier.tasks + tasks,
            discarded_s=earlier.discarded_s + discarded_s,
            repeats=earlier.repeats + bool(node and at and earlier.at),
        )
        self.losses = [*by_node.values(), loss]
        return node

    def count_rerun(self, node: str) -> None:
        """Count a finished task that has started again. `node` is the result of `add_loss`."""
        self.losses = [
            replace(loss, reruns=loss.reruns + 1) if loss.node == node else loss
            for loss in self.losses
        ]

    def add_printed(self, at: float, task: str, lines: Iterable[str], node: str) -> None:
        """Record lines that a task has printed, formatted as in Disco."""
        if not self.is_muted:
            for line in lines:
                self._append(self.printed, at, node, f"MSG: [{task}] {line}", PRINTED_MAX)

    def add_errors(
        self, at: float, node: str, stage: str, groups: Iterable[ErrorGroup], task: int = -1
    ) -> None:
        if not self.is_muted:
            for group in groups:
                self.errors = with_group(self.errors, locate_group(group, stage, node, at, task))

    def withdraw_event(self) -> None:
        """Remove the last event. Call this only if no client can have seen that event."""
        if not self.is_muted:
            self.events.pop()
            self.events_total -= 1

    def omit(self, count: int) -> None:
        """Skip the event numbers of `count` printed lines that were dropped."""
        self.events_total += count

    def warn(self, at: float, warnings: Sequence[str], node: str) -> None:
        """Record warnings. Duplicates are dropped, even if they name a different line number."""
        if self.is_muted or not warnings:
            return
        seen = {_strip_line_numbers(event.message) for event in self.warnings}
        for warning in warnings:
            message = f"WARNING: {warning}"
            if message.startswith(CALL_WARNING) and _strip_line_numbers(message) not in seen:
                call_warnings = sum(text.startswith(CALL_WARNING) for text in seen)
                if call_warnings >= CALL_WARNINGS_MAX:
                    message = MORE_CALL_WARNINGS
            if len(self.warnings) > WARNINGS_MAX or _strip_line_numbers(message) in seen:
                continue
            seen.add(_strip_line_numbers(message))
            if len(self.warnings) == WARNINGS_MAX:
                self._append_warning(at, "", MORE_WARNINGS)
            else:
                self._append_warning(at, node, message)

    def add_forecast(self, at: float, text: str) -> None:
        """Record a warning that the job is likely to be too large or too slow.

        Such warnings are rare, so they are recorded even if the list of warnings is full.
        """
        if text.startswith(SLOW_STEP):
            # Clients hide a forecast once its job has succeeded, but a slow step remains slow.
            self.warn(at, [text], "")
        elif not self.is_muted:
            self._append_warning(at, "", FORECAST + text)

    def add_check(self, event: NodeChecked) -> None:
        """Record the result of checking a node's libraries or environment.

        A warning is recorded even if the list of warnings is full.
        """
        if not event.is_warning:
            self.add_event(event.at, event.node, event.text)
            self._record_build(event)
        elif not self.is_muted:
            self._append_warning(event.at, "", f"WARNING: {event.text}")

    def _record_build(self, event: NodeChecked) -> None:
        since, until = self.builds.get(event.node, (event.at, 0.0))
        if self.is_muted or until:
            return
        if event.text.startswith(PREPARING):
            self.builds[event.node] = since, 0.0
        elif event.node in self.builds:
            self.builds[event.node] = since, event.at

    def add_keys(self, stage: int, keys: Counters) -> None:
        """Merge a task's most frequent keys into the counts for its stage."""
        if keys and not self.is_muted:
            counts = Counter(dict(self.heavy_keys.get(stage, ()))) + Counter(dict(keys))
            self.heavy_keys[stage] = tuple(counts.most_common(HEAVY_KEYS_MAX))

    def compare_orders(self, at: float, orders: Sequence[Order], node: str) -> None:
        """Warn if a task saw a table's columns in a different order than earlier tasks did."""
        if not self.is_muted:
            self.warn(at, order_warnings(self.column_orders, orders), node)

    def _append_warning(self, at: float, node: str, message: str) -> None:
        # The list has one extra place for MORE_WARNINGS.
        self._append(self.warnings, at, node, message, WARNINGS_MAX + 1)

    def _append(self, events: list[Event], at: float, node: str, message: str, limit: int) -> None:
        """Append an event with the next number, and drop the oldest event beyond `limit`."""
        self.events_total += 1
        events.append(Event(at=at, node=node, message=message, number=self.events_total))
        if len(events) > limit:
            del events[0]


def _strip_line_numbers(message: str) -> str:
    return LINE_NUMBER.sub("", message)


def select_urgent(events: Sequence[Event], *, is_active: bool) -> tuple[str, ...]:
    """Return the warnings among `events` that clients always show."""
    messages = [event.message for event in events]
    prefixes = (*VERSIONS_WARNINGS, *ALWAYS_SHOWN, f"WARNING: {SERVER_WARNING}")
    urgent = [message for message in messages if message.startswith(prefixes)]
    files_left = [message for message in messages if message.startswith(f"WARNING: {FILES_LEFT}")]
    urgent += files_left[:1]
    if is_active:
        starved = [job for text in messages if NO_SLOT in text for job in _find_starved_jobs(text)]
        if starved:
            urgent.append(
                f"WARNING: a task has waited for job {starved[-1]}, which {NO_SLOT}. If that "
                f"lasts, `peerdisco job events {starved[-1]}` says why"
            )
    return tuple(urgent)


def _find_starved_jobs(text: str) -> list[str]:
    """Parse a warning about jobs that cannot get a slot, and return the names of those jobs."""
    return re.findall(rf"job (\S+)(?:: WARNING: the job|, which) {NO_SLOT}", text)


def find_preparation_message(job: JobStatus) -> str:
    """Return a node's progress message if the job is waiting for its environment to be built.

    Otherwise, return an empty string.
    """
    if job.running or job.ended:
        return ""
    latest_by_node: dict[str, str] = {}
    for event in reversed(job.events):
        latest_by_node.setdefault(event.node, event.message)
    return next((text for text in latest_by_node.values() if text.startswith(PREPARING)), "")


def select_forecasts(events: Iterable[Event]) -> tuple[str, ...]:
    """Return the warnings among `events` that predict that the job is too large, as strings."""
    return tuple(
        event.message for event in events if not event.node and event.message.startswith(FORECAST)
    )


def number_events(status: JobStatus) -> list[tuple[int, Event]]:
    """Return (number, event) for each event in a job's status.

    The first release did not store event numbers, so they are inferred for its jobs.
    """
    pairs = []
    number = status.events_total + 1
    for event in reversed(status.events):
        number = event.number or number - 1
        pairs.append((number, event))
    return pairs[::-1]
