"""`Agent`: gives this node's free slots to the jobs that it has been offered.

It sends *heartbeats* to each job's coordinator: how attempts ended, which still run, how many more
it can take. One per job is in transit at a time, so an attempt that a coordinator assigned and the
next heartbeat does not mention is lost. Attempts outlive their coordinator: they continue, and the
heartbeats find the new leader.

Slots are bound late: a slot belongs to no job until an assignment for it arrives, and the policy
decides which job may ask for it (`slots.py`). While a job's attempts are short, a slot takes
several at a time and runs them one after the other, so that they share a heartbeat and a commit.
Those that wait too long go back. A heartbeat asks for tasks of one need
(`scheduling/placement.py`). A job that requires libraries or an environment gets no slot until that
is there (`preparation.py`). The agent does not know what an attempt does (`execution`).
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Container, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from peerdisco.messages import (
    RETURNED,
    Assignment,
    ErrorKind,
    Failed,
    Finished,
    MoreInputs,
    Outcome,
    Resources,
    TaskError,
)
from peerdisco.node.coordination import calls
from peerdisco.node.coordination.agent.leftovers import Leftovers
from peerdisco.node.coordination.agent.preparation import Preparation
from peerdisco.node.coordination.agent.slots import Shares, SlotClaim, SlotQueue
from peerdisco.node.coordination.agent.throttled import ThrottledTasks, is_held_back
from peerdisco.node.coordination.agent.turns import Turns
from peerdisco.node.coordination.details.messages import Stack, StackRequest
from peerdisco.node.coordination.errors import JobOver, JobRefused, JobUnreachable, NoSuchJob
from peerdisco.node.coordination.leader_client import LeaderClient, Route
from peerdisco.node.coordination.outputs import OutputReader
from peerdisco.node.coordination.ports import Ports
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.scheduling.placement import ONE_SLOT
from peerdisco.node.coordination.state.history import PRINTED_MAX
from peerdisco.node.coordination.state.log_events import Printed
from peerdisco.node.coordination.state.messages import (
    CallsAsked,
    Heartbeat,
    HeartbeatResponse,
    InputsRequest,
    LiveAttempt,
    Offer,
    ReadyState,
    Requirements,
    TaskReport,
)
from peerdisco.node.runner.memory import Intake
from peerdisco.spec.call_limits import CallGrant, CallRequest, CallResponse
from peerdisco.spec.disk_space import says_no_space
from peerdisco.spec.wire_versions import Feature, supports
from peerdisco_common.background import Spawn, background
from peerdisco_common.bounded import BoundedDict
from peerdisco_common.codec import BadMessage
from peerdisco_dht.calls import NOTHING, Nothing

logger = logging.getLogger(__name__)

JOBS_MAX = 1000
"""Jobs known at a time; when there are more, one that has nothing to do here is dropped."""
OVER_REMEMBERED_MAX = 1000
WIDTH_MAX = 64
"""Attempts that one slot takes at a time."""
VANISHING_S = 2.0
"""How long an ephemeral node holds back a failure that is not the user's.

Workers may die before their machine; that must count as a lost node, which costs no retry.
"""


class _Ended(NamedTuple):
    """An attempt that has ended, and its times on the loop's clock."""

    outcome: Outcome
    began_at: float
    ended_at: float


