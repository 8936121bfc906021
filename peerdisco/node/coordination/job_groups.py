"""`JobGroups`: manages this node's membership in the Raft groups of jobs.

A node joins a job's group on request, and runs a `Coordinator` whenever it leads the group.
Requests for a coordinator arrive here, and are redirected if another node is the leader.

The job record is the authority on whether a group should exist. A node deletes its copy of a group
when it is notified that the job is over, or when a periodic sweep reads that in the record. After a
restart, it reads each record before it reopens the group.
"""

import asyncio
import enum
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from peerdisco.messages import JobSpec
from peerdisco.node.coordination import calls
from peerdisco.node.coordination.catalog.job_records import PREFIX, JobRecords
from peerdisco.node.coordination.catalog.known_names import RecentChanges
from peerdisco.node.coordination.catalog.quiet_nodes import next_report
from peerdisco.node.coordination.details.description import describe_spec
from peerdisco.node.coordination.details.live import LiveDetails
from peerdisco.node.coordination.details.messages import (
    Description,
    DescriptionRequest,
    JobErrors,
    JobStatistics,
    TaskPage,
    TasksRequest,
)
from peerdisco.node.coordination.leader.coordinator import Coordinator, Deposed
from peerdisco.node.coordination.ports import RAFT_ERRORS, STORAGE_ERRORS, Ports
from peerdisco.node.coordination.replica import JobGroup, JobReplica, command
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.state.log_events import JobEnded, JobPhase
from peerdisco.node.coordination.state.messages import (
    Form,
    JobRequest,
    Over,
    Response,
    ResponseCode,
)
from peerdisco.node.coordination.state.record_messages import JobRecord, RecordState
from peerdisco.node.coordination.state.results import compute_resume_deadline
from peerdisco.node.coordination.state.status_messages import JobStatus, JobSummaries, ListedJob
from peerdisco.node.coordination.state.view import hide_readiness, job_status, job_summary
from peerdisco.node.coordination.voterless import VoterlessJobs
from peerdisco.spec.messages.task_messages import ErrorKind, TaskError
from peerdisco_common.background import Bell, Spawn, background, each, loop_time
from peerdisco_common.bounded import BoundedDict
from peerdisco_dht.calls import Method, Nothing
from peerdisco_election import CorruptLog, Group

logger = logging.getLogger(__name__)

FAULTS_MAX = 3
"""A job fails once its coordinator has crashed this many times on one node."""
OVER_REMEMBERED_MAX = 4096
"""The number of ended jobs to remember, so that a late message cannot recreate their groups."""


class _Role(enum.Enum):
    """This node's role according to a job's record: a voter, not a voter, or the job is over."""

    VOTER = enum.auto()
    NON_VOTER = enum.auto()
    OVER = enum.auto()


@dataclass(slots=True)
class _HostedGroup(JobGroup):
    """This node's replica of one job's Raft group.

    Attributes:
        leader_changed: Wakes its waiters when the leader or the coordinator changes.
        faults: The number of times that the job's coordinator has crashed on this node.
    """

    leader_changed: Bell = field(default_factory=Bell)
    details: LiveDetails = field(default_factory=LiveDetails)
    coordinator: Coordinator | None = None
    has_led: bool = False
    task: asyncio.Future[None] | None = None
    leaderless_since: float | None = None
    faults: int = 0
    has_ended: bool = False


