"""The events in a job's replicated log. This module is pure.

The coordinator makes all decisions, and records each as an event with its own wall time in `at`.
Voters only apply the events (`transitions/`), so they reach the same state even if they run
different releases. Events that are committed together form an `EventBatch`, which is one log entry.

A node cannot continue a job whose log contains an event that it does not know. A new kind of event
therefore needs a new wire version, and may only appear in jobs of that version or later:

- Version 2 added `LinesPrinted`, `InputsListed` and `NodesPaused`.
- Version 3 added `JobRestarted`, `ResultsWithheld`, `OutputsReleased`, `OutputsSummed`,
  `ForecastMade`, `NodesLacking`, `NodeChecked`, `RangesFixed`, `ItemsAdded` and `CacheOpened`.
- Version 5 added `StageRepeated` and `CallsCounted`.
- Version 8 added `StandbyAssigned` and `StandbyAdopted`.
"""

import enum

from peerdisco.messages import Block, Input, JobSpec
from peerdisco.spec.calls.call_limits import CallCounts
from peerdisco.spec.messages.bundle_messages import Sums
from peerdisco.spec.messages.task_messages import Outcome, TaskError
from peerdisco_common.codec import Message


class JobPhase(enum.StrEnum):
    """The phase of a job, named as in Disco. All phases except ACTIVE are final."""

    ACTIVE = "active"
    READY = "ready"
    DEAD = "dead"
    KILLED = "killed"


class CoordinatorElected(Message, frozen=True, array_like=True, tag="elected"):
    """Log event: `node` became the job's coordinator in the Raft term `term`."""

    node: str
    term: int
    at: float


class JobSubmitted(Message, frozen=True, array_like=True, tag="submitted"):
    """The cluster accepted the job.

    Attributes:
        pack: The id of the serialized job, which contains the job's functions.
        at: The coordinator's wall time.
        wire: The protocol version that the job uses. Only `JobRestarted` changes it.
        logged_pack: The serialized job itself, or empty if it is stored as a blob.
    """

    spec: JobSpec
    pack: str
    at: float
    wire: int = 1
    logged_pack: bytes = b""


class InputsResolved(Message, frozen=True, array_like=True, tag="inputs"):
    """The complete list of a job's inputs, with tags expanded. Only protocol version 1 uses it.

    Attributes:
        inputs: The inputs. If the first stage's grouping is `split`, each becomes one task.
        nodes: For each input, the node to use when grouping by node, or an empty string.
    """

    inputs: tuple[Input, ...]
    nodes: tuple[str, ...]
    at: float


class InputsListed(Message, frozen=True, array_like=True, tag="listed"):
    """The next part of the job's input list, with tags expanded.

    This replaces `InputsResolved` in protocol version 2 and later.

    Attributes:
        data: The encoded inputs (`input_list.py`).
        nodes: The node that each input belongs to, if the first stage groups by node.
        is_first: True if this part starts the list. It discards any incomplete list that an earlier
            coordinator left.
        is_last: True if this part completes the list.
    """

    data: bytes
    count: int
    nodes: tuple[str, ...]
    is_first: bool
    is_last: bool
    at: float


class ItemsAdded(Message, frozen=True, array_like=True, tag="items"):
    """Items (arguments of calls) were appended to a job, numbered from `first`.

    If `is_last` is set, the job accepts no further items.
    """

    first: int
    blocks: tuple[Block, ...]
    is_last: bool
    at: float


class StageOpened(Message, frozen=True, array_like=True, tag="opened"):
    """Log event: a stage begins, and its tasks are created from the previous stage's outputs."""

    stage: int
    at: float


class RangesFixed(Message, frozen=True, array_like=True, tag="ranges"):
    """Log event: a sort has finished sampling keys, and has chosen each partition's key range.

    See `peerdisco/spec/shuffle/sampling.py`.

    Attributes:
        url: The URL of the blob with the key ranges, or empty if the sample was too small.
    """

    url: str
    at: float


class StageRepeated(Message, frozen=True, array_like=True, tag="repeated"):
    """Log event: a stage restarts with a corrected schema for its data (`repetition.py`)."""

    at: float
    stage: int = 0


class CacheOpened(Message, frozen=True, array_like=True, tag="cache"):
    """Log event: the job has looked for cached outputs.

    `changes` lists what differs from the last job with the same name.
    """

    changes: tuple[str, ...]
    at: float


class Assigned(Message, frozen=True, array_like=True, tag="assigned"):
    """Log event: a task was assigned to a node. `backup` marks a speculative attempt."""

    stage: int
    task: int
    attempt: int
    node: str
    at: float
    backup: bool = False


class StandbyAssigned(Message, frozen=True, array_like=True, tag="standby"):
    """Log event: a finished task runs again, because the node with its outputs is suspected.

    The task stays done. See `scheduling/standbys.py`.
    """

    stage: int
    task: int
    attempt: int
    node: str
    at: float


class StandbyAdopted(Message, frozen=True, array_like=True, tag="adopted"):
    """Log event: a standby becomes an ordinary attempt, because its task's outputs are lost."""

    attempt: int
    at: float


class AttemptEnded(Message, frozen=True, array_like=True, tag="ended"):
    """The node that ran an attempt reported its outcome.

    Attributes:
        at: The coordinator's wall time when it processed the report.
        since: When the attempt started, by the coordinator's clock, or 0 if not reported.
        until: When the attempt ended, by the coordinator's clock, or 0 if not reported.
    """

    attempt: int
    outcome: Outcome
    at: float
    since: float = 0.0
    until: float = 0.0


