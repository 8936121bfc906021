"""The JSON messages of the REST API about jobs.

See `messages.py` for the rules that all messages follow. Pure: it does no I/O and reads no clock.
"""

import enum
from collections.abc import Mapping

from peerdisco_common.rest.messages import View
from peerdisco_common.rest.tasks import TimingView


class JobState(enum.StrEnum):
    """The state of a job, in Disco's terms."""

    INITIALIZING = "initializing"
    ACTIVE = "active"
    READY = "ready"
    DEAD = "dead"

    @property
    def is_final(self) -> bool:
        """Whether the job has ended."""
        return self in (JobState.READY, JobState.DEAD)


class Outcome(enum.StrEnum):
    """The state of a job, distinguishing a failed job from a killed one.

    Disco reports both as `dead`.
    """

    ACTIVE = "active"
    READY = "ready"
    FAILED = "failed"
    KILLED = "killed"


STATE_FILTERS = {
    **{outcome.value: (outcome,) for outcome in Outcome},
    "dead": (Outcome.FAILED, Outcome.KILLED),
}
"""The outcomes that each value of the `state` filter selects in a list of jobs."""


def is_owner(wanted: str, owner: str) -> bool:
    """Return True if a job's `owner` matches the filter `wanted`.

    The filter matches if it is empty, or equals the owner's user name or whole `user@host`.
    """
    return wanted in ("", owner, owner.partition("@")[0])


class PlanStepView(View, frozen=True, kw_only=True):
    """One step of a query plan, with the statistics that finished tasks have reported for it.

    Attributes:
        inputs: The positions of the earlier steps that provide its rows, the main input first.
        rows: The number of rows that it has produced; null if they were not counted.
        method: For a join, `broadcast`, `shuffle` or `one task`; empty until the join has run.
        stage: The stage that ran the step, or that is planned to run it; empty if unknown.
        time_s: Its time in all finished tasks, including the steps that were fused into it.
        is_fused: Whether its time is part of the time of the step that reads its rows.
        has_failed: Whether it has failed the job. Fused steps fail together.
    """

    text: str
    inputs: tuple[int, ...] = ()
    rows: int | None = None
    method: str = ""
    stage: str = ""
    time_s: float | None = None
    is_fused: bool = False
    has_failed: bool = False


class StageView(View, frozen=True, kw_only=True):
    """The progress of one stage of a job, with the number of its tasks in each state.

    A task whose outputs were lost stops counting as done, and so do its records and rows.

    Attributes:
        grouping: How the stage's inputs were grouped into tasks.
        waiting: Tasks that wait for a free slot.
        pending: Tasks whose inputs are not there yet.
        failed: The number of failed attempts in this stage. One task may fail several times.
        reused: How many of the done tasks were reused from a resumed job or the cache.
        failed_tasks: In an ended job, how many of the tasks counted in `pending` have failed.
        skipped: How many of the tasks counted as done actually failed, and were skipped because of
            `max_failed_inputs`.
        records_in: Records that the done tasks have read. Records and bytes are 0 if unknown.
        ends_at: When the stage should be done at its pace so far; 0 without an estimate.
        estimate_expires_at: When the estimate `ends_at` expires, unless another task ends first.
        counters: The totals of the stage's counters. Job listings leave this and `description`
            empty.
        timing: The total timing of the finished tasks, excluding reused tasks. It is null if there
            are no such tasks.
        decided: The planning decisions made from the completed stage's output sizes.
        repeated: Whether the stage ran a second time, because its tasks reported schema updates.
        step_counts: For a query, the raw counts from which `JobDescription.plan` is computed.
        operators: For a query that has run as one statement, the steps of that plan.
        rows: The number of rows that the stage's parallel steps receive, or 0 without such steps.
        rows_done: How many of these rows belong to finished tasks.
        rows_per_s: The average rate at which these rows were processed, or 0 if it is unknown.
        percent: While a query runs as one statement, DuckDB's estimate of its progress.
    """

    name: str
    grouping: str = ""
    waiting: int = 0
    pending: int = 0
    running: int = 0
    done: int = 0
    failed: int = 0
    reused: int = 0
    failed_tasks: int = 0
    skipped: int = 0
    records_in: int = 0
    records_out: int = 0
    bytes_in: int = 0
    bytes_out: int = 0
    ends_at: float = 0.0
    estimate_expires_at: float = 0.0
    counters: Mapping[str, int] = {}
    description: str = ""
    timing: TimingView | None = None
    decided: tuple[str, ...] = ()
    repeated: bool = False
    step_counts: Mapping[str, int] = {}
    rows: int = 0
    rows_done: int = 0
    rows_per_s: float = 0.0
    percent: int = 0
    operators: tuple[PlanStepView, ...] = ()

    @property
    def total(self) -> int:
        return self.waiting + self.pending + self.running + self.done


