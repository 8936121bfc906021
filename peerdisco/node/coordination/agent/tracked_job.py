"""What the agent knows about one job: its attempts on this node, and its unsent reports."""

import asyncio
from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from peerdisco.messages import Resources
from peerdisco.node.coordination.agent.claims import SlotClaim
from peerdisco.node.coordination.agent.preparation import Preparation
from peerdisco.node.coordination.leader_client import Route
from peerdisco.node.coordination.state.history import PRINTED_MAX
from peerdisco.node.coordination.state.log_events import Printed
from peerdisco.node.coordination.state.messages import (
    ReadyState,
)
from peerdisco.spec.messages.task_messages import Outcome
from peerdisco_common.backoff import Backoff


class EndedAttempt(NamedTuple):
    """The outcome of an attempt, with its start and end times on the event loop's clock."""

    outcome: Outcome
    began_at: float
    ended_at: float


class TrackedJob(msgspec.Struct, kw_only=True, eq=False):
    """What this node knows about one job whose tasks it runs or may run.

    Attributes:
        heard_at: When the coordinator last responded.
        claims: The job's use of slots and demand for slots, with one entry for each distinct
            resource need.
        claim: The claim that most recently requested slots.
        is_small_query: Copied from the job's first `Offer`.
        asks_for_extra: Whether the heartbeat in flight requests a task for an extra slot.
        displaced: The attempt that was stopped to free its extra slot, if there is one.
        running: The asyncio tasks of the job's attempts on this node, by attempt number.
        is_unreachable: Whether the last heartbeat failed to reach a coordinator.
        is_paused: Whether the job temporarily requests no slots, for example after a failure.
        has_ended: Whether the job has ended and only keeps its outputs.
        is_declined: Whether the job's tasks are meant for nodes of another release.
        reports: The outcomes that no coordinator has acknowledged yet.
        uncommitted: The reports that the coordinator has received and will acknowledge later.
        wire: The job's protocol version, as its coordinator has announced it.
        printed: For each attempt, the printed lines that no coordinator has acknowledged yet.
        listened_at: When the printed lines of the job's attempts were last collected.
        is_due: Whether a heartbeat is due even without reports or free slots.
        stage: The highest stage from which this node has been assigned a task.
        fault_pauses: The pauses after attempts that have failed because of this node. An attempt
            that does not fail resets them.
        wake: Set to make the heartbeat loop check whether a heartbeat is due.
        call: The heartbeat in flight.
        heartbeats: The asyncio task that runs the heartbeat loop.
        preparation: None unless the job requires libraries or an environment.
        kept_until: The time until which a slot is reserved for the job's next stage, or None
            without a reservation.
        needs, blocked_run: Copied from the latest `HeartbeatResponse`.
    """

    name: str
    route: Route
    heard_at: float
    claims: dict[Resources, SlotClaim]
    claim: SlotClaim
    is_small_query: bool = False
    asks_for_extra: bool = False
    displaced: int | None = None
    running: dict[int, asyncio.Future[None]] = msgspec.field(default_factory=dict)
    is_unreachable: bool = False
    is_paused: bool = False
    has_ended: bool = False
    is_declined: bool = False
    reports: dict[int, EndedAttempt] = msgspec.field(default_factory=dict)
    uncommitted: dict[int, None] = msgspec.field(default_factory=dict)
    wire: int = 1
    printed: dict[int, Printed] = msgspec.field(default_factory=dict)
    listened_at: float = float("-inf")
    is_due: bool = True
    stage: int = 0
    fault_pauses: Backoff | None = None
    wake: asyncio.Event = msgspec.field(default_factory=asyncio.Event)
    call: asyncio.Future[None] | None = None
    heartbeats: asyncio.Future[None] | None = None
    preparation: Preparation | None = None
    preparing: asyncio.Future[None] | None = None
    kept_until: float | None = None
    needs: tuple[Resources, ...] = ()
    blocked_run: str = ""

    @property
    def state(self) -> ReadyState:
        """Whether this node is ready for the job's tasks."""
        return self.preparation.readiness.state if self.preparation else ReadyState.READY

    @property
    def has_due_reports(self) -> bool:
        """Whether reports should be sent now. Reports of short attempts are sent in batches."""
        unreported = len(self.reports) - len(self.uncommitted)
        return unreported > 0 and (not self.running or 2 * unreported > self.claim.width)

    @property
    def has_work(self) -> bool:
        """Whether the job's coordinator may have more tasks for this node."""
        return any(claim.has_work for claim in self.claims.values())

    @property
    def is_working(self) -> bool:
        """Whether this node is running the job's attempts, reporting them or preparing for them."""
        return bool(self.running or self.reports) or self.state is ReadyState.PREPARING

    def add_printed(self, attempt: int, new_lines: tuple[str, ...]) -> None:
        """Buffer the lines that an attempt has printed, until a coordinator acknowledges them.

        Only the last PRINTED_MAX lines are kept. Lines are numbered, so the coordinator can tell
        how many were dropped.
        """
        known = self.printed.get(attempt) or Printed(attempt, 0, ())
        lines = known.lines + new_lines
        first = known.first + max(0, len(lines) - PRINTED_MAX)
        self.printed[attempt] = Printed(attempt, first, lines[-PRINTED_MAX:])

    def acknowledge(self, reported: Iterable[int]) -> None:
        """Drop the reports of the `reported` attempts, and all buffered printed lines.

        Call this once the coordinator has committed them.
        """
        for attempt in reported:
            self.reports.pop(attempt, None)
        # Lines are only collected between heartbeats, so these are the ones that were sent.
        self.printed = {
            attempt: Printed(attempt, output.first + len(output.lines), ())
            for attempt, output in self.printed.items()
            if attempt in self.running or attempt in self.reports
        }

    def expect(self, needs: tuple[Resources, ...]) -> None:
        """Record the resource needs of the tasks that the coordinator now has for this node."""
        self.needs = needs
        for need in needs:
            if need not in self.claims:
                self.claims[need] = self.claim.for_need(need)
        for need, claim in self.claims.items():
            claim.has_work = need in needs
