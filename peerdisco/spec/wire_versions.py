"""Defines the protocol (wire) versions and their features, and chooses a version for each job.

It also finds the nodes that support a version. Pure: it does no I/O and reads no clock.

While a cluster is upgraded node by node, it runs releases that read inputs, partition keys, log and
report in different ways. A release is known by its highest wire version. A job gets that of the
oldest release in the cluster that understands it. All nodes that support this version may hold the
job's log, but only nodes of that very release run its tasks, so that its result is no mixture. When
none of them is left, the job starts again with its coordinator's version (`JobRestarted`).

`Feature` is the table of what each version has brought; version 1 is the first release. The options
of jobs have their versions in their own table, in `job_options.py`. A new feature gets the highest
version while that is unreleased, which is when the changelog's newest release has no commit yet.
Otherwise it begins the next one. A field that is only shown needs no version.

A node that has not announced its versions yet is excluded from jobs above version 1. The first
release announces none, and knows no version 2. So above version 1 a group is formed by another
call, and an active job's record has another encoding (`job_records.py`): the first release ignores
what it cannot decode.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Mapping


class Feature(enum.Enum):
    """A capability of nodes and jobs.

    `since` is the protocol version that introduced it.
    """

    VERSIONED_GROUPS = 2, "Job records and groups name a version; new voters vote as they join."
    EQUAL_KEYS = 2, "Equal keys go to the same partition, whatever their type and time zone."
    LIVE_EVENTS = 2, "A job reports what its running tasks print, and why it waits for nodes."
    RETRIES = 2, "Workers report which failures are transient, and a job may skip failed inputs."
    LONG_INPUT_LISTS = 2, "A job's inputs are committed in pieces, so there may be millions."
    SMALL_JOBS = 2, "Small packs and results are in the log, and a new job runs ahead of it."
    FOREIGN_CODE = 2, "Tasks run commands and Disco's job packs, and open other schemes of URLs."
    READY_MADE = 2, "Nodes have the module `peerdisco.functions`."

    CHECKSUMS = 3, "Outputs have checksums, and all results come from one version of each."
    BUNDLES = 3, "The outputs of a large stage are not listed one by one."
    WITHHELD_RESULTS = 3, "A job whose results cannot be stored can be killed."
    FORECASTS = 3, "A job warns of trouble ahead, and releases outputs when disks run short."
    REUSE = 3, "Tasks are stamped, so that their outputs can be cached and resumed."
    CURRENT_OUTPUTS = 3, "Tasks partition and order their outputs as this release does."
    SPLITS = 3, "A task may read a part of a file."
    RESOURCES = 3, "Nodes reserve resources, and return attempts that they cannot begin."
    ENVIRONMENTS = 3, "Nodes build a job's environment, and say whether they have its libraries."
    AUTO_PARTITIONS = 3, "Coordinators size the reduces by the data."
    ITEMS = 3, "A job may have items in place of inputs."
    PER_PROCESS = 3, "Nodes have `per_process`, and learn which stages need no process any more."
    FUNCTION_OPTIONS = 3, "Functions may have options."
    TABLES = 3, "Parquet files have partition columns, and the stages of pipelines write tables."

    SNAPSHOTS = 4, "A call gets its own copy of its arguments and of the variables sent with it."
    REGISTER_SETS = 4, "Registers may have other replicas than blobs: more, or in more zones."
    OWNERS = 4, "Nodes index their blobs by owner, so a purge needs no list of them."
    DATASETS = 4, "Pipelines have `partitions`, and nodes have the package `peerdisco.dataset`."
    HOLDERS = 4, "A job that gets no slot says what holds them."
    EVICTIONS = 4, "A node ends a task that spends its memory, and the task's stage reserves more."
    COUNTERS = 4, "Nodes have `increment_counter`."
    REVISED_PUTS = 4, "No task runs while a side result of an earlier stage is being made again."

    FINDINGS = 5, "A stage that reads the job's inputs runs again if a task reports a finding."
    SIDE_RESULT_LOOKUPS = 5, "A coordinator finds side results by a key, or by a prefix."
    FORGETTING = 5, "The records of purged jobs and deleted tags are removed from all nodes."
    STAGE_INPUTS = 5, "Any stage may read named inputs, each in an encoding of its own."
    CONTRIBUTIONS = 5, "Tasks contribute sizes and data, by which coordinators decide."
    SHARES = 5, "A stage may have a least number of tasks, and several for one heavy label."
    TABLE_CHANGES = 5, "An output may have partitions, and keep the parts of earlier jobs."
    CALL_LIMITS = 5, "Calls may overlap, and coordinators limit and remember them."

    TAG_VERSIONS = 6, "Tags keep their earlier versions, which can be read and restored."
    SAFE_WRITES = 6, "A write names the parts that it has read, and may evolve the table's schema."
    VARIABLES = 6, "Tasks receive the job's `env` and `secrets` as environment variables."
    CALL_BATCHES = 6, "Calls with limits may have a `batch_size` and `max_failures`."
    SHOWN_RESULTS = 6, "Nodes can read remembered objects of any type into a table."
    RUNS = 6, "Whole programs run as jobs, which hold no slot and may be scheduled."
    FEWER_TASKS = 6, "One task of a dataset may read many files, or do the work of many stages."
    CONNECTORS = 6, "Tasks read and write databases, and read Delta tables."
    AUTHORS = 6, "A job's events say who has killed it, or who has submitted it as a rerun."

    HOLDS = 7, "A schedule can be held, retried and backfilled, and keeps its previous program."
    NOTIFICATIONS = 7, "Nodes send the cluster's notifications to a webhook."
    RUN_MODULES = 7, "A run may execute a module, check its own restart, and keep file modes."
    SUMMARIES = 7, "A dataset's tasks can compute the means and quartiles of all columns."
    MORE_FORMATS = 7, "Datasets read Excel and Arrow files, and CSV with `null_values`."
    REPARTITION = 7, "A dataset's rows can be dealt out to a given number of tasks."
    PRUNED_SCANS = 7, "Coordinators create no tasks for files whose rows a join would discard."
    SCAN_TEAMS = 7, "One task of a dataset may read the small sides of several joins."
    PARTIAL_VARIANCES = 7, "A dataset's tasks aggregate variances before the shuffle."

    PARALLEL_STEPS = 8, "A dataset's rows can be divided into small tasks, and gathered again."
    SIDES = 8, "Each side of a join has its own labels, so a task can read a share of one side."
    GROWING_MEMORY = 8, "A query's task that reaches DuckDB's limit runs again with a larger one."
    SLOT_TASKS = 8, "The tasks and partitions of SQL stages follow the number of slots."
    STAGED_AGGREGATES = 8, "Distinct aggregates and windows over all rows run in many tasks."
    EXACT_FILES = 8, "Datasets can read whole files without decompressing them."
    MORE_CONNECTORS = 8, "Tasks read Iceberg tables, and fetch Arrow batches from databases."
    WAIVERS = 8, "Garbage collection can free the blobs of permanently deleted tags at once."
    SHRINK_CHECKS = 8, "A load of an interval removes earlier rows only if that is allowed."
    WEBHOOK_FORMATS = 8, "Notifications can have the format of a chat program or a watchdog."
    STANDBYS = 8, "Idle slots recompute the outputs of a node while it is only suspected."

    LOSS_COUNTS = 9, "The search for lost blobs announces its progress, and counts the blobs."
    SPLIT_CLUSTERS = 9, "Nodes report that the sides of an outage have given each other up."
    TIMED_CALLS = 9, "Tasks count the calls that succeed or time out under `call_timeout`."
    COMBINED_BLOBS = 9, "An input may be a slice of a blob that holds many small files."
    TEXT_RANGES = 9, "A task may read a byte range of a text file."
    DECODED_SIZES = 9, "The tasks after a query's shuffle are sized by their decoded rows."
    COLUMN_SORTS = 9, "A dataset's distributed sort orders its rows by the columns themselves."
    ROW_GROUP_SIZES = 9, "A dataset's write may limit the rows in each Parquet row group."
    WEB_ARCHIVES = 9, "Tasks read WARC and WET files."

    STATEMENTS = 10, "One task may run a whole query as one SQL statement, with several slots."
    PROBES = 10, "Nodes probe their disks and each other's TCP ports, and gossip lasting faults."

    OUTPUT_GUARDS = 11, "A commit refuses to erase partitions if its write has no mode."
    CHECKED_READS = 11, "A table may have a footer, merged cells, or other titles in each file."
    DECIMAL_CONTEXTS = 11, "Tasks use the program's `decimal` context."

    def __init__(self, since: int, _description: str) -> None:
        self.since = since


def supports(wire: int, feature: Feature) -> bool:
    """Return True if nodes and jobs with the protocol version `wire` support a feature."""
    return wire >= feature.since


OUTPUTS_WIRE = 4
"""Later wire versions make the same outputs, so a job can be resumed after an upgrade to one."""


def outputs_wire(needed: int, wire: int) -> int:
    """Return the format version of a job's outputs.

    A job can reuse only outputs that have the same format version as its own.

    `needed` is the lowest wire version that the job requires, and `wire` the version that it uses.
    """
    return max(needed, min(wire, OUTPUTS_WIRE))


Wires = Mapping[str, tuple[int, int]]
"""The lowest and the highest version of each node that has announced them."""


def common_wire(wires: Wires) -> int:
    """Return the highest protocol version that all nodes support."""
    return min((highest for _, highest in wires.values()), default=1)


def wire_of_new_job(wires: Wires, needed: int) -> int:
    """Choose the protocol version for a new job that requires at least version `needed`.

    The result is the version of the oldest running release that is new enough.
    """
    return min((highest for _, highest in wires.values() if highest >= needed), default=needed)


def nodes_of_release(nodes: Iterable[str], wires: Wires, wire: int) -> list[str]:
    """Return the nodes whose highest supported protocol version is `wire`."""
    return [node for node in nodes if wires.get(node, (1, 1))[1] == wire]


def supporting_nodes(nodes: Iterable[str], wires: Wires, wire: int) -> list[str]:
    """Return the nodes that are known to support a protocol version."""
    ranges = ((node, wires.get(node, (1, 1))) for node in nodes)
    return [node for node, (lowest, highest) in ranges if lowest <= wire <= highest]
