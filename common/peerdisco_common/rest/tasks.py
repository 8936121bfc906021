"""The JSON messages of the REST API about the tasks of a job.

See `messages.py` for the rules that all messages follow. Pure: it does no I/O and reads no clock.
"""

import enum

from peerdisco_common.rest.messages import View

PHASES = ("loading", "fetching", "functions", "sorting", "storing")


class TaskState(enum.StrEnum):
    """The state of a task."""

    PENDING = "pending"
    WAITING = "waiting"
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"


class AttemptState(enum.StrEnum):
    """The state of an attempt.

    An attempt is `lost` if its node or its inputs were lost. It is `stopped` if another attempt
    finished first or the job ended.
    """

    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"
    LOST = "lost"
    STOPPED = "stopped"


class TimingView(View, frozen=True, kw_only=True):
    """The time that one or more attempts spent in each phase.

    `spec/reports/timing.py` lists the phases.

    Attributes:
        peak_bytes: The most memory that one task's process has had.
    """

    loading_s: float
    fetching_s: float
    functions_s: float
    sorting_s: float
    storing_s: float
    cpu_s: float
    peak_bytes: int

    @property
    def phases(self) -> dict[str, float]:
        seconds = self.loading_s, self.fetching_s, self.functions_s, self.sorting_s, self.storing_s
        return dict(zip(PHASES, seconds, strict=True))


class AttemptRecord(View, frozen=True, kw_only=True):
    """The record of one attempt to run a task.

    Attributes:
        attempt: The number of the attempt within the job.
        finished_at: 0 while it runs.
        reason: Why it failed, was lost or was stopped.
        backup: Whether it is a speculative second copy of a slow attempt.
    """

    attempt: int
    node: str
    started_at: float
    finished_at: float
    state: AttemptState
    reason: str = ""
    backup: bool = False
    timing: TimingView | None = None


class TaskView(View, frozen=True, kw_only=True):
    """A task of a job.

    Attributes:
        task: The number of the task within its stage.
        input: The name or URL of the task's first input, or the earlier tasks that it reads.
        bytes_in: The size of its inputs, once it is done.
        node: The node on which the task runs, or ran successfully.
        started_at: When the running or successful attempt began; 0 if there is none.
        finished_at: When the successful attempt ended, or 0 if no attempt has succeeded yet.
        history: The latest attempts.
        results: URLs of its results (the first ten).
        outputs: The number of the task's outputs. Except in the last stage, outputs stay on the
            node that produced them.
        labels: The first and last partition number that the task reads, if the job partitions
            automatically.
        scanned: The number of the job input that the task reads directly, if the task is in a later
            stage than the first.
        share: If several tasks divide a large partition among them, this task's index and the
            number of those tasks.
        made_by: For a reused task, the job that made its outputs.
        sources: For a parallel step on a GPU, the number of the earlier task and the partition
            number of each input.
    """

    task: int
    state: TaskState
    input: str = ""
    inputs: int = 0
    bytes_in: int = 0
    records_in: int = 0
    records_out: int = 0
    cpu_s: float = 0.0
    node: str = ""
    started_at: float = 0.0
    finished_at: float = 0.0
    attempts: int = 0
    history: tuple[AttemptRecord, ...] = ()
    results: tuple[str, ...] = ()
    outputs: int = 0
    bytes_out: int = 0
    labels: tuple[int, int] | None = None
    scanned: int | None = None
    share: tuple[int, int] | None = None
    made_by: str = ""
    sources: tuple[tuple[int, int], ...] | None = None


