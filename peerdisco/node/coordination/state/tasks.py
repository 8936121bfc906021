"""The records for a job's tasks, attempts and stages. This module is pure.

Tasks and attempts are immutable. A transition replaces them instead of modifying them, so that
copies of a state can share them. These records are also stored in snapshots.
"""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain

import msgspec

from peerdisco.node.coordination.state.status_messages import AttemptState, TaskAttempt
from peerdisco.spec.bad_records import Tally
from peerdisco.spec.inputs.findings import Findings
from peerdisco.spec.messages.bundle_messages import Sums
from peerdisco.spec.messages.stage_messages import Grouping
from peerdisco.spec.messages.task_messages import (
    EVICTED,
    RETURNED,
    WHOLE,
    YIELDED,
    ErrorKind,
    Failed,
    Finished,
    InputsLost,
    Outcome,
    Output,
    SideResults,
)
from peerdisco.spec.reports.counters import unpack_counters
from peerdisco.spec.reports.statement_reports import Operators
from peerdisco.spec.reports.timing import Timing
from peerdisco_common.urls import SEGMENT

type TaskKey = tuple[int, int]
"""A task's stage and its number within the stage."""

LOSSES_MAX = 32
"""A task that loses this many attempts is given up, because it may be crashing its nodes."""
STARVED_MAX = 300
"""A task that finds its inputs unreadable this many times is given up.

The limit is high, because nodes may keep failing for minutes, and another job may take hours to
recompute the inputs.
"""

PAST_MAX = 8
"""The number of ended attempts that are kept in a task's history."""
REASON_CHARACTERS_MAX = 300
"""The maximum length of an attempt's end reason. The job's events contain the full text."""

BY_NODE = (Grouping.GROUP_NODE, Grouping.GROUP_NODE_LABEL)
READING_ALL = (Grouping.GROUP_LABEL, Grouping.GROUP_ALL)
"""The groupings in which each task reads from all tasks of the previous stage."""


