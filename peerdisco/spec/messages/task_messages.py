"""The messages that start a task and report its end. This module is pure.

A job's coordinator sends an `Assignment` to a node for each attempt of a task, and the node
responds with an `Outcome`. `peerdisco/messages.py` explains how messages are encoded and changed.
"""

import enum

from peerdisco.messages import (
    Block,
    Input,
    Library,
    Resources,
)
from peerdisco.spec.inputs.findings import Findings
from peerdisco.spec.messages.bundle_messages import Bundled
from peerdisco.spec.messages.stage_messages import StatementSpec
from peerdisco.spec.reports.counters import Counters
from peerdisco.spec.reports.error_groups import ErrorGroup
from peerdisco.spec.reports.statement_reports import Operators
from peerdisco.spec.reports.timing import Timing
from peerdisco.spec.shuffle.contributions import Contributed
from peerdisco.spec.shuffle.sides import Side
from peerdisco_common.codec import Message


class ItemBatch(Message, frozen=True, array_like=True):
    """The range of a map's items (function calls) that one task processes.

    All of them come from one submitted block. See `scheduling/batches.py`.

    Attributes:
        first: The index of the batch's first item within the job.
        skip: The number of items in the block that precede the batch.
        slice_s: After this time the task starts no more items, and the rest goes to other tasks.
    """

    first: int
    count: int
    skip: int
    slice_s: float
    block: Block


WHOLE = (0, 1)
"""The `Assignment.share` of a task that does not share its labels with other tasks."""


class Assignment(Message, frozen=True, array_like=True):
    """The coordinator's instruction to a node to run one attempt of one task.

    The fields are declared in the order in which they were added, and are listed here by topic.

    Identity:
        pack: The ID of the job pack. It is a blob ID, unless the pack is stored in the job's log.
        stage, task: The stage's index in the pipeline, and the task's index in the stage.
        attempt: A number that is unique within the job, so that a repeated message is harmless.
        is_retry: True if an earlier attempt of the task has failed.
        is_extra: True if the attempt has started beyond its node's slots. The node sets this.
        is_warm_up: True if the task has no input, and only loads the stage's models.
        label: The label that a grouped task works on, or else 0.
    Input, which is one of `inputs`, `bundled` (after a large stage) and `batch` (of items):
        missing: The unfinished tasks of the previous stage. Their outputs follow in `MoreInputs`.
        is_scan: True if the task reads a job input although its stage is not the first.
        share: The task's index among the tasks that read the same labels, and their count.
        is_alone: True if this is the only task of a stage that is grouped by label.
        findings: The schema updates from this and earlier stages; see `spec/inputs/findings.py`.
        is_repeated: True if the stage is running a second time because of such updates.
        contributed: The contributions of earlier stages, and of this stage's finished tasks.
        put_version: A number that changes with the side results of earlier stages, if known.
    Partitioning:
        wire: The job's wire version, which also determines how keys are partitioned.
        sample_keys: If not 0, the job is still sampling, and a map writes at most this many keys.
        ranges: The URL of the blob with the key ranges by which a map partitions, if any.
        stage_tasks: The number of tasks in the stage, which limits how finely rows are divided.
        sides: How to shuffle the tables that the next stage joins; see `spec/shuffle/sides.py`.
    Output:
        final: True if the outputs go to DDFS. Otherwise they stay on the node as segments.
        indexed: True if the segments need an index (`output_index.py`).
        outputs_listed_max: If not 0, more outputs than this are reported as one summary `Output`.
        logged_bytes_max: Results with a smaller total size are included in the outcome.
        writes_output: True if the stage writes or commits the job's `output`.
    Limits, where 0 means no limit:
        timeout_s, memory_bytes: The limits on the attempt's duration and on its process's memory.
        has_own_memory: True if the job set `memory_bytes` itself. The node then never evicts it.
        grown_bytes: The memory that the stage's tasks receive because some have run out of it.
        queued_s_max: The node returns the attempt if it cannot start within this time.
    Reuse:
        stored: An earlier task's outputs for the same inputs, which the node restores if it can.
        cache: Where the node should cache the attempt's outputs.
        partitioned_into: If not 0, the count that the stage's resumed tasks passed to
            `partitioned_output`.
        shares_workers: True if the task's process may also serve other jobs with this property.
    A query that is one statement:
        statement: The stage's `StatementSpec`.
        threads: The number of slots that the task has. The node sets it when the task starts.
    """

    job: str
    pack: str
    stage: int
    stage_name: str
    task: int
    attempt: int
    label: int
    inputs: tuple[Input, ...]
    partitions: int
    final: bool
    wire: int = 1
    timeout_s: float = 0.0
    memory_bytes: int = 0
    missing: tuple[int, ...] = ()
    logged_bytes_max: int = 0
    indexed: bool = False
    sample_keys: int = 0
    ranges: str = ""
    bundled: Bundled | None = None
    outputs_listed_max: int = 0
    resources: Resources = Resources()
    batch: ItemBatch | None = None
    queued_s_max: float = 0.0
    stored: StoredTask | None = None
    cache: CachePlace | None = None
    writes_output: bool = False
    partitioned_into: int = 0
    has_own_memory: bool = False
    findings: Findings = ()
    put_version: int | None = None
    is_scan: bool = False
    share: tuple[int, int] = WHOLE
    is_repeated: bool = False
    contributed: tuple[Contributed, ...] = ()
    env: tuple[tuple[str, str], ...] = ()
    secrets: tuple[tuple[str, str], ...] = ()
    is_alone: bool = False
    stage_tasks: int = 1
    is_retry: bool = False
    sides: tuple[Side, ...] = ()
    grown_bytes: int = 0
    shares_workers: bool = False
    statement: StatementSpec | None = None
    threads: int = 1
    is_extra: bool = False
    is_warm_up: bool = False

    @property
    def reads_job_inputs(self) -> bool:
        """True if the task reads the job's own inputs, and not outputs of the previous stage."""
        return self.is_scan or not self.stage


