"""Defines the messages that describe jobs, tasks and their outcomes, on the wire and on disk.

A client submits a `JobSpec`. The job's coordinator sends an `Assignment` to a node for each attempt
of a task, and the node responds with an `Outcome`.

Every message is a frozen Struct that is encoded as a CBOR array, so a field is identified by its
position. Add new fields at the end, with a default, and never reorder fields. Use only `encode` and
`decode` to convert messages. Invalid data raises `BadMessage`. This module is pure.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Iterator
from itertools import chain, repeat

from peerdisco.spec.bundle_messages import Bundled
from peerdisco.spec.call_limits import CallLimits
from peerdisco.spec.contributions import Contributed
from peerdisco.spec.counters import Counters
from peerdisco.spec.error_groups import ErrorGroup
from peerdisco.spec.findings import Findings
from peerdisco.spec.timing import Timing
from peerdisco.spec.wire_versions import Feature
from peerdisco_common.codec import Message

INPUTS_MAX = 100_000
"""The maximum number of inputs of one job, after tags have been expanded."""

LOGGED_BYTES_MAX = 64 << 10
"""A job pack or a job's results below this size are stored in its Raft log."""

BLOCK_LOGGED_BYTES_MAX = 8 << 10
"""A block of items below this size is stored in the job's Raft log instead of a blob."""

AUTO_LABELS_MIN = 64
"""The initial `partitions` of a job with `auto_partitions`. Its coordinator may choose more."""

WIRE = max(feature.since for feature in Feature)
"""The newest wire version. This release supports all older versions too; see `wire_versions.py`."""


GPU = 1000
"""The value of `Resources.gpus` that stands for one whole device."""


class Resources(Message, frozen=True, array_like=True):
    """The resources that a task requires; see `spec/resources.py`.

    Attributes:
        cpus: The number of slots, and of threads for numeric libraries. With 0, the task takes one
            slot and the libraries keep their configuration.
        memory_bytes: The memory that is reserved for the task.
        gpus: Thousandths of a device: a fraction of one GPU, or a multiple of `GPU` for whole GPUs.
        labels: The labels that the task's node must have, each `name` or `name=value`.
        is_run: True if the task runs a whole program (see `RunInfo`), which takes no slot.
    """

    cpus: int = 0
    memory_bytes: int = 0
    gpus: int = 0
    labels: tuple[str, ...] = ()
    is_run: bool = False

    @property
    def slots(self) -> int:
        return 0 if self.is_run else max(1, self.cpus)


class Capacity(Message, frozen=True, array_like=True):
    """The total resources that a node offers to tasks.

    Attributes:
        memory_bytes: This is 0 if it is unknown, for example on a node of an earlier release.
        gpus: The number of devices, which are numbered from 0.
    """

    slots: int = 0
    memory_bytes: int = 0
    gpus: int = 0
    labels: tuple[str, ...] = ()


class Grouping(enum.StrEnum):
    """How the outputs of one stage are grouped into the tasks of the next (Disco's names)."""

    SPLIT = "split"
    GROUP_LABEL = "group_label"
    GROUP_NODE = "group_node"
    GROUP_NODE_LABEL = "group_node_label"
    GROUP_ALL = "group_all"


class StageInput(Message, frozen=True, array_like=True):
    """Assigns one of the job's named inputs to a stage, possibly depending on `Decision` results.

    Attributes:
        within: The stage reads the input only if all of these decisions are within their limits.
        beyond: The stage reads the input only if all of these decisions exceed their limits.
        pool: If set, the allowed fractions of failed inputs and bad records also apply separately
            to the inputs that have this pool name.
        team: If not 0, one task reads the neighbouring inputs that have this number.
    """

    name: str
    within: tuple[str, ...] = ()
    beyond: tuple[str, ...] = ()
    pool: str = ""
    team: int = 0


class Decision(Message, frozen=True, array_like=True):
    """A run-time choice that depends on whether a total size stays within `limit`.

    The total is the sum of the sizes that tasks contribute under `name` (`spec/contributions.py`).

    Attributes:
        if_within, if_beyond: The optional message for users in each case. `{size}` is replaced with
            the total.
    """

    name: str
    limit: int
    if_within: str
    if_beyond: str


