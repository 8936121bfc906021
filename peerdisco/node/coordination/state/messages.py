"""The messages of coordination, as frozen Structs in CBOR (`common/peerdisco_common/codec.py`).

First the status of jobs (`JobStatus`, `ArchivedJob`), then the job record, then the calls between
nodes.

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
    """A line in the history of a job.

    Attributes:
        at: Wall time, in seconds since the epoch.
        node: The node where the event happened; empty for the coordinator's own decisions.
        number: From 1, in order; a missing number is an omitted event. 0 in what the first release
            wrote, which numbered events by their position.
    """

    at: float
    node: str
    message: str
    number: int = 0


class Estimate(Message, frozen=True, array_like=True):
    """The wall time at which a stage should be done, and the time at which this guess expires."""

    ends_at: float
    expires_at: float


class StageStatus(Message, frozen=True, array_like=True, gc=False):
    """A stage in Disco's five counts, and what it has processed so far.

    Attributes:
        pending: Tasks whose inputs are missing.
        waiting: Tasks that wait for a free slot.
        running: Tasks with an attempt that runs.
        failed: Attempts that failed.
        records_in: Records that the done tasks read.
        opened: Whether the stage's tasks are known yet.
        reused: Done tasks whose outputs an earlier job has made.
        failed_tasks: Pending tasks of an ended job that have failed.
        skipped: Done tasks that have failed, and whose inputs the job does without.
        counters: The sums of the done tasks, with peerdisco's own counters.
        timing: The sum of the done tasks that were not reused.
        decided: The texts of the decisions that were made when the stage was complete.
        is_repeated: Whether the stage is in its second round, for its tasks' findings.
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
    """An attempt that runs now; `since` is wall time."""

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
    """An attempt of a task.

    Attributes:
        since: Wall time of the assignment.
        until: Wall time of the attempt's end; 0 while it runs.
        state: DONE for the one whose outputs count. LOST: its node or its inputs went away.
            STOPPED: another attempt was first, its inputs have changed, or the job ended.
        reason: Why the attempt failed or was lost, in one line.
        backup: Whether the attempt was a second copy of a slow one.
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
    """Which task made a result of a worker in another language, and what the worker said of it.

    Attributes:
        task: The task's number in the last stage.
        size: The result's size in bytes; -1 if it is not known.
        by_url: Whether the worker named the result by a URL, not as a local file.
    """

    task: int
    label: int = 0
    size: int = -1
    by_url: bool = False


class JobStatus(Message, frozen=True, array_like=True):
    """The status of a job.

    Attributes:
        version: Grows with every change, across coordinators; ask for changes since one.
        stages: All stages, opened or not.
        records: Records read by the first stage so far.
        coordinator: Node that leads the job's group; for an archived job, the last leader.
        voters: Nodes that hold the job's log.
        submitted: Wall time of acceptance.
        ended: Wall time of the end; 0 while the job is active.
        results: URLs, one list of replicas for each result.
        events: The latest events of each kind, oldest first.
        events_total: How many events there have been, including omitted ones.
        running: Attempts that run now (the first hundred).
        inputs: Number of inputs, tags expanded.
        side_results: What tasks stored with `put`, in the order in which they succeeded.
        pack: Id of the job pack, as in an Assignment; empty until the job has one.
        saved: Whether the results get a tag.
        sources: For each result of a worker in another language, how it was made.
        sampling: The stages that find the ranges of the job's keys, until those are found.
        ranges: The URL of the blob with the ranges of the job's keys, once they are found.
        items: The number of items; -1 if the job is not over items.
        lacks: A warning for each stage whose tasks no node can take now.
        wire: The job's wire version; 0 from releases before version 3.
        resumable_until: Wall time until which another job can take over its tasks; else 0.
        resumes: The name of the job that this one resumes.
        cache_changes: What has changed since the last job of its name; None without a cache.
        function: The name of a map's function, for display.
        commands_failed: Items that are shell commands, and have exited with a code other than 0.
        findings: Those of the first stage's first round, if it was repeated.
        calls: The limits and the numbers of each function whose calls have limits.
        run_need: The resources that the program reserves, if the job is a run.
        appends: Whether the job appends rows to a table.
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


class DoneBatch(Message, frozen=True, array_like=True, gc=False):
    """A batch of finished items with the blob of their results, or one item that crashed.

    Attributes:
        work_s: How long the items took, without loading.
        size: The size of the blob of results.
        failed: A byte for each item, 1 if it has failed, compressed by zlib; empty if none has.
    """

    first: int
    count: int
    url: str = ""
    error: TaskError | None = None
    work_s: float = 0.0
    size: int = 0
    failed: bytes = b""


