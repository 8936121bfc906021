"""`JobGroups`: the Raft groups of jobs on this node, and the coordinators of those that it leads.

It joins a group on request, and runs a coordinator while this node leads. It deletes a group when
the job is over: when it is notified, or when a sweep finds that the job record says so. After a
restart it reads each job record before it reopens the group. It also receives the calls that only a
coordinator can serve, and responds with the leader if that is another node.
"""

from __future__ import annotations

import asyncio
import enum
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from peerdisco.messages import ErrorKind, JobSpec, TaskError
from peerdisco.node.coordination import calls
from peerdisco.node.coordination.calls import J
from peerdisco.node.coordination.catalog.job_records import PREFIX, JobRecords
from peerdisco.node.coordination.catalog.known_names import RecentChanges
from peerdisco.node.coordination.catalog.quiet_nodes import next_report
from peerdisco.node.coordination.details.description import described
from peerdisco.node.coordination.details.live import LiveDetails
from peerdisco.node.coordination.details.messages import (
    Description,
    DescriptionRequest,
    JobErrors,
    JobSurvey,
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
    JobRecord,
    JobRequest,
    JobStatus,
    JobSummaries,
    ListedJob,
    Over,
    RecordState,
    Response,
    ResponseCode,
)
from peerdisco.node.coordination.state.view import before_ready, job_status, job_summary
from peerdisco.node.coordination.voterless import VoterlessJobs
from peerdisco_common.background import Bell, Spawn, background, each
from peerdisco_common.bounded import BoundedDict
from peerdisco_dht.calls import A, Method, Nothing, Q
from peerdisco_election import CorruptLog, Group

logger = logging.getLogger(__name__)

FAULTS_MAX = 3
"""Crashes of a job's coordinator on this node after which the job fails."""
OVER_REMEMBERED_MAX = 4096
"""Ended jobs that stay known, so that a late message does not start them again."""


class _Role(enum.Enum):
    """A node's role in a job: a voter of its group, or not; or the job is over."""

    VOTER = enum.auto()
    NON_VOTER = enum.auto()
    OVER = enum.auto()


@dataclass(slots=True)
class _Hosted(JobGroup):
    """A group on this node.

    `moved` rings when the leader or the coordinator changes; `faults` counts crashed coordinators.
    """

    moved: Bell = field(default_factory=Bell)
    details: LiveDetails = field(default_factory=LiveDetails)
    coordinator: Coordinator | None = None
    has_led: bool = False
    task: asyncio.Future[None] | None = None
    leaderless_since: float | None = None
    faults: int = 0
    has_ended: bool = False