class Pruning(Message, frozen=True, array_like=True):
    """The inputs that later stages may skip, depending on one side of a join (`spec/pruning.py`).

    Attributes:
        sizes: The names of the side's contributions, whose totals are all 0 if it has no rows. The
            marks belong to the first name.
        inputs: The names of the inputs that are skipped if the side has no rows.
        files: For each partition column that is a join key, an input's name and its files' marks.
        optional: Those of `inputs` that need no task at all, since no later step waits for them.
    """

    sizes: tuple[str, ...]
    inputs: tuple[str, ...]
    files: tuple[tuple[str, bytes], ...] = ()
    optional: tuple[str, ...] = ()


class PlanStep(Message, frozen=True, array_like=True):
    """One step of a query's plan, for display.

    Attributes:
        inputs: The indexes of the earlier steps that provide its rows, with the main input first.
        operators: The numbers of the operators whose counters describe it; see `spec/counters.py`.
        stage: The stage that is planned to run the step. Another stage may take it over.
        sql: In the last step, the SQL that the user wrote for the query, if any.
    """

    text: str
    inputs: tuple[int, ...]
    operators: tuple[int, ...]
    stage: str = ""
    sql: str = ""


class StageSpec(Message, frozen=True, array_like=True):
    """The definition of one stage of a job's pipeline.

    The fields from `cpus` to `labels` are as in `Resources`. If one is None, the job's value holds.

    Attributes:
        name: The stage's name, which is unique within the job.
        grouping: How the outputs of the previous stage are grouped into this stage's tasks.
        concurrent: True if tasks may start while the previous stage is still running.
        inputs: The job inputs that this stage reads with *scan tasks*; see `spec/stage_inputs.py`.
        decisions: The decisions that are made when this stage is complete.
        tasks_min: The desired minimum number of tasks; see `coordination/state/partitions.py`.
        divides: True if a skewed label may be split among several tasks.
        subject: In the first stage, a description of what the job reads or writes, for job lists.
        calls: The limits on calls of the stage's functions.
        beside: The other stages whose records count towards this stage's fraction of bad records.
        plan: In the first stage of a query, the steps of the whole query.
        prunings: The inputs that later stages may skip, depending on this stage's contributions.
    """

    name: str
    grouping: Grouping
    concurrent: bool = False
    cpus: int | None = None
    memory_bytes: int | None = None
    gpus: int | None = None
    labels: tuple[str, ...] | None = None
    description: str = ""
    inputs: tuple[StageInput, ...] = ()
    decisions: tuple[Decision, ...] = ()
    tasks_min: int = 0
    divides: bool = False
    subject: str = ""
    calls: tuple[CallLimits, ...] = ()
    beside: tuple[int, ...] = ()
    plan: tuple[PlanStep, ...] = ()
    prunings: tuple[Pruning, ...] = ()


class RunOptions(Message, frozen=True, array_like=True):
    """A job's retries, limits, priority and requested resources.

    A value of None means the cluster's default, which is filled in when the job is accepted.

    Attributes:
        retries: The number of times that a failed task is retried.
        timeout_s: An attempt that takes longer is killed and counts as failed. 0 means no limit.
        memory_bytes: The memory limit of each task's process. 0 means no limit.
        max_failed_inputs: The fraction of the inputs whose tasks may fail permanently.
        max_cores: The number of the job's tasks that may run at the same time. 0 means no limit.
        priority: Under the priority policy, jobs with a higher value receive free slots first.
        cpus, gpus, labels: The `Resources` of each task, unless its stage overrides them.
        backups: Whether slow attempts are executed speculatively. With None, each stage decides.
        is_nested: True if the job was submitted by a task; see `resources_of`.
        has_default_memory: True if `memory_bytes` came from the cluster's default.
        env: The environment variables of the job's tasks, as (name, value) pairs.
        secrets: Further environment variables, as pairs of a variable's name and a secret's name.
    """

    retries: int | None = None
    timeout_s: float | None = None
    memory_bytes: int | None = None
    max_failed_inputs: float | None = None
    max_cores: int = 0
    priority: int = 0
    cpus: int = 0
    gpus: int = 0
    labels: tuple[str, ...] = ()
    backups: bool | None = None
    is_nested: bool = False
    has_default_memory: bool = False
    max_bad_records: float = 0.0  # a fraction if it is below 1, and otherwise a count
    env: tuple[tuple[str, str], ...] = ()
    secrets: tuple[tuple[str, str], ...] = ()


