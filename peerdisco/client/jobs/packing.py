"""The job pack for what `Job.run` is asked for, and the files that are pushed for it.

What cannot be packed, or would not be taken, is refused before any file is pushed.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Mapping, Sized
from contextlib import suppress
from pathlib import Path
from types import FunctionType
from typing import Any, NamedTuple

import msgspec

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import BadJob
from peerdisco.client.jobs.inputs import count_inputs, find_inputs, push_inputs
from peerdisco.client.names import input_tag, owner
from peerdisco.client.results import ResultUrls
from peerdisco.client.submitting.options import retried, run_options
from peerdisco.client.submitting.settings import STREAMS, checked_settings, idle_settings
from peerdisco.client.submitting.stages import described_stages, takes
from peerdisco.client.transport.forking import ModuleLock
from peerdisco.client.warnings import warn
from peerdisco.foreign import DISCO_PACK
from peerdisco.messages import INPUTS_MAX, Grouping, JobSpec, RunOptions, Stage
from peerdisco.util import argument_count
from peerdisco_common.urls import JOB, is_foreign

KEEP_S = 3600.0
"""So long another job can go on from the finished stages of one that died."""

_PICKLING = ModuleLock()
"""Which modules travel is registered with cloudpickle for all threads of a program alike."""

CLASSIC = (
    "map",
    "reduce",
    "combiner",
    "partition",
    "map_init",
    "reduce_init",
    "map_reader",
    "reduce_reader",
    "sort",
)
"""The functions and settings of a classic job's two stages."""
FUNCTIONS_OF_STAGES = tuple(name for name in CLASSIC if name != "sort")

FUNCTIONS = (*CLASSIC, "params", "encoding", "isolated", "surroundings")
"""Parameters that travel to the workers. The last prepare the process where they are unpickled;
only jobs of `peerdisco.disco` have some."""

SINCE_WIRE_2 = (
    "pipeline",
    "encoding",
    "isolated",
    "required_files",
    "required_modules",
    "profile",
    "status_interval",
    "temporary",
    DISCO_PACK,
    "schemes",
    "retry_on",
    *STREAMS,
)
"""Nodes of the first release would ignore these, so they refuse such a job, or are left out."""


class Plan(NamedTuple):
    """What a job is, apart from its inputs.

    Attributes:
        stages: As the coordinator knows them.
        functions: What travels to the workers, by name.
        partitions: How many labels the map of a classic job writes.
        splits: Whether the first stage reads lines or rows, so that a file may be cut between them.
        rows: Whether it reads the rows of tables.
        options: About failures and resources.
        worker: The program in another language, for people.
    """

    stages: tuple[Stage, ...]
    functions: dict[str, Any]
    partitions: int
    splits: bool
    rows: bool = False
    options: RunOptions = RunOptions()
    worker: str = ""


