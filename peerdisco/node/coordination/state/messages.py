"""The requests and responses that nodes exchange to coordinate jobs.

`status_messages.py` and `record_messages.py` define what these messages report. See
`common/peerdisco_common/codec.py` for the encoding.

This module is pure.
"""

import enum

from peerdisco.messages import Block, Environment, JobSpec, Library, Resources
from peerdisco.node.coordination.state.log_events import Printed
from peerdisco.spec.calls.call_limits import CallRequest
from peerdisco.spec.messages.task_messages import Assignment, Outcome
from peerdisco.spec.reports.counters import Counters
from peerdisco.spec.reports.timing import Timing
from peerdisco_common.codec import Message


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
    """Asks a node to delete leftover files from an archived job's output directory.

    `jobs` names the jobs whose files are deleted.

    If `jobs` is empty, the node only aborts the archived job's unfinished uploads.
    """

    jobs: tuple[str, ...] = ()


class Start(JobRequest, frozen=True, array_like=True):
    """A request that submits a job's specification to its coordinator.

    It is safe to send it more than once. See `JobSubmitted`.
    """

    spec: JobSpec
    pack: str
    logged_pack: bytes = b""


class StatusRequest(JobRequest, frozen=True, array_like=True):
    """Asks for a job's status, once its version is higher than `since`.

    The coordinator waits up to `timeout_s` seconds for such a version.
    """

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
        is_small_query: True if the job is plain SQL over little data.
    """

    job: str
    leader: str
    voters: tuple[str, ...]
    submitted: float
    priority: int = 0
    wire: int = 1
    is_nested: bool = False
    requirements: Requirements | None = None
    is_small_query: bool = False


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
    """Asks a job's coordinator which files are in a bundle (one node's shuffle outputs).

    A bundle is a group of shuffle outputs on one node. That node sends this request when a task of
    `stage` wants to read the bundle.
    """

    stage: int
    bundle: str


class SideResultsRequest(JobRequest, frozen=True, array_like=True):
    """Asks which blobs contain a value that a task has stored with `put`.

    The request is made on behalf of a task of the stage `stage`.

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
        others: The number of slots that other jobs keep busy on the node.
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
        kept: The attempts whose outputs the node must keep, although `released` covers them.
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
    kept: tuple[int, ...] = ()
