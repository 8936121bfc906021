"""Sends this node's heartbeats to the coordinators of the jobs that have offered it work.

The agent sends *heartbeats* to each job's coordinator. A heartbeat reports the attempts that have
ended and those still running, and requests more. Only one heartbeat per job is in flight at a time,
so if the next heartbeat does not mention an assigned attempt, the coordinator knows that the
attempt is lost. Attempts survive the failure of their coordinator: they keep running while the
heartbeats find the new leader.

For example, on a node with two free slots:

    coordinator  Offer       the job has tasks
    agent        Heartbeat   slots=2
    coordinator  response    assignments: attempts 5 and 6
    agent        Heartbeat   slots=1, running=(6,), reports: attempt 5 has finished
    coordinator  response    assignments: attempt 9
"""

import asyncio
import logging
from collections.abc import Callable, Container

from peerdisco.node.coordination.agent import extra_slots
from peerdisco.node.coordination.agent.demand import Demand
from peerdisco.node.coordination.agent.tracked_job import EndedAttempt, TrackedJob
from peerdisco.node.coordination.errors import JobOver, JobRefused, JobUnreachable, NoSuchJob
from peerdisco.node.coordination.leader_client import LeaderClient
from peerdisco.node.coordination.ports import Ports
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.state.messages import (
    Heartbeat,
    HeartbeatResponse,
    LiveAttempt,
    ReadyState,
    TaskReport,
)
from peerdisco_common.background import Spawn, loop_time, set_within
from peerdisco_common.codec import BadMessage

logger = logging.getLogger(__name__)


