"""The threads behind an `Executor`: one sends calls to a job, and one per job reads the results.

Calls wait in a local queue, where they can still be cancelled, until they fit into the window of
calls in flight (`window.py`). The sender adds them to the *open* job. When that job is full, idle
or has failed, it is retired, and the next calls start a new job. A retired job is purged once all
of its results have been read, and each thread exits when it has no more work.

Nothing here refers to the `Executor`, so it can be garbage collected while its calls run.
"""

import logging
import math
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Hashable, Iterable
from concurrent.futures import BrokenExecutor, InvalidStateError
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Any, Protocol

from peerdisco.client.cluster import Cluster
from peerdisco.client.errors import JobError, NoCluster, PeerdiscoError, Unavailable
from peerdisco.client.items.item_job import Closed, Failure, ItemJob
from peerdisco.client.items.window import Window
from peerdisco.client.jobs.kept_files import rescue_files
from peerdisco.client.transport.forking import ModuleLock, at_exit, renew_in_children
from peerdisco.client.waiting import SLICE_S
from peerdisco.items.blocks import Call
from peerdisco_common.rest.jobs import DoneBatch, DoneBatches

logger = logging.getLogger("concurrent.futures")  # where Python's executors report, too

GATHER_S = 0.005
"""The minimum time between two requests that send calls. A call after a pause is sent at once."""
POLL_S = 10.0
IDLE_S = 25.0
"""How long an idle job and its initialized processes are kept.

Soon after, the job closes itself.
"""
JOB_BYTES_MAX = 1 << 30
"""When a job's arguments and results exceed this size, the next calls start a new job.

The limit is raised by twice the size of the job's first calls. Otherwise, large values that all
calls share would be sent again for each new job. The factor of two allows for a value being sent a
second time when it turns out to be shared.
"""
SLOTS_AGE_MAX_S = 5.0
"""How often the number of slots in the cluster is refreshed while calls are waiting."""
CLEAN_UP_TIMEOUT_S = 5.0
"""How long a shutdown waits for jobs to be purged, which an outage may delay."""
EXITING = "cannot schedule new futures after interpreter shutdown"
INTERRUPTED = "the executor was interrupted, and has stopped its calls"


class Promise(Protocol):
    """The methods of a `Future` that an executor uses to deliver a call's outcome."""

    def cancel(self) -> bool: ...

    def set_running_or_notify_cancel(self) -> bool: ...

    def set_result(self, result: Any, /) -> None: ...

    def set_exception(self, exception: BaseException, /) -> None: ...


type _Waiting = tuple[Promise, Hashable, Call]
"""An unsent call, with its promise and the key that identifies its function (`window.kind_of`)."""


@dataclass(eq=False)
class _Job:
    """A job of the executor, and the calls whose results have not been read from it yet.

    Attributes:
        items: The job in the cluster, or None until the first calls are sent.
        pending: The promise and function key of each call without a result, by call number.
        adding: The calls that are being sent, and have no numbers yet.
        count: The number of the next call.
        first_bytes: The number of bytes that were stored for the job's first calls.
    """

    items: ItemJob | None = None
    pending: dict[int, tuple[Promise, Hashable]] = field(default_factory=dict)
    adding: list[_Waiting] = field(default_factory=list)
    count: int = 0
    first_bytes: int = 0

    @property
    def is_full(self) -> bool:
        stored = self.items.bytes_sent + self.items.bytes_read if self.items else 0
        return stored >= JOB_BYTES_MAX + 2 * self.first_bytes