class MoreInputs(Message, frozen=True, array_like=True):
    """Delivers further inputs to an attempt that started before all of its inputs existed.

    Attributes:
        missing: The tasks of the previous stage whose outputs are still outstanding.
        must_yield: True if the attempt must stop, because the tasks it waits for need its slot.
    """

    inputs: tuple[Input, ...]
    missing: tuple[int, ...] = ()
    must_yield: bool = False


class Output(Message, frozen=True, array_like=True, gc=False):
    """A file that a task has written for one partition (label).

    Attributes:
        label: The partition number.
        url: `segment://node/path` for an intermediate output, or `blob:b3-...` for a result.
        by_url: True if a non-Python worker reported the output as a URL instead of a local file.
        count: If not 0, this entry summarizes all `count` outputs of its task. It has the label and
            URL of the first output, and the task's index lists the others.
    """

    label: int
    url: str
    size: int
    records: int
    by_url: bool = False
    count: int = 0


class ErrorKind(enum.StrEnum):
    """The cause of a failed attempt: the user's code, a lost worker, an input or the node."""

    USER = "user"
    WORKER_LOST = "worker_lost"
    INPUT = "input"
    NODE = "node"


class TaskError(Message, frozen=True, array_like=True):
    """Why an attempt failed, as reported to the user.

    Attributes:
        message: A one-line description.
        traceback: The traceback of the user's code on the node, if there is one.
        input: The URL that was being read, if it is known.
        record: The index of the record in that input, starting at 0, or -1 if it is unknown.
        node: The name of the node that ran the attempt.
        stage, task: The stage's name and the task's number. They are set only once the error has
            ended the job, and only if a task is to blame.
        origin: The display name of the input.
        exception: The serialized exception from the user's code; see `worker/failure.py`.
        is_transient: True if a retry may succeed, for example after an outage of a server.
        is_unloadable: True if the node cannot load the job's functions, say for a missing library.
        reserve_bytes: If the node killed the task for lack of memory, the amount to reserve for it.
        steps: The numbers of the query's operators that failed. Fused SQL steps fail together.
        advice: The task's own advice about its lack of memory.
        shortage: If another plan of the query may avoid this error, what the task has lacked.
    """

    kind: ErrorKind
    message: str
    traceback: str = ""
    input: str = ""
    record: int = -1
    node: str = ""
    stage: str = ""
    task: int = -1
    origin: str = ""
    out_of_memory: bool = False
    exception: bytes = b""
    is_transient: bool = False
    is_unloadable: bool = False
    reserve_bytes: int = 0
    place: str = ""  # such as "line 3,900 of a.csv", when known
    steps: tuple[int, ...] = ()
    advice: str = ""
    shortage: str = ""


class FileArchive(Message, frozen=True, array_like=True):
    """Refers to the blob with the files that a task has left; see `worker/left_files.py`.

    Attributes:
        origin: Identifies the working directory, which the later tasks of a process share.
    """

    url: str
    size: int
    origin: str


class SideResults(Message, frozen=True, array_like=True):
    """Refers to the key-value data that a task stored in addition to its outputs.

    Attributes:
        url: The URL of the blob that contains the values, as one record stream.
        keys: The keys, in the order of the stream.
        stage, task: The task that stored the data. These are set only in a job's status.
        bad_records: The start and end offsets of the task's encoded `SetAside` records in the blob.
        contributed: The name and size of each contribution in the stream. `keys` omits these.
        marks: The name and the bitmap of each contribution that has one; see
            `spec/inputs/pruning.py`.
        files: The files that the task's functions have left, if they are kept.
    """

    url: str
    size: int
    keys: tuple[str, ...]
    stage: int = 0
    task: int = 0
    bad_records: tuple[int, int] | None = None
    contributed: tuple[tuple[str, int], ...] = ()
    marks: tuple[tuple[str, bytes], ...] = ()
    files: FileArchive | None = None

    @property
    def blobs(self) -> list[SideResults | FileArchive]:
        """The stored pieces of this data, each with its `url` and `size`."""
        return [self, self.files] if self.files else [self]


