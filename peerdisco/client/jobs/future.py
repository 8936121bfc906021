"""What makes a `Job` a future: its end can be waited for, awaited, and reported to callbacks.

`follow` is the loop that waits for a job, and `Outages` decides what happens when no node responds.
A few threads watch all jobs that have callbacks. They exit when no such job is left.
"""

from __future__ import annotations

import logging
import math
import re
import sys
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent import futures
from concurrent.futures._base import FINISHED, RUNNING
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, Protocol, Self, TypeVar

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import JobError, NoCluster, PeerdiscoError, StillRunning, Unavailable
from peerdisco.client.jobs.progress import Show
from peerdisco.client.jobs.records import Records
from peerdisco.client.opening import Reader
from peerdisco.client.results import ResultUrls, result_iterator
from peerdisco.client.runs.current import peeking, read_recorded
from peerdisco.client.transport.forking import at_exit, renew_in_children
from peerdisco.client.waiting import take_next
from peerdisco_common.rest.bad_records import BadRecordList
from peerdisco_common.rest.jobs import EventView, JobState, JobView
from peerdisco_common.urls import JOB

logger = logging.getLogger(__name__)

THREADS_MAX = 32
"""With more jobs than this, each thread polls several in turn."""
POLL_S = 10.0
"""Default duration of one long poll; a node reports a change at once."""
POLL_MIN_S, POLL_MAX_S = 0.05, 30.0
"""The limits of one long poll; a live node always responds within the maximum."""
FIRST_WAIT_S = 1.0
"""How long the first status request waits for the end: most small jobs need no second one."""
FIRST_TIMEOUT_MIN_S = 6.0
"""Lets the first status request fail over from a dead node, even with `timeout=0`."""
TIMEOUT_MIN_S = 2.0
"""The minimum timeout of status requests after the first, and of those that must not block."""
PAUSE_S = 0.25
"""Pause between two status requests, and after a failed one."""

OUTDATED_STREAM = (
    "the records that stream() has yielded are outdated: a lost task wrote other records when it "
    "ran again, and the results were computed anew. The job is ready: start again with result()"
)

VERSION_NEVER = 1 << 53
"""Larger than any version of a status, so that a long poll waits for the end of the job."""

_NODE = re.compile(rf"^({JOB}(?:[^/@]*@)?)[^/]*")

_creating = threading.Lock()

T = TypeVar("T")
J = TypeVar("J", bound="Future")


class JobHost(Protocol):
    """What knows and controls a job: its `Cluster`, or the `InlineJob` that ran it here."""

    ends_with_us: bool

    def job(
        self, name: str, *, since: int = 0, wait_s: float = 0.0, patience_s: float = math.inf
    ) -> JobView: ...

    def events(self, name: str, *, after: int = 0) -> tuple[EventView, ...]: ...

    def bad_records(self, name: str) -> BadRecordList: ...

    def stage_outputs(self, name: str, stage: int) -> tuple[str, ...]: ...

    def ready_outputs(self, name: str, stage: int) -> tuple[str, ...]: ...

    def kill(self, name: str) -> None: ...

    def purge(self, name: str) -> None: ...


@dataclass(slots=True)
class Outages:
    """Repeats the requests about a job while no node responds: its cluster may come back.

    Attributes:
        is_known: Whether the cluster has had the job. Until then, an outage is an error.
        is_silent: Whether to leave out the warning, which is printed once.
    """

    job: str
    is_known: bool = False
    is_silent: bool = False

    def retry(self, request: Callable[[], T], deadline: float = math.inf) -> T:
        """Repeat a request during an outage; raise after the deadline, or if the job is unknown."""
        while True:
            try:
                return request()
            except (NoCluster, Unavailable) as error:
                if not self.is_known or time.monotonic() >= deadline:
                    raise
                if not self.is_silent:
                    sys.stderr.write(f"peerdisco: still waiting for job {self.job}: {error}\n")
                self.is_silent = True
            time.sleep(PAUSE_S)  # noqa: TID251 - a client, not a node


def follow(
    host: JobHost,
    outages: Outages,
    each_change: bool,
    deadline: float = math.inf,
    poll_s: float = POLL_S,
) -> Iterator[JobView]:
    """Yield a job's status at its end or at each change, and at least every `poll_s` seconds."""
    job: JobView | None = None

    def status() -> JobView:
        left = max(0.0, deadline - time.monotonic())
        wait_s = max(POLL_MIN_S, min(left, poll_s, POLL_MAX_S))
        if job is None:
            wait_s = 0.0 if each_change else min(left, FIRST_WAIT_S)
        since = job.version if job and each_change else VERSION_NEVER
        timeout_s = max(left, TIMEOUT_MIN_S if job else FIRST_TIMEOUT_MIN_S)
        return host.job(outages.job, since=since, wait_s=wait_s, patience_s=timeout_s)

    while job is None or not job.state.is_final:
        job, outages.is_known = outages.retry(status, deadline), True
        yield job


