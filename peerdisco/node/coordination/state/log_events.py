"""The events in a job's replicated log. Pure.

The leader decides what happens and adds its time; `apply` only turns events into state, so that
another version comes to the same state. Events that are committed together form an `EventBatch`,
which is one log entry.

A node cannot continue a job whose log has an event that it does not know. So a new kind of event
needs a new wire version, and appears only in the logs of jobs of that version (`LinesPrinted`,
`InputsListed` and `NodesPaused`: 2; `JobRestarted`, `ResultsWithheld`, `OutputsReleased`,
`OutputsSummed`, `ForecastMade`, `NodesLacking`, `NodeChecked`, `RangesFixed`, `ItemsAdded` and
`CacheOpened`: 3; `StageRepeated` and `CallsCounted`: 5).

Next: `transitions/`, which applies them.
"""

from __future__ import annotations

import enum

from peerdisco.messages import Block, Input, JobSpec, Outcome, TaskError
from peerdisco.spec.bundle_messages import Sums
from peerdisco.spec.call_limits import CallCounts
from peerdisco_common.codec import Message


class JobPhase(enum.StrEnum):
    """The phase of a job, in Disco's terms; all but ACTIVE are final."""

    ACTIVE = "active"
    READY = "ready"
    DEAD = "dead"
    KILLED = "killed"


class CoordinatorElected(Message, frozen=True, array_like=True, tag="elected"):
    """A node began to lead the job's group in this term."""

    node: str
    term: int
    at: float


class JobSubmitted(Message, frozen=True, array_like=True, tag="submitted"):
    """The job was accepted.

    Attributes:
        pack: Id of the job pack, which holds its functions.
        at: Wall time at the leader.
        wire: The wire version that the job uses, until a `JobRestarted`.
        logged_pack: The job pack, unless it is a blob.
    """

    spec: JobSpec
    pack: str
    at: float
    wire: int = 1
    logged_pack: bytes = b""


class InputsResolved(Message, frozen=True, array_like=True, tag="inputs"):
    """The job's inputs with all tags expanded.

    Attributes:
        inputs: One per task of a `split` first stage.
        nodes: For each input the node that it belongs to when a stage groups by node; empty when it
            has none.
    """

    inputs: tuple[Input, ...]
    nodes: tuple[str, ...]
    at: float


class InputsListed(Message, frozen=True, array_like=True, tag="listed"):
    """Some of the job's inputs with all tags expanded, in place of `InputsResolved` since wire 2.

    Attributes:
        data: The inputs, encoded (`input_list.py`).
        nodes: The node that each input belongs to, if the first stage groups by node.
        is_first: The list begins, or begins again after a coordinator left it incomplete.
        is_last: The list is complete.
    """

    data: bytes
    count: int
    nodes: tuple[str, ...]
    is_first: bool
    is_last: bool
    at: float


class ItemsAdded(Message, frozen=True, array_like=True, tag="items"):
    """An open job has further items, from the number `first` on; with `is_last` it is closed."""

    first: int
    blocks: tuple[Block, ...]
    is_last: bool
    at: float


class StageOpened(Message, frozen=True, array_like=True, tag="opened"):
    """A stage gets its tasks, grouped from the outputs of the stage before (`grouping.py`)."""

    stage: int
    at: float


class RangesFixed(Message, frozen=True, array_like=True, tag="ranges"):
    """The job has sampled its keys, and begins anew (`peerdisco/spec/sampling.py`).

    Attributes:
        url: The URL of the blob with the ranges; empty if the sample is too small for any.
    """

    url: str
    at: float


class StageRepeated(Message, frozen=True, array_like=True, tag="repeated"):
    """A stage begins anew, with the findings of its tasks (`repetition.py`)."""

    at: float
    stage: int = 0


class CacheOpened(Message, frozen=True, array_like=True, tag="cache"):
    """The job has found its tags in the cache, and what has changed since its name last ran."""

    changes: tuple[str, ...]
    at: float


class Assigned(Message, frozen=True, array_like=True, tag="assigned"):
    """A node was given an attempt. `backup` marks a second copy of a slow attempt."""

    stage: int
    task: int
    attempt: int
    node: str
    at: float
    backup: bool = False


