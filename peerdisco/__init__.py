"""peerdisco runs Python batch jobs on your Linux machines: MapReduce, parallel calls and SQL.

    from peerdisco import Job, result_iterator

    job = Job().run(input=["big.txt"], map=my_map, reduce=my_reduce)
    for key, value in result_iterator(job.wait(show=True)):
        ...

The public names are imported on first use, so a worker or a node that imports this package does
not load them.
"""

import sys
from importlib import import_module
from typing import TYPE_CHECKING

if not (3, 14) <= sys.version_info[:2] <= (3, 15) or "free-threading" in sys.version:
    raise ImportError(
        "peerdisco needs CPython 3.14 or 3.15 with the GIL; this is Python "
        + sys.version.replace("\n", " ")
    )

if TYPE_CHECKING:
    from peerdisco.client import (
        DDFS,
        AsyncDDFS,
        BadInput,
        BadJob,
        Cluster,
        InvalidTag,
        Job,
        JobError,
        NoCluster,
        NotFound,
        PeerdiscoError,
        Refused,
        Stage,
        TimedOut,
        TokenNeeded,
        Unavailable,
        WriteConflict,
        as_completed,
        connect,
        result_iterator,
    )
    from peerdisco.client.backup.backups import Backups
    from peerdisco.client.errors import Incomplete
    from peerdisco.client.items.executor import Executor
    from peerdisco.client.items.mapping import Map
    from peerdisco.client.items.mapping import map as map  # noqa: A004 - see _NOT_STARRED
    from peerdisco.client.remembered import Remembered as Remembered
    from peerdisco.client.runs.interval import run_interval as run_interval
    from peerdisco.client.runs.interval import run_time as run_time
    from peerdisco.client.runs.once import once as once
    from peerdisco.client.runs.run import Run as Run
    from peerdisco.client.runs.run import run_program as run_program
    from peerdisco.dataflow.columns.columns import Columns
    from peerdisco.dataflow.texts.csv_rows import csv_reader
    from peerdisco.dataset.column_calls import call as call
    from peerdisco.dataset.creating import from_items as from_items
    from peerdisco.dataset.creating import read as read
    from peerdisco.dataset.creating import read_sql as read_sql
    from peerdisco.dataset.databases.address import secret as secret
    from peerdisco.dataset.dataset import Dataset as Dataset
    from peerdisco.dataset.lookup.api import Lookup as Lookup
    from peerdisco.dataset.query.api import query as query
    from peerdisco.dataset.sql.expressions import sql as sql
    from peerdisco.errors import BadQuery as BadQuery
    from peerdisco.functions.commands import Command
    from peerdisco.functions.counters import increment_counter as increment_counter
    from peerdisco.items.shared import shared as shared
    from peerdisco.program.per_process import per_process

__version__ = "0.12.0"

__all__ = [
    "Job",
    "Stage",
    "Command",
    "Columns",
    "per_process",
    "Map",
    "Executor",
    "as_completed",
    "result_iterator",
    "csv_reader",
    "DDFS",
    "AsyncDDFS",
    "Backups",
    "connect",
    "Cluster",
    "PeerdiscoError",
    "JobError",
    "NoCluster",
    "TimedOut",
    "Unavailable",
    "Refused",
    "NotFound",
    "TokenNeeded",
    "InvalidTag",
    "BadInput",
    "BadJob",
    "WriteConflict",
    "Incomplete",
    "__version__",
]

_NOT_STARRED = [
    "map",
    "increment_counter",
    "shared",
    "read",
    "read_sql",
    "secret",
    "query",
    "from_items",
    "sql",
    "call",
    "Dataset",
    "Lookup",
    "BadQuery",
    "Remembered",
    "run_program",
    "Run",
    "run_time",
    "run_interval",
    "once",
]
"""Public names that `import *` omits, because they could hide a builtin or a program's own name."""

_HOMES = {
    **dict.fromkeys(("read", "read_sql", "from_items"), "peerdisco.dataset.creating"),
    "Dataset": "peerdisco.dataset.dataset",
    "Lookup": "peerdisco.dataset.lookup.api",
    **dict.fromkeys(("run_program", "Run"), "peerdisco.client.runs.run"),
    **dict.fromkeys(("run_time", "run_interval"), "peerdisco.client.runs.interval"),
    "once": "peerdisco.client.runs.once",
    "secret": "peerdisco.dataset.databases.address",
    "query": "peerdisco.dataset.query.api",
    "sql": "peerdisco.dataset.sql.expressions",
    "call": "peerdisco.dataset.column_calls",
    "BadQuery": "peerdisco.errors",
    "Backups": "peerdisco.client.backup.backups",
    "Remembered": "peerdisco.client.remembered",
    "Incomplete": "peerdisco.client.errors",
    "map": "peerdisco.client.items.mapping",
    "Map": "peerdisco.client.items.mapping",
    "Executor": "peerdisco.client.items.executor",
    "Columns": "peerdisco.dataflow.columns.columns",
    "csv_reader": "peerdisco.dataflow.texts.csv_rows",
    "Command": "peerdisco.functions.commands",
    "increment_counter": "peerdisco.functions.counters",
    "per_process": "peerdisco.program.per_process",
    "shared": "peerdisco.items.shared",
}

_HINTS = (
    (("read_database",), ": use read_sql(query, connection)"),
    (("read_", "scan_"), ': use read("sales.csv"), which chooses the format from the name'),
    (("from_", "DataFrame"), ": use from_items(data), which takes rows, columns or a data frame"),
    (("col", "lit"), ': name columns in SQL, as in ds.filter("amount > 1")'),
    (("udf", "pandas_udf"), ': use ds.with_columns(y=peerdisco.call(function, "x"))'),
    (("concat",), ": use first.union(second)"),
    (("execute",), ': use query("select * from t", t=ds)'),
)
"""Prefixes of other libraries' function names, with advice for users who try them here."""


def __dir__() -> list[str]:
    from importlib.util import find_spec

    # `help` and `inspect` get every name that is listed, and datasets need an extra.
    has_extra = find_spec("duckdb") and find_spec("pyarrow") and find_spec("numpy")
    return [
        *__all__,
        *(name for name in _NOT_STARRED if has_extra or ".dataset." not in _HOMES[name]),
    ]


if not TYPE_CHECKING:  # hidden from type checkers, so that they still report unknown names

    def __getattr__(name: str) -> object:
        if name not in (*__all__, *_NOT_STARRED):
            hint = next((text for start, text in _HINTS if name.startswith(start)), "")
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}{hint}")
        home = _HOMES.get(name, "peerdisco.client")
        from peerdisco_common.garbage import paused_collection

        with paused_collection():
            value: object = getattr(import_module(home), name)
        globals()[name] = value
        return value