KEYS_APART = "rows that a join should match may never meet"
"""The start of the warning from `worker/inputs/key_kinds.py`."""
COLUMNS_MIXED = "tables with different columns are read as pairs, so their values may be mixed up"
"""The start of the warning from `worker/inputs/value_columns.py`."""
NOT_REUSED = "some tasks ran again although their outputs were stored, since "
NOT_CACHED = "the outputs of some tasks are not cached, since "
"""The starts of the warnings about a cache miss and about a failure to cache."""
FILES_LEFT = "items have left files in their working directory"
"""The start of the warning from `worker/items/files.py`."""
COLUMN_LEFT_OUT = "a wanted column is left out"
"""The start of the warning from `dataflow/columns/parquet.py`."""
FIRST_ITEMS = 100
FIRST_FAILED = f"the first {FIRST_ITEMS} items have all failed in the same way"
"""The start of the warning from `coordination/state/announcements.py`."""
ALWAYS_SHOWN = tuple(
    f"WARNING: {one}"
    for one in (KEYS_APART, COLUMNS_MIXED, NOT_REUSED, NOT_CACHED, COLUMN_LEFT_OUT, FIRST_FAILED)
)
"""Clients always show the warnings that start with one of these strings."""
TASK_WARNING = re.compile(r"WARNING: (?!\[|node lost)")
"""Matches a node's events that are a task's warnings, and not reports of failed attempts."""
NO_SLOT = "has had no slot for a minute"
"""A phrase in the warning from `coordination/scheduling/starvation.py`."""


class Split(Message, frozen=True, array_like=True):
    """One part of a large file that is divided among several tasks; see `splits.py`.

    Attributes:
        count: The number of parts of the file.
        checksum: Identifies the file's version, which all tasks must read. It is empty for a blob.
        validator: The server's identifier for that version, such as an ETag, if there is one.
        number: The index of this part, starting at 0.
    """

    count: int
    checksum: str = ""
    validator: str = ""
    number: int = 0


class Block(Message, frozen=True, array_like=True):
    """A sequence of consecutive items of a job, which are pickled together.

    Attributes:
        url: The URL of the blob that contains the items, or "" if they are in `data`.
        values: The URLs of further blobs that the items need, such as large values.
        taken: The number of items that reuse a result from an earlier map, and so finish quickly.
    """

    count: int
    url: str = ""
    data: bytes = b""
    values: tuple[str, ...] = ()
    taken: int = 0

    @property
    def urls(self) -> tuple[str, ...]:
        """The URLs of all blobs that a task needs to load this block."""
        return (self.url, *self.values) if self.url else self.values


