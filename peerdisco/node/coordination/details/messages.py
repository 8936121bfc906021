"""The messages that carry task details between nodes and store them in the archive.

A job's status contains only counts of tasks, so the details are requested separately. This module
is pure.
"""

import enum

from peerdisco.messages import JobSpec
from peerdisco.node.coordination.state.messages import JobRequest
from peerdisco.node.coordination.state.status_messages import AttemptState, TaskAttempt
from peerdisco.spec.reports.error_groups import ErrorGroup
from peerdisco.spec.reports.timing import Timing
from peerdisco_common.codec import Message


class TaskState(enum.StrEnum):
    """The state of a task. The names are those of Disco's task counts."""

    PENDING = "pending"
    WAITING = "waiting"
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"
    """The task's last attempt failed, and the job has ended."""


class TaskFilter(enum.StrEnum):
    """Selects which tasks of a stage to show. SLOWEST sorts by duration, the others by number."""

    ALL = "all"
    RUNNING = "running"
    FAILED = "failed"
    SLOWEST = "slowest"


class TasksRequest(JobRequest, frozen=True, array_like=True):
    """Requests a page of a stage's tasks.

    Attributes:
        first: How many matching tasks to skip.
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
        bytes_in: The size of the inputs, or 0 until the task is done.
        tries: How many attempts the task has had.
        attempts: The most recent attempts, with the running ones last.
        results: The URLs of the task's first few results in DDFS.
        outputs: How many outputs the task has.
        labels: The first and last label that the task reads, if partitioning is automatic.
        key: The key of the task's stored outputs, once the job has ended (`task_keys.py`).
        made_by: The job that computed the outputs, if they were reused.
        scanned, share: See `JobTask`. `scanned` is None unless the task reads the job's inputs
            directly in a scan. `share` is None unless several tasks divide the same partitions.
        sources: See `JobTask`. It is None unless the task belongs to a GPU step that may overlap.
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
    sources: tuple[tuple[int, int], ...] | None = None


class TaskPage(Message, frozen=True, array_like=True):
    """One page of tasks, and the total number of tasks that match the request."""

    tasks: tuple[TaskDetail, ...]
    total: int


class SlowTask(Message, frozen=True, array_like=True, gc=False):
    """A task that is much slower, or read much more, than most tasks of its stage.

    Attributes:
        runs: Whether the task is still running.
        bytes_in: The size of the task's inputs, or 0 if it is unknown.
        backup: The node that runs a speculative copy of the task, if any.
    """

    stage: int
    task: int
    node: str
    took_s: float
    runs: bool = False
    bytes_in: int = 0
    backup: str = ""


class Spread(Message, frozen=True, array_like=True):
    """The distributions of duration, input size and output size over a stage's tasks.

    Each tuple contains the minimum, the 25th, 50th, 75th and 95th percentiles, and the maximum.
    """

    tasks: int
    took_s: tuple[float, ...]
    bytes_in: tuple[float, ...]
    records_in: tuple[float, ...]
    bytes_out: tuple[float, ...]


class StageStatistics(Message, frozen=True, array_like=True):
    """Statistics about the tasks of one stage. Reused tasks are not measured.

    Attributes:
        opened_at: The timestamp at which the stage began.
        median_s: The median duration of the finished tasks, or 0 if there are none.
        median_bytes: The median input size of the finished tasks.
        slowest: The numbers of the slowest tasks, up to 100.
        failed: The numbers of the tasks that had a failed or lost attempt, up to 10,000.
        spread: The quantiles of the finished tasks, or None if there are none.
        slow: The most extreme outliers by duration.
        large: The most extreme outliers by input size.
        is_growing: Whether more tasks may be added.
        room: How many of the stage's tasks the job's nodes could run at once, or 0 if unknown.
        heavy_key: The most frequent key in the stage's input.
        heavy_records: The estimated number of records with that key.
        heavy_share: The estimated fraction of records with that key.
        is_of_query: Whether the job is a dataset's query.
        is_spread: Unused. Stored jobs have it, so its position stays reserved.
        busy_s: The total duration of all attempts, including those that failed or are running.
        elapsed_s: The time from the start of the first attempt to the end of the last, without the
            pause before finished tasks ran again.
        task_slots: The number of slots that each task occupies.
        advice: Unused. The field stays because fields are encoded by position.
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
    is_of_query: bool = False
    is_spread: bool = False
    busy_s: float = 0.0
    elapsed_s: float = 0.0
    task_slots: int = 0
    advice: str = ""


class Span(Message, frozen=True, array_like=True, gc=False):
    """One bar of a job's timeline: a single attempt, or several merged attempts on one node.

    Attributes:
        since: The timestamp at which the first attempt started.
        until: The timestamp at which the last attempt ended, or 0 while it is running.
        stage: The number of the attempts' stage.
        state: The most severe state among the attempts.
        attempts: How many attempts the span covers.
        bad: How many of the attempts failed or were lost.
        backup: Whether any of the attempts is a speculative copy of a slow one.
        retry: Whether any of the attempts follows one that failed or was lost.
        records: How many records the successful attempts read.
        reruns: How many of the attempts repeat a task that had already succeeded.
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
    reruns: int = 0


class JobStatistics(Message, frozen=True, array_like=True):
    """The timeline and statistics of all of a job's attempts.

    Attributes:
        at: The timestamp at which the statistics were collected.
        stages: The stages that have begun.
        spans: The attempts on each node. If there are many, short ones are merged.
        coordinators: The timestamp and the node for each change of coordinator.
        slow: The slowest outlier tasks across all stages.
        builds: A (node, start, end) tuple for each build of the job's environment. The end is 0 for
            an unfinished build.
        held_s: The estimated wall time that the job lost because other jobs occupied the slots.
    """

    at: float
    stages: tuple[StageStatistics, ...] = ()
    spans: tuple[Span, ...] = ()
    coordinators: tuple[tuple[float, str], ...] = ()
    slow: tuple[SlowTask, ...] = ()
    builds: tuple[tuple[str, float, float], ...] = ()
    held_s: float = 0.0
    has_items: bool = False
    submitted_at: float | None = None


class TaskArchive(Message, frozen=True, array_like=True):
    """The task details of an ended job, as stored in the archive.

    Attributes:
        blocks: Each stage's tasks, encoded in blocks of `BLOCK_TASKS` so that reading a page does
            not decode them all.
    """

    survey: JobStatistics
    blocks: tuple[tuple[bytes, ...], ...]


class StackRequest(JobRequest, frozen=True, array_like=True):
    """Asks the node that runs an attempt for the attempt's stack traces."""

    attempt: int


class Stack(Message, frozen=True, array_like=True):
    """The stack traces of an attempt's threads, or a message that explains why there are none."""

    text: str


class JobErrors(Message, frozen=True, array_like=True):
    """The errors of an active job."""

    groups: tuple[ErrorGroup, ...]


class DescriptionRequest(JobRequest, frozen=True, array_like=True):
    """Requests a job's specification with up to `limit` inputs, starting at index `first`."""

    first: int
    limit: int


class Description(Message, frozen=True, array_like=True):
    """A job's specification with one page of its inputs (see `description.py`).

    Attributes:
        spec: The shortened specification, or None if it is not available.
        inputs: The total number of inputs, not counting placeholders.
        placeholders: How many `NO_INPUT` entries were left out.
    """

    spec: JobSpec | None
    inputs: int = 0
    placeholders: int = 0