def packed(
    cluster: Cluster, name: str, arguments: dict[str, Any]
) -> tuple[bytes, tuple[tuple[str, ...], ...]]:
    """The job pack, and the files that were pushed for it.

    What cannot be packed, or would not be taken, is refused before any file is pushed.
    """
    # Packing loads cloudpickle; programs that only look at jobs do without.
    from peerdisco import jobpack

    plan = planned(arguments)
    saves = bool(arguments["save_results"] or arguments["save"])
    if saves and arguments["temporary"]:
        raise BadJob("temporary results cannot be saved under a tag: choose one of the two")
    if not isinstance(arguments["owner"] or "", str):
        raise BadJob(f"owner must be a text; got {arguments['owner']!r:.100}")
    spec = JobSpec(
        name=name,
        owner=arguments["owner"] or os.environ.get("DISCO_JOB_OWNER") or owner(),
        stages=plan.stages,
        inputs=(),
        partitions=plan.partitions,
        python=jobpack.PYTHON,
        submitted_at=time.time_ns() / 1e9,
        save_results=saves,
        wire=2 if plan.options != RunOptions() or any(map(arguments.get, SINCE_WIRE_2)) else 1,
        temporary=bool(arguments["temporary"]),
        keep_s=KEEP_S,
        options=plan.options,
        worker=plan.worker,
    )
    protected: list[str] = []
    schemes = arguments.get("schemes") or ()
    found = find_inputs(cluster, arguments["input"], schemes, protected.append)
    try:
        if any(isinstance(entry, Path) for entry in found):
            pack = _build(spec, plan.functions)
            _check(cluster, pack, count_inputs(found, split=plan.splits))
        pushed = push_inputs(
            cluster,
            name,
            found,
            split=plan.splits,
            rows=plan.rows,
            encoding=arguments["encoding"],
        )
        spec = msgspec.structs.replace(
            spec,
            inputs=pushed.inputs,
            wire=2 if any(is_foreign(url) for urls in pushed.inputs for url in urls) else spec.wire,
            origins=pushed.origins,
            labels=_labels(pushed.inputs) if arguments.get("pipeline") else (),
            temporary_tag=input_tag(name) if pushed.pushed else "",
            protected_tags=tuple(dict.fromkeys(protected)),
        )
        pack = _build(spec, plan.functions)
    except (jobpack.Unpicklable, jobpack.BadPack) as error:
        raise BadJob(str(error)) from error
    is_read = plan.stages[0].grouping is Grouping.SPLIT  # a task of `group_all` runs without input
    if is_read and not found and not isinstance(arguments["input"], ResultUrls):
        warn("the job has no input")
    return pack, pushed.pushed


def _labels(inputs: tuple[tuple[str, ...], ...]) -> tuple[int, ...]:
    """Outputs that a job keeps have their labels in the next one, too; files have 0."""
    labels = [0] * len(inputs)
    for number, urls in enumerate(inputs):
        if urls and urls[0].startswith(JOB):
            with suppress(ValueError):  # the task that reads it says what is wrong
                labels[number] = int(urls[0].rpartition("/")[2])
    return tuple(labels) if any(labels) else ()


def _check(cluster: Cluster, pack: bytes, inputs: int) -> None:
    """Raise BadJob or BadPack for what the nodes would refuse once all files are there."""
    from peerdisco import jobpack

    if len(pack) > jobpack.PACK_BYTES_MAX:
        raise BadJob(
            f"the job's functions and parameters take {len(pack) >> 20} MiB; the limit is "
            f"{jobpack.PACK_BYTES_MAX >> 20} MiB: put large data into a file that the "
            "tasks read"
        )
    if inputs > INPUTS_MAX:
        raise BadJob(f"the job has {inputs} inputs; the limit is {INPUTS_MAX}: join small files")
    jobpack.parse(pack, python=cluster.python() or None)


def _build(spec: JobSpec, functions: dict[str, Any]) -> bytes:
    from peerdisco import jobpack

    with _PICKLING:
        return jobpack.build(spec, functions)


def planned(arguments: Mapping[str, Any]) -> Plan:
    """The stages of a job with their functions. Raises BadJob."""
    plan = _stages(arguments)._replace(options=run_options(arguments))
    if plan.options.max_failed_inputs and plan.stages[0].grouping is not Grouping.SPLIT:
        raise BadJob(
            "max_failed_inputs needs a map, or a first stage with the grouping 'split': other "
            "tasks read all inputs"
        )
    return plan


