"""The messages that describe jobs, tasks and their outcomes, on the wire and on disk. Pure.

Clients write a `JobSpec`, coordinators hand out `Assignment`s, nodes respond with an `Outcome`.
Every value is a frozen Struct carried as CBOR arrays: append fields with a default, never reorder
them. `encode` and `decode` are the only way in and out, and the only error is `BadMessage`.
"""

from __future__ import annotations

import enum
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
"""Maximum number of inputs of one job, tags expanded."""

LOGGED_BYTES_MAX = 64 << 10
"""A job pack or a job's results below this size are stored in its Raft log."""

BLOCK_LOGGED_BYTES_MAX = 8 << 10
"""A block of items below this size is stored in the job's Raft log instead of a blob."""

AUTO_LABELS_MIN = 64
"""The `partitions` of a job with `auto_partitions`; its coordinator may choose more."""

WIRE = max(feature.since for feature in Feature)
"""The highest wire version of this release, which supports all since 1; see `wire_versions.py`."""


GPU = 1000
"""One whole device in `Resources.gpus`."""


class Resources(Message, frozen=True, array_like=True):
    """What a task asks for; see `spec/resources.py`.

    Attributes:
        cpus: The task's slots, and the threads of its numeric libraries. With 0 it has one slot,
            and the libraries are left as they are.
        memory_bytes: Memory reserved for the task.
        gpus: In thousandths of a device: a share of one, or a multiple of `GPU` for whole ones.
        labels: `name` or `name=value`; its node must have all of them.
        is_run: Whether the task is the program of a run, which takes no slot.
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
    """What a node has for all its tasks together.

    Attributes:
        memory_bytes: 0 if unknown, as for a node of an earlier release.
        gpus: The number of devices; they are numbered from 0.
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
    """A named input of the job that a stage scans, if some decisions have come out so.

    Attributes:
        within, beyond: The names of decisions that must all be within their limits, or beyond.
        pool: If not empty, the shares of what may fail also hold among the inputs of this pool.
    """

    name: str
    within: tuple[str, ...] = ()
    beyond: tuple[str, ...] = ()
    pool: str = ""


class Decision(Message, frozen=True, array_like=True):
    """Whether the sizes that tasks have contributed under a name are *within* a limit.

    Attributes:
        if_within, if_beyond: Texts for users, in which `{size}` stands for the total; may be empty.
    """

    name: str
    limit: int
    if_within: str
    if_beyond: str


class PlanStep(Message, frozen=True, array_like=True):
    """One step of a query's plan, for display.

    Attributes:
        inputs: The positions of the earlier steps that provide its rows, the main input first.
        operators: The numbers of the operators whose counters describe it; see `spec/counters.py`.
    """

    text: str
    inputs: tuple[int, ...]
    operators: tuple[int, ...]


class StageSpec(Message, frozen=True, array_like=True):
    """One step of a job's pipeline.

    The fields from `cpus` to `labels` are those of `Resources`; None stands for the job's value.

    Attributes:
        name: Unique within the job.
        grouping: How the outputs of the stage before become its tasks.
        concurrent: Whether its tasks may begin while the stage before runs.
        inputs: It has a *scan task* for each part of these; see `spec/stage_inputs.py`.
        decisions: They are made when the stage is complete.
        tasks_min, divides: How its labels become tasks; see `coordination/state/partitions.py`.
        subject: Of a first stage: what its job reads or writes, shown beside the name in lists.
        calls: Its functions whose calls have limits.
        beside: The stages whose records also count towards its fraction of bad records.
        plan: In the first stage of a query, the steps of the whole query.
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


class RunOptions(Message, frozen=True, array_like=True):
    """A job's retries, limits, priority and requested resources.

    None stands for the cluster's default until the job is accepted.

    Attributes:
        retries: How often a failed task is tried again.
        timeout_s: An attempt that takes longer is ended and counts as failed; 0 for no limit.
        memory_bytes: What the process of a task may take; 0 for no limit.
        max_failed_inputs: The share of the inputs whose tasks may fail permanently.
        max_cores: How many of its tasks may run at the same time; 0 for no limit.
        priority: Jobs with a higher priority get free slots first, if the nodes' policy says so.
        cpus, gpus, labels: What each task asks for (`Resources`), unless its stage has its own.
        backups: Whether slow attempts get speculative copies; None leaves it to each stage.
        is_nested: Whether a task has submitted the job; see `resources_of`.
        has_default_memory: Whether `memory_bytes` is the cluster's default.
        env: The environment variables of its tasks.
        secrets: Further variables, each with the name of the secret that holds its value.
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
    max_bad_records: float = 0.0  # a share if it is below 1
    env: tuple[tuple[str, str], ...] = ()
    secrets: tuple[tuple[str, str], ...] = ()


