"""`Coordinator`: runs a job while this node leads the job's Raft group.

This is the asyncio driver of `CoordinatorCore`. Read `scheduling/core.py` first, which explains the
coordinator's turn with an example.

Request handlers pass their request to the core, wake the main loop and wait. The loop (`_turns`)
asks the core for its decisions, commits them, and then releases the waiting handlers. Requests that
arrive during a commit share the next commit, so batches grow with the load.

There are two copies of the job's state. The core's draft includes uncommitted events, and is used
to make decisions. The replica contains only committed events, and is what clients see.

Background tasks resolve the job's inputs, maintain the group's voters (`voters.py`) and archive the
job after it has ended (`finalizer.py`). The coordinator stops when the job is archived, a commit
fails, or this node loses the leadership. Its successor continues from the log.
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
"""Above this many tasks, status updates become proportionally rarer, because each costs more."""
PACED_ATTEMPTS = 20
"""Attempts that wait for inputs are updated once per `status_pace_s` if this many attempts run."""
OWN_STEPS_MAX = 50
"""The number of event loop iterations for which a new job waits for this node's own heartbeat."""
FAILED = float("-inf")
"""The value that `_turn` returns after a failed commit. The commit may still take effect."""


class Deposed(Exception):
    """This node no longer coordinates the job, or cannot respond yet. A message may say why.

    The request may have taken effect nevertheless.
    """


@dataclass(slots=True)
class _Pending:
    """A heartbeat whose handler is waiting for a turn to produce the response."""

    session: str
    number: int
    response: asyncio.Future[HeartbeatResponse]


