"""`CoordinatorCore`: the scheduling decisions for one job. Start reading at `turn`.

Each job has its own Raft group, and the group's leader is the job's *coordinator*. Nodes pull work:
a node's *heartbeat* reports the attempts that have ended and asks for more tasks, and the response
contains its new assignments. An *offer* invites a node to send a heartbeat.

The coordinator works in *turns*. Heartbeats are queued between turns, and a turn takes these steps:

1. Record the loss of dead nodes (`liveness.py`).
2. Record the reports in the queued heartbeats (`reports.py`), and replace lost outputs with those
   that were recomputed in advance (`standbys.py`).
3. Open the stages that can start, or end the job if it is complete (`progress.py`).
4. Assign tasks to the nodes that asked for them (`assigning.py`, `scheduler.py`).
5. Choose the nodes that receive an offer (`offers.py`).

Between these steps, `checks.py` and `stranding.py` handle a job that cannot make progress.

Each decision is a log event, which is applied at once to the *draft*: a copy of the replicated
state that is ahead of the log. Later decisions can therefore build on earlier ones without waiting
for a commit. The driver, `leader/coordinator.py`, commits the turn's events and only then sends the
responses. A deposed coordinator cannot commit, so it cannot assign tasks either. The one exception
is a new job, whose first coordinator may briefly run tasks on its own node before the first commit
(`commit_batcher.py`).

A turn without events needs no commit. Until a deposed coordinator notices that it was replaced, it
may therefore still respond to a heartbeat, and cancel attempts that only its successor knows. This
wastes work but loses nothing: the successor finds those attempts missing, and assigns them again.

Suppose that A coordinates a job, and B has just finished the last map task as attempt 20:

    B                             A                                          other voters
    |-- heartbeat: attempt 20 --->|                                               |
    |   succeeded, one free slot  | step 2: AttemptEnded(20) completes the maps   |
    |                             | step 3: StageOpened(reduce)                   |
    |                             | step 4: Assigned(attempt 21, B)               |
    |                             |-------- one log entry with three events ----->|
    |                             |<------- a majority has stored it -------------|
    |<-- response: attempt 21 ----|                                               |

If A fails and the entry is lost, B has received no response, so it repeats its report to the next
coordinator. If A fails after the commit but before the response, the next coordinator finds attempt
21 in the log. B's next heartbeat does not list that attempt, so it is recorded as lost and its task
is assigned again. In neither case does the map task run twice.

After a failed commit, nobody knows whether the events will reach the log. The draft may then be
wrong, so the core is discarded, and the next coordinator builds a new core from the log.

This module is pure: it performs no I/O, and receives the current time as an argument.
"""

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from peerdisco.messages import Input, JobSpec
from peerdisco.node.coordination.scheduling import checks
from peerdisco.node.coordination.scheduling.assigning import announce_needs, assign_tasks
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.scheduling.context import Context
from peerdisco.node.coordination.scheduling.decisions import Decisions
from peerdisco.node.coordination.scheduling.eligibility import ALL_ELIGIBLE, NodeEligibility
from peerdisco.node.coordination.scheduling.heartbeats import HeartbeatQueue
from peerdisco.node.coordination.scheduling.input_recorder import InputRecorder
from peerdisco.node.coordination.scheduling.liveness import Liveness
from peerdisco.node.coordination.scheduling.output_requests import OutputRequests
from peerdisco.node.coordination.scheduling.placement import Capacities
from peerdisco.node.coordination.scheduling.progress import advance_job
from peerdisco.node.coordination.scheduling.reports import ReportProcessor
from peerdisco.node.coordination.scheduling.stranding import Stranding
from peerdisco.node.coordination.state.bundled_inputs import prepare_bundles
from peerdisco.node.coordination.state.log_events import (
    CacheOpened,
    CallsCounted,
    CoordinatorElected,
    JobEnded,
    JobPhase,
    JobSubmitted,
)
from peerdisco.node.coordination.state.messages import Heartbeat
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.view import count_waiting
from peerdisco.spec.calls.call_limits import CallCounts
from peerdisco.spec.messages.task_messages import TaskError
from peerdisco.spec.reports.warning_texts import SLOW_STEP_ADVICE
from peerdisco.spec.wire_versions import Feature, supports