class Dispatcher:
    """Runs calls in jobs created by `new_job`, and delivers the results to their futures.

    Attributes:
        broken: The reason why the dispatcher accepts no more calls; empty while it works.
    """

    def __init__(
        self,
        cluster: Cluster,
        new_job: Callable[[], ItemJob],
        workers: Callable[[], int],
        *,
        max_workers: int | None,
        has_initializer: bool,
    ) -> None:
        self.broken = ""
        self._cluster = cluster
        self._new_job = new_job
        self._count_workers = workers
        self._max_workers = max_workers
        self._has_initializer = has_initializer
        self._is_closed = self._has_had_job = False
        self.renew()
        renew_in_children(self)

    def renew(self) -> None:
        """Reset all state.

        A forked child does this, because the existing calls and jobs belong to its parent.
        """
        self._changed = threading.Condition()
        """This lock is reentrant, because the garbage collector may call `close` in any thread."""
        self._queue: deque[_Waiting] = deque()
        self._due: deque[_Waiting] = deque()
        """Calls that are marked as running but are not in any job yet. They are sent first."""
        self._jobs: list[_Job] = []
        self._open: _Job | None = None
        self._threads: list[threading.Thread] = []
        self._sender: threading.Thread | None = None
        self._window = Window()
        self._counted_at = -math.inf

    def put(self, promise: Promise, kind: Hashable, call: Call) -> None:
        """Queue a call for sending to the cluster.

        Raises BrokenExecutor if the dispatcher has failed, and RuntimeError after `close`.
        """
        with self._changed:
            self.check()
            is_first = self._sender is None
            if self._open is None or is_first:
                self._ensure_threads()
            # The first call counts as running at once, as in a pool with an idle worker.
            if is_first and promise.set_running_or_notify_cancel():
                self._due.append((promise, kind, call))
                return
            self._queue.append((promise, kind, call))
            if len(self._queue) == 1:
                self._changed.notify_all()

    def check(self) -> None:
        """Raise BrokenExecutor or RuntimeError if the dispatcher no longer accepts calls."""
        if self.broken:
            raise BrokenExecutor(self.broken)
        if _running.is_exiting:
            raise RuntimeError(EXITING)
        if self._is_closed:
            raise RuntimeError("cannot schedule new futures after shutdown")

    def close(self, *, cancel: bool = False) -> None:
        """Stop accepting calls. With `cancel`, also cancel the calls that have not been sent."""
        with self._changed:
            self._is_closed = True
            cancelled = _drain(self._queue) if cancel else []
            self._changed.notify_all()
        for promise, _, _ in cancelled:
            promise.cancel()
            promise.set_running_or_notify_cancel()

    def join(self) -> None:
        """Wait until all calls and threads have finished.

        Call `close` first. If the user presses Ctrl-C, the calls are stopped.
        """
        if threading.current_thread() in self._threads:
            return  # in a callback, which would wait for itself
        try:
            with self._changed:
                while self._has_waiting() or self._jobs:
                    self._changed.wait(SLICE_S)
            self._join_threads()
        except KeyboardInterrupt:
            self.interrupt()
            raise

    def interrupt(self) -> None:
        """Cancel the queued calls, and stop the calls that have been sent to the cluster."""
        self.close(cancel=True)
        self._break(INTERRUPTED, None)
        self._join_threads()

    def _join_threads(self) -> None:
        deadline = time.monotonic() + CLEAN_UP_TIMEOUT_S
        for thread in tuple(self._threads):
            if thread is not threading.current_thread():
                thread.join(max(0.0, deadline - time.monotonic()))

    def _ensure_threads(self) -> None:
        """Start the sender thread and the open job's reader thread, unless they are running.

        If Ctrl-C prevents a new thread from being registered, that thread exits at once.
        """
        if self._sender is None:
            _running.add(self, ends_with_us=self._cluster.ends_with_us)
            self._sender = self._start("send", self._send_all)
        if self._open is None:
            job = _Job()
            self._start("read", lambda: self._serve(job))
            self._jobs.append(job)
            self._open = job

    def _start(self, name: str, work: Callable[[], None]) -> threading.Thread:
        def guarded() -> None:
            try:
                work()
            except BaseException as error:  # otherwise callers would wait forever
                self._break(f"the executor has stopped because of {error!r}", error)

        thread = threading.Thread(target=guarded, name=f"peerdisco-executor-{name}", daemon=True)
        thread.start()
        self._threads = [*filter(threading.Thread.is_alive, self._threads), thread]
        return thread

    def _break(self, reason: str, cause: BaseException | None) -> None:
        """Fail all current and future calls with BrokenExecutor."""
        with self._changed:
            self.broken = self.broken or reason
            promises = self._take_all()
            jobs = self._jobs
            self._jobs = []
            self._open = None
            for job in jobs:
                promises += [promise for promise, _, _ in job.adding]
                promises += [promise for promise, _ in job.pending.values()]
            busy = [job for job in jobs if job.pending]
            self._changed.notify_all()
        error = BrokenExecutor(self.broken)
        error.__cause__ = cause
        _fail(promises, error)
        for job in busy:  # the purge ends their threads' long polls
            _purge(job)

    def _has_waiting(self) -> bool:
        return bool(self._queue or self._due)

    # The thread that sends.

    def _send_all(self) -> None:
        while True:
            with self._changed:
                if self._sender is not threading.current_thread():
                    return
                self._changed.wait_for(lambda: self._has_waiting() or not self._jobs)
                if not self._has_waiting():
                    self._sender = None
                    _running.discard(self)
                    return
                self._ensure_threads()
                job = self._open
                assert job is not None
                job.adding = self._keep_first_generation(self._take_sendable())
                age_s = time.monotonic() - self._counted_at
                if not job.adding and self._has_waiting() and age_s < SLOTS_AGE_MAX_S:
                    self._changed.wait(SLOTS_AGE_MAX_S - age_s)
                    continue
                # Decide this before releasing the lock, because a result may then reset the window.
                kinds = (kind for _, kind, _ in job.adding)
                is_short = self._window.is_short
                alone = {position for position, kind in enumerate(kinds) if not is_short(kind)}
                self._changed.notify_all()  # if all were cancelled, a shutdown may be complete
            if job.adding:
                due = time.monotonic() + GATHER_S
                self._send(job, alone)
                time.sleep(max(0.0, due - time.monotonic()))  # noqa: TID251 - a client, not a node
            elif self._has_waiting():
                with suppress(PeerdiscoError):  # the next send reports the error
                    self._window.workers = self._count_workers()
                self._counted_at = time.monotonic()

    def _take_sendable(self) -> list[_Waiting]:
        """Remove the calls that can be sent now from the queue, and return them.

        These calls can no longer be cancelled.
        """
        sent = sum(len(job.pending) for job in self._jobs)
        capacity = math.inf
        if self._max_workers and any(job.pending for job in self._jobs if job is not self._open):
            capacity = self._max_workers - sent  # each job has a limit of its own
        if self._due:
            return [self._due.popleft() for _ in range(int(min(capacity, len(self._due))))]
        taken: list[_Waiting] = []
        queue = self._queue
        window = self._window
        if not window.needs_refill(queue[0][1], sent):
            return taken
        while queue and len(taken) < capacity and sent + len(taken) < window.size(queue[0][1]):
            waiting = queue.popleft()
            if waiting[0].set_running_or_notify_cancel():
                taken.append(waiting)
        return taken

    def _keep_first_generation(self, taken: list[_Waiting]) -> list[_Waiting]:
        """Return the first calls that use the same version of the code, and requeue the rest.

        Calls can share worker processes only if no code was redefined between them.
        """
        first = list(
            takewhile(lambda waiting: waiting[2].generation == taken[0][2].generation, taken)
        )
        self._due.extendleft(reversed(taken[len(first) :]))
        return first

    def _send(self, job: _Job, alone: set[int]) -> None:
        """Send the calls in `job.adding` to the cluster.

        `alone` contains the positions of the calls that must each run in a separate batch.
        """
        calls = job.adding
        numbers = range(0)
        try:
            job.items = job.items or self._new_job()
            job.items.outages.is_known |= self._has_had_job
            numbers = job.items.add([call for _, _, call in calls], alone)
            if not job.count:
                job.first_bytes = job.items.bytes_sent
        except Exception as error:
            self._handle_send_error(job, error)
        accepted = {number: waiting[:2] for number, waiting in zip(numbers, calls, strict=False)}
        with self._changed:
            job.pending.update(accepted)
            self._has_had_job |= bool(accepted)
            job.count = max(accepted, default=job.count - 1) + 1
            job.adding = []
            if job.is_full:
                self._retire(job)
            self._changed.notify_all()

    def _handle_send_error(self, job: _Job, error: Exception) -> None:
        """Handle a failure to send calls to a job.

        If the job has merely stopped accepting calls, they are queued again. Otherwise, they fail.

        Only the first job gives up during an outage. Later jobs retry until the cluster is back.
        """
        is_outage = isinstance(error, NoCluster | Unavailable)
        with self._changed:
            self._retire(job)
            if isinstance(error, Closed) and job.count > 0 and not self.broken:
                self._due.extendleft(reversed(job.adding))
                return
            # Fail all waiting calls now, or each window of them would wait for the cluster in turn.
            others = self._take_all() if is_outage else []
        _fail([promise for promise, _, _ in job.adding] + others, error)

    def _take_all(self) -> list[Promise]:
        """Remove all waiting calls, and return the promises of those that are not cancelled."""
        promises = [promise for promise, _, _ in _drain(self._due)]
        queued = (promise for promise, _, _ in _drain(self._queue))
        return promises + [promise for promise in queued if promise.set_running_or_notify_cancel()]

    def _retire(self, job: _Job) -> None:
        """Stop adding calls to a job, so that the next calls start a new job."""
        if self._open is job:
            self._open = None

    # The thread of a job.

    def _serve(self, job: _Job) -> None:
        try:
            while self._wait_for_pending_calls(job):
                self._read(job)
        finally:
            _purge(job)

    def _wait_for_pending_calls(self, job: _Job) -> bool:
        """Wait until a job has unfinished calls, and return True.

        Returns False instead if the job has none, and will receive no more calls.
        """
        with self._changed:
            deadline = time.monotonic() + IDLE_S
            while self.broken or not job.pending:
                left_s = deadline - time.monotonic()
                if job.adding or (job is self._open and self._has_waiting()):
                    self._changed.wait()
                elif job is self._open and not self._is_closed and left_s > 0:
                    self._changed.wait(left_s)
                else:
                    self._retire(job)
                    self._jobs = [other for other in self._jobs if other is not job]
                    self._changed.notify_all()
                    return False
            return True

    def _read(self, job: _Job) -> None:
        assert job.items is not None
        try:
            done = job.items.poll(POLL_S)
        except PeerdiscoError as error:
            self._fail_rest(job, error)
            return
        for batch in done.batches:
            self._deliver(job, batch)
        if done.is_last:
            self._handle_job_end(job, done)

    def _deliver(self, job: _Job, batch: DoneBatch) -> None:
        assert job.items is not None
        numbers = range(batch.first, batch.first + batch.count)
        with self._changed:
            # Results can overtake the response to the request that sent their calls.
            self._changed.wait_for(lambda: numbers[-1] < job.count or not job.adding)
            entries = [job.pending.get(number) for number in numbers]
        try:
            values = job.items.read(batch)
        except Exception as error:
            values = [Failure(error)] * batch.count
        # Update the window before delivering results: their readers may at once submit other calls.
        with self._changed:
            if batch.error is None:
                self._window.record([entry[1] for entry in entries if entry], batch.work_s)
            if not self._has_waiting():
                self._window.reset()
            if job.is_full:
                self._retire(job)
        values.reverse()
        for entry in entries:
            if entry:
                _resolve(entry[0], values[-1])
            values.pop()  # from now on only its future keeps the value alive
        with self._changed:
            for number in numbers:
                job.pending.pop(number, None)
            self._changed.notify_all()

    def _handle_job_end(self, job: _Job, done: DoneBatches) -> None:
        assert job.items is not None
        cause = done.error
        error = JobError(job.items.job.name, cause.message if cause else "it was killed", cause)
        if cause and cause.kind == "user" and self._has_initializer and not self.broken:
            logger.critical("Exception in initializer:", exc_info=error)
            self._break(f"the executor's initializer failed: {cause.message}", error)
        else:
            self._fail_rest(job, error)

    def _fail_rest(self, job: _Job, error: Exception) -> None:
        with self._changed:
            self._retire(job)
            self._changed.wait_for(lambda: not job.adding)
        _fail([promise for promise, _ in job.pending.values()], error)
        with self._changed:
            job.pending.clear()
            self._changed.notify_all()