class Coordinator:
    """Coordinates one job until the job is archived or this node is deposed.

    Request handlers may be called before `run` has started. They wait until the coordinator is
    ready, and raise Deposed if it has stopped.

    Pass `is_first=True` if this node has not led the group since it joined or reopened the group.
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
        """The number and the `changes` counter of the stage whose output sizes are being summed."""

    # Request handlers.

    async def start(self, request: Start) -> Nothing:
        """Accept the job, and return once its submission is committed. This may be repeated.

        Raises Deposed. That includes the case that the job ended before its specification arrived,
        which the caller can find out from the job record.
        """
        core = await self._ready()
        if core.ended and not core.submitted:
            raise Deposed
        if not core.submitted:
            spec, wall = request.spec, self._ports.wall_time()
            core.start(spec, request.pack, wall, wire=self._wire, logged_pack=request.logged_pack)
            # A short list without tags or splits needs no lookups. Recording it now lets the first
            # turn assign tasks.
            is_short = len(spec.inputs) <= PIECE_INPUTS and not spec.splits
            if is_short and not any(map(names_tag, spec.inputs)):
                self._lister.list_some(core, named_inputs(spec), is_last=True)
            self._changed.ring()
            await self._offer_own(core)
            await self._ready()  # raises if this node was deposed meanwhile
        await self._committed()
        return NOTHING

    async def _offer_own(self, core: CoordinatorCore) -> None:
        """Offer a new job to this node first, and wait briefly for its heartbeat.

        The first assignments can then be committed together with the submission. A small job needs
        no other node, and can run ahead of its log (`scheduling/batching.py`).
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
        """Return the job pack if it is stored in the log, or else empty bytes. Raises Deposed."""
        return (await self._ready()).logged_pack

    async def kill(self, cause: str = "") -> Nothing:
        """Kill the job, and return once clients no longer see it as active. Raises Deposed.

        A job that has already ended keeps its phase, but the outputs that it retains are released.
        """
        self._finalizer.released.set()
        core = await self._ready()
        # A kill while output files are being moved into place could leave half of them moved.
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
        """Wait until the ended job's finished tasks are saved for resuming. Raises Deposed."""
        deadline = asyncio.get_running_loop().time() + self._config.settle_s
        await self._until(lambda: self._finalizer.has_kept, deadline)
        if not self._finalizer.has_kept:
            raise Deposed("its finished tasks are not stored yet")
        return NOTHING

    async def heartbeat(self, node: str, request: Heartbeat) -> HeartbeatResponse:
        """Queue a node's heartbeat, and return the response of the next turn. Raises Deposed.

        A heartbeat that a newer one from the same node has superseded receives an empty response.
        """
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
        """Return a stage's readable outputs, and have lost ones recomputed. Raises Deposed."""
        core = await self._ready()
        wanted = request.tasks if request.recomputes else ()
        if core.outputs_wanted(request.stage, wanted, request.lost) or request.lost:
            await self._committed()
        state = self._replica.state
        # The URLs of results that travelled in the log only work once their blobs are stored.
        if state.logged_results and state.is_final(request.stage):
            is_readable = await self._finalizer.are_stored()
            if not is_readable:
                return KeptOutputs((), False)
        return state.kept_outputs(request.stage, request.tasks)

    async def bundle(self, request: BundleRequest) -> BundleContents:
        """Return the contents of a bundle. Raises Deposed.

        Reading from the uncommitted draft is safe here, because a bundle's id is a hash of its
        contents.
        """
        return (await self._ready()).bundle(request.stage, request.bundle)

    async def side_results(self, request: SideResultsRequest) -> SideResultUrls:
        """Look up the committed side results that a task requests. Raises Deposed."""
        await self._ready()
        await self._confirm()
        return SideResultUrls(look_up(self._replica.state, request.stage, request.key))

    async def more_inputs(self, node: str, request: InputsRequest) -> MoreInputs:
        """Wait for further inputs for an attempt of a concurrent stage. Raises Deposed.

        If none arrive in time, the response may tell the attempt to give up its slot.
        """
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
        # Nothing new has arrived. The missing producers may be waiting for this very slot, in which
        # case the attempt must yield it to avoid a deadlock.
        is_needed = core.needs_slot(node, request.stage, asyncio.get_running_loop().time())
        return msgspec.structs.replace(found, must_yield=found.must_yield or is_needed)

    async def exchange_calls(self, asked: CallsAsked) -> CallResponse:
        """Pass an attempt's request to the service that enforces call limits. Raises Deposed."""
        await self._ready()
        if self._call_service is None:
            return CallResponse()
        return CallResponse(await self._call_service.exchange(asked.attempt, asked.request))

    async def add_items(self, request: AddItems) -> DoneBatches:
        """Append items to an open job, and report how many it has afterwards. Raises Deposed."""
        core = await self._ready()
        core.add_items(request, self._ports.wall_time())
        await self._committed()
        state = self._replica.state
        # The items were not added here. Before reporting that, rule out that a newer leader has
        # accepted them.
        if state.items is None or state.items.total <= request.first:
            await self._confirm()
        return self._done_batches(
            DoneRequest(request.job, len(state.items.done) if state.items else 0)
        )

    async def done_batches(self, request: DoneRequest) -> DoneBatches:
        """Return newly finished batches, waiting up to the request's timeout. Raises Deposed."""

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
        """Return the committed status once it is newer than `request.since`, or at the timeout.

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
        # A deposed leader may not know it yet, and would report a stale status. A job that has
        # visibly ended cannot change, so it needs no confirmation.
        if not self._replica.state.ended or self._finalizer.is_saving:
            await self._confirm()
        return self.watch.status(self.view(), self._replica.state)

    async def _confirm(self) -> None:
        """Confirm with a majority that this node still leads, for a linearizable read.

        Raises Deposed.
        """
        try:
            await self._group.read_index(timeout=self._config.settle_s)
        except RAFT_ERRORS:
            raise Deposed from None

    def _has_visibly_ended(self) -> bool:
        """Return True if clients may see the job as ended. Any results must be readable first."""
        state = self._replica.state
        is_kept = state.is_kept and not self._may_replace_results()
        return is_kept or (state.ended and not self._finalizer.is_saving)

    def _may_replace_results(self) -> bool:
        """Return True if the job's temporary results are incomplete and from an older release.

        Such a job may restart on this release, which changes the URLs of its results. It is not
        shown as ready in the meantime, because clients could not use the old URLs.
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
        """Wait until `condition` is true, the deadline passes, or this node is deposed."""
        loop = asyncio.get_running_loop()
        while not condition() and not self._over.is_set():
            remaining = deadline - loop.time()
            if remaining <= 0 or not await self._changed.wait(remaining):
                return

    def view(self) -> JobStatus:
        """Return the committed status. The job appears ready only once its results are readable."""
        status = self._finalizer.shown(self._committed_status())
        if self._may_replace_results():
            return msgspec.structs.replace(status, status=JobPhase.ACTIVE, ended=0.0, results=())
        return status

    def _committed_status(self) -> JobStatus:
        me, group, state = self._ports.me, self._group, self._replica.state
        return job_status(self._job, state, coordinator=me, term=group.term, voters=group.voters)

    @property
    def has_begun(self) -> bool:
        """True once this node has caught up with the log and can make decisions for the job."""
        return self._core is not None

    def may_concern(self, node: str) -> bool:
        """Return True if `node` may know of the job.

        Only the group's first leader can rule that out, because later leaders do not know which
        nodes their predecessors contacted.
        """
        return not self._is_new or self._core is None or self._core.knows(node)

    # Notifications.

    def state_changed(self) -> None:
        self._changed.ring()

    def members_changed(self) -> None:
        """Schedule a turn, because a node has joined, become suspect, died or left."""
        self._fitness_until = float("-inf")
        self._work.set()

    def depose(self) -> None:
        """Stop coordinating, because this node no longer leads the group."""
        self._over.set()
        self._work.set()
        self._changed.ring()

    # The main loop.

    async def run(self) -> bool:
        """Coordinate the job. Return True once it is archived, or False if this node is deposed."""
        try:
            async with background() as spawn:
                return await self._lead(spawn)
        finally:
            self._release()

    async def _lead(self, spawn: Spawn) -> bool:
        """Catch up with the log, start the background tasks, and run turns. See `run`."""
        # Nothing can have been proposed before the first term. Its leader can therefore skip
        # `_begin`, which saves every new job a commit.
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
        """Commit a `CoordinatorElected` event as a barrier, and return False if that fails.

        The log may end with events whose commit timed out for an earlier coordinator, on this node
        or another. Once the barrier is applied, those events are applied too, and no other node can
        add any. A draft that is created afterwards therefore misses nothing.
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
        """Run turns until the job is archived (True) or this coordinator must stop (False).

        Turns continue while an ended job is being archived, so that requests are still answered.
        """
        closing: asyncio.Future[None] | None = None
        while not self._over.is_set():
            # Do expensive preparation in small steps, so that a turn does not block the event loop.
            if core.prepare():
                await asyncio.sleep(0)
                continue
            # Clear the flag before the turn, so that a request that arrives during the commit
            # triggers another turn.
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
        """Run one turn: decide, send offers, commit, and respond to the heartbeats.

        Returns the time at which the next turn is due, None if there is no deadline, or FAILED.
        """
        # Callers that start waiting after this point may have recorded events that this turn does
        # not include, so they must wait for the next turn.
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
        # While a new job runs ahead of its log, it is not committed yet. Acknowledging it would
        # promise the client a job that a crash could still erase.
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
        """Start summing a stage's output sizes if the core needs them, and cancel a stale sum."""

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
        """Invite a node to send a heartbeat. If the offer is lost, a later turn repeats it."""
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
        """Tell a node that it failed a task which then succeeded elsewhere.

        The message is not retried, because a node only pauses itself after many such reports.
        """
        fault = Fault(self._job)
        await calls.notify(self._ports.rpc, node, calls.FAULT, fault, self._config.call_timeout_s)

    async def _commit(self, turn: Turn) -> bool:
        """Commit a turn's events. Return False if it is unknown whether they were committed."""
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
        # A newer heartbeat may have arrived during the commit. It must not receive the response to
        # an older one, and is answered by a later turn.
        if pending is None or (pending.session, pending.number) != (
            response.session,
            response.number,
        ):
            return
        del self._pending[response.node]
        if not pending.response.done():
            pending.response.set_result(response.response)

    async def _ready(self) -> CoordinatorCore:
        """Wait until this node has caught up with the log, and return the core. Raises Deposed."""
        while self._core is None and not self._over.is_set():
            await self._changed.wait(self._config.commit_timeout_s)
        if self._core is None or self._over.is_set():
            raise Deposed
        return self._core

    async def _committed(self) -> None:
        """Wake the main loop, and wait until its next turn has committed. Raises Deposed."""
        committed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._commits.append(committed)
        self._work.set()
        await committed

    async def _commit_now(self) -> None:
        await self._ready()  # no turn would follow if this node was deposed meanwhile
        await self._committed()

    def _release(self) -> None:
        """Raise Deposed in all handlers that are waiting for a commit or a heartbeat response."""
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
        """Wait for the job's specification, then resolve its inputs and record them in the log."""
        while (spec := core.wants_inputs) is None:
            if core.submitted:
                return
            await self._changed.wait(self._config.upkeep_interval_s)
        error = await self._lister.list_all(core, spec, self._committed)
        if error is not None:
            self._dead(core, error)

    async def _reuse(self, core: CoordinatorCore, stored: StoredOutputs, spawn: Spawn) -> None:
        """Wait for the job's specification, then start its call service and load reusable work."""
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
        """Fail the job if its specification never arrives, as when the submitting node died."""
        await asyncio.sleep(self._config.abandoned_s)
        if not core.submitted:
            self._dead(core, abandoned())

    # Archiving.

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
