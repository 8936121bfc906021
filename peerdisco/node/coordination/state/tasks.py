"""A job's tasks, attempts and stages, as stored in a snapshot. Pure.

Tasks and attempts never change: `JobState` replaces them, so copies of a state share them.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain

import msgspec

from peerdisco.messages import (
    RETURNED,
    WHOLE,
    YIELDED,
    ErrorKind,
    Failed,
    Finished,
    Grouping,
    Input,
    InputsLost,
    Outcome,
    Output,
    SideResults,
)
from peerdisco.node.coordination.state.messages import AttemptState, TaskAttempt
from peerdisco.spec.bad_records import Tally
from peerdisco.spec.bundle_messages import Sums
from peerdisco.spec.counters import unpacked
from peerdisco.spec.findings import Findings
from peerdisco.spec.timing import Timing
from peerdisco_common.urls import SEGMENT

TaskKey = tuple[int, int]
"""A task's stage and its number within the stage."""

LOSSES_MAX = 32
"""How often attempts of one task may be lost: beyond it, the task seems to kill its nodes."""
STARVED_MAX = 300
"""How often a task may find its inputs unreachable: for minutes while nodes keep failing, or hours
while another job recomputes them."""

PAST_MAX = 8
"""How many ended attempts a task remembers."""
REASON_CHARACTERS_MAX = 300
"""The maximum length of the reason why an attempt ended; the events have the full text."""

BY_NODE = (Grouping.GROUP_NODE, Grouping.GROUP_NODE_LABEL)
READING_ALL = (Grouping.GROUP_LABEL, Grouping.GROUP_ALL)
"""The groupings whose tasks read from all tasks of the stage before."""