class Finished(Message, frozen=True, array_like=True, tag="finished"):
    """The outcome of an attempt that succeeded.

    Attributes:
        outputs: The task's outputs, sorted by label.
        log: The last lines that the user's code printed.
        warnings: Warnings about the input or the node. Equal warnings are reported once.
        bytes_in: The stored size of the inputs that were read.
        logged_results: The contents of small outputs, from which the coordinator creates the blobs.
        digest: The digest of the outputs' index, if the `Assignment` requested an index.
        column_orders: The column orders of the result tables; see `column_orders.py`.
        heavy_keys: A map's most frequent keys as strings, each with its estimated record count.
        work_s: How long the items of a batch took, without loading. For a batch, `records_in`
            counts the completed items, and `records_out` counts those that returned a value.
        stamp: A fingerprint of what the outputs depend on and only the node knows (`StoredTask`).
        made_by: If the outputs were restored instead of computed, the job that computed them.
        failed_items: One byte per item, 1 if it failed, compressed with zlib. Empty if none failed.
        operators: The operators of a query that has run as one statement.
        used: A hash of the inferred types and side results that the task has used, or empty.
    """

    outputs: tuple[Output, ...]
    records_in: int = 0
    records_out: int = 0
    cpu_s: float = 0.0
    log: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    side_results: SideResults | None = None
    bytes_in: int = 0
    logged_results: tuple[bytes, ...] = ()
    digest: str = ""
    column_orders: tuple[tuple[str, int], ...] = ()
    heavy_keys: tuple[tuple[str, int], ...] = ()
    work_s: float = 0.0
    stamp: bytes = b""
    made_by: str = ""
    failed_items: bytes = b""
    item_errors: tuple[ErrorGroup, ...] = ()
    counters: Counters = ()
    timing: Timing | None = None
    findings: Findings = ()
    operators: Operators = ()
    used: bytes = b""


class StoredTask(Message, frozen=True, array_like=True):
    """A finished task's outputs, stored for reuse by a task with the same key.

    Attributes:
        key: A hash of the task's inputs (`coordination/state/task_keys.py`).
        outcome: The task's outcome without its log. It is valid only while its `stamp` matches.
            The stamp records the versions of inputs that can change while keeping their URLs.
        at: The wall-clock time at which the outputs were created or last used.
        blob: The URL of the blob with the intermediate outputs. It is empty if the outputs are
            results, or are still on the node where a failed job created them.
        node: The node on which the task ran.
    """

    key: bytes
    outcome: Finished
    at: float
    blob: str = ""
    node: str = ""


class CachePlace(Message, frozen=True, array_like=True):
    """The tag in which a task's outputs are cached, and their key there.

    Attributes:
        libraries: The job's libraries. A cache entry is valid only on nodes with the same versions.
    """

    tag: str
    key: bytes
    libraries: tuple[Library, ...] = ()


class Failed(Message, frozen=True, array_like=True, tag="failed"):
    """The outcome of an attempt that failed for any reason other than lost inputs.

    Attributes:
        log: The last lines that the user's code printed.
    """

    error: TaskError
    log: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    timing: Timing | None = None


class InputsLost(Message, frozen=True, array_like=True, tag="inputs_lost"):
    """The outcome of an attempt that could not read some inputs, whose producers must run again.

    Attributes:
        producers: The numbers of the previous stage's tasks whose outputs could not be read.
        unreached: The producers whose node did not respond. Other nodes may still reach that node.
        bundles: The bundles whose node did not respond. The coordinator knows their tasks.
    """

    producers: tuple[int, ...]
    unreached: tuple[int, ...] = ()
    bundles: tuple[str, ...] = ()


RECOMPUTING = InputsLost((), (-1,))
"""The attempt needs an output of another job, which is recomputing it."""
YIELDED = InputsLost((), (-2,))
"""The attempt waited for inputs, and something else needed its slot."""
RETURNED = InputsLost((), (-3,))
"""The attempt never began, since its node was busy for too long."""
EVICTED = InputsLost((), (-4,))
"""The attempt ran in an extra slot, and was killed to free that slot or memory for other tasks."""
HANDED_BACK = (RETURNED, EVICTED)
"""The outcomes after which a task is queued again as if it had never been assigned."""
Outcome = Finished | Failed | InputsLost
"""How an attempt ended."""