KEYS_APART = "rows that a join should match may never meet"
"""Begins the warning of `worker/inputs/key_kinds.py`."""
NOT_REUSED = "some tasks ran again although their outputs were stored, since "
NOT_CACHED = "the outputs of some tasks are not cached, since "
"""The beginnings of the warnings about a cache miss and about a failure to cache."""
FILES_LEFT = "items have left files in their working directory"
"""Begins the warning of `worker/items/files.py`."""
COLUMN_LEFT_OUT = "a wanted column is left out"
"""Begins the warning of `dataflow/columns/parquet.py`."""
FIRST_ITEMS = 100
FIRST_FAILED = f"the first {FIRST_ITEMS} items have all failed in the same way"
"""Begins the warning of `coordination/state/announcements.py`."""
ALWAYS_SHOWN = tuple(
    f"WARNING: {one}" for one in (KEYS_APART, NOT_REUSED, NOT_CACHED, COLUMN_LEFT_OUT, FIRST_FAILED)
)
"""The beginnings of the warnings that clients always show."""
NO_SLOT = "has had no slot for a minute"
"""A part of the warning of `coordination/scheduling/starvation.py`."""


class Split(Message, frozen=True, array_like=True):
    """One of the parts of a file that several tasks read; see `splits.py`.

    Attributes:
        count: How many parts the file has.
        checksum: Identifies the version that all tasks must read; empty for a blob.
        validator: The server's identifier of the file's version, such as an ETag; may be empty.
        number: Which part this is, from 0.
    """

    count: int
    checksum: str = ""
    validator: str = ""
    number: int = 0


