"""`JobState`: the replicated state of a job, the queries on it, and its copies. Pure.

Only `transitions.py` changes a state, by applying log events. A *draft* is a coordinator's copy,
which is ahead of the log. A snapshot omits what can be derived.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from copy import copy
from typing import Self

import msgspec

from peerdisco.coordination.state.bundles import Bundles
from peerdisco.coordination.state.giving_up import out_of_memory
from peerdisco.coordination.state.history import JobHistory
from peerdisco.coordination.state.input_list import InputList
from peerdisco.coordination.state.items import Items
from peerdisco.coordination.state.kept_outputs import (
    KeptOutput,
    KeptOutputs,
    ended_by,
    output_urls,
)
from peerdisco.coordination.state.log_events import JobPhase, Printed
from peerdisco.coordination.state.messages import AttemptState, InputsRequest
from peerdisco.coordination.state.output_stage import is_committing, stored_outputs
from peerdisco.coordination.state.reservations import about_reservation, with_reservations
from peerdisco.coordination.state.snapshots import COPIED, HISTORY, pieces
from peerdisco.coordination.state.task_blocks import TaskBlocks
from peerdisco.coordination.state.tasks import (
    READING_ALL,
    Attempt,
    Idle,
    JobSnapshot,
    JobTask,
    StageState,
    TaskKey,
    Totals,
    holds_segments,
    output_as_inputs,
    sources_of,
)
from peerdisco.messages import (
    LOGGED_BYTES_MAX,
    Grouping,
    Input,
    JobSpec,
    MoreInputs,
    Resources,
    Reuse,
    StageSpec,
    TaskError,
)
from peerdisco.spec.auto_labels import label_count
from peerdisco.spec.bundle_messages import Bundled
from peerdisco.spec.contributions import Gathered
from peerdisco.spec.findings import Findings, joined
from peerdisco.spec.resources import memory_limit, resources_of
from peerdisco.spec.sampling import STAGE_NAMES, keys_per_task
from peerdisco.spec.stage_inputs import read_later
from peerdisco.spec.wire_versions import Feature, supports
from peerdisco.spec.written_output import MANIFEST, commit_inputs, is_commit, is_writing
from peerdisco_common.codec import decode

LOGGING_TASKS_MAX = 16
"""A stage with more tasks keeps its results out of the log: one coordinator would be too slow."""


class JobState:
    """The stages of a job with their tasks and attempts, and the history that users read.

    Attributes:
        spec: The job's specification; None until JobSubmitted.
        inputs: The job's inputs; None while none are known.
        lacks_inputs: Whether more inputs are still to be listed.
        stages: The stages opened so far.
        attempts: All attempts that run, by number.
        lost_attempts: Attempts that count as lost, but may still report a success.
        attempts_given: The highest attempt number assigned.
        phase: ACTIVE until JobEnded.
        fatal_error: Why the job cannot succeed any more; the leader then commits JobEnded.
        idle: For each stage its tasks that are neither done nor running.
        attempts_on: The numbers of the attempts that run on each node.
        segments_on: Nodes that may hold segments of the job.
        with_side_results: Tasks that have side results.
        left_behind: Done tasks as they were when their node was lost, for `absences.py`. It is not
            in snapshots: without it, a job only starts again.
        blocks: The encoded tasks.
        version: Number of events applied while the job was active.
        wire: The job's wire version.
        failed_inputs: How many inputs the results lack, since their tasks failed permanently.
        input_error: Why the latest of the failed inputs failed.
        ready_at: When a job's temporary results were ready for the first time.
        coordinators: The latest coordinators, each with the wall time from which it led.
        logged_pack: The job pack, unless it is a blob.
        logged_results: The results that the coordinator has to make blobs of.
        ranges: The URL of the blob with the ranges of the job's keys; None before `RangesFixed`.
        items: The items of a job over items, whose `inputs` are its batches.
        lacks: A warning for each stage whose tasks no node can take now.
        recipe_changes: What has changed since the last job of its name; None before `CacheOpened`.
        reservations: By stage, the memory that tasks reserve unasked; see `reservations.py`.
        putters: By stage and key, the tasks that have put it, in order; None until it is needed.
        common_inputs, equal_tasks: Cached for `task_keys.py`, by stage.
        contributions: Cached for `contributions.py`, by the stage that gets them.
    """

    def __init__(self) -> None:
        self.history = JobHistory()
        self.spec: JobSpec | None = None
        self.pack = ""
        self.logged_pack = b""
        self.logged_results: tuple[bytes, ...] = ()
        self.ranges: str | None = None
        self.items: Items | None = None
        self.lacks: tuple[str, ...] = ()
        self.recipe_changes: tuple[str, ...] | None = None
        self.reservations: dict[int, int] = {}
        self.submitted_at = 0.0
        self.inputs: Sequence[Input] | None = None
        self.lacks_inputs = False
        self.input_nodes: tuple[str, ...] = ()
        self.stages: list[StageState] = []
        self.attempts: dict[int, Attempt] = {}
        self.lost_attempts: dict[int, Attempt] = {}
        self.attempts_given = 0
        self.phase = JobPhase.ACTIVE
        self.results: tuple[tuple[str, ...], ...] = ()
        self.error: TaskError | None = None
        self.fatal_error: TaskError | None = None
        self.ended_at = 0.0
        self.is_withheld = False
        """Whether the job counts as active although it has ended; see `ResultsWithheld`."""
        self.coordinator = ""
        self.version = 0
        self.wire = 1
        self.ready_at = 0.0
        self.coordinators: list[tuple[float, str]] = []
        self.failed_inputs = 0
        self.input_error: TaskError | None = None
        self.idle: list[Idle] = []
        self.attempts_on: dict[str, dict[int, None]] = {}
        self.segments_on: dict[str, None] = {}
        self.with_side_results: dict[TaskKey, None] = {}
        self.putters: dict[tuple[int, str], dict[int, None]] | None = None
        self.left_behind: dict[TaskKey, JobTask] = {}
        self.blocks = TaskBlocks()
        self.common_inputs: dict[int, tuple[bytes, bytes]] = {}
        self.contributions: dict[int, dict[str, Gathered]] = {}
        self.equal_tasks: dict[int, tuple[dict[bytes, int], list[int]]] = {}
        self._totals: dict[int, Totals] = {}
        """The totals of each stage for which they were requested, as a cache."""
        self._grouped: dict[int, dict[tuple[int, str], int]] = {}
        """For concurrent stages: the tasks by the label and node of their groups."""
        self._bundles: dict[int, tuple[Bundles, dict[int, None]]] = {}
        """The cached bundles that each stage reads, with the tasks that have finished since."""

    @property
    def is_draft(self) -> bool:
        """Whether this is a draft, which skips all that only users and snapshots need."""
        return self.history.is_muted

    @property
    def ended(self) -> bool:
        return self.phase is not JobPhase.ACTIVE

    @property
    def is_sampling(self) -> bool:
        """Whether the tasks only find the ranges of the job's keys (`spec/sampling.py`)."""
        return self.ranges is None and self.spec is not None and self.spec.by_ranges

    @property
    def sample_keys(self) -> int:
        """How many keys a map may write while the job samples; else 0."""
        return keys_per_task(self.partitions, len(self.stages[0].tasks)) if self.is_sampling else 0

    @property
    def reuse(self) -> Reuse | None:
        """What the job may reuse, if anything."""
        return self.spec.reuse if self.spec and supports(self.wire, Feature.REUSE) else None

    @property
    def sampled_ranges(self) -> str | None:
        """The URL of the key ranges for `RangesFixed`; None unless that event is due."""
        if not self.is_sampling or len(self.stages) < 2 or not self.stages[1].complete:
            return None
        return next((one.side_results.url for one in self.stages[1].tasks if one.side_results), "")

    @property
    def next_stage(self) -> int | None:
        """The stage that may be opened now, if there is one."""
        if self.spec is None or self.inputs is None or len(self.stages) == len(self.spec.stages):
            return None
        number = len(self.stages)
        if number == 0:
            needs_all = not self.grows or self.has_auto_partitions
            return None if self.lacks_inputs and needs_all else 0
        if is_commit(self.spec, number):
            is_settled = all(stage.complete for stage in self.stages) and not self.is_sampling
            return number if is_settled else None
        may_open = self.is_concurrent(number) or self.stages[number - 1].complete
        return number if may_open else None

    @property
    def complete(self) -> bool:
        """Whether every task of every stage is done."""
        if self.spec is None or self.inputs is None or len(self.stages) < len(self.spec.stages):
            return False
        if self.is_sampling:
            return False
        return self.stages[-1].complete if self.stages else not self.lacks_inputs

    @property
    def stages_over(self) -> tuple[int, ...]:
        """The stages that need no process any more, unless outputs are lost."""
        maps_follow = self.is_sampling and not self.ended
        if maps_follow or not supports(self.wire, Feature.PER_PROCESS):
            return ()
        return tuple(n for n, stage in enumerate(self.stages) if self.ended or stage.is_done)

    @property
    def grows(self) -> bool:
        """Whether each input is one task, so the first stage begins before all are listed."""
        is_split = self.grouping(0) is Grouping.SPLIT and not self.is_sampling
        return is_split and isinstance(self.inputs, InputList) and not read_later(self.steps)

    @property
    def steps(self) -> tuple[StageSpec, ...]:
        """The specifications of all stages, opened or not."""
        return self.spec.stages if self.spec is not None else ()

    @property
    def has_auto_partitions(self) -> bool:
        return self.spec is not None and self.spec.auto_partitions

    @property
    def partitions(self) -> int:
        """How many labels the first stage may write."""
        assert self.spec is not None
        if not self.has_auto_partitions:
            return self.spec.partitions
        return (self.reuse and self.reuse.labels) or label_count(len(self.inputs or ()))

    @property
    def is_kept(self) -> bool:
        """Whether the job has ended, but is not archived yet because its outputs can be read."""
        return self.keeps_results or self.keeps_stages

    @property
    def keeps_results(self) -> bool:
        """Whether the job is ready, and its temporary results can be read.

        It stays ready while lost ones are recomputed.
        """
        return bool(self.ready_at) and not self.ended

    @property
    def is_at_limit(self) -> bool:
        """Whether as many tasks run as the job may have at the same time."""
        limit = self.spec.options.max_cores if self.spec is not None else 0
        return 0 < limit <= len(self.attempts)

    @property
    def placed_spec(self) -> JobSpec:
        """The spec by which tasks are placed: with the memory that they reserve unasked."""
        assert self.spec is not None
        return with_reservations(self.spec, self.reservations)

    def need(self, stage: int) -> Resources:
        """What a node reserves for the next task of a stage."""
        return resources_of(self.placed_spec, stage)

    def reserve(self, stage: int, memory_bytes: int, at: float) -> None:
        """Let the further tasks of a stage reserve at least this; see `resources_of` on nesting."""
        assert self.spec is not None
        may_reserve = supports(self.wire, Feature.EVICTIONS) and not self.spec.options.is_nested
        if may_reserve and memory_bytes > self.reservations.get(stage, 0):
            self.reservations[stage] = memory_bytes
            self.history.add_event(at, "", about_reservation(self.stage_name(stage), memory_bytes))

    def has_backups(self, stage: int) -> bool:
        """Whether slow attempts of a stage get speculative copies."""
        assert self.spec is not None
        if (wanted := self.spec.options.backups) is not None:
            return wanted
        return self.items is None and not resources_of(self.spec, stage).gpus

    def may_lack(self, attempt: Attempt) -> bool:
        """Whether the job may succeed without this task's input."""
        may_skip = supports(self.wire, Feature.RETRIES) and not self.items
        is_reader = self.reads_job_inputs((attempt.stage, attempt.task))
        if not is_reader or self.spec is None or not may_skip:
            return False
        if self.ready_at and supports(self.wire, Feature.CHECKSUMS):
            return False  # results that were ready never shrink
        has_one = attempt.stage > 0 or self.grouping(0) is Grouping.SPLIT
        return has_one and bool(self.spec.options.max_failed_inputs)

    def reads_job_inputs(self, key: TaskKey) -> bool:
        return key[0] == 0 or self.task(key).is_scan

    def findings_for(self, stage: int) -> Findings:
        """The findings of the stages up to one: a task that runs again must know no more."""
        return joined(one.findings for one in self.stages[: stage + 1])

    def task(self, key: TaskKey) -> JobTask:
        return self.stages[key[0]].tasks[key[1]]

    def has_failed(self, key: TaskKey) -> bool:
        """Whether an undone task of an ended job is to blame, or its last attempt failed."""
        task, error = self.task(key), self.error
        if not self.ended or task.done:
            return False
        if error is not None and (error.stage, error.task) == (self.stage_name(key[0]), key[1]):
            return bool(task.attempts)
        return bool(task.past) and task.past[-1].state is AttemptState.FAILED

    def item_range(self, task: int) -> tuple[int, int]:
        """The first item of a task's batch, and the number of its items."""
        assert self.inputs is not None
        found = self.inputs[task].items
        assert found is not None
        return found

    def has_all_inputs(self, stage: int) -> bool:
        return stage == 0 or self.stages[stage - 1].complete

    def ready(self, key: TaskKey) -> bool:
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
        """Whether a stage's tasks must all wait, since each reads the whole unfinished stage."""
        is_reading_all = self.grouping(stage) in READING_ALL and not self.gains_inputs(stage)
        return is_reading_all and not self.has_all_inputs(stage)

    def gains_inputs(self, stage: int) -> bool:
        """Whether tasks of a stage may get further inputs from tasks that still run."""
        is_growing = self.is_concurrent(stage) and self.stages[stage].is_growing
        return is_growing and self.grouping(stage) is not Grouping.SPLIT

    def may_begin(self, key: TaskKey) -> bool:
        """Whether an idle task may run now."""
        stage, number = key
        return self.ready(key) or (
            number in self.idle[stage].untried and self.may_begin_early(stage)
        )

    def may_begin_early(self, stage: int) -> bool:
        """Whether tasks of a stage that never ran may begin before all their inputs are there.

        Their attempts wait for the tasks before them, so none of these may still need a slot.
        """
        return (
            self.gains_inputs(stage)
            and not self.stages[stage - 1].is_growing
            and not self.stages[stage].is_outdated
            and not any(map(len, self.idle[:stage]))
            and bool(self.idle[stage].untried)
        )

    def inputs_of(self, key: TaskKey) -> tuple[Input, ...]:
        """The current inputs of a ready task, unless they are bundled."""
        assert self.ready(key), "a task that receives only part of its inputs would lose records"
        if self.reads_job_inputs(key):
            assert self.inputs is not None
            return tuple(self.inputs[number] for number in self.task(key).input_numbers)
        if self.spec is not None and is_commit(self.spec, key[0]):
            return tuple(commit_inputs(stored_outputs(self.stages[key[0] - 1])))
        if self.reads_bundles(key[0]):
            return ()
        before, reads_all = self.stages[key[0] - 1], self.grouping(key[0]) in READING_ALL
        return self._outputs_for(key, before.numbers if reads_all else range(len(before.tasks)))

    def may_bundle(self, stage: int) -> bool:
        """Whether the stage after this one can do without a list of its outputs."""
        assert self.spec is not None
        is_last = stage + 1 == len(self.spec.stages)
        if is_last or self.is_final(stage) or not supports(self.wire, Feature.BUNDLES):
            return False
        return self.grouping(stage + 1) in READING_ALL and not self.is_concurrent(stage + 1)

    def reads_bundles(self, stage: int) -> bool:
        return 0 < stage < len(self.stages) and self.stages[stage - 1].is_bundled

    def prepare_bundles(self) -> bool:
        """Take a step of building the bundles that waiting tasks read; False if none is left."""
        return any(
            self._build_bundles(stage)
            for stage, idle in enumerate(self.idle)
            if idle and self.reads_bundles(stage) and self.stages[stage - 1].complete
        )

    def _build_bundles(self, stage: int) -> bool:
        if stage not in self._bundles:
            self._bundles[stage] = Bundles(self.stages[stage - 1], self.stages[stage]), {}
        return self._bundles[stage][0].build()

    def bundles(self, stage: int) -> Bundles:
        while self._build_bundles(stage):
            pass
        bundles, finished = self._bundles[stage]
        if finished:
            bundles.renew(self.stages[stage - 1], finished)
            finished.clear()
        return bundles

    def bundled(self, key: TaskKey) -> Bundled | None:
        """The inputs of a ready task, if they are bundled."""
        stage, labels = key[0], self.task(key).label_range
        if not self.reads_bundles(stage) or self.task(key).is_scan:
            return None
        before, bundles = self.stages[stage - 1], self.bundles(stage).encoded
        if self.grouping(stage) is Grouping.GROUP_LABEL:
            return Bundled(bundles, labels, before.sums.between(*labels)[1])
        records = sum(output.records for task in before.tasks for output in task.outputs)
        return Bundled(bundles, None, records)

    def first_inputs(self, key: TaskKey) -> MoreInputs:
        """The inputs with which an attempt begins, and the producers of those that follow."""
        if self.ready(key):
            return MoreInputs(self.inputs_of(key))
        return self._made_by(key, range(len(self.stages[key[0] - 1].tasks)))

    def unfinished_producers(self, request: InputsRequest) -> int:
        """How many tasks of the stage before the requesting one are not done."""
        if not self.has_task(request.stage - 1, 0):
            return 0
        before = self.stages[request.stage - 1]
        return len(before.tasks) - before.done

    def more_inputs(self, request: InputsRequest) -> MoreInputs:
        """Return the inputs that were made since an attempt last asked.

        Each producer leaves `missing` once, with all of its outputs. So an attempt counts none
        twice, whatever is lost and recomputed meanwhile. A state that does not know the attempt
        gives it nothing: it may be a deposed leader's, with outputs of an earlier version.
        """
        key, missing = (request.stage, request.task), request.missing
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
        """Whether the outputs of a stage become blobs."""
        assert self.spec is not None
        is_last = stage == len(self.spec.stages) - 1 or is_writing(self.spec, stage)
        return is_last and not (self.spec.temporary or self.is_sampling)

    def logged_bytes_max(self, stage: int) -> int:
        """How many bytes of results each task of a stage may put into the log."""
        known = self.stages[stage]
        is_small = not known.is_growing and len(known.tasks) <= LOGGING_TASKS_MAX
        may_log = is_small and self.is_final(stage) and supports(self.wire, Feature.SMALL_JOBS)
        if self.spec is not None and is_writing(self.spec, stage):  # the commit needs blobs at once
            return 0
        return LOGGED_BYTES_MAX // len(known.tasks) if may_log else 0

    def final_results(self) -> tuple[tuple[str, ...], ...]:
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
        if self.spec is not None and self.spec.output:  # the others are parts
            outputs = tuple(one for one in outputs if one.output.label == MANIFEST)
        return tuple((one.output.url,) for one in outputs)

    @property
    def keeps_stages(self) -> bool:
        """Whether the job is dead, and its finished stages can be reused for a while."""
        is_dead = self.phase is JobPhase.DEAD and self.spec is not None and self.spec.keep_s > 0
        has_outputs = is_dead and not self.is_sampling
        return has_outputs and any(stage.complete and stage.tasks for stage in self.stages)

    @property
    def resumable_until(self) -> float:
        """The wall time until which another job can take over finished tasks; 0 if none can."""
        spec, has_failed = self.spec, self.phase in (JobPhase.DEAD, JobPhase.KILLED)
        may_resume = has_failed and supports(self.wire, Feature.REUSE)
        if not may_resume or spec is None or not spec.resumable_s:
            return 0.0
        inherits = spec.reuse is not None and spec.reuse.resumed_stages > 0
        tasks = (task for stage in self.stages if stage.done for task in stage.tasks)
        has_work = inherits or any(task.done and task.available and task.holder for task in tasks)
        return self.ended_at + spec.resumable_s if has_work and spec.blocks is None else 0.0

    def serves_readers(self, stage: int) -> bool:
        """Whether lost outputs of a stage are recomputed for readers outside the job.

        Once temporary results are ready, an earlier stage runs again only to recompute them.
        """
        is_past = self.keeps_results and stage < len(self.stages) - 1
        is_past |= is_committing(self.spec, self.stages)
        return supports(self.wire, Feature.CHECKSUMS) and not self.ended and not is_past

    def kept_outputs(self, stage: int, tasks: Sequence[int]) -> KeptOutputs:
        """The outputs of some tasks of a stage that can be read now.

        Without `tasks` it lists the whole stage, in one version. That includes lost outputs which
        the job recomputes when they are read.
        """
        why = ended_by(self.error) if self.ended else ""
        if self.keeps_results and stage < len(self.stages) - 1:
            why = "that could change its results, which are ready"
        is_void = self.is_sampling or any(one.has_findings for one in self.stages[: stage + 1])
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
        """The numbers of a stage's tasks by the label and node of their groups."""
        if stage not in self._grouped:
            tasks = self.stages[stage].tasks
            self._grouped[stage] = {(task.label, task.node): n for n, task in enumerate(tasks)}
        return self._grouped[stage]

    def totals(self, stage: int) -> Totals:
        if stage not in self._totals:
            totals = self._totals[stage] = Totals()
            for number, task in enumerate(self.stages[stage].tasks):
                if task.done or task.is_reopened:
                    totals.count(number, task)
        return self._totals[stage]

    def holders(self) -> list[str]:
        """Nodes that run attempts or may hold segments, each once."""
        return list({**self.attempts_on, **self.segments_on})

    def has_new_lines(self, printed: Printed) -> bool:
        """Whether some of these lines are new, and their attempt is known."""
        attempt = self.attempts.get(printed.attempt) or self.lost_attempts.get(printed.attempt)
        return attempt is not None and printed.first + len(printed.lines) > attempt.printed

    def out_of_memory(self, attempt: Attempt, error: TaskError, nodes: int) -> TaskError | None:
        """The error that ends the job if a task ran out of memory on enough nodes; else None."""
        key = attempt.stage, attempt.task
        if self.task(key).done:
            return None
        allowed = 0 if self.spec is None else memory_limit(self.spec, attempt.stage)
        reason = out_of_memory(self.task_name(*key), self.task(key), error, nodes, allowed)
        return None if reason is None else self.attributed(attempt, reason)

    def by_urgency(self) -> list[int]:
        """The opened stages in the order in which their tasks are assigned.

        Concurrent ones come first, so that they overlap with the stages before them.
        """
        stages = range(len(self.stages))
        concurrent = [number for number in reversed(stages) if self.is_concurrent(number)]
        return [*concurrent, *(number for number in stages if number not in concurrent)]

    def is_concurrent(self, stage: int) -> bool:
        """Whether a stage may overlap the one before. Reuse forbids it: keys need all inputs."""
        assert self.spec is not None
        return stage > 0 and self.spec.stages[stage].concurrent and self.reuse is None

    def has_task(self, stage: int, task: int) -> bool:
        return 0 <= stage < len(self.stages) and 0 <= task < len(self.stages[stage].tasks)

    def grouping(self, stage: int) -> Grouping:
        assert self.spec is not None
        return self.spec.stages[stage].grouping

    def stage_name(self, stage: int) -> str:
        assert self.spec is not None
        return STAGE_NAMES[stage] if self.is_sampling else self.spec.stages[stage].name

    def task_name(self, stage: int, task: int) -> str:
        return f"{self.stage_name(stage)}:{task}"

    def attributed(self, attempt: Attempt, error: TaskError) -> TaskError:
        """The error, with the stage and task that it belongs to."""
        stage = self.stage_name(attempt.stage)
        return msgspec.structs.replace(error, stage=stage, task=attempt.task)

    # Changes that keep the indexes and caches right; for `transitions.py`.

    def change_task(self, stage: int, number: int, **changes: object) -> JobTask:
        """Replace a task by a changed copy, since drafts share the tasks."""
        tasks = self.stages[stage].tasks
        if self.equal_tasks and changes.get("digest", tasks[number].digest) != tasks[number].digest:
            self.equal_tasks.pop(stage + 1, None)
        before = tasks[number].side_results
        task = tasks[number] = msgspec.structs.replace(tasks[number], **changes)
        if task.side_results != before:
            self.stages[stage].put_version = self.version
            self.putters = None if before else self.putters
            self.note_puts((stage, number))
        self.blocks.changed(stage, number)
        if (self.common_inputs or self.contributions) and "digest" in changes:
            self._forget_common_inputs(stage)
        return task

    def note_puts(self, key: TaskKey) -> None:
        if self.putters is not None and (put := self.task(key).side_results):
            for name in put.keys:
                self.putters.setdefault((key[0], name), {})[key[1]] = None

    def _forget_common_inputs(self, changed: int) -> None:
        self.common_inputs = {n: one for n, one in self.common_inputs.items() if n <= changed}
        self.contributions = {n: one for n, one in self.contributions.items() if n <= changed}

    def forget_tasks(self) -> None:
        """Discard all stages, attempts and outputs. Numbers of attempts are not used again."""
        self.ranges = self.reuse.ranges if self.reuse else None
        self.forget_stages(0)

    def forget_stages(self, first: int) -> None:
        """Discard the stages from one on, with their attempts and outputs."""
        for known in (self.attempts, self.lost_attempts):
            for number in [number for number, one in known.items() if one.stage >= first]:
                del known[number]
        self.attempts_on.clear()
        for number, attempt in self.attempts.items():
            self.attempts_on.setdefault(attempt.node, {})[number] = None
        self.failed_inputs -= sum(stage.skipped for stage in self.stages[first:])
        if not first:
            self.failed_inputs, self.segments_on = 0, {}
        self.input_error = self.input_error if self.failed_inputs else None
        for stage in range(first, len(self.stages)):
            self.history.heavy_keys.pop(stage, None)
            self.invalidate(stage)
        del self.stages[first:], self.idle[first:]
        self.left_behind = {key: one for key, one in self.left_behind.items() if key[0] < first}
        self.with_side_results = {key: None for key in self.with_side_results if key[0] < first}
        self.putters = None
        self._forget_common_inputs(first - 1)
        self.blocks.forget_stages(first)

    def count_done(self, stage: int, number: int) -> None:
        """Count a task that has just become done."""
        self.stages[stage].done += 1
        if stage + 1 in self._bundles:
            self._bundles[stage + 1][1][number] = None
        if stage in self._totals:
            self._totals[stage].count(number, self.task((stage, number)))

    def reopen(self, stage: int, number: int) -> None:
        """Make a done task run again, since its outputs are lost."""
        task = self.task((stage, number))
        if stage in self._totals:
            self._totals[stage].reopened[number] = task
        lost_bytes = task.bytes_out
        self.change_task(stage, number, done=False, outputs=(), holder="", lost_bytes=lost_bytes)
        self.stages[stage].done -= 1
        self.idle[stage].put_back(number)

    def invalidate(self, stage: int) -> None:
        """Drop what is cached of a stage, since its tasks were regrouped."""
        self._forget_common_inputs(stage)
        self.equal_tasks.pop(stage, None)
        self._totals.pop(stage, None)
        self._grouped.pop(stage, None)
        self._bundles.pop(stage, None)
        self._bundles.pop(stage + 1, None)

    # Copies.

    def draft(self) -> Self:
        """An independent copy that records no history."""
        draft = type(self)()
        draft.history = self.history.muted()
        for name in COPIED:
            setattr(draft, name, copy(getattr(self, name)))
        draft.stages = [
            msgspec.structs.replace(stage, tasks=list(stage.tasks)) for stage in self.stages
        ]
        draft.idle = [Idle(idle.untried, idle.again) for idle in self.idle]
        draft.attempts_on = {node: dict(here) for node, here in self.attempts_on.items()}
        draft.segments_on = dict(self.segments_on)
        draft.with_side_results = dict(self.with_side_results)
        draft.left_behind = dict(self.left_behind)
        draft.blocks = copy(self.blocks)
        return draft

    def snapshot(self) -> bytes:
        """The whole state; equal states give equal bytes."""
        return b"".join(self.snapshot_pieces())

    def snapshot_pieces(self) -> Iterator[bytes]:
        """The snapshot of the state as it is now; each piece is encoded when it is asked for."""
        state = self.draft()
        values = {name: getattr(state, name) for name in COPIED}
        for name in HISTORY:
            values[name] = msgspec.to_builtins(getattr(self.history, name), builtin_types=(bytes,))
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
        """The state of a snapshot. Raises BadMessage."""
        return cls.of(decode(data, JobSnapshot))

    @classmethod
    def of(cls, image: JobSnapshot) -> Self:
        """The state of a decoded snapshot. Raises BadMessage."""
        state = cls()
        state.history = JobHistory(**{name: getattr(image, name) for name in HISTORY})
        for name in COPIED:
            setattr(state, name, getattr(image, name))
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