class DoneBatches(Message, frozen=True, array_like=True):
    """A page of the batches that are done, in the order of their ends.

    Attributes:
        items: How many items the job has; -1 if it is no job over items.
        has_more: Whether more finished batches follow this page.
        warnings: The job's events that clients always show.
        said: The warnings and lines of calls that were asked for; see `said.py`.
        lacks_lines: Whether printed lines before those in `said` may have been dropped.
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
    """A job that has ended, as stored in DDFS.

    Attributes:
        spec: The job's specification; None when it was never received.
        pack: Id of the job pack.
        tasks: The encoded `TaskArchive`, if it is small.
        tasks_blob: The blob with the `TaskArchive`, if it is large.
        logged_pack: The job pack, unless it is a blob.
        done: The batches of a job over items, however it has ended.
        errors: The errors of attempts and items; None if an earlier release archived the job.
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
    """Where a job is: in its Raft group, in the archive, or deleted."""

    ACTIVE = "active"
    DONE = "done"
    PURGED = "purged"


class Keeper(Message, frozen=True, array_like=True):
    """A tag whose entries refer to segments of a job, and the wall time at which they expire."""

    tag: str
    until: float


class JobRecord(Message, frozen=True, array_like=True):
    """The value of the register `job/<name>`, created once per submission.

    Attributes:
        voters: Members of the job's group, first leader first.
        digest: SHA-256 of the pack, which distinguishes a repeated submission from another job of
            the same name.
        left_out: Former voters. Only they can have deleted their copy of the group.
        wire: The job's wire version, which all its voters support.
        owner: The user who submitted the job, for lists when its voters are down.
        submitted: Wall time of the submission; 0 if an earlier release created the record.
        keepers: The tags for which the job's segments stay after its end (`finished_work.py`).
        needed_by_run: The run that would reattach to this job after a restart, if any.
        is_purge_due: Whether the job is to be purged when that run ends.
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
    """The envelope of every response.

    Attributes:
        code: OK with a body, or why there is none. UNKNOWN: this node has no such group.
            DAMAGED: its log of the group cannot be read.
        leader: The group's leader, as far as this node knows.
        voters: The group's members, as far as this node knows.
        reason: Why the request was refused or cannot be served yet, as a message for users.
    """

    code: ResponseCode
    body: bytes = b""
    leader: str = ""
    voters: tuple[str, ...] = ()
    reason: str = ""


class Form(Message, frozen=True, array_like=True):
    """Asks a node to join a job's group; with `campaign` it starts an election at once.

    For a group that exists already, `voters` is empty: the node reads them from the group's log.
    `recoveries` counts the group's forced recoveries; a copy from before the latest is deleted.
    `floor` is the sender's `known_commit`, so that a node which had deleted the group cannot undo
    entries. `wire` is the job's wire version. `candidate` joins at the same time, and new voters
    vote for it.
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
    """Stops a job. `cause` completes the word "Killed", as in "by ann@laptop", and may be empty."""

    cause: str = ""


class Over(JobRequest, frozen=True, array_like=True):
    """A job is archived or purged. With `may_keep`, its record says whether its segments stay."""

    may_keep: bool = False


class Discard(JobRequest, frozen=True, array_like=True):
    """Asks a node to remove what `jobs` have left in the output folder of an archived job.

    Without `jobs` it only aborts the unfinished uploads of that job.
    """

    jobs: tuple[str, ...] = ()


class Start(JobRequest, frozen=True, array_like=True):
    """Sends the job to its coordinator; see `JobSubmitted`. Idempotent."""

    spec: JobSpec
    pack: str
    logged_pack: bytes = b""


class StatusRequest(JobRequest, frozen=True, array_like=True):
    """Asks for a status newer than `since`, waiting up to `timeout_s` for one."""

    since: int = -1
    timeout_s: float = 0.0


class CallsAsked(JobRequest, frozen=True, array_like=True):
    """What an attempt asks about its calls with limits."""

    attempt: int
    request: CallRequest


class AddItems(JobRequest, frozen=True, array_like=True):
    """Adds items to an open job, unless it has the item `first` already; and may close it."""

    first: int
    blocks: tuple[Block, ...]
    close: bool = False


class DoneRequest(JobRequest, frozen=True, array_like=True):
    """Asks for the finished batches after the first `after`, waiting up to `timeout_s`.

    Attributes:
        said_after: Ask for the warnings of calls after the event of this number; -1 for none.
        with_lines: Ask for the lines that calls have printed, too; a new line ends the wait.
    """

    after: int = 0
    timeout_s: float = 0.0
    said_after: int = -1
    with_lines: bool = False