class Block(Message, frozen=True, array_like=True):
    """Consecutive items of a job, pickled together.

    Attributes:
        url: The URL of the blob with the items; empty if they are in `data`.
        values: URLs of further blobs that the items need, such as large values.
        taken: How many of the items reuse their result from an earlier map, and so are quick.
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
    """The items of one task, which are in one block; see `coordination/scheduling/batches.py`.

    Attributes:
        first: The number of the batch's first item within the job.
        skip: How many items of the block precede the batch.
        slice_s: After this time the task begins no further item, and others get the rest.
    """

    first: int
    count: int
    skip: int
    slice_s: float
    block: Block


class Recipe(Message, frozen=True, array_like=True):
    """Hashes of everything that determines a stage's outputs, except its inputs.

    Attributes:
        key: The hash of the whole recipe.
        parts: The name and the hash of each part, to say which one has changed.
    """

    key: str
    parts: tuple[tuple[str, str], ...] = ()


class Reuse(Message, frozen=True, array_like=True):
    """Which stored outputs a job may take in place of running tasks.

    Attributes:
        recipes: One for each stage that is cached, from the first on.
        cache_s: How long cached outputs stay after their last use.
        resumes: The earlier job whose finished tasks are taken over.
        resumed_stages: The number of leading stages whose tasks are taken over.
        labels: With `auto_partitions`, a number of labels that does not depend on the inputs.
        ranges: With `by_ranges`, the key ranges of the resumed job; None to sample the keys.
        earlier: The jobs that the resumed one has resumed in turn, newest first.
    """

    recipes: tuple[Recipe, ...] = ()
    cache_s: float = 0.0
    resumes: str = ""
    resumed_stages: int = 0
    labels: int = 0
    ranges: str | None = None
    earlier: tuple[str, ...] = ()


EARLIER_MAX = 32
"""The most jobs in `Reuse.earlier`. Parts of older ones may be removed, and are written again."""

LIBRARIES_MAX = 200
"""The most libraries of one job; those that it needs least are left out."""


class Need(enum.IntEnum):
    """What a job needs a library for, and so what becomes of a node without it."""

    RUN = 0
    """A function may import the library when it runs. A node without it still gets tasks."""
    ITEMS = 1
    """Some items or calls cannot be loaded without the library. Nodes with it are preferred."""
    LOAD = 2
    """No task can begin without the library. A node without it gets no tasks."""


class Library(Message, frozen=True, array_like=True):
    """An installed module that a job imports, as its client has it; see `program/libraries.py`.

    Attributes:
        module: Its top-level package; within a namespace package, the first real one.
        name: Its distribution's normalised name (PEP 503). Empty, like `version`, if the client has
            no such module, or no metadata of it. Several modules may have the same.
    """

    module: str
    name: str = ""
    version: str = ""
    need: Need = Need.RUN


class Wheel(Message, frozen=True, array_like=True):
    """A wheel that travels through DDFS.

    Attributes:
        name: Its file name, which says for which platforms it is.
    """

    name: str
    url: str
    size: int


class Environment(Message, frozen=True, array_like=True):
    """The Python and the packages in which a job's workers run; see `client/packages/`.

    `python`, `lock` and `unasked` identify the environment; the other fields say how to get it.

    Attributes:
        python: `major.minor`.
        lock: A requirements file to install with `--no-deps --require-hashes`: sorted lines
            `name==version[ ; marker] --hash=sha256:HEX[ --hash=...]`, with normalised names, and
            without URLs, paths, options or comments. It never has peerdisco. What workers
            need and it lacks, a node of that Python takes from its own installation.
        wheels: Files of the lock that no index of a node is expected to have.
        is_complete: Whether `wheels` has all files, so that a node must ask no index.
        instead_of: The nodes' Python versions, if the job has this only because its own differs.
        unasked: Packages of the lock that only workers need, so that a node may take its own.
    """

    python: str
    lock: str
    wheels: tuple[Wheel, ...] = ()
    is_complete: bool = False
    instead_of: str = ""
    unasked: tuple[str, ...] = ()


class Cut(Message, frozen=True, array_like=True):
    """How the client has cut the files of an input into tasks; None where it had none to cut.

    Attributes:
        name: The input's name in `Job.run(inputs=...)`.
        chunk_bytes: The size of the chunks of its local files; 0 if they are whole.
        is_growing: Whether the first chunks of each file are smaller.
        split_bytes: The size of the splits of Parquet files; 0 if they are whole.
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
        files: How many small files the client has found.
    """

    name: str
    length: int
    large: tuple[str, ...] = ()
    files: int = 0


class TableSnapshot(Message, frozen=True, array_like=True):
    """The version of a table from which a write has computed its rows.

    Attributes:
        listed: The paths of its parts.
        partly_listed: Those that one of the query's reads has listed, and another one has not.
        rewritten: For an upsert or `replace_where`, the parts to remove.
        within: For these, folder names that the path of every part with a matching row contains.
    """

    listed: tuple[str, ...]
    partly_listed: tuple[str, ...] = ()
    rewritten: tuple[str, ...] = ()
    within: tuple[str, ...] = ()


class TableChange(Message, frozen=True, array_like=True):
    """How a job changes the table in its `output`; see `spec/table_changes.py`.

    Attributes:
        kind: The kind that the new parts have unless they change the table's schema; empty if the
            client could not know.
        fitting: The kinds in the target that have the same schema as `kind`.
        earlier: The jobs that this one resumes, from the first on.
        wire: The lowest wire version whose nodes apply this change correctly.
        checked: If the schema may evolve, the marks of the parts that the client has checked.
        depends_on_values: Whether a new schema is right only for the values in those parts.
        snapshot: What the write has read of its target; None if it has not read it.
        database_table: The table that the job itself changes, if that table is in a database.
        is_repeatable: Whether the rows of an append in a scheduled run were computed from its own
            target, so that a later run would not add them again.
        keeps_all_rows: Whether a scheduled run replaces a table by all its rows and further rows,
            which amounts to an append.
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


