"""Tracks the jobs that ran in this process because no node had been started.

A program may still ask the embedded node about such a job, by name or in a listing. Before such a
request, the job is *published*: a job with the same name copies the computed rows to the node. All
of the node's routes then work for the job, and its result URLs are ordinary blobs.
"""

import threading
from collections.abc import Callable

from msgspec.structs import replace

from peerdisco.client.transport.forking import renew_in_children
from peerdisco_common.rest.jobs import JobView

JOBS_MAX = 256
"""The limit on local jobs. Later queries start the embedded node, which keeps listings fast."""


class LocalJobs:
    """Remembers the jobs that ran in this process.

    Each job is published to the embedded node only when a request needs it there.
    """

    def __init__(self) -> None:
        self._views: dict[str, JobView] = {}
        self._publishers: dict[str, Callable[[], object]] = {}
        self.renew()
        renew_in_children(self)

    def renew(self) -> None:
        """Reset the lock in a forked child, which lacks the thread that may have held it."""
        self._lock = threading.RLock()
        self._in_progress: set[str] = set()

    @property
    def is_full(self) -> bool:
        return len(self._views) >= JOBS_MAX

    def add(self, view: JobView, publish: Callable[[], object]) -> None:
        """Record a finished job. `publish` must be safe to call again after an interruption."""
        self._views[view.name] = view
        self._publishers[view.name] = publish

    def is_unpublished(self, name: str) -> bool:
        return name in self._publishers

    def list_unpublished(self, prefix: str) -> list[str]:
        return [name for name in list(self._publishers) if name.startswith(prefix)]

    def publish(self, name: str) -> None:
        """Make sure that the embedded node knows the job. Names of other jobs are ignored."""
        if not self.is_unpublished(name):
            return
        with self._lock:
            # Publishing sends its own requests about the job, which must not publish it again.
            if name in self._in_progress or not self.is_unpublished(name):
                return
            self._in_progress.add(name)
            try:
                self._publishers[name]()
                del self._publishers[name]
            finally:
                self._in_progress.remove(name)

    def restore_statistics(self, published: JobView) -> JobView:
        """Return a published job's status, with the statistics of its original run in this process.

        The published job is only a copy, whose own stages did not compute the rows.
        """
        original = self._views.get(published.name)
        if original is None or self.is_unpublished(published.name):
            return published
        return replace(
            published,
            stages=original.stages,
            inputs=original.inputs,
            counters=original.counters,
            submitted_at=original.submitted_at,
            finished_at=original.finished_at,
        )


LOCAL_JOBS = LocalJobs()
