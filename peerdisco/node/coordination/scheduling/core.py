"""`CoordinatorCore`: the scheduling decisions for one job. Start reading at `turn`.

Each job has its own Raft group, and the group's leader is the job's *coordinator*. Nodes pull work:
a node's heartbeat reports the attempts that have ended and asks for more tasks, and the response
contains its new assignments. An *offer* invites a node to send a heartbeat.

The coordinator works in *turns*. Heartbeats are queued between turns. A turn records the loss of
dead nodes, processes the queued reports, opens the stages that can start, and assigns tasks. Each
decision is a log event, which the core applies at once to its *draft*: a copy of the replicated
state that is ahead of the log. Later decisions can therefore build on earlier ones without waiting
for a commit. The driver, `leader/coordinator.py`, commits the turn's events and only then sends the
responses. (`batching.py` describes two kinds of event whose commit may be delayed.)

Suppose that A coordinates a job, and B has just finished the last map task as attempt 20:

1. B's heartbeat reports attempt 20 and asks for one task.
2. The turn records `AttemptEnded`. In the draft, the map stage is now complete.
3. The same turn records `StageOpened` for the reduce stage, and `Assigned` for attempt 21 on B.
4. The driver commits all three events as one log entry, and then sends attempt 21 to B.

If A fails and the entry is lost, B has received no response, so it repeats its report to the next
coordinator. If A fails after the commit but before the response, the next coordinator finds attempt
21 in the log. B's next heartbeat does not list that attempt, so it is recorded as lost and its task
is assigned again. In neither case does the map task run twice.

After a failed commit, nobody knows whether the events will reach the log. The draft may then be
wrong, so the core is discarded, and the next coordinator builds a new core from the log.

This module is pure: it performs no I/O, and receives the current time as an argument.
`scheduler.py` chooses which task a node receives.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from peerdisco.messages import (
    RETURNED,
    YIELDED,
    Assignment,
    ErrorKind,
    Failed,
    Finished,
    Input,
    InputsLost,
    JobSpec,
    Outcome,
    Resources,
    TaskError,
)
from peerdisco.node.coordination.scheduling.absences import Absences
from peerdisco.node.coordination.scheduling.batches import BatchCutter, checked_batch
from peerdisco.node.coordination.scheduling.batching import CommitBatcher
from peerdisco.node.coordination.scheduling.config import CoordinationConfig
from peerdisco.node.coordination.scheduling.fitness import ALL_FIT, Fitness
from peerdisco.node.coordination.scheduling.offers import Offers, Peer
from peerdisco.node.coordination.scheduling.placement import Placement
from peerdisco.node.coordination.scheduling.readiness import NodeReadiness
from peerdisco.node.coordination.scheduling.reuse import Reusable
from peerdisco.node.coordination.scheduling.scheduler import MACHINES, Choice, Scheduler
from peerdisco.node.coordination.scheduling.starvation import Starvation
from peerdisco.node.coordination.scheduling.turn import DueResponse, Turn
from peerdisco.node.coordination.state.bundles import OUTPUTS_LISTED_MAX, Bundles
from peerdisco.node.coordination.state.contributions import contributed_for
from peerdisco.node.coordination.state.disks import Disks
from peerdisco.node.coordination.state.forecasts import Forecasts
from peerdisco.node.coordination.state.giving_up import (
    NodeFaults,
    is_unloadable_everywhere,
    may_fail_all,
)
from peerdisco.node.coordination.state.history import PRINTED_MAX
from peerdisco.node.coordination.state.log_events import (
    Assigned,
    AttemptEnded,
    AttemptLost,
    CacheOpened,
    CallsCounted,
    CoordinatorElected,
    ForecastMade,
    InputsListed,
    InputsResolved,
    ItemsAdded,
    JobEnded,
    JobPhase,
    JobRestarted,
    JobSubmitted,
    LinesPrinted,
    LogEvent,
    NodeLost,
    NodesLacking,
    NodesPaused,
    OutputsLost,
    OutputsSummed,
    Printed,
    RangesFixed,
    StageOpened,
    StageRepeated,
)
from peerdisco.node.coordination.state.messages import (
    AddItems,
    Heartbeat,
    HeartbeatResponse,
    TaskReport,
)
from peerdisco.node.coordination.state.repetition import stage_to_repeat
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.tasks import (
    BY_NODE,
    LOSSES_MAX,
    Attempt,
    StageState,
    TaskKey,
    has_output,
)
from peerdisco.node.coordination.state.transitions.apply import apply
from peerdisco.spec.bundle_messages import BundleContents, Sums
from peerdisco.spec.call_limits import CallCounts
from peerdisco.spec.resources import has_own_memory, memory_limit
from peerdisco.spec.wire_versions import Feature, supports
from peerdisco_common.codec import encode
from peerdisco_common.urls import blob_url

ANY_BLOB = Input((blob_url(f"b3-{0:064}"),))
"""A placeholder input. Locating it shows how many replicas a result blob would have."""


@dataclass(slots=True)
class _Request:
    """A heartbeat that is being processed, and the parts of its response collected so far."""

    node: str
    request: Heartbeat
    assignments: list[Assignment] = field(default_factory=list)
    inputs: int = 0
    needs: tuple[Resources, ...] | None = None


class CoordinatorCore:
    """Coordinates one job, until this node loses the leadership or a commit fails.

    `locate` returns the nodes that hold an input, and `name_of` returns a node's display name. In
    all methods, `now` is the time used for timeouts, and `wall` is the timestamp for events.
    """

    def __init__(
        self,
        job: str,
        draft: JobState,
        locate: Callable[[Input], Sequence[str]],
        config: CoordinationConfig,
        now: float,
        name_of: Callable[[str], str] = str,
    ) -> None:
        self._job = job
        self._config = config
        self._draft = draft
        self._locate = locate
        self._peers: dict[str, Peer] = {}
        self._placement = Placement()
        self.readiness = NodeReadiness(draft, self._peers, config, name_of)
        self._starvation = Starvation(draft, name_of, self._placement)
        self.reusable = Reusable(draft, locate)
        self._begin_to_schedule()
        self._heartbeats: dict[str, Heartbeat] = {}
        self._batcher = CommitBatcher(draft, config)
        self._began_at = now
        self._seen: dict[str, None] = {}
        self._present: dict[str, None] = {}
        self._absences = Absences(draft, self._batcher, config)
        self._check_dead_at = now
        self._wall = 0.0
        self._able: Collection[str] = ("",)
        """The nodes that can run the job."""
        self._is_paused = False
        """Whether the job has warned that it waits for a paused node."""
        self._stranded_since: float | None = None
        """The time since which the job has had work that no node of its release can take."""
        self._lines_left = 0
        self._lines_left_until = now
        """The budget of printed lines that may still be recorded, and when it is renewed."""
        self._unreached: dict[str, dict[str, None]] = {}
        """For each node that holds outputs, the nodes that failed to read them."""
        self._faulty: dict[str, None] = {}
        """The nodes that failed a task which then succeeded on another node."""
        self._cutter = None if draft.items is None else BatchCutter(draft)
        # An earlier coordinator listed only some of the inputs, so start the list again.
        if self.wants_inputs and draft.lacks_inputs:
            self._record(InputsListed(encode(()), 0, (), True, False, draft.submitted_at))
        self._adopt_attempts(now)

    def _adopt_attempts(self, now: float) -> None:
        """Start timing the attempts that are already running, as if they had begun now."""
        for number, attempt in self._draft.attempts.items():
            self._began(number, attempt.stage, now)

    def _begin_to_schedule(self) -> None:
        """Create or reset the scheduler and the other in-memory knowledge of the job's tasks."""
        self._scheduler = Scheduler(
            self._config.scheduler, self._locate, self._placement, self.reusable
        )
        self._offers = Offers(self._job, self._draft, self._peers, self._scheduler, self._config)
        self._faults = NodeFaults()
        self._failed_sums = 0
        self._bundles: dict[int, Bundles] = {}
        """The bundles of the latest assignment of each stage."""
        self._forecasts = Forecasts(self._draft, self._config.sizes)
        self._disks = Disks(self._draft, self._config.sizes)
        self._awaiting_inputs: dict[int, None] = {}
        """The stages that have running attempts which are still waiting for inputs."""

    @property
    def ended(self) -> bool:
        """Whether the job has ended. The end may not be committed yet."""
        return self._draft.ended

    @property
    def submitted(self) -> bool:
        """Whether the job has been received. The submission may not be committed yet."""
        return self._draft.spec is not None

    @property
    def submitted_at(self) -> float:
        return self._draft.submitted_at

    @property
    def priority(self) -> int:
        return self._draft.spec.options.priority if self._draft.spec is not None else 0

    @property
    def wire(self) -> int:
        """The job's wire version. Only nodes whose highest version equals it run its tasks."""
        return self._draft.wire

    @property
    def spec(self) -> JobSpec | None:
        """The job's specification as used for placing tasks, or None before its submission."""
        return self._draft.spec and self._draft.placed_spec

    @property
    def logged_pack(self) -> bytes:
        return self._draft.logged_pack

    @property
    def attempts(self) -> Collection[int]:
        """The numbers of the running attempts, including those that are not committed yet."""
        return self._draft.attempts

    @property
    def calls(self) -> Mapping[int, CallCounts]:
        return self._draft.calls

    @property
    def wants_inputs(self) -> JobSpec | None:
        """The job's specification if the driver still has to list its inputs, otherwise None."""
        draft = self._draft
        is_open = draft.inputs is None or draft.lacks_inputs
        return draft.spec if is_open and not draft.ended and draft.items is None else None

    # Requests. Their events change the draft immediately, and a later turn commits them.

    def elected(self, event: CoordinatorElected) -> None:
        """Record a new group's first election, which can share a commit with the submission."""
        self._batcher.is_first = True
        self._record(event)

    def start(
        self, spec: JobSpec, pack: str, wall: float, *, wire: int = 1, logged_pack: bytes = b""
    ) -> None:
        """Record the job's submission, with defaults for unset options. Repeats are ignored."""
        if self._draft.spec is None:
            spec = replace(spec, options=self._config.job.fill_in(spec.options))
            self._record(JobSubmitted(spec, pack, wall, wire, logged_pack))
            self._cutter = None if self._draft.items is None else BatchCutter(self._draft)

    def add_items(self, request: AddItems, wall: float) -> None:
        """Append items to an open job. If the job is full, close it without adding them.

        A request that does not start at the current end of the items is ignored, so it is safe to
        repeat a request.
        """
        draft, items = self._draft, self._draft.items
        if items is None or not items.is_open or request.first != items.total:
            return
        if not draft.ended and not draft.complete:
            is_full = items.is_full(len(draft.inputs or ()))
            blocks = () if is_full else request.blocks
            self._record(ItemsAdded(request.first, blocks, request.close or is_full, wall))

    def resolved(self, inputs: Sequence[Input], nodes: Sequence[str], wall: float) -> None:
        """Record all of the job's inputs at once. For jobs of wire version 1 only."""
        if self._draft.inputs is None:
            self._record(InputsResolved(tuple(inputs), tuple(nodes), wall))

    @property
    def groups_by_node(self) -> bool:
        """Whether the job's first stage groups its inputs by node."""
        spec = self._draft.spec
        return bool(spec and spec.stages and spec.stages[0].grouping in BY_NODE)

    def listed(
        self, inputs: Sequence[Input], nodes: Sequence[str], wall: float, *, is_last: bool
    ) -> None:
        """Append inputs to the job's list of inputs. See `InputsListed`."""
        if self.wants_inputs is not None:
            data, is_first = encode(tuple(inputs)), self._draft.inputs is None
            self._record(InputsListed(data, len(inputs), tuple(nodes), is_first, is_last, wall))

    def cache_opened(self, changes: Sequence[str], wall: float) -> None:
        """Record the messages for the user that resulted from opening the job's cache."""
        if not self._draft.ended:
            self._record(CacheOpened(tuple(changes), wall))

    def count_calls(self, counts: CallCounts, wall: float, warning: str = "") -> None:
        if not self._draft.ended:
            self._record(CallsCounted(counts, wall, warning))

    def end(self, phase: JobPhase, error: TaskError | None, wall: float, cause: str = "") -> None:
        """End the job without results, unless it has ended already."""
        if not self._draft.ended:
            self._record(JobEnded(phase, (), error, wall, cause))

    def delays_kill(self, wall: float) -> bool:
        """Return True if a kill must wait, because the job is committing its output."""
        return not self.ended and self._draft.commit.delays_kill(self._draft.stages, wall)

    def outputs_wanted(self, stage: int, tasks: Sequence[int], lost: Sequence[str]) -> bool:
        """Schedule lost outputs of `tasks` for recomputation, for a reader outside the job.

        `lost` contains the URLs that the reader failed to read. Returns True if any task was marked
        to run again.
        """
        self._disks.wanted(stage)
        stages = self._draft.stages
        known = stages[stage].tasks if 0 <= stage < len(stages) else []
        done = {one: known[one] for one in tasks if 0 <= one < len(known) and known[one].done}
        gone = tuple(
            number
            for number, task in done.items()
            if (not task.available and self._draft.serves_readers(stage))
            or any(has_output(task, url) for url in lost)
        )
        if not gone or self._draft.ended:
            return False
        self._record(OutputsLost(stage, gone, self._wall))
        return True

    @property
    def wants_sums(self) -> tuple[int, StageState] | None:
        """The number and state of a finished stage whose outputs need summing, or None."""
        stages = () if self._draft.ended else enumerate(self._draft.stages)
        return next(((n, stage) for n, stage in stages if stage.lacks_sums and stage.is_done), None)

    def summed(self, stage: int, changes: int, sums: Sums, lost: Sequence[int]) -> None:
        """Record the sums of a stage's outputs, or mark the unreadable tasks in `lost` to rerun.

        The job fails after LOSSES_MAX consecutive failures, so that it cannot recompute forever.
        """
        self._failed_sums = self._failed_sums + 1 if lost else 0
        if self._failed_sums >= LOSSES_MAX:
            name = self._draft.task_name(stage, lost[0])
            message = (
                f"the outputs of tasks such as {name} could not be read {LOSSES_MAX} times in "
                "a row: check the disk and the network of their node"
            )
            node = self._draft.task((stage, lost[0])).holder
            self.end(JobPhase.DEAD, TaskError(ErrorKind.NODE, message, node=node), self._wall)
        elif lost:
            self._record(OutputsLost(stage, tuple(lost), self._wall))
        else:
            self._record(OutputsSummed(stage, changes, sums, self._wall))

    def bundle(self, stage: int, bundle: str) -> BundleContents:
        """Return the contents of a bundle that a stage reads. They are empty if it is unknown."""
        if not self._draft.reads_bundles(stage):
            return BundleContents((), ())
        return self._given_bundles(stage).contents(bundle)

    def _given_bundles(self, stage: int) -> Bundles:
        return self._bundles.get(stage) or self._draft.bundles(stage)

    def heartbeat(self, node: str, request: Heartbeat, now: float) -> bool:
        """Queue a node's heartbeat for the next turn, replacing any that it has queued already.

        Returns False, and ignores the heartbeat, if it is a duplicate or a later one arrived first.
        """
        peer = self._peers.setdefault(node, Peer())
        if peer.session == request.session and request.number <= peer.number:
            return False
        peer.session, peer.number, peer.heard_at = request.session, request.number, now
        if request.slots:
            peer.unserved = 0
        self._heartbeats.pop(node, None)
        self._heartbeats[node] = request
        if self._cutter is not None:
            self._cutter.has_slots(node, request.slots + len(request.running), request.need)
        self._disks.reported(node, request.usable_bytes)
        self.readiness.heard(node, request.readiness, now)
        self._starvation.heard(node, request)
        return True

    # The turn.

    def prepare(self) -> bool:
        """Build part of the shuffle bundles, so that the next `turn` does not block the loop.

        Returns True if there is more to build.
        """
        return self._draft.prepare_bundles()

    def turn(
        self, alive: Sequence[str], now: float, wall: float, fitness: Fitness = ALL_FIT
    ) -> Turn:
        """Process the queued heartbeats and due timers, and return what the driver must do.

        `alive` lists the nodes that gossip considers alive, and `fitness` says which of them can
        run this job.
        """
        able = dict.fromkeys(node for node in alive if node not in fitness.unfit)
        self._wall, self._able, self._placement.stages = wall, able, fitness.stages
        pulls, known_faulty = self._take_heartbeats(), len(self._faulty)
        # Record losses and reports before opening stages, and open stages before assigning tasks. A
        # slot that a report frees can then be refilled in the same turn.
        self._remove_dead(alive, now)
        waits = self._check_readiness(pulls, fitness, now) if fitness.candidates else ()
        for pull in pulls:
            self._reconcile(pull, fitness, now)
        self._check_faults(able, fitness, now)
        retry_at = self._check_stranded(fitness, now)
        self._advance(now)
        to_delete = self._check_disks(now)
        self._assign([pull for pull in pulls if pull.node not in fitness.unfit], able, now)
        if not self._draft.ended:
            self._report_needs(pulls if fitness.stages else (), waits, now)
            self._check_deadlock(fitness)
        offers, again_at = self._offers.choose(alive, able, now)
        offers += tuple(node for node in to_delete if node not in offers)
        offers += self.readiness.to_ask(fitness.candidates, now)
        events = self._batcher.take_due(now)
        # Heartbeats that exceeded this turn's budget need another turn immediately.
        if self._heartbeats:
            again_at = now
        elif not self._draft.ended:
            cut_at = None if self._cutter is None else self._cutter.trial_until
            dues = (again_at, retry_at, cut_at, self._check_dead_at, self._batcher.due_at)
            again_at = min(due for due in dues if due is not None)
        faulty, responses = tuple(self._faulty)[known_faulty:], tuple(map(self._respond, pulls))
        return Turn(events, responses, offers, again_at, faulty, self._batcher.is_first)

    def _check_readiness(
        self, pulls: Sequence[_Request], fitness: Fitness, now: float
    ) -> tuple[str, ...]:
        """Record readiness events, and fail the job if no node can run one of its stages.

        Returns the warnings that explain why the job is waiting, if it is.
        """
        for event in self.readiness.events((pull.request for pull in pulls), now, self._wall):
            self._record(event)
        for pull in pulls:
            if pull.node in fitness.unfit:  # the node is offered work as soon as it is fit
                self._peers[pull.node].unserved = pull.request.slots
        error, waits = self.readiness.verdict(fitness.candidates, now)
        if error is not None and not fitness.may_restart:
            self.end(JobPhase.DEAD, error, self._wall)
        return waits

    def _report_needs(self, pulls: Sequence[_Request], waits: tuple[str, ...], now: float) -> None:
        """Tell nodes which resources their next tasks need, and record why the job is waiting."""
        for pull in pulls:
            is_refused = len(pull.assignments) < pull.request.slots
            refused = pull.request.need if is_refused else None
            pull.needs = self._offers.next_needs(pull.node, refused, self._able, now)
        starved = self._starvation.warnings(self._able, now)
        lacks = waits or self._placement.lacks(self._draft.idle) or starved
        if self.reusable.is_queued and self.reusable.queue_reason:
            lacks = (self.reusable.queue_reason,)
        if lacks != self._draft.lacks:
            self._record(NodesLacking(lacks, self._wall))

    def _check_deadlock(self, fitness: Fitness) -> None:
        """Fail the job if it is deadlocked with runs, unless another node may become available."""
        may_gain_node = fitness.has_paused or fitness.has_absent
        if not may_gain_node and (deadlock := self._starvation.find_deadlock()):
            self.end(JobPhase.DEAD, TaskError(ErrorKind.USER, deadlock), self._wall)

    def _check_faults(self, able: Collection[str], fitness: Fitness, now: float) -> None:
        """Fail the job if its attempts keep failing on every node and nothing else may succeed."""
        able = self._placement.nodes(self._faults.stage, able)
        error = self._faults.verdict(able, now, self._config.all_failing_s)
        if error is None or fitness.has_paused or fitness.has_absent or fitness.may_restart:
            return
        # An attempt that has been running for a long time may still succeed, so wait for it.
        oldest = next(iter(self._draft.attempts.values()), None)
        if oldest is None or self._wall - oldest.at < self._config.rest_max_s:
            self.end(JobPhase.DEAD, error, self._wall)

    def _check_disks(self, now: float) -> Collection[str]:
        """Release outputs or warn if disks are short. Return the nodes that must delete files."""
        draft = self._draft
        is_exempt = draft.ended or not supports(draft.wire, Feature.FORECASTS)
        if is_exempt or draft.sampling.is_active or not self._disks.may_matter:
            return ()
        replicas = len(self._locate(ANY_BLOB)) or 1
        if (release := self._disks.release(self._able, replicas, now, self._wall)) is not None:
            self._record(release)
            return draft.segments_on
        if (usable_bytes := self._disks.usable_bytes(self._able, now)) is not None:
            self._warn(self._forecasts.disks(usable_bytes, replicas))
        return ()

    def _warn(self, forecasts: Sequence[str]) -> None:
        for text in forecasts if supports(self._draft.wire, Feature.FORECASTS) else ():
            self._record(ForecastMade(text, self._wall))

    def _check_stranded(self, fitness: Fitness, now: float) -> float | None:
        """Handle a job that no live node can run, and return when to check again.

        The job warns if it is waiting for a paused node. If only nodes of a newer release could run
        it, it restarts on that release after a grace period.
        """
        draft = self._draft
        if self._able or draft.ended:
            self._is_paused, self._stranded_since = False, None
            return None
        if fitness.has_paused and not fitness.may_restart and not self._is_paused:
            self._is_paused = True
            if supports(draft.wire, Feature.LIVE_EVENTS):
                self._record(NodesPaused(self._wall))
        for event in self._absences.take_back(self._present, self._wall):
            self._record(event)
        # A restart is pointless if the job is about to end, or if its results may come back.
        if draft.attempts or draft.complete or draft.fatal_error or self._absences.may_return(now):
            self._stranded_since = None
            return None
        if self._stranded_since is None:
            self._stranded_since = now
        is_due = now >= self._stranded_since + self._config.unseen_grace_s
        if is_due and fitness.may_restart and draft.wire < self._config.wire:
            self._record(JobRestarted(self._config.wire, self._wall))
            self._begin_to_schedule()
        return now + self._config.offer_interval_s

    def _take_heartbeats(self) -> list[_Request]:
        """Dequeue heartbeats, oldest first, up to a limit that keeps the turn short."""
        pulls, attempts = [], 0
        while self._heartbeats and attempts < self._config.turn_attempts_max:
            node = next(iter(self._heartbeats))
            request = self._heartbeats.pop(node)
            pulls.append(_Request(node, request))
            attempts += len(request.reports) + request.slots
        return pulls

    def needs_slot(self, node: str, stage: int, now: float) -> bool:
        """Return True if an attempt that is waiting for inputs must give up its slot on `node`."""
        return self._offers.needs_slot(node, stage, self._present, now)

    def knows(self, node: str) -> bool:
        """Return True if this core has sent the node an offer or received its heartbeat."""
        return node in self._peers

    def _record(self, event: LogEvent) -> None:
        """Apply an event to the draft immediately, and queue it to be committed."""
        apply(self._draft, event)
        self._batcher.events.append(event)

    def _remove_dead(self, alive: Sequence[str], now: float) -> None:
        """Record the loss of dead nodes that run attempts or hold outputs of the job.

        A node that this coordinator has never seen alive is given a grace period, because the job's
        log or a heartbeat may mention a node before gossip does.
        """
        present = dict.fromkeys(alive)
        if present == self._present and now < self._check_dead_at:
            return
        for node in present:
            if node not in self._present and node in self._peers:
                self._peers[node].offered_at = float("-inf")  # it may have restarted
        self._present, self._check_dead_at = present, now + self._config.unseen_grace_s
        self._seen.update(present)
        self._absences.note(present, now)
        # No node could recompute the results, so wait for their holders (see `absences.py`).
        if not self._able and self._draft.complete and self._absences.may_return(now):
            return
        for node in self._draft.holders():
            if self._is_dead(node) or (node not in present and self._overdue(node, now)):
                self._record(NodeLost(node, self._wall))

    def _is_dead(self, node: str) -> bool:
        """Return True if this core has seen the node alive, and gossip no longer lists it."""
        return node in self._seen and node not in self._present

    def _overdue(self, node: str, now: float) -> bool:
        """Return True if the node has sent this core no heartbeat for `unseen_grace_s`."""
        peer = self._peers.get(node)
        heard_at = self._began_at if peer is None else max(peer.heard_at, self._began_at)
        return now - heard_at >= self._config.unseen_grace_s

    def _reconcile(self, pull: _Request, fitness: Fitness, now: float) -> None:
        """Record a node's reports, and mark as lost any attempts that it should have but lacks."""
        request = pull.request
        self._take_lines(request.printed, now)
        self._scheduler.progressed(pull.node, {one.attempt: one.records_in for one in request.live})
        draft = self._draft
        for report in request.reports:
            number, outcome = report.attempt, report.outcome
            # An attempt that was declared lost may still report. A report of any other unknown
            # attempt, such as a repeated report, records nothing.
            attempt = draft.attempts.get(number) or draft.lost_attempts.get(number)
            stage, size, records = None, None, 0
            batch = self._unfinished_batch(attempt)
            if batch is not None and isinstance(outcome, Finished):
                outcome = checked_batch(outcome, draft.item_range(batch)[1])
            if attempt is not None and isinstance(outcome, Finished):
                # A restored output must not count towards the stage's median duration.
                stage, size = attempt.stage, None if outcome.made_by else outcome.bytes_in
                if draft.reads_job_inputs((stage, attempt.task)):
                    records = outcome.records_in
                self._compare(attempt)
                self._record(AttemptEnded(number, outcome, self._wall, *self._times(report)))
                if not (draft.ended or draft.sampling.is_active or draft.items):
                    self._warn(self._forecasts.task_finished(stage, outcome))
            elif attempt is not None:
                if not draft.reads_job_inputs((attempt.stage, attempt.task)):
                    outcome = self._without_doubtful(attempt, self._unbundled(attempt, outcome))
                self._record(AttemptEnded(number, outcome, self._wall, *self._times(report)))
                self._check_hopeless(attempt, outcome)
                if may_fail_all(outcome) and not fitness.has_absent:
                    self._scheduler.failed(draft, (attempt.stage, attempt.task), now)
            if attempt is not None:
                self._faults.note(pull.node, outcome, now, attempt.stage)
                self._disks.ended(attempt.stage, outcome)
            if batch is not None and self._cutter is not None and draft.task((0, batch)).done:
                self._cutter.done(batch, outcome, self._able)
            self._scheduler.ended(number, stage, now, size, records)
        # The node may have restarted, or never received an assignment. Without this check, the job
        # would wait for an attempt that nobody is running.
        known = dict.fromkeys(request.running)
        for number in list(draft.attempts_on.get(pull.node, ())):
            if number not in known:
                self._record(AttemptLost(number, "its node does not know this attempt", self._wall))

    def _unfinished_batch(self, attempt: Attempt | None) -> int | None:
        """Return the attempt's task number if the task is an unfinished batch, otherwise None."""
        if attempt is None or self._cutter is None or self._draft.task((0, attempt.task)).done:
            return None
        return attempt.task

    def _times(self, report: TaskReport) -> tuple[float, float]:
        """Convert a report's relative start and end times to timestamps on this node's clock."""
        if not report.began_s:
            return 0.0, 0.0
        return self._wall - report.began_s, self._wall - report.ended_s

    def _compare(self, attempt: Attempt) -> None:
        """Mark as faulty the other nodes that failed the task of this successful attempt.

        Nodes are blamed only if every failure was of a kind that a machine can cause.
        """
        task = self._draft.task((attempt.stage, attempt.task))
        if task.failures and not task.done and all(kind in MACHINES for kind in task.failures):
            self._faulty.update((node, None) for node in task.failed_on if node != attempt.node)

    def _take_lines(self, printed: Sequence[Printed], now: float) -> None:
        """Record newly printed lines, up to PRINTED_MAX per second. The rest are only counted."""
        draft, new_lines = self._draft, []
        if now >= self._lines_left_until:
            self._lines_left, self._lines_left_until = PRINTED_MAX, now + 1.0
        is_live = supports(draft.wire, Feature.LIVE_EVENTS)
        for one in filter(draft.has_new_lines, printed if is_live else ()):
            lines = one.lines[max(0, len(one.lines) - self._lines_left) :]
            self._lines_left -= len(lines)
            new_lines.append(Printed(one.attempt, one.first + len(one.lines) - len(lines), lines))
        if new_lines:
            self._record(LinesPrinted(tuple(new_lines), self._wall))

    def _check_hopeless(self, attempt: Attempt, outcome: Outcome) -> None:
        """Fail the job if this failure shows that no node has the memory or libraries it needs."""
        if not isinstance(outcome, Failed):
            return
        draft, error, reason = self._draft, outcome.error, None
        able = self._placement.nodes(attempt.stage, self._able)
        self.readiness.is_changed |= error.reserve_bytes > 0  # other nodes may fit the stage now
        if error.out_of_memory:
            reason = draft.out_of_memory(attempt, error, len(able))
        elif is_unloadable_everywhere(draft.task((attempt.stage, attempt.task)), error, able):
            reason = draft.attributed(attempt, error)
        if reason is not None:
            self.end(JobPhase.DEAD, reason, self._wall)

    def _unbundled(self, attempt: Attempt, outcome: Outcome) -> Outcome:
        """Translate the unreachable bundles in an outcome into the tasks that produced them.

        Tasks whose outputs are already known to be lost are left out.
        """
        draft = self._draft
        if not isinstance(outcome, InputsLost) or not draft.reads_bundles(attempt.stage):
            return outcome
        before, bundles = draft.stages[attempt.stage - 1].tasks, self._given_bundles(attempt.stage)
        unreached = [number for one in outcome.bundles for number in bundles.held(one, before)]
        lost = (n for n in outcome.producers if 0 <= n < len(before) and before[n].available)
        return InputsLost((*lost, *unreached), (*outcome.unreached, *unreached))

    def _without_doubtful(self, attempt: Attempt, outcome: Outcome) -> Outcome:
        """Remove from an outcome the lost inputs that may be unreachable only from this node.

        Recomputing inputs can cost as much as their whole stage. They count as lost only once a
        second node fails to reach their holder, or the task has lacked inputs `unreached_max`
        times. If the holder has died, gossip reports that separately.
        """
        if not isinstance(outcome, InputsLost) or not outcome.unreached:
            return outcome
        if outcome in (YIELDED, RETURNED):
            return outcome
        before = self._draft.stages[attempt.stage - 1].tasks
        task = self._draft.task((attempt.stage, attempt.task))
        may_retry = task.starved < self._config.unreached_max
        doubtful: dict[int, None] = {}
        for number in outcome.unreached:
            if 0 <= number < len(before):
                missed_by = self._unreached.setdefault(before[number].holder, {})
                missed_by[attempt.node] = None
                if may_retry and len(missed_by) == 1:
                    doubtful[number] = None
        return InputsLost(tuple(one for one in outcome.producers if one not in doubtful))

    def _began(self, attempt: int, stage: int, now: float) -> None:
        """Start timing an attempt for speculative execution, unless it is waiting for inputs."""
        if self._draft.gains_inputs(stage):
            self._awaiting_inputs[stage] = None
        else:
            self._scheduler.started(attempt, now)

    def _advance(self, now: float) -> None:
        """Open the stages that can be opened, and end the job if it is complete or has failed."""
        draft = self._draft
        for number in [one for one in self._awaiting_inputs if not draft.gains_inputs(one)]:
            del self._awaiting_inputs[number]
            self._scheduler.inputs_complete(draft, number, now)
        if draft.ended:
            return
        if draft.inputs is None:
            self._cut_batches(now)
        if draft.fatal_error is None and (stage := stage_to_repeat(draft)) is not None:
            self._record(StageRepeated(self._wall, stage))
            self._begin_to_schedule()
            self._adopt_attempts(now)
        while draft.fatal_error is None and (stage := draft.next_stage) is not None:
            self._record(StageOpened(stage, self._wall))
        self._cut_batches(now)
        if draft.fatal_error is None and (ranges := draft.sampling.found(draft.stages)) is not None:
            self._record(RangesFixed(ranges, self._wall))
            self._begin_to_schedule()
            self._advance(now)
            return
        if draft.fatal_error is not None:
            self._record(JobEnded(JobPhase.DEAD, (), draft.fatal_error, self._wall))
        elif draft.complete and not draft.keeps_results:
            self._record(JobEnded(JobPhase.READY, draft.final_results(), None, self._wall))

    def _cut_batches(self, now: float) -> None:
        if self._cutter is not None and self._draft.fatal_error is None:
            event = self._cutter.next_event(self._able, now, self._wall)
            if event is not None:
                self._record(event)

    def _assign(self, pulls: Sequence[_Request], alive: Collection[str], now: float) -> None:
        """Assign tasks to the nodes that requested them, round-robin, one task at a time.

        A node that gossip considers dead receives no tasks, because they would immediately count as
        lost. It is offered work again when it returns.
        """
        asking = []
        for pull in pulls:
            if self._is_dead(pull.node):
                self._peers[pull.node].unserved = pull.request.slots
            elif pull.request.slots > 0 and pull.request.wire == self._draft.wire:
                asking += [pull] if self.readiness.allows(pull.request) else []
        while asking and not self._draft.ended:
            served = []
            for pull in asking:
                choice = self._scheduler.choose(
                    self._draft, pull.node, alive=alive, now=now, need=pull.request.need
                )
                if choice.task is None or self._has_enough(pull, choice.task[0]):
                    missing = pull.request.slots - len(pull.assignments)
                    self._peers[pull.node].unserved = missing
                    continue
                given = self._assignment(choice, choice.task, pull.node, now)
                self._cut_batches(now)
                pull.assignments.append(given)
                pull.inputs += len(given.inputs)
                missing = pull.request.slots - len(pull.assignments)
                # Limit the size of the response. The node is offered the remaining tasks later.
                if pull.inputs >= self._config.answer_inputs_max:
                    self._peers[pull.node].unserved = missing
                elif missing:
                    served.append(pull)
            asking = served

    def _has_enough(self, pull: _Request, stage: int) -> bool:
        """Return True if the node should receive no more tasks of this stage in this response.

        A node may request several tasks per slot. It receives only one per slot until a task of the
        stage has finished, because the tasks might be long.
        """
        has_grown = stage in self._draft.reservations.by_stage
        if has_grown and pull.request.need != self._draft.need(stage):
            # The node asked before the stage's need grew, so it would reserve too little.
            return True
        width, running = max(1, pull.request.width), len(pull.request.running)
        # These attempts occupy their slots while they wait for inputs, and would block any tasks
        # queued behind them.
        if self._draft.gains_inputs(stage):
            return len(pull.assignments) >= (pull.request.slots + running) // width - running
        slots = -(-pull.request.slots // width)
        return len(pull.assignments) >= slots and not self._scheduler.knows_pace(stage)

    def _assignment(self, choice: Choice, key: TaskKey, node: str, now: float) -> Assignment:
        """Record a new attempt of a task on `node`, and return the assignment to send."""
        draft = self._draft
        assert draft.spec is not None
        stage, task = key
        number = self._batcher.next_attempt
        given = draft.first_inputs(key)
        if draft.reads_bundles(stage):
            self._bundles[stage] = draft.bundles(stage)
        self._record(Assigned(stage, task, number, node, self._wall, choice.backup))
        self._began(number, stage, now)
        stored, cache = self.reusable.for_attempt(key)
        return Assignment(
            job=self._job,
            pack=draft.pack,
            stage=stage,
            stage_name=draft.spec.stages[stage].name,
            task=task,
            attempt=number,
            label=draft.task(key).label,
            inputs=given.inputs if self._cutter is None else (),
            partitions=draft.partitions,
            final=draft.is_final(stage),
            wire=draft.wire,
            timeout_s=draft.spec.options.timeout_s or 0.0,
            memory_bytes=memory_limit(draft.spec, stage),
            missing=given.missing,
            logged_bytes_max=draft.logged_bytes_max(stage),
            indexed=supports(draft.wire, Feature.CHECKSUMS) and not draft.is_final(stage),
            sample_keys=draft.sample_keys,
            ranges="" if stage else draft.sampling.ranges or "",
            bundled=draft.bundled(key),
            outputs_listed_max=OUTPUTS_LISTED_MAX if draft.may_bundle(stage) else 0,
            batch=None if self._cutter is None else self._cutter.batch(task),
            resources=draft.need(stage),
            has_own_memory=has_own_memory(draft.spec, stage),
            queued_s_max=self._queued_s_max(stage),
            stored=stored,
            cache=cache,
            partitioned_into=self.reusable.partitioned_into.get(stage, 0),
            writes_output=bool(draft.spec.output) and draft.is_final(stage),
            findings=draft.findings_for(stage),
            is_repeated=bool(draft.stages[stage].findings),
            is_scan=draft.task(key).is_scan,
            is_alone=draft.is_alone(key),
            share=draft.task(key).share,
            contributed=contributed_for(draft, stage),
            env=draft.spec.options.env,
            secrets=draft.spec.options.secrets,
            put_version=max((one.put_version for one in draft.stages[:stage]), default=0),
        )

    def _queued_s_max(self, stage: int) -> float:
        """Return how long a node may queue a task of this stage before handing it back."""
        if not supports(self._draft.wire, Feature.RESOURCES):
            return 0.0
        is_backed = self._draft.has_backups(stage) and not self._placement.stages
        return self._config.queued_backed_s_max if is_backed else self._config.queued_s_max

    def _respond(self, pull: _Request) -> DueResponse:
        """Build the response to a heartbeat, from the draft as it is at the end of the turn."""
        draft = self._draft
        unwanted = [
            number
            for number in pull.request.running
            if number not in draft.attempts and number not in draft.lost_attempts
        ]
        # While events are uncommitted, the node must keep its reports and send them again. They
        # would otherwise be lost if this coordinator failed.
        keep = bool(self._batcher.events and (pull.request.reports or pull.request.printed))
        is_over = draft.ended and not (draft.keeps_stages or draft.resumable_until)
        released = tuple(
            (n, stage.released) for n, stage in enumerate(draft.stages) if stage.released
        )
        response = HeartbeatResponse(
            tuple(pull.assignments),
            tuple(unwanted),
            is_over,
            keep,
            released,
            draft.stages_over,
            pull.needs,
            self.readiness.requirements_for(pull.node),
            draft.ended and not is_over,
            self._starvation.blocked_run,
        )
        return DueResponse(pull.node, pull.request.session, pull.request.number, response)