class Requirements(Message, frozen=True, array_like=True):
    """What a node must check or prepare before it asks for a job's tasks; as in its spec."""

    libraries: tuple[Library, ...]
    environment: Environment | None


class ReadyState(enum.StrEnum):
    """Whether a node can take a job's tasks."""

    PREPARING = "preparing"
    READY = "ready"
    UNABLE = "unable"


class Readiness(Message, frozen=True, array_like=True):
    """How a node meets a job's requirements.

    Attributes:
        text: The progress of building the environment, or why that failed.
        missing: Modules that the node lacks: the job's if it is unable, else those of items.
        versions: The node's version of each module that differs from the client's.
        installer: The command that installs libraries on the node, if it lacks needed ones.
    """

    state: ReadyState
    text: str = ""
    missing: tuple[str, ...] = ()
    versions: tuple[tuple[str, str], ...] = ()
    installer: str = ""


class Offer(Message, frozen=True, array_like=True):
    """A coordinator has work, or asks for a heartbeat about its attempts on this node.

    Attributes:
        voters: The nodes to call if the leader does not respond.
        submitted: Wall time of the submission, by which `first-come` orders jobs.
        wire: The job's wire version; coordinators of releases before version 3 leave it out.
        is_nested: Whether a task has submitted the job.
        requirements: The job's requirements, until the node has said how it meets them.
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
    """An attempt has read all its inputs so far, and asks for those that were made since.

    Attributes:
        missing: The tasks of the stage before whose outputs the attempt still lacks.
        attempt: The attempt's number; 0 from nodes below wire version 3.
    """

    stage: int
    task: int
    missing: tuple[int, ...]
    attempt: int = 0


class BundleRequest(JobRequest, frozen=True, array_like=True):
    """A node asks what it holds in a bundle that a stage reads."""

    stage: int
    bundle: str


class SideResultsRequest(JobRequest, frozen=True, array_like=True):
    """A task of a stage asks for the blobs with a key, or with a prefix that ends in `ANY`."""

    stage: int
    key: str


class SideResultUrls(Message, frozen=True, array_like=True):
    """Blobs of side results; of those with the same key the last counts."""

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
    """What a running attempt has counted and measured so far."""

    attempt: int
    counters: Counters
    timing: Timing | None
    records_in: int = 0


class Heartbeat(JobRequest, frozen=True, array_like=True):
    """A node reports its attempts of one job to the coordinator, and requests more.

    Attributes:
        session: Identifies the current run of the node's daemon.
        number: Grows with each heartbeat of a session; the coordinator ignores older ones.
        slots: How many assignments the node can take now.
        running: All attempts of the job that run on this node. An attempt that was assigned to it
            and is neither here nor in `reports` is lost.
        reports: Outcomes that are not acknowledged yet.
        wire: The highest wire version that the node supports.
        printed: Lines that attempts printed and that are not acknowledged yet.
        width: How many short assignments the node takes for each free slot.
        usable_bytes: How much more the node can store until its disk is low; -1 if unknown.
        need: The resources that the node has for each assignment, if the job asks for any.
        readiness: None unless the node was sent the job's requirements.
        holders: A text for users on what holds the node's slots, if the job may find no room.
        live: The running attempts whose workers have reported their progress.
        others: How many attempts of other jobs run on the node.
        waits_for_runs: Whether the job's tasks cannot fit on the node until a run ends.
        is_deadlocked: Whether the job's tasks cannot fit beside runs whose own jobs cannot start.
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
        assignments: New attempts; committed, unless they run ahead (`batching.py`).
        unwanted: Attempts of the node that can stop: their tasks are done.
        over: The job has ended, and the node can delete it.
        keep: Reports and lines are not committed yet, and the next heartbeat must repeat them.
        released: Stages, each with the last of its attempts whose outputs the node can delete.
        complete: Stages that have no more tasks, so that their persistent processes can end.
        needs: What the node's next tasks could need; None if the job asks for no resources.
        requirements: What the job requires, until the node has said how it meets that.
        has_ended: No further task will run, but the job is not over, since it keeps outputs.
        blocked_run: The job's run, if runs have kept the job off all nodes for a minute.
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
    """One line in a list of jobs. A voterless job has only what its record says.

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


class JobChange(Message, frozen=True, array_like=True):
    """A job has been archived, or purged."""

    job: str
    is_purged: bool = False


class JobSummaries(Message, frozen=True, array_like=True):
    """The jobs that one node reports, and whether it knows of all that it should report.

    Attributes:
        changes: Jobs that the node just archived or purged (`known_names.py`); None if unknown.
    """

    jobs: tuple[ListedJob, ...] = ()
    whole: bool = True
    changes: tuple[JobChange, ...] | None = None
