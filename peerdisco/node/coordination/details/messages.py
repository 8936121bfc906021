"""Details of a job's tasks, on the wire between nodes and in the archive. Pure.

A status has only counts of tasks. The details have calls of their own.
"""

from __future__ import annotations

import enum

from peerdisco.messages import JobSpec
from peerdisco.node.coordination.state.messages import AttemptState, JobRequest, TaskAttempt
from peerdisco.spec.error_groups import ErrorGroup
from peerdisco.spec.timing import Timing
from peerdisco_common.codec import Message


class TaskState(enum.StrEnum):
    """The state of a task, by the names of Disco's counts."""

    PENDING = "pending"
    WAITING = "waiting"
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"
    """The task's last attempt failed, and the job has ended."""


class TaskFilter(enum.StrEnum):
    """Which tasks of a stage to show: in their order, or the slowest first."""

    ALL = "all"
    RUNNING = "running"
    FAILED = "failed"
    SLOWEST = "slowest"


class TasksRequest(JobRequest, frozen=True, array_like=True):
    """Asks for a page of tasks.

    Attributes:
        first: How many matching tasks come before the page.
    """

    stage: int
    only: TaskFilter
    first: int
    limit: int


class TaskDetail(Message, frozen=True, array_like=True):
    """The details of one task.

    Attributes:
        number: The task's number within its stage.
        input: A description of the task's inputs.
        input_node: The node whose outputs the task reads, if they are grouped by node.
        inputs: How many inputs the task reads.
        bytes_in: The size of the inputs; 0 until the task is done.
        tries: How many attempts the task has had.
        attempts: The latest attempts; running ones come last.
        results: The URLs of the task's first results in DDFS.
        outputs: How many outputs the task has.
        labels: The first and last label that the task reads, with automatic partitions.
        key: The key of the task's stored outputs, once the job has ended (`task_keys.py`).
        made_by: The job that made the outputs, if the task was reused.
        scanned, share: As in `JobTask`; None unless the task scans, or shares its labels.
    """

    number: int
    state: TaskState
    input: str
    input_node: str = ""
    inputs: int = 0
    bytes_in: int = 0
    records_in: int = 0
    records_out: int = 0
    cpu_s: float = 0.0
    tries: int = 0
    attempts: tuple[TaskAttempt, ...] = ()
    results: tuple[str, ...] = ()
    outputs: int = 0
    bytes_out: int = 0
    labels: tuple[int, int] | None = None
    key: bytes = b""
    made_by: str = ""
    scanned: int | None = None
    share: tuple[int, int] | None = None


class TaskPage(Message, frozen=True, array_like=True):
    """A page of tasks, and how many there are."""

    tasks: tuple[TaskDetail, ...]
    total: int


class SlowTask(Message, frozen=True, array_like=True, gc=False):
    """A task that takes or took much longer, or read much more, than most of its stage.

    Attributes:
        runs: Whether the task still runs.
        bytes_in: The size of the task's inputs; 0 when unknown.
        backup: The node that runs a second copy of the task.
    """

    stage: int
    task: int
    node: str
    took_s: float
    runs: bool = False
    bytes_in: int = 0
    backup: str = ""


class Spread(Message, frozen=True, array_like=True):
    """The minimum, the quantiles of 25, 50, 75 and 95 %, and the maximum of tasks' measures."""

    tasks: int
    took_s: tuple[float, ...]
    bytes_in: tuple[float, ...]
    records_in: tuple[float, ...]
    bytes_out: tuple[float, ...]


class StageSurvey(Message, frozen=True, array_like=True):
    """A summary of a stage's tasks.

    Attributes:
        opened_at: The wall time at which the stage began.
        median_s: The median duration of its tasks that were not reused; 0 when none is done.
        median_bytes: The median input size of the tasks that were not reused.
        slowest: Numbers of the tasks that took longest (the first hundred).
        failed: Numbers of tasks of which an attempt failed or was lost (the first 10,000).
        spread: The quantiles of its done tasks that were not reused; None if there are none.
        slow: The tasks that stand out most by their duration.
        large: The tasks that stand out most by the size of their inputs.
        is_growing: Whether more tasks may be added.
        room: How many of its tasks the job's nodes could run at once; 0 if unknown.
        heavy_key: The most frequent key of its input, with estimates of its records and share.
    """

    name: str
    opened_at: float
    tasks: int
    median_s: float = 0.0
    median_bytes: int = 0
    slowest: tuple[int, ...] = ()
    failed: tuple[int, ...] = ()
    spread: Spread | None = None
    slow: tuple[SlowTask, ...] = ()
    large: tuple[SlowTask, ...] = ()
    is_growing: bool = False
    room: int = 0
    heavy_key: str = ""
    heavy_records: int = 0
    heavy_share: float = 0.0


class Span(Message, frozen=True, array_like=True, gc=False):
    """Attempts that a node ran one after the other, mostly a single one.

    Attributes:
        since: Wall time of the first attempt's start.
        until: Wall time of the last attempt's end; 0 while it runs.
        stage: The number of the first attempt's stage.
        state: The worst state of the attempts.
        attempts: How many attempts the span covers.
        bad: How many of the attempts failed or were lost.
        backup: Whether the first attempt is a second copy of a slow one.
        retry: Whether an attempt follows one that failed or was lost.
        records: How many records the successful attempts have read.
    """

    node: str
    since: float
    until: float
    stage: int
    task: int
    state: AttemptState
    attempts: int = 1
    bad: int = 0
    reason: str = ""
    backup: bool = False
    retry: bool = False
    timing: Timing | None = None
    records: int = 0


class JobSurvey(Message, frozen=True, array_like=True):
    """A survey of a job's attempts.

    Attributes:
        at: The wall time of the survey.
        stages: The stages that have begun.
        spans: The attempts of each node; short ones are merged when there are many.
        coordinators: Wall time and node for each change of the coordinator.
        slow: The slowest tasks, compared with their stages.
        builds: Each node that has built the job's environment, from when, and until when or 0.
        held_s: An estimate of the wall time that the job has lost since others held slots.
    """

    at: float
    stages: tuple[StageSurvey, ...] = ()
    spans: tuple[Span, ...] = ()
    coordinators: tuple[tuple[float, str], ...] = ()
    slow: tuple[SlowTask, ...] = ()
    builds: tuple[tuple[str, float, float], ...] = ()
    held_s: float = 0.0
    has_items: bool = False
    submitted_at: float | None = None


class TaskArchive(Message, frozen=True, array_like=True):
    """The details of an ended job.

    Attributes:
        blocks: For each stage its tasks, encoded in blocks of `BLOCK_TASKS`.
    """

    survey: JobSurvey
    blocks: tuple[tuple[bytes, ...], ...]


class StackRequest(JobRequest, frozen=True, array_like=True):
    """Asks the node of an attempt where that is now."""

    attempt: int


class Stack(Message, frozen=True, array_like=True):
    """The stacks of an attempt's threads, or a sentence on why it has none."""

    text: str


class JobErrors(Message, frozen=True, array_like=True):
    """The errors of an active job."""

    groups: tuple[ErrorGroup, ...]


class DescriptionRequest(JobRequest, frozen=True, array_like=True):
    """Asks for a job's specification with `limit` of its inputs, from number `first` on."""

    first: int
    limit: int


class Description(Message, frozen=True, array_like=True):
    """A specification with a page of its inputs, and how many it has; see `description.py`."""

    spec: JobSpec | None
    inputs: int = 0
    placeholders: int = 0
