"""The messages that report the progress and the outcome of jobs. This module is pure."""

import enum

from peerdisco.messages import JobSpec, Resources, RunInfo
from peerdisco.node.coordination.state.log_events import JobPhase
from peerdisco.spec.calls.call_limits import CallCounts, CallLimits
from peerdisco.spec.inputs.findings import Findings
from peerdisco.spec.messages.task_messages import SideResults, TaskError
from peerdisco.spec.reports.counters import Counters
from peerdisco.spec.reports.error_groups import ErrorGroup
from peerdisco.spec.reports.statement_reports import Operators
from peerdisco.spec.reports.timing import Timing
from peerdisco_common.codec import Message


class Event(Message, frozen=True, array_like=True):
    """One line in a job's event history.

    Attributes:
        at: The wall time, in seconds since the epoch.
        node: The node where the event happened, or empty for the coordinator's own decisions.
        number: A sequence number that starts at 1. A gap marks omitted events. It is 0 in events
            from the first release, which numbered them by position.
    """

    at: float
    node: str
    message: str
    number: int = 0


class Estimate(Message, frozen=True, array_like=True):
    """The wall time at which a stage is expected to finish, and when that estimate expires."""

    ends_at: float
    expires_at: float


class StageStatus(Message, frozen=True, array_like=True, gc=False):
    """The progress of a stage: Disco's five task counts, and statistics of its finished tasks.

    Attributes:
        pending: The number of tasks that are waiting for their inputs.
        waiting: The number of tasks that are waiting for a free slot.
        running: The number of tasks with a running attempt.
        failed: The number of failed attempts.
        records_in: The number of records that the finished tasks have read.
        opened: True once the stage's tasks have been created.
        reused: The number of finished tasks whose outputs come from an earlier job.
        failed_tasks: In an ended job, the number of pending tasks that have failed.
        skipped: The number of tasks that count as done although they failed, because the job
            continues without their inputs.
        counters: The counter totals of the finished tasks, including peerdisco's own counters.
        timing: The total timing of the finished tasks that were not reused.
        decided: Descriptions of the planning decisions that were made from the completed stage's
            output sizes.
        is_repeated: True if the stage is running a second time, because its tasks reported schema
            updates.
        rows, rows_done, rows_per_s: The progress of a parallel step; see `StageView`.
        operators: The operators of a query that has run as one statement.
    """

    name: str
    pending: int = 0
    waiting: int = 0
    running: int = 0
    done: int = 0
    failed: int = 0
    records_in: int = 0
    records_out: int = 0
    cpu_s: float = 0.0
    opened: bool = False
    reused: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    failed_tasks: int = 0
    skipped: int = 0
    estimate: Estimate | None = None
    counters: Counters = ()
    timing: Timing | None = None
    description: str = ""
    decided: tuple[str, ...] = ()
    is_repeated: bool = False
    rows: int = 0
    rows_done: int = 0
    rows_per_s: float = 0.0
    operators: Operators = ()


class RunningAttempt(Message, frozen=True, array_like=True):
    """An attempt that is currently running. `since` is the wall time of its assignment."""

    stage: str
    task: int
    attempt: int
    node: str
    since: float
    backup: bool = False


class AttemptState(enum.StrEnum):
    """Whether an attempt runs, or how it ended."""

    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"
    LOST = "lost"
    STOPPED = "stopped"


class TaskAttempt(Message, frozen=True, array_like=True, gc=False):
    """The record of one attempt of a task, as users see it.

    Attributes:
        since: The wall time at which the attempt started or, if that is unknown, was assigned.
        until: The wall time at which the attempt ended, or 0 while it is running.
        state: DONE if its outputs are used. LOST if its node or its inputs were lost. STOPPED if
            another attempt finished first, its inputs changed, or the job ended.
        reason: One line that explains why the attempt failed, was lost or was stopped.
        backup: True if this was a speculative duplicate of a slow attempt.
        is_rerun: True if the task had already succeeded when this attempt was assigned.
    """

    number: int
    node: str
    since: float
    until: float
    state: AttemptState
    reason: str = ""
    backup: bool = False
    timing: Timing | None = None
    is_rerun: bool = False


