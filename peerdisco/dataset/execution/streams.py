"""Caches the rows of a dataset's Arrow stream, since consumers request it repeatedly.

DuckDB, for example, asks once for the schema and once for every scan. The rows are reused until one
of the query's files or functions changes. What a function itself reads cannot be checked, so a late
reuse of its results causes a warning. Computing them again might repeat paid calls.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple
from weakref import WeakKeyDictionary

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import NotFound
from peerdisco.client.local_jobs import LOCAL_JOBS
from peerdisco.client.runs.current import peeking
from peerdisco.client.transport.forking import PICKLING
from peerdisco.client.warnings import warn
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
    has_warned: bool = False

    @property
    def is_recent(self) -> bool:
        return time.monotonic() < self.collected_at + UNCHECKED_S


_kept: WeakKeyDictionary[Node, _Kept] = WeakKeyDictionary()
_locks: WeakKeyDictionary[Node, threading.RLock] = WeakKeyDictionary()


def reuse_or_collect(query: Node, cluster: Cluster, collect: Callable[[], Rows]) -> Rows:
    """Return the cached rows of a query if they are up to date, or else call `collect`."""
    with _locks.setdefault(query, threading.RLock()):
        state = _describe_state(query, cluster)
        kept = _kept.get(query)
        if kept is None or not _is_current(kept, state) or _is_purged(kept.rows):
            kept = _kept[query] = _Kept(collect(), state, time.monotonic())
        elif not (kept.is_recent or kept.has_warned) and _list_functions(query):
            _kept[query] = kept._replace(has_warned=True)
            warn(
                "this dataset reuses the rows that it computed for an earlier reader. They are "
                "outdated if its Python functions read a file or a service that has changed. To "
                "compute the rows again, pass the result of collect() instead of the dataset"
            )
        return kept.rows


def _is_current(kept: _Kept, state: object) -> bool:
    if state is None:
        return kept.is_recent
    return state == kept.state


def _describe_state(query: Node, cluster: Cluster) -> object:
    """Return a value that changes with the query's files and functions, or None if unknown."""
    sources = [node.source for node in walk(query) if node.source and node.source.is_files]
    files = [file for source in sources for file in list_files(cluster, source.anchored_inputs)]
    # A local file's version contains its path, which does not depend on the working directory.
    names = [file.name for file in files if not isinstance(file.place, Path)]
    marks = list(map(find_version, files))
    if None not in marks:
        with suppress(Unkeyable), PICKLING, own_modules_by_value():
            return names, marks, Fingerprint(_list_functions(query)).digest
    return None


def _list_functions(query: Node) -> list[object]:
    return [node.step.function for node in walk(query) if isinstance(node.step, Function)]


def _is_purged(rows: Rows) -> bool:
    if LOCAL_JOBS.is_unpublished(rows.jobs[0].name):
        return False
    try:
        with peeking():
            rows.jobs[0].status()
    except NotFound:
        return True
    return False
