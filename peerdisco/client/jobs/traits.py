"""The *traits* of a job's stages: what must stay the same if tasks of two jobs are to be mixed.

Whoever resumes a job accepts what its functions have computed, but cannot see how that was
partitioned or stored. Every job notes its traits in its spec, since any job may fail and be
resumed. Next: `resumed_job.py`, which compares them.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache, partial
from types import FunctionType, MethodType, ModuleType
from typing import Any

from peerdisco.client.jobs.planning import JobPlan
from peerdisco.messages import JobSpec
from peerdisco.program.bytecode import attributes_read, code_names, may_use_argument, walk_code
from peerdisco.program.extras import STAGES
from peerdisco.program.modules import find_own_modules, own_modules_by_value
from peerdisco.spec.earlier_queries import DATASET, OF_READ_OPTIONS
from peerdisco.spec.job_options import BYTES, is_total
from peerdisco.spec.stage_inputs import may_read, read_later
from peerdisco.spec.written_output import is_tag

HELPERS_MAX = 50
"""How many of a map's functions are searched for `Columns`, which must not be mixed with pairs."""
HASH_BYTES = 8
OF_COLUMNS = -1
"""The stage number of the traits, named `INPUT=COLUMN`, that give a partition column's type.

Jobs before 0.4.0 have none, and their clients ignore them.
"""
OF_QUERY_TIMES = -2
"""The stage number of the traits that are named after the `query_times` of a job."""


def recorded_query_times(spec: JobSpec) -> tuple[str, ...]:
    """Return the `query_times` of a job that can be resumed."""
    return tuple(name for stage, name, _ in spec.traits if stage == OF_QUERY_TIMES)


def traits_of(
    spec: JobSpec, plan: JobPlan, types: Mapping[str, Mapping[str, str]]
) -> tuple[tuple[int, str, str], ...]:
    """Compute `JobSpec.traits` for a job. Call it with `PICKLING` held.

    `types` has the types of each input's partition columns.
    """
    last = len(spec.stages) - 1 - bool(spec.output)
    traits = [
        (OF_COLUMNS, f"{name}={column}", kind)
        for name, columns in types.items()
        for column, kind in columns.items()
    ]
    traits += [(OF_QUERY_TIMES, time, "") for time in plan.values.get("query_times", ())]
    own_modules = cache(find_own_modules)
    for number, stage in enumerate(spec.stages[: last + 1]):
        if (stages := plan.functions.get(STAGES)) is not None:
            found = _of_pipeline(stages[stage.name])
            if hasattr(type(process := stages[stage.name]["process"]), "peerdisco_trait"):
                found[DATASET] = _hash(process.peerdisco_trait, own_modules()) or spec.name
                options = process.read_options if not number else ()
                traits += [(OF_READ_OPTIONS, name, _hash(text, [])) for name, text in options]
        else:
            found = _of_map(spec, plan) if stage.name == "map" else _of_reduce(plan.functions)
        found["encoding='bytes'"] = _raw_inputs(spec, plan, number)
        found |= _of_results(spec, plan.values) if number == last else {}
        traits += [(number, name, "" if one is True else one) for name, one in found.items() if one]
    return tuple(traits)


def _raw_inputs(spec: JobSpec, plan: JobPlan, stage: int) -> bool | str:
    """Whether a stage reads the job's inputs as bytes; their names if that differs among them."""
    if not (plan.mixes_encodings or read_later(spec.stages)):
        return not stage and plan.values.get("encoding") == BYTES
    raw = (name for name, one in plan.by_input.items() if one.values.get("encoding") == BYTES)
    return ",".join(name for name in raw if may_read(spec.stages, stage, name))


def _of_pipeline(stage: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "a pipeline": True,
        "sort=True": "sort" in stage,
        "combine=True": "combine" in stage,
        "an output_chain": _names(stage.get("output_stream", ())),
    }


def _of_map(spec: JobSpec, plan: JobPlan) -> dict[str, Any]:
    from peerdisco.functions.commands import ReduceCommand  # planning has loaded it

    functions = plan.functions
    traits = {
        "sort='total'": is_total(functions.get("sort")),
        "a combiner": "combiner" in functions,
        "a map_output_stream": _names(functions.get("map_output_stream", ())),
    }
    if spec.partitions < 2:
        return traits
    if (partition := functions.get("partition")) is not None:
        code = _with_attributes(partition) if isinstance(partition, MethodType) else partition
        traits["a partition function"] = _hash(code) or spec.name
        if _reads_params(partition):
            traits["params for its partition function"] = (
                _hash(functions.get("params")) or spec.name
            )
    maps = (one.functions.get("map") for one in plan.by_input.values() or [plan])
    return traits | {
        "a Command as its reduce": isinstance(functions.get("reduce"), ReduceCommand),
        "a map that yields Columns": any(map(_names_columns, maps)),
    }


def _of_reduce(functions: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "sort=True": bool(functions.get("sort")),
        "a reduce_output_stream": _names(functions.get("reduce_output_stream", ())),
    }


def _of_results(spec: JobSpec, values: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "temporary=True": spec.temporary,
        "an output": is_tag(spec.output) or spec.output,
        "an output_format": spec.output_format,
        "partition_by or a mode": spec.output_change is not None,
        "output_columns": ",".join(values.get("output_columns", ())),
    }


def _names(streams: Any) -> str:
    functions = (getattr(one, "func", one) for one in streams)
    return ",".join(str(getattr(one, "__name__", type(one).__name__)) for one in functions)


def _hash(value: object, own_modules: list[ModuleType] | None = None) -> str:
    """Hash a value; return '' if it has no hash, so that callers use the job's unique name."""
    from peerdisco.program.fingerprint import Fingerprint  # few jobs need it

    try:
        with own_modules_by_value(own_modules):
            return Fingerprint(value).digest[:HASH_BYTES].hex()
    except Exception:  # the job may still be picklable, and must not fail for this
        return ""


def _with_attributes(method: MethodType) -> dict[str, object]:
    """Collect a method and the attributes that it reads; the rest of its job may change."""
    from inspect import getattr_static

    found: dict[str, object] = {"": method.__func__}
    waiting = [*found.values()]
    for value in waiting:  # the list grows during the loop
        if isinstance(value, FunctionType) and value.__code__.co_argcount:
            for name in attributes_read(value.__code__, value.__code__.co_varnames[0]):
                if name not in found:
                    one = getattr_static(method.__self__, name, None)
                    found[name] = getattr(one, "__func__", None) or getattr(one, "fget", one)
                    waiting.append(found[name])
    return found


def _reads_params(partition: Any) -> bool:
    """Whether a partition function may use its last argument."""
    function = getattr(partition, "__func__", partition)
    # Keep `any_mention`: jobs of earlier releases stored this result, and resuming compares it.
    return may_use_argument(function, 2 if function is partition else 3, any_mention=True)


def _names_columns(mapper: Any) -> bool:
    """Whether a map names `Columns`, or a function of its module that it calls does."""
    mapper = mapper.func if isinstance(mapper, partial) else mapper
    mapper = mapper.__func__ if isinstance(mapper, MethodType) else mapper
    functions = [mapper] if isinstance(mapper, FunctionType) else []
    for function in functions:  # the list grows during the loop
        free = (name for code in walk_code(function.__code__) for name in code.co_freevars)
        for name in (*code_names(function), *free):
            if name == "Columns":
                return True
            helper = function.__globals__.get(name)
            if not isinstance(helper, FunctionType) or helper.__module__ != mapper.__module__:
                continue
            if helper not in functions and len(functions) < HELPERS_MAX:
                functions.append(helper)
    return False
