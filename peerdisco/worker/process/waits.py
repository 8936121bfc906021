"""`WAITS`: tracks the jobs that this process has submitted and is now waiting for.

The client notes them. A task's process tells its node, which lends the task's slots to these jobs
(`coordination/agent/ledger.py`). In any other process, also in a child of a task, it does nothing.
"""

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from peerdisco_common.bounded import BoundedDict

SUBMITTED_REMEMBERED_MAX = 100_000


class Waits:
    """Tracks which submitted jobs the threads of this process are waiting for.

    A job, and the wait for it, may outlast the task that started it. This happens with an Executor,
    for example.
    """

    def __init__(self) -> None:
        self._process = 0
        self._lock = threading.RLock()
        self._tell: Callable[[tuple[str, ...]], None] | None = None
        self._submitted: BoundedDict[str, None] = BoundedDict(SUBMITTED_REMEMBERED_MAX)
        self._awaited: list[str] = []
        """The job of each request that is open now."""

    def begin_task(self, tell: Callable[[tuple[str, ...]], None]) -> None:
        """Start reporting the jobs that this process is waiting for, until `end_task`.

        `tell` is called with the names of those jobs whenever they change.
        """
        with self._lock:
            self._process, self._tell = os.getpid(), tell
            if self._awaited:
                self._report()

    def end_task(self) -> None:
        with self._lock:
            self._tell = None

    def submitted(self, job: str) -> None:
        if self._process == os.getpid():
            with self._lock:
                self._submitted[job] = None

    @contextmanager
    def waiting_for(self, job: str, wait_s: float) -> Iterator[None]:
        """Record that this process is waiting for `job` during the `with` block.

        This applies only to a job that this process has submitted, and only if `wait_s` is
        positive, which means that the node may keep the request open for a while.
        """
        if wait_s <= 0 or self._process != os.getpid() or job not in self._submitted:
            yield
            return
        with self._lock:
            self._awaited.append(job)
            self._report()
        try:
            yield
        finally:
            with self._lock:
                self._awaited.remove(job)
                self._report()

    def _report(self) -> None:
        if self._tell is not None:
            with suppress(OSError):  # the node is ending this process
                self._tell(tuple(dict.fromkeys(self._awaited)))


WAITS = Waits()