class JobCancelled(JobError, futures.CancelledError):
    """The job was stopped. It is also a CancelledError, as with any future."""


class _Derived:
    """Like `property`, except that a program's subclass may set an attribute of that name."""

    def __init__(self, get: Callable[[Any], object]) -> None:
        self._get = get

    def __get__(self, future: Future | None, owner: type) -> object:
        return self if future is None else self._get(future)


class Future:
    """The methods of `concurrent.futures.Future`, for a job."""

    name: str
    _completion: _Completion | None = None

    @property
    def cluster(self) -> Cluster:
        raise NotImplementedError

    @property
    def _job_host(self) -> JobHost:
        raise NotImplementedError

    @property
    def _is_submitted_here(self) -> bool:
        raise NotImplementedError

    def wait(self, show: Show = None, timeout: float | None = None) -> ResultUrls:
        raise NotImplementedError

    def result(self, timeout: float | None = None, *, show: Show = None) -> Records:
        """Wait until the job ends, and return its results as `Records`.

        Args:
            timeout: The maximum time to wait, in seconds. None sets no limit.
            show: Whether to show progress, as for `wait`.

        Raises:
            Exception: A function of the job raised this exception. The exception keeps its type if
                this program knows the class, and its `__cause__` is the JobError.
            JobError: The job failed for another reason, or was killed. For a killed job, the error
                is also a `concurrent.futures.CancelledError`.
            TimedOut: The job is still running after `timeout` seconds.
        """
        try:
            urls = self.wait(show=show, timeout=timeout)
        except JobError as error:
            self._raise_if_cancelled(error)
            if (own := original_exception(error)) is None:
                raise
            raise own from error.with_traceback(None)  # so that the first frame is the user's
        return Records.at(urls, self.cluster)

    def exception(self, timeout: float | None = None) -> Exception | None:
        """Wait until the job ends, and return the exception that `result` would raise, or None.

        Raises:
            TimedOut: The job is still running after `timeout` seconds.
            JobError: The job was killed.
        """
        try:
            self.wait(timeout=timeout)
        except JobError as error:
            self._raise_if_cancelled(error)
            if (own := original_exception(error)) is None:
                return error
            own.__cause__ = error.with_traceback(None)  # its text has the traceback from the node
            return own
        return None

    def _raise_if_cancelled(self, error: JobError) -> None:
        if error.error is None and Future.cancelled(self):
            cancelled = JobCancelled(self.name, error.message)
            cancelled.hint = error.hint
            raise cancelled from None

    def done(self) -> bool:
        """Return True if the job has ended, whether or not it succeeded."""
        with peeking():
            return self._job_host.job(self.name).state.is_final

    def running(self) -> bool:
        """Return True if the job has not ended yet."""
        return not self.done()

    def cancel(self) -> bool:
        """Stop the job and return True, or return False if it has already succeeded or failed."""
        self._job_host.kill(self.name)
        is_cancelled = self.cancelled()
        if is_cancelled:
            self._current_completion().finish()
        return is_cancelled

    def cancelled(self) -> bool:
        """Return True if the job was cancelled or killed before it could finish."""
        job = self._job_host.job(self.name)
        return job.state is JobState.DEAD and job.error is None

    def add_done_callback(self, function: Callable[[Self], object]) -> None:
        """Call `function(job)` when the job ends.

        If the job has already ended, the function is called immediately. Otherwise, a background
        thread calls the callbacks in the order in which they were added.
        """
        self._current_completion().add_callback(partial(function, self), ask=True)

    def stream(self) -> Records:
        """Yield the records of each partition as soon as that partition is finished.

        If the job fails, iteration yields the finished records and then raises the same error as
        `result`.

        A task that is repeated after a node failure may produce different records than you have
        already received. In that case, iteration stops yielding and raises PeerdiscoError when the
        job ends. Call `result` to read the complete, final records.
        """
        return Records(self.cluster, self._ready_parts, is_stream=True)

    def __await__(self) -> Generator[Any, None, Records]:
        """Wait as `result` does. Cancelling the wait, as a timeout does, does not stop the job."""
        return self._awaited().__await__()

    # `wait` and `as_completed` of `concurrent.futures` lock the `_condition` of all futures, read
    # each `_state`, and add themselves to its `_waiters`. The names date from Python 3.2.

    @_Derived
    def _condition(self) -> _Completion:
        return self._current_completion()

    @_Derived
    def _state(self) -> str:
        return self._current_completion().state

    @_Derived
    def _waiters(self) -> list[Any]:
        return self._current_completion().waiters

    def _current_completion(self) -> _Completion:
        with _creating:
            # The job's name changes when it is submitted again.
            if self._completion is None or self._completion.name != self.name:
                self._completion = _Completion(self)
            return self._completion

    async def _awaited(self) -> Records:
        import asyncio  # slow to import, and already loaded where this is called

        ended: futures.Future[Records] = futures.Future()

        def notify() -> None:
            if ended.set_running_or_notify_cancel():
                try:
                    ended.set_result(self.result())
                except Exception as error:
                    ended.set_exception(error)

        _Completion(self).add_callback(notify)
        return await asyncio.wrap_future(ended)

    def _ready_parts(self, reader: Reader | None) -> Iterator[Iterator[Any]]:
        seen = Counter[str]()
        for job in follow(self._job_host, Outages(self.name, is_silent=True), each_change=True):
            urls = self._ready_urls(job)
            # Partitions with equal records are one blob, so each occurrence of a URL counts.
            ready = Counter(map(_without_node, urls))
            # One that was yielded and is not listed any more may come back with other records.
            is_consistent, fresh = seen <= ready, ready - seen
            for url in urls if is_consistent else ():
                if fresh[_without_node(url)] > 0:
                    fresh[_without_node(url)] -= 1
                    seen[_without_node(url)] += 1
                    yield result_iterator(ResultUrls([[url]], self.cluster), reader=reader)
            if not job.state.is_final:
                time.sleep(PAUSE_S)  # noqa: TID251 - a client, not a node
        self.result()
        if not is_consistent:
            raise PeerdiscoError(f"job {self.name}: {OUTDATED_STREAM}")

    def _ready_urls(self, job: JobView) -> list[str]:
        if job.state.is_final:
            return [replicas[0] for replicas in job.results]
        if not job.stages or not job.stages[-1].done:
            return []
        return list(self._job_host.ready_outputs(self.name, len(job.stages) - 1))


