"""Recognizes jobs that run only SQL, whose worker processes may serve further such jobs.

A job qualifies only if every class and function in its pickle is listed here. That excludes the
user's functions, items and subclasses, and all sources that keep connections or credentials. Before
you list anything, check that it leaves no state behind, or that `worker/process/sharing.py` resets
that state.

A small query may use the extra slot of a full node if it runs only built-in code. Its process need
not be shared, so that second list is longer.
"""

import sys
from collections.abc import Mapping
from inspect import getattr_static
from itertools import accumulate
from typing import Any

from peerdisco.messages import JobSpec
from peerdisco.program.extras import STAGES
from peerdisco.program.pickling import Contents
from peerdisco.spec.writing.written_output import is_tag
from peerdisco_common.urls import BLOB, FILE, JOB, RAW, TAG

OPTIONS = frozenset({STAGES, "by_input", "encoding", "output", "output_format", "row_group_rows"})
"""The options for workers that such a job may have."""
SCHEMES = (BLOB, FILE, JOB, RAW, TAG)

_PLAN = """binding exchanges join_step partitions programs repartitioning repeatable reshaping
    sampling sorting sql_steps staged_aggregates totals windows"""
_SOURCES = """csv.columns csv.extent csv.nulls csv.spellings csv.tables csv.types filenames
    json_files json_lines long_decimals"""
_PYTHON_STEPS = "Draw Limit Read Settle Tabulate TabulateDocuments Union"
_PROCESSES = (
    "peerdisco.dataset.execution.tasks:Process",
    "peerdisco.dataset.execution.statement_tasks:StatementProcess",
)

SAFE = frozenset(
    {
        *(f"peerdisco.dataset.plan.{module}" for module in _PLAN.split()),
        *(f"peerdisco.dataset.plan.python_steps:{step}" for step in _PYTHON_STEPS.split()),
        *(f"peerdisco.dataset.plan.statements:{name}" for name in ("Statement", "Table")),
        *(f"peerdisco.dataset.sources.{module}" for module in _SOURCES.split()),
        *(f"peerdisco.dataset.sources.decoding:{name}" for name in ("as_read", "tables")),
        *(f"peerdisco.dataset.sql.{module}" for module in ("expressions", "windows")),
        *(f"peerdisco.functions.readers:{name}_reader" for name in ("arrow", "parquet")),
        "peerdisco.dataset.execution.folders:Layout",
        "peerdisco.dataset.execution.session:Session",
        "peerdisco.dataset.summary",
        "peerdisco.program.per_process:PerProcess",
        *_PROCESSES,
        *("builtins:range", "builtins:str", "datetime", "decimal", "functools:partial"),
        "pyarrow.lib",
    }
)
"""The safe definitions, as `module:name`, or as a module or package if all of them are safe."""
BUILT_IN = SAFE | {"peerdisco.dataset.sources", "peerdisco.functions.readers"}
"""Also allows all built-in readers, and `from_items` if its items have only these classes."""


def is_local_sql(
    spec: JobSpec,
    functions: Mapping[str, Any],
    contents: Contents,
    listed: frozenset[str] = BUILT_IN,
) -> bool:
    """Return True if a job is a query with only listed code, whose data is all in the cluster.

    `functions` are the job's options for workers, and `contents` describes their pickle.
    """
    names = [_name_of(definition) for definition in contents.definitions.values()]
    if set(_PROCESSES).isdisjoint(names) or functions.keys() - OPTIONS:
        return False
    if not all(_is_listed(name, listed) for name in names):
        return False
    if spec.output and not is_tag(spec.output):
        return False
    return all(url.startswith(SCHEMES) for urls in spec.inputs for url in urls)


def is_plain_sql(spec: JobSpec, functions: Mapping[str, Any], contents: Contents) -> bool:
    """Return True if a job is a query that has only safe steps, sources and options."""
    if not is_local_sql(spec, functions, contents, SAFE):
        return False
    # Without a reader, a task would unpickle the records that it finds in a file.
    with_reader = {
        name
        for name, options in functions["by_input"].items()
        if options[STAGES][spec.stages[0].name].keys() & {"reader", "input_stream"}
    }
    return all(
        name in with_reader or url.startswith(RAW)
        for name, urls in zip(spec.input_names, spec.inputs, strict=False)
        for url in urls
    )


def _is_listed(name: str, listed: frozenset[str]) -> bool:
    packages = accumulate(name.partition(":")[0].split("."), "{}.{}".format)
    return name in listed or not listed.isdisjoint(packages)


def _name_of(definition: Any) -> str:
    """Return `module:name` for a class or function, or "" if that name refers to anything else.

    A user's wrapper, for example, may have copied the name of the function that it wraps.
    """
    module, name = definition.__module__, definition.__qualname__
    # `getattr` would run a module's `__getattr__`, which may import something or fail.
    is_same = getattr_static(sys.modules.get(module), name, None) is definition
    return f"{module}:{name}" if is_same else ""
