"""The messages of job coordination, which are frozen Structs that are encoded as CBOR.

The module defines job statuses (`JobStatus`, `ArchivedJob`), then the job record, and then the
requests and responses between nodes. See `common/peerdisco_common/codec.py` for the encoding.

This module is pure.
"""

from __future__ import annotations

import enum

from peerdisco.messages import (
    Assignment,
    Block,
    Environment,
    JobSpec,
    Library,
    Outcome,
    Resources,
    RunInfo,
    SideResults,
    TaskError,
)
from peerdisco.node.coordination.state.log_events import JobPhase, Printed
from peerdisco.spec.call_limits import CallCounts, CallLimits, CallRequest
from peerdisco.spec.counters import Counters
from peerdisco.spec.error_groups import ErrorGroup
from peerdisco.spec.findings import Findings
from peerdisco.spec.timing import Timing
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
    """

    number: int
    node: str
    since: float
    until: float
    state: AttemptState
    reason: str = ""
    backup: bool = False
    timing: Timing | None = None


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


class DoneBatch(Message, frozen=True, array_like=True, gc=False):
    """A finished batch of items (calls of a map), with the URL of their results.

    It may instead describe a single item that crashed.

    Attributes:
        work_s: The time spent processing the items, excluding loading.
        size: The size of the results blob in bytes.
        failed: One byte per item, which is 1 if the item failed, compressed with zlib. It is empty
            if no item failed.
    """

    first: int
    count: int
    url: str = ""
    error: TaskError | None = None
    work_s: float = 0.0
    size: int = 0
    failed: bytes = b""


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


class RecordState(enum.StrEnum):
    """Says whether a job's state is in its Raft group, in the archive, or deleted."""

    ACTIVE = "active"
    DONE = "done"
    PURGED = "purged"


class Keeper(Message, frozen=True, array_like=True):
    """A tag that keeps an ended job's intermediate outputs from being deleted, and until when."""

    tag: str
    until: float


class JobRecord(Message, frozen=True, array_like=True):
    """The replicated entry `job/<name>`, which maps a job's name to its Raft group.

    It is created once, when the job is submitted.

    Attributes:
        voters: The members of the job's Raft group, starting with its first leader.
        digest: The SHA-256 of the serialized job. It distinguishes a retried submission from a
            different job with the same name.
        left_out: Former voters. Only these nodes can have deleted their copy of the group.
        wire: The job's protocol version, which all its voters support.
        owner: The user who submitted the job. Listings use this when the voters are down.
        submitted: The wall time of the submission, or 0 if an earlier release created the record.
        keepers: The tags that keep the job's intermediate outputs after it ends
            (`finished_work.py`).
        needed_by_run: The run (whole-program job) that submitted this job and would reattach to it
            after a restart, if any.
        is_purge_due: True if the job should be purged when `needed_by_run` ends.
    """

    state: RecordState
    voters: tuple[str, ...]
    digest: bytes
    left_out: tuple[str, ...] = ()
    wire: int = 1
    owner: str = ""
    submitted: float = 0.0
    keepers: tuple[Keeper, ...] = ()
    needed_by_run: str = ""
    is_purge_due: bool = False


class ResponseCode(enum.StrEnum):
    """The result of a call that only a job's coordinator can serve."""

    OK = "ok"
    NOT_LEADER = "not_leader"
    UNKNOWN = "unknown"
    REFUSED = "refused"
    DAMAGED = "damaged"


class Response(Message, frozen=True, array_like=True):
    """The envelope around the response to a request for a job's coordinator.

    Attributes:
        code: OK if `body` contains the response. UNKNOWN means that this node is not in the job's
            group, and DAMAGED that its copy of the group's log cannot be read.
        leader: The group's leader, as far as this node knows.
        voters: The group's members, as far as this node knows.
        reason: A message for users about why the request was refused or cannot be served yet.
    """

    code: ResponseCode
    body: bytes = b""
    leader: str = ""
    voters: tuple[str, ...] = ()
    reason: str = ""


class Form(Message, frozen=True, array_like=True):
    """Asks a node to join a job's Raft group.

    Attributes:
        voters: The members of a new group. It is empty for an existing group, whose members the
            node reads from the log.
        campaign: True if the node should start an election immediately.
        recoveries: How many times the group was rebuilt after losing its majority. If the node's
            copy of the group is from before the latest rebuild, the node deletes that copy.
        floor: The highest log index that the sender knows to be committed. A node that has deleted
            its copy of the log needs it, so that its vote cannot undo committed entries.
        wire: The job's protocol version.
        candidate: The node that new voters should vote for. It joins the group at the same time.
    """

    job: str
    voters: tuple[str, ...]
    campaign: bool
    recoveries: int = 0
    floor: tuple[int, int] = (0, 0)
    wire: int = 1
    candidate: str = ""