def _drain(queue: deque[_Waiting]) -> list[_Waiting]:
    return [queue.popleft() for _ in range(len(queue))]


def _resolve(promise: Promise, value: Any) -> None:
    with suppress(InvalidStateError):  # the executor broke meanwhile
        if isinstance(value, Failure):
            promise.set_exception(value.exception)
        else:
            promise.set_result(value)


def _fail(promises: Iterable[Promise], error: BaseException) -> None:
    for promise in promises:
        with suppress(InvalidStateError):
            promise.set_exception(error)


def _purge(job: _Job) -> None:
    if job.items is None:
        return
    own = job.items.job
    if job.items.has_files:
        try:
            rescue_files(own.cluster, own.name, own.status().files)
        except PeerdiscoError as error:
            sys.stderr.write(f"peerdisco: the job {own.name} is kept for its files: {error}\n")
            return
        job.items.has_files = False
    with suppress(PeerdiscoError):  # the job was never submitted, or the cluster is down
        own.purge()


class _ActiveDispatchers:
    """The dispatchers with running threads, which the program waits for when it exits."""

    def __init__(self) -> None:
        self._lock = ModuleLock()
        self.renew()
        renew_in_children(self)

    def renew(self) -> None:
        self.is_exiting = False
        self._dispatchers: dict[Dispatcher, None] = {}
        self._hooks: set[bool] = set()

    def add(self, dispatcher: Dispatcher, *, ends_with_us: bool) -> None:
        with self._lock:
            # Register again once an embedded node has started: the last exit hook runs first.
            if ends_with_us not in self._hooks:
                try:
                    at_exit(self.finish)
                except RuntimeError:
                    raise RuntimeError(EXITING) from None
                self._hooks.add(ends_with_us)
            self._dispatchers[dispatcher] = None

    def discard(self, dispatcher: Dispatcher) -> None:
        self._dispatchers.pop(dispatcher, None)

    def finish(self) -> None:
        self.is_exiting = True
        last_exception = None if hasattr(sys, "ps1") else getattr(sys, "last_value", None)
        is_interrupted = isinstance(last_exception, KeyboardInterrupt)
        for dispatcher in list(self._dispatchers):
            dispatcher.close()
            try:
                if is_interrupted:
                    dispatcher.interrupt()
                else:
                    dispatcher.join()
            except KeyboardInterrupt:
                is_interrupted = True


_running = _ActiveDispatchers()


def finish_all_calls() -> None:
    """Shut down all executors, and wait for their calls to finish.

    The same happens automatically when the program exits.
    """
    _running.finish()