@dataclass(slots=True, kw_only=True)
class _Job:
    """A job as this node knows it.

    Attributes:
        heard_at: Time of the last response.
        claims: One claim for each set of resources that the job's tasks have asked for.
        claim: The claim that has asked for slots last.
        running: The asyncio tasks of the job's attempts on this node, by attempt number.
        lost: Whether the last heartbeat found no coordinator.
        is_paused: Whether the job asks for no slots for now, as after a failure.
        has_ended: Whether the job has ended and only keeps outputs.
        is_declined: Whether the job's tasks are for nodes of another release.
        reports: Outcomes that no coordinator has acknowledged.
        uncommitted: The reports that the coordinator has received and will acknowledge later.
        wire: The job's wire version, from its offers.
        printed: For each attempt the lines that no coordinator has acknowledged.
        listened_at: When the printed lines of the job's attempts were last collected.
        is_due: Whether a heartbeat is due even without reports or free slots.
        stage: The latest stage of which a task was assigned to this node.
        faults: Consecutive attempts that failed without being the user's fault.
        wake: Set to make the heartbeat loop check whether a heartbeat is due.
        call: The heartbeat in transit.
        heartbeats: The asyncio task that sends the heartbeats.
        preparation: None unless the job requires libraries or an environment.
        kept_until: Until when a slot is kept for the job's next stage, or None without such a slot.
        needs, blocked_run: As in the latest `HeartbeatResponse`.
    """

    name: str
    route: Route
    heard_at: float
    claims: dict[Resources, SlotClaim]
    claim: SlotClaim
    running: dict[int, asyncio.Future[None]] = field(default_factory=dict)
    lost: bool = False
    is_paused: bool = False
    has_ended: bool = False
    is_declined: bool = False
    reports: dict[int, _Ended] = field(default_factory=dict)
    uncommitted: dict[int, None] = field(default_factory=dict)
    wire: int = 1
    printed: dict[int, Printed] = field(default_factory=dict)
    listened_at: float = float("-inf")
    is_due: bool = True
    stage: int = 0
    faults: int = 0
    wake: asyncio.Event = field(default_factory=asyncio.Event)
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
        """Whether to send reports now; those of short attempts are collected while more run."""
        unreported = len(self.reports) - len(self.uncommitted)
        return unreported > 0 and (not self.running or 2 * unreported > self.claim.width)

    @property
    def has_work(self) -> bool:
        """Whether the job's coordinator may have more tasks for this node."""
        return any(claim.has_work for claim in self.claims.values())

    def expect(self, needs: tuple[Resources, ...]) -> None:
        """Note that the coordinator has tasks with exactly these needs for this node."""
        self.needs = needs
        for need in needs:
            if need not in self.claims:
                self.claims[need] = self.claim.for_need(need)
        for need, claim in self.claims.items():
            claim.has_work = need in needs


