"""`JobState`: the replicated state of one job. This module is pure.

A job consists of stages, a stage of tasks, and each execution of a task is an attempt (`tasks.py`).
The state changes only when `transitions/` applies a log event to it. Each voter has a state that
reflects the committed log. The coordinator also has a *draft*, a copy to which it applies events
before they are committed.

Features that only some jobs use are in `parts/`. `snapshots.py` defines the stored form.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from copy import copy
from dataclasses import dataclass, field
from typing import Self

import msgspec

from peerdisco.messages import (
    LOGGED_BYTES_MAX,
    FileGroups,
    Grouping,
    Input,
    JobSpec,
    MoreInputs,
    Resources,
    Reuse,
    StageSpec,
    TaskError,
)
from peerdisco.node.coordination.state.bundles import Bundles
from peerdisco.node.coordination.state.giving_up import out_of_memory
from peerdisco.node.coordination.state.history import JobHistory
from peerdisco.node.coordination.state.input_list import InputList
from peerdisco.node.coordination.state.kept_outputs import (
    KeptOutput,
    KeptOutputs,
    ended_by,
    output_urls,
)
from peerdisco.node.coordination.state.log_events import JobPhase, Printed
from peerdisco.node.coordination.state.messages import AttemptState, InputsRequest, TaskAttempt
from peerdisco.node.coordination.state.parts.commit import Commit
from peerdisco.node.coordination.state.parts.failed_inputs import FailedInputs
from peerdisco.node.coordination.state.parts.items import Items
from peerdisco.node.coordination.state.parts.reservations import Reservations
from peerdisco.node.coordination.state.parts.sampling import Sampling
from peerdisco.node.coordination.state.parts.temporary import TemporaryResults
from peerdisco.node.coordination.state.snapshots import (
    JobSnapshot,
    pieces,
    read_fields,
    write_fields,
)
from peerdisco.node.coordination.state.task_blocks import TaskBlocks
from peerdisco.node.coordination.state.tasks import (
    PAST_MAX,
    READING_ALL,
    Attempt,
    Idle,
    JobTask,
    StageState,
    TaskKey,
    Totals,
    holds_segments,
    output_as_inputs,
    sources_of,
)
from peerdisco.spec.auto_labels import label_count
from peerdisco.spec.bundle_messages import Bundled
from peerdisco.spec.call_limits import PAUSED_TASKS_FACTOR, CallCounts
from peerdisco.spec.contributions import Gathered
from peerdisco.spec.findings import Findings, joined
from peerdisco.spec.resources import memory_limit, resources_of
from peerdisco.spec.sampling import STAGE_NAMES
from peerdisco.spec.stage_inputs import HAND_OVER, read_later
from peerdisco.spec.timing import Timing
from peerdisco.spec.wire_versions import Feature, supports
from peerdisco.spec.written_output import MANIFEST
from peerdisco_common.codec import decode

LOGGING_TASKS_MAX = 16
"""Larger stages keep their results out of the log, or the coordinator would be a bottleneck."""


@dataclass(slots=True)
class Caches:
    """Values that are computed from a state on first use. A new draft starts with empty caches.

    Attributes:
        grouped: For each concurrent stage, its task numbers by (label, node).
        bundles: For each stage, the bundles that it reads, and the producers that have finished
            since the bundles were last updated.
        putters: For each (stage, key), the tasks that stored the key, in order (`side_results.py`).
        contributions: The contributions that each stage receives (`contributions.py`).
        common_inputs: For each stage, hashes of the inputs that its tasks share (`task_keys.py`).
        equal_tasks: For each stage, a numbering of the tasks with equal inputs (`task_keys.py`).
    """

    totals: dict[int, Totals] = field(default_factory=dict)
    grouped: dict[int, dict[tuple[int, str], int]] = field(default_factory=dict)
    bundles: dict[int, tuple[Bundles, dict[int, None]]] = field(default_factory=dict)
    putters: dict[tuple[int, str], dict[int, None]] | None = None
    contributions: dict[int, dict[str, Gathered]] = field(default_factory=dict)
    common_inputs: dict[int, tuple[bytes, bytes]] = field(default_factory=dict)
    equal_tasks: dict[int, tuple[dict[bytes, int], list[int]]] = field(default_factory=dict)


class JobState:
    """The stages, tasks and attempts of a job, and the event history that its users see.

    Attributes:
        spec: The job's specification, or None before `JobSubmitted`.
        logged_pack: The job pack itself, or empty if it is stored as a blob.
        wire: The job's wire version.
        inputs: The job's inputs, or None while none are known. For a job over items, each input is
            a batch of items.
        lacks_inputs: True while the input list is incomplete.
        stages: The stages that have been opened so far.
        attempts: The running attempts, by attempt number.
        lost_attempts: Attempts that are presumed lost, but may still report a success.
        attempts_given: The highest attempt number that has been assigned.
        phase: The job's phase, which is ACTIVE until `JobEnded`.
        fatal_error: The reason why the job can no longer succeed. When the coordinator sees it, it
            commits `JobEnded`.
        logged_results: Small results that travelled in the log, and must be stored as blobs.
        is_withheld: True if the job has ended but is still shown as active (`ResultsWithheld`).
        version: The number of events applied while the job was active. It serves as a logical
            clock.
        coordinators: The most recent coordinators, as (wall time of the election, node).
        lacks: A warning for each stage whose tasks no node can currently accept.
        recipe_changes: What differs from the last job of this name, or None before `CacheOpened`.
        idle: For each stage, the tasks that are neither done nor running.
        attempts_on: For each node, the numbers of the attempts that run there.
        segments_on: The nodes that may hold segments (intermediate outputs) of the job.
        with_side_results: The tasks that have stored side results.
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
        self.sampling = Sampling()
        self.commit = Commit()
        self.temporary = TemporaryResults()
        self.failed_inputs = FailedInputs()
        self.reservations = Reservations()
        self.calls: dict[int, CallCounts] = {}
        # Indexes and caches, which are rebuilt when a snapshot is restored.
        self.idle: list[Idle] = []
        self.attempts_on: dict[str, dict[int, None]] = {}
        self.segments_on: dict[str, None] = {}
        self.with_side_results: dict[TaskKey, None] = {}
        self.blocks = TaskBlocks()
        self.cached = Caches()

    def begin(self, spec: JobSpec, wire: int) -> None:
        """Set the job's specification, and initialize the optional features that it uses."""
        self.spec, self.wire = spec, wire
        self.sampling = Sampling(spec.by_ranges)
        self.sampling.start_over(self.reuse)
        self.commit = Commit.of(spec)
        self.temporary = TemporaryResults(spec.temporary)
        if spec.blocks is not None:
            self.items = Items(spec.is_open)
            self.items.add(spec.blocks)

    @property
    def is_draft(self) -> bool:
        """True for a draft, which skips the bookkeeping that only users and snapshots need."""
        return self.history.is_muted

    @property
    def ended(self) -> bool:
        return self.phase is not JobPhase.ACTIVE

    @property
    def sample_keys(self) -> int:
        return self.sampling.keys_max(self.stages, self.partitions)

    @property
    def reuse(self) -> Reuse | None:
        """The job's settings for reusing stored outputs, or None if it cannot reuse any."""
        return self.spec.reuse if self.spec and supports(self.wire, Feature.REUSE) else None

    @property
    def next_stage(self) -> int | None:
        """The number of the stage that can be opened now, or None."""
        if self.spec is None or self.inputs is None or len(self.stages) == len(self.spec.stages):
            return None
        number = len(self.stages)
        if number == 0:
            needs_all = not self.grows or self.has_auto_partitions
            return None if self.lacks_inputs and needs_all else 0
        if number == self.commit.stage:
            # The commit stage publishes the output, so no earlier task may still be running.
            is_settled = all(stage.complete for stage in self.stages)
            return number if is_settled and not self.sampling.is_active else None
        may_open = self.is_concurrent(number) or self.stages[number - 1].complete
        return number if may_open else None

    @property
    def complete(self) -> bool:
        """True if all stages are open and the last stage is complete."""
        if self.spec is None or self.inputs is None or len(self.stages) < len(self.spec.stages):
            return False
        if self.sampling.is_active:
            return False
        return self.stages[-1].complete if self.stages else not self.lacks_inputs

    @property
    def stages_over(self) -> tuple[int, ...]:
        """The stages whose persistent worker processes are no longer needed, barring losses."""
        maps_follow = self.sampling.is_active and not self.ended
        if maps_follow or not supports(self.wire, Feature.PER_PROCESS):
            return ()
        return tuple(n for n, stage in enumerate(self.stages) if self.ended or stage.is_done)

    @property
    def grows(self) -> bool:
        """True if the first stage can gain a task per input while inputs are still being listed."""
        is_split = self.grouping(0) is Grouping.SPLIT and not self.sampling.is_active
        is_regrouped = read_later(self.steps) or self.file_groups
        return is_split and isinstance(self.inputs, InputList) and not is_regrouped

    @property
    def steps(self) -> tuple[StageSpec, ...]:
        """The specifications of all stages, including those that are not open yet."""
        return self.spec.stages if self.spec is not None else ()

    @property
    def has_auto_partitions(self) -> bool:
        return self.spec is not None and self.spec.auto_partitions

    @property
    def partitions(self) -> int:
        """The number of labels that the first stage may write."""
        assert self.spec is not None
        if not self.has_auto_partitions:
            return self.spec.partitions
        fixed = self.reuse and self.reuse.labels
        return fixed or label_count(len(self.inputs or ()), self.file_groups)

    @property
    def is_kept(self) -> bool:
        """True if the job is finished, but archiving waits because its outputs stay readable."""
        return self.keeps_results or self.keeps_stages

    @property
    def keeps_results(self) -> bool:
        """True if the job has become ready with temporary results, and is still serving them.

        This remains True while lost results are being recomputed.
        """
        return bool(self.temporary.ready_at) and not self.ended

    @property
    def is_at_limit(self) -> bool:
        """True if the job is running as many attempts as its `max_cores` option allows."""
        limit = self.spec.options.max_cores if self.spec is not None else 0
        has_paused_hosts = 0 in self.calls and self.calls[0].has_paused_hosts
        if has_paused_hosts and self.spec is not None and self.spec.calls[0].implies_max_cores:
            limit *= PAUSED_TASKS_FACTOR
        return 0 < limit <= len(self.attempts)

    @property
    def placed_spec(self) -> JobSpec:
        """The specification for placing tasks, including automatic memory reservations."""
        assert self.spec is not None
        return self.reservations.applied_to(self.spec)

    def need(self, stage: int) -> Resources:
        """Return the resources that a node must reserve for the next task of a stage."""
        return resources_of(self.placed_spec, stage)

    def has_backups(self, stage: int) -> bool:
        """Return True if slow attempts of a stage may be duplicated by speculative execution."""
        assert self.spec is not None
        if any(one.calls for one in self.spec.stages[stage : stage + 1]):
            return False
        if (wanted := self.spec.options.backups) is not None:
            return wanted
        return self.items is None and not resources_of(self.spec, stage).gpus

    def may_lack(self, attempt: Attempt) -> bool:
        """Return True if the job may skip the input of this attempt's task, should it fail."""
        may_skip = supports(self.wire, Feature.RETRIES) and not self.items
        is_reader = self.reads_job_inputs((attempt.stage, attempt.task))
        if not is_reader or self.spec is None or not may_skip:
            return False
        if self.temporary.ready_at and supports(self.wire, Feature.CHECKSUMS):
            return False  # Results that clients have seen as ready must not shrink.
        scanned = self.task((attempt.stage, attempt.task)).scanned
        if scanned is not None and self.inputs and self.inputs[scanned].name.startswith(HAND_OVER):
            return False  # This task reads all rows of its query.
        has_one = attempt.stage > 0 or self.grouping(0) is Grouping.SPLIT
        return has_one and bool(self.spec.options.max_failed_inputs)

    def reads_job_inputs(self, key: TaskKey) -> bool:
        return key[0] == 0 or self.task(key).is_scan

    def findings_for(self, stage: int) -> Findings:
        """Return the schema updates of the stages up to and including `stage`.

        Later stages are excluded, so that a task that runs again sees what it saw the first time.
        """
        return joined(one.findings for one in self.stages[: stage + 1])

    def task(self, key: TaskKey) -> JobTask:
        return self.stages[key[0]].tasks[key[1]]

    def has_failed(self, key: TaskKey) -> bool:
        """Return True if an unfinished task of an ended job should be shown as failed.

        That is the case if it caused the job's error, or if its last attempt failed.
        """
        task, error = self.task(key), self.error
        if not self.ended or task.done:
            return False
        if error is not None and (error.stage, error.task) == (self.stage_name(key[0]), key[1]):
            return bool(task.attempts)
        return bool(task.past) and task.past[-1].state is AttemptState.FAILED

    def item_range(self, task: int) -> tuple[int, int]:
        """Return the number of the first item in a task's batch, and the number of items."""
        assert self.inputs is not None
        found = self.inputs[task].items
        assert found is not None
        return found

    def has_all_inputs(self, stage: int) -> bool:
        return stage == 0 or self.stages[stage - 1].complete

    def ready(self, key: TaskKey) -> bool:
        """Return True if all tasks whose outputs this task reads are done."""
        stage, number = key
        if self.has_all_inputs(stage):
            return True
        if self.grouping(stage) in READING_ALL or self.gains_inputs(stage):
            return False
        if self.stages[stage].is_outdated:
            return False
        producers = self.stages[stage - 1].tasks
        return all(producers[producer].done for producer, _ in self.task((stage, number)).sources)

    def waits_for_all(self, stage: int) -> bool:
        """Return True if no task of a stage can start until the previous stage is complete."""
        is_reading_all = self.grouping(stage) in READING_ALL and not self.gains_inputs(stage)
        return is_reading_all and not self.has_all_inputs(stage)

    def gains_inputs(self, stage: int) -> bool:
        """Return True if a concurrent stage's existing tasks may still receive more inputs."""
        is_growing = self.is_concurrent(stage) and self.stages[stage].is_growing
        return is_growing and self.grouping(stage) is not Grouping.SPLIT

    def may_begin(self, key: TaskKey) -> bool:
        """Return True if an idle task may be assigned now."""
        stage, number = key
        return self.ready(key) or (
            number in self.idle[stage].untried and self.may_begin_early(stage)
        )

    def may_begin_early(self, stage: int) -> bool:
        """Return True if a stage's untried tasks may start before all their inputs exist.

        Such attempts occupy slots while they wait for their producers. To avoid a deadlock, they
        may only start when no task of an earlier stage still needs a slot.
        """
        return (
            self.gains_inputs(stage)
            and not self.stages[stage - 1].is_growing
            and not self.stages[stage].is_outdated
            and not any(map(len, self.idle[:stage]))
            and bool(self.idle[stage].untried)
        )

    @property
    def file_groups(self) -> tuple[FileGroups, ...]:
        """The rules for combining small files into one task, or none if they cannot be used."""
        # If failed inputs are allowed, perhaps by the cluster's default, one bad file would make
        # the job skip all files of its task.
        if self.spec is None or self.spec.options.max_failed_inputs:
            return ()
        return self.spec.file_groups if supports(self.wire, Feature.FEWER_TASKS) else ()

    def is_alone(self, key: TaskKey) -> bool:
        """Return True if a task receives all the data that is shuffled to its stage.

        This can only change when the outputs of earlier stages change, and then the task is rerun.
        """
        stage, _ = key
        is_shuffled = self.grouping(stage) is Grouping.GROUP_LABEL
        is_only_task = len(self.stages[stage].tasks) == 1
        return is_shuffled and is_only_task and not self.reads_job_inputs(key)

    def inputs_of(self, key: TaskKey) -> tuple[Input, ...]:
        """Return the inputs of a ready task. If they are bundled, the result is empty."""
        assert self.ready(key), "a task that receives only part of its inputs would lose records"
        if self.reads_job_inputs(key):
            assert self.inputs is not None
            return tuple(self.inputs[number] for number in self.task(key).input_numbers)
        if key[0] == self.commit.stage:
            return self.commit.inputs(self.stages)
        if self.reads_bundles(key[0]):
            return ()
        before, reads_all = self.stages[key[0] - 1], self.grouping(key[0]) in READING_ALL
        return self._outputs_for(key, before.numbers if reads_all else range(len(before.tasks)))

    def may_bundle(self, stage: int) -> bool:
        """Return True if the next stage could read this stage's outputs as bundles."""
        assert self.spec is not None
        is_last = stage + 1 == len(self.spec.stages)
        if is_last or self.is_final(stage) or not supports(self.wire, Feature.BUNDLES):
            return False
        return self.grouping(stage + 1) in READING_ALL and not self.is_concurrent(stage + 1)

    def reads_bundles(self, stage: int) -> bool:
        return 0 < stage < len(self.stages) and self.stages[stage - 1].is_bundled

    def prepare_bundles(self) -> bool:
        """Do one step of building the bundles for idle tasks, and return True if more remain."""
        return any(
            self._build_bundles(stage)
            for stage, idle in enumerate(self.idle)
            if idle and self.reads_bundles(stage) and self.stages[stage - 1].complete
        )

    def _build_bundles(self, stage: int) -> bool:
        if stage not in self.cached.bundles:
            self.cached.bundles[stage] = Bundles(self.stages[stage - 1], self.stages[stage]), {}
        return self.cached.bundles[stage][0].build()

    def bundles(self, stage: int) -> Bundles:
        """Return the up-to-date bundles that a stage reads, building them first if necessary."""
        while self._build_bundles(stage):
            pass
        bundles, finished = self.cached.bundles[stage]
        if finished:
            bundles.renew(self.stages[stage - 1], finished)
            finished.clear()
        return bundles

    def bundled(self, key: TaskKey) -> Bundled | None:
        """Return the bundled inputs of a ready task, or None if it does not read bundles."""
        stage, labels = key[0], self.task(key).label_range
        if not self.reads_bundles(stage) or self.task(key).is_scan:
            return None
        before, bundles = self.stages[stage - 1], self.bundles(stage).encoded
        if self.grouping(stage) is Grouping.GROUP_LABEL:
            return Bundled(bundles, labels, before.sums.between(*labels)[1])
        records = sum(output.records for task in before.tasks for output in task.outputs)
        return Bundled(bundles, None, records)

    def first_inputs(self, key: TaskKey) -> MoreInputs:
        """Return the inputs that a new attempt starts with, and the producers it must wait for."""
        if self.ready(key):
            return MoreInputs(self.inputs_of(key))
        return self._made_by(key, range(len(self.stages[key[0] - 1].tasks)))

    def unfinished_producers(self, request: InputsRequest) -> int:
        """Return the number of unfinished tasks in the stage before the requester's stage."""
        if not self.has_task(request.stage - 1, 0):
            return 0
        before = self.stages[request.stage - 1]
        return len(before.tasks) - before.done

    def more_inputs(self, request: InputsRequest) -> MoreInputs:
        """Return the inputs that have been produced since an attempt last asked.

        Each producer is removed from `missing` once, together with all of its outputs. An attempt
        therefore never reads a producer twice, even if outputs are lost and recomputed meanwhile.
        """
        key, missing = (request.stage, request.task), request.missing
        # If the attempt is unknown, this may be the state of a deposed leader, whose outputs could
        # be of an earlier version.
        if request.attempt and not (
            request.attempt in self.attempts or request.attempt in self.lost_attempts
        ):
            return MoreInputs((), missing, must_yield=True)
        if not self.has_task(*key) or not all(self.has_task(key[0] - 1, one) for one in missing):
            return MoreInputs((), missing, must_yield=True)
        return self._made_by(key, missing)

    def _made_by(self, key: TaskKey, numbers: Sequence[int]) -> MoreInputs:
        producers = self.stages[key[0] - 1].tasks
        done = dict.fromkeys(number for number in numbers if producers[number].done)
        left = tuple(number for number in numbers if number not in done)
        return MoreInputs(self._outputs_for(key, done), left)

    def _outputs_for(self, key: TaskKey, numbers: Collection[int]) -> tuple[Input, ...]:
        stage, task = key[0], self.task(key)
        producers = self.stages[stage - 1].tasks
        return tuple(
            item
            for producer, label in sources_of(task, self.grouping(stage), producers, numbers)
            for item in output_as_inputs(producers[producer], producer, label)
        )

    def is_final(self, stage: int) -> bool:
        """Return True if a stage's outputs are stored as replicated blobs, not as segments."""
        assert self.spec is not None
        is_last = stage == len(self.spec.stages) - 1 or self.commit.follows(stage)
        return is_last and not (self.temporary.is_wanted or self.sampling.is_active)

    def logged_bytes_max(self, stage: int) -> int:
        """Return how many bytes of results each task of a stage may send through the log."""
        known = self.stages[stage]
        is_small = not known.is_growing and len(known.tasks) <= LOGGING_TASKS_MAX
        may_log = is_small and self.is_final(stage) and supports(self.wire, Feature.SMALL_JOBS)
        # The commit stage reads these results at once, so they must already be blobs.
        if self.commit.follows(stage):
            return 0
        return LOGGED_BYTES_MAX // len(known.tasks) if may_log else 0

    def final_results(self) -> tuple[tuple[str, ...], ...]:
        """Return the results of a complete job, each as a tuple of URLs."""
        assert self.complete
        if not self.stages:
            return tuple(item.urls for item in self.inputs or ())
        if self.items is not None:
            return self.items.results()
        last = self.stages[-1]
        outputs = _outputs_of(last, last.numbers)
        if self.spec is not None and self.spec.temporary:
            urls = output_urls(self.spec.name, len(self.stages) - 1, outputs)
            return tuple((url,) for url in dict.fromkeys(urls))
        if self.commit.stage is not None:  # The other outputs are the written files.
            outputs = tuple(one for one in outputs if one.output.label == MANIFEST)
        return tuple((one.output.url,) for one in outputs)

    @property
    def keeps_stages(self) -> bool:
        """True if the job has failed, but its complete stages stay readable for `keep_s`."""
        is_dead = self.phase is JobPhase.DEAD and self.spec is not None and self.spec.keep_s > 0
        has_outputs = is_dead and not self.sampling.is_active
        return has_outputs and any(stage.complete and stage.tasks for stage in self.stages)

    @property
    def resumable_until(self) -> float:
        """The wall time until which another job can resume this one, or 0 if none can."""
        spec, has_failed = self.spec, self.phase in (JobPhase.DEAD, JobPhase.KILLED)
        may_resume = has_failed and supports(self.wire, Feature.REUSE)
        if not may_resume or spec is None or not spec.resumable_s:
            return 0.0
        inherits = spec.reuse is not None and spec.reuse.resumed_stages > 0
        tasks = (task for stage in self.stages if stage.done for task in stage.tasks)
        has_work = inherits or any(task.done and task.available and task.holder for task in tasks)
        return self.ended_at + spec.resumable_s if has_work and spec.blocks is None else 0.0

    def serves_readers(self, stage: int) -> bool:
        """Return True if a stage's lost outputs are recomputed for readers outside the job.

        Once temporary results are ready, earlier stages only run again to recompute those results.
        A rerun for another reader could produce different outputs, and so change the results.
        """
        is_past = self.keeps_results and stage < len(self.stages) - 1
        is_past |= self.commit.has_begun(self.stages)
        return supports(self.wire, Feature.CHECKSUMS) and not self.ended and not is_past

    def kept_outputs(self, stage: int, tasks: Sequence[int]) -> KeptOutputs:
        """Return the currently readable outputs of the given tasks of a stage.

        If `tasks` is empty, this lists one consistent version of the whole stage. That list
        includes lost outputs which the job will recompute when they are read.
        """
        why = ended_by(self.error) if self.ended else ""
        if self.keeps_results and stage < len(self.stages) - 1:
            why = "that could change its results, which are ready"
        is_void = self.sampling.is_active or any(
            one.has_findings for one in self.stages[: stage + 1]
        )
        if not 0 <= stage < len(self.stages) or is_void:
            return KeptOutputs((), complete=False, ended_by=why)
        known = self.stages[stage]
        if tasks:
            wanted = [number for number in tasks if self.has_task(stage, number)]
        else:
            wanted = [] if known.is_outdated else list(known.numbers)
        lists_lost = not tasks and self.serves_readers(stage)
        found = [
            number
            for number in wanted
            if known.tasks[number].done and (lists_lost or known.tasks[number].available)
        ]
        complete = len(found) == len(wanted) and (bool(tasks) or known.complete)
        return KeptOutputs(_outputs_of(known, found), complete, why, not known.complete)

    def tasks_by_group(self, stage: int) -> dict[tuple[int, str], int]:
        """Return a stage's task numbers, keyed by the (label, node) of their input groups."""
        if stage not in self.cached.grouped:
            tasks = self.stages[stage].tasks
            self.cached.grouped[stage] = {
                (task.label, task.node): n for n, task in enumerate(tasks)
            }
        return self.cached.grouped[stage]

    def totals(self, stage: int) -> Totals:
        if stage not in self.cached.totals:
            totals = self.cached.totals[stage] = Totals()
            for number, task in enumerate(self.stages[stage].tasks):
                if task.done or task.is_reopened:
                    totals.count(number, task)
        return self.cached.totals[stage]

    def holders(self) -> list[str]:
        """Return the nodes that run attempts of the job or may hold its segments."""
        return list({**self.attempts_on, **self.segments_on})

    def has_new_lines(self, printed: Printed) -> bool:
        """Return True if `printed` is from a known attempt and includes unrecorded lines."""
        attempt = self.attempts.get(printed.attempt) or self.lost_attempts.get(printed.attempt)
        return attempt is not None and printed.first + len(printed.lines) > attempt.printed

    def out_of_memory(self, attempt: Attempt, error: TaskError, nodes: int) -> TaskError | None:
        """Return the job's fatal error if a task ran out of memory on enough nodes, or None."""
        key = attempt.stage, attempt.task
        if self.task(key).done:
            return None
        allowed = 0 if self.spec is None else memory_limit(self.spec, attempt.stage)
        reason = out_of_memory(self.task_name(*key), self.task(key), error, nodes, allowed)
        return None if reason is None else self.attributed(attempt, reason)

    def by_urgency(self) -> list[int]:
        """Return the numbers of the open stages, in the order in which they receive slots.

        Concurrent stages come first, so that they overlap with the stages before them.
        """
        stages = range(len(self.stages))
        concurrent = [number for number in reversed(stages) if self.is_concurrent(number)]
        return [*concurrent, *(number for number in stages if number not in concurrent)]

    def is_concurrent(self, stage: int) -> bool:
        """Return True if a stage may start before the previous stage is complete.

        Reuse rules this out, because a task's cache key depends on all of its inputs.
        """
        assert self.spec is not None
        return stage > 0 and self.spec.stages[stage].concurrent and self.reuse is None

    def has_task(self, stage: int, task: int) -> bool:
        return 0 <= stage < len(self.stages) and 0 <= task < len(self.stages[stage].tasks)

    def grouping(self, stage: int) -> Grouping:
        assert self.spec is not None
        return self.spec.stages[stage].grouping

    def stage_name(self, stage: int) -> str:
        assert self.spec is not None
        return STAGE_NAMES[stage] if self.sampling.is_active else self.spec.stages[stage].name

    def task_name(self, stage: int, task: int) -> str:
        return f"{self.stage_name(stage)}:{task}"

    def attributed(self, attempt: Attempt, error: TaskError) -> TaskError:
        """Return a copy of `error` that names the attempt's stage and task."""
        stage = self.stage_name(attempt.stage)
        return msgspec.structs.replace(error, stage=stage, task=attempt.task)

    # Mutators for `transitions/`, which keep the indexes and caches consistent.

    def change_task(self, stage: int, number: int, **changes: object) -> JobTask:
        """Replace a task with a modified copy, and return the copy.

        Tasks are never modified in place, because a state shares them with its drafts.
        """
        tasks = self.stages[stage].tasks
        if "digest" in changes and changes["digest"] != tasks[number].digest:
            self.cached.equal_tasks.pop(stage + 1, None)
        before = tasks[number].side_results
        task = tasks[number] = msgspec.structs.replace(tasks[number], **changes)
        if task.side_results != before:
            self.stages[stage].put_version = self.version
            self.cached.putters = None if before else self.cached.putters
            self.note_puts((stage, number))
        self.blocks.changed(stage, number)
        if (self.cached.common_inputs or self.cached.contributions) and "digest" in changes:
            self._forget_common_inputs(stage)
        return task

    def note_puts(self, key: TaskKey) -> None:
        """Add the keys of a task's side results to the `putters` index, if that has been built."""
        if self.cached.putters is not None and (put := self.task(key).side_results):
            for name in put.keys:
                self.cached.putters.setdefault((key[0], name), {})[key[1]] = None

    def _forget_common_inputs(self, changed: int) -> None:
        self.cached.common_inputs = {
            n: one for n, one in self.cached.common_inputs.items() if n <= changed
        }
        self.cached.contributions = {
            n: one for n, one in self.cached.contributions.items() if n <= changed
        }

    def forget_tasks(self) -> None:
        """Discard all stages, attempts and outputs. Attempt numbers are not reused afterwards."""
        self.sampling.start_over(self.reuse)
        self.forget_stages(0)

    def forget_stages(self, first: int) -> None:
        """Discard the stage `first` and all later stages, with their attempts and outputs."""
        for known in (self.attempts, self.lost_attempts):
            for number in [number for number, one in known.items() if one.stage >= first]:
                del known[number]
        self.attempts_on.clear()
        for number, attempt in self.attempts.items():
            self.attempts_on.setdefault(attempt.node, {})[number] = None
        self.failed_inputs.forget_stages(self.stages, first)
        self.temporary.forget_stages(first)
        if not first:
            self.segments_on = {}
        for stage in range(first, len(self.stages)):
            self.history.heavy_keys.pop(stage, None)
            self.invalidate(stage)
        del self.stages[first:], self.idle[first:]
        self.with_side_results = {key: None for key in self.with_side_results if key[0] < first}
        self.cached.putters = None
        self._forget_common_inputs(first - 1)
        self.blocks.forget_stages(first)

    def retire(
        self,
        number: int,
        at: float,
        end_state: AttemptState,
        reason: str,
        *,
        since: float = 0.0,
        timing: Timing | None = None,
    ) -> Attempt | None:
        """Move a running attempt to its task's history. Return it, or None if it is not running.

        The task becomes idle unless it is done or has another running attempt.
        """
        attempt = self.attempts.pop(number, None)
        if attempt is None:
            return None
        here = self.attempts_on[attempt.node]
        del here[number]
        if not here:
            del self.attempts_on[attempt.node]
        running = self.task((attempt.stage, attempt.task)).running
        ended = attempt.ended(number, at, end_state, reason, since=since, timing=timing)
        task = self.change_task(
            attempt.stage,
            attempt.task,
            running=tuple(one for one in running if one != number),
            past=self.past_with(attempt, ended),
        )
        if not task.running and not task.done:
            self.idle[attempt.stage].put_back(attempt.task)
        return attempt

    def past_with(self, attempt: Attempt, ended: TaskAttempt) -> tuple[TaskAttempt, ...]:
        """Return a task's attempt history with `ended` appended.

        If the attempt was recorded as lost earlier, that record is replaced.
        """
        past = self.task((attempt.stage, attempt.task)).past
        others = (one for one in past if one.number != ended.number)
        return past if self.is_draft else (*others, ended)[-PAST_MAX:]

    def count_done(self, stage: int, number: int) -> None:
        """Update the counters and caches for a task that has just been marked as done."""
        self.stages[stage].done += 1
        if stage + 1 in self.cached.bundles:
            self.cached.bundles[stage + 1][1][number] = None
        if stage in self.cached.totals:
            self.cached.totals[stage].count(number, self.task((stage, number)))

    def reopen(self, stage: int, number: int) -> None:
        """Make a finished task idle again, so that its lost outputs are recomputed."""
        task = self.task((stage, number))
        if stage in self.cached.totals:
            self.cached.totals[stage].reopened[number] = task
        lost_bytes = task.bytes_out
        self.change_task(stage, number, done=False, outputs=(), holder="", lost_bytes=lost_bytes)
        self.stages[stage].done -= 1
        self.idle[stage].put_back(number)

    def invalidate(self, stage: int) -> None:
        """Clear the cached values that depend on a stage's tasks, after those were regrouped."""
        self._forget_common_inputs(stage)
        self.cached.equal_tasks.pop(stage, None)
        self.cached.totals.pop(stage, None)
        self.cached.grouped.pop(stage, None)
        self.cached.bundles.pop(stage, None)
        self.cached.bundles.pop(stage + 1, None)

    # Copies.

    def draft(self) -> Self:
        """Return an independent copy of the state, which records no event history."""
        draft = type(self)()
        for name, value in vars(self).items():
            if name not in ("history", "cached"):
                setattr(draft, name, copy(value))
        draft.history = self.history.muted()
        draft.stages = [
            msgspec.structs.replace(stage, tasks=list(stage.tasks)) for stage in self.stages
        ]
        draft.idle = [Idle(idle.untried, idle.again) for idle in self.idle]
        draft.attempts_on = {node: dict(here) for node, here in self.attempts_on.items()}
        return draft

    def snapshot(self) -> bytes:
        """Encode the whole state. Equal states produce equal bytes."""
        return b"".join(self.snapshot_pieces())

    def snapshot_pieces(self) -> Iterator[bytes]:
        """Capture the current state, and return an iterator that encodes it piece by piece."""
        # Work on a copy, because more events may be applied while the pieces are being encoded.
        state = self.draft()
        values = read_fields(state)
        if isinstance(state.inputs, InputList):
            stages = [msgspec.structs.replace(stage, tasks=[]) for stage in state.stages]
            values |= {"inputs": None, "listed": state.inputs.pieces, "stages": stages}
        return pieces(
            JobSnapshot(**values),
            state.stages,
            state.blocks,
            grows=bool(state.stages) and state.grows,
        )

    @classmethod
    def restored(cls, data: bytes) -> Self:
        """Create a state from an encoded snapshot. Raises BadMessage."""
        return cls.of(decode(data, JobSnapshot))

    @classmethod
    def of(cls, image: JobSnapshot) -> Self:
        """Create a state from a decoded snapshot, and rebuild its indexes. Raises BadMessage."""
        state = cls()
        if image.spec is not None:
            state.begin(image.spec, image.wire)
        write_fields(state, image)
        if image.listed is not None:
            state.inputs = InputList(image.listed)
            for number, blocks in enumerate(image.blocks or ()):
                tasks = state.blocks.decode(number, blocks, len(state.inputs))
                state.stages[number].tasks = list(tasks)
        for number, attempt in state.attempts.items():
            state.attempts_on.setdefault(attempt.node, {})[number] = None
        for number, stage in enumerate(state.stages):
            having = ((number, n) for n, task in enumerate(stage.tasks) if task.side_results)
            state.with_side_results.update(dict.fromkeys(having))
            idle = {n: one for n, one in enumerate(stage.tasks) if not one.done and not one.running}
            untried = [number for number, task in idle.items() if task.is_untried]
            again = [number for number, task in idle.items() if not task.is_untried]
            state.idle.append(Idle(untried, again))
            held = (task.holder for task in stage.tasks if task.available and holds_segments(task))
            state.segments_on.update(dict.fromkeys(held))
        return state


def _outputs_of(stage: StageState, numbers: Sequence[int]) -> tuple[KeptOutput, ...]:
    return tuple(
        KeptOutput(number, task.holder, output, task.digest)
        for number in numbers
        for task in (stage.tasks[number],)
        for output in task.outputs
    )