class TaskList(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/jobs/{name}/stages/{stage}/tasks`.

    Attributes:
        total: How many tasks the filter selects.
        next: Pass as `first` for the next page; -1 at the end.
    """

    tasks: tuple[TaskView, ...]
    total: int
    next: int = -1


class SlowTaskView(View, frozen=True, kw_only=True):
    """A task that is much slower, or has read much more, than most tasks of its stage.

    Attributes:
        median_s: The median duration of the stage's tasks.
        bytes_in: How much the task read; 0 when unknown.
        median_bytes: The median input size of the stage's tasks.
        backup: The node that runs a second copy of the task.
    """

    stage: str
    task: int
    node: str
    duration_s: float
    median_s: float
    running: bool = False
    bytes_in: int = 0
    median_bytes: int = 0
    backup: str = ""


class Quantiles(View, frozen=True, kw_only=True):
    """The quantiles of one measurement, such as duration, across tasks.

    Each quantile is the actual value of some task, and is never interpolated.
    """

    min: float
    p25: float
    median: float
    p75: float
    p95: float
    max: float


class SpreadView(View, frozen=True, kw_only=True):
    """The distribution of durations and data sizes over the finished tasks of a stage.

    Tasks whose outputs were reused are not included.
    """

    tasks: int
    duration_s: Quantiles
    bytes_in: Quantiles
    records_in: Quantiles
    bytes_out: Quantiles


class StageTimes(View, frozen=True, kw_only=True):
    """The timing and input size statistics of a stage that has begun.

    Attributes:
        started_at: When its tasks became known.
        median_s: The median duration of its tasks; 0 before one is done.
        median_bytes: The median input size of the stage's tasks.
        spread: Quantiles over the finished tasks. It is null until a task is done, and for jobs
            that ran on earlier releases.
        slow: The tasks that stand out most by their duration, at most five.
        large: The tasks that stand out most by the size of their input.
    """

    name: str
    started_at: float
    tasks: int
    median_s: float = 0.0
    median_bytes: int = 0
    spread: SpreadView | None = None
    slow: tuple[SlowTaskView, ...] = ()
    large: tuple[SlowTaskView, ...] = ()


class SpanView(View, frozen=True, kw_only=True):
    """A span of time in a job's timeline, during which a node ran a task attempt.

    Several short attempts that the node ran one after the other may share a span.

    Attributes:
        started_at: When the first attempt began.
        finished_at: When the last attempt ended; 0 while it runs.
        stage: The stage of the first attempt.
        task: The task number of the first attempt.
        state: The state of the attempt; the worst one, if there are several.
        failed: How many of the attempts failed or were lost.
        reason: The reason of the first attempt that failed or was lost.
        backup: Whether one of the attempts is a second copy of a slow attempt.
        retry: Whether one of the attempts follows a failed or lost attempt of its task.
        stage_number: The index of the stage in `JobTimeline.stages`.
        reruns: How many of the attempts repeat a finished task, because outputs were lost.
    """

    node: str
    started_at: float
    finished_at: float
    stage: str
    task: int
    state: AttemptState
    attempts: int = 1
    failed: int = 0
    reason: str = ""
    backup: bool = False
    retry: bool = False
    stage_number: int = 0
    timing: TimingView | None = None
    reruns: int = 0


class CoordinatorChange(View, frozen=True, kw_only=True):
    """A record of when a node became the job's coordinator."""

    at: float
    node: str


class BuildView(View, frozen=True, kw_only=True):
    """A record of when a node built the job's Python environment.

    `finished_at` is 0 while the build is still running.
    """

    node: str
    started_at: float
    finished_at: float


class Cause(enum.StrEnum):
    """A bottleneck that may limit a job's speed."""

    FEW_TASKS = "few_tasks"
    HEAVY_KEY = "heavy_key"
    IMPORTS = "imports"
    ENVIRONMENT = "environment"
    SLOW_NODE = "slow_node"
    NO_SLOTS = "no_slots"


class Diagnosis(View, frozen=True, kw_only=True):
    """A job's bottleneck, with a sentence that describes the problem and suggests a remedy."""

    cause: Cause
    text: str


class SlotUsage(View, frozen=True, kw_only=True):
    """How well a job has used the cluster.

    Attributes:
        busy_slots: The average number of slots that ran its tasks, since it was submitted.
        slots: The number of slots that it could use.
        stage: The stage that took longest.
        stage_s: The elapsed time of that stage.
        text: The same facts as sentences.
    """

    busy_slots: float
    slots: int
    stage: str
    stage_s: float
    text: str


class JobTimeline(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/jobs/{name}/timeline`.

    Attributes:
        at: When this snapshot was taken; for an ended job, when it ended.
        spans: What each node ran.
        coordinators: Each coordinator, with the time at which it took over.
        slow: The tasks that stand out most, at most five.
        diagnosis: The job's bottleneck, or null if the measurements show no clear one.
        waiting: How long a GPU stage has waited for its input, or an explanation if the tasks
            mostly wait for something outside the cluster.
        usage: The job's use of slots, or null if no task has started.
    """

    at: float
    stages: tuple[StageTimes, ...] = ()
    spans: tuple[SpanView, ...] = ()
    coordinators: tuple[CoordinatorChange, ...] = ()
    slow: tuple[SlowTaskView, ...] = ()
    builds: tuple[BuildView, ...] = ()
    diagnosis: Diagnosis | None = None
    waiting: str = ""
    usage: SlotUsage | None = None


class StackView(View, frozen=True, kw_only=True):
    """The stack traces of a running attempt. If there are none, `text` explains why."""

    stage: int
    task: int
    attempt: int
    node: str
    started_at: float
    text: str


class StackList(View, frozen=True, kw_only=True):
    """The response to `GET .../stages/{stage}/tasks/{task}/stack`: a task's stack traces.

    The list is empty unless the task is running.
    """

    stacks: tuple[StackView, ...]