class JobRequest(Message, frozen=True, array_like=True):
    """A request about a job, and the base of all requests to its coordinator."""

    job: str


class Kill(JobRequest, frozen=True, array_like=True):
    """A request to stop a job.

    `cause` is optional text that follows the word "Killed" in the job's events, such as "by
    ann@laptop".
    """

    cause: str = ""


class Over(JobRequest, frozen=True, array_like=True):
    """Announces that a job was archived or purged.

    If `may_keep` is set, the receiver must check the job record before it deletes intermediate
    outputs, because other jobs may still need them.
    """

    may_keep: bool = False


class Discard(JobRequest, frozen=True, array_like=True):
    """Asks a node to remove the files that `jobs` left in an archived job's output directory.

    If `jobs` is empty, the node only aborts the archived job's unfinished uploads.
    """

    jobs: tuple[str, ...] = ()


class Start(JobRequest, frozen=True, array_like=True):
    """Sends a job's specification to its coordinator. It may be repeated. See `JobSubmitted`."""

    spec: JobSpec
    pack: str
    logged_pack: bytes = b""


class StatusRequest(JobRequest, frozen=True, array_like=True):
    """Asks for a job status with a version above `since`, waiting up to `timeout_s` for one."""

    since: int = -1
    timeout_s: float = 0.0


class CallsAsked(JobRequest, frozen=True, array_like=True):
    """An attempt's request to the coordinator for permission to call a rate-limited function."""

    attempt: int
    request: CallRequest


class AddItems(JobRequest, frozen=True, array_like=True):
    """Appends items (arguments of calls) to a job. With `close`, they are the job's last items.

    The request is ignored unless `first` is the next item number, so it is safe to repeat.
    """

    first: int
    blocks: tuple[Block, ...]
    close: bool = False


class DoneRequest(JobRequest, frozen=True, array_like=True):
    """Asks for a job's finished batches of items, skipping the first `after` batches.

    If there are no new batches, the request waits up to `timeout_s`.

    Attributes:
        said_after: Requests the calls' warnings with an event number greater than this. -1 requests
            no warnings.
        with_lines: Whether to request the lines that calls have printed. A newly printed line then
            ends the wait.
    """

    after: int = 0
    timeout_s: float = 0.0
    said_after: int = -1
    with_lines: bool = False


class Requirements(Message, frozen=True, array_like=True):
    """The libraries and the environment that a node must have before it requests a job's tasks."""

    libraries: tuple[Library, ...]
    environment: Environment | None


class ReadyState(enum.StrEnum):
    """Whether a node can take a job's tasks."""

    PREPARING = "preparing"
    READY = "ready"
    UNABLE = "unable"


class Readiness(Message, frozen=True, array_like=True):
    """A node's report on whether it meets a job's requirements.

    Attributes:
        text: The progress of building the environment, or the reason why that failed.
        missing: The modules that the node lacks. If the state is UNABLE, the whole job needs them.
            Otherwise, only individual items (calls) need them.
        versions: The node's version of each module whose version differs from the client's.
        installer: The command that installs libraries on the node, if it lacks required ones.
    """

    state: ReadyState
    text: str = ""
    missing: tuple[str, ...] = ()
    versions: tuple[tuple[str, str], ...] = ()
    installer: str = ""


class Offer(Message, frozen=True, array_like=True):
    """Asks a node for a heartbeat, because the coordinator has work for it or needs its report.

    Attributes:
        voters: The nodes to try if the leader does not respond.
        submitted: The wall time of the submission, by which the `first-come` policy orders jobs.
        wire: The job's protocol version. Coordinators before version 3 of the protocol omit it.
        is_nested: True if the job was submitted by a task of another job.
        requirements: The job's requirements. They are sent until the node reports its readiness.
    """

    job: str
    leader: str
    voters: tuple[str, ...]
    submitted: float
    priority: int = 0
    wire: int = 1
    is_nested: bool = False
    requirements: Requirements | None = None


class InputsRequest(JobRequest, frozen=True, array_like=True):
    """Asks for more inputs for an attempt that started before all its inputs existed.

    The attempt sends this once it has read all inputs that it has received.

    Attributes:
        missing: The tasks of the previous stage whose outputs the attempt has not received yet.
        attempt: The attempt's number. Nodes before protocol version 3 send 0.
    """

    stage: int
    task: int
    missing: tuple[int, ...]
    attempt: int = 0


class BundleRequest(JobRequest, frozen=True, array_like=True):
    """Asks a job's coordinator which output files belong to a bundle.

    A bundle is a group of shuffle outputs on one node. That node sends this request when a task of
    `stage` wants to read the bundle.
    """

    stage: int
    bundle: str