class AttemptEnded(Message, frozen=True, array_like=True, tag="ended"):
    """The node that ran an attempt reported its outcome.

    Attributes:
        at: Wall time of the report at the leader.
        since: When the attempt began to run, by the leader's clock; 0 if not reported.
        until: When the attempt ended, by the leader's clock; 0 if not reported.
    """

    attempt: int
    outcome: Outcome
    at: float
    since: float = 0.0
    until: float = 0.0


class AttemptLost(Message, frozen=True, array_like=True, tag="lost"):
    """An attempt that its node does not know any more, or whose node is lost."""

    attempt: int
    why: str
    at: float


class Printed(Message, frozen=True, array_like=True):
    """Lines that an attempt printed.

    Attributes:
        first: How many lines the attempt had printed before these, reported or not.
    """

    attempt: int
    first: int
    lines: tuple[str, ...]


class LinesPrinted(Message, frozen=True, array_like=True, tag="printed"):
    """Lines that a node's running or just ended attempts have printed."""

    printed: tuple[Printed, ...]
    at: float


class OutputsLost(Message, frozen=True, array_like=True, tag="outputs_lost"):
    """Outputs of these tasks of one stage cannot be read any more, and a reader wants them."""

    stage: int
    tasks: tuple[int, ...]
    at: float


class OutputsReleased(Message, frozen=True, array_like=True, tag="released"):
    """Disks are short: the outputs of a stage's tasks from `start` to `stop` count as lost.

    With its last task, nodes may delete what the stage's attempts up to `attempts` have written.
    """

    stage: int
    start: int
    stop: int
    attempts: int
    at: float


class ForecastMade(Message, frozen=True, array_like=True, tag="forecast"):
    """The job looks too large in some way; the text is for its user."""

    text: str
    at: float


class CallsCounted(Message, frozen=True, array_like=True, tag="calls"):
    """The numbers of a function whose calls have limits, and perhaps a warning about them."""

    counts: CallCounts
    at: float
    warning: str = ""


class OutputsSummed(Message, frozen=True, array_like=True, tag="summed"):
    """What the tasks of a large stage have written under each label, as their nodes report it.

    Attributes:
        changes: The stage's `changes` when the nodes were asked.
    """

    stage: int
    changes: int
    sums: Sums
    at: float


class NodeLost(Message, frozen=True, array_like=True, tag="node_lost"):
    """A node is dead: its attempts and the segments on it are lost."""

    node: str
    at: float


class NodesPaused(Message, frozen=True, array_like=True, tag="nodes_paused"):
    """All nodes that can run the job are paused, so it waits until one is resumed."""

    at: float


class NodesLacking(Message, frozen=True, array_like=True, tag="nodes_lacking"):
    """A warning for each stage whose tasks no node can take now; empty when that is over."""

    texts: tuple[str, ...]
    at: float


class NodeChecked(Message, frozen=True, array_like=True, tag="node_checked"):
    """A text for the user about the libraries or the environment of a node, or of several."""

    node: str
    text: str
    is_warning: bool
    at: float


class JobRestarted(Message, frozen=True, array_like=True, tag="restarted"):
    """No node of the job's release is left: all tasks run again, on the release with this version.

    Voters of older releases never decode this event or any after it, see `JobLogEntry`.
    """

    wire: int
    at: float


class ResultsWithheld(Message, frozen=True, array_like=True, tag="withheld"):
    """The job ended as ready, but its results cannot be stored, and no client has seen that end.

    So it is open again: another `JobEnded` follows when they are stored, or when it is killed.
    """

    why: str
    at: float


class JobEnded(Message, frozen=True, array_like=True, tag="job_ended"):
    """The job's last event, unless `ResultsWithheld` follows. `cause` is as in `Kill`."""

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
    | AttemptEnded
    | AttemptLost
    | LinesPrinted
    | OutputsLost
    | OutputsReleased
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
    """A log entry as it is read, also one of a job that was restarted on a newer release.

    Attributes:
        events: For voters that do not support `wire`. After a restart they say that the job died.
        wire: The version of `newer`.
        newer: An encoded `EventBatch` that all other voters apply instead.
    """

    wire: int = 0
    newer: bytes = b""