def as_completed(jobs: Iterable[J], timeout: float | None = None) -> Iterator[J]:
    """Yield each job as soon as it ends, whether or not it succeeded.

    Args:
        jobs: The submitted jobs to wait for.
        timeout: The maximum total time to wait, in seconds. None sets no limit.

    Raises:
        TimedOut: Some jobs are still running after `timeout` seconds.
    """
    ended: SimpleQueue[int] = SimpleQueue()
    waiting = dict(enumerate(jobs))
    total = len(waiting)
    for index, job in waiting.items():
        _Completion(job).add_callback(partial(ended.put, index))
    deadline = None if timeout is None else time.monotonic() + timeout

    def wait_for_next() -> int:
        while True:
            left = None if deadline is None else max(0.0, deadline - time.monotonic())
            try:
                index = take_next(ended, left)
            except Empty:
                raise StillRunning(
                    f"{len(waiting)} of {total} jobs are still running after {timeout} s"
                ) from None
            if index in waiting:
                return index

    while waiting:
        # A restarted run receives the jobs in their original order.
        oldest = next(iter(waiting.values())).name
        yield waiting.pop(read_recorded("wait for the next job", oldest, wait_for_next))


def _without_node(url: str) -> str:
    """The URL of an output without its node, since a lost output is recomputed on another one."""
    return _NODE.sub(r"\1", url, count=1)


