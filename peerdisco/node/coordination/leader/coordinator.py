"""`Coordinator`: runs a job while this node leads the job's Raft group.

This is the asyncio driver of `CoordinatorCore`. Read `scheduling/core.py` first, which explains the
coordinator's turn with an example.

Request handlers pass their request to the core, wake the main loop and wait. The loop, which is
`_run_turns`, asks the core for its decisions, commits them, and then releases the waiting handlers.
Requests that arrive during a commit share the next commit, so batches grow with the load.

There are two copies of the job's state. The core's draft includes uncommitted events, and is used
to make decisions. The replica contains only committed events, and is what clients see
(`client_view.py`).

Background tasks resolve the job's inputs, maintain the group's voters (`voters.py`) and archive the
job after it has ended (`finalizer.py`). The coordinator stops when the job is archived, a commit
fails, or this node loses the leadership. Its successor continues from the log.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from functools import partial

import msgspec
from msgspec.structs import replace

from peerdisco.node.coordination import calls
from peerdisco.node.coordination.catalog.job_records import JobRecords
from peerdisco.node.coordination.details.progress import LiveProgress
from peerdisco.node.coordination.inputs.lister import InputLister
from peerdisco.node.coordination.inputs.pins import InputPins
from peerdisco.node.coordination.inputs.resolving import locator, named_inputs, names_tag
from peerdisco.node.coordination.leader.client_view import ClientView
from peerdisco.node.coordination.leader.finalizer import Finalizer
from peerdisco.node.coordination.leader.stored_outputs import StoredOutputs
from peerdisco.node.coordination.leader.summing import StageSummer
from peerdisco.node.coordination.limits.service import CallService, Leadership
from peerdisco.node.coordination.ports import RAFT_ERRORS, Ports
from peerdisco.node.coordination.replica import JobGroup, command
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.scheduling.core import CoordinatorCore
from peerdisco.node.coordination.scheduling.decisions import Decisions, DueResponse
from peerdisco.node.coordination.scheduling.eligibility import ALL_ELIGIBLE, evaluate_eligibility
from peerdisco.node.coordination.state.giving_up import make_abandoned_error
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
    DoneRequest,
    Heartbeat,
    HeartbeatResponse,
    InputsRequest,
    Offer,
    SideResultsRequest,
    SideResultUrls,
    Start,
    StatusRequest,
)
from peerdisco.node.coordination.state.results import list_kept_outputs
from peerdisco.node.coordination.state.side_results import look_up
from peerdisco.node.coordination.state.status_messages import DoneBatches, JobStatus
from peerdisco.node.coordination.state.task_inputs import (
    count_unfinished_producers,
    list_new_inputs,
)
from peerdisco.node.coordination.voters import VoterUpkeep
from peerdisco.node.status.pauses import Fault
from peerdisco.spec.calls.call_limits import CallResponse
from peerdisco.spec.messages.bundle_messages import BundleContents
from peerdisco.spec.messages.task_messages import Finished, MoreInputs, TaskError
from peerdisco_common.background import (
    Bell,
    Spawn,
    background,
    loop_time,
    set_within,
    try_set_exception,
    try_set_result,
)
from peerdisco_dht.calls import NOTHING, Nothing

logger = logging.getLogger(__name__)

FIRST_TERM = 1
PACED_TASKS = 10_000
"""Above this many tasks, status updates become proportionally rarer, because each costs more."""
PACED_ATTEMPTS = 20
"""Attempts that wait for inputs are updated once per `status_pace_s` if this many attempts run."""
OWN_STEPS_MAX = 50
"""The number of event loop iterations for which a new job waits for this node's own heartbeat."""
SUM_WAIT_S = 0.05
"""How long heartbeats wait for a finished stage's output sizes, so that the next stage's tasks are
assigned in the commit that opens the stage. Slower sizes cost another round of offers."""


class Deposed(Exception):
    """Raised when a request reaches a node that cannot act as the job's coordinator now.

    The node has lost the Raft leadership, or is not ready to respond yet. The request may still
    have taken effect.
    """


class _WaitingHeartbeat(msgspec.Struct):
    """A heartbeat whose handler waits for the next scheduling step to produce its response."""

    session: str
    number: int
    response: asyncio.Future[HeartbeatResponse]


