"""Implements the future interface of `Job`: waiting, `await` and completion callbacks.

`follow` is the loop that waits for a job, and `Outages` decides what happens when no node responds.
A few threads watch all jobs that have callbacks. They exit when no such job is left.
"""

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
from typing import Any, Protocol, Self

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import JobError, NoCluster, PeerdiscoError, StillRunning, Unavailable
from peerdisco.client.jobs.progress import Show
from peerdisco.client.jobs.records import Records
from peerdisco.client.opening import Reader
from peerdisco.client.results import ResultUrls, result_iterator
from peerdisco.client.steps.current import peeking, read_recorded
from peerdisco.client.transport.forking import at_exit, renew_in_children
from peerdisco.client.waiting import take_next
from peerdisco_common.rest.bad_records import BadRecordList
from peerdisco_common.rest.jobs import EventView, JobState, JobView
from peerdisco_common.urls import JOB

logger = logging.getLogger(__name__)

THREADS_MAX = 32
"""The maximum number of watcher threads. With more jobs, each thread polls several in turn."""
POLL_S = 10.0
"""The default duration of a long poll. A node responds as soon as the status changes."""
POLL_MIN_S, POLL_MAX_S = 0.05, 30.0
"""The shortest and longest long poll. A live node always responds within the maximum."""
FIRST_WAIT_S = 1.0
"""How long the first status request waits for the job to end, which suffices for small jobs."""
FIRST_TIMEOUT_MIN_S = 6.0
"""The minimum timeout of the first status request, which allows failover even with `timeout=0`."""
TIMEOUT_MIN_S = 2.0
"""The minimum timeout of later status requests, and the timeout of non-blocking requests."""
PAUSE_S = 0.25
"""The pause between two status requests, and after a failed request."""

OUTDATED_STREAM = (
    "the records that stream() has yielded are outdated, because a lost task produced different "
    "records when it ran again. The job has finished: call result() to read its final records"
)

VERSION_NEVER = 1 << 53
"""Larger than any version of a status, so that a long poll waits for the end of the job."""

_NODE = re.compile(rf"^({JOB}(?:[^/@]*@)?)[^/]*")

_creating = threading.Lock()


class JobHost(Protocol):
    """The object that reports on a job and controls it: a `Cluster` or an `InlineJob`."""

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
    """Retries requests about a job while no node responds, because the cluster may come back.

    Attributes:
        is_known: Whether the cluster has confirmed that the job exists. Until then, an outage is
            an error.
        is_silent: Whether to suppress the warning about an outage, which is printed only once.
    """

    job: str
    is_known: bool = False
    is_silent: bool = False

    def retry[T](self, request: Callable[[], T], deadline: float = math.inf) -> T:
        """Call `request`, and retry it while the cluster is unreachable.

        The error is raised once the deadline has passed, or at once if the job is not known to
        exist.
        """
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
    """Poll a job's status and yield each response, until the job ends.

    A poll returns when the job ends, after `poll_s` seconds, or, with `each_change`, as soon as the
    status changes. `deadline` is a `time.monotonic` value after which outages are no longer
    retried.
    """
    job: JobView | None = None

    def status() -> JobView:
        remaining_s = max(0.0, deadline - time.monotonic())
        wait_s = max(POLL_MIN_S, min(remaining_s, poll_s, POLL_MAX_S))
        if job is None:
            wait_s = 0.0 if each_change else min(remaining_s, FIRST_WAIT_S)
        since = job.version if job and each_change else VERSION_NEVER
        timeout_s = max(remaining_s, TIMEOUT_MIN_S if job else FIRST_TIMEOUT_MIN_S)
        return host.job(outages.job, since=since, wait_s=wait_s, patience_s=timeout_s)

    while job is None or not job.state.is_final:
        job = outages.retry(status, deadline)
        outages.is_known = True
        yield job


class JobCancelled(JobError, futures.CancelledError):
    """The job was stopped. It is also a CancelledError, as with any future."""


class _Derived:
    """A read-only property that a user's subclass can override with an instance attribute."""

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
            if (original := original_exception(error)) is None:
                raise
            raise original from error.with_traceback(None)  # so that the first frame is the user's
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
            if (original := original_exception(error)) is None:
                return error
            original.__cause__ = error.with_traceback(
                None
            )  # its text has the traceback from the node
            return original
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
        return Records(self.cluster, self._iter_ready_parts, is_stream=True)

    def __await__(self) -> Generator[Any, None, Records]:
        """Wait as `result` does. Cancelling the wait, as a timeout does, does not stop the job."""
        return self._wait_async().__await__()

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

    async def _wait_async(self) -> Records:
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

    def _iter_ready_parts(self, reader: Reader | None) -> Iterator[Iterator[Any]]:
        """Yield an iterator of records for each result partition, as soon as it is ready."""
        seen = Counter[str]()
        for job in follow(self._job_host, Outages(self.name, is_silent=True), each_change=True):
            urls = self._ready_urls(job)
            # Partitions with equal records are one blob, so each occurrence of a URL counts.
            ready = Counter(map(_without_node, urls))
            # An output that was yielded but is no longer listed may return with other records.
            is_consistent = seen <= ready
            unseen = ready - seen
            for url in urls:
                output = _without_node(url)
                if is_consistent and unseen[output] > 0:
                    unseen[output] -= 1
                    seen[output] += 1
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