class CoordinatorCore:
    """Coordinates one job, until this node loses the leadership or a commit fails.

    `locate` returns the nodes that hold an input, `name_of` returns a node's display name, and
    `capacities` returns the nodes' resources. In all methods, `now` is the time used for timeouts,
    and `wall` is the timestamp for events.

    Methods that record an event change `draft` immediately. A later scheduling step (`turn`)
    commits the event.

    Attributes:
        draft: The job's state, including uncommitted events. Callers must not modify it.
        inputs: Receives the job's inputs and items.
        outputs: Serves requests about the outputs of the job's tasks.
        readiness: Tracks which nodes have the job's libraries or environment.
        reusable: Receives the stored outputs of earlier jobs.
    """

    def __init__(
        self,
        job: str,
        draft: JobState,
        locate: Callable[[Input], Sequence[str]],
        config: CoordinationConfig,
        now: float,
        name_of: Callable[[str], str] = str,
        capacities: Callable[[], Capacities] = dict,
    ) -> None:
        context = Context(job, draft, locate, config, name_of)
        self._slow_steps: set[str] = set()
        self._context = context
        self._heartbeats = HeartbeatQueue(context.peers)
        self._liveness = Liveness(context, now, capacities)
        self._stranding = Stranding(context, self._liveness)
        self._reports = ReportProcessor(context, now)
        self.draft = draft
        self.inputs = InputRecorder(context)
        self.outputs = OutputRequests(context)
        self.readiness = context.readiness
        self.reusable = context.reusable
        self.inputs.discard_incomplete_list()
        context.time_running_attempts(now)

    @property
    def spec(self) -> JobSpec | None:
        """The job's specification with automatic memory reservations, or None before submission."""
        return None if self.draft.spec is None else self.draft.placed_spec

    @property
    def is_submitted(self) -> bool:
        """True if the job has been received. The submission may not be committed yet."""
        return self.draft.spec is not None

    @property
    def has_ended(self) -> bool:
        """True if the job has ended. The end may not be committed yet."""
        return self.draft.ended

    def count_waiting_tasks(self) -> int:
        """Return how many tasks could start now if there were free slots.

        A map creates its tasks only just before they are needed, so its number is an estimate.
        """
        if self.has_ended:
            return 0
        waiting = sum(count_waiting(self.draft, stage) for stage in range(len(self.draft.stages)))
        cutter = self._context.cutter
        return waiting + (0 if cutter is None else cutter.estimate_uncut_batches())

    def warn_of_slow_step(self, step: str) -> None:
        """Suggest `parallel=True` for a step of a query, unless the job has done so already."""
        if step not in self._slow_steps and not self.has_ended:
            self._slow_steps.add(step)
            self._context.record_forecasts([SLOW_STEP_ADVICE.format(step=step)])

    def turn(
        self,
        alive: Sequence[str],
        now: float,
        wall: float,
        eligibility: NodeEligibility = ALL_ELIGIBLE,
    ) -> Decisions:
        """Run one scheduling step, which processes the queued heartbeats and expired timers.

        Returns the events that the caller must commit, and the messages that it must send. `alive`
        lists the nodes that gossip considers alive, and `eligibility` says which of them can run
        this job. The module's docstring has an example.
        """
        context = self._context
        context.begin_turn(alive, wall, eligibility)
        responses = self._heartbeats.take(context.config.turn_attempts_max)

        # Record losses and reports before opening stages, and open stages before assigning tasks. A
        # slot that a report frees can then be refilled in the same turn.
        self._liveness.record_dead_nodes(alive, now)
        readiness_warnings = checks.check_readiness(context, responses, now)
        for response in responses:
            self._reports.process(response.node, response.heartbeat, now)
        cancelling_nodes = self._liveness.settle_standbys(now)
        checks.check_node_faults(context, now)
        stranding_due_at = self._stranding.check(now)

        advance_job(context, now)
        deleting_nodes = checks.check_disk_space(context, now)

        assign_tasks(context, responses, self._liveness, now)
        if not self.has_ended:
            announce_needs(context, responses, now)
            checks.explain_waiting(context, readiness_warnings, now)
            checks.check_deadlock(context)

        offers, offers_due_at = context.trackers.offers.choose(alive, context.eligible_nodes, now)
        # A node only learns from the response to its heartbeat what it can delete or cancel.
        offers = tuple(dict.fromkeys((*offers, *deleting_nodes, *cancelling_nodes)))
        offers += self.readiness.choose_nodes_to_ask(eligibility.candidates, now)

        # Take the events first, because the responses say whether any events remain uncommitted.
        events = context.batcher.take_due(now)
        return Decisions(
            events=events,
            responses=tuple(response.build(context) for response in responses),
            offers=offers,
            again_at=self._schedule_next_turn(now, offers_due_at, stranding_due_at),
            faulty_nodes=self._reports.take_faulty_nodes(),
            is_ahead=context.batcher.is_first,
        )

    def _schedule_next_turn(
        self, now: float, offers_due_at: float | None, stranding_due_at: float | None
    ) -> float | None:
        """Return the time of the next scheduling step, assuming that no request arrives.

        Returns None if no step is due.
        """
        if self._heartbeats:  # These exceeded the limit of one turn.
            return now
        if self.has_ended:
            return None
        cutter = self._context.cutter
        deadlines = (
            offers_due_at,
            stranding_due_at,
            None if cutter is None else cutter.trial_until,
            self._liveness.check_at,
            self._context.batcher.due_at,
        )
        return min(deadline for deadline in deadlines if deadline is not None)

    def prepare(self) -> bool:
        """Do one step of grouping shuffle outputs by node.

        Returns True if more steps remain.

        Call this before `turn`, so that `turn` does not block the event loop with that work.
        """
        return prepare_bundles(self.draft)

    def queue_heartbeat(self, node: str, heartbeat: Heartbeat, now: float) -> bool:
        """Queue a node's heartbeat for the next scheduling step, replacing its previous one.

        Returns False, and ignores the heartbeat, if it is a duplicate or a later one arrived first.
        """
        if not self._heartbeats.put(node, heartbeat, now):
            return False
        context = self._context
        if context.cutter is not None:
            context.cutter.on_heartbeat(node, heartbeat)
        context.trackers.disk_space.on_heartbeat(node, heartbeat.usable_bytes)
        context.readiness.on_heartbeat(node, heartbeat.readiness, now)
        context.starvation.on_heartbeat(node, heartbeat)
        return True

    def record_first_election(self, event: CoordinatorElected) -> None:
        """Queue the event of the job's first election, to be committed with the submission."""
        self._context.batcher.is_first = True
        self._context.record(event)

    def start(
        self, spec: JobSpec, pack: str, wall: float, *, wire: int = 1, logged_pack: bytes = b""
    ) -> None:
        """Record the job's submission, with defaults for unset options. Repeats are ignored."""
        if self.is_submitted:
            return
        spec = replace(spec, options=self._context.config.job.fill_in(spec.options))
        if not supports(wire, Feature.OVERLAPS):  # Voters of the job's release ignore these fields.
            stages = (replace(stage, overlaps=False, gathered_rows=0) for stage in spec.stages)
            spec = replace(spec, stages=tuple(stages))
        self._context.record(
            JobSubmitted(spec=spec, pack=pack, at=wall, wire=wire, logged_pack=logged_pack)
        )
        self._context.create_cutter()

    def record_cache_opened(self, changes: Sequence[str], wall: float) -> None:
        """Record that the job has looked for cached outputs.

        `changes` tells the user what differs from the last job with the same name.
        """
        if not self.has_ended:
            self._context.record(CacheOpened(changes=tuple(changes), at=wall))

    def count_calls(self, counts: CallCounts, wall: float, warning: str = "") -> None:
        """Record the current call counts of a function that has call limits."""
        if not self.has_ended:
            self._context.record(CallsCounted(counts=counts, at=wall, warning=warning))

    def end(self, phase: JobPhase, error: TaskError | None, wall: float, cause: str = "") -> None:
        """End the job without results, unless it has ended already."""
        if not self.has_ended:
            self._context.record(JobEnded(phase, results=(), error=error, at=wall, cause=cause))

    def must_delay_kill(self, wall: float) -> bool:
        """Return True if a kill must wait, because the job is committing its output."""
        return not self.has_ended and self.draft.commit.must_delay_kill(self.draft.stages, wall)

    def claim_slot(self, node: str, stage: int, now: float) -> bool:
        """Return True if an attempt that is waiting for inputs must give up its slot on `node`."""
        return self._context.trackers.offers.claim_slot(node, stage, self._liveness.alive, now)

    def has_contacted(self, node: str) -> bool:
        """Return True if this coordinator has offered the node work or received its heartbeat."""
        return node in self._context.peers