class Agent:
    """Requests attempts for this node's slots, and runs them."""

    def __init__(self, ports: Ports, config: CoordinationConfig, outputs: OutputReader) -> None:
        self._ports = ports
        self._outputs = outputs
        self._config = config
        self._leader_client = LeaderClient(ports, config)
        self._session = _session(ports.rng)
        self._number = 0
        self._slot_queue = SlotQueue(ports.execution.capacity, config.policy, config.runs_max)
        self._shares = Shares(
            ports.execution.capacity, config.policy, self._slot_queue.loans, config.runs_max
        )
        self._turns = Turns(config)
        self._throttled = ThrottledTasks()
        self._jobs: dict[str, _Job] = {}
        self._slow_jobs: dict[str, _Job] = {}
        """The jobs whose latest attempt on this node took longer than `stage_gap_s`."""
        self._over: BoundedDict[str, None] = BoundedDict(OVER_REMEMBERED_MAX)
        ports.on_forgetting(self._over.clear)
        self._leftovers = Leftovers(ports, config, self._jobs.__contains__)
        self._spawn: Spawn | None = None
        ports.pauses.subscribe(self.adapt)

    async def run(self) -> None:
        """Take offers and run attempts until cancelled."""
        async with background() as spawn:
            self._spawn = spawn
            calls.serve(self._ports.rpc, calls.OFFER, self._serve_offer)
            calls.serve(self._ports.rpc, calls.STACK, self._serve_stack)
            spawn(self._leftovers.watch_space())
            spawn(self._follow_memory())
            await self._leftovers.sweep()

    def running(self) -> int:
        return sum(len(job.running) for job in self._jobs.values())

    def needed_by(self) -> list[str]:
        """The jobs that work here, or that keep outputs here and have not ended."""
        return [
            job.name
            for job in self._jobs.values()
            if not job.has_ended
            and (
                job.running
                or job.reports
                or job.state is ReadyState.PREPARING
                or self._ports.execution.keeps_outputs(job.name)
            )
        ]

    async def more_inputs(self, assignment: Assignment) -> MoreInputs:
        """Wait for the inputs that an attempt lacked at its start, or tell it to yield its slot.

        The attempt waits only while nothing else wants its slot, and outlives its coordinator.
        """
        name, missing = assignment.job, assignment.missing
        key = assignment.stage, assignment.task
        request = InputsRequest(name, *key, missing, assignment.attempt)
        call_timeout_s = self._config.inputs_wait_s + self._config.commit_timeout_s
        while (job := self._jobs.get(name)) is not None:
            try:
                found = await self._leader_client.call(
                    calls.INPUTS, request, job.route, call_timeout_s=call_timeout_s
                )
                if found.missing != missing or found.must_yield:
                    return found
            except (JobOver, NoSuchJob, JobUnreachable, JobRefused, BadMessage):
                await asyncio.sleep(self._config.pause_max_s)  # heartbeats find out about the job
            if self._shares.has_others(name):
                # Without a pause, the job's next task would take the slot again.
                self._pause_job(job, self._config.inputs_wait_s)
                break
            if not self._slot_queue.is_empty:
                break
        return MoreInputs((), missing, must_yield=True)

    async def ask_for_calls(self, assignment: Assignment, request: CallRequest) -> CallResponse:
        """Pass an attempt's request to its coordinator; the attempt repeats one that has failed."""
        asked = CallsAsked(assignment.job, assignment.attempt, request)
        timeout_s = self._config.commit_timeout_s
        if (job := self._jobs.get(assignment.job)) is not None:
            with suppress(JobOver, NoSuchJob, JobUnreachable, JobRefused, BadMessage):
                response = await self._leader_client.call(
                    calls.CALLS, asked, job.route, timeout_s=timeout_s, call_timeout_s=timeout_s
                )
                if response.grant is not None and assignment.batch is None:
                    self._follow_limits(job, assignment, request, response.grant)
                return response
        return CallResponse()

    def _follow_limits(
        self, job: _Job, task: Assignment, request: CallRequest, grant: CallGrant
    ) -> None:
        """Let other jobs use an attempt's slots while it only waits for its call limits."""
        now = asyncio.get_running_loop().time()
        is_lending = self._slot_queue.loans.is_lending(task.job, task.attempt)
        if is_held_back(request, grant) and not is_lending:
            if self._throttled.add(task, self._ports.execution.capacity.slots, now):
                self._count_throttled(job, task, 1)
        elif request.is_last or self._throttled.has_recovered(task, now):
            self._end_throttling(job, task)

    def _end_throttling(self, job: _Job, task: Assignment) -> None:
        if self._throttled.remove(task):
            self._count_throttled(job, task, -1)

    def _count_throttled(self, job: _Job, task: Assignment, change: int) -> None:
        for claim in job.claims.values():
            if task.attempt in claim.running:
                claim.throttled += change
        self._ports.execution.set_throttled(task, is_throttled=change > 0)
        self._shares.throttled_slots = self._throttled.slots
        self._slot_queue.add_slots(change * task.resources.slots)
        self._wake_next(job)

    def lend(self, assignment: Assignment, awaited: tuple[str, ...]) -> None:
        """Offer an attempt's slots to the jobs that it now waits for (`loans.py`)."""
        if (job := self._jobs.get(assignment.job)) is not None:
            self._end_throttling(job, assignment)
        self._slot_queue.lend(assignment.job, assignment.attempt, awaited)
        self._wake_borrowers()

    def over(self, name: str, may_keep: bool = False) -> None:
        """Stop an ended job's attempts and delete their files. See `Over` for `may_keep`."""
        self._over[name] = None
        self._forget(name, may_keep=may_keep)

    def _forget(self, name: str, *, may_keep: bool = False) -> None:
        """Stop a job's attempts and delete their files; the job may be offered again."""
        job = self._jobs.pop(name, None)
        if job is not None:
            for task in list(job.running.values()):
                task.cancel()
            self._withdraw(job)
            self._wake_next(job)
        if self._spawn is not None:
            self._spawn(self._leftovers.delete(name, may_keep=may_keep))

    def _withdraw(self, job: _Job) -> None:
        """End the heartbeats, the preparation and the claims of a job that is no longer known."""
        for task in filter(None, (job.heartbeats, job.preparing)):
            task.cancel()
        for claim in job.claims.values():
            self._shares.remove(claim)
        self._slow_jobs.pop(job.name, None)

    async def _serve_stack(self, _node: str, request: StackRequest) -> Stack:
        return Stack(await self._ports.execution.stack(request.job, request.attempt))

    # Offers.

    async def _serve_offer(self, _node: str, offer: Offer) -> Nothing:
        self._offered(offer)
        return NOTHING

    def _offered(self, offer: Offer) -> None:
        assert self._spawn is not None
        if offer.job in self._over:
            return
        job = self._jobs.get(offer.job)
        if job is None:
            if len(self._jobs) >= JOBS_MAX and not self._evict_idle_job():
                return
            now = asyncio.get_running_loop().time()
            route = Route(offer.leader, offer.voters)
            claim = SlotClaim(
                name=offer.job,
                submitted=offer.submitted,
                priority=offer.priority,
                is_nested=offer.is_nested,
                turn=self._turns.join(),
            )
            job = self._jobs[offer.job] = _Job(
                name=offer.job, route=route, heard_at=now, claims={ONE_SLOT: claim}, claim=claim
            )
            job.heartbeats = self._spawn(self._send_heartbeats(job))
        elif job.route.leader != offer.leader:
            # The old leader will not respond to the heartbeat in transit, or too late.
            job.route.leader, job.route.voters = offer.leader, offer.voters
            if job.call is not None:
                job.call.cancel()
        job.wire = max(job.wire, offer.wire)  # an offer from before a restart may arrive late
        # The coordinator of an older release would give tasks to any node that asks.
        job.is_declined = job.wire != self._config.wire
        job.claim.has_work, job.is_due, job.lost = True, True, False
        self._prepare(job, offer.requirements)
        job.wake.set()
        self._wake_next(job)

    def _prepare(self, job: _Job, requirements: Requirements | None) -> None:
        """Begin to meet a job's requirements, or look again for what was missing."""

        def on_change() -> None:
            job.claim.has_work = job.is_due = True
            job.wake.set()
            self._wake_next(job)

        if job.preparation is not None:
            job.preparation.ask_again()
        elif requirements is not None:
            assert self._spawn is not None
            job.preparation = Preparation(job.name, requirements, self._ports.execution, on_change)
            job.preparing = self._spawn(job.preparation.run())

    def _evict_idle_job(self) -> bool:
        """Drop one idle job, if there is any. A dropped job is offered again when it has work."""
        for job in self._jobs.values():
            if not (job.running or job.reports or job.claim.asking or job.has_work):
                del self._jobs[job.name]
                self._withdraw(job)
                return True
        return False

    # Slots.

    def _wake_next(self, changed: _Job) -> None:
        """Account for a job's changed claims, and wake the jobs that may now ask for slots."""
        self._update(changed)
        for claim in self._shares.next():
            self._jobs[claim.name].wake.set()
        self._wake_borrowers()

    def _wake_borrowers(self) -> None:
        for name in self._slot_queue.loans.awaited():
            if (job := self._jobs.get(name)) is not None and job.has_work:
                job.wake.set()

    def _update(self, job: _Job) -> None:
        if self._jobs.get(job.name) is job:
            may_ask = job.state is ReadyState.READY and not (
                job.lost or job.is_paused or job.is_declined or self._lacks_memory(job)
            )
            for claim in job.claims.values():
                claim.may_ask = may_ask
                claim.keeps_slot = may_ask and claim is job.claim and job.kept_until is not None
                self._shares.update(claim)

    def _lacks_memory(self, job: _Job) -> bool:
        """Whether a job gets no further task while this node is short of memory."""
        intake = self._ports.execution.memory.intake
        return intake is Intake.NONE or (intake is Intake.ONE_OF_EACH_JOB and bool(job.running))

    async def _follow_memory(self) -> None:
        changed = self._ports.execution.memory.changed
        while True:
            await changed.wait()
            changed.clear()
            for job in self._jobs.values():
                self._update(job)
                job.wake.set()

    def adapt(self) -> None:
        """Adapt to a pause or resumption of this node, or to a new number of slots."""
        capacity = self._ports.execution.capacity
        self._slot_queue.resize(capacity)
        claims = (claim for job in self._jobs.values() for claim in job.claims.values())
        self._shares.resize(capacity, claims)
        for job in self._jobs.values():
            job.wake.set()

    def _share(self, job: _Job) -> int:
        """Return how many attempts a job may ask for now, and set `job.claim` to their claim."""
        kept_until = job.kept_until
        if kept_until is None:
            return self._free_share(job)
        # The job competes for its kept slot as usual, so a higher priority still goes first.
        job.kept_until = None
        self._update(job)
        share = self._free_share(job)
        if share and not job.has_ended and asyncio.get_running_loop().time() < kept_until:
            job.kept_until = kept_until
            self._update(job)
        else:
            self._wake_next(job)
        return share

    def _free_share(self, job: _Job) -> int:
        if self._ports.pauses.own:
            return 0
        for claim in [one for one in job.claims.values() if one.has_work] or [job.claim]:
            if tasks := self._shares.free_for(claim):
                job.claim = claim
                if self._ports.execution.memory.intake is not Intake.FULL:
                    return 1
                return (claim.tasks + tasks) * claim.width - len(claim.running)
            lent = self._slot_queue.on_loan(claim) if claim.may_ask else 0
            if lent and (more := (claim.begun + lent) * claim.width - len(claim.running)) > 0:
                job.claim = claim
                return more
        return 0

    # Heartbeats.

    async def _send_heartbeats(self, job: _Job) -> None:
        """Send heartbeats to the job's coordinator until the job is over."""
        loop = asyncio.get_running_loop()
        if job.preparation is not None:  # most jobs are ready at once, so waiting saves a heartbeat
            with suppress(TimeoutError):
                async with asyncio.timeout(self._config.gather_s):
                    await job.preparation.has_news.wait()
        while True:
            slots = await self._next_heartbeat(job)
            job.claim.asking, job.is_due = slots, False
            if slots:
                self._wake_next(job)
            assert self._spawn is not None
            call = job.call = self._spawn(self._heartbeat(job, slots))
            try:
                await asyncio.wait([call])
            finally:
                call.cancel()
                job.claim.asking, job.call = 0, None
                self._update(job)
            if loop.time() - job.heard_at > self._config.give_up_s:
                self._forget(job.name)
                return

    async def _next_heartbeat(self, job: _Job) -> int:
        """Wait until a heartbeat is due, and return how many attempts to ask for."""
        loop = asyncio.get_running_loop()
        while True:
            job.wake.clear()
            slots = self._share(job)
            if (
                self._collect_printed(job)
                or job.has_due_reports
                or job.is_due
                or (job.has_work and slots > 0)
            ):
                return slots
            interval = self._interval(job)
            due = job.heard_at + interval
            if supports(job.wire, Feature.LIVE_EVENTS) and (job.running or job.printed):
                due = min(due, job.listened_at + self._config.listen_s)
            if job.kept_until is not None:
                due = min(due, job.kept_until)
            try:
                async with asyncio.timeout_at(due):
                    await job.wake.wait()
            except TimeoutError:
                if loop.time() >= job.heard_at + interval:
                    return self._share(job)

    def _interval(self, job: _Job) -> float:
        """How long after the last response a heartbeat is due without any other reason."""
        if len(job.reports) > len(job.uncommitted):
            return self._config.gather_s
        # Persistent processes end with their stage, which only a response can report.
        busy = job.running or job.reports or self._ports.execution.has_persistent(job.name)
        busy = busy or (job.state is ReadyState.PREPARING and not job.has_ended)
        # Resources must not stay held for a task that another node has taken meanwhile.
        busy = busy or any(map(self._shares.is_holding, job.claims.values()))
        # A waiting run reports what it waits for.
        busy = busy or any(claim.need.is_run and claim.has_work for claim in job.claims.values())
        return self._config.keepalive_s if busy else self._config.idle_check_s

    def _collect_printed(self, job: _Job) -> bool:
        """Collect at intervals what the job's attempts print; return whether there are lines.

        Until a coordinator acknowledges them, the latest lines are kept; the number of the first
        one says how many were omitted.
        """
        now = asyncio.get_running_loop().time()
        is_early = now < job.listened_at + self._config.listen_s
        if is_early or not supports(job.wire, Feature.LIVE_EVENTS):
            return False
        job.listened_at = now
        for number, new in self._ports.execution.printed(job.name).items():
            known = job.printed.get(number) or Printed(number, 0, ())
            lines = known.lines + new
            first = known.first + max(0, len(lines) - PRINTED_MAX)
            job.printed[number] = Printed(number, first, lines[-PRINTED_MAX:])
        return any(one.lines for one in job.printed.values())

    async def _heartbeat(self, job: _Job, slots: int) -> None:
        sent: dict[int, _Ended] = {}

        def request() -> Heartbeat:
            self._number += 1
            sent.clear()
            sent.update(job.reports)
            now = asyncio.get_running_loop().time()
            reports = tuple(
                TaskReport(number, one.outcome, now - one.began_at, now - one.ended_at)
                for number, one in sent.items()
            )
            running = tuple(job.running)
            printed = tuple(one for one in job.printed.values() if one.lines)
            wire = self._config.wire
            return Heartbeat(
                job.name,
                self._session,
                self._number,
                slots,
                running,
                reports,
                wire,
                printed,
                job.claim.width,
                self._ports.usable_bytes(),
                job.claim.need,
                job.preparation.readiness if job.preparation else None,
                self._holders(job, slots),
                *self._live(job),
                waits_for_runs=self._waits_for_runs(job),
                is_deadlocked=self._is_deadlocked(job),
            )

        try:
            response = await self._leader_client.heartbeat(job.name, request, job.route)
        except (JobOver, NoSuchJob):
            self.over(job.name, may_keep=True)
            return
        except (JobUnreachable, JobRefused, BadMessage) as error:
            logger.info("event=coordinator_unreachable job=%s error=%s", job.name, error)
            job.lost, job.claim.asking = True, 0
            self._wake_next(job)
            await asyncio.sleep(self._config.pause_max_s)
            job.is_due = True
            return
        self._process_response(job, slots, sent, response)

    def _live(self, job: _Job) -> tuple[tuple[LiveAttempt, ...], int]:
        """The progress of a job's attempts, and how many of other jobs use a slot."""
        live, others = [], 0
        for one in self._ports.execution.running():
            if one.assignment.job != job.name:
                others += one.uses_slots
            elif one.counters or one.timing:
                number = one.assignment.attempt
                live.append(LiveAttempt(number, one.counters, one.timing, one.records_in))
        return tuple(live), others

    def _holders(self, job: _Job, slots: int) -> str:
        """Say what keeps a job off this node. A job with several needs may ask in vain."""
        has_room = job.running or (slots and len(job.claims) == 1)
        if has_room:
            return ""
        return self._slot_queue.loans.holders(job.name, only_runs=self._waits_for_runs(job))

    def _waits_for_runs(self, job: _Job, only: Container[str] | None = None) -> bool:
        """Whether none of the job's next tasks fits beside the runs, or `only` the named runs."""
        return bool(job.needs) and all(
            self._slot_queue.waits_for_runs(need, only) for need in job.needs
        )

    def _is_deadlocked(self, job: _Job) -> bool:
        """Whether the job waits for runs that are blocked themselves (`starvation.py`)."""
        if not job.blocked_run:
            return False
        # Ignoring newer jobs makes only the newest job of a deadlock fail, which frees the others.
        submitted = job.claim.submitted
        older = (one for one in self._jobs.values() if one.claim.submitted <= submitted)
        return self._waits_for_runs(job, {one.blocked_run for one in older})

    def _process_response(
        self, job: _Job, slots: int, sent: dict[int, _Ended], response: HeartbeatResponse
    ) -> None:
        job.heard_at, job.lost = asyncio.get_running_loop().time(), False
        job.uncommitted = dict.fromkeys(sent) if response.keep else {}
        if not response.keep:
            for number in sent:
                job.reports.pop(number, None)
            # Lines are only collected between heartbeats, so these are the ones that were sent.
            job.printed = {
                number: Printed(number, one.first + len(one.lines), ())
                for number, one in job.printed.items()
                if number in job.running or number in job.reports
            }
        if response.over:
            self.over(job.name)
            return
        job.has_ended = response.has_ended
        job.blocked_run = response.blocked_run
        if job.has_ended and job.preparing is not None:
            job.preparing.cancel()
        elif job.preparation is None:
            self._prepare(job, response.requirements)
        for stage, last in response.released:
            self._ports.execution.release(job.name, stage, last)
        if response.complete:
            self._ports.execution.end_stages(job.name, response.complete)
        for number in response.unwanted:
            if number in job.running:
                job.running[number].cancel()
        claim = job.claim
        if response.needs is not None:
            job.expect(response.needs)
        elif slots:
            claim.has_work = len(response.assignments) == slots or job.is_due
        claim.asking = 0
        assert self._spawn is not None
        for assignment in response.assignments:
            if assignment.stage > job.stage:  # the new stage's tasks may be long
                job.stage, claim.width = assignment.stage, 1
            if assignment.attempt not in job.running:
                job.kept_until = None
                claim.running[assignment.attempt] = ()
                job.running[assignment.attempt] = self._spawn(self._run(job, claim, assignment))
        self._wake_next(job)

    async def _run(self, job: _Job, claim: SlotClaim, assignment: Assignment) -> None:
        """Run one attempt, and replace it by its report within one step of the event loop."""
        number = assignment.attempt
        outcome: Outcome | None = None
        loop = asyncio.get_running_loop()
        began = loop.time()
        try:
            wait_s = self._wait_s(claim, assignment)
            async with self._slot_queue.slot(claim, number, wait_s) as devices:
                began = loop.time()
                if devices is None:
                    outcome = RETURNED
                    self._narrow()
                else:
                    claim.running[number] = devices
                    if self._slot_queue.loans.borrowed:  # a slot that was set aside may be free
                        self._wake_next(job)
                    with self._using_slot(job, assignment):
                        outcome = await self._outputs.run(assignment, devices)
                self._set_width(claim, assignment, outcome, loop.time() - began)
            is_fault = isinstance(outcome, Failed) and outcome.error.kind is not ErrorKind.USER
            if is_fault and self._ports.is_ephemeral:
                await asyncio.sleep(VANISHING_S)
        except Exception as error:
            # A bug in execution must fail an attempt, not the node.
            logger.exception("event=attempt_crashed job=%s attempt=%d", job.name, number)
            outcome = Failed(TaskError(ErrorKind.NODE, f"{type(error).__name__}: {error}"))
        finally:
            job.running.pop(number, None)
            claim.running.pop(number, None)
            if outcome is not None:
                job.reports[number] = _Ended(outcome, began, loop.time())
                self._back_off(job, outcome)
            if isinstance(outcome, Finished) and self._should_keep_slot(job, assignment):
                job.kept_until = loop.time() + self._config.stage_gap_s
            job.wake.set()
            self._wake_next(job)

    @contextmanager
    def _using_slot(self, job: _Job, task: Assignment) -> Iterator[None]:
        """Count the time within the block towards the job's turn."""
        if task.resources.is_run:
            yield
            return
        loop = asyncio.get_running_loop()
        began = loop.time()
        self._turns.note_start(job.claim.turn, task.attempt, began)
        try:
            yield
        finally:
            now = loop.time()
            self._turns.note_end(job.claim.turn, task.attempt, task.resources, now - began, now)
            self._end_throttling(job, task)
            self._slow_jobs.pop(job.name, None)
            if now - began > self._config.stage_gap_s and self._jobs.get(job.name) is job:
                self._slow_jobs[job.name] = job

    def _should_keep_slot(self, job: _Job, finished: Assignment) -> bool:
        """Whether the job's next stage would otherwise wait for a long task of another job."""
        if job.running or job.claim.turn.is_over or finished.batch is not None:
            return False
        return any(other.has_work for other in self._slow_jobs.values() if other is not job)

    def _wait_s(self, claim: SlotClaim, assignment: Assignment) -> float:
        """How long an attempt may wait for a slot. After a restore, durations are unknown."""
        if not (claim.is_restoring and assignment.queued_s_max):
            return assignment.queued_s_max
        config = self._config
        return config.slot_work_s if assignment.stored is None else config.queued_s_max

    def _set_width(
        self, claim: SlotClaim, last: Assignment, outcome: Outcome, took_s: float
    ) -> None:
        """Set how many attempts of the job a slot takes, by the duration of the last one.

        A slow attempt delays those queued behind it, until they go back or get backups. Batches are
        cut to the right length already, and devices are counted for each attempt.
        """
        fitting = self._config.slot_work_s / max(took_s, self._config.slot_work_s / WIDTH_MAX)
        may_queue = isinstance(outcome, Finished) and last.batch is None and not claim.need.gpus
        claim.width = max(1, min(2 * claim.width, int(fitting))) if may_queue else 1
        claim.is_restoring = isinstance(outcome, Finished) and bool(outcome.made_by)

    def _narrow(self) -> None:
        """Count every queued attempt as a whole slot, after one has waited too long to begin."""
        for job in self._jobs.values():
            for claim in job.claims.values():
                if claim.width > 1 and claim.running:
                    claim.width = 1
                    self._shares.update(claim)

    def _back_off(self, job: _Job, outcome: Outcome) -> None:
        """After a failure of this node, request no work of the job for a while, with backoff.

        A node with a full disk fails tasks faster than others finish them, and would soon have
        failed them all. Other jobs continue: they may not need what is missing here.
        """
        if isinstance(outcome, Finished):
            self._ports.pauses.note_success()
        if isinstance(outcome, Failed) and says_no_space(outcome.error.message):
            self._leftovers.disk_was_full()
        if not isinstance(outcome, Failed):
            job.faults = 0
        elif outcome.error.kind is ErrorKind.NODE:
            job.faults += 1
            pause_s = self._config.pause_min_s * 2.0 ** min(job.faults, 16)
            self._pause_job(job, min(pause_s, self._config.rest_max_s))

    def _pause_job(self, job: _Job, pause_s: float) -> None:
        """Request no work of a job for a while, so that others get the free slots."""
        if not job.is_paused:
            assert self._spawn is not None
            job.is_paused = True
            self._update(job)
            self._spawn(self._resume_after(job, pause_s))

    async def _resume_after(self, job: _Job, pause_s: float) -> None:
        await asyncio.sleep(pause_s)
        job.is_paused = False
        job.wake.set()
        self._wake_next(job)


def _session(rng: random.Random) -> str:
    return f"{rng.getrandbits(64):016x}"