class Loss(Message, frozen=True, array_like=True):
    """What the loss of one node, or of outputs on that node, has cost a job.

    Attributes:
        node: The node, or empty for the sum of all nodes beyond `history.LOSSES_SHOWN_MAX`.
        at: The wall time at which the node was last lost, or 0 if only outputs were lost.
        interrupted: The number of attempts that were running on the node when it was lost.
        tasks: The number of finished tasks that had to run again.
        reruns: How many of those tasks have started again.
        discarded_s: The total duration of the attempts whose work was discarded.
        repeats: How many times the node was lost again after its first loss.
    """

    node: str
    at: float = 0.0
    interrupted: int = 0
    tasks: int = 0
    reruns: int = 0
    discarded_s: float = 0.0
    repeats: int = 0


class ResultSource(Message, frozen=True, array_like=True):
    """The origin of one result of an external worker, and the details that the worker reported.

    Attributes:
        task: The number of the task in the last stage that produced the result.
        size: The result's size in bytes, or -1 if it is unknown.
        by_url: True if the worker reported the result as a URL, rather than as a local file.
    """

    task: int
    label: int = 0
    size: int = -1
    by_url: bool = False


class JobStatus(Message, frozen=True, array_like=True):
    """The progress, events and outcome of a job, as they are reported to clients.

    Attributes:
        version: A number that grows with every change, even across coordinators. Pass it in a
            `StatusRequest` to wait for the next change.
        stages: All stages, including those that are not open yet.
        records: The number of records that have been read from the job's inputs so far.
        coordinator: The node that leads the job's group, or the last leader of an archived job.
        voters: The nodes that store the job's log.
        submitted: The wall time at which the job was accepted.
        ended: The wall time at which the job ended, or 0 while it is active.
        results: For each result, the URLs of its replicas.
        events: The most recent events of each kind, oldest first.
        events_total: The number of events so far, including omitted ones.
        running: The first hundred running attempts.
        inputs: The number of inputs, after tags were expanded.
        side_results: What tasks stored with `put`, in the order in which the tasks succeeded.
        pack: The id of the serialized job, or empty until the job has been received.
        saved: True if the results are saved under a tag.
        sources: The origin of each result, if the job uses an external worker.
        sampling: The stages that sample keys for a total sort, while sampling is in progress.
        ranges: The URL of the blob with the job's key ranges, once sampling has finished.
        items: The number of items (calls) in a map job, or -1 for other jobs.
        lacks: A warning for each stage whose tasks no node can currently accept.
        wire: The job's protocol version. Releases before version 3 of the protocol report 0.
        resumable_until: The wall time until which another job can resume this one, or 0.
        resumes: The name of the job that this one resumes.
        cache_changes: What differs from the last job of this name, or None without a cache.
        function: The name of a map's function, for display.
        commands_failed: The number of shell command items that exited with a nonzero code.
        findings: The schema updates that caused stages to run a second time.
        calls: The limits and the call counts of each function that has call limits.
        run_need: The resources that the job reserves, if it is a run (a job that executes a whole
            program).
        appends: True if the job appends rows to a table.
        losses: What each lost node has cost the job.
    """

    name: str
    owner: str
    status: JobPhase
    version: int
    stages: tuple[StageStatus, ...] = ()
    records: int = 0
    coordinator: str = ""
    term: int = 0
    voters: tuple[str, ...] = ()
    submitted: float = 0.0
    ended: float = 0.0
    error: TaskError | None = None
    results: tuple[tuple[str, ...], ...] = ()
    events: tuple[Event, ...] = ()
    events_total: int = 0
    running: tuple[RunningAttempt, ...] = ()
    inputs: int = 0
    side_results: tuple[SideResults, ...] = ()
    pack: str = ""
    saved: bool = False
    sources: tuple[ResultSource, ...] = ()
    sampling: tuple[StageStatus, ...] = ()
    ranges: str = ""
    items: int = -1
    lacks: tuple[str, ...] = ()
    wire: int = 0
    resumable_until: float = 0.0
    resumes: str = ""
    cache_changes: tuple[str, ...] | None = None
    function: str = ""
    commands_failed: int = 0
    findings: Findings = ()
    subject: str = ""
    calls: tuple[tuple[CallLimits, CallCounts], ...] = ()
    run: RunInfo | None = None
    parent_run: str = ""
    run_need: Resources | None = None
    appends: bool = False
    query: str = ""
    losses: tuple[Loss, ...] = ()