def as_completed[J: Future](jobs: Iterable[J], timeout: float | None = None) -> Iterator[J]:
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
            remaining_s = None if deadline is None else max(0.0, deadline - time.monotonic())
            try:
                index = take_next(ended, remaining_s)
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
    """Remove the node's address from the URL of a task output.

    The result still identifies the output if it is lost and recomputed on another node.
    """
    return _NODE.sub(r"\1", url, count=1)


class _Completion:
    """Tracks whether a job has ended, and holds the waiters and callbacks to notify when it does.

    This object also serves as the lock that `concurrent.futures` takes before reading the state.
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
        """Register a callback that runs when the job ends.

        With `ask`, first ask the cluster whether the job has already ended.
        """
        with self._lock:
            self._callbacks.append(callback)
        if self.state == FINISHED or (ask and self._has_ended()):
            self.finish()
        else:
            _watchers.watch(self)

    def finish(self) -> None:
        """Mark the job as ended, notify the waiters, and call the pending callbacks."""
        with self._lock:
            self._notify_waiters()
            callbacks = self._callbacks
            self._callbacks = []
        for callback in callbacks:
            try:
                callback()
            except Exception:
                logger.exception("event=callback_failed job=%s", self.name)

    def poll(self, wait_s: float) -> bool:
        """Wait up to `wait_s` seconds for the job to end, and call `finish` if it does.

        Return True if `finish` was called. An outage also counts as the end of the job, unless the
        cluster has confirmed that the job exists.
        """
        is_over = self.state == FINISHED or self._has_ended(wait_s, math.inf)
        if is_over is None:
            time.sleep(PAUSE_S)  # noqa: TID251 - a client, not a node
            is_over = not self._is_known
        if is_over:
            with self._calling:
                self.finish()
        return is_over

    def finish_at_exit(self) -> bool:
        """Run a job's pending callbacks when the program exits, if the job has ended.

        Returns False if no node responds.
        """
        with self._calling:
            if is_over := bool(self._callbacks) and self._has_ended():
                self.finish()
        return is_over is not None

    def acquire(self) -> None:
        """Acquire the lock, and check whether the job has ended in the meantime."""
        self._lock.acquire()
        if self.state == FINISHED:
            return
        if self._has_ended():
            self._notify_waiters()
        else:
            _watchers.watch(self)

    def release(self) -> None:
        self._lock.release()

    def __enter__(self) -> None:
        self._lock.acquire()

    def __exit__(self, *_: object) -> None:
        self._lock.release()

    def _has_ended(self, wait_s: float = 0.0, timeout_s: float = TIMEOUT_MIN_S) -> bool | None:
        """Return True if the job has ended or no longer exists, or None if no node responds."""
        try:
            host = self._future._job_host  # noqa: SLF001 - this is a part of the future
            with peeking():
                view = host.job(self.name, since=VERSION_NEVER, wait_s=wait_s, patience_s=timeout_s)
        except NoCluster, Unavailable:
            return None
        except PeerdiscoError:
            return True
        self._is_known = True
        return view.state.is_final

    def _notify_waiters(self) -> None:
        was_running = self.state != FINISHED
        self.state = FINISHED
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
    """A pool of threads that poll watched jobs until the jobs end."""

    def __init__(self) -> None:
        self.renew()
        renew_in_children(self)

    def renew(self) -> None:
        """Forget all jobs; a forked child does not have its parent's threads."""
        self._lock = threading.Lock()
        self._watched: dict[_Completion, None] = {}
        self._waiting: deque[_Completion] = deque()
        """The watched jobs that no thread is currently polling."""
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
                    at_exit(self._finish_at_exit)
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

    def _finish_at_exit(self) -> None:
        with self._lock:
            watched = list(self._watched)
        for completion in watched:
            if not completion.finish_at_exit():
                break  # otherwise each job would delay the exit in turn


_watchers = _Watchers()


def original_exception(failure: JobError) -> Exception | None:
    """Rebuild the exception that a job's function raised, or return None if that is impossible.

    Nodes send the exception as plain data: its class name, arguments and attributes. Only classes
    that this program has already loaded are used, and none of their code runs here.
    """
    error = failure.error
    if error is None or not error.exception:
        return None
    from peerdisco.dataflow.values.exceptions import exception_in

    if (exception := exception_in(error.exception)) is not None:
        notes = exception.__dict__.get("__notes__")
        place = "\n".join((*failure.circumstances(), f"  of job {failure.job}")).strip()
        exception.__dict__["__notes__"] = [*(notes if isinstance(notes, list) else ()), place]
        if getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)() is not None:
            traceback_lines = failure._render_traceback_()
            exception.__dict__["_render_traceback_"] = partial(
                list, traceback_lines
            )  # it can be pickled
    return exception