class Coordinator:
    """Coordinates one job until the job is archived or this node loses the Raft leadership.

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
        self._is_first = is_first
        self._is_new_job = False
        """True if the job has had no earlier coordinator."""
        self._is_archived = False
        self._locate = locator(ports.blobs.replica_set)
        self._core: CoordinatorCore | None = None
        self._eligibility = ALL_ELIGIBLE
        self._eligibility_expires_at = float("-inf")
        """Eligibility expires, because a node announces its Python version only after it joins."""
        # Signals between the request handlers and the main loop.
        self._turn_requested = asyncio.Event()
        self._changed = Bell()
        self._deposed = asyncio.Event()
        self._heartbeat_received = asyncio.Event()
        self._waiting_heartbeats: dict[str, _WaitingHeartbeat] = {}
        self._commit_waiters: list[asyncio.Future[None]] = []
        # The parts that do the rest of the work.
        self._lister = InputLister(group.job, ports, config, self._locate)
        self._finalizer = Finalizer(group, ports, job_records, config, self._changed.ring)
        self._view = ClientView(group, ports.me, self._finalizer, config.wire)
        self._summer = StageSummer(ports, config, self._turn_requested.set)
        self._call_service: CallService | None = None
        self.progress = LiveProgress(ports.members.capacities)

    # Request handlers.

    async def start(self, request: Start) -> Nothing:
        """Accept the job, and return once its submission is committed. This is idempotent.

        Raises Deposed if this node no longer coordinates the job, or if the job was abandoned
        before this request arrived. Callers can tell the two cases apart by reading the job's
        record.
        """
        core = await self._wait_for_core()
        if core.has_ended and not core.is_submitted:
            raise Deposed
        if not core.is_submitted:
            spec = request.spec
            wall = self._ports.wall_time()
            core.start(spec, request.pack, wall, wire=self._wire, logged_pack=request.logged_pack)
            # A short list without tags or splits needs no lookups. Recording it now lets the first
            # turn assign tasks.
            is_short = len(spec.inputs) <= PIECE_INPUTS and not spec.splits
            if is_short and not any(map(names_tag, spec.inputs)):
                self._lister.list_some(core, named_inputs(spec), is_last=True)
            self._changed.ring()
            await self._offer_to_own_node(core)
            self._raise_if_deposed()
        await self._wait_for_commit()
        return NOTHING

    async def _offer_to_own_node(self, core: CoordinatorCore) -> None:
        """Invite this node to request a new job's tasks, and wait briefly for the request.

        The first tasks can then be assigned in the same Raft commit as the submission. A small job
        may even finish on this node before that commit (`scheduling/commit_batcher.py`).
        """
        await self._offer(self._ports.me, self._group.voters, core)
        if core.readiness.has_requirements:  # The node first checks its libraries.
            await set_within(self._heartbeat_received, self._config.run_ahead_s)
            return
        for _ in range(OWN_STEPS_MAX):
            if self._ports.me in self._waiting_heartbeats:
                return
            await asyncio.sleep(0)

    async def logged_pack(self) -> bytes:
        """Return the serialized job if it is stored in the Raft log, or else empty bytes.

        Raises Deposed.
        """
        return (await self._wait_for_core()).draft.logged_pack

    async def kill(self, cause: str = "") -> Nothing:
        """Kill the job, and return once clients no longer see it as active. Raises Deposed.

        If the job has already ended, its outcome does not change. The call then only allows nodes
        to delete the outputs that they were keeping for the job.
        """
        self._finalizer.released.set()
        core = await self._wait_for_core()
        # A kill while output files are being moved into place could leave half of them moved.
        if core.must_delay_kill(self._ports.wall_time()):
            await self._wait_until(lambda: core.has_ended, loop_time() + self._config.settle_s)
            self._raise_if_deposed()
            if not core.has_ended:
                raise Deposed("the job is committing its output")
        core.end(JobPhase.KILLED, None, self._ports.wall_time(), cause)
        await self._wait_for_commit()
        try:
            await self._finalizer.kill(cause)
        except RAFT_ERRORS:
            raise Deposed from None
        await self._wait_until(self._view.has_ended, loop_time() + self._config.settle_s)
        if not self._view.has_ended():  # The job was ready before, and still looks active.
            raise Deposed(self._finalizer.stall_reason)
        return NOTHING

    async def wait_until_resumable(self) -> Nothing:
        """Wait until the ended job's finished tasks are saved for resuming. Raises Deposed."""
        await self._wait_until(
            lambda: self._finalizer.has_saved_tasks, loop_time() + self._config.settle_s
        )
        if not self._finalizer.has_saved_tasks:
            raise Deposed("the job's finished tasks are not stored yet")
        return NOTHING

    async def heartbeat(self, node: str, heartbeat: Heartbeat) -> HeartbeatResponse:
        """Queue a node's heartbeat, and return the response from the next scheduling step.

        If a newer heartbeat from the same node arrives first, the response is empty. Raises
        Deposed.
        """
        core = await self._wait_for_core()
        if not core.queue_heartbeat(node, heartbeat, loop_time()):
            return HeartbeatResponse()
        self.progress.on_heartbeat(node, heartbeat)
        for step in self.progress.find_slow_steps(node, core.draft):
            core.warn_of_slow_step(step)
        response: asyncio.Future[HeartbeatResponse] = asyncio.get_running_loop().create_future()
        older = self._waiting_heartbeats.get(node)
        if older is not None and not older.response.done():
            older.response.set_result(HeartbeatResponse())
        self._waiting_heartbeats[node] = _WaitingHeartbeat(
            session=heartbeat.session, number=heartbeat.number, response=response
        )
        self._heartbeat_received.set()
        self._turn_requested.set()
        return await response

    async def outputs(self, request: OutputsRequest) -> KeptOutputs:
        """Return a stage's readable outputs, and schedule the recomputation of lost outputs.

        Raises Deposed.
        """
        core = await self._wait_for_core()
        tasks_to_recompute = request.tasks if request.recomputes else ()
        has_recorded_loss = core.outputs.recompute(request.stage, tasks_to_recompute, request.lost)
        if has_recorded_loss or request.lost:
            await self._wait_for_commit()
        state = self._replica.state
        # The URLs of results that travelled in the log only work once their blobs are stored.
        if state.logged_results and state.is_final(request.stage):
            is_readable = await self._finalizer.wait_until_stored()
            if not is_readable:
                return KeptOutputs(outputs=(), complete=False)
        return list_kept_outputs(state, request.stage, request.tasks)

    async def bundle(self, request: BundleRequest) -> BundleContents:
        """Return the list of outputs in a bundle (one node's shuffle outputs). Raises Deposed.

        Reading uncommitted state is safe here, because a bundle's id is a hash of its contents.
        """
        core = await self._wait_for_core()
        return core.outputs.get_bundle(request.stage, request.bundle)

    async def side_results(self, request: SideResultsRequest) -> SideResultUrls:
        """Look up committed values that tasks have stored with `put`. Raises Deposed."""
        await self._wait_for_core()
        await self._confirm_leadership()
        return SideResultUrls(look_up(self._replica.state, request.stage, request.key))

    async def more_inputs(self, node: str, request: InputsRequest) -> MoreInputs:
        """Wait for more inputs for an attempt that started before all its inputs existed.

        If none arrive in time, the response may tell the attempt to give up its slot. Raises
        Deposed.
        """
        core = await self._wait_for_core()
        state = self._replica.state
        count_unfinished = partial(count_unfinished_producers, state, request.stage)
        now = loop_time()
        wait_s = self._config.inputs_wait_s
        # Let some inputs accumulate, so that a thousand attempts do not ask at every commit.
        pace_s = min(wait_s, self._config.status_pace_s * len(state.attempts) / PACED_ATTEMPTS)
        await self._wait_until(lambda: count_unfinished() == 0, now + pace_s)
        await self._wait_until(lambda: count_unfinished() < len(request.missing), now + wait_s)
        self._raise_if_deposed()
        new_inputs = list_new_inputs(state, request)
        if new_inputs.missing != request.missing:
            return new_inputs
        # Nothing new has arrived. The missing producers may be waiting for this very slot, in which
        # case the attempt must yield it to avoid a deadlock.
        is_slot_claimed = core.claim_slot(node, request.stage, loop_time())
        return replace(new_inputs, must_yield=new_inputs.must_yield or is_slot_claimed)

    async def exchange_calls(self, call: CallsAsked) -> CallResponse:
        """Pass an attempt's request to the service that enforces call limits. Raises Deposed."""
        await self._wait_for_core()
        if self._call_service is None:
            return CallResponse()
        return CallResponse(await self._call_service.exchange(call.attempt, call.request))

    async def add_items(self, request: AddItems) -> DoneBatches:
        """Append items (arguments of calls) to a job that still accepts them. Raises Deposed.

        The returned page reports how many items the job has afterwards.
        """
        core = await self._wait_for_core()
        core.inputs.add_items(request, self._ports.wall_time())
        await self._wait_for_commit()
        state = self._replica.state
        # The items were not added here. Before reporting that, rule out that a newer leader has
        # accepted them.
        if state.items is None or state.items.total <= request.first:
            await self._confirm_leadership()
        finished_batches = len(state.items.done) if state.items else 0
        return self._build_batch_page(DoneRequest(request.job, after=finished_batches))

    async def done_batches(self, request: DoneRequest) -> DoneBatches:
        """Return newly finished batches, waiting up to the request's timeout. Raises Deposed."""
        await self._wait_for_core()
        has_news = partial(self._view.has_new_batches, request)
        deadline = loop_time() + min(request.timeout_s, self._config.status_wait_max_s)
        await self._wait_until(lambda: has_news() or bool(self._replica.state.lacks), deadline)
        # The client should hear soon that no node fits, but must not poll in a busy loop.
        await self._wait_until(has_news, min(deadline, loop_time() + self._config.settle_s))
        if not has_news():
            await self._confirm_leadership()
        return self._build_batch_page(request)

    def _build_batch_page(self, request: DoneRequest) -> DoneBatches:
        state = self._replica.state
        if state.spec is None and not state.ended:
            raise Deposed("the coordinator has not received the job yet")
        if self._finalizer.is_status_unknown:
            raise Deposed(self._finalizer.stall_reason)
        return self._view.list_batches(request)

    async def status(self, request: StatusRequest) -> JobStatus:
        """Wait for a committed status that is newer than `request.since`, and return it.

        At the timeout, the current status is returned.

        Raises Deposed.
        """
        now = loop_time()
        deadline = now + min(request.timeout_s, self._config.status_wait_max_s)
        # A leader that has committed nothing yet may lack its predecessor's last commit.
        await self._wait_until(self._knows_status, max(deadline, now + self._config.settle_s))
        if not self._knows_status():
            raise Deposed(self._finalizer.stall_reason)
        await self._wait_until(
            lambda: self._view.has_ended() or self._replica.state.version > request.since, deadline
        )
        # Wait for further changes, so that a large job does not send its status at every commit.
        tasks = sum(len(stage.tasks) for stage in self._replica.state.stages)
        pace_s = self._config.status_pace_s * max(1.0, tasks / PACED_TASKS)
        await self._wait_until(self._view.has_ended, min(loop_time() + pace_s, deadline))
        # A deposed leader may not know it yet, and would report a stale status. A job that has
        # visibly ended cannot change, so it needs no confirmation.
        if not self._replica.state.ended or self._finalizer.is_saving:
            await self._confirm_leadership()
        return self.progress.add_to_status(self.view(), self._replica.state)

    async def _confirm_leadership(self) -> None:
        """Confirm with a majority that this node still leads, for a linearizable read.

        Raises Deposed.
        """
        try:
            await self._group.read_index(timeout=self._config.settle_s)
        except RAFT_ERRORS:
            raise Deposed from None

    def _knows_status(self) -> bool:
        return (
            self._core is not None
            and self._replica.state.version > 0
            and not self._finalizer.is_status_unknown
        )

    async def _wait_until(self, condition: Callable[[], bool], deadline: float) -> None:
        """Wait until `condition` is true, the deadline passes, or this node is deposed."""
        while not condition() and not self._deposed.is_set():
            remaining_s = deadline - loop_time()
            if remaining_s <= 0 or not await self._changed.wait(remaining_s):
                return

    def view(self) -> JobStatus:
        """Return the committed status. The job appears ready only once its results are readable."""
        return self._view.build_status()

    @property
    def has_begun(self) -> bool:
        """True once this node has caught up with the log and can make decisions for the job."""
        return self._core is not None

    def count_waiting_tasks(self) -> int:
        """Return how many of the job's tasks could start now if there were free slots."""
        return 0 if self._core is None else self._core.count_waiting_tasks()

    def may_concern(self, node: str) -> bool:
        """Return True unless it is certain that `node` has never heard of the job.

        Only the job's first coordinator can be certain. Later coordinators do not know which nodes
        the earlier ones contacted.
        """
        return not self._is_new_job or self._core is None or self._core.has_contacted(node)

    # Notifications.

    def state_changed(self) -> None:
        self._changed.ring()

    def members_changed(self) -> None:
        """Trigger a scheduling step, because a node has joined, become suspect, died or left."""
        self._eligibility_expires_at = float("-inf")
        self._turn_requested.set()

    def depose(self) -> None:
        """Stop coordinating, because this node no longer leads the group."""
        self._deposed.set()
        self._turn_requested.set()
        self._changed.ring()

    # The main loop.

    async def run(self) -> bool:
        """Coordinate the job. Return True once it is archived, or False if leadership is lost."""
        try:
            async with background() as spawn:
                return await self._lead(spawn)
        finally:
            self._fail_waiters()

    async def _lead(self, spawn: Spawn) -> bool:
        """Catch up with the Raft log, start the background tasks, and run the scheduling loop.

        The result is the same as for `run`.
        """
        # Nothing can have been proposed before the first term. Its leader can therefore skip the
        # barrier, which saves every new job a commit.
        is_new = self._is_first and self._group.term == FIRST_TERM
        self._is_new_job = is_new
        # Upkeep starts first: until missing voters have joined, there may be no majority to commit.
        upkeep = VoterUpkeep(
            self._job, self._ports, self._group, self._config, self._wire, is_new=is_new
        )
        spawn(upkeep.run())
        while not is_new and not await self._commit_barrier():
            if self._deposed.is_set() or not self._group.is_leader:
                return False
            await asyncio.sleep(self._config.pause_min_s)
        core = CoordinatorCore(
            job=self._job,
            draft=self._replica.state.draft(),
            locate=self._locate,
            config=self._config,
            now=loop_time(),
            name_of=self._ports.members.name_of,
            capacities=self._ports.members.capacities,
        )
        if is_new:
            core.record_first_election(self._make_election_event())
        self._core = core
        self._changed.ring()
        self._finalizer.take_over(spawn)
        spawn(self._list_inputs(core))
        stored_outputs = StoredOutputs(core, self._ports, self._config)
        spawn(self._start_services(core, stored_outputs, spawn))
        pins = InputPins(self._job, self._ports, is_new=is_new)
        spawn(pins.keep(self._replica, self._config.keep_inputs_after_s))
        spawn(self._fail_if_abandoned(core))
        logger.info("event=coordinating job=%s term=%d", self._job, self._group.term)
        return await self._run_turns(core, partial(self._archive, pins, stored_outputs), spawn)

    async def _commit_barrier(self) -> bool:
        """Commit a `CoordinatorElected` event, so that this node's state is known to be current.

        Returns False if the commit fails.

        An earlier coordinator may have left uncommitted events at the end of the Raft log. Raft
        applies entries in order, so all of those events have been applied once the new event has.
        """
        entry = command([self._make_election_event()])
        try:
            await self._group.propose(entry, timeout=self._config.commit_timeout_s)
        except RAFT_ERRORS as error:
            logger.info("event=not_coordinating job=%s error=%s", self._job, error)
            return False
        return True

    def _make_election_event(self) -> CoordinatorElected:
        return CoordinatorElected(
            node=self._ports.me, term=self._group.term, at=self._ports.wall_time()
        )

    async def _run_turns(
        self,
        core: CoordinatorCore,
        archive: Callable[[], Coroutine[None, None, None]],
        spawn: Spawn,
    ) -> bool:
        """Run the scheduling loop. Return True once the job is archived, or False to step down.

        The loop continues while an ended job is being archived, so that requests are still
        answered.
        """
        is_archiving = False
        while not self._deposed.is_set():
            # Do expensive preparation in small steps, so that a turn does not block the event loop.
            if core.prepare():
                await asyncio.sleep(0)
                continue
            # Clear the flag before the turn, so that a request that arrives during the commit
            # triggers another turn.
            self._turn_requested.clear()
            decisions = await self._run_turn(core, spawn)
            if decisions is None:
                return False
            if self._replica.state.ended and not is_archiving:
                is_archiving = True
                spawn(archive())
            if self._is_archived:
                return True
            await self._wait_for_next_turn(decisions.again_at)
        return self._is_archived

    async def _run_turn(self, core: CoordinatorCore, spawn: Spawn) -> Decisions | None:
        """Run one scheduling step: decide, offer work to nodes, commit, and answer heartbeats.

        Returns the step's decisions, or None if the commit failed. A failed commit may still take
        effect.
        """
        # Callers that start waiting after this point may have recorded events that this turn does
        # not include, so they must wait for the next turn.
        waiters = self._commit_waiters
        self._commit_waiters = []
        now = loop_time()
        alive = self._ports.members.alive()
        wall = self._ports.wall_time()
        self._refresh_eligibility(core, alive, now)
        decisions = core.turn(alive, now, wall, self._eligibility)
        summing = self._summer.update(core, spawn)
        holders = [node for node in alive if node in core.draft.segments_on] if summing else []
        for node in dict.fromkeys((*decisions.offers, *holders[: self._config.offers_max])):
            # Offers need not wait for the commit: the next turn processes their responses anyway.
            spawn(self._offer(node, self._group.voters, core))
        for node in decisions.faulty_nodes:
            spawn(self._report_fault(node))
        self._finalizer.start_storing(_iterate_logged_results(decisions.events), spawn)
        if not await self._commit(decisions):
            self._commit_waiters.extend(waiters)
            return None
        self.progress.on_turn(self._replica.state, alive, self._eligibility, wall)
        # While a new job runs ahead of its log, it is not committed yet. Acknowledging it would
        # promise the client a job that a crash could still erase.
        if decisions.is_ahead:
            self._commit_waiters.extend(waiters)
        else:
            for waiter in waiters:
                try_set_result(waiter, None)
        for response in decisions.responses:
            self._respond(response)
        if summing is not None:
            await asyncio.wait([summing], timeout=SUM_WAIT_S)
        return decisions

    async def _offer(self, node: str, voters: tuple[str, ...], core: CoordinatorCore) -> None:
        """Invite a node to send a heartbeat. A lost invitation is repeated later."""
        spec = core.draft.spec
        offer = Offer(
            job=self._job,
            leader=self._ports.me,
            voters=voters,
            submitted=core.draft.submitted_at,
            priority=0 if spec is None else spec.options.priority,
            wire=core.draft.wire,
            is_nested=spec is not None and spec.options.is_nested,
            requirements=core.readiness.requirements_for(node),
            is_small_query=spec is not None and spec.is_small_sql,
        )
        await calls.notify(self._ports.rpc, node, calls.OFFER, offer, self._config.call_timeout_s)

    async def _report_fault(self, node: str) -> None:
        """Tell a node that it may be faulty, because a task failed there but succeeded elsewhere.

        A node stops taking tasks after many such reports. One lost report does not matter, so the
        message is not retried.
        """
        fault = Fault(self._job)
        await calls.notify(self._ports.rpc, node, calls.FAULT, fault, self._config.call_timeout_s)

    async def _commit(self, decisions: Decisions) -> bool:
        """Commit a scheduling step's events. Return False if the commit's outcome is unknown."""
        if not decisions.events:
            return True
        try:
            for entry in self._replica.entries(decisions.events):
                await self._group.propose(entry, timeout=self._config.commit_timeout_s)
        except RAFT_ERRORS as error:
            logger.info("event=commit_failed job=%s error=%s", self._job, error)
            return False
        return True

    def _refresh_eligibility(self, core: CoordinatorCore, alive: Sequence[str], now: float) -> None:
        """Evaluate which nodes can run the job, unless the last evaluation is still valid."""
        is_valid = now < self._eligibility_expires_at and not core.readiness.is_changed
        if is_valid or core.spec is None:
            return
        core.readiness.is_changed = False
        members = self._ports.members
        self._eligibility = evaluate_eligibility(
            alive,
            members.wires(),
            job_wire=core.draft.wire,
            own_wire=self._config.wire,
            # A job with its own environment does not use the node's Python.
            other_python=() if core.spec.environment else members.unfit(core.spec),
            paused=members.paused(),
            spec=core.spec,
            capacities=members.capacities,
            name_of=members.name_of,
            readiness=core.readiness,
            without_ephemeral=members.without_ephemeral,
            suspected=members.suspected(),
            select_usable=members.select_usable,
            hung=members.hung(),
            keeps_results=core.draft.keeps_results,
        )
        self._eligibility_expires_at = now + self._config.offer_interval_s

    async def _wait_for_next_turn(self, deadline: float | None) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                await self._turn_requested.wait()

    def _respond(self, due: DueResponse) -> None:
        waiting = self._waiting_heartbeats.get(due.node)
        # A newer heartbeat may have arrived during the commit. It must not receive the response to
        # an older one, and is answered by a later turn.
        if waiting is None or waiting.session != due.session or waiting.number != due.number:
            return
        del self._waiting_heartbeats[due.node]
        try_set_result(waiting.response, due.response)

    async def _wait_for_core(self) -> CoordinatorCore:
        """Wait until this node has caught up with the Raft log, and return the `CoordinatorCore`.

        Raises Deposed.
        """
        while self._core is None and not self._deposed.is_set():
            await self._changed.wait(self._config.commit_timeout_s)
        if self._core is None or self._deposed.is_set():
            raise Deposed
        return self._core

    async def _wait_for_commit(self) -> None:
        """Wake the scheduling loop, and wait until its next step has committed. Raises Deposed."""
        committed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._commit_waiters.append(committed)
        self._turn_requested.set()
        await committed

    async def _commit_now(self) -> None:
        self._raise_if_deposed()  # Otherwise no turn would follow.
        await self._wait_for_commit()

    def _raise_if_deposed(self) -> None:
        if self._deposed.is_set():
            raise Deposed

    def _fail_waiters(self) -> None:
        """Raise Deposed in all handlers that are waiting for a commit or a heartbeat response."""
        self.depose()
        for waiter in self._commit_waiters:
            try_set_exception(waiter, Deposed())
        for heartbeat in self._waiting_heartbeats.values():
            try_set_exception(heartbeat.response, Deposed())
        self._commit_waiters.clear()
        self._waiting_heartbeats.clear()

    # Background tasks.

    async def _list_inputs(self, core: CoordinatorCore) -> None:
        """Wait for the job's specification, then resolve its inputs and record them in the log."""
        while (spec := core.inputs.spec_to_list) is None:
            if core.is_submitted:
                return
            await self._changed.wait(self._config.upkeep_interval_s)
        error = await self._lister.list_all(core, spec, self._wait_for_commit)
        if error is not None:
            self._fail_job(core, error)

    async def _start_services(
        self, core: CoordinatorCore, stored_outputs: StoredOutputs, spawn: Spawn
    ) -> None:
        """Start the job's call limiter, and load the stored outputs that the job can reuse.

        This first waits until the job has been submitted.
        """
        while core.spec is None:
            await self._changed.wait(self._config.upkeep_interval_s)
        if core.spec.calls and not core.has_ended:
            leadership = Leadership(
                commit=self._commit_now,
                confirm=self._confirm_leadership,
                wake=self._turn_requested.set,
                fail=partial(self._fail_job, core),
            )
            self._call_service = CallService(
                core, self._ports, leadership, is_successor=not self._is_new_job
            )
            spawn(self._call_service.run(self._job, self._config))
        if core.reusable.is_awaited and core.spec.reuse is not None and not core.has_ended:
            is_cache_open = self._replica.state.recipe_changes is not None
            await stored_outputs.load(core.spec, core.spec.reuse, is_cache_open=is_cache_open)
            self._turn_requested.set()

    def _fail_job(self, core: CoordinatorCore, error: TaskError) -> None:
        core.end(JobPhase.DEAD, error, self._ports.wall_time())
        self._turn_requested.set()

    async def _fail_if_abandoned(self, core: CoordinatorCore) -> None:
        """Fail the job if its specification never arrives, as when the submitting node died."""
        await asyncio.sleep(self._config.abandoned_s)
        if not core.is_submitted:
            self._fail_job(core, make_abandoned_error())

    async def _archive(self, pins: InputPins, stored_outputs: StoredOutputs) -> None:
        """Archive the ended job, and renew the cache entries that it has used."""
        async with background() as spawn:
            renewal = spawn(stored_outputs.renew())
            is_archived = await self._finalizer.archive(
                self._view.build_committed_status, pins, self.progress, is_new=self._is_new_job
            )
            await renewal
        self._is_archived = is_archived
        if not is_archived:
            self.depose()
        self._turn_requested.set()


def _iterate_logged_results(events: Sequence[LogEvent]) -> Iterator[bytes]:
    for event in events:
        if isinstance(event, AttemptEnded) and isinstance(event.outcome, Finished):
            yield from event.outcome.logged_results