class ItemBatch(Message, frozen=True, array_like=True):
    """The items that one task processes, all from one block; see `scheduling/batches.py`.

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


class Recipe(Message, frozen=True, array_like=True):
    """A stage's fingerprint, which hashes everything that determines its outputs but its inputs.

    Attributes:
        key: The hash of all parts together.
        parts: The name and hash of each part, so that a cache miss can say which part changed.
    """

    key: str
    parts: tuple[tuple[str, str], ...] = ()


class Reuse(Message, frozen=True, array_like=True):
    """Specifies which stored outputs a job may reuse instead of running tasks.

    Attributes:
        recipes: The fingerprints of the cached stages, starting with the first stage.
        cache_s: How long cached outputs are kept after their last use.
        resumes: The name of the earlier job whose finished tasks are reused.
        resumed_stages: The number of leading stages whose tasks are reused.
        labels: With `auto_partitions`, a fixed number of labels that is independent of the inputs.
        ranges: With `by_ranges`, the key ranges of the resumed job, or None to sample the keys.
        earlier: The jobs that the resumed job itself resumed, newest first.
    """

    recipes: tuple[Recipe, ...] = ()
    cache_s: float = 0.0
    resumes: str = ""
    resumed_stages: int = 0
    labels: int = 0
    ranges: str | None = None
    earlier: tuple[str, ...] = ()


EARLIER_MAX = 32
"""The maximum length of `Reuse.earlier`. Parts from older jobs may be removed and written again."""

LIBRARIES_MAX = 200
"""The maximum number of libraries that a job lists. The least essential libraries are left out."""


class Need(enum.IntEnum):
    """How much a job depends on a library. This decides whether a node without it gets tasks."""

    RUN = 0
    """A function may import the library when it runs. A node without it still gets tasks."""
    ITEMS = 1
    """Some items or calls cannot be loaded without the library. Nodes with it are preferred."""
    LOAD = 2
    """No task can begin without the library. A node without it gets no tasks."""


class Library(Message, frozen=True, array_like=True):
    """A library that a job imports, in the client's version; see `program/libraries.py`.

    Attributes:
        module: The top-level package, or the first regular package inside a namespace package.
        name: The distribution's normalized name (PEP 503), which several modules may share. Both
            `name` and `version` are empty if the client lacks the module or its metadata.
    """

    module: str
    name: str = ""
    version: str = ""
    need: Need = Need.RUN


class Wheel(Message, frozen=True, array_like=True):
    """A wheel that the client has uploaded to DDFS for the nodes to install.

    Attributes:
        name: The wheel's file name, which includes its platform tags.
    """

    name: str
    url: str
    size: int


class Environment(Message, frozen=True, array_like=True):
    """The Python version and packages that a job's workers need; see `client/packages/`.

    `python`, `lock` and `unasked` identify the environment. The other fields say how to build it.

    Attributes:
        python: The Python version, as `major.minor`.
        lock: A requirements file to install with `--no-deps --require-hashes`. Its sorted lines are
            `name==version[ ; marker] --hash=sha256:HEX[ --hash=...]`, with normalized names. It has
            no URLs, paths, options or comments, and never lists peerdisco. If it lacks a library
            that workers need, a node with the same Python version copies its own.
        wheels: The files of those packages that a node's index is not expected to have.
        is_complete: True if `wheels` covers all packages, so that a node must not use an index.
        instead_of: The nodes' Python versions, if the job needs an environment only because the
            client's Python version differs from them.
        unasked: The packages in the lock that only workers need. A node may use its own copies.
    """

    python: str
    lock: str
    wheels: tuple[Wheel, ...] = ()
    is_complete: bool = False
    instead_of: str = ""
    unasked: tuple[str, ...] = ()


class Cut(Message, frozen=True, array_like=True):
    """Records how the client divided the files of one input into tasks.

    A size is None if the input has no files of that kind, and 0 if the files were left whole.

    Attributes:
        name: The input's name in `Job.run(inputs=...)`.
        chunk_bytes: The size of the chunks of local files.
        is_growing: True if the first chunks of each file are smaller.
        split_bytes: The size of the splits of Parquet files.
    """

    name: str = ""
    chunk_bytes: int | None = None
    is_growing: bool = False
    split_bytes: int | None = None


class FileGroups(Message, frozen=True, array_like=True):
    """How the small files of a named input are grouped into tasks; see `spec/file_groups.py`.

    Attributes:
        length: The average number of files in a group.
        large: The URLs of the files that are not grouped.
        files: The number of small files that the client found.
        team: See `StageInput`.
    """

    name: str
    length: int
    large: tuple[str, ...] = ()
    files: int = 0
    team: int = 0


class TableSnapshot(Message, frozen=True, array_like=True):
    """The state of a table at the time when a write read it to compute the new rows.

    Attributes:
        listed: The paths of the table's parts.
        partly_listed: The parts that some of the query's reads listed, but others did not.
        rewritten: For an upsert or `replace_where`, the parts to remove.
        within: For an upsert or `replace_where`, the folder names that occur in the path of every
            part with a matching row.
    """

    listed: tuple[str, ...]
    partly_listed: tuple[str, ...] = ()
    rewritten: tuple[str, ...] = ()
    within: tuple[str, ...] = ()


class TableChange(Message, frozen=True, array_like=True):
    """Describes how a job changes the table in its `output`; see `spec/table_changes.py`.

    A part's file name includes a *kind*, which identifies its columns and partitioning, and a
    *mark*, which identifies the job that wrote it.

    Attributes:
        kind: The kind of the new parts, unless they change the table's schema. It is empty if the
            client could not determine it.
        fitting: The kinds in the table that have the same schema as `kind`.
        earlier: The jobs that this job resumes, oldest first.
        wire: The lowest wire version whose nodes apply this change correctly.
        checked: If the schema may evolve, the marks of the parts that the client has checked.
        depends_on_values: True if the new schema is valid only for the values in the checked parts.
        snapshot: The state of the table that the write read, or None if it did not read the table.
        database_table: The name of the table, if the job changes a table in a database.
        is_repeatable: True if a scheduled run appends rows that it computed from the target itself,
            so that a later run would not add them again.
        keeps_all_rows: True if a scheduled run replaces a table with all its rows and further rows,
            which amounts to an append.
        new_rows: For a merge, the number of rows that it adds, for the table's history.
        replaced_rows: For a merge, the number of rows that it removes, if they were counted.
    """

    mode: str = "replace"
    kind: str = ""
    fitting: tuple[str, ...] = ()
    earlier: tuple[str, ...] = ()
    wire: int = 1
    checked: tuple[str, ...] | None = None
    depends_on_values: bool = False
    snapshot: TableSnapshot | None = None
    database_table: str = ""
    is_repeatable: bool = False
    keeps_all_rows: bool = False
    new_rows: int | None = None
    replaced_rows: int | None = None


class RunInfo(Message, frozen=True, array_like=True):
    """The details of a *run*, which is a job whose only task executes a whole program.

    Attributes:
        command: The program and its arguments, for display.
        time: The result of `run_time()`, or 0 for the time of submission.
        since: The `time` of the schedule's last successful run, or 0 if there is no such run.
        timezone: The IANA name of the zone in which the program sees these times; empty for UTC.
        schedule: The name of the schedule that has started the run, if any.
        sources: The options that name local files and packages, as they were given, for display.
    """

    command: str
    time: float = 0.0
    since: float = 0.0
    timezone: str = ""
    schedule: str = ""
    sources: tuple[tuple[str, str], ...] = ()


class JobSpec(Message, frozen=True, array_like=True):
    """Everything that the cluster must know about a job without unpickling its code.

    The fields are declared in the order in which they were added, and are listed here by topic.

    Identity:
        name: A unique name from the client. Submitting the same name again refers to the same job.
        owner: The submitter, as `user@host`.
        submitted_at: The client's wall-clock time, for display.
        worker: The non-Python program that runs the tasks, if any, for display.
        function: The name of a map's function, or of an open job's first function, for display.
        run: Set if the job executes a whole program.
        parent_run: The name of the run whose program submitted the job, if any.
        parent_has_interval: True if that run is scheduled, or was given the start of an interval.
        rerun_of, rerun_by: The job of which this job is a copy, and the user who requested it.
    Input, which is either `inputs` (see `listed_inputs`) or `blocks`:
        inputs: The replica URLs of each input. A `tag://` URL stands for all blobs of the tag.
        origins, labels, input_names: The `origin`, `label` and `name` of each `Input`, if given.
        splits: (input name, URL, split) for each file that is divided into several inputs. This
            includes files that a tag lists.
        file_groups: The named inputs for which one task reads several files.
        temporary_tag: The tag that holds the client's uploaded files. It is deleted with the job.
        protected_tags: The tags that were read with a token, and whose entries are inputs.
        blocks: The items, if the job maps a function over items.
        is_open: True if further items may be added.
    Stages:
        partitions: The number of labels that the first stage may write, or 0 if unpartitioned.
        by_ranges: True if the partitions are key ranges; see `spec/sampling.py`.
        auto_partitions: True if the data size determines the reduce tasks (`state/partitions.py`).
        attempts_max: In wire version 1, the number of failures of one task that fail the job.
    Requirements on nodes:
        python: The `major.minor` version that pickled the functions. Workers must have the same.
        wire: The lowest wire version that supports all features that the job uses.
        environment: The environment for the workers, or None for each node's own installation.
        libraries: The libraries that the job's functions import.
    Results:
        save_results: True if the results are also tagged as `disco:results:<name>`.
        temporary: True if the results stay on the nodes that made them, until the job is purged.
        output: The tag or folder that the job writes to, if any, without credentials.
        output_format: The format of the files in `output`.
        output_change: How `output` changes, or None if it is replaced with unpartitioned parts.
    After a failure:
        keep_s: How long clients can still read the outputs of finished stages.
        resumable_s: How long finished tasks are kept for a resume, even if the job was killed.
        traits: (stage, name, value) for each property that must match to resume this job.
        cuts: How the client divided the input files. A job that resumes this one must do the same.
    """

    name: str
    owner: str
    stages: tuple[StageSpec, ...]
    inputs: tuple[tuple[str, ...], ...]
    partitions: int
    python: str
    attempts_max: int = 4
    submitted_at: float = 0.0
    temporary_tag: str = ""
    save_results: bool = False
    origins: tuple[str, ...] = ()
    wire: int = 1
    temporary: bool = False
    keep_s: float = 0.0
    labels: tuple[int, ...] = ()
    options: RunOptions = RunOptions()
    worker: str = ""
    protected_tags: tuple[str, ...] = ()
    input_names: tuple[str, ...] = ()
    splits: tuple[tuple[str, str, Split], ...] = ()
    by_ranges: bool = False
    auto_partitions: bool = False
    output: str = ""
    output_format: str = ""
    blocks: tuple[Block, ...] | None = None
    is_open: bool = False
    reuse: Reuse | None = None
    environment: Environment | None = None
    libraries: tuple[Library, ...] = ()
    resumable_s: float = 0.0
    traits: tuple[tuple[int, str, str], ...] = ()
    cuts: tuple[Cut, ...] = ()
    function: str = ""
    output_change: TableChange | None = None
    run: RunInfo | None = None
    parent_run: str = ""
    rerun_of: str = ""
    rerun_by: str = ""
    file_groups: tuple[FileGroups, ...] = ()
    parent_has_interval: bool = False

    @property
    def calls(self) -> dict[int, CallLimits]:
        """The call limits by step number. One step may appear in several stages."""
        return {one.step: one for stage in self.stages for one in stage.calls}

    def listed_inputs(self) -> Iterator[Input]:
        """Return the inputs as they were submitted, without expanding tags or splitting files."""
        origins, names = chain(self.origins, repeat("")), chain(self.input_names, repeat(""))
        rows = zip(self.inputs, chain(self.labels, repeat(0)), origins, names, strict=False)
        return (Input(urls, label, origin=origin, name=name) for urls, label, origin, name in rows)


class Input(Message, frozen=True, array_like=True, gc=False):
    """One input of a task.

    Attributes:
        urls: Equivalent replicas, with a scheme like `blob:`, `segment:`, `file:`, `http:`, `raw:`.
        label: The label under which its producer wrote the input, or 0 for a job's own input.
        size: The size in bytes, or 0 if it is unknown.
        producer: The number of the previous stage's task that produced the input, or -1.
        records: The number of records, or 0 if it is unknown.
        origin: The name to show in messages, or "" if the URLs are enough.
        digest: The digest of the producer's output index, or "" if there is no index.
        name: The name of the job input to which this input belongs.
        split: The part of the file to read, or None for the whole file.
        items: In a job over items, the first item's index and the item count, in place of `urls`.
    """

    urls: tuple[str, ...]
    label: int = 0
    size: int = 0
    producer: int = -1
    records: int = 0
    origin: str = ""
    digest: str = ""
    name: str = ""
    split: Split | None = None
    items: tuple[int, int] | None = None

    @property
    def described(self) -> str:
        """A description of the input for messages, or "" if its URLs are enough."""
        if self.items:
            first, count = self.items
            return f"items {first} to {first + count - 1}" if count > 1 else f"item {first}"
        if self.split:
            return (
                f"part {self.split.number + 1}/{self.split.count} of {self.origin or self.urls[0]}"
            )
        if self.origin or self.producer < 0:
            return self.origin
        return f"the output of task {self.producer} of the stage before"


WHOLE = (0, 1)
"""The `Assignment.share` of a task that does not share its labels with other tasks."""


class Assignment(Message, frozen=True, array_like=True):
    """The coordinator's instruction to a node to run one attempt of one task.

    The fields are declared in the order in which they were added, and are listed here by topic.

    Identity:
        pack: The ID of the job pack. It is a blob ID, unless the pack is stored in the job's log.
        stage, task: The stage's index in the pipeline, and the task's index in the stage.
        attempt: A number that is unique within the job, so that a repeated message is harmless.
        label: The label that a grouped task works on, or else 0.
    Input, which is one of `inputs`, `bundled` (after a large stage) and `batch` (of items):
        missing: The unfinished tasks of the previous stage. Their outputs follow in `MoreInputs`.
        is_scan: True if the task reads a job input although its stage is not the first.
        share: The task's index among the tasks that read the same labels, and their count.
        is_alone: True if this is the only task of a stage that is grouped by label.
        findings: The schema updates from this and earlier stages; see `spec/findings.py`.
        is_repeated: True if the stage is running a second time because of such updates.
        contributed: The contributions of earlier stages, and of this stage's finished tasks.
        put_version: A number that changes with the side results of earlier stages, if known.
    Partitioning:
        wire: The job's wire version, which also determines how keys are partitioned.
        sample_keys: If not 0, the job is still sampling, and a map writes at most this many keys.
        ranges: The URL of the blob with the key ranges by which a map partitions, if any.
    Output:
        final: True if the outputs go to DDFS. Otherwise they stay on the node as segments.
        indexed: True if the segments need an index (`output_index.py`).
        outputs_listed_max: If not 0, more outputs than this are reported as one summary `Output`.
        logged_bytes_max: Results with a smaller total size are included in the outcome.
        writes_output: True if the stage writes or commits the job's `output`.
    Limits, where 0 means no limit:
        timeout_s, memory_bytes: The limits on the attempt's duration and on its process's memory.
        has_own_memory: True if the job set `memory_bytes` itself. The node then never evicts it.
        queued_s_max: The node returns the attempt if it cannot start within this time.
    Reuse:
        stored: An earlier task's outputs for the same inputs, which the node restores if it can.
        cache: Where the node should cache the attempt's outputs.
        partitioned_into: If not 0, the count that the stage's resumed tasks passed to
            `partitioned_output`.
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
    """A file that a task wrote under one label.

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


class SideResults(Message, frozen=True, array_like=True):
    """Refers to the key-value data that a task stored in addition to its outputs.

    Attributes:
        url: The URL of the blob that contains the values, as one record stream.
        keys: The keys, in the order of the stream.
        stage, task: The task that stored the data. These are set only in a job's status.
        bad_records: The start and end offsets of the task's encoded `SetAside` records in the blob.
        contributed: The name and size of each contribution in the stream. `keys` omits these.
        marks: The name and the bitmap of each contribution that has one; see `spec/pruning.py`.
    """

    url: str
    size: int
    keys: tuple[str, ...]
    stage: int = 0
    task: int = 0
    bad_records: tuple[int, int] | None = None
    contributed: tuple[tuple[str, int], ...] = ()
    marks: tuple[tuple[str, bytes], ...] = ()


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

Outcome = Finished | Failed | InputsLost
"""How an attempt ended."""
