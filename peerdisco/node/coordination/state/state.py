"""`JobState`: the replicated state of one job. This module is pure.

A job consists of stages, a stage of tasks, and each execution of a task is an attempt (`tasks.py`).
The state changes only when `transitions/` applies a log event to it. Each voter has a state that
reflects the committed log. The coordinator also has a *draft*, a copy to which it applies events
before they are committed.

The class holds the data, and answers simple questions about the job's shape. The rules are
functions that take the state as their first argument:

- `dependencies.py` decides when a stage can open, and when a task can start.
- `task_inputs.py` and `bundled_inputs.py` determine what a task reads.
- `results.py` lists the job's results, and the outputs that other jobs may read.
- `transitions/mutations.py` changes tasks, and keeps the indexes and caches consistent.
- `snapshots.py` encodes and restores the state.

Features that only some jobs use are in `parts/`.
"""

from collections.abc import Sequence
from copy import copy
from typing import Self

from msgspec.structs import replace

from peerdisco.messages import FileGroups, Input, JobSpec, Resources, Reuse
from peerdisco.node.coordination.state.caches import Caches
from peerdisco.node.coordination.state.history import JobHistory
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.node.coordination.state.parts.commit import Commit
from peerdisco.node.coordination.state.parts.failed_inputs import FailedInputs
from peerdisco.node.coordination.state.parts.items import Items
from peerdisco.node.coordination.state.parts.reservations import Reservations
from peerdisco.node.coordination.state.parts.sampling import Sampling
from peerdisco.node.coordination.state.parts.temporary import TemporaryResults
from peerdisco.node.coordination.state.task_blocks import TaskBlocks
from peerdisco.node.coordination.state.tasks import (
    Attempt,
    IdleTasks,
    JobTask,
    StageState,
    TaskKey,
    Totals,
)
from peerdisco.spec.calls.call_limits import CallCounts
from peerdisco.spec.messages.stage_messages import Grouping, StageSpec
from peerdisco.spec.messages.task_messages import TaskError
from peerdisco.spec.resources import resources_of
from peerdisco.spec.shuffle.auto_labels import count_job_labels
from peerdisco.spec.shuffle.sampling import STAGE_NAMES
from peerdisco.spec.wire_versions import Feature, supports


