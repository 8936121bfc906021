"""Caches the rows of a dataset's Arrow stream, since consumers request it repeatedly.

DuckDB, for example, asks once for the schema and once for every scan. The rows are reused until one
of the query's files changes. What a Python function reads cannot be checked, so such a query runs
again once a consumer has read its rows.
"""

import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from weakref import WeakKeyDictionary

import pyarrow as pa

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NotFound
from peerdisco.client.local_jobs import LOCAL_JOBS
from peerdisco.client.steps.current import peeking
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.python_steps import Function
from peerdisco.dataset.results import Rows
from peerdisco.dataset.sources.files import list_files
from peerdisco.dataset.sources.versions import find_version

UNREAD_S = 5.0
"""How long unread rows are kept if their inputs cannot be checked. One statement needs less."""


@dataclass
class KeptRows:
    """The result of a query, and the state of its files, or None if that is unknown."""

    rows: Rows
    state: object
    collected_at: float
    is_read: bool = False

    def open_stream(self) -> pa.RecordBatchReader:
        """Return a stream of the rows, which notes when its consumer begins to read."""

        def read_batches() -> Iterator[pa.RecordBatch]:
            self.is_read = True
            for table in self.rows._tables():  # noqa: SLF001 - as for the stream of `Rows`
                yield from table.to_batches()

        return pa.RecordBatchReader.from_batches(self.rows.schema, read_batches())

    def is_current(self, state: object) -> bool:
        if state is None:
            return not self.is_read and time.monotonic() < self.collected_at + UNREAD_S
        return state == self.state


_kept: WeakKeyDictionary[Node, KeptRows] = WeakKeyDictionary()
_locks: WeakKeyDictionary[Node, threading.RLock] = WeakKeyDictionary()


def reuse_or_collect(query: Node, cluster: Cluster, collect: Callable[[], Rows]) -> KeptRows:
    """Return the cached rows of a query if they are up to date, or else call `collect`."""
    with _locks.setdefault(query, threading.RLock()):
        state = _describe_state(query, cluster)
        kept = _kept.get(query)
        if kept is None or not kept.is_current(state) or _is_purged(kept.rows):
            kept = _kept[query] = KeptRows(collect(), state, time.monotonic())
        return kept


def _describe_state(query: Node, cluster: Cluster) -> object:
    """Return a value that changes with the query's result, or None if there is no such value."""
    if any(isinstance(node.step, Function) for node in walk(query)):
        return None
    sources = [node.source for node in walk(query) if node.source and node.source.is_files]
    files = [file for source in sources for file in list_files(cluster, source.anchored_inputs)]
    # A local file's version contains its path, which does not depend on the working directory.
    names = [file.name for file in files if not isinstance(file.place, Path)]
    marks = list(map(find_version, files))
    return None if None in marks else (names, marks)


def _is_purged(rows: Rows) -> bool:
    if LOCAL_JOBS.is_unpublished(rows.jobs[0].name):
        return False
    try:
        with peeking():
            rows.jobs[0].status()
    except NotFound:
        return True
    return False