class JobGroups:
    """Manages the Raft groups of all jobs for which this node is a voter.

    `on_over` is called on every node that learns that a job is over. `on_archived` is only called
    on the node whose coordinator archived the job.
    """

    def __init__(
        self,
        ports: Ports,
        config: CoordinationConfig,
        on_over: Callable[[str, bool], None],
        on_archived: Callable[[JobSpec | None, JobPhase], None],
    ) -> None:
        self._on_over = on_over
        self._on_archived = on_archived
        self._ports = ports
        self._config = config
        self.job_records = JobRecords(ports.registers, config.wire)
        self.voterless = VoterlessJobs(ports, config)
        self.changes = RecentChanges()
        self._hosted: dict[str, _HostedGroup] = {}
        self._unopened: dict[str, None] = {}
        """The stored groups that have not been reopened yet after a restart."""
        self._forming: dict[str, asyncio.Lock] = {}
        self._ended_jobs: BoundedDict[str, None] = BoundedDict(OVER_REMEMBERED_MAX)
        ports.on_forgetting(self._ended_jobs.clear)
        ports.on_forgetting(self.job_records.forget)
        self._spawn: Spawn | None = None
        self.ended: Counter[str] = Counter()
        """The number of jobs that have ended while this node coordinated them, by phase."""

    async def run(self) -> None:
        """Maintain the jobs' Raft groups on this node until cancelled."""
        async with background() as spawn:
            self._spawn = spawn
            self._serve_calls()
            self._ports.members.subscribe(lambda _change: self._members_changed())
            spawn(self._reopen())
            spawn(self.voterless.run())
            await self._sweep()

    def route(self, job: str) -> tuple[str, tuple[str, ...]] | None:
        """Return the leader and voters of a job's group, or None if this node is not in it."""
        hosted = self._hosted.get(job)
        return None if hosted is None else (hosted.group.leader or "", hosted.group.voters)

    def active(self) -> list[str]:
        """Return the names of the unfinished jobs that this node coordinates."""
        return [
            job
            for job, hosted in self._hosted.items()
            if hosted.coordinator and not hosted.has_ended
        ]

    def list_ended_groups(self) -> list[str]:
        """Return the Raft groups of jobs that have ended for users, but still keep outputs."""
        return [
            PREFIX + job
            for job, hosted in self._hosted.items()
            if hosted.has_ended or hosted.replica.state.keeps_results
        ]

    def count_waiting_tasks(self) -> int:
        """Return how many tasks wait for a slot, in all jobs that this node coordinates."""
        coordinators = filter(None, (hosted.coordinator for hosted in self._hosted.values()))
        return sum(coordinator.count_waiting_tasks() for coordinator in coordinators)

    # Joining and leaving groups.

    async def form(self, request: Form) -> Response:
        """Join a job's Raft group, unless this node has joined already or the job is over."""
        job = request.job
        if job in self._ended_jobs:
            return Response(ResponseCode.UNKNOWN)
        if self._ports.is_ephemeral:
            return Response(ResponseCode.DAMAGED, reason="an ephemeral node is never a voter")
        if request.wire > self._config.wire:
            return Response(
                ResponseCode.DAMAGED,
                reason=f"this node does not support wire version {request.wire}",
            )
        is_late = not (request.campaign or request.candidate or job in self._hosted)
        if is_late and await self.job_records.may_be_over(job):
            # This node may have deleted the group, and its votes with it. If it joined again,
            # it could vote twice in one term.
            return Response(ResponseCode.UNKNOWN)
        try:
            async with self._forming.setdefault(job, asyncio.Lock()):
                await self._join(request)
        except CorruptLog as error:
            # Do not replace the damaged log. A voter with a new log would have forgotten its votes.
            return Response(ResponseCode.DAMAGED, reason=str(error))
        finally:
            self._forming.pop(job, None)
        if job in self._ended_jobs:  # it ended while its group was being formed here
            await self._leave(job)
            return Response(ResponseCode.UNKNOWN)
        return Response(ResponseCode.OK)

    async def _join(self, request: Form) -> None:
        job = request.job
        known = self._hosted.get(job)
        if known is not None and (
            known.group.superseded or known.group.recoveries < request.recoveries
        ):
            await self._leave(job)
        if job not in self._hosted:
            replica = JobReplica(on_change=lambda: self._state_changed(job))
            group = await self._ports.groups.create(
                PREFIX + job,
                request.voters,
                replica,
                campaign=request.campaign,
                candidate=request.candidate,
                recoveries=request.recoveries,
                floor=request.floor,
            )
            if job not in self._hosted:
                self._host(job, group, replica, request.wire)

    def _host(self, job: str, group: Group, replica: JobReplica, wire: int) -> None:
        assert self._spawn is not None
        doubtful_at = loop_time() + self._config.voters_lost_s
        hosted = self._hosted[job] = _HostedGroup(job, group, replica, wire, doubtful_at)
        hosted.has_ended = replica.state.phase is not JobPhase.ACTIVE
        group.subscribe(lambda _change: self._leader_changed(hosted))
        hosted.task = self._spawn(self._lead(hosted))

    async def over(self, job: str, *, may_keep: bool = False) -> None:
        """Delete this node's replica of a finished job's Raft group, and call `on_over`.

        `on_over` deletes the job's attempts and files. With `may_keep`, outputs that another job
        may still use are kept.
        """
        self._ended_jobs[job] = None
        await self._leave(job)
        self._on_over(job, may_keep)

    async def _leave(self, job: str) -> None:
        """Delete this node's copy of a group. The job may continue on other nodes."""
        hosted = self._hosted.pop(job, None)
        if hosted is not None:
            if hosted.task is not None and hosted.task is not asyncio.current_task():
                hosted.task.cancel()
            await self._ports.groups.dissolve(PREFIX + job)

    async def _reopen(self) -> None:
        """Reopen the stored groups after a restart, retrying until all job records were read."""
        names = (name for name in self._ports.groups.names() if name.startswith(PREFIX))
        waiting = self._unopened = dict.fromkeys(names)

        async def reopen(name: str) -> None:
            if await self._try_reopen(name):
                del waiting[name]

        backoff = self._config.backoff()
        while waiting:
            await each([*waiting], reopen)
            if waiting:
                await asyncio.sleep(backoff.next())

    async def _try_reopen(self, name: str) -> bool:
        """Reopen or delete a Raft group that was stored on disk before a restart.

        Returns False if this has to be tried again later.
        """
        job = name.removeprefix(PREFIX)
        if job in self._hosted:
            return True
        try:
            record = await self.job_records.read(job)
        except STORAGE_ERRORS:
            return False
        if job in self._forming:
            return False
        if job in self._hosted or name not in self._ports.groups.names():
            return True  # the group was formed again meanwhile, and may be over already
        if record is not None and self._find_role(record) is _Role.VOTER:
            replica = JobReplica(on_change=lambda: self._state_changed(job))
            try:
                group = self._ports.groups.open(name, replica)
            except RAFT_ERRORS as error:
                # The other voters have the log too. Keep the damaged copy for an operator to
                # inspect.
                logger.warning("event=group_unreadable job=%s error=%s", job, error)
                return True
            self._host(job, group, replica, record.wire)
        else:
            await self._ports.groups.dissolve(name)
        return True

    def _find_role(self, record: JobRecord | None) -> _Role:
        if record is None or record.state is not RecordState.ACTIVE:
            return _Role.OVER
        return _Role.VOTER if self._ports.me in record.voters else _Role.NON_VOTER

    async def _sweep(self) -> None:
        """Periodically delete the Raft groups whose jobs have ended or moved to other nodes.

        Reading a job's record costs network calls, so it is read only if there is a reason for
        doubt. Either the group had no leader in two checks in a row, or the job may have been
        killed while its voters were unreachable.
        """
        while True:
            await asyncio.sleep(self._config.sweep_interval_s)
            to_check = []
            for hosted in self._hosted.values():
                # Having a known leader is not enough. A node that is not a voter, or is too far
                # behind to campaign, never notices that its leader is gone. A leader whose
                # followers have deleted the group does not notice either, and just never commits.
                is_stuck = hosted.coordinator is not None and not hosted.coordinator.has_begun
                is_led = hosted.group.leader is not None and not is_stuck
                if is_led and self._ports.me in hosted.group.voters and hosted.group.has_caught_up:
                    hosted.leaderless_since = None
                    if loop_time() >= hosted.doubtful_at:
                        to_check.append(hosted)
                elif hosted.leaderless_since is None:
                    hosted.leaderless_since = loop_time()
                else:
                    to_check.append(hosted)
            await each(to_check, self._check)

    async def _check(self, hosted: _HostedGroup) -> None:
        """Compare a group with its job record, and delete or repair the group accordingly."""
        try:
            role = self._find_role(await self.job_records.read(hosted.job))
            if role is _Role.VOTER and hosted.group.leader is None:
                await self._invite_missing_voters(hosted)
        except STORAGE_ERRORS as error:
            logger.debug("event=job_record_unreadable job=%s error=%s", hosted.job, error)
            return
        if role is _Role.OVER:
            await self.over(hosted.job, may_keep=True)
        elif role is _Role.NON_VOTER and hosted.group.leader is None:
            await self._leave(hosted.job)

    async def _invite_missing_voters(self, hosted: _HostedGroup) -> None:
        """Ask the other voters to join a Raft group that cannot elect a leader.

        This repairs a group that only a bare majority ever joined, if one of those nodes is now
        lost.

        The repair is safe only if no voter was ever removed from the group. A voter without the
        group has then never voted in it, so it cannot vote twice in one term. The job's record must
        also list all voters. That includes the old and the new ones, if a leader died while
        changing them.
        """
        record = await self.job_records.read(hosted.job)
        group = hosted.group
        if record is None:
            return
        if any(node in record.left_out or node not in record.voters for node in group.all_voters):
            return
        founders = await self.job_records.founders(hosted.job)
        form = Form(
            job=hosted.job,
            voters=founders,
            campaign=False,
            recoveries=group.recoveries,
            floor=group.known_commit,
            wire=hosted.wire,
        )
        for node in group.all_voters:
            if node != self._ports.me and group.leader is None:
                await self._notify(node, calls.JOIN, form)

    # Leading.

    async def _lead(self, hosted: _HostedGroup) -> None:
        """Run a coordinator whenever this node leads the group, until the job is archived."""
        closed = False
        while not closed:
            while not hosted.group.is_leader:
                await hosted.leader_changed.wait(self._config.sweep_interval_s)
            coordinator = Coordinator(
                hosted, self._ports, self.job_records, self._config, is_first=not hosted.has_led
            )
            hosted.coordinator = coordinator
            hosted.has_led = True
            hosted.leader_changed.ring()
            pause = self._config.pause_min_s
            try:
                closed = await coordinator.run()
            except Exception as error:
                # A bug in coordination must fail one job, not its voters one after the other.
                logger.exception("event=coordinator_crashed job=%s", hosted.job)
                hosted.faults += 1
                pause = min(hosted.faults * self._config.pause_max_s, self._config.sweep_interval_s)
                if hosted.faults >= FAULTS_MAX:
                    await self._end_failed(hosted, error)
            finally:
                hosted.coordinator = None
            if not closed:
                await asyncio.sleep(pause)
        concerned = filter(coordinator.may_concern, self._ports.members.alive())
        await self._announce_over(hosted, [*concerned, *hosted.group.voters])
        self._on_archived(hosted.replica.state.spec, hosted.replica.state.phase)

    async def _end_failed(self, hosted: _HostedGroup, error: Exception) -> None:
        """Fail a job whose coordinator keeps crashing. The next coordinator archives it."""
        while isinstance(error, ExceptionGroup):
            error = error.exceptions[0]
        reason = TaskError(ErrorKind.NODE, f"internal error in the job's coordinator: {error!r}")
        end = JobEnded(phase=JobPhase.DEAD, results=(), error=reason, at=self._ports.wall_time())
        try:
            await hosted.group.propose(command([end]), timeout=self._config.commit_timeout_s)
        except RAFT_ERRORS as failure:
            logger.info("event=ending_failed job=%s error=%s", hosted.job, failure)

    async def _announce_over(self, hosted: _HostedGroup, nodes: Sequence[str]) -> None:
        """Notify nodes that the job is archived, so that they delete its files.

        A node that misses the notification deletes the files in its next periodic cleanup.
        """
        request = Over(hosted.job, may_keep=bool(compute_resume_deadline(hosted.replica.state)))
        others = dict.fromkeys(nodes)
        others.pop(self._ports.me, None)
        async with asyncio.TaskGroup() as group:
            for node in others:
                group.create_task(self._notify(node, calls.OVER, request))
            self.changes.add(hosted.job, loop_time())
            # Leave only after notifying, or the other voters would elect a new leader meanwhile.
            await self.over(hosted.job, may_keep=request.may_keep)

    async def _notify[Q, A](self, node: str, method: Method[Q, A], request: Q) -> None:
        await calls.notify(self._ports.rpc, node, method, request, self._config.call_timeout_s)

    def _leader_changed(self, hosted: _HostedGroup) -> None:
        if hosted.coordinator is not None and not hosted.group.is_leader:
            hosted.coordinator.depose()
        hosted.leader_changed.ring()

    def _state_changed(self, job: str) -> None:
        hosted = self._hosted.get(job)
        if hosted is None:
            return
        phase = hosted.replica.state.phase
        if phase is not JobPhase.ACTIVE and not hosted.has_ended:
            hosted.has_ended = True
            self.ended[phase] += hosted.coordinator is not None
        if hosted.coordinator is not None:
            hosted.coordinator.state_changed()

    def _members_changed(self) -> None:
        for hosted in self._hosted.values():
            if hosted.coordinator is not None:
                hosted.coordinator.members_changed()

    # Calls.

    def _serve_calls(self) -> None:
        rpc = self._ports.rpc
        serve = self._serve_as_coordinator
        calls.serve(rpc, calls.JOIN, lambda _, form: self.form(form))
        calls.serve(rpc, calls.OVER, self._serve_over)
        calls.serve(rpc, calls.LIST, self._serve_list)
        calls.serve(rpc, calls.AWAIT_LIST, self._serve_await_list)
        serve(calls.START, lambda leader, _, request: leader.start(request))
        serve(calls.PACK, lambda leader, *_: leader.logged_pack())
        serve(calls.KILL, lambda leader, _, request: leader.kill(request.cause))
        serve(calls.KEPT, lambda leader, *_: leader.wait_until_resumable())
        serve(calls.STATUS, lambda leader, _, request: leader.status(request))
        serve(calls.OUTPUTS, lambda leader, _, request: leader.outputs(request))
        serve(calls.INPUTS, lambda leader, node, request: leader.more_inputs(node, request))
        serve(calls.BUNDLE, lambda leader, _, request: leader.bundle(request))
        serve(calls.SIDE_RESULTS, lambda leader, _, request: leader.side_results(request))
        serve(calls.HEARTBEAT, lambda leader, node, request: leader.heartbeat(node, request))
        serve(calls.ADD_ITEMS, lambda leader, _, request: leader.add_items(request))
        serve(calls.DONE_BATCHES, lambda leader, _, request: leader.done_batches(request))
        serve(calls.CALLS, lambda leader, _, request: leader.exchange_calls(request))
        serve(calls.TASKS, lambda _leader, _, request: self._list_tasks(request))
        serve(calls.SURVEY, lambda leader, _, request: self._collect_statistics(leader, request))
        serve(calls.ERRORS, lambda _leader, _, request: self._list_errors(request))
        serve(calls.DESCRIPTION, lambda _leader, _, request: self._describe(request))

    async def _serve_over(self, _node: str, request: Over) -> Response:
        await self.over(request.job, may_keep=request.may_keep)
        return Response(ResponseCode.OK)

    async def _serve_await_list(self, node: str, request: Nothing) -> JobSummaries:
        return await next_report(lambda: self._serve_list(node, request))

    async def _serve_list(self, _node: str, _request: Nothing) -> JobSummaries:
        jobs = [
            job_summary(status, hosted.replica.state.spec)
            for hosted in self._hosted.values()
            if (status := self._find_listed_status(hosted))
        ]
        unopened = (name.removeprefix(PREFIX) for name in self._unopened)
        jobs += [
            ListedJob(name=job, owner="", status=JobPhase.ACTIVE, submitted=0.0) for job in unopened
        ]
        voterless = self.voterless.summaries()
        changes = self.changes.report(loop_time())
        return JobSummaries((*jobs, *voterless.jobs), voterless.whole, changes)

    def _find_listed_status(self, hosted: _HostedGroup) -> JobStatus | None:
        """Return the status with which this node reports a job in listings.

        Returns None if another node leads the job's Raft group, because that node reports the job.
        """
        if hosted.coordinator is not None:
            return hosted.coordinator.view()
        group = hosted.group
        if group.leader not in (None, self._ports.me):
            return None
        state = hosted.replica.state
        status = job_status(hosted.job, state, coordinator="", term=group.term, voters=group.voters)
        # Only a coordinator can know whether the results are stored.
        return hide_readiness(status) if state.logged_results or status.saved else status

    async def _list_tasks(self, request: TasksRequest) -> TaskPage:
        hosted = self._hosted[request.job]
        return await hosted.details.list_tasks(
            hosted.replica.state, self._ports.wall_time(), request
        )

    async def _collect_statistics(self, leader: Coordinator, request: JobRequest) -> JobStatistics:
        hosted = self._hosted[request.job]
        found = await hosted.details.collect_statistics(
            hosted.replica.state, self._ports.wall_time()
        )
        return leader.progress.add_to_statistics(found, hosted.replica.state)

    async def _list_errors(self, request: JobRequest) -> JobErrors:
        return JobErrors(self._hosted[request.job].replica.state.history.errors)

    async def _describe(self, request: DescriptionRequest) -> Description:
        return describe_spec(self._hosted[request.job].replica.state.spec, request)

    def _serve_as_coordinator[J: JobRequest, A](
        self, method: Method[J, A], handler: Callable[[Coordinator, str, J], Awaitable[A]]
    ) -> None:
        """Register an RPC handler for requests to a job's coordinator.

        If this node does not coordinate the job, the caller is redirected instead.
        """

        async def respond(node: str, request: J) -> Response:
            hosted = self._hosted.get(request.job)
            if hosted is None:
                return Response(ResponseCode.UNKNOWN)
            await self._wait_for_leader(hosted)
            reason = ""
            if hosted.coordinator is not None:
                try:
                    body = calls.pack_body(await handler(hosted.coordinator, node, request))
                    return Response(ResponseCode.OK, body, self._ports.me, hosted.group.voters)
                except Deposed as deposed:
                    reason = str(deposed)
            leader = hosted.group.leader or ""
            return Response(ResponseCode.NOT_LEADER, b"", leader, hosted.group.voters, reason)

        calls.serve(self._ports.rpc, Method(method.name, method.request, Response), respond)

    async def _wait_for_leader(self, hosted: _HostedGroup) -> None:
        """Wait up to `settle_s` until another node leads, or this node's coordinator exists."""
        deadline = loop_time() + self._config.settle_s
        while hosted.coordinator is None and hosted.group.leader in (None, self._ports.me):
            remaining = deadline - loop_time()
            if remaining <= 0 or not await hosted.leader_changed.wait(remaining):
                return