class DoneBatch(Message, frozen=True, array_like=True, gc=False):
    """A finished batch of items (calls of a map), with the URL of their results.

    It may instead describe a single item that crashed.

    Attributes:
        work_s: The time spent processing the items, excluding loading.
        size: The size of the results blob in bytes.
        failed: One byte per item, which is 1 if the item failed, compressed with zlib. It is empty
            if no item failed.
        has_files: Whether the calls have left files that are kept with the job.
    """

    first: int
    count: int
    url: str = ""
    error: TaskError | None = None
    work_s: float = 0.0
    size: int = 0
    failed: bytes = b""
    has_files: bool = False


class DoneBatches(Message, frozen=True, array_like=True):
    """One page of a job's finished batches, in the order in which they finished.

    Attributes:
        items: The number of items (calls) in the job, or -1 if the job is not a map over items.
        has_more: True if more finished batches follow this page.
        warnings: The warnings that clients always show.
        said: The requested warnings and printed lines; see `captured_output.py`.
        lacks_lines: True if printed lines before those in `said` may have been dropped.
    """

    items: int
    batches: tuple[DoneBatch, ...]
    has_more: bool
    phase: JobPhase
    error: TaskError | None
    warnings: tuple[str, ...] = ()
    said: tuple[Event, ...] = ()
    lacks_lines: bool = False


class JobHandle(Message, frozen=True, array_like=True):
    """The acknowledgement of a submission.

    Attributes:
        coordinator: The leader of the job's group; empty if the job had ended already.
    """

    name: str
    coordinator: str = ""
    voters: tuple[str, ...] = ()


class ArchivedJob(Message, frozen=True, array_like=True):
    """The record of an ended job, as it is stored in DDFS.

    Attributes:
        spec: The job's specification, or None if the coordinator never received it.
        pack: The id of the serialized job.
        tasks: The encoded `TaskArchive`, if it is small.
        tasks_blob: The blob that contains the `TaskArchive`, if it is large.
        logged_pack: The serialized job itself, or empty if it is stored as a blob.
        done: The finished batches of items of a map job, even if the job failed or was killed.
        errors: The errors of attempts and items, or None if an earlier release archived the job.
    """

    status: JobStatus
    spec: JobSpec | None
    pack: str
    tasks: bytes = b""
    tasks_blob: str = ""
    logged_pack: bytes = b""
    done: tuple[DoneBatch, ...] = ()
    errors: tuple[ErrorGroup, ...] | None = None


class ListedJob(Message, frozen=True, array_like=True, gc=False):
    """One row of a job listing.

    If the job's voters are down, only the fields that come from its `JobRecord` are set.

    Attributes:
        reason: The beginning of the job's error message.
        whole_query, whole_reason: The texts that a search examines.
    """

    name: str
    owner: str
    status: JobPhase
    submitted: float
    ended: float = 0.0
    coordinator: str = ""
    tasks_done: int = 0
    tasks: int = 0
    is_voterless: bool = False
    items: int = 0
    items_done: int = 0
    items_failed: int = 0
    reason: str = ""
    stages: tuple[StageStatus, ...] = ()
    function: str = ""
    commands_failed: int = 0
    subject: str = ""
    query: str = ""
    losses: tuple[Loss, ...] = ()
    whole_query: str = ""
    whole_reason: str = ""


class JobChange(Message, frozen=True, array_like=True):
    """A notice that a job has been archived or purged."""

    job: str
    is_purged: bool = False


class JobSummaries(Message, frozen=True, array_like=True):
    """One node's contribution to a job listing.

    Attributes:
        whole: False if the node may not know of all the jobs that it should report.
        changes: The jobs that the node recently archived or purged (`known_names.py`), or None if
            that is unknown.
    """

    jobs: tuple[ListedJob, ...] = ()
    whole: bool = True
    changes: tuple[JobChange, ...] | None = None