class RunInfo(Message, frozen=True, array_like=True):
    """What distinguishes a *run*, which is a job whose only task runs a whole program.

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
    """What the cluster must know of a job without unpickling anything.

    The wire fixes the order of the fields, which is that of their age. Here they are by subject.

    Identity:
        name: The submission's unique name, made by the client: repeating it is the same job.
        owner: Who submitted it, `user@host`.
        submitted_at: Wall time at the client, for display.
        worker: The program in another language that runs the tasks, for display.
        function: The name of a map's function, or of that of an open job's first call, for display.
        run: Set if the job is a run.
        parent_run: The name of the run whose program has submitted the job, if any.
        parent_has_interval: Whether that run is scheduled, or was given the start of an interval.
        rerun_of, rerun_by: The job of which this job is a copy, and the user who asked for that.
    Input, which is either `inputs` (see `listed_inputs`) or `blocks`:
        inputs: For each input, the URLs of its replicas; `tag://` stands for all blobs of a tag.
        origins, labels, input_names: The `origin`, `label` and `name` of each Input; may be empty.
        splits: The files that become several inputs, also if a tag lists them, each with the name
            of its input and its URL.
        file_groups: The named inputs of which one task reads several files.
        temporary_tag: A tag that the client pushed its own files to, deleted with the job.
        protected_tags: Tags that were read with a token, and whose entries are among the inputs.
        blocks: The items of a job over items.
        is_open: Whether further items may be added.
    Stages:
        partitions: How many labels the first stage may write; 0 means unpartitioned.
        by_ranges: Whether its partitions are ranges of keys; see `spec/sampling.py`.
        auto_partitions: Whether the reduces are sized by the data; see `state/partitions.py`.
        attempts_max: How often one task may fail before a job of wire version 1 fails.
    What nodes must have:
        python: The `major.minor` that pickled the functions; only such workers may run it.
        wire: The lowest wire version whose nodes understand all that was asked for.
        environment: Where its workers run; None for the node's own installation.
        libraries: What its functions import, by module.
    Results:
        save_results: Whether the results also get the tag `disco:results:<name>`.
        temporary: Whether the results stay on the nodes that made them, until the job is purged.
        output: The tag or the folder that its tasks write, without credentials; may be empty.
        output_format: The format of the files in `output`.
        output_change: None if `output` is replaced by parts without partitions.
    After a failure:
        keep_s: How long clients can read the outputs of finished stages.
        resumable_s: How long its finished tasks stay, also if it is killed.
        traits: (stage, name, value) of each property that a job must share to resume this one.
        cuts: How the client cut the input files; a job that resumes this one must cut them alike.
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
        """The limits of calls by their steps, each of which may be in several stages."""
        return {one.step: one for stage in self.stages for one in stage.calls}

    def listed_inputs(self) -> Iterator[Input]:
        """The inputs as they were submitted: tags are not expanded, and files are not split."""
        origins, names = chain(self.origins, repeat("")), chain(self.input_names, repeat(""))
        rows = zip(self.inputs, chain(self.labels, repeat(0)), origins, names, strict=False)
        return (Input(urls, label, origin=origin, name=name) for urls, label, origin, name in rows)