class _Completion:
    """The end of a job: its state as last seen, and the waiters and callbacks to notify.

    It is also the lock that `concurrent.futures` takes before it reads the state.
    """

    def __init__(self, future: Future) -> None:
        self.name = future.name
        self.state = RUNNING
        self.waiters: list[Any] = []
        self._future = future
        self._callbacks: list[Callable[[], object]] = []
        self._is_known = future._is_submitted_here  # noqa: SLF001 - this is a part of the future
        self._lock = threading.RLock()
        self._calling = threading.RLock()
        """Held while a watcher calls the callbacks, so that the program's exit can wait for it."""

    def add_callback(self, callback: Callable[[], object], *, ask: bool = False) -> None:
        """Register a callback for the job's end. With `ask`, check first whether it has ended."""
        with self._lock:
            self._callbacks.append(callback)
        if self.state == FINISHED or (ask and self._is_over()):
            self.finish()
        else:
            _watchers.watch(self)

    def finish(self) -> None:
        """Notify the waiters of the end, and then call the callbacks that were not called yet."""
        with self._lock:
            self._notify_waiters()
            callbacks, self._callbacks = self._callbacks, []
        for callback in callbacks:
            try:
                callback()
            except Exception:
                logger.exception("event=callback_failed job=%s", self.name)

    def poll(self, wait_s: float) -> bool:
        """Wait up to `wait_s`, and finish if the job has ended or its status is unavailable.

        Returns whether it has finished. An outage is waited out if the cluster has had the job.
        """
        is_over = self.state == FINISHED or self._is_over(wait_s, math.inf)
        if is_over is None:
            time.sleep(PAUSE_S)  # noqa: TID251 - a client, not a node
            is_over = not self._is_known
        if is_over:
            with self._calling:
                self.finish()
        return is_over

    def settle(self) -> bool:
        """At exit, let the callbacks of an ended job complete. False if no node responds."""
        with self._calling:
            if is_over := bool(self._callbacks) and self._is_over():
                self.finish()
        return is_over is not None

    def acquire(self) -> None:
        """Lock the state, and bring it up to date."""
        self._lock.acquire()
        if self.state == FINISHED:
            return
        if self._is_over():
            self._notify_waiters()
        else:
            _watchers.watch(self)

    def release(self) -> None:
        self._lock.release()

    def __enter__(self) -> None:
        self._lock.acquire()

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    def _is_over(self, wait_s: float = 0.0, timeout_s: float = TIMEOUT_MIN_S) -> bool | None:
        """Whether the job has ended or is gone; None if no node responds."""
        try:
            host = self._future._job_host  # noqa: SLF001 - this is a part of the future
            with peeking():
                view = host.job(self.name, since=VERSION_NEVER, wait_s=wait_s, patience_s=timeout_s)
        except (NoCluster, Unavailable):
            return None
        except PeerdiscoError:
            return True
        self._is_known = True
        return view.state.is_final

    def _notify_waiters(self) -> None:
        was_running, self.state = self.state != FINISHED, FINISHED
        if not (was_running and self.waiters):
            return
        try:
            with peeking():
                outcome = "add_result" if self._future.exception() is None else "add_exception"
        except JobCancelled:
            outcome = "add_cancelled"
        except PeerdiscoError:
            outcome = "add_exception"
        for waiter in self.waiters:
            getattr(waiter, outcome)(self._future)


class _Watchers:
    """Threads that poll jobs until these have ended."""

    def __init__(self) -> None:
        self.renew()
        renew_in_children(self)

    def renew(self) -> None:
        """Forget all jobs; a forked child does not have its parent's threads."""
        self._lock = threading.Lock()
        self._watched: dict[_Completion, None] = {}
        self._waiting: deque[_Completion] = deque()
        """The watched jobs that no thread has taken."""
        self._threads = 0
        self._settles_at_exit = False

    def watch(self, completion: _Completion) -> None:
        with self._lock:
            if completion in self._watched:
                return
            self._watched[completion] = None
            self._waiting.append(completion)
            if not self._settles_at_exit:
                self._settles_at_exit = True
                with suppress(RuntimeError):  # the program is exiting already
                    at_exit(self._settle)
            if self._threads >= min(len(self._watched), THREADS_MAX):
                return
            self._threads += 1
        threading.Thread(target=self._run, name="peerdisco-watch", daemon=True).start()

    def _run(self) -> None:
        while True:
            with self._lock:
                if not self._waiting:
                    self._threads -= 1
                    return
                completion = self._waiting.popleft()
                wait_s = POLL_S / math.ceil(len(self._watched) / THREADS_MAX)
            has_finished = completion.poll(wait_s)
            with self._lock:
                if has_finished:
                    del self._watched[completion]
                else:
                    self._waiting.append(completion)

    def _settle(self) -> None:
        with self._lock:
            watched = list(self._watched)
        for completion in watched:
            if not completion.settle():
                break  # otherwise each job would delay the exit in turn


_watchers = _Watchers()


def original_exception(failure: JobError) -> Exception | None:
    """Rebuild the exception that a function of the job raised; None if that is impossible here.

    Nodes send it as data: the name of its class, its arguments and its attributes. Only classes
    that this program has loaded are used, and none of their code runs here.
    """
    error = failure.error
    if error is None or not error.exception:
        return None
    from peerdisco.dataflow.values.exceptions import exception_in

    if (made := exception_in(error.exception)) is not None:
        notes = made.__dict__.get("__notes__")
        place = "\n".join((*failure.circumstances(), f"  of job {failure.job}")).strip()
        made.__dict__["__notes__"] = [*(notes if isinstance(notes, list) else ()), place]
        if getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)() is not None:
            shown = failure._render_traceback_()
            made.__dict__["_render_traceback_"] = partial(list, shown)  # it can be pickled
    return made