class Heartbeats:
    """Decides when a job's next heartbeat is due, builds it, and sends it.

    Args:
        on_response: Receives the job, the number of requested attempts, the reported attempts and
            the coordinator's response.
        on_over: Receives the name of a job that has ended.
        on_silence: Receives the name of a job whose coordinator has been unreachable for too long.
    """

    def __init__(
        self,
        ports: Ports,
        config: CoordinationConfig,
        demand: Demand,
        leader_client: LeaderClient,
        *,
        on_response: Callable[[TrackedJob, int, dict[int, EndedAttempt], HeartbeatResponse], None],
        on_over: Callable[[str], None],
        on_silence: Callable[[str], None],
    ) -> None:
        self._ports = ports
        self._config = config
        self._demand = demand
        self._leader_client = leader_client
        self._on_response = on_response
        self._on_over = on_over
        self._on_silence = on_silence
        self._session = f"{ports.rng.getrandbits(64):016x}"
        """A random ID, by which coordinators notice that this node has restarted."""
        self._number = 0

    async def keep_sending(self, job: TrackedJob, spawn: Spawn) -> None:
        """Send heartbeats to the job's coordinator until the job is over."""
        # Most jobs are ready almost immediately, so a short wait saves one heartbeat.
        if job.preparation is not None:
            await set_within(job.preparation.has_news, self._config.gather_s)
        if self._demand.find_extra_claim(job, self._demand.count_from_free_slots(job)):
            must_displace = self._demand.extra.find_displaceable() is not None
            await asyncio.sleep(extra_slots.OTHER_NODES_FIRST_S * (2 if must_displace else 1))
        while True:
            slots = await self._wait_until_heartbeat_due(job)
            if claim := self._demand.find_extra_claim(job, slots):
                job.claim = claim
                job.asks_for_extra = True
                slots = claim.width = 1
                self._demand.ledger.extra_requests.add(job.name)
            job.claim.asking = slots
            job.is_due = False
            if slots:
                self._demand.wake_next(job)
            call = job.call = spawn(self._heartbeat(job, slots))
            try:
                await asyncio.wait([call])
            finally:
                call.cancel()
                job.claim.asking = 0
                job.call = None
                self._demand.end_extra_request(job)
                self._demand.update_claims(job)
            if loop_time() - job.heard_at > self._config.give_up_s:
                self._on_silence(job.name)
                return

    async def _wait_until_heartbeat_due(self, job: TrackedJob) -> int:
        """Wait until a heartbeat is due, and return how many attempts it should request."""
        while True:
            job.wake.clear()
            slots = self._demand.count_attempts_to_request(job)
            has_printed = self._collect_printed(job)
            wants_tasks = job.has_work and (slots or self._demand.find_extra_claim(job, slots))
            if has_printed or job.has_due_reports or job.is_due or wants_tasks:
                return slots
            interval = self._compute_interval_s(job)
            due = job.heard_at + interval
            if job.running or job.printed:
                due = min(due, job.listened_at + self._config.listen_s)
            if job.kept_until is not None:
                due = min(due, job.kept_until)
            try:
                async with asyncio.timeout_at(due):
                    await job.wake.wait()
            except TimeoutError:
                if loop_time() >= job.heard_at + interval:
                    return self._demand.count_attempts_to_request(job)

    def _compute_interval_s(self, job: TrackedJob) -> float:
        """Return the seconds between a job's heartbeats when there is nothing new to report."""
        if len(job.reports) > len(job.uncommitted):
            return self._config.gather_s
        # Persistent processes stop when their stage ends, and only a response reports that.
        is_busy = job.running or job.reports or self._ports.execution.has_persistent(job.name)
        is_busy = is_busy or (job.state is ReadyState.PREPARING and not job.has_ended)
        # Resources must not stay held for a task that another node has taken meanwhile.
        is_busy = is_busy or any(map(self._demand.shares.is_holding, job.claims.values()))
        # A waiting run must keep reporting what it is waiting for.
        is_busy = is_busy or any(
            claim.need.is_run and claim.has_work for claim in job.claims.values()
        )
        return self._config.keepalive_s if is_busy else self._config.idle_check_s

    def _collect_printed(self, job: TrackedJob) -> bool:
        """Collect the lines that the job's attempts have printed, if a collection is due.

        Returns True if there are lines to send to the coordinator.
        """
        now = loop_time()
        if now < job.listened_at + self._config.listen_s:
            return False
        job.listened_at = now
        for number, lines in self._ports.execution.printed(job.name).items():
            job.add_printed(number, lines)
        return any(output.lines for output in job.printed.values())

    async def _heartbeat(self, job: TrackedJob, slots: int) -> None:
        """Send one heartbeat that requests `slots` attempts, and process its response."""
        sent: dict[int, EndedAttempt] = {}

        def request() -> Heartbeat:
            sent.clear()
            sent.update(job.reports)
            return self._build_heartbeat(job, slots)

        try:
            response = await self._leader_client.heartbeat(job.name, request, job.route)
        except JobOver, NoSuchJob:
            self._on_over(job.name)
            return
        except (JobUnreachable, JobRefused, BadMessage) as error:
            logger.info("event=coordinator_unreachable job=%s error=%s", job.name, error)
            job.is_unreachable = True
            job.claim.asking = 0
            self._demand.end_extra_request(job)
            self._demand.wake_next(job)
            await asyncio.sleep(self._config.pause_max_s)
            job.is_due = True
            return
        self._on_response(job, slots, sent, response)

    def _build_heartbeat(self, job: TrackedJob, slots: int) -> Heartbeat:
        """Describe the job's attempts on this node as they are now, and request `slots` more."""
        self._number += 1
        now = loop_time()
        reports = tuple(
            TaskReport(
                attempt=number,
                outcome=ended.outcome,
                began_s=now - ended.began_at,
                ended_s=now - ended.ended_at,
            )
            for number, ended in job.reports.items()
        )
        others = (
            holder
            for holder in self._demand.ledger.holders.values()
            if holder.claim.name != job.name
        )
        return Heartbeat(
            job=job.name,
            session=self._session,
            number=self._number,
            slots=slots,
            running=tuple(job.running),
            reports=reports,
            wire=self._config.wire,
            printed=tuple(output for output in job.printed.values() if output.lines),
            width=job.claim.width,
            usable_bytes=self._ports.usable_bytes(),
            need=job.claim.need,
            readiness=job.preparation.readiness if job.preparation else None,
            holders=self._describe_occupants(job, slots),
            live=self._describe_progress(job),
            others=sum(holder.busy_slots for holder in others),
            waits_for_runs=self._waits_for_runs(job),
            is_deadlocked=self._is_deadlocked(job),
        )

    def _describe_progress(self, job: TrackedJob) -> tuple[LiveAttempt, ...]:
        """Return the progress of those attempts of the job that have reported any."""
        return tuple(
            LiveAttempt(
                attempt=attempt.assignment.attempt,
                counters=attempt.counters,
                timing=attempt.timing,
                records_in=attempt.records_in,
            )
            for attempt in self._ports.execution.running()
            if attempt.assignment.job == job.name and (attempt.counters or attempt.timing)
        )

    def _describe_occupants(self, job: TrackedJob, slots: int) -> str:
        """Describe the jobs that occupy this node, to explain why `job` has no slot.

        Returns "" if the job has room on this node.
        """
        # With several needs, a request for slots does not show that there is room, because it may
        # be for a need that has no tasks.
        has_room = job.running or (slots and len(job.claims) == 1)
        if has_room:
            return ""
        return self._demand.ledger.describe(job.name, only_runs=self._waits_for_runs(job))

    def _waits_for_runs(self, job: TrackedJob, only: Container[str] | None = None) -> bool:
        """Return True if runs hold the resources that the job's next tasks need on this node.

        A run is a job that executes a whole program. If `only` is given, only the runs with these
        names are counted.
        """
        return bool(job.needs) and all(
            self._demand.slot_queue.waits_for_runs(need, only) for need in job.needs
        )

    def _is_deadlocked(self, job: TrackedJob) -> bool:
        """Return True if the job waits for resources that will never become free.

        That happens if users' programs hold the resources, and are themselves waiting for jobs that
        cannot start. See `starvation.py`.
        """
        if not job.blocked_run:
            return False
        # Newer jobs are ignored so that only the newest job in a deadlock fails. Its failure
        # unblocks the others.
        submitted = job.claim.submitted
        older = (
            other for other in self._demand.jobs.values() if other.claim.submitted <= submitted
        )
        return self._waits_for_runs(job, {other.blocked_run for other in older})