class Input(Message, frozen=True, array_like=True, gc=False):
    """One input of a task.

    Attributes:
        urls: Replicas, any of which will do: `blob:`, `segment:`, `file:`, `http:`, `raw:`.
        label: The label under which its producer wrote it; 0 for a job's own inputs.
        size: Bytes, 0 when unknown.
        producer: The task of the previous stage that made it, or -1.
        records: Number of records, 0 when unknown.
        origin: Its display name, for messages; empty when its URLs are enough.
        digest: The digest of its producer's output index; empty when there is no index.
        name: The name of the job's input that it is a part of.
        split: The part to read; None for all.
        items: The first item's number and the item count; replaces `urls` in a job over items.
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
        """The input's display name, also if a task made it; empty when its URLs are enough."""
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
"""The `share` of a task that has its labels to itself."""


class Assignment(Message, frozen=True, array_like=True):
    """One attempt of one task, handed to one node.

    The wire fixes the order of the fields, which is that of their age. Here they are by subject.

    Identity:
        pack: Id of the job pack: that of a blob, unless `Jobs.logged_pack` finds it in the log.
        stage, task: Their numbers within the pipeline and within the stage.
        attempt: Number of the attempt within the job; unique, so repeats are harmless.
        label: The label that a grouped task works on, else 0.
    Input, which is one of `inputs`, `bundled` (after a large stage) and `batch` (of items):
        missing: Tasks of the stage before that still run: their outputs follow as `MoreInputs`.
        is_scan: Whether it reads one of the job's inputs although its stage is not the first.
        share: Its number among the tasks that all read the same labels, and how many these are.
        is_alone: Whether it is the only task of a stage that is grouped by label.
        findings: Those of the repeated stages up to its own.
        is_repeated: Whether its stage is in its second round.
        contributed: What earlier stages, and the finished tasks of its own, have contributed.
        put_version: Changes with the side results of earlier stages; None if that is unknown.
    Partitioning:
        wire: The job's wire version, which also says how keys are partitioned.
        sample_keys: Unless 0, the job is still sampling, and a map writes at most this many keys.
        ranges: The URL of the blob with the ranges by which a map labels its keys, if there is one.
    Output:
        final: Whether outputs go to DDFS (last stage) or stay on the node as segments.
        indexed: Whether segments get an index (`output_index.py`).
        outputs_listed_max: More outputs are reported as one, with their `count`; 0 for no limit.
        logged_bytes_max: Results whose total size is smaller are reported with their bytes.
        writes_output: Whether its stage writes or commits the job's `output`.
    Limits, each 0 for none:
        timeout_s, memory_bytes: How long it may run, and what its process may take.
        has_own_memory: Whether the job has set `memory_bytes`, so that its node never evicts it.
        queued_s_max: The node gives the attempt back if it cannot begin within this time.
    Reuse:
        stored: An earlier task's outputs for the same inputs, which the node restores if it can.
        cache: Where the node caches the attempt's outputs.
        partitioned_into: Unless 0, what the resumed tasks of its stage gave `partitioned_output`.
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
        """Whether the inputs are the job's own, and not outputs of the stage before."""
        return self.is_scan or not self.stage


class MoreInputs(Message, frozen=True, array_like=True):
    """Inputs of an attempt that began before all of them were there.

    Attributes:
        missing: The tasks of the stage before whose outputs it still lacks.
        must_yield: The attempt must end, since tasks that it waits for need its slot.
    """

    inputs: tuple[Input, ...]
    missing: tuple[int, ...] = ()
    must_yield: bool = False


class Output(Message, frozen=True, array_like=True, gc=False):
    """A file that a task wrote under one label.

    Attributes:
        label: Partition number.
        url: `segment://node/path` of an intermediate, `blob:b3-...` of a result.
        by_url: Whether a worker in another language named it by a URL, not as a local file.
        count: Unless 0, this entry sums up all of its task's outputs, which are that many. It has
            the label and URL of the first; the others are in the task's index.
    """

    label: int
    url: str
    size: int
    records: int
    by_url: bool = False
    count: int = 0


