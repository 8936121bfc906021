"""Checks jobs, from their log entries to their results. The rules are in `rules/jobs.py`.

Each log entry is observed on the first voter that applies it. At the end of a run, every
acknowledged job must have ended, must still be known to the cluster, and must have left no files.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial

from peerdisco.messages import JobSpec
from peerdisco.node.assembly import Node
from peerdisco.node.coordination import JobPhase, NoSuchJob
from peerdisco.node.coordination.catalog.job_records import PREFIX
from peerdisco.node.coordination.catalog.listing import JobList
from peerdisco.node.coordination.errors import JobUnreachable
from peerdisco.node.coordination.leader.coordinator import FIRST_TERM
from peerdisco.node.coordination.replica import JobReplica
from peerdisco.node.coordination.state.contributions import describe_decisions
from peerdisco.node.coordination.state.log_events import (
    Assigned,
    AttemptEnded,
    AttemptLost,
    CoordinatorElected,
    EventBatch,
    InputsResolved,
    JobEnded,
    JobLogEntry,
    JobRestarted,
    JobSubmitted,
    LogEvent,
    NodeLost,
    OutputsLost,
    OutputsSummed,
    RangesFixed,
    ResultsWithheld,
    StageOpened,
    StageRepeated,
    StandbyAdopted,
    StandbyAssigned,
)
from peerdisco.node.coordination.state.parts.items import can_item_cause
from peerdisco.node.coordination.state.state import JobState
from peerdisco.node.coordination.state.status_messages import JobHandle, JobStatus
from peerdisco.node.runner.paths import SEGMENTS, SPOOL, job_of
from peerdisco.spec.messages.task_messages import (
    Assignment,
    Failed,
    Finished,
    InputsLost,
    MoreInputs,
    Outcome,
)
from peerdisco.worker.messages import RunTask
from peerdisco_common.codec import decode
from peerdisco_common.urls import BLOB, blob_id
from peerdisco_dht.blobs.putting import BlobInfo, PutOptions
from peerdisco_dht.tags.tags import OpId
from peerdisco_sim.checkers import taps
from peerdisco_sim.rules.histories import JobHistory
from peerdisco_sim.rules.job_model import DEAD, READY, Finish, JobModel
from peerdisco_sim.rules.jobs import JobRules, TaskKey
from peerdisco_sim.rules.kept_segments import KeptSegments
from peerdisco_sim.rules.linearizability import Linearizability, Operation, decide
from peerdisco_sim.run.arena import Checker
from peerdisco_sim.world.disk import SimDisk
from peerdisco_sim.world.processes import SimProcesses

OWNER = "simulation"
"""The owner of the simulation's own jobs, which must read all of their input."""

STATUS_TIMEOUT_S = 60.0

GARBAGE_S_MAX = 30.0
"""Leftover segments are checked only if the sweep that deletes them runs at least this often."""


