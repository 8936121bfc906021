"""Caches the rows of a dataset's Arrow stream, since consumers request it repeatedly.

DuckDB, for example, asks once for the schema and once for every scan. The rows are reused until one
of the query's files or functions changes, so that a long-lived program never sees outdated rows.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple
from weakref import WeakKeyDictionary

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NotFound
from peerdisco.client.local_jobs import LOCAL_JOBS
from peerdisco.client.runs.current import peeking
from peerdisco.client.transport.forking import PICKLING
from peerdisco.dataset.plan.nodes import Node, walk
from peerdisco.dataset.plan.python_steps import Function
from peerdisco.dataset.results import Rows
from peerdisco.dataset.sources.files import list_files
from peerdisco.dataset.sources.versions import find_version
from peerdisco.program.fingerprint import Fingerprint, Unkeyable
from peerdisco.program.modules import own_modules_by_value

UNCHECKED_S = 5.0
"""How long rows are reused if their inputs cannot be checked. That suffices for one statement."""


class _Kept(NamedTuple):
    rows: Rows
    state: object
    collected_at: float


_kept: WeakKeyDictionary[Node, _Kept] = WeakKeyDictionary()
_locks: WeakKeyDictionary[Node, threading.RLock] = WeakKeyDictionary()


def reuse_or_collect(query: Node, cluster: Cluster, collect: Callable[[], Rows]) -> Rows:
    """Return the cached rows of a query if they are up to date, or else call `collect`."""
    with _locks.setdefault(query, threading.RLock()):
        state = _describe_state(query, cluster)
        kept = _kept.get(query)
        if kept is None or not _is_current(kept, state) or _is_purged(kept.rows):
            kept = _kept[query] = _Kept(collect(), state, time.monotonic())
        return kept.rows


def _is_current(kept: _Kept, state: object) -> bool:
    if state is None:
        return time.monotonic() < kept.collected_at + UNCHECKED_S
    return state == kept.state


def _describe_state(query: Node, cluster: Cluster) -> object:
    """Return a value that changes with the query's files and functions, or None if unknown."""
    nodes = walk(query)
    sources = [node.source for node in nodes if node.source and node.source.is_files]
    files = [file for source in sources for file in list_files(cluster, source.inputs)]
    marks = list(map(find_version, files))
    functions = [node.step.function for node in nodes if isinstance(node.step, Function)]
    if None not in marks:
        with suppress(Unkeyable), PICKLING, own_modules_by_value():
            return [file.name for file in files], marks, Fingerprint(functions).digest
    return None


def _is_purged(rows: Rows) -> bool:
    if LOCAL_JOBS.is_unpublished(rows.jobs[0].name):
        return False
    try:
        with peeking():
            rows.jobs[0].status()
    except NotFound:
        return True
    return False