class ErrorKind(enum.StrEnum):
    """Whose fault a failed attempt was."""

    USER = "user"
    WORKER_LOST = "worker_lost"
    INPUT = "input"
    NODE = "node"


class TaskError(Message, frozen=True, array_like=True):
    """Why an attempt failed, as reported to the user.

    Attributes:
        message: One line.
        traceback: The user's traceback with the frames on the node; empty when there is none.
        input: The URL that was being read, when known.
        record: Number of the record in that input, from 0; -1 when unknown.
        node: Name of the node.
        stage: Name of the stage, once the error ended the job; empty when no task is to blame.
        task: Number of the task, once the error ended the job; -1 when no task is to blame.
        origin: The display name of the input.
        exception: The exception of the user's code as data, see `peerdisco/worker/failure.py`.
        is_transient: Whether a retry may succeed, as after an outage of a server or of a node.
        is_unloadable: Whether the node cannot load the job's functions, as for a missing library.
        reserve_bytes: If the node has ended the task for lack of memory, what it should reserve.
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
    """What a task keeps beside its records: bytes under keys, in one record stream.

    Attributes:
        url: The URL of the stream's blob.
        keys: In the order of the stream.
        stage, task: Set only in a job's status.
        bad_records: The start and end, in the blob, of the task's encoded `SetAside` records.
        contributed: The name and size of each contribution in the stream; `keys` omits these.
    """

    url: str
    size: int
    keys: tuple[str, ...]
    stage: int = 0
    task: int = 0
    bad_records: tuple[int, int] | None = None
    contributed: tuple[tuple[str, int], ...] = ()


class Finished(Message, frozen=True, array_like=True, tag="finished"):
    """The attempt succeeded.

    Attributes:
        outputs: In label order.
        log: The last lines that the user's code printed.
        warnings: Warnings about the input or the node; equal ones are reported once.
        bytes_in: Size of what it read, as stored.
        logged_results: The bytes of the outputs, if the coordinator is to make the blobs.
        digest: The digest of the outputs' index, if the Assignment asks for one.
        column_orders: The orders of the columns of the results' tables; see `column_orders.py`.
        heavy_keys: The most frequent keys of a map, as texts, with their estimated records.
        work_s: How long the items of a batch took, without loading. For a batch, `records_in`
            counts the items that are done, and `records_out` those that returned a value.
        stamp: Facts that the outputs depend on and that only the node knows; see `StoredTask`.
        made_by: If the outputs were restored, the job that has made them.
        failed_items: A byte for each item, 1 if it has failed, compressed by zlib; empty if none.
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
        outcome: The task's outcome without its log. It is valid only while its `stamp` matches,
            which has the versions of inputs that may change under their URLs.
        at: Wall time at which it was made or last used.
        blob: The URL of the blob with the intermediate outputs. Empty if the outputs are results,
            or are still on the node where a failed job made them.
        node: Where its task ran.
    """

    key: bytes
    outcome: Finished
    at: float
    blob: str = ""
    node: str = ""


class CachePlace(Message, frozen=True, array_like=True):
    """The tag in which a task's outputs are cached, and their key there.

    Attributes:
        libraries: The job's libraries; an entry counts only where they have the same versions.
    """

    tag: str
    key: bytes
    libraries: tuple[Library, ...] = ()


class Failed(Message, frozen=True, array_like=True, tag="failed"):
    """The attempt failed, as opposed to losing its inputs.

    Attributes:
        log: The last lines that the user's code printed.
    """

    error: TaskError
    log: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    timing: Timing | None = None


class InputsLost(Message, frozen=True, array_like=True, tag="inputs_lost"):
    """Inputs that no replica could serve; their producers must run again.

    Attributes:
        producers: Task numbers of the previous stage.
        unreached: The producers whose node did not respond; other nodes may still reach it.
        bundles: Bundles whose node did not respond. The coordinator knows their tasks.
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