class JobGroups:
    """All groups of jobs on this node.

    `on_over` is called when a job is over, and `on_archived` only on the node of its coordinator.
    """

    def __init__(
        self,
        ports: Ports,
        config: CoordinationConfig,
        on_over: Callable[[str, bool], None],
        on_archived: Callable[[JobSpec | None, JobPhase], None],
    ) -> None:
        self._on_over, self._on_archived = on_over, on_archived
        self._ports = ports
        self._config = config
        self.job_records = JobRecords(ports.registers, config.wire)
        self.voterless = VoterlessJobs(ports, config)
        self.changes = RecentChanges()
        self._hosted: dict[str, _Hosted] = {}
        self._waiting: dict[str, None] = {}
        """The stored groups that have not been reopened yet after a restart."""
        self._forming: dict[str, asyncio.Lock] = {}
        self._over: BoundedDict[str, None] = BoundedDict(OVER_REMEMBERED_MAX)
        ports.on_forgetting(self._over.clear)
        ports.on_forgetting(self.job_records.forget)
        self._spawn: Spawn | None = None
        self.ended: Counter[str] = Counter()
        """How many jobs have ended while this node coordinated them, by their phase."""

    async def run(self) -> None:
        """Maintain the groups until cancelled."""
        async with background() as spawn:
            self._spawn = spawn
            self._serve_calls()
            self._ports.members.subscribe(lambda _change: self._members_changed())
            spawn(self._reopen())
            spawn(self.voterless.run())
            await self._sweep()

    def route(self, job: str) -> tuple[str, tuple[str, ...]] | None:
        hosted = self._hosted.get(job)
        return None if hosted is None else (hosted.group.leader or "", hosted.group.voters)

    def active(self) -> list[str]:
        """The unfinished jobs that this node coordinates."""
        return [job for job, one in self._hosted.items() if one.coordinator and not one.has_ended]

    # Joining and leaving groups.

    async def form(self, request: Form) -> Response:
        """Join a group, unless it exists here already or its job is over."""
        job = request.job
        if job in self._over:
            return Response(ResponseCode.UNKNOWN)
        if self._ports.is_ephemeral:  # nodes of earlier releases may still ask an ephemeral node
            return Response(ResponseCode.DAMAGED, reason="an ephemeral node is never a voter")
        if request.wire > self._config.wire:
            return Response(
                ResponseCode.DAMAGED,
                reason=f"this node does not support wire version {request.wire}",
            )
        is_late = not (request.campaign or request.candidate or job in self._hosted)
        if is_late and await self.job_records.may_be_over(job):
            # This node may have deleted the group, and its votes with it.
            return Response(ResponseCode.UNKNOWN)
        try:
            async with self._forming.setdefault(job, asyncio.Lock()):
                await self._join(request)
        except CorruptLog as error:
            # A voter with a new log would have forgotten its votes.
            return Response(ResponseCode.DAMAGED, reason=str(error))
        finally:
            self._forming.pop(job, None)
        if job in self._over:  # it ended while its group was being formed here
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
        doubtful_at = asyncio.get_running_loop().time() + self._config.voters_lost_s
        hosted = self._hosted[job] = _Hosted(job, group, replica, wire, doubtful_at)
        hosted.has_ended = replica.state.phase is not JobPhase.ACTIVE
        group.subscribe(lambda _change: self._leader_changed(hosted))
        hosted.task = self._spawn(self._lead(hosted))

    async def over(self, job: str, *, may_keep: bool = False) -> None:
        """Delete a job's group here, and through `on_over` its attempts and files; see `Over`."""
        self._over[job] = None
        await self._leave(job)
        self._on_over(job, may_keep)

    async def _leave(self, job: str) -> None:
        """Delete a group, but not the job: other nodes may continue it."""
        hosted = self._hosted.pop(job, None)
        if hosted is not None:
            if hosted.task is not None and hosted.task is not asyncio.current_task():
                hosted.task.cancel()
            await self._ports.groups.dissolve(PREFIX + job)

    async def _reopen(self) -> None:
        """Reopen the groups in the store, each once its job record says that it is active."""
        names = (name for name in self._ports.groups.names() if name.startswith(PREFIX))
        waiting = self._waiting = dict.fromkeys(names)

        async def reopen(name: str) -> None:
            if await self._reopened(name):
                del waiting[name]

        backoff = self._config.backoff()
        while waiting:
            await each([*waiting], reopen)
            if waiting:
                await asyncio.sleep(backoff.next())

    async def _reopened(self, name: str) -> bool:
        """Reopen or delete a stored group; return False if that has to be tried again later."""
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
        if record is not None and self._role(record) is _Role.VOTER:
            replica = JobReplica(on_change=lambda: self._state_changed(job))
            try:
                group = self._ports.groups.open(name, replica)
            except RAFT_ERRORS as error:
                # The other voters have the log too. The damaged one stays for an operator.
                logger.warning("event=group_unreadable job=%s error=%s", job, error)
                return True
            self._host(job, group, replica, record.wire)
        else:
            await self._ports.groups.dissolve(name)
        return True

    def _role(self, record: JobRecord | None) -> _Role:
        if record is None or record.state is not RecordState.ACTIVE:
            return _Role.OVER
        return _Role.VOTER if self._ports.me in record.voters else _Role.NON_VOTER

    async def _sweep(self) -> None:
        """Delete groups whose jobs are over, or which moved to other nodes.

        Only groups without a leader, and old ones (`JobGroup.doubtful_at`), are checked.
        """
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(self._config.sweep_interval_s)
            doubtful = []
            for hosted in self._hosted.values():
                # A voter notices that its leader is gone, unless it is too far behind to campaign;
                # a node that is no voter never does. Nor does a leader whose followers have deleted
                # the group: it just never commits.
                is_stuck = hosted.coordinator is not None and not hosted.coordinator.has_begun
                is_led = hosted.group.leader is not None and not is_stuck
                if is_led and self._ports.me in hosted.group.voters and hosted.group.has_caught_up:
                    hosted.leaderless_since = None
                    if loop.time() >= hosted.doubtful_at:
                        doubtful.append(hosted)
                elif hosted.leaderless_since is None:
                    hosted.leaderless_since = loop.time()
                else:
                    doubtful.append(hosted)
            await each(doubtful, self._check)

    async def _check(self, hosted: _Hosted) -> None:
        try:
            role = self._role(await self.job_records.read(hosted.job))
            if role is _Role.VOTER and hosted.group.leader is None:
                await self._complete(hosted)
        except STORAGE_ERRORS as error:
            logger.debug("event=job_record_unreadable job=%s error=%s", hosted.job, error)
            return
        if role is _Role.OVER:
            await self.over(hosted.job, may_keep=True)
        elif role is _Role.NON_VOTER and hosted.group.leader is None:
            await self._leave(hosted.job)

    async def _complete(self, hosted: _Hosted) -> None:
        """Ask the other voters to join a group that cannot elect a leader.

        It may have been formed by a bare majority, of which one node is lost permanently. This is
        safe only while the job record lists all voters of the group and none of them was ever
        removed: then a node that has not joined has never voted in the group. A change of voters
        may be in progress: the first leader may have died during it.
        """
        record = await self.job_records.read(hosted.job)
        group = hosted.group
        if record is None:
            return
        if any(n in record.left_out or n not in record.voters for n in group.electorate):
            return
        founders = await self.job_records.founders(hosted.job)
        form = Form(
            hosted.job,
            founders,
            campaign=False,
            recoveries=group.recoveries,
            floor=group.known_commit,
            wire=hosted.wire,
        )
        for node in group.electorate:
            if node != self._ports.me and group.leader is None:
                await self._notify(node, calls.form_method(hosted.wire), form)

    # Leading.

    async def _lead(self, hosted: _Hosted) -> None:
        """Run a coordinator whenever this node leads the group, until the job is closed."""
        closed = False
        while not closed:
            while not hosted.group.is_leader:
                await hosted.moved.wait(self._config.sweep_interval_s)
            coordinator = Coordinator(
                hosted, self._ports, self.job_records, self._config, is_first=not hosted.has_led
            )
            hosted.coordinator, hosted.has_led = coordinator, True
            hosted.moved.ring()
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

    async def _end_failed(self, hosted: _Hosted, error: Exception) -> None:
        """End a job whose coordinators crash; the next coordinator archives it."""
        while isinstance(error, ExceptionGroup):
            error = error.exceptions[0]
        reason = TaskError(ErrorKind.NODE, f"internal error in the job's coordinator: {error!r}")
        end = JobEnded(JobPhase.DEAD, (), reason, self._ports.wall_time())
        try:
            await hosted.group.propose(command([end]), timeout=self._config.commit_timeout_s)
        except RAFT_ERRORS as failure:
            logger.info("event=ending_failed job=%s error=%s", hosted.job, failure)

    async def _announce_over(self, hosted: _Hosted, nodes: Sequence[str]) -> None:
        """Notify nodes that the job is archived. Those that miss it find out by their sweep."""
        request = Over(hosted.job, may_keep=bool(hosted.replica.state.resumable_until))
        others = dict.fromkeys(nodes)
        others.pop(self._ports.me, None)
        async with asyncio.TaskGroup() as group:
            for node in others:
                group.create_task(self._notify(node, calls.OVER, request))
            self.changes.add(hosted.job, asyncio.get_running_loop().time())
            # Leave only after notifying, or the other voters would elect a new leader meanwhile.
            await self.over(hosted.job, may_keep=request.may_keep)

    async def _notify(self, node: str, method: Method[Q, A], request: Q) -> None:
        await calls.notify(self._ports.rpc, node, method, request, self._config.call_timeout_s)

    def _leader_changed(self, hosted: _Hosted) -> None:
        if hosted.coordinator is not None and not hosted.group.is_leader:
            hosted.coordinator.depose()
        hosted.moved.ring()

    def _state_changed(self, job: str) -> None:
        if (hosted := self._hosted.get(job)) is None:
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
        rpc, serve = self._ports.rpc, self._serve_as_coordinator
        calls.serve(rpc, calls.FORM, lambda _, form: self.form(form))
        calls.serve(rpc, calls.JOIN, lambda _, form: self.form(form))
        calls.serve(rpc, calls.OVER, self._serve_over)
        calls.serve(rpc, calls.LIST, self._serve_list)
        calls.serve(rpc, calls.AWAIT_LIST, self._serve_await_list)
        serve(calls.START, lambda leader, _, request: leader.start(request))
        serve(calls.PACK, lambda leader, *_: leader.logged_pack())
        serve(calls.KILL, lambda leader, _, request: leader.kill(request.cause))
        serve(calls.KEPT, lambda leader, *_: leader.kept())
        serve(calls.STATUS, lambda leader, _, request: leader.status(request))
        serve(calls.OUTPUTS, lambda leader, _, request: leader.outputs(request))
        serve(calls.INPUTS, lambda leader, node, request: leader.more_inputs(node, request))
        serve(calls.BUNDLE, lambda leader, _, request: leader.bundle(request))
        serve(calls.SIDE_RESULTS, lambda leader, _, request: leader.side_results(request))
        serve(calls.HEARTBEAT, lambda leader, node, request: leader.heartbeat(node, request))
        serve(calls.ADD_ITEMS, lambda leader, _, request: leader.add_items(request))
        serve(calls.DONE_BATCHES, lambda leader, _, request: leader.done_batches(request))
        serve(calls.CALLS, lambda leader, _, request: leader.exchange_calls(request))
        serve(calls.TASKS, lambda _leader, _, request: self._tasks(request))
        serve(calls.SURVEY, lambda leader, _, request: self._survey(leader, request))
        serve(calls.ERRORS, lambda _leader, _, request: self._errors(request))
        serve(calls.DESCRIPTION, lambda _leader, _, request: self._description(request))

    async def _serve_over(self, _node: str, request: Over) -> Response:
        await self.over(request.job, may_keep=request.may_keep)
        return Response(ResponseCode.OK)

    async def _serve_await_list(self, node: str, request: Nothing) -> JobSummaries:
        return await next_report(lambda: self._serve_list(node, request))

    async def _serve_list(self, _node: str, _request: Nothing) -> JobSummaries:
        shown = [self._shown(hosted) for hosted in self._hosted.values()]
        jobs = [job_summary(status) for status in shown if status]
        unopened = (name.removeprefix(PREFIX) for name in self._waiting)
        jobs += [ListedJob(job, "", JobPhase.ACTIVE, 0.0) for job in unopened]
        voterless = self.voterless.summaries()
        changes = self.changes.report(asyncio.get_running_loop().time())
        return JobSummaries((*jobs, *voterless.jobs), voterless.whole, changes)

    def _shown(self, hosted: _Hosted) -> JobStatus | None:
        """A job's status, unless another node leads its group and reports it instead."""
        if hosted.coordinator is not None:
            return hosted.coordinator.view()
        group = hosted.group
        if group.leader not in (None, self._ports.me):
            return None
        state = hosted.replica.state
        status = job_status(hosted.job, state, coordinator="", term=group.term, voters=group.voters)
        # Only a coordinator can know whether the results are stored.
        return before_ready(status) if state.logged_results or status.saved else status

    async def _tasks(self, request: TasksRequest) -> TaskPage:
        hosted = self._hosted[request.job]
        return await hosted.details.page(hosted.replica.state, self._ports.wall_time(), request)

    async def _survey(self, leader: Coordinator, request: JobRequest) -> JobSurvey:
        hosted = self._hosted[request.job]
        found = await hosted.details.survey(hosted.replica.state, self._ports.wall_time())
        return leader.watch.survey(found, hosted.replica.state)

    async def _errors(self, request: JobRequest) -> JobErrors:
        return JobErrors(self._hosted[request.job].replica.state.history.errors)

    async def _description(self, request: DescriptionRequest) -> Description:
        return described(self._hosted[request.job].replica.state.spec, request)

    def _serve_as_coordinator(
        self, method: Method[J, A], handler: Callable[[Coordinator, str, J], Awaitable[A]]
    ) -> None:
        """Serve a method if the job's coordinator is here; otherwise respond with the leader."""

        async def respond(node: str, request: J) -> Response:
            hosted = self._hosted.get(request.job)
            if hosted is None:
                return Response(ResponseCode.UNKNOWN)
            await self._settled(hosted)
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

    async def _settled(self, hosted: _Hosted) -> None:
        """Wait a little for an election to end."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self._config.settle_s
        while hosted.coordinator is None and hosted.group.leader in (None, self._ports.me):
            remaining = deadline - loop.time()
            if remaining <= 0 or not await hosted.moved.wait(remaining):
                return