class SideResultsRequest(JobRequest, frozen=True, array_like=True):
    """Asks for the blobs that contain a value stored with `put`, on behalf of a task of `stage`.

    `key` is either a key, or a prefix followed by `ANY`.
    """

    stage: int
    key: str


class SideResultUrls(Message, frozen=True, array_like=True):
    """The URLs of blobs that contain values which tasks stored with `put`.

    If several blobs contain the same key, the last blob wins.
    """

    urls: tuple[str, ...]


class TaskReport(Message, frozen=True, array_like=True):
    """The outcome of an attempt.

    Attributes:
        began_s: How many seconds ago the attempt began to run; 0 when unknown.
        ended_s: How many seconds ago the attempt ended.
    """

    attempt: int
    outcome: Outcome
    began_s: float = 0.0
    ended_s: float = 0.0


class LiveAttempt(Message, frozen=True, array_like=True, gc=False):
    """The counters and the timing of a running attempt so far."""

    attempt: int
    counters: Counters
    timing: Timing | None
    records_in: int = 0


class Heartbeat(JobRequest, frozen=True, array_like=True):
    """A node's report on its attempts of one job, and its request for more tasks.

    Attributes:
        session: An id that changes whenever the node's daemon restarts.
        number: A sequence number within the session. The coordinator ignores older heartbeats.
        slots: The number of assignments that the node can accept now.
        running: All attempts of the job that are running on the node. An assigned attempt that is
            neither here nor in `reports` is considered lost.
        reports: The outcomes that the coordinator has not acknowledged yet.
        wire: The highest protocol version that the node supports.
        printed: The printed lines that the coordinator has not acknowledged yet.
        width: The number of short assignments that the node accepts for each free slot.
        usable_bytes: How much more the node can store before its disk is low, or -1 if unknown.
        need: The resources that the node has for each assignment, if the job requests any.
        readiness: The node's readiness, or None if it has not received the job's requirements.
        holders: A message for users about what occupies the node's slots, if the job may not fit.
        live: The progress of the running attempts whose workers have reported any.
        others: The number of attempts of other jobs that are running on the node.
        waits_for_runs: True if the job's tasks cannot fit on the node until a run (a job that
            executes a whole program) ends.
        is_deadlocked: True if runs occupy the resources that the job's tasks need, and those runs
            cannot end because their own jobs cannot start.
    """

    session: str
    number: int
    slots: int
    running: tuple[int, ...] = ()
    reports: tuple[TaskReport, ...] = ()
    wire: int = 1
    printed: tuple[Printed, ...] = ()
    width: int = 1
    usable_bytes: int = -1
    need: Resources = Resources()
    readiness: Readiness | None = None
    holders: str = ""
    live: tuple[LiveAttempt, ...] = ()
    others: int = 0
    waits_for_runs: bool = False
    is_deadlocked: bool = False


class HeartbeatResponse(Message, frozen=True, array_like=True):
    """The coordinator's response to a heartbeat.

    Attributes:
        assignments: New attempts. They are already committed, except in a new job that runs before
            its first commit (`scheduling/commit_batcher.py`).
        unwanted: The node's attempts that it should stop, because they are no longer needed.
        over: True if the job has ended and the node can delete its data.
        keep: True if the reports and lines are not committed yet, so the node must send them again.
        released: The outputs that the node can delete, as (stage, attempt number) pairs. Each pair
            covers the stage's attempts up to that number.
        complete: The stages that have no more tasks, so that their persistent processes can exit.
        needs: The resources that the node's next tasks could need, or None if the job requests
            none.
        requirements: The job's requirements. They are sent until the node reports its readiness.
        has_ended: True if no more tasks will run, but the node must keep the job's outputs.
        blocked_run: The run (whole-program job) that submitted this job. It is set only if runs
            have kept the job from starting on any node for a minute.
    """

    assignments: tuple[Assignment, ...] = ()
    unwanted: tuple[int, ...] = ()
    over: bool = False
    keep: bool = False
    released: tuple[tuple[int, int], ...] = ()
    complete: tuple[int, ...] = ()
    needs: tuple[Resources, ...] | None = None
    requirements: Requirements | None = None
    has_ended: bool = False
    blocked_run: str = ""


class ListedJob(Message, frozen=True, array_like=True, gc=False):
    """One row of a job listing.

    If the job's voters are down, only the fields that come from its `JobRecord` are set.

    Attributes:
        reason: The beginning of the job's error message.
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


class JobChange(Message, frozen=True, array_like=True):
    """A job has been archived, or purged."""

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