def _stages(arguments: Mapping[str, Any]) -> Plan:
    if (pack := arguments.get(DISCO_PACK)) is not None:
        from peerdisco.foreign.packs import parse_disco

        parsed = parse_disco(pack)
        functions = {DISCO_PACK: pack}
        return Plan(parsed.stages, functions, 0, splits=True, worker=parsed.worker)
    splits, rows = _splits(arguments)
    arguments = _with_commands(arguments)
    get = arguments.get
    _check_encoding(get("encoding"))
    functions = {key: arguments[key] for key in FUNCTIONS if get(key) is not None}
    functions |= checked_settings(arguments)
    if get("retry_on"):
        functions["retry_on"] = retried(get("retry_on"))
    if get("pipeline") is None:
        if idle := idle_settings(arguments):
            functions["warnings"] = idle
        return Plan(_classic(arguments), functions, _partitions(get("partitions")), splits, rows)
    if classic := [key for key in (*CLASSIC, *STREAMS, "partitions") if get(key) not in (None, ())]:
        raise BadJob(
            f"a job with a pipeline cannot have {' and '.join(classic)}: its stages have the "
            "functions"
        )
    stages, functions["stages"] = described_stages(arguments["pipeline"])
    first = functions["stages"][stages[0].name]
    return Plan(stages, functions, 0, splits="input_stream" not in first)


def _splits(arguments: Mapping[str, Any]) -> tuple[bool, bool]:
    """Whether the files of a classic job may be cut between lines, or between rows of tables."""
    from peerdisco.dataflow.reader_kinds import splits_of  # its package loads zstandard

    splits, rows = splits_of(arguments.get("map_reader"))
    reads_files = arguments.get("map") is None or arguments.get("map_input_stream")
    return splits and not reads_files, rows


def _with_commands(arguments: Mapping[str, Any]) -> Mapping[str, Any]:
    """The arguments with functions in place of commands."""
    from peerdisco.functions.commands import command_functions  # it loads what compresses

    functions = command_functions(arguments)
    for name in functions.keys() - {"map", "reduce", "sort"}:
        if arguments.get(name):
            raise BadJob(f"a Command reads and writes lines: it cannot have a {name}")
    return {**arguments, **functions}


def _classic(arguments: Mapping[str, Any]) -> tuple[Stage, ...]:
    """The stages of a classic job. Raises BadJob."""
    from peerdisco import jobpack

    for name in FUNCTIONS_OF_STAGES:
        if arguments.get(name) is not None and not callable(arguments[name]):
            raise BadJob(f"{name} must be a function; got {arguments[name]!r:.100}")
    mapping, reducing = (arguments.get(name) is not None for name in ("map", "reduce"))
    if not mapping and not reducing:
        raise BadJob("a job needs a map or a reduce function, or a pipeline")
    inputs = arguments.get("input")
    if not isinstance(inputs, Sized) or len(inputs):  # without any, they need not be called
        _check_calls(arguments.get("map"), arguments.get("reduce"))
    partitions = _partitions(arguments.get("partitions"))
    return jobpack.classic_stages(maps=mapping, reduces=reducing, partitions=partitions)


def _check_calls(mapper: Any, reducer: Any) -> None:
    """Raises BadJob for a function that is sure to fail as tasks call it."""
    if _is_plain(mapper) and not takes(mapper, ("entry", "params")):
        raise BadJob(f"map must take (entry, params){_about_self(mapper)}")
    if _is_plain(reducer):
        out = ("out",) if argument_count(reducer) > 2 else ()
        if not takes(reducer, ("iter", *out, "params")):
            forms = "(iter, params) or (iter, out, params)"
            raise BadJob(f"reduce must take {forms}{_about_self(reducer)}")


def _is_plain(function: Any) -> bool:
    """Whether its signature is that of its code; other callables may take more than they say."""
    function = getattr(function, "__func__", function)
    return isinstance(function, FunctionType) and not hasattr(function, "__signature__")


def _about_self(function: Callable[..., Any]) -> str:
    return " after self, or be a @staticmethod" if hasattr(function, "__self__") else ""


def _check_encoding(name: object) -> None:
    from peerdisco.jobpack import BYTES

    try:
        if name in (None, BYTES) or (isinstance(name, str) and "".encode(name) is not None):
            return
    except LookupError:
        pass
    raise BadJob(f"unknown text encoding {name!r}: use one that Python supports, such as 'latin-1'")


def _partitions(value: object) -> int:
    if value is None:
        return 0
    if not isinstance(value, int) or isinstance(value, bool) or value < 0:
        raise BadJob(f"partitions must be an integer or None; got {value!r}")
    return value