class Attempt(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One execution of a task on one node.

    Attributes:
        at: The wall time of the assignment.
        version: The job's version at the assignment. It shows which inputs the attempt received.
        backup: True if this is a speculative duplicate of a slow attempt.
        printed: The number of the attempt's printed lines that were recorded or omitted so far.
        is_rerun: True if the task had already succeeded at the assignment.
    """

    stage: int
    task: int
    node: str
    at: float
    version: int
    backup: bool
    printed: int = 0
    is_rerun: bool = False

    @property
    def task_key(self) -> TaskKey:
        return self.stage, self.task

    def make_record(
        self,
        number: int,
        until: float,
        end_state: AttemptState,
        reason: str = "",
        *,
        since: float,
        timing: Timing | None,
    ) -> TaskAttempt:
        """Return the history record of this attempt. `since` is its actual start time, or 0."""
        return TaskAttempt(
            number=number,
            node=self.node,
            since=since or self.at,
            until=until,
            state=end_state,
            reason=reason[:REASON_CHARACTERS_MAX],
            backup=self.backup,
            timing=timing,
            is_rerun=self.is_rerun,
        )


class JobTask(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The replicated state of one task.

    Once `done` is set, the outputs that later tasks read are exactly those in `outputs`.

    Attributes:
        label: The label (partition number) of the task's input group.
        node: The node of the task's input group, or empty if the grouping ignores nodes.
        sources: The (producer, label) pairs that the task reads. A producer is a task of the
            previous stage or an input of the job. The `READING_ALL` groupings do not use this.
        running: The numbers of the running attempts. All but the first are speculative.
        done: True if the task has succeeded and is not due to run again.
        available: True if the outputs can be read. A task whose outputs are lost stays done until
            somebody needs them.
        outputs: The outputs of the winning attempt, sorted by label.
        holder: The node that holds the outputs.
        finished_version: The job's version when the task last succeeded.
        failures: The number of failed attempts, by kind of error.
        failed_on: The nodes on which the task failed, in order.
        user_errors: The messages of exceptions from user code. Only protocol version 1 records
            them.
        losses: The number of lost attempts.
        starved: The number of attempts that could not read their inputs.
        out_of_memory: The node's id and name for each attempt that ran out of memory.
        side_results: The values that the task's functions stored with `put`.
        passed_on: True if the outputs were distributed to the tasks of a next stage that started
            early.
        attempts: The number of attempts so far.
        past: The most recent ended attempts, for display.
        bytes_in: The size of the task's inputs.
        digest: A hash that identifies the version of the outputs that the next stage uses. It is
            kept while the task runs again, to detect a change. It is empty before the first
            success, for results that are blobs, and below protocol version 3.
        is_changed: True if the outputs have changed since the next stage's inputs were last
            regrouped.
        is_outdated: True if the inputs have changed since the task last succeeded.
        is_void: True if the task's input group disappeared when the stage was regrouped. Such a
            task is done and has no outputs.
        put_version: The job's version when the task first stored its current `side_results`.
        last_label: The last label, if the task reads a range of labels that starts at `label`.
        stamp, made_by, findings: Copied from the winning attempt's `Finished` outcome.
        counters: The winning attempt's counters, packed using the stage's `counter_names`.
        lost_bytes: The size of the lost outputs that the task is running again to replace.
        scanned: The number of the first job input that a scan task reads. A scan task reads job
            inputs although it may be in a later stage, and has no `sources`.
        scanned_count: The number of consecutive inputs that a scan task reads.
        share: The task's index and the number of tasks, if several tasks divide the same oversized
            partitions.
        is_skipped: True if the task failed permanently, and the job continues without its input.
        lost_with: While a finished task waits to run again, the `Loss.node` that counts the rerun.

    Attributes that only a job with overlapping stages records (`overlap.py`):
        attempt, used: The winning attempt's number, and its `Finished.used`.
        origin: The task, in the first of the overlapping stages, from which the first rows come.
        output_share: The estimated fraction of the stage's rows that each output contains.
    """

    label: int
    node: str
    sources: tuple[tuple[int, int], ...]
    running: tuple[int, ...] = ()
    done: bool = False
    available: bool = False
    outputs: tuple[Output, ...] = ()
    holder: str = ""
    finished_version: int = 0
    failures: dict[ErrorKind, int] = {}
    failed_on: tuple[str, ...] = ()
    user_errors: tuple[str, ...] = ()
    losses: int = 0
    records_in: int = 0
    records_out: int = 0
    cpu_s: float = 0.0
    starved: int = 0
    out_of_memory: tuple[tuple[str, str], ...] = ()
    side_results: SideResults | None = None
    passed_on: bool = False
    attempts: int = 0
    past: tuple[TaskAttempt, ...] = ()
    bytes_in: int = 0
    digest: str = ""
    is_changed: bool = False
    is_outdated: bool = False
    is_void: bool = False
    put_version: int = 0
    last_label: int | None = None
    stamp: bytes = b""
    made_by: str = ""
    counters: bytes = b""
    findings: Findings = ()
    lost_bytes: int = 0
    scanned: int | None = None
    share: tuple[int, int] = WHOLE
    is_skipped: bool = False
    scanned_count: int = 1
    lost_with: str | None = None
    attempt: int = 0
    origin: int = 0
    output_share: float = 0.0
    used: bytes = b""

    @property
    def is_scan(self) -> bool:
        return self.scanned is not None

    @property
    def input_numbers(self) -> list[int]:
        """The indexes, in the job's list of inputs, of the inputs that this task reads directly."""
        if self.scanned is None:
            return [number for number, _ in self.sources]
        return list(range(self.scanned, self.scanned + self.scanned_count))

    @property
    def labels(self) -> Iterable[int]:
        """The distinct labels (partition numbers) of the task's outputs.

        Do not use this if the task's stage has `is_bundled` set, because the task then stores only
        a summary of its outputs.
        """
        return dict.fromkeys(output.label for output in self.outputs)

    @property
    def label_range(self) -> tuple[int, int]:
        """The first and last label (partition) that the task reads, if it is grouped by label."""
        last = self.label if self.last_label is None else self.last_label
        return self.label, last

    @property
    def bytes_out(self) -> int:
        return sum(output.size for output in self.outputs)

    @property
    def is_reopened(self) -> bool:
        """True if the task has succeeded before, and only runs again to replace lost outputs.

        The job can still finish during that rerun, if later tasks have already read the outputs.
        """
        return bool(self.finished_version) and not (self.done or self.is_outdated)

    @property
    def is_untried(self) -> bool:
        """True if the task is not done, and has never failed, been lost or lacked its inputs."""
        return not (self.done or self.failures or self.losses or self.starved)

    @property
    def success_s(self) -> float:
        """The duration of the latest successful attempt, or 0 if none is recorded."""
        for attempt in reversed(self.past):
            if attempt.state is AttemptState.DONE:
                return max(0.0, attempt.until - attempt.since)
        return 0.0

    @property
    def is_lost_too_often(self) -> bool:
        """True if the task has been lost too often to be retried.

        Too many attempts that could not read their inputs have the same effect.
        """
        return self.losses >= LOSSES_MAX or self.starved >= STARVED_MAX


class StageState(msgspec.Struct, array_like=True):
    """The replicated state of a stage whose tasks have been created.

    Attributes:
        tasks: The stage's tasks. More may be appended while `is_growing` is set, or when the
            stage's inputs are regrouped.
        opened_at: The wall time at which the stage was opened.
        done: The number of tasks that are done.
        failed: The number of failed attempts.
        is_growing: True if the stage may gain tasks or inputs. Either the job's inputs are still
            being listed, or the stage has started before the previous stage is complete.
        is_outdated: True if a rerun task of an earlier stage has produced different outputs. No
            task starts until the previous stage is complete and this stage's inputs are regrouped
            (`revision.py`).
        runs_again: True if all tasks must run again after regrouping, because a value stored with
            `put` has changed.
        order: The task numbers in the order of their input groups, once the stage has been
            regrouped.
        released: Outputs of attempts up to this number may be deleted (`disks.py`).
        opened_version: The job's version when the stage began. Only `bundles.py` uses it.
        is_bundled: True if the next stage reads this stage's outputs as bundles, which group the
            outputs by node (`bundles.py`).
        lacks_sums: True if the next stage needs the output sizes in `sums`, and they are missing or
            stale.
        changes: How often a task has produced new outputs since `is_bundled` was set.
        has_findings: True if a task reported schema updates, so that the stage's work will be
            discarded and repeated.
        put_version: The job's version at the last change to the values that the stage's tasks
            stored with `put`.
        findings: If the stage is being repeated, the schema updates that caused the repetition
            (`repetition.py`).
        skipped: The number of tasks with `is_skipped`. It is always 0 for the first stage.
        inflation: The factor by which the sizes in `sums` are multiplied when the next stage's
            tasks are planned, because the outputs are far larger in memory.
        operators: The operators that the task of a statement has reported.
        kept: The attempts whose outputs must not be deleted, although `released` covers them.
        type_keys: The latest distinct keys under which the tasks have stored inferred types.

    Attributes of a stage that overlaps with the stage before it (`overlap.py`):
        producers_taken: How many of the previous stage's tasks have readers here.
        early_until: The last attempt that was assigned before the inferred types last changed.
        has_early_tasks: True if tasks may have begun before that change, and are not confirmed yet.
        failed_early: The last attempt that has failed for good, before the types were final.
        is_retyped: True if finished tasks had to run again because of their types.
    """

    tasks: list[JobTask]
    opened_at: float
    done: int = 0
    failed: int = 0
    is_growing: bool = False
    is_outdated: bool = False
    runs_again: bool = False
    order: tuple[int, ...] = ()
    released: int = 0
    opened_version: int = 0
    is_bundled: bool = False
    lacks_sums: bool = False
    sums: Sums = Sums()
    changes: int = 0
    counter_names: tuple[str, ...] = ()
    has_findings: bool = False
    put_version: int = 0
    findings: Findings = ()
    skipped: int = 0
    inflation: int = 1
    operators: Operators = ()
    kept: tuple[int, ...] = ()
    type_keys: tuple[str, ...] = ()
    producers_taken: int = 0
    early_until: int = 0
    has_early_tasks: bool = False
    failed_early: int = 0
    is_retyped: bool = False

    def read_counter(self, counts: Mapping[int, int], name: str) -> int:
        """Return the value of one counter, given counter values by their index in the stage."""
        names = self.counter_names
        return counts.get(names.index(name), 0) if name in names else 0

    @property
    def complete(self) -> bool:
        """True if the stage is done, and the next stage's tasks can be derived from it."""
        return self.is_done and not self.lacks_sums

    @property
    def is_done(self) -> bool:
        """True if all tasks are done, and none must run again because its inputs have changed."""
        is_open = self.is_growing or self.is_outdated or self.has_findings
        return self.done == len(self.tasks) and not is_open

    @property
    def numbers(self) -> Sequence[int]:
        """The numbers of the tasks, in the order in which their outputs are read and listed."""
        return self.order or range(len(self.tasks))


@dataclass(slots=True)
class Totals:
    """Statistics that are summed over the tasks of a stage that have succeeded.

    This includes tasks that are running again to replace lost outputs, because the job's decisions
    must not change when a node fails. Progress is reported from `finished`, which excludes them.

    Attributes:
        reopened: The tasks that are running again, by number. Each is stored as it was when it was
            counted.
        measured: The number of successful tasks that actually ran, rather than being reused.
        work_s: The total duration of the measured tasks.
        since: The time at which the first measured task started.
        until: The time at which the last measured task ended.
        counts: The totals of the counters, by their index in the stage's `counter_names`.
        timing: The sum of the measured tasks' timings.
        contributed: The total size of the named values that tasks pass to later stages, by name.
        scanned: The part of `records_in` that tasks have read directly from the job's inputs in
            scans.
        tally: The counts of bad records by input, or None until they are first needed.
        without_reopened: The totals of the tasks that are done, or None until a task is reopened.
    """

    tasks: int = 0
    reopened: dict[int, JobTask] = field(default_factory=dict)
    records_in: int = 0
    records_out: int = 0
    cpu_s: float = 0.0
    bytes_out: int = 0
    reused: int = 0
    bytes_in: int = 0
    measured: int = 0
    work_s: float = 0.0
    since: float = math.inf
    until: float = 0.0
    counts: dict[int, int] = field(default_factory=dict)
    timing: Timing = field(default_factory=Timing)
    contributed: dict[str, int] = field(default_factory=dict)
    scanned: int = 0
    tally: Tally | None = field(default=None, compare=False)
    without_reopened: Totals | None = field(default=None, compare=False)

    @property
    def finished(self) -> Totals:
        """The totals of the tasks that are done, without those whose outputs were lost."""
        return self.without_reopened or self

    def count(self, number: int, task: JobTask) -> None:
        """Add a successful task to the totals, replacing any earlier success of the same task."""
        earlier_run = self.reopened.pop(number, None)
        if earlier_run is not None:
            self.add(earlier_run, sign=-1)
        self.add(task, sign=1)
        if self.without_reopened is not None:
            self.without_reopened.add(task, sign=1)
        if not task.done:
            self.reopen(number, task)

    def reopen(self, number: int, task: JobTask) -> None:
        """Record that a counted task must run again."""
        if self.without_reopened is None:
            self.without_reopened = replace(
                self, reopened={}, counts=dict(self.counts), contributed=dict(self.contributed)
            )
        self.without_reopened.add(task, sign=-1)
        self.reopened[number] = task

    def add(self, task: JobTask, sign: int) -> None:
        """Add a task's numbers to the totals, or subtract them if `sign` is -1."""
        self.tally = None
        self.tasks += sign
        self.records_in += sign * task.records_in
        self.records_out += sign * task.records_out
        self.cpu_s += sign * task.cpu_s
        self.bytes_out += sign * (task.bytes_out or task.lost_bytes)
        self.bytes_in += sign * task.bytes_in
        if task.is_scan:
            self.scanned += sign * task.records_in
        if task.side_results:
            for name, size in task.side_results.contributed:
                self.contributed[name] = self.contributed.get(name, 0) + sign * size
        for index, count in unpack_counters(task.counters).items():
            self.counts[index] = self.counts.get(index, 0) + sign * count
        if task.made_by:
            self.reused += sign
            return
        for attempt in reversed(task.past):
            if attempt.state is AttemptState.DONE:
                self.measured += sign
                self.timing = self.timing.plus(attempt.timing, sign)
                self.work_s += sign * (attempt.until - attempt.since)
                self.since = min(self.since, attempt.since)
                self.until = max(self.until, attempt.until)
                break


class IdleTasks:
    """The numbers of a stage's tasks that are neither running nor done.

    Attributes:
        untried: The tasks that have never run, in order.
        retries: The tasks that must run again, in the order in which they became idle.
        delayed: Tasks that the scheduler has moved out of `retries` until their backoff is over.
    """

    __slots__ = ("delayed", "retries", "untried")

    def __init__(self, untried: Iterable[int], retries: Iterable[int] = ()) -> None:
        self.untried = dict.fromkeys(untried)
        self.retries = dict.fromkeys(retries)
        self.delayed: dict[int, None] = {}

    def __len__(self) -> int:
        return len(self.untried) + len(self.retries) + len(self.delayed)

    def __iter__(self) -> Iterator[int]:
        # Skip empty dictionaries. Iterating over one still scans the slots of its deleted items.
        return chain(*filter(None, (self.untried, self.retries, self.delayed)))

    def remove(self, number: int) -> None:
        """Remove a task that has started or is done. Do nothing if the task is not idle."""
        self.untried.pop(number, None)
        self.retries.pop(number, None)
        self.delayed.pop(number, None)

    def put_back(self, number: int) -> None:
        """Queue a task to run again."""
        self.retries[number] = None


def make_input_task(number: int) -> JobTask:
    """Create a task that reads the job input with the given number."""
    return JobTask(label=0, node="", sources=((number, 0),))


def describe_outcome(outcome: Outcome) -> tuple[AttemptState, str]:
    """Return the state and the reason to record for an attempt with this outcome."""
    if outcome == YIELDED:
        return AttemptState.STOPPED, "it waited for inputs, and others needed its slot"
    if outcome == RETURNED:
        return AttemptState.STOPPED, "it never began, since its node was busy"
    if outcome == EVICTED:
        return (
            AttemptState.STOPPED,
            "it ran in an extra slot, and its node had to make room",
        )
    match outcome:
        case Finished():
            return AttemptState.DONE, ""
        case Failed(error):
            return AttemptState.FAILED, error.message
        case InputsLost():
            return AttemptState.LOST, "its inputs were lost"


def has_segments(task: JobTask) -> bool:
    """Return True if a task has an output that is stored only on the node that ran it."""
    return any(output.url.startswith(SEGMENT) for output in task.outputs)


def has_output(task: JobTask, url: str) -> bool:
    """Return True if `url` names an output of a task.

    This works even if the Raft log contains only a summary of the task's outputs.
    """
    directory = url.rpartition("/")[0]
    return any(
        output.url == url or (output.count and output.url.rpartition("/")[0] == directory)
        for output in task.outputs
    )
