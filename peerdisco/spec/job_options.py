"""The options of a job: one row for each keyword argument of `Job.run`.

Everything that handles options in general reads this table: the client, the command line, the REST
API, the Disco layer, the simulator and `docs/reference/job-options.md`. To add an option, add its
parameter to `Job.run` and a row here, and write the code that obeys it. That code finds the checked
value at the row's `Destination`. Rules that involve several options are in
`client/jobs/planning.py`, and `docs/architecture.md` lists the further places.

Daemons import this module, so it imports nothing of the client.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

from peerdisco.spec import amounts
from peerdisco.spec import option_checks as checks
from peerdisco.spec.amounts import BadOption as BadOption
from peerdisco.spec.option_checks import AUTO as AUTO
from peerdisco.spec.option_checks import BYTES as BYTES
from peerdisco.spec.option_checks import FILES_DIRECTORY as FILES_DIRECTORY
from peerdisco.spec.option_checks import TOTAL as TOTAL
from peerdisco.spec.option_checks import Check
from peerdisco.spec.variables import checked_env, checked_secrets
from peerdisco.spec.wire_versions import Feature
from peerdisco.spec.written_output import FORMATS

RETRIES_MAX = 100
DISCO_PACK = "disco_pack"
"""The key under which a job's pickled functions hold the pack of a worker in another language."""


class Destination(enum.Enum):
    """Where the code that obeys an option finds its checked value."""

    CLIENT = enum.auto()
    """The value stays on the client, in `Plan.values`."""
    SPEC = enum.auto()
    """The value is a field of `JobSpec`, which the coordinator reads."""
    RUN_OPTIONS = enum.auto()
    """The value is a field of `JobSpec.options`; the accepting node fills in defaults."""
    WORKER = enum.auto()
    """The value is a field of `WorkerOptions`, which is pickled: only workers can read it."""


class Source(enum.Flag):
    """Where an option is looked up if it is not passed to `run`.

    Do not give a new option a source: programs may use an attribute of that name for other things.
    """

    NONE = 0
    CLASS = enum.auto()
    """An attribute of the job, as in Disco."""
    MODULE = enum.auto()
    """A global of a file without a Job class that is given to `peerdisco job submit`."""
    BOTH = CLASS | MODULE


class Flag(NamedTuple):
    """An option's flag of `peerdisco job submit`, which is named after the option.

    Attributes:
        kind: Converts the text. An option that takes a function gets the one that the text names.
        alone: The value of the flag when it is given without one; empty if it needs one.
    """

    help: str
    kind: Callable[[str], Any] = str
    metavar: str | None = None
    short: str = ""
    alone: str = ""


def _any(_name: str, value: Any) -> Any:
    return value


class Option(NamedTuple):
    """One row of the table.

    Attributes:
        help: Markdown, for the reference and for `help(Job.run)`.
        field: The option's name at its destination, if that differs.
        wire: The lowest wire version whose nodes obey the option; older ones would ignore it.
        stage: The stage of a classic job that the option belongs to; pipelines cannot have it.
        internal: Whether only peerdisco sets the option, so that `run` has no such parameter.
    """

    name: str
    help: str
    destination: Destination
    check: Check = _any
    default: Any = None
    field: str = ""
    wire: int = 1
    sources: Source = Source.NONE
    stage: str = ""
    flag: Flag | None = None
    internal: bool = False

    @property
    def is_function(self) -> bool:
        return self.check is checks.one_function


