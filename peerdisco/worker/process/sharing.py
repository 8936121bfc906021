"""Prepares a worker process that has run one query's SQL for the tasks of another query.

Only the jobs that `program/plain_sql.py` accepts share processes, so all state that must be reset
belongs to peerdisco's own code. The caches that stay are keyed by content, such as a Parquet footer
or a SQL statement.
"""

import ctypes
import gc
import warnings
from contextlib import suppress
from typing import Any

from peerdisco.functions.task import forget_values
from peerdisco.program.per_process import Objects
from peerdisco.spec.input_versions import find_file_system
from peerdisco.spec.running_task import RUNNING
from peerdisco.worker.process.usage import reset_peak

WARM_S = 10.0
"""How long a process keeps its free memory for the next query.

A shorter time would slow down a series of queries, because a process also idles while the first
stages of the next query run elsewhere. Its next task must then allocate every page again.
"""
KEPT_BYTES_MAX = 384 << 20
"""A process that still has more resident memory after a job exits. This also bounds any leak."""


def reset_process() -> bool:
    """Release the tables and other state that a job's tasks have left in this process.

    Returns False if the process is too large to be kept.
    """
    # The only `per_process` object of such a job is the dataset's `Session`.
    sessions: list[Any] = Objects.current.all() if Objects.current else []
    for session in sessions:
        session.close()
    Objects.current = None
    RUNNING.enter(None)
    forget_values()
    find_file_system.cache_clear()
    with warnings.catch_warnings():  # This makes Python forget which warnings it has shown.
        pass
    gc.collect()
    if sessions and reset_peak() > KEPT_BYTES_MAX:
        release_free_memory()
    return reset_peak() <= KEPT_BYTES_MAX


def release_free_memory() -> None:
    """Return the pages that the three allocators of a query have kept to the system."""
    import duckdb  # Only a process that has run a query has loaded these libraries.
    import pyarrow as pa

    # DuckDB does this whenever a database closes. By default, it starts four threads for each core.
    duckdb.connect(config={"threads": 1, "async_threads": 0}).close()
    pa.default_memory_pool().release_unused()
    with suppress(AttributeError, OSError):  # Only glibc has this function.
        ctypes.CDLL(None).malloc_trim(0)
    reset_peak()  # The next task must not report the released memory as its own.
