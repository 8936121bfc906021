"""The JSON messages of the REST API about the tasks of a job; see `messages.py`."""

from __future__ import annotations

import enum

from peerdisco_webui.rest.messages import View


class TaskState(enum.StrEnum):
    """Where a task stands."""

    PENDING = "pending"
    WAITING = "waiting"
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"


class AttemptState(enum.StrEnum):
    """Where an attempt stands.

    `lost` with its node or its inputs; `stopped`, as another attempt was first or the job ended.
    """

    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"
    LOST = "lost"
    STOPPED = "stopped"


class AttemptRecord(View, frozen=True, kw_only=True):
    """An attempt of a task.

    Attributes:
        attempt: Its number within the job.
        node: Where it ran.
        started_at: Seconds since the epoch, as all times.
        finished_at: 0 while it runs.
        state: Where it stands.
        reason: Why it failed, was lost or was stopped.
        backup: Whether it is a second copy of a slow attempt.
    """

    attempt: int
    node: str
    started_at: float
    finished_at: float
    state: AttemptState
    reason: str = ""
    backup: bool = False


class TaskView(View, frozen=True, kw_only=True):
    """A task of a job.

    Attributes:
        task: Its number within the stage.
        state: Where it stands.
        input: What it reads: the name or URL of its first input, or the tasks before it.
        inputs: How many inputs it has.
        bytes_in: Their size, once it is done.
        records_in: Records read.
        records_out: Records written.
        cpu_s: CPU seconds.
        node: Where it runs, or ran successfully.
        started_at: When that began; 0 before.
        finished_at: When that ended; 0 before.
        attempts: How many attempts it has had.
        history: The last of them.
        results: URLs of its results (the first ten).
        outputs: Number of its outputs; those of all stages but the last stay on the node.
        bytes_out: Their size.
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


class TaskList(View, frozen=True, kw_only=True):
    """Answer of `GET /api/v1/jobs/{name}/stages/{stage}/tasks`.

    Attributes:
        tasks: One page of them.
        total: How many there are.
        next: Pass as `first` for the next page; -1 at the end.
    """

    tasks: tuple[TaskView, ...]
    total: int
    next: int = -1


class StageTimes(View, frozen=True, kw_only=True):
    """A stage that has begun.

    Attributes:
        name: Of the stage.
        started_at: When its tasks became known.
        tasks: How many it has.
        median_s: How long half of its tasks took at most; 0 before one is done.
        median_bytes: How much half of them read at most.
    """

    name: str
    started_at: float
    tasks: int
    median_s: float = 0.0
    median_bytes: int = 0


class SpanView(View, frozen=True, kw_only=True):
    """An attempt in the timeline, or several short ones that a node ran one after the other.

    Attributes:
        node: Where.
        started_at: When the first began.
        finished_at: When the last ended; 0 while it runs.
        stage: Stage of the first one's task.
        task: Number of that task.
        state: Where it stands; of several, the worst.
        attempts: How many they are.
        failed: How many of them failed or were lost.
        reason: Why the first of these did.
        backup: Whether a second copy of a slow attempt is among them.
        retry: Whether one follows a failed or lost attempt of its task.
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


class CoordinatorChange(View, frozen=True, kw_only=True):
    """A node began to coordinate the job."""

    at: float
    node: str


class SlowTaskView(View, frozen=True, kw_only=True):
    """A task that takes, or took, much longer than most of its stage.

    Attributes:
        stage: Name of the stage.
        task: Number of the task.
        node: Where it runs or ran.
        duration_s: For how long.
        median_s: How long half of the stage's tasks took at most.
        running: Whether it still runs.
        bytes_in: How much it read; 0 when unknown.
        median_bytes: How much half of them read at most.
        backup: The node that runs a second copy of it.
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


class JobTimeline(View, frozen=True, kw_only=True):
    """Answer of `GET /api/v1/jobs/{name}/timeline`.

    Attributes:
        at: When this was put together; of an ended job, when it ended.
        stages: Those that have begun.
        spans: What each node ran.
        coordinators: Who coordinated the job from when on.
        slow: The tasks that stand out most, at most five.
    """

    at: float
    stages: tuple[StageTimes, ...] = ()
    spans: tuple[SpanView, ...] = ()
    coordinators: tuple[CoordinatorChange, ...] = ()
    slow: tuple[SlowTaskView, ...] = ()