def checked(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """The canonical values of the options that are set, in the table's order. Raises BadOption."""
    values = {
        option.name: option.check(option.name, value)
        for option in _TABLE
        if (value := arguments.get(option.name)) is not None
    }
    return {name: value for name, value in values.items() if value is not None}


def sent_to(destination: Destination, values: Mapping[str, Any]) -> dict[str, Any]:
    """The checked values that go to a destination, by their names there."""
    return {
        option.field or option.name: values[option.name]
        for option in _TABLE
        if option.destination is destination and option.name in values
    }


def wire_version(values: Mapping[str, Any]) -> int:
    """The lowest wire version whose nodes obey all these checked values."""
    later = (option for option in _TABLE if option.wire > 1 and option.name in values)
    return max((one.wire for one in later if values[one.name] != one.default), default=1)


def is_total(sort: Any) -> bool:
    """Whether a value of the option `sort` asks for a total order."""
    return isinstance(sort, str) and sort == TOTAL


def of_stage(*stages: str) -> tuple[str, ...]:
    """The names of the options that belong to these stages of a classic job."""
    return tuple(option.name for option in _TABLE if option.stage in stages)


# The table. Values for workers are pickled, and therefore unpickled, in its order.

_function_option = partial(
    Option, destination=Destination.WORKER, check=checks.one_function, sources=Source.BOTH
)
_stream_option = partial(
    Option,
    destination=Destination.WORKER,
    check=checks.unless_empty(checks.stream_chain),
    default=(),
    wire=2,
    sources=Source.BOTH,
)

_TABLE = (
    Option(
        "input",
        "What the job reads: files of this machine, tags, URLs, or lists of URLs of replicas.",
        Destination.CLIENT,
        default=(),
        sources=Source.BOTH,
    ),
    Option(
        "inputs",
        'Named inputs, in place of `input`: `{"orders": "orders.csv", "users": [...]}`. Then '
        "`map`, `map_reader`, `reduce_reader` and the `input_chain` of a first stage may be "
        "dictionaries with the same names.",
        Destination.CLIENT,
        checks.named_inputs,
        wire=3,
    ),
    _function_option(
        "map",
        "`map(entry, params)` is called for each entry of the input, by default a line, and yields "
        "(key, value) pairs.",
        stage="map",
        flag=Flag("The map function.", metavar="MODULE:FUNCTION", short="-m"),
    ),
    _function_option(
        "reduce",
        "`reduce(iter, params)` gets the pairs of a partition and yields pairs. `reduce(iter, out, "
        "params)` writes them with `out.add(key, value)` instead.",
        stage="reduce",
        flag=Flag("The reduce function.", metavar="MODULE:FUNCTION", short="-r"),
    ),
    Option(
        "partitions",
        "Number of partitions of the map output, and so of reduce tasks. `'auto'` chooses it by "
        "how much the maps write. In a pipeline, those of `partitioned_output()`.",
        Destination.SPEC,
        checks.partitions,
        default=1,
        sources=Source.BOTH,
        flag=Flag("Number of reduce tasks, or auto.", checks.number_or_auto, metavar="N|auto"),
    ),
    _function_option(
        "combiner",
        "`combiner(key, value, buffer, done, params)` combines the output of a map task before it "
        "is written.",
        stage="map",
    ),
    _function_option(
        "partition",
        "`partition(key, partitions, params)` returns the number of a key's partition.",
        stage="map",
    ),
    _function_option(
        "map_init",
        "`map_init(iter, params)` is called once in each map task, before its first entry.",
        stage="map",
    ),
    _function_option(
        "map_reader",
        "`map_reader(file, size, url, params)` yields the entries of an input, as `csv_reader` "
        "does. With a reader of your own, files are not split.",
        stage="map",
    ),
    Option(
        "sort",
        "Whether the reduce gets its input sorted by key. With `'total'`, each partition is also a "
        "range of keys, so the results are sorted as a whole, and the job needs no reduce.",
        Destination.WORKER,
        default=False,
        sources=Source.BOTH,
        stage="reduce",
        flag=Flag(
            "Sort each partition (true), or all results (total).",
            checks.sort_kind,
            metavar="true|false|total",
        ),
    ),
    Option(
        "by_ranges",
        "Whether the job samples its keys first, for a total order of several partitions.",
        Destination.SPEC,
        default=False,
        wire=3,
        internal=True,
    ),
    _function_option(
        "reduce_init",
        "`reduce_init(iter, params)` is called once in each reduce task, before its first record.",
        stage="reduce",
    ),
    _function_option(
        "reduce_reader",
        "`reduce_reader(file, size, url, params)` yields the records of an input, in a job without "
        "a map.",
        stage="reduce",
    ),
    Option(
        "pipeline",
        "The stages of a job that is more than a map and a reduce: a list of (grouping, Stage) "
        "pairs.",
        Destination.CLIENT,
        wire=2,
        sources=Source.BOTH,
    ),
    Option(
        "params",
        "A value that every function gets; each task has its own copy. Default: an empty `Params`.",
        Destination.WORKER,
        sources=Source.BOTH,
    ),
    Option(
        "encoding",
        "Encoding of the text in the inputs. Default: UTF-8, or as a byte order mark says. With "
        "`bytes`, lines are not decoded.",
        Destination.WORKER,
        checks.encoding,
        wire=2,
        sources=Source.MODULE,
    ),
    Option(
        "isolated",
        "Whether each task, however short, has a process of its own, and the job loads its "
        "libraries anew.",
        Destination.WORKER,
        checks.switch,  # nodes look for this option's name (`worker/process/libraries.py`)
        default=False,
        wire=2,
        sources=Source.MODULE,
    ),
    Option(
        "surroundings",
        "Unpickling it prepares a worker process for the functions of a Disco job.",
        Destination.WORKER,
        internal=True,
    ),
    Option(
        "verbatim_raw",
        "Whether a worker's copies of a `raw://` input are not decoded, as Disco's clients expect.",
        Destination.WORKER,
        internal=True,
    ),
    Option(
        DISCO_PACK,
        "A Disco job pack, whose worker runs the tasks instead of functions.",
        Destination.WORKER,
        wire=2,
        internal=True,
    ),
    _stream_option(
        "map_input_stream",
        "Functions `(stream, size, url, params)`, applied in order, that turn an input file into "
        "what `map_reader` gets, or into entries.",
        stage="map",
    ),
    _stream_option(
        "map_output_stream",
        "Functions `(stream, label, url, params)` that turn an output file of a map task into an "
        "object with `add(key, value)` and `close()`.",
        stage="map",
    ),
    _stream_option(
        "reduce_input_stream",
        "Functions `(stream, size, url, params)`, applied in order, that turn an input file of a "
        "reduce task into records.",
        stage="reduce",
    ),
    _stream_option(
        "reduce_output_stream",
        "Functions `(stream, label, url, params)` that turn an output file of a reduce task into "
        "an object with `add(key, value)` and `close()`.",
        stage="reduce",
    ),
    Option(
        "required_files",
        "Files that each task finds in `lib/` of its working directory, or a mapping from paths "
        "in that directory to contents.",
        Destination.WORKER,
        checks.unless_empty(checks.required_files),
        default=(),
        wire=2,
        sources=Source.BOTH,
    ),
    Option(
        "required_modules",
        "Modules of your own to send that the job imports by a computed name. All others are found "
        "and sent automatically.",
        Destination.WORKER,
        checks.unless_empty(checks.required_modules),
        default=(),
        wire=2,
        sources=Source.BOTH,
    ),
    Option(
        "packages",
        "The libraries that the job brings, in place of those of the nodes: a list of "
        "requirements, a requirements or lock file, `'script'` for the PEP 723 header of the "
        "program, or `'same'` for this program's versions of what the job imports.",
        Destination.CLIENT,
        checks.packages,
        wire=3,
        flag=Flag(
            "Libraries that the job brings: requirements, a file of them, `script` or `same`.",
            checks.packages_flag,
            metavar="REQUIREMENT,...|FILE",
        ),
    ),
    Option(
        "wheels",
        "For nodes without an index: with `True` this machine fetches the wheels of `packages` and "
        "sends them, and with a folder it takes them from there. Default: it sends only wheels "
        "that came from no configured index.",
        Destination.CLIENT,
        checks.wheels,
        wire=3,
        flag=Flag(
            "Send the wheels of the packages, from an index or a folder.",
            checks.wheels_flag,
            metavar="true|false|FOLDER",
        ),
    ),
    Option(
        "schemes",
        'Functions that open inputs: `{"db": open_row}` for `db://...`, where `open_row(url)` '
        "returns a binary file. fsspec opens all other schemes that nodes do not know.",
        Destination.WORKER,
        checks.unless_empty(checks.scheme_openers),
        wire=2,
    ),
    Option(
        "split_size",
        "With `parquet_reader`, how many bytes of a file each task reads, roughly, such as "
        "`'64M'`; with 0, files are not split. Default: 16M to 128M, to fill the slots.",
        Destination.CLIENT,
        amounts.split_size,
        flag=Flag("Bytes of a Parquet file for each task, such as 64M.", metavar="SIZE"),
    ),
    Option(
        "save_results",
        "Disco's name for `save`.",
        Destination.SPEC,
        checks.switch,
        default=False,
        sources=Source.BOTH,
    ),
    Option(
        "save",
        "Keep the results under the tag `disco:results:<job>`, which outlives the job.",
        Destination.SPEC,
        checks.switch,
        default=False,
        field="save_results",
        sources=Source.CLASS,
        flag=Flag("Keep the results under a tag.", bool),
    ),
    Option(
        "output",
        "Where the tasks write the results, in parts: `tag://name`, or the URL of a folder that "
        "fsspec can write on the nodes. Its content is replaced if the job succeeds.",
        Destination.WORKER,
        checks.output_url,
        wire=3,
        flag=Flag("A tag or a folder that the tasks write.", metavar="URL"),
    ),
    Option(
        "output_format",
        "The format of `output`: `parquet`, `csv`, `jsonl` or `text`. Default: by its extension.",
        Destination.WORKER,
        checks.output_format,
        wire=3,
        flag=Flag("Format of the output.", metavar="|".join(FORMATS)),
    ),
    Option(
        "output_columns",
        "The columns of `output`, as a list or as names with commas between; `Records` explains "
        "how pairs fill them.",
        Destination.WORKER,
        checks.columns,
        wire=3,
        flag=Flag("Columns of the output.", metavar="NAME,..."),
    ),
    Option(
        "output_change",
        "How a dataset's write changes the table in `output`.",
        Destination.SPEC,
        wire=Feature.TABLE_CHANGES.since,
        internal=True,
    ),
    Option(
        "temporary",
        "Whether the results stay on the nodes that made them, for jobs that read them next. Lost "
        "ones are recomputed until the job is killed or purged.",
        Destination.SPEC,
        checks.switch,
        default=False,
        wire=2,
    ),
    Option(
        "owner",
        "Displayed owner of the job. Default: `user@host`.",
        Destination.SPEC,
        checks.unless_empty(checks.string),
        default="",
        sources=Source.CLASS,
    ),
    Option(
        "status_interval",
        "A task reports its progress after this many entries.",
        Destination.WORKER,
        checks.unless_empty(checks.entry_count),
        default=0,
        wire=2,
        sources=Source.CLASS,
    ),
    Option(
        "profile",
        "Whether to profile the functions; `job.profile_stats().print_stats(20)` shows the result.",
        Destination.WORKER,
        checks.switch,
        default=False,
        wire=2,
        sources=Source.CLASS,
        flag=Flag("Profile the functions, for `pstats`.", bool),
    ),
    Option(
        "runner",
        "With `'inline'`, all tasks run in this process, one after the other, so that a debugger "
        "sees their exceptions. The job then has at least two maps, if the input can be split, and "
        "two reduces; `partitions=None` gives one reduce.",
        Destination.CLIENT,
        checks.runner,
    ),
    Option(
        "retries",
        "Maximum number of retries of a task after transient failures.",
        Destination.RUN_OPTIONS,
        partial(amounts.integer, minimum=0, maximum=RETRIES_MAX),
        wire=2,
        flag=Flag("Retries of a failed task.", int),
    ),
    Option(
        "retry_on",
        "Exception classes after which a task is retried, as it is after system errors.",
        Destination.WORKER,
        checks.unless_empty(checks.exception_classes),
        default=(),
        wire=2,
    ),
    Option(
        "timeout",
        "Time limit of a task in seconds, after which it is ended and retried; `math.inf` for "
        "none.",
        Destination.RUN_OPTIONS,
        amounts.seconds,
        field="timeout_s",
        wire=2,
        flag=Flag("Time limit of a task, in seconds.", float),
    ),
    Option(
        "cpus",
        "Number of slots that each task takes, and of threads of its numeric libraries. Default: "
        "1.",
        Destination.RUN_OPTIONS,
        amounts.cpus,
        wire=3,
        flag=Flag("Slots and threads of each task [1].", int),
    ),
    Option(
        "gpus",
        "The GPUs of each task: whole devices, or a fraction of one such as 0.25. "
        "`CUDA_VISIBLE_DEVICES` names them.",
        Destination.RUN_OPTIONS,
        checks.unless_zero(amounts.gpus),
        wire=3,
        flag=Flag("GPUs of each task, or a fraction of one.", float, metavar="NUMBER"),
    ),
    Option(
        "labels",
        "Tasks run only on nodes that have all these labels, such as `['ssd', 'gpu=a100']`.",
        Destination.RUN_OPTIONS,
        checks.unless_zero(amounts.labels),
        wire=3,
        flag=Flag("Labels that a task's node must have.", metavar="NAME[=VALUE],..."),
    ),
    Option(
        "memory",
        "Memory of each task, in bytes or such as `'2G'`. It is reserved on the node, and on "
        "Linux, exceeding it raises `MemoryError`.",
        Destination.RUN_OPTIONS,
        amounts.memory,
        field="memory_bytes",
        wire=2,
        flag=Flag("Memory reserved for each task, and its limit, such as 2G.", metavar="SIZE"),
    ),
    Option(
        "max_failed_inputs",
        "The share of the inputs, such as 0.01, that may fail permanently without ending the job. "
        "The results lack them, and an event names each.",
        Destination.RUN_OPTIONS,
        amounts.share,
        wire=2,
        flag=Flag("Tolerated share of failed inputs, such as 0.01.", float),
    ),
    Option(
        "max_bad_records",
        "How many records may be skipped because a built-in reader cannot parse them or the map "
        "raises for them: a count such as 100, or a share of a stage's records such as 0.01. "
        "`job.bad_records()` lists them. Default: none.",
        Destination.RUN_OPTIONS,
        checks.unless_zero(amounts.count_or_share),
        wire=4,
        flag=Flag("Bad records to skip, such as 100 or 0.01.", amounts.number, "COUNT|SHARE"),
    ),
    Option(
        "max_cores",
        "Maximum number of tasks at a time.",
        Destination.RUN_OPTIONS,
        partial(amounts.integer, minimum=1),
        wire=2,
        flag=Flag("Maximum number of tasks at a time.", int),
    ),
    Option(
        "priority",
        "Jobs with a higher priority get free slots first. Default: 0.",
        Destination.RUN_OPTIONS,
        amounts.priority,
        wire=2,
        flag=Flag("Priority of the job; higher ones go first [0].", int),
    ),
    Option(
        "backups",
        "Whether idle nodes run copies of slow tasks. Default: yes, except in `map`, the Executor "
        "and stages with GPUs.",
        Destination.RUN_OPTIONS,
        checks.boolean,
        wire=3,
        flag=Flag("Whether slow tasks get speculative copies.", checks.truth, metavar="true|false"),
    ),
    Option(
        "cache",
        "Keep the outputs of tasks, and reuse them when the code, the options and the input are "
        "the same. Files, clocks and environment that the functions read by themselves are not "
        "compared. A word such as `'v3'` is compared in place of the code.",
        Destination.CLIENT,
        checks.cache,
        default=False,
        wire=3,
        flag=Flag(
            "Reuse and keep the outputs of tasks; WORD is compared in place of the code.",
            checks.cache_word,
            metavar="[WORD]",
            alone="true",
        ),
    ),
    Option(
        "cache_for",
        "For how many seconds cached outputs stay after their last use. Default: 7 days.",
        Destination.CLIENT,
        amounts.retention,
        flag=Flag("How long unused outputs stay cached [604800].", float, metavar="SECONDS"),
    ),
    Option(
        "resume",
        "A job that has failed or was killed, or its name. Its finished tasks are reused where "
        "their inputs are the same, even if the functions have changed.",
        Destination.CLIENT,
        checks.job_name,
        wire=3,
        flag=Flag("Reuse the finished tasks of a failed or killed job.", metavar="JOB"),
    ),
    Option(
        "recompute_from",
        "With `resume`, the name of the first stage whose tasks all run again.",
        Destination.CLIENT,
        checks.string,
        wire=3,
        flag=Flag("With --resume, run this stage and all later ones again.", metavar="STAGE"),
    ),
    Option(
        "resumable_for",
        "For how many seconds the finished tasks are kept for `resume` if the job fails or is "
        "killed; with 0 they are deleted at once. Default: a day.",
        Destination.SPEC,
        amounts.retention,
        field="resumable_s",
        wire=3,
        flag=Flag("How long a failed job can be resumed [86400].", float, metavar="SECONDS"),
    ),
    Option(
        "secrets",
        "The names of secrets that tasks receive as environment variables, or a mapping from "
        "variables to such names. `peerdisco secret set` stores the values.",
        Destination.RUN_OPTIONS,
        checked_secrets,
        wire=Feature.VARIABLES.since,
        flag=Flag("Secrets that tasks receive as variables.", metavar="[VARIABLE=]NAME,..."),
    ),
    Option(
        "env",
        "Environment variables of the tasks, such as `{'MODEL': 'small'}`. Every user can read "
        "them, and they count for `cache` and `remember`.",
        Destination.RUN_OPTIONS,
        checked_env,
        wire=Feature.VARIABLES.since,
    ),
)

OPTIONS = {option.name: option for option in _TABLE if not option.internal}
"""The parameters of `Job.run`, by name."""
FUNCTION_OPTIONS = tuple(option.name for option in _TABLE if option.is_function)
PASSED_ONLY = ("inputs", "output", "output_format", "output_columns", "split_size", "cpus", "gpus")
"""Options that must be passed to `run`, although users expect them to be found like `input`."""
CLASSIC_OPTIONS = (*of_stage("map", "reduce"), "partitions")
"""Options that a job with a pipeline cannot have; but `partitions` may be passed to `run`."""