class Attempt(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One run of a task on one node.

    Attributes:
        at: Wall time of the assignment.
        version: The job's version at the assignment, which dates the attempt's inputs.
        backup: Whether the attempt is a second copy of a slow one.
        printed: How many of the attempt's printed lines were recorded or omitted.
    """

    stage: int
    task: int
    node: str
    at: float
    version: int
    backup: bool
    printed: int = 0

    def ended(
        self,
        number: int,
        until: float,
        end_state: AttemptState,
        why: str = "",
        *,
        since: float,
        timing: Timing | None,
    ) -> TaskAttempt:
        """The details of this attempt for users; `since` is its actual start, if known."""
        began, why = since or self.at, why[:REASON_CHARACTERS_MAX]
        return TaskAttempt(number, self.node, began, until, end_state, why, self.backup, timing)


class JobTask(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One task. Invariant: `done` implies that `outputs` are what its consumers read.

    Attributes:
        label: The label of the task's group of inputs.
        node: The node of the task's group; empty when the grouping ignores nodes.
        sources: (producer, label) of what it reads: tasks of the stage before, or job inputs.
            Unused where `READING_ALL` applies.
        running: Numbers of its attempts that run now; all but the first are backups.
        done: Whether it has succeeded, and its outputs need not be recomputed.
        available: Whether its outputs can be read. A done task whose outputs are lost is re-opened
            only when they are needed.
        outputs: The outputs of the attempt that counts, in label order.
        holder: Node that holds the outputs.
        finished_version: The job's version when the task succeeded.
        failures: How often the task failed, by kind of error.
        failed_on: The nodes on which the task failed, in order.
        user_errors: Messages of the user's exceptions, in jobs of wire version 1.
        losses: How often an attempt was lost.
        starved: How often an attempt could not read its inputs.
        out_of_memory: For each attempt that ran out of memory, the node's id and its name.
        side_results: What its functions stored with `put`.
        passed_on: Whether a concurrent stage has tasks for its outputs.
        attempts: How many attempts the task has had.
        past: The latest attempts that have ended, for display.
        bytes_in: The size of the task's inputs.
        digest: The version of its outputs that the next stage knows, also while it runs again.
            Empty before the first one, for results that are blobs, and below wire version 3.
        is_changed: Whether the outputs have changed since the next stage was last revised.
        is_outdated: Whether its inputs have changed since it was last done.
        is_void: Whether its inputs are no longer made. It is done then, and has no outputs.
        put_version: The job's version when the task first had its current side results.
        last_label: The last label, if the task reads a range that begins with `label`.
        stamp, made_by, findings: Copied from the `Finished` of the attempt that counts.
        counters: Those of the attempt that counts, packed by its stage's `counter_names`.
        lost_bytes: The size of the outputs that it had when it was re-opened.
        scanned: The number of a scan task's first input; such a task has no `sources`.
        scanned_count: How many consecutive inputs a scan task reads.
        share: Its number among the tasks that read the same labels, and how many these are.
        is_skipped: Whether it has failed, and the job does without its input.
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

    @property
    def is_scan(self) -> bool:
        return self.scanned is not None

    @property
    def input_numbers(self) -> list[int]:
        """The numbers of the job's inputs that a scan task or a task of the first stage reads."""
        if self.scanned is None:
            return [number for number, _ in self.sources]
        return list(range(self.scanned, self.scanned + self.scanned_count))

    @property
    def labels(self) -> Iterable[int]:
        """The distinct labels of its outputs, unless its stage is bundled.

        A worker in another language may repeat one.
        """
        return dict.fromkeys(output.label for output in self.outputs)

    @property
    def label_range(self) -> tuple[int, int]:
        """The first and last label that the task reads, if its stage groups by label."""
        return self.label, self.label if self.last_label is None else self.last_label

    @property
    def bytes_out(self) -> int:
        return sum(output.size for output in self.outputs)

    @property
    def is_reopened(self) -> bool:
        """Whether it runs again only for its lost outputs.

        Its last success still counts: tasks that have read these may complete the job meanwhile.
        """
        return bool(self.finished_version) and not (self.done or self.is_outdated)

    @property
    def is_untried(self) -> bool:
        """Whether the task has never succeeded, failed, been lost or lacked inputs."""
        return not (self.done or self.failures or self.losses or self.starved)

    @property
    def lost_too_often(self) -> bool:
        """Whether the task was lost, or lacked its inputs, too often to be retried."""
        return self.losses >= LOSSES_MAX or self.starved >= STARVED_MAX


class StageState(msgspec.Struct, array_like=True):
    """An opened stage.

    Attributes:
        tasks: All its tasks; more may be added while it runs concurrently with the stage before.
        opened_at: The wall time at which the stage was opened.
        done: How many tasks are done.
        failed: How many attempts failed.
        is_growing: Whether more tasks may be added, or inputs to its tasks: the job's inputs are
            still being listed, or the stage is concurrent and the one before is not complete yet.
        is_outdated: Whether a task of an earlier stage has changed. None of its tasks begins until
            the stage before is complete, and this one revised (`revision.py`).
        runs_again: Whether a revision reruns all tasks, since a side result has changed.
        order: The numbers of its tasks in the order of their groups, once it was revised.
        released: The outputs of its attempts up to this number may be deleted (`disks.py`).
        opened_version: The job's version when the stage was opened, if it reads bundles.
        is_bundled: Whether the stage is so large that the next reads bundles (`bundles.py`).
        lacks_sums: Whether the next stage needs `sums`, and these are not of the current outputs.
        changes: How often a task has made a new version of its outputs, while it was bundled.
        has_findings: Whether a task has reported any, so that this round will be discarded.
        put_version: The job's version when the side results of its tasks last changed.
        findings: Those of its first round, if this is its second.
        skipped: How many of its tasks are `is_skipped`, unless it is the first stage.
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

    @property
    def complete(self) -> bool:
        """Whether the stage is done, and the next stage's tasks can be derived from it."""
        return self.is_done and not self.lacks_sums

    @property
    def is_done(self) -> bool:
        """Whether every task is done, and all have read the same version of the earlier stages."""
        is_open = self.is_growing or self.is_outdated or self.has_findings
        return self.done == len(self.tasks) and not is_open

    @property
    def numbers(self) -> Sequence[int]:
        """The numbers of the tasks, in the order in which their outputs are read and listed."""
        return self.order or range(len(self.tasks))


@dataclass(slots=True)
class Totals:
    """What the tasks of a stage that are done or re-opened have processed.

    Attributes:
        reopened: The re-opened tasks by their numbers, as they were when they were counted.
        measured: How many tasks ran and succeeded, and were not reused.
        work_s: The sum of the measured tasks' durations.
        since: When the first measured task began.
        until: When the last measured task ended.
        counts: The sums of counters, by their places in the stage's `counter_names`.
        timing: The sum of the measured tasks' timings.
        contributed: The sums of the sizes of contributions, by name.
        scanned: The part of `records_in` that scan tasks have read.
        tally: The bad records by input, once somebody has needed them.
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

    def count(self, number: int, task: JobTask) -> None:
        """Count a task's success, in place of its earlier one."""
        if (earlier := self.reopened.pop(number, None)) is not None:
            self._add(earlier, -1)
        self._add(task, 1)
        if not task.done:
            self.reopened[number] = task

    def _add(self, task: JobTask, times: int) -> None:
        self.tally = None
        self.tasks += times
        self.records_in += times * task.records_in
        self.records_out += times * task.records_out
        self.cpu_s += times * task.cpu_s
        self.bytes_out += times * (task.bytes_out or task.lost_bytes)
        self.reused += times * bool(task.made_by)
        self.bytes_in += times * task.bytes_in
        self.scanned += times * task.records_in * task.is_scan
        for name, size in task.side_results.contributed if task.side_results else ():
            self.contributed[name] = self.contributed.get(name, 0) + times * size
        for place, count in unpacked(task.counters).items():
            self.counts[place] = self.counts.get(place, 0) + times * count
        for attempt in () if task.made_by else task.past[::-1]:
            if attempt.state is AttemptState.DONE:
                self.measured += times
                self.timing = self.timing.plus(attempt.timing, times)
                self.work_s += times * (attempt.until - attempt.since)
                self.since = min(self.since, attempt.since)
                self.until = max(self.until, attempt.until)
                break


class Idle:
    """The tasks of a stage that neither run nor are done.

    Attributes:
        untried: The tasks that never ran, in their order.
        again: The tasks that must run again, in the order in which they became idle.
        pausing: Tasks that the scheduler has moved out of `again` until their pause ends.
    """

    __slots__ = ("again", "pausing", "untried")

    def __init__(self, untried: Iterable[int], again: Iterable[int] = ()) -> None:
        self.untried = dict.fromkeys(untried)
        self.again = dict.fromkeys(again)
        self.pausing: dict[int, None] = {}

    def __len__(self) -> int:
        return len(self.untried) + len(self.again) + len(self.pausing)

    def __iter__(self) -> Iterator[int]:
        # Iterating over an emptied dictionary would visit the places of all its former items.
        return chain(*filter(None, (self.untried, self.again, self.pausing)))

    def take(self, number: int) -> None:
        """Remove a task that now runs or is done."""
        self.untried.pop(number, None)
        self.again.pop(number, None)
        self.pausing.pop(number, None)

    def put_back(self, number: int) -> None:
        self.again[number] = None


def input_task(number: int) -> JobTask:
    """A new task that reads one of the job's inputs."""
    return JobTask(0, "", ((number, 0),))


def end_state_of(outcome: Outcome) -> tuple[AttemptState, str]:
    """How an attempt with this outcome ended, and why."""
    if outcome == YIELDED:
        return AttemptState.STOPPED, "it waited for inputs, and others needed its slot"
    if outcome == RETURNED:
        return AttemptState.STOPPED, "it never began, since its node was busy"
    match outcome:
        case Finished():
            return AttemptState.DONE, ""
        case Failed(error):
            return AttemptState.FAILED, error.message
        case InputsLost():
            return AttemptState.LOST, "its inputs were lost"


def holds_segments(task: JobTask) -> bool:
    """Whether some output of a task exists only on its node."""
    return any(output.url.startswith(SEGMENT) for output in task.outputs)


def has_output(task: JobTask, url: str) -> bool:
    """Whether a URL is that of an output of a task, listed or not."""
    directory = url.rpartition("/")[0]
    return any(
        one.url == url or (one.count and one.url.rpartition("/")[0] == directory)
        for one in task.outputs
    )


def sources_of(
    task: JobTask, grouping: Grouping, producers: Sequence[JobTask], numbers: Collection[int]
) -> Iterable[tuple[int, int]]:
    """(producer, label) of the inputs that a task has from some producers; labels may be empty."""
    match grouping:
        case Grouping.GROUP_LABEL:
            return ((number, task.label) for number in numbers)
        case Grouping.GROUP_ALL:
            return ((number, label) for number in numbers for label in producers[number].labels)
    return (source for source in task.sources if source[0] in numbers)


def output_as_inputs(task: JobTask, producer: int, label: int) -> list[Input]:
    """The outputs of a task under one label, as inputs; none when the label is empty."""
    outputs = task.outputs
    position = bisect_left(outputs, label, key=lambda output: output.label)
    found = []
    while position < len(outputs) and outputs[position].label == label:
        output = outputs[position]
        found.append(
            Input((output.url,), label, output.size, producer, output.records, "", task.digest)
        )
        position += 1
    return found