class JobState:
    """The stages, tasks and attempts of a job, and the event history that its users see.

    Attributes:
        spec: The job's specification, or None before `JobSubmitted`.
        logged_pack: The serialized job itself, or empty if it is stored as a blob.
        wire: The job's protocol version.
        inputs: The job's inputs, or None while none are known. For a map over items, each input is
            a batch of items.
        lacks_inputs: True while the input list is incomplete.
        stages: The stages that have been opened so far.
        attempts: The running attempts, by attempt number.
        lost_attempts: Attempts that are presumed lost, but may still report a success. Standbys
            are listed here too (`scheduling/standbys.py`).
        attempts_given: The highest attempt number that has been assigned.
        phase: The job's phase, which is ACTIVE until `JobEnded`.
        fatal_error: The reason why the job can no longer succeed. When the coordinator sees it, it
            commits `JobEnded`.
        logged_results: Small results that were written to the Raft log, and must still be stored as
            blobs.
        is_withheld: True if the job has ended but is still shown as active (`ResultsWithheld`).
        version: The number of events applied while the job was active. It serves as a logical
            clock.
        coordinators: The most recent coordinators, as (wall time of the election, node).
        lacks: A warning for each stage whose tasks no node can currently accept.
        recipe_changes: What differs from the last job of this name, or None before `CacheOpened`.
        has_overlaps: True if some stage has `overlaps`, even if reuse makes it wait.
        idle: For each stage, the tasks that are neither done nor running.
        attempts_on: For each node, the numbers of the attempts that run there.
        segments_on: The nodes that may hold segments (intermediate outputs) of the job.
        with_side_results: The tasks that have stored values with `put`.
        blocks: A cache of encoded tasks, which speeds up snapshots.
    """

    def __init__(self) -> None:
        # What was submitted.
        self.spec: JobSpec | None = None
        self.pack = ""
        self.logged_pack = b""
        self.wire = 1
        self.submitted_at = 0.0
        self.inputs: Sequence[Input] | None = None
        self.lacks_inputs = False
        self.input_nodes: tuple[str, ...] = ()
        # The work.
        self.stages: list[StageState] = []
        self.attempts: dict[int, Attempt] = {}
        self.lost_attempts: dict[int, Attempt] = {}
        self.attempts_given = 0
        # The end.
        self.phase = JobPhase.ACTIVE
        self.fatal_error: TaskError | None = None
        self.error: TaskError | None = None
        self.results: tuple[tuple[str, ...], ...] = ()
        self.logged_results: tuple[bytes, ...] = ()
        self.ended_at = 0.0
        self.is_withheld = False
        # What users are shown.
        self.history = JobHistory()
        self.version = 0
        self.coordinator = ""
        self.coordinators: list[tuple[float, str]] = []
        self.lacks: tuple[str, ...] = ()
        self.recipe_changes: tuple[str, ...] | None = None
        # Features that only some jobs use.
        self.items: Items | None = None
        self.has_overlaps = False
        self.sampling = Sampling()
        self.commit = Commit()
        self.temporary = TemporaryResults()
        self.failed_inputs = FailedInputs()
        self.reservations = Reservations()
        self.calls: dict[int, CallCounts] = {}
        # Indexes and caches, which are rebuilt when a snapshot is restored.
        self.idle: list[IdleTasks] = []
        self.attempts_on: dict[str, dict[int, None]] = {}
        self.segments_on: dict[str, None] = {}
        self.with_side_results: dict[TaskKey, None] = {}
        self.blocks = TaskBlocks()
        self.cached = Caches()

    def begin(self, spec: JobSpec, wire: int) -> None:
        """Set the job's specification, and initialize the optional features that it uses."""
        self.spec = spec
        self.wire = wire
        self.has_overlaps = any(stage.overlaps for stage in spec.stages)
        self.sampling = Sampling(spec.by_ranges)
        self.sampling.start_over(self.reuse)
        self.commit = Commit.from_spec(spec)
        self.temporary = TemporaryResults(spec.temporary)
        if spec.blocks is not None:
            self.items = Items(spec.is_open)
            self.items.add(spec.blocks)

    @property
    def is_draft(self) -> bool:
        """True if this is the coordinator's working copy, which may include uncommitted events.

        The working copy keeps no history of events or attempts, because users never see it.
        """
        return self.history.is_muted

    @property
    def ended(self) -> bool:
        return self.phase is not JobPhase.ACTIVE

    @property
    def reuse(self) -> Reuse | None:
        """The job's settings for reusing stored outputs, or None if it cannot reuse any."""
        return self.spec.reuse if self.spec and supports(self.wire, Feature.REUSE) else None

    @property
    def complete(self) -> bool:
        """True if all stages have begun and the last stage is complete."""
        if self.spec is None or self.inputs is None or len(self.stages) < len(self.spec.stages):
            return False
        if self.sampling.is_active:
            return False
        return self.stages[-1].complete if self.stages else not self.lacks_inputs

    @property
    def submitted_spec(self) -> JobSpec:
        """The job's specification, for code that runs only after `JobSubmitted`."""
        assert self.spec is not None
        return self.spec

    @property
    def stage_specs(self) -> tuple[StageSpec, ...]:
        """The specifications of all stages, including those that have not begun yet."""
        return self.spec.stages if self.spec is not None else ()

    @property
    def has_auto_partitions(self) -> bool:
        return self.spec is not None and self.spec.auto_partitions

    @property
    def partitions(self) -> int:
        """The number of partitions (labels) to which the first stage may write."""
        if not self.has_auto_partitions:
            return self.submitted_spec.partitions
        if self.reuse and self.reuse.labels:
            return self.reuse.labels
        return count_job_labels(self.submitted_spec, len(self.inputs or ()), self.wire)

    @property
    def keeps_results(self) -> bool:
        """True if the job's temporary results have become ready, and are still being served.

        This remains True while lost results are being recomputed.
        """
        return bool(self.temporary.ready_at) and not self.ended

    @property
    def has_final_totals(self) -> bool:
        """True if the results are complete or were ready, so that no loss takes progress back."""
        return self.keeps_results or self.complete

    @property
    def placed_spec(self) -> JobSpec:
        """The job's specification with automatic memory reservations added, for choosing nodes."""
        return self.reservations.apply_to(self.submitted_spec)

    def resources(self, stage: int) -> Resources:
        """Return the resources that a node must reserve for the next task of a stage."""
        return resources_of(self.placed_spec, stage)

    def reads_job_inputs(self, key: TaskKey) -> bool:
        """Return True if a task reads the job's inputs, rather than the outputs of other tasks."""
        return key[0] == 0 or self.task(key).is_scan

    def task(self, key: TaskKey) -> JobTask:
        return self.stages[key[0]].tasks[key[1]]

    def item_range(self, task: int) -> tuple[int, int]:
        """Return the number of the first item in a task's batch, and the number of items."""
        assert self.inputs is not None
        item_range = self.inputs[task].items
        assert item_range is not None
        return item_range

    def has_all_inputs(self, stage: int) -> bool:
        """Return True if `stage` is the first stage, or the stage before it is complete."""
        return stage == 0 or self.stages[stage - 1].complete

    @property
    def file_groups(self) -> tuple[FileGroups, ...]:
        """The rules for combining small input files into one task. Empty if none are combined."""
        # If failed inputs are allowed, perhaps by the cluster's default, one bad file would make
        # the job skip all files of its task.
        if self.spec is None or self.spec.options.max_failed_inputs:
            return ()
        if not supports(self.wire, Feature.FEWER_TASKS):
            return ()
        has_teams = supports(self.wire, Feature.SCAN_TEAMS)
        return tuple(rule for rule in self.spec.file_groups if has_teams or not rule.team)

    def reads_bundles(self, stage: int) -> bool:
        """Return True if `stage` has begun, and reads shuffle outputs grouped by node (bundles)."""
        return 0 < stage < len(self.stages) and self.stages[stage - 1].is_bundled

    def is_final(self, stage: int) -> bool:
        """Return True if a stage's outputs are stored as replicated blobs, not as local files."""
        last = len(self.submitted_spec.stages) - 1
        is_last = stage == last or self.commit.is_directly_after(stage)
        return is_last and not (self.temporary.is_wanted or self.sampling.is_active)

    def totals(self, stage: int) -> Totals:
        """Return the statistics of a stage's finished tasks, which are updated incrementally."""
        if stage not in self.cached.totals:
            totals = Totals()
            for number, task in enumerate(self.stages[stage].tasks):
                if task.done or task.is_reopened:
                    totals.count(number, task)
            self.cached.totals[stage] = totals
        return self.cached.totals[stage]

    def find_attempt(self, number: int) -> Attempt | None:
        """Return the running or lost attempt with this number, or None if there is neither."""
        return self.attempts.get(number) or self.lost_attempts.get(number)

    def holders(self) -> list[str]:
        """Return the nodes that run attempts of the job or may store its intermediate outputs."""
        return list({**self.attempts_on, **self.segments_on})

    def is_concurrent(self, stage: int) -> bool:
        """Return True if a stage may start before the previous stage is complete.

        This is never allowed in a job that reuses cached outputs, because a task's cache key can
        only be computed once all of its inputs exist.
        """
        spec = self.submitted_spec.stages[stage]
        return stage > 0 and (spec.concurrent or spec.overlaps) and self.reuse is None

    def overlaps(self, stage: int) -> bool:
        """Return True if a stage exists, is concurrent, and follows the rules of `overlap.py`."""
        specs = self.stage_specs
        return stage < len(specs) and specs[stage].overlaps and self.is_concurrent(stage)

    def has_task(self, stage: int, task: int) -> bool:
        return 0 <= stage < len(self.stages) and 0 <= task < len(self.stages[stage].tasks)

    def grouping(self, stage: int) -> Grouping:
        return self.submitted_spec.stages[stage].grouping

    def stage_name(self, stage: int) -> str:
        return (
            STAGE_NAMES[stage]
            if self.sampling.is_active
            else self.submitted_spec.stages[stage].name
        )

    def task_name(self, stage: int, task: int) -> str:
        return f"{self.stage_name(stage)}:{task}"

    def locate_error(self, error: TaskError, attempt: Attempt) -> TaskError:
        """Return a copy of `error` that names the attempt's stage and task."""
        return replace(error, stage=self.stage_name(attempt.stage), task=attempt.task)

    def draft(self) -> Self:
        """Return an independent working copy of the state. The copy records no event history."""
        draft = type(self)()
        for name, value in vars(self).items():
            if name not in ("history", "cached"):
                setattr(draft, name, copy(value))
        draft.history = self.history.copy_muted()
        draft.stages = [replace(stage, tasks=list(stage.tasks)) for stage in self.stages]
        draft.idle = [IdleTasks(idle.untried, idle.retries) for idle in self.idle]
        draft.attempts_on = {node: dict(numbers) for node, numbers in self.attempts_on.items()}
        return draft
