"""`Coordinator`: drives a job while this node leads its group.

It passes incoming calls to its `CoordinatorCore`, commits what the core decides, and responds once
what the response promises is committed. What arrives during a commit goes into the next one. It
also resolves the job's inputs, sends offers and maintains the group's voters (`voters.py`). It ends
when it has archived the ended job (`finalizer.py`), or when another node leads: its successor
starts from the log.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import msgspec

from peerdisco.messages import Finished, MoreInputs, TaskError
from peerdisco.node.coordination import calls
from peerdisco.node.coordination.catalog.job_records import JobRecords
from peerdisco.node.coordination.details.watch import Watch
from peerdisco.node.coordination.inputs.lister import InputLister
from peerdisco.node.coordination.inputs.pins import InputPins
from peerdisco.node.coordination.inputs.resolving import locator, named_inputs, names_tag
from peerdisco.node.coordination.leader.finalizer import Finalizer
from peerdisco.node.coordination.leader.stored_outputs import StoredOutputs
from peerdisco.node.coordination.leader.summing import Summing
from peerdisco.node.coordination.limits.service import CallService, Leadership
from peerdisco.node.coordination.ports import RAFT_ERRORS, Ports
from peerdisco.node.coordination.replica import JobGroup, command
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.scheduling.core import CoordinatorCore
from peerdisco.node.coordination.scheduling.fitness import ALL_FIT, Fitness, judge_fitness
from peerdisco.node.coordination.scheduling.turn import DueResponse, Turn
from peerdisco.node.coordination.state.giving_up import abandoned
from peerdisco.node.coordination.state.input_list import PIECE_INPUTS
from peerdisco.node.coordination.state.kept_outputs import KeptOutputs, OutputsRequest
from peerdisco.node.coordination.state.log_events import (
    AttemptEnded,
    CoordinatorElected,
    JobPhase,
    LogEvent,
)
from peerdisco.node.coordination.state.messages import (
    AddItems,
    BundleRequest,
    CallsAsked,
    DoneBatches,
    DoneRequest,
    Heartbeat,
    HeartbeatResponse,
    InputsRequest,
    JobStatus,
    Offer,
    SideResultsRequest,
    SideResultUrls,
    Start,
    StatusRequest,
)
from peerdisco.node.coordination.state.said import has_new_lines, with_said
from peerdisco.node.coordination.state.side_results import look_up
from peerdisco.node.coordination.state.tasks import StageState
from peerdisco.node.coordination.state.view import done_batches, job_status, without_items
from peerdisco.node.coordination.voters import VoterUpkeep
from peerdisco.node.status.pauses import Fault
from peerdisco.spec.bundle_messages import BundleContents
from peerdisco.spec.call_limits import CallResponse
from peerdisco_common.background import Bell, Spawn, background
from peerdisco_dht.calls import NOTHING, Nothing

logger = logging.getLogger(__name__)

FIRST_TERM = 1
PACED_TASKS = 10_000
"""The status of a job with more tasks is sent proportionally less often: it costs more."""
PACED_ATTEMPTS = 20
"""With more running attempts, those that wait for inputs get them proportionally less often."""
OWN_STEPS_MAX = 50
"""How many steps of the event loop a new job waits for this node to request work."""
FAILED = float("-inf")
"""What `_turn` returns after a failed commit, which may still take effect."""


class Deposed(Exception):
    """This node does not lead the job any more, or cannot respond yet; the message says why.

    The request may have taken effect.
    """


@dataclass(slots=True)
class _Pending:
    """A heartbeat that waits for its response."""

    session: str
    number: int
    response: asyncio.Future[HeartbeatResponse]


class Coordinator:
    """Leads one job. Its methods can be called at once, and raise Deposed when it has ended.

    `is_first` says that this node has not led the group since it joined or reopened it.
    """

    def __init__(
        self,
        group: JobGroup,
        ports: Ports,
        job_records: JobRecords,
        config: CoordinationConfig,
        *,
        is_first: bool = False,
    ) -> None:
        self._job = group.job
        self._ports = ports
        self._group = group.group
        self._replica = group.replica
        self._config = config
        self._wire = group.wire
        self._locate = locator(ports.blobs.replica_set)
        self._lister = InputLister(group.job, ports, config, group.wire, self._locate)
        self._core: CoordinatorCore | None = None
        self._work = asyncio.Event()
        self._changed = Bell()
        self._finalizer = Finalizer(group, ports, job_records, config, self._changed.ring)
        self._over = asyncio.Event()
        self._has_heard = asyncio.Event()
        self._pending: dict[str, _Pending] = {}
        self._commits: list[asyncio.Future[None]] = []
        self._fitness = ALL_FIT
        self._fitness_until = float("-inf")
        """When `_fitness` expires: a node announces its Python version shortly after it joins."""
        self._closed = False
        self.watch = Watch(ports.members.capacities)
        self._is_first = is_first
        self._is_new = False
        self._call_service: CallService | None = None
        self._summing: asyncio.Future[None] | None = None
        self._summed: tuple[int, int] | None = None
        """The number and the `changes` of the stage whose outputs are being summed."""

    # Calls.

    async def start(self, request: Start) -> Nothing:
        """Accept the job; returns when that is committed.

        Raises Deposed, also when the job was abandoned before: the job record will say so.
        """
        core = await self._ready()
        if core.ended and not core.submitted:
            raise Deposed
        if not core.submitted:
            spec, wall = request.spec, self._ports.wall_time()
            core.start(spec, request.pack, wall, wire=self._wire, logged_pack=request.logged_pack)
            is_short = len(spec.inputs) <= PIECE_INPUTS and not spec.splits
            if is_short and not any(map(names_tag, spec.inputs)):
                self._lister.list_some(core, named_inputs(spec), is_last=True)
            self._changed.ring()
            await self._offer_own(core)
            await self._ready()  # raises if this node was deposed meanwhile
        await self._committed()
        return NOTHING

    async def _offer_own(self, core: CoordinatorCore) -> None:
        """Offer a new job to this node first: its assignments are committed together with the job.

        So a small job needs no other node, and can run ahead of its log (`scheduling/batching.py`).
        """
        me = self._ports.me
        await self._offer(me, self._group.voters, core)
        if core.readiness.applies:  # the node first checks its libraries, which takes a moment
            with suppress(TimeoutError):
                async with asyncio.timeout(self._config.run_ahead_s):
                    await self._has_heard.wait()
            return
        for _ in range(OWN_STEPS_MAX):
            if me in self._pending:
                return
            await asyncio.sleep(0)

    async def logged_pack(self) -> bytes:
        """The job pack; empty unless it is in the log. Raises Deposed."""
        return (await self._ready()).logged_pack

    async def kill(self, cause: str = "") -> Nothing:
        """End the job as killed; returns when it is no longer active. Raises Deposed.

        A job that has ended stays as it is, but its kept outputs are released.
        """
        self._finalizer.released.set()
        core = await self._ready()
        if core.delays_kill(self._ports.wall_time()):
            deadline = asyncio.get_running_loop().time() + self._config.settle_s
            await self._until(lambda: core.ended, deadline)
            await self._ready()  # raises if this node was deposed meanwhile
            if not core.ended:
                raise Deposed("it is committing its output")
        core.end(JobPhase.KILLED, None, self._ports.wall_time(), cause)
        await self._committed()
        try:
            await self._finalizer.kill(cause)
        except RAFT_ERRORS:
            raise Deposed from None
        deadline = asyncio.get_running_loop().time() + self._config.settle_s
        await self._until(self._has_visibly_ended, deadline)
        if not self._has_visibly_ended():  # the job was ready before, and still looks active
            raise Deposed(self._finalizer.stall_reason)
        return NOTHING

    async def kept(self) -> Nothing:
        """Return when the finished tasks of a job that has ended are written. Raises Deposed."""
        deadline = asyncio.get_running_loop().time() + self._config.settle_s
        await self._until(lambda: self._finalizer.has_kept, deadline)
        if not self._finalizer.has_kept:
            raise Deposed("its finished tasks are not stored yet")
        return NOTHING

    async def heartbeat(self, node: str, request: Heartbeat) -> HeartbeatResponse:
        """Process a node's reports and assign work to it. Raises Deposed."""
        core = await self._ready()
        if not core.heartbeat(node, request, asyncio.get_running_loop().time()):
            return HeartbeatResponse()
        self.watch.heard(node, request)
        response: asyncio.Future[HeartbeatResponse] = asyncio.get_running_loop().create_future()
        older = self._pending.get(node)
        if older is not None and not older.response.done():
            older.response.set_result(HeartbeatResponse())
        self._pending[node] = _Pending(request.session, request.number, response)
        self._has_heard.set()
        self._work.set()
        return await response

    async def outputs(self, request: OutputsRequest) -> KeptOutputs:
        """The outputs that a stage keeps; lost ones are recomputed. Raises Deposed."""
        core = await self._ready()
        wanted = request.tasks if request.recomputes else ()
        if core.outputs_wanted(request.stage, wanted, request.lost) or request.lost:
            await self._committed()
        state = self._replica.state
        if state.logged_results and state.is_final(request.stage):
            is_readable = await self._finalizer.are_stored()
            if not is_readable:
                return KeptOutputs((), False)
        return state.kept_outputs(request.stage, request.tasks)

    async def bundle(self, request: BundleRequest) -> BundleContents:
        """Return a bundle's contents, even from the draft: its id is a hash. Raises Deposed."""
        return (await self._ready()).bundle(request.stage, request.bundle)

    async def side_results(self, request: SideResultsRequest) -> SideResultUrls:
        """Find the committed side results that a task asks for. Raises Deposed."""
        await self._ready()
        await self._confirm()
        return SideResultUrls(look_up(self._replica.state, request.stage, request.key))

    async def more_inputs(self, node: str, request: InputsRequest) -> MoreInputs:
        """Wait for more inputs of an attempt on a node, and return them. Raises Deposed."""
        core = await self._ready()
        state, now = self._replica.state, asyncio.get_running_loop().time()
        wait_s = self._config.inputs_wait_s
        # Let some inputs accumulate, so that a thousand attempts do not ask at every commit.
        pace_s = min(wait_s, self._config.status_pace_s * len(state.attempts) / PACED_ATTEMPTS)
        await self._until(lambda: not state.unfinished_producers(request), now + pace_s)
        await self._until(
            lambda: state.unfinished_producers(request) < len(request.missing), now + wait_s
        )
        await self._ready()  # raises if this node was deposed meanwhile
        found = state.more_inputs(request)
        if found.missing != request.missing:
            return found
        is_needed = core.needs_slot(node, request.stage, asyncio.get_running_loop().time())
        return msgspec.structs.replace(found, must_yield=found.must_yield or is_needed)

    async def exchange_calls(self, asked: CallsAsked) -> CallResponse:
        """Respond to an attempt that makes calls with limits. Raises Deposed."""
        await self._ready()
        if self._call_service is None:
            return CallResponse()
        return CallResponse(await self._call_service.exchange(asked.attempt, asked.request))

    async def add_items(self, request: AddItems) -> DoneBatches:
        """Offer items to the job; the response says how many it has then. Raises Deposed."""
        core = await self._ready()
        core.add_items(request, self._ports.wall_time())
        await self._committed()
        state = self._replica.state
        if state.items is None or state.items.total <= request.first:
            await self._confirm()  # a newer leader may have taken the items
        return self._done_batches(
            DoneRequest(request.job, len(state.items.done) if state.items else 0)
        )

    async def done_batches(self, request: DoneRequest) -> DoneBatches:
        """Wait for newly finished batches or the timeout, and return them. Raises Deposed."""

        def has_news() -> bool:
            state = self._replica.state
            if state.items is None:
                return state.spec is not None or state.ended
            is_new = len(state.items.done) > request.after or has_new_lines(state.history, request)
            return is_new or self._has_visibly_ended()

        await self._ready()
        timeout_s = min(request.timeout_s, self._config.status_wait_max_s)
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        await self._until(lambda: has_news() or bool(self._replica.state.lacks), deadline)
        # The client should hear soon that no node fits, but must not poll in a busy loop.
        await self._until(has_news, min(deadline, loop.time() + self._config.settle_s))
        if not has_news():
            await self._confirm()
        return self._done_batches(request)

    def _done_batches(self, request: DoneRequest) -> DoneBatches:
        state = self._replica.state
        if state.spec is None and not state.ended:
            raise Deposed("it has not received the job yet")
        if self._finalizer.is_unknown:
            raise Deposed(self._finalizer.stall_reason)
        if state.items is None:
            return without_items(state.spec, state.phase, state.error)
        phase = state.phase if self._has_visibly_ended() else JobPhase.ACTIVE
        events = [*state.history.warnings, *state.history.printed]
        items, after = state.items, request.after
        page = done_batches(items.total, items.done, after, phase, state.error, events)
        page = with_said(page, events, request)
        lacks = () if state.ended else (f"WARNING: {lack}" for lack in state.lacks)
        return msgspec.structs.replace(page, warnings=(*page.warnings, *lacks))

    async def status(self, request: StatusRequest) -> JobStatus:
        """Return the committed status once it is newer than the request's, or at its timeout.

        Raises Deposed.
        """
        since, timeout_s = request.since, min(request.timeout_s, self._config.status_wait_max_s)
        now = asyncio.get_running_loop().time()
        deadline = now + timeout_s
        # A leader that has committed nothing yet may lack its predecessor's last commit.
        await self._until(self._knows_status, max(deadline, now + self._config.settle_s))
        if not self._knows_status():
            raise Deposed(self._finalizer.stall_reason)
        await self._until(
            lambda: self._has_visibly_ended() or self._replica.state.version > since, deadline
        )
        # Wait for further changes, so that a large job does not send its status at every commit.
        tasks = sum(len(stage.tasks) for stage in self._replica.state.stages)
        pace_s = self._config.status_pace_s * max(1.0, tasks / PACED_TASKS)
        pace = asyncio.get_running_loop().time() + pace_s
        await self._until(self._has_visibly_ended, min(pace, deadline))
        if not self._replica.state.ended or self._finalizer.is_saving:
            await self._confirm()
        return self.watch.status(self.view(), self._replica.state)

    async def _confirm(self) -> None:
        """Make sure that no newer leader has committed more. Raises Deposed."""
        try:
            await self._group.read_index(timeout=self._config.settle_s)
        except RAFT_ERRORS:
            raise Deposed from None

    def _has_visibly_ended(self) -> bool:
        """Whether clients may see that the job has ended."""
        state = self._replica.state
        is_kept = state.is_kept and not self._may_replace_results()
        return is_kept or (state.ended and not self._finalizer.is_saving)

    def _may_replace_results(self) -> bool:
        """Whether temporary results of an older release lack a part, so that the job may restart.

        The job does not count as ready meanwhile: the URLs of these results would be of no use.
        """
        state = self._replica.state
        return state.keeps_results and not state.complete and state.wire < self._config.wire

    def _knows_status(self) -> bool:
        return (
            self._core is not None
            and self._replica.state.version > 0
            and not self._finalizer.is_unknown
        )

    async def _until(self, condition: Callable[[], bool], deadline: float) -> None:
        """Return when the condition on the replica holds, at the deadline, or when deposed."""
        loop = asyncio.get_running_loop()
        while not condition() and not self._over.is_set():
            remaining = deadline - loop.time()
            if remaining <= 0 or not await self._changed.wait(remaining):
                return

    def view(self) -> JobStatus:
        """The committed status now; a job is ready when its results can be found."""
        status = self._finalizer.shown(self._committed_status())
        if self._may_replace_results():
            return msgspec.structs.replace(status, status=JobPhase.ACTIVE, ended=0.0, results=())
        return status

    def _committed_status(self) -> JobStatus:
        me, group, state = self._ports.me, self._group, self._replica.state
        return job_status(self._job, state, coordinator=me, term=group.term, voters=group.voters)

    @property
    def has_begun(self) -> bool:
        """Whether the group has accepted this node as the coordinator."""
        return self._core is not None

    def may_concern(self, node: str) -> bool:
        """Whether a node may know of the job. Only the first leader can rule that out."""
        return not self._is_new or self._core is None or self._core.knows(node)

    # Notifications.

    def state_changed(self) -> None:
        self._changed.ring()

    def members_changed(self) -> None:
        """Take a turn after a node has joined, been suspected, died or left."""
        self._fitness_until = float("-inf")
        self._work.set()

    def depose(self) -> None:
        """Stop coordinating, since the group has another leader or none."""
        self._over.set()
        self._work.set()
        self._changed.ring()

    # The loop.

    async def run(self) -> bool:
        """Lead the job. True when it is archived and its job record says so, False when deposed."""
        try:
            async with background() as spawn:
                return await self._lead(spawn)
        finally:
            self._release()

    async def _lead(self, spawn: Spawn) -> bool:
        """Coordinate until the job is archived; False when another node leads now."""
        # Before the leader of the first term, no node can have proposed anything.
        is_new = self._is_new = self._is_first and self._group.term == FIRST_TERM
        # Upkeep starts first: until missing voters have joined, there may be no majority to commit.
        upkeep = VoterUpkeep(
            self._job, self._ports, self._group, self._config, self._wire, is_new=is_new
        )
        spawn(upkeep.run())
        while not is_new and not await self._begin():
            if self._over.is_set() or not self._group.is_leader:
                return False
            await asyncio.sleep(self._config.pause_min_s)
        now = asyncio.get_running_loop().time()
        draft = self._replica.state.draft()
        core = CoordinatorCore(
            self._job, draft, self._locate, self._config, now, self._ports.members.name_of
        )
        if is_new:
            core.elected(self._elected())
        self._core = core
        self._changed.ring()
        self._finalizer.take_over(spawn)
        spawn(self._list_inputs(core))
        stored = StoredOutputs(core, self._ports, self._config)
        spawn(self._reuse(core, stored, spawn))
        pins = InputPins(self._job, self._ports, is_new=is_new)
        spawn(pins.keep(self._replica, self._config.keep_inputs_after_s))
        spawn(self._end_abandoned(core))
        logger.info("event=coordinating job=%s term=%d", self._job, self._group.term)
        return await self._turns(core, partial(self._close, pins, stored), spawn)

    async def _begin(self) -> bool:
        """Commit that this node coordinates now; False when that failed.

        The log may end with events whose commit timed out for an earlier coordinator, on this node
        or another. Once this entry is applied, so are those, and no other node adds any: a draft
        that is made now is complete.
        """
        entry = command([self._elected()])
        try:
            await self._group.propose(entry, timeout=self._config.commit_timeout_s)
        except RAFT_ERRORS as error:
            logger.info("event=not_coordinating job=%s error=%s", self._job, error)
            return False
        return True

    def _elected(self) -> CoordinatorElected:
        return CoordinatorElected(self._ports.me, self._group.term, self._ports.wall_time())

    async def _turns(
        self, core: CoordinatorCore, close: Callable[[], Coroutine[None, None, None]], spawn: Spawn
    ) -> bool:
        """Run turns until the end. Calls are still served while an ended job is archived."""
        closing: asyncio.Future[None] | None = None
        while not self._over.is_set():
            if core.prepare():
                await asyncio.sleep(0)
                continue
            self._work.clear()
            again_at = await self._turn(core, spawn)
            if again_at == FAILED:
                return False
            if closing is None and self._replica.state.ended:
                closing = spawn(close())
            if self._closed:
                return True
            await self._wait(again_at)
        return self._closed

    async def _turn(self, core: CoordinatorCore, spawn: Spawn) -> float | None:
        """Decide, offer, commit, respond; return when the next turn is due, or FAILED."""
        commits, self._commits = self._commits, []
        now = asyncio.get_running_loop().time()
        alive, wall = self._ports.members.alive(), self._ports.wall_time()
        if core.submitted and (now >= self._fitness_until or core.readiness.is_changed):
            core.readiness.is_changed = False
            self._fitness = self._judge_fitness(core, alive)
            self._fitness_until = now + self._config.offer_interval_s
        turn = core.turn(alive, now, wall, self._fitness)
        self._sum(core, spawn)
        for node in turn.offers:
            # Offers need not wait for the commit: the next turn processes their responses anyway.
            spawn(self._offer(node, self._group.voters, core))
        for node in turn.faulty:
            spawn(self._report_fault(node))
        self._finalizer.begin_to_store(_logged_results(turn.events), spawn)
        if not await self._commit(turn):
            self._commits.extend(commits)
            return FAILED
        self.watch.turn(self._replica.state, alive, self._fitness, wall)
        if turn.is_ahead:
            self._commits.extend(commits)
        else:
            for committed in commits:
                if not committed.done():
                    committed.set_result(None)
        for response in turn.responses:
            self._respond(response)
        return turn.again_at

    def _sum(self, core: CoordinatorCore, spawn: Spawn) -> None:
        """Start summing the outputs of a stage that needs it; cancel a sum that is outdated."""

        async def ask(number: int, stage: StageState, changes: int) -> None:
            summing = Summing(self._ports, self._config)
            sums = await summing.run(stage)
            core.summed(number, changes, sums, summing.lost)
            self._summed = None
            self._work.set()

        wanted = core.wants_sums
        key = wanted and (wanted[0], wanted[1].changes)
        if key != self._summed:
            if self._summing is not None:
                self._summing.cancel()
            self._summed = key
            if wanted is not None:  # a copy, since the draft changes
                stage = msgspec.structs.replace(wanted[1], tasks=list(wanted[1].tasks))
                self._summing = spawn(ask(wanted[0], stage, stage.changes))

    async def _offer(self, node: str, voters: tuple[str, ...], core: CoordinatorCore) -> None:
        """Offer work to a node, or request a missing heartbeat. Lost offers are repeated."""
        me = self._ports.me
        is_nested = core.spec is not None and core.spec.options.is_nested
        offer = Offer(
            self._job,
            me,
            voters,
            core.submitted_at,
            core.priority,
            core.wire,
            is_nested,
            core.readiness.requirements_for(node),
        )
        await calls.notify(self._ports.rpc, node, calls.OFFER, offer, self._config.call_timeout_s)

    async def _report_fault(self, node: str) -> None:
        """Report a fault to a node. The call may be lost: a node pauses itself only after many."""
        fault = Fault(self._job)
        await calls.notify(self._ports.rpc, node, calls.FAULT, fault, self._config.call_timeout_s)

    async def _commit(self, turn: Turn) -> bool:
        try:
            for entry in self._replica.entries(turn.events) if turn.events else ():
                await self._group.propose(entry, timeout=self._config.commit_timeout_s)
        except RAFT_ERRORS as error:
            logger.info("event=commit_failed job=%s error=%s", self._job, error)
            return False
        return True

    def _judge_fitness(self, core: CoordinatorCore, alive: Sequence[str]) -> Fitness:
        members = self._ports.members
        assert core.spec is not None
        python = core.spec.python if core.spec.environment is None else ""
        return judge_fitness(
            alive,
            members.wires(),
            job_wire=core.wire,
            own_wire=self._config.wire,
            other_python=members.unfit(python) if python else (),
            paused=members.paused(),
            spec=core.spec,
            capacities=members.capacities,
            name_of=members.name_of,
            readiness=core.readiness,
            without_ephemeral=members.without_ephemeral,
        )

    async def _wait(self, until: float | None) -> None:
        if until is None:
            await self._work.wait()
            return
        try:
            async with asyncio.timeout_at(until):
                await self._work.wait()
        except TimeoutError:
            pass

    def _respond(self, response: DueResponse) -> None:
        pending = self._pending.get(response.node)
        if pending is None or (pending.session, pending.number) != (
            response.session,
            response.number,
        ):
            return
        del self._pending[response.node]
        if not pending.response.done():
            pending.response.set_result(response.response)

    async def _ready(self) -> CoordinatorCore:
        """Wait until the log is known to be applied, and return the core. Raises Deposed."""
        while self._core is None and not self._over.is_set():
            await self._changed.wait(self._config.commit_timeout_s)
        if self._core is None or self._over.is_set():
            raise Deposed
        return self._core

    async def _committed(self) -> None:
        """Return when everything that the core has recorded so far is committed. Raises Deposed."""
        committed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._commits.append(committed)
        self._work.set()
        await committed

    async def _commit_now(self) -> None:
        await self._ready()  # no turn would follow if this node was deposed meanwhile
        await self._committed()

    def _release(self) -> None:
        """Fail all calls that wait for this coordinator."""
        self.depose()
        for commit in self._commits:
            if not commit.done():
                commit.set_exception(Deposed())
        for pending in self._pending.values():
            if not pending.response.done():
                pending.response.set_exception(Deposed())
        self._commits.clear()
        self._pending.clear()

    # Inputs.

    async def _list_inputs(self, core: CoordinatorCore) -> None:
        """Resolve and list the job's inputs, as soon as the job is known."""
        while (spec := core.wants_inputs) is None:
            if core.submitted:
                return
            await self._changed.wait(self._config.upkeep_interval_s)
        error = await self._lister.list_all(core, spec, self._committed)
        if error is not None:
            self._dead(core, error)

    async def _reuse(self, core: CoordinatorCore, stored: StoredOutputs, spawn: Spawn) -> None:
        """Read the stored outputs and results that the job may reuse, as soon as it is known."""
        while core.spec is None:
            await self._changed.wait(self._config.upkeep_interval_s)
        if core.spec.calls and not core.ended:
            leader = Leadership(
                self._commit_now, self._confirm, self._work.set, partial(self._dead, core)
            )
            self._call_service = CallService(
                core, self._ports, leader, is_successor=not self._is_new
            )
            spawn(self._call_service.run(self._job, self._config))
        if core.reusable.is_awaited and core.spec.reuse is not None and not core.ended:
            is_open = self._replica.state.recipe_changes is not None
            await stored.read(core.spec, core.spec.reuse, is_open=is_open)
            self._work.set()

    def _dead(self, core: CoordinatorCore, error: TaskError) -> None:
        core.end(JobPhase.DEAD, error, self._ports.wall_time())
        self._work.set()

    async def _end_abandoned(self, core: CoordinatorCore) -> None:
        """End a job whose submitting node died before it had sent the job."""
        await asyncio.sleep(self._config.abandoned_s)
        if not core.submitted:
            self._dead(core, abandoned())

    # The end.

    async def _close(self, pins: InputPins, stored: StoredOutputs) -> None:
        async with background() as spawn:
            renewal = spawn(stored.renew())
            closed = await self._finalizer.close(
                self._committed_status, pins, self.watch, is_new=self._is_new
            )
            await renewal
        self._closed = closed
        if not self._closed:
            self.depose()
        self._work.set()


def _logged_results(events: Sequence[LogEvent]) -> Iterator[bytes]:
    for event in events:
        if isinstance(event, AttemptEnded) and isinstance(event.outcome, Finished):
            yield from event.outcome.logged_results