class AttemptLost(Message, frozen=True, array_like=True, tag="lost"):
    """Log event: an attempt is presumed lost, because its node died or no longer reports it."""

    attempt: int
    why: str
    at: float


class Printed(Message, frozen=True, array_like=True):
    """Consecutive lines that one attempt printed.

    Attributes:
        first: The number of lines that the attempt printed before these, including unreported ones.
    """

    attempt: int
    first: int
    lines: tuple[str, ...]


class LinesPrinted(Message, frozen=True, array_like=True, tag="printed"):
    """Log event: the attempts on one node have printed new lines of output."""

    printed: tuple[Printed, ...]
    at: float


class OutputsLost(Message, frozen=True, array_like=True, tag="outputs_lost"):
    """Log event: some outputs of a stage are still needed, but can no longer be read."""

    stage: int
    tasks: tuple[int, ...]
    at: float


class OutputsReleased(Message, frozen=True, array_like=True, tag="released"):
    """Log event: some intermediate outputs of a stage are discarded to free disk space.

    The outputs of the tasks in `range(start, stop)` are treated as lost. A large stage needs
    several such events. After the event that covers the stage's last task, nodes may delete the
    files of all its attempts with numbers up to `attempts`.
    """

    stage: int
    start: int
    stop: int
    attempts: int
    at: float


class ConsumedReleased(Message, frozen=True, array_like=True, tag="consumed"):
    """Log event: the outputs of a stage that the overlapping next stage has read are discarded."""

    stage: int
    at: float


class ForecastMade(Message, frozen=True, array_like=True, tag="forecast"):
    """Log event: the user is warned that the job is likely to be too large (`forecasts.py`)."""

    text: str
    at: float


class CallsCounted(Message, frozen=True, array_like=True, tag="calls"):
    """Log event: new call counts for a function that has call limits, with an optional warning."""

    counts: CallCounts
    at: float
    warning: str = ""


class OutputsSummed(Message, frozen=True, array_like=True, tag="summed"):
    """Log event: the nodes have reported the size of each partition of a large stage.

    Attributes:
        changes: The stage's `changes` counter when the nodes were asked. If the counter has
            advanced since, the sums are stale and the event is ignored.
    """

    stage: int
    changes: int
    sums: Sums
    at: float


class NodeLost(Message, frozen=True, array_like=True, tag="node_lost"):
    """Log event: a node is dead, so its running attempts and intermediate outputs are lost.

    Attributes:
        room: How many of the job's attempts the node could run at once, or 0 if that is unknown.
            Any later attempts were still waiting for a slot on the node.
    """

    node: str
    at: float
    room: int = 0


class NodesPaused(Message, frozen=True, array_like=True, tag="nodes_paused"):
    """Log event: the job is waiting, because all nodes that could run it are paused."""

    at: float


class NodesLacking(Message, frozen=True, array_like=True, tag="nodes_lacking"):
    """Log event: no node has the resources for some of the job's tasks.

    `texts` contains the warnings for the user. An empty `texts` means that the problem is over.
    """

    texts: tuple[str, ...]
    at: float


class NodeChecked(Message, frozen=True, array_like=True, tag="node_checked"):
    """Log event: a message for the user about the libraries or environment of some nodes."""

    node: str
    text: str
    is_warning: bool
    at: float


class JobRestarted(Message, frozen=True, array_like=True, tag="restarted"):
    """Log event: the job restarts on a newer release of peerdisco.

    This happens when no node that runs the job's own release is left.

    `wire` is the job's new protocol version. Voters of older releases never decode this event or
    any later one. See `JobLogEntry`.
    """

    wire: int
    at: float


class ResultsWithheld(Message, frozen=True, array_like=True, tag="withheld"):
    """Log event: the job's tasks have finished, but its results cannot be stored yet.

    The job is shown as active again. This is recorded only if no client has seen the job as ready.
    Another `JobEnded` follows when the results are stored, or when the job is killed or fails.
    """

    why: str
    at: float


class JobEnded(Message, frozen=True, array_like=True, tag="job_ended"):
    """Log event: the job has succeeded, failed or been killed.

    For a killed job, `cause` says who killed it or why. The event is final, unless
    `ResultsWithheld` follows because the results cannot be stored.
    """

    phase: JobPhase
    results: tuple[tuple[str, ...], ...]
    error: TaskError | None
    at: float
    cause: str = ""


LogEvent = (
    CoordinatorElected
    | JobSubmitted
    | InputsResolved
    | InputsListed
    | ItemsAdded
    | StageOpened
    | RangesFixed
    | StageRepeated
    | CacheOpened
    | Assigned
    | StandbyAssigned
    | StandbyAdopted
    | AttemptEnded
    | AttemptLost
    | LinesPrinted
    | OutputsLost
    | OutputsReleased
    | ConsumedReleased
    | ForecastMade
    | CallsCounted
    | OutputsSummed
    | NodeLost
    | NodesPaused
    | NodesLacking
    | NodeChecked
    | JobRestarted
    | ResultsWithheld
    | JobEnded
)


class EventBatch(Message, frozen=True, array_like=True):
    """One log entry: events that are committed together, in order."""

    events: tuple[LogEvent, ...]


class JobLogEntry(EventBatch, frozen=True, array_like=True):
    """A decoded entry of a job's Raft log.

    A job can restart on a newer release while some of its voters still run an older one. Its real
    events are then stored in `newer`, which the older voters ignore.

    Attributes:
        events: The events to apply. After such a restart, they only tell the older voters that the
            job has failed.
        wire: The protocol version that is needed to decode `newer`.
        newer: The encoded real events after such a restart, or else empty.
    """

    wire: int = 0
    newer: bytes = b""