class JobChecker(Checker):
    """Checks the life cycle of every job: assignments, attempts, reported states and cleanup.

    These are the rules F1, J2 to J9 and R7. The workloads check the results (J1).
    """

    def begin(self) -> None:
        self.rules = JobRules(self._fail)
        self.histories = self.undecided = 0
        self._coordinators: dict[str, str] = {}
        self._second_terms: dict[str, None] = {}
        self._jobs_without_setback: dict[str, None] = {}
        """The jobs over items that have lost no work, and so must not run any item twice."""
        self._followed: Counter[tuple[str, int]] = Counter()
        """How many input records each attempt, by job and number, received after it had started."""
        self._logged: dict[str, list[bytes]] = {}
        self._reported: dict[str, list[tuple[TaskKey, str]]] = {}
        """The output digests in the log entry that is being applied, by job."""
        self._digests: dict[tuple[str, TaskKey], str] = {}
        self._decided: dict[tuple[str, int], tuple[str, ...]] = {}
        self._stored_at: dict[str, float] = {}
        """When each job's results were last stored; the job may appear active until then."""
        self._kept = KeptSegments()
        self._arena.observe(self._observe)
        self._arena.observe(self._observe_storing)
        self._arena.observe(self._observe_ends)

    # -- listening ---------------------------------------------------------------------------

    def _observe(self, _: str, node: Node) -> None:
        me = node.identity.node_id
        directory = node.coordination.jobs

        def admitted(group: str, _recovered: object, machine: object) -> None:
            if isinstance(machine, JobReplica):
                job = group.removeprefix(PREFIX)
                taps.around(machine, "apply", partial(self._observe_apply, job, machine))

        def submitted(_: bytes) -> taps.Observer:
            def acknowledged(handle: JobHandle) -> None:
                self.rules.acknowledged(handle.name)

            return acknowledged

        def waited(name: str, **_: object) -> taps.Observer:
            before = self.rules.asked(name)

            def reported(status: JobStatus) -> None:
                self.rules.reported(name, before, status.version, status.status.value, me)
                if status.status is JobPhase.READY:
                    self.rules.called_ready(name, "its status", me)
                if any(event.message.startswith("READY") for event in status.events):
                    self.rules.called_ready(name, "its events", me)

            return reported

        def listed(listing: JobList) -> None:
            for job in listing.jobs:
                if job.status is JobPhase.READY:
                    self.rules.called_ready(job.name, "a list", me)

        taps.before(node.groups, "_admit", admitted)
        taps.around_async(
            node.runner, "run", lambda assignment, *_: self._observe_attempt(node, assignment)
        )
        taps.around_async(node.coordination.agent, "more_inputs", self._observe_more_inputs)
        taps.before(
            node.runner._pool,
            "execute",
            lambda request, *_: self._check_memory_limit(node, request),
        )
        taps.around_async(directory, "submit", submitted)
        taps.around_async(directory, "wait", waited)
        taps.around_async(directory, "list", lambda *_, **__: listed)

    def _observe_storing(self, _: str, node: Node) -> None:
        def storing(options: PutOptions, _: object) -> taps.Observer:
            def stored(blob: BlobInfo) -> None:
                self.rules.stored(options.owner, blob.id)

            return stored

        def pin(blobs: Sequence[str], *, owner: str) -> taps.Observer:
            def pinned(_: object) -> None:
                for blob in blobs:
                    self.rules.stored(owner, blob)

            return pinned

        def put(data: bytes, *, owner: str = "", **_: object) -> taps.Observer:
            def stored(_: object) -> None:
                if data in self._logged.get(owner, ()):
                    self._stored_at[owner] = self._arena.world.now

            return stored

        def replacing(*_: object, op_id: OpId | None = None, **__: object) -> taps.Observer:
            def replaced(_: object) -> None:
                # The job has replaced its output tag.
                if op_id is not None and op_id[0] in self.rules.jobs:
                    self._stored_at[op_id[0]] = self._arena.world.now

            return replaced

        taps.around_async(node.storage.tags, "replace", replacing)
        taps.around_async(node.storage.blobs, "put_bytes", put)
        taps.around_async(node.storage.blobs, "pin", pin)
        taps.around_async(node.storage.blobs, "_track_upload", storing)

    def _observe_ends(self, _: str, node: Node) -> None:
        me = node.identity.node_id
        directory = node.coordination.jobs
        taps.around_async(
            directory, "kill", lambda job, **_options: lambda _: self.rules.killed(job, me)
        )
        taps.before(directory, "purge", lambda job, **_options: self.rules.purged(job))
        taps.around_async(
            directory, "purge", lambda job, **_options: lambda _: self._kept.purged(job)
        )

    def _observe_apply(
        self, job: str, replica: JobReplica, index: int, command: bytes
    ) -> taps.Observer:
        if not self.rules.is_new(job, index):
            return lambda _: None
        for event in decode(decode(command, JobLogEntry).newer or command, EventBatch).events:
            self._apply_event(job, event)
            self._kept.applied(job, event)
            if job in self._jobs_without_setback and _is_setback(event):
                del self._jobs_without_setback[job]
                self._note(job, "setback")
        return lambda _: self._count_rare_states(job, replica.state)

    def _count_rare_states(self, job: str, state: JobState) -> None:
        self._look_for_versions(job, state)
        for stage, step in enumerate(state.stage_specs[: len(state.stages)]):
            if step.decisions and (texts := describe_decisions(state, stage)):
                self.marks["job.flipped"] += texts != self._decided.get((job, stage), texts)
                self._decided[job, stage] = texts
        if state.phase is JobPhase.READY:
            tasks = (task for stage in state.stages for task in stage.tasks)
            self.marks["job.outran"] += any(task.lost_bytes for task in tasks)

    def _look_for_versions(self, job: str, state: JobState) -> None:
        """Record each task that was rerun and has produced different outputs than before."""
        for key, digest in self._reported.pop(job, ()):
            is_taken = state.has_task(*key) and state.task(key).digest == digest
            if is_taken and digest != self._digests.setdefault((job, key), digest):
                self._digests[job, key] = digest
                self.marks["job.changed"] += 1
                self._note(job, "changed")
                self.rules.changed(job, key[0])

    def _apply_event(self, job: str, event: LogEvent) -> None:
        rules = self.rules
        match event:
            case JobSubmitted():
                self._submitted(job, event.spec)
            case CoordinatorElected():
                before = self._coordinators.setdefault(job, event.node)
                self.marks["job.taken_over"] += before != event.node
                self._coordinators[job] = event.node
                if _is_setback(event):
                    self._second_terms[job] = None
            case Assigned() | StandbyAssigned():
                self._assigned(job, event)
            case StandbyAdopted():
                self.marks["job.adopted"] += 1
                rules.adopted(job, event.attempt)
            case AttemptEnded():
                self.marks["job.inputs_lost"] += isinstance(event.outcome, InputsLost)
                if isinstance(event.outcome, Finished):
                    self.marks["job.late"] += not rules.is_running(job, event.attempt)
                    self.marks["job.result_logged"] += bool(event.outcome.logged_results)
                    self._logged.setdefault(job, []).extend(event.outcome.logged_results)
                    rules.finished(job, event.attempt)
                    if (digest := event.outcome.digest) and not rules.job(job).ended:
                        key, _ = rules.job(job).assigned[event.attempt]
                        self._reported.setdefault(job, []).append((key, digest))
                else:
                    rules.retired(job, event.attempt)
            case AttemptLost():
                self.marks["job.attempt_lost"] += 1
                rules.retired(job, event.attempt)
            case NodeLost():
                self.marks["job.node_lost"] += 1
                rules.node_lost(job, event.node)
            case JobRestarted():
                self.marks["job.restarted"] += 1
                rules.restarted(job)
            case RangesFixed() | StageRepeated():
                self.marks["job.ranges_fixed"] += isinstance(event, RangesFixed)
                self.marks["job.repeated"] += isinstance(event, StageRepeated)
                rules.restarted(job)
                self._reported.pop(job, None)
                self._digests = {key: kept for key, kept in self._digests.items() if key[0] != job}
            case OutputsSummed():
                self.marks["job.summed"] += 1
            case OutputsLost() | InputsResolved():
                pass
            case StageOpened():
                self._note(job, f"stage {event.stage}")
            case ResultsWithheld():
                rules.withheld(job)
                self._note(job, "withheld")
            case JobEnded():
                self.marks["job.killed"] += event.phase is JobPhase.KILLED
                self.marks["job.failed"] += event.phase is JobPhase.DEAD
                cause = event.error.message if event.error is not None else ""
                urls = (url for url, *_ in event.results if url.startswith(BLOB))
                blobs = [blob_id(url) for url in urls]
                rules.ended(job, event.phase.value, cause, self._arena.world.now, blobs)
                self._note(job, event.phase.value)

    def _assigned(self, job: str, event: Assigned | StandbyAssigned) -> None:
        key = (event.stage, event.task)
        now = self._arena.world.now
        if isinstance(event, StandbyAssigned):
            self.marks["job.standby"] += 1
            self.rules.standby_assigned(job, event.attempt, key, event.node, now)
        else:
            self.marks["job.backup"] += event.backup
            self.rules.assigned(job, event.attempt, key, event.node, now, backup=event.backup)

    def _submitted(self, job: str, spec: JobSpec) -> None:
        backups = spec.blocks is None if spec.options.backups is None else spec.options.backups
        paid = [number for number, stage in enumerate(spec.stages) if stage.calls]
        self.rules.submitted(
            job,
            exact=spec.owner == OWNER,
            temporary=spec.temporary,
            backups=backups,
            paid_stages=paid,
        )
        self._note(job, "submitted")
        if spec.blocks is not None and job in self._second_terms:
            # An earlier coordinator may have run items without logging them.
            self._note(job, "setback")
        elif spec.blocks is not None:
            self._jobs_without_setback[job] = None

    def _note(self, job: str, what: str) -> None:
        self._arena.recorder.note("job", f"{job}: {what}", job=job, what=what)

    def _observe_attempt(self, node: Node, assignment: Assignment) -> taps.Observer:
        me = node.identity.node_id
        job = assignment.job
        attempt = assignment.attempt
        key = (assignment.stage, assignment.task)
        # `checkers/resources.py` checks the tasks in extra slots.
        holders = node.coordination.agent.ledger.holders.values()
        throttled = {(holder.claim.name, holder.attempt) for holder in holders if holder.given_up}
        tasks = (one.assignment for one in node.runner.running() if not one.is_waiting)
        working = sum(
            not (task.is_extra or task.resources.is_run or (task.job, task.attempt) in throttled)
            for task in tasks
        )
        busy = 0 if assignment.resources.is_run or assignment.is_extra else working + 1
        self.marks["job.extra"] += assignment.is_extra
        self.rules.runs(
            job, attempt, key, me, self._arena.world.now, busy=busy, slots=node.runner.slots
        )
        self.rules.runs_on(job, attempt, node._wire)
        self.marks["job.ran_ahead"] += attempt in self.rules.job(job).ahead

        def ended(outcome: Outcome) -> None:
            if (batch := assignment.batch) is not None and isinstance(outcome, Finished):
                self.marks["items.slice_over"] += outcome.records_in < batch.count
                self.marks["items.stored"] += bool(batch.block.url)
                self.marks["items.shared"] += bool(batch.block.values)
            elif batch is not None and isinstance(outcome, Failed):
                self.marks["items.split"] += batch.count > 1 and can_item_cause(outcome.error)
            if isinstance(outcome, Finished) and not assignment.reads_job_inputs:
                self.marks["job.divided"] += assignment.share[1] > 1
                written = sum(given.records for given in assignment.inputs)
                written += assignment.bundled.records if assignment.bundled else 0
                written += self._followed[job, attempt]
                self.rules.read(job, attempt, me, outcome.records_in, written)

        return ended

    def _observe_more_inputs(self, assignment: Assignment) -> taps.Observer:
        def got(more: MoreInputs) -> None:
            self.marks["job.fed"] += bool(more.inputs)
            self.marks["job.gave_way"] += more.must_yield
            records = sum(given.records for given in more.inputs)
            self._followed[assignment.job, assignment.attempt] += records

        return got

    def _check_memory_limit(self, node: Node, request: RunTask) -> None:
        """Check that a worker's memory limit is within what its node allows per task.

        See rule J7.
        """
        default = node.config.task_memory_bytes
        allowed = int(self._arena.schedule.knobs.get("execution.memory_bytes_max", default))
        if request.memory_bytes_max > allowed:
            detail = f"{request.assignment.job}: {request.memory_bytes_max} of {allowed} bytes"
            self._fail("J7 too much memory", detail, node.identity.node_id)

    # -- at rest -----------------------------------------------------------------------------

    def waiting_for(self) -> str:
        """Describe a job that has not ended, or that has not been cleaned up.

        Returns "" if there is none. See rules J3 and J6.
        """
        for name, job in self.rules.jobs.items():
            if job.acknowledged and not job.ended:
                return f"J3: {name} has not ended"
        return next((f"J6: {left}" for left in self._left_behind()), "")

    def at_rest(self) -> None:
        """Check that no job is lost, and that the requests about each job are linearizable.

        See rules J5 and R7.
        """
        if wrong := self.waiting_for():
            self._arena.fail("J6 left behind", wrong)
        for name, history in self._arena.histories.items():
            if isinstance(history, JobHistory):
                self._judge(name, history)
        jobs = self.rules.jobs.items()
        self._check_known([name for name, job in jobs if job.acknowledged and not job.purged])

    def _judge(self, name: str, history: JobHistory) -> None:
        """Check that the clients' operations on one job are linearizable.

        The job's own end counts as one of the operations. See rule R7.
        """
        operations = history.known()
        job = self.rules.jobs.get(name.removeprefix("job "))
        if job is not None and operations:
            # A job with temporary results is ready before its last entry, which kills it.
            was_ready = job.temporary and any(operation.result == READY for operation in operations)
            phase = READY if was_ready else job.ended
            # The job died because it could not recompute its temporary results.
            if was_ready and job.ended == DEAD:
                operations = [_as_ready(operation, job.ended_at) for operation in operations]
            if phase in (READY, DEAD):
                stored_at = self._stored_at.get(name.removeprefix("job "), 0.0)
                ended_at = max(job.ended_at, stored_at) if phase == READY else job.ended_at
                operations.append(Operation(operations[0].call, ended_at, Finish(phase)))
        decision = decide(operations, JobModel())
        self.histories += 1
        self.undecided += decision.verdict is Linearizability.UNDECIDED
        if decision.verdict is Linearizability.VIOLATION:
            self._arena.fail("R7 not linearizable", f"{name}: nothing explains {decision.stuck}")

    def _check_known(self, names: list[str]) -> None:
        """Check that the cluster still knows the named jobs.

        See rule J5.

        The requests run concurrently, because each one may have to wait for a dead node.
        """
        machine = next(
            (candidate for candidate in self._arena.core if self._arena.node(candidate)), ""
        )
        node = self._arena.node(machine) if machine else None
        if node is None:
            return
        spawn = self._arena.cluster.node(machine).spawn
        for name, task in [(name, spawn(node.coordination.jobs.status(name))) for name in names]:
            try:
                self._arena.world.run_until_done(task, STATUS_TIMEOUT_S)
            except (NoSuchJob, JobUnreachable) as error:
                self._arena.fail("J5 job lost", f"{name}: {type(error).__name__}: {error}", machine)

    def _left_behind(self) -> list[str]:
        """List the groups, attempts, processes and files that finished jobs have left on nodes."""
        return [
            f"{what} on {name}"
            for name in self._arena.core
            if (node := self._arena.node(name)) is not None
            for what in self._leftovers(node, self._arena.cluster.node(name).devices)
        ]

    def _leftovers(self, node: Node, devices: Mapping[str, object]) -> list[str]:
        disk = devices["disk"]
        processes = devices["processes"]
        assert isinstance(disk, SimDisk)
        assert isinstance(processes, SimProcesses)
        ended_jobs = {name for name, job in self.rules.jobs.items() if job.ended}
        jobs = (group.removeprefix(PREFIX) for group in node.groups.names())
        leftovers = [f"the group of {job}" for job in jobs if job in ended_jobs]
        running = [entry.assignment for entry in node.runner.running()]
        leftovers += [
            f"attempt {entry.attempt} of {entry.job}"
            for entry in running
            if entry.job in ended_jobs
        ]
        pool = node.runner._pool
        lost = len(processes.running) - len(pool._idle) - len(pool._busy)
        leftovers += [f"{lost} worker processes unknown to their node"] if lost > 0 else []
        roots = {SPOOL: ended_jobs}
        if node.coordination.agent._config.garbage_interval_s <= GARBAGE_S_MAX:
            # Allow time for a sweep, since kept segments may expire at any moment.
            swept_at = node.coordination.agent._ports.wall_time() - 2 * GARBAGE_S_MAX
            roots[SEGMENTS] = ended_jobs - self._kept.jobs(swept_at)
        for root, gone in roots.items():
            jobs_on_disk = (job_of(entry) for entry in disk.files.list(root))
            leftovers += [f"{root} of {job}" for job in jobs_on_disk if job in gone]
        return leftovers


def _is_setback(event: LogEvent) -> bool:
    """Return True if a log event means that an attempt's work may have been wasted."""
    match event:
        case AttemptEnded():
            return not isinstance(event.outcome, Finished)
        case Assigned():
            return event.backup
        case CoordinatorElected():
            return event.term > FIRST_TERM
        case _:
            return isinstance(event, AttemptLost | NodeLost)


def _as_ready(operation: Operation, died_at: float) -> Operation:
    """Replace a `dead` status with `ready`, if the job died only after it had been ready.

    This applies only if `dead` was a correct response at the time.

    Such a job has lost its temporary results. The model allows a job to end only once.
    """
    is_true = operation.result == DEAD and operation.end >= died_at
    return replace(operation, result=READY) if is_true else operation