class AttemptView(View, frozen=True, kw_only=True):
    """A task attempt that is currently running."""

    stage: str
    task: int
    attempt: int
    node: str
    started_at: float = 0.0


class EventView(View, frozen=True, kw_only=True):
    """One line of a job's history; `number` counts up from 1."""

    number: int
    at: float
    node: str
    text: str


class EventList(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/jobs/{name}/events`, oldest first."""

    events: tuple[EventView, ...]


class ErrorView(View, frozen=True, kw_only=True):
    """Why a job failed.

    Attributes:
        kind: The cause: `user`, `worker_lost`, `input` or `node`.
        message: One line.
        traceback: The user's traceback; empty when there is none.
        input: URL of the input that was being read, when known.
        record: Number of the record in that input, from 0; -1 when unknown.
        stage: Name of the stage; empty when no task is to blame.
        task: Number of the task; -1 when no task is to blame.
        exception: The serialised exception, from which clients rebuild it; empty if there is none.
        place: The place of the record in its file, such as `line 3,900 of a.csv`, when known.
        steps: For a query, the raw numbers by which `JobDescription.plan` marks the failed steps.
        shortage: If another plan of the query may avoid this error, what the task has lacked.
    """

    kind: str
    message: str
    traceback: str = ""
    input: str = ""
    record: int = -1
    node: str = ""
    stage: str = ""
    task: int = -1
    exception: bytes = b""
    place: str = ""
    steps: tuple[int, ...] = ()
    shortage: str = ""


class LossView(View, frozen=True, kw_only=True):
    """What the loss of one node, or of intermediate outputs on that node, has cost a job.

    Attributes:
        node: The node's name. After 20 nodes, one entry without a name sums up all further nodes.
        lost_at: When the job last lost the node; 0 if only outputs on the node were lost.
        interrupted: How many tasks were running on the node when it was lost.
        tasks: How many finished tasks had to run again. This includes tasks of later stages whose
            inputs changed when they were recomputed.
        reruns: How many of those tasks have started again.
        discarded_s: The total duration of the attempts whose work was discarded. Attempts run in
            parallel, so this is not the delay of the job. Nodes before 0.10.0 record 0.
        repeats: How many times the job lost the node again after the first time. The other numbers
            are the totals of all these losses.
    """

    node: str
    lost_at: float = 0.0
    interrupted: int = 0
    tasks: int = 0
    reruns: int = 0
    discarded_s: float = 0.0
    repeats: int = 0


class JobSummary(View, frozen=True, kw_only=True):
    """The summary of a job, as it appears in job listings.

    Attributes:
        submitted_at: The time of submission, by the client's clock.
        finished_at: When the job ended; 0 while it runs.
        coordinator: The name of the job's coordinator; empty if there is none at the moment.
        tasks: The number of tasks in the stages that have begun.
        stages: The stages in order; lists of jobs include them only with `stages=1`.
        items: For a map or an Executor, the number of items (function calls). It is 0 for other
            jobs.
        items_done: How many items have a result, errors included.
        items_failed: How many items have an error as their result.
        outcome: The job's state, distinguishing failed from killed.
        reason: The beginning of the error of a job that has failed.
        bytes: In job listings, the storage that an ended job uses, not counting replicas. This
            covers its results, uploaded inputs, functions and archived status. It is -1 if unknown
            or not counted yet.
        function: The name of a map's function, or of the function of an Executor's first call.
        subject: For a dataset query, the target that it writes. Without a target, the sources that
            it reads.
        query: For a dataset query, the beginning of its SQL, or else the last steps of its plan.
        commands_failed: Items of `peerdisco map` that have exited with a code other than 0. They
            have a result, and so are not among `items_failed`.
        bad_records: How many records the job has skipped, as `max_bad_records` allows.
        losses: What each lost node has cost the job.
    """

    name: str
    owner: str
    state: JobState
    submitted_at: float = 0.0
    finished_at: float = 0.0
    coordinator: str = ""
    tasks: int = 0
    tasks_done: int = 0
    stages: tuple[StageView, ...] = ()
    items: int = 0
    items_done: int = 0
    items_failed: int = 0
    outcome: Outcome | None = None
    reason: str = ""
    bytes: int = -1
    function: str = ""
    commands_failed: int = 0
    bad_records: int = 0
    subject: str = ""
    query: str = ""
    losses: tuple[LossView, ...] = ()


class CallsView(View, frozen=True, kw_only=True):
    """The call statistics of a function that has call limits. A limit of 0 means unlimited.

    Attributes:
        step: An identifier that distinguishes this function from the job's other functions.
        made: How many calls have started, including retries. The last calls on a lost node may be
            missing.
        remembered: How many items reused a memoized result instead of calling the function.
        failed: Items that have ended with an exception.
        refused: Items for which a server has responded with 429 or 503 at least once.
        rate: Calls per second, over the last ten seconds.
        slowed_to: The job's reduced call rate after the server throttled it; otherwise 0.
        left_s: The estimated seconds until all calls are done, or null if unknown.
        spent: How much of the `max_calls` budget is used or reserved. This includes the calls of
            jobs that this job resumes.
        server_message: The status and message of a recent throttled response.
        paused_s: The seconds that remain of a pause that the server has requested.
        answered: Items whose call has returned a value.
        equal: How many `remembered` items are known to duplicate another item of this job.
    """

    step: int = 0
    function: str = ""
    made: int = 0
    remembered: int = 0
    failed: int = 0
    refused: int = 0
    in_flight: int = 0
    rate: float = 0.0
    slowed_to: float = 0.0
    left_s: float | None = None
    spent: int = 0
    concurrency: int = 0
    max_rate: float = 0.0
    max_calls: int = 0
    remember: str = ""
    server_message: str = ""
    paused_s: float = 0.0
    answered: int = 0
    equal: int = 0


class JobView(JobSummary, frozen=True, kw_only=True):
    """The full status of a job.

    Attributes:
        version: Grows with every change; pass it as `since` in the next long poll.
        voters: Names of the nodes in the job's Raft group.
        term: The Raft term, which grows with each election of a coordinator.
        attempts: The attempts that are running.
        results: For each result, the URLs of its replicas. It is set once the job is ready.
        side_results: The values that tasks stored with `put`, as pairs of a key and a blob URL. If
            a key occurs several times, the last pair counts.
        forecasts: The warnings that the job is likely to be too large.
        warnings: The warnings about possibly wrong or lost results, long waits, and outputs that
            are not cached or not reused.
        sampling: The stages that sample keys for `sort="total"`; empty once the ranges are found.
        ranges: The URL of the key ranges for `sort="total"`, once they are found.
        wire: The protocol version between the nodes that run the job. Versions below 3 may be
            reported as 0.
        resumable_until: Until when another job can reuse the finished tasks of this failed or
            killed job. It is 0 if no tasks were kept.
        resume_obstacle: Why the job's finished tasks can no longer be reused, for example after an
            upgrade.
        resumes: The earlier job whose finished tasks this job reuses.
        cache_changes: Sentences that describe how the job's cache keys differ from those of the
            last job with the same name. It is null if the job uses no cache.
        preparing: While no task runs, the latest progress line of a node that builds the job's
            environment.
        counters: The sums of the counters of all stages; running tasks count too.
        findings: The schema updates that made a stage run twice, as pairs of a key and data.
        contributions: The named values that tasks have passed to later stages, each as stage, name,
            size and URL. It is set once the job has ended.
        calls: The call statistics of each function that has call limits.
        program: The command line, if the job is a run (a job that executes a whole program).
            Otherwise it is empty.
        schedule: The schedule that has started this run, if any.
        parent_run: The run whose program has submitted this job, if any.
        appends: Whether the job appends rows to a table, so that a rerun would add them again.
        task_warnings: The warnings that the tasks of an ended job have issued, such as those of
            readers.
        files: The archives of the files that functions have left, as pairs of a working directory's
            ID and a blob URL, oldest first.
    """

    version: int = 0
    inputs: int = 0
    voters: tuple[str, ...] = ()
    term: int = 0
    attempts: tuple[AttemptView, ...] = ()
    results: tuple[tuple[str, ...], ...] = ()
    error: ErrorView | None = None
    side_results: tuple[tuple[str, str], ...] = ()
    forecasts: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    sampling: tuple[StageView, ...] = ()
    ranges: str = ""
    wire: int = 0
    resumable_until: float = 0.0
    resume_obstacle: str = ""
    resumes: str = ""
    cache_changes: tuple[str, ...] | None = None
    preparing: str = ""
    counters: Mapping[str, int] = {}
    findings: tuple[tuple[str, bytes], ...] | None = None
    contributions: tuple[tuple[int, str, int, str], ...] = ()
    calls: tuple[CallsView, ...] = ()
    program: str = ""
    schedule: str = ""
    parent_run: str = ""
    appends: bool = False
    task_warnings: tuple[str, ...] | None = None
    files: tuple[tuple[str, str], ...] = ()


class ResumableStages(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/jobs/{name}/resumable`: the stages with reusable tasks."""

    stages: tuple[str, ...]


class NewBlock(View, frozen=True, kw_only=True):
    """A block of pickled arguments for function calls.

    The block is either stored at `url`, or included as `data`.

    `values` lists further blobs that the items need.
    """

    count: int
    url: str = ""
    data: bytes = b""
    values: tuple[str, ...] = ()


class NewItems(View, frozen=True, kw_only=True):
    """The body of `POST /api/v1/jobs/{name}/items`, which adds items (calls) to a running job.

    Attributes:
        first: The number of the first item, which lets the job detect a repeated request.
        close: Whether these are the job's last items.
    """

    first: int
    blocks: tuple[NewBlock, ...] = ()
    close: bool = False


class DoneBatch(View, frozen=True, kw_only=True):
    """A batch of finished function calls of a map, with the `url` of their results.

    It may instead describe a single item that was lost.

    Attributes:
        work_s: How long the items took to run, without loading.
        size: The size of the blob with the results.
        failed: One byte per item, compressed with zlib. The byte is 1 if the item failed. The field
            is empty if no item failed.
        has_files: Whether the calls have left files, which the job's status lists.
    """

    first: int
    count: int
    url: str = ""
    error: ErrorView | None = None
    work_s: float = 0.0
    size: int = 0
    failed: bytes = b""
    has_files: bool = False


class Said(View, frozen=True, kw_only=True):
    """A line that a job's function has printed, or a warning about the job.

    `number` is the line's position among the job's events.
    """

    number: int
    text: str


class DoneBatches(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/jobs/{name}/batches`, in order of completion.

    Attributes:
        items: The number of items in the job.
        next: Pass as `after` to get the following batches.
        error: Why the job failed, if it has.
        is_last: Whether the job has ended, and no more batches follow.
        warnings: The job's events that clients always show.
        said: The warnings from the job's calls whose event number is greater than `said_after`.
            With `lines=1`, the calls' printed lines are included.
        lacks_lines: Whether printed lines before those in `said` may have been dropped.
    """

    items: int
    batches: tuple[DoneBatch, ...]
    next: int
    state: JobState
    error: ErrorView | None = None
    is_last: bool = False
    warnings: tuple[str, ...] = ()
    said: tuple[Said, ...] = ()
    lacks_lines: bool = False


class JobPage(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/jobs`, newest first.

    Attributes:
        next: Pass as `after` for the next page; empty at the end.
        incomplete: Jobs may be missing, because not all nodes responded.
        lacks_only_details: Whether the page lists every job although it is `incomplete`. Some job
            is then shown as active without details, for example because it is still being
            submitted.
        unsearched: How many jobs the node has not yet checked against the `state` or `owner`
            filter. If this is not 0, the page ended early and may be empty. Follow `next`, or ask
            again in a moment.
    """

    jobs: tuple[JobSummary, ...]
    next: str = ""
    incomplete: bool = False
    unsearched: int = 0
    lacks_only_details: bool = False


class Submitted(View, frozen=True, kw_only=True):
    """The response to `POST /api/v1/jobs`: the job is accepted and stored durably."""

    name: str


class OutputList(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/jobs/{name}/stages/{stage}`: a URL for each output."""

    outputs: tuple[str, ...]


class OutputView(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/outputs`: the API path from which to download a task's output.

    With `pending=1` the path is empty while the output is being recomputed.
    """

    path: str


class JobResults(View, frozen=True, kw_only=True):
    """The response to `GET /api/v1/jobs/{name}/results`."""

    state: JobState
    results: tuple[tuple[str, ...], ...] = ()
