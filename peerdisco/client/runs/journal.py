"""`Journal`: records a program's steps, and replays them after a restart.

A read is recorded before the program sees its result. A change is recorded twice: it is announced
before it is sent, and its outcome is added afterwards. Suppose that a node dies at this point:

    step 1   read the tag orders       outcome: version 7, with its entries
    step 2   delete the tag orders     announced
    step 2   delete the tag orders     outcome: done
    step 3   submit the job load       announced, with its job pack

The restarted program receives the outcomes of steps 1 and 2, and sends nothing. Step 3 may or may
not have reached the cluster, so the journal sends the recorded pack again, which is idempotent. An
announced change of a tag is sent again with the same operation ID. The old attempt may still be
alive, but it cannot announce another change (`fenced_log.py`).
"""

from __future__ import annotations

import hashlib
import inspect
import itertools
import os
import pickle
import signal
import sys
import threading
import time
import traceback
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from types import FrameType
from typing import Any, NoReturn, TypeVar, cast

from msgspec.structs import replace

from peerdisco import jobpack
from peerdisco.client.errors import BadJob, NoCluster, NotFound, Refused, Unavailable
from peerdisco.client.jobs.future import Outages, follow
from peerdisco.client.runs import appends
from peerdisco.client.runs.current import Attempt, Parts, Steps, current_attempt
from peerdisco.client.runs.fenced_log import OUTAGE_S_MAX, FencedLog, Interrupted
from peerdisco.client.runs.replay import OTHER_THREAD, Replay, Request, Step
from peerdisco.errors import PeerdiscoError
from peerdisco.spec import run_logs
from peerdisco_common.codec import decode, encode
from peerdisco_common.rest.jobs import Outcome

T = TypeVar("T")

STEPS_MAX = 100_000
THREADS_WAIT_S = 300.0
"""How long a new request waits for another thread to repeat a recorded step."""
THREADS_NOTICE_S = 10.0
THREADS_POLL_S = 0.2
RETRY_IS_SAFE_S = 3000.0
"""For at least this long, a tag recognizes the operation ID of a change that it has applied."""
TAG_HISTORY_MIN = 32
"""A tag lists this many recent changes, and always recognizes their operation IDs."""
ADVICE = (
    "A run must make the same requests in every attempt. Use peerdisco.run_time() instead of the "
    "current time, seed random generators, and fetch changing data inside a job. The order "
    "of a thread's requests must not depend on timing."
)

_last_ended_job = ContextVar("last_ended_job", default="")


class _ThreadState(threading.local):
    step: Step | None = None
    """The step that the thread is performing. Requests within a step are not recorded."""


class Journal(Steps):
    """The journal of the run that this process belongs to."""

    def __init__(self, attempt: Attempt) -> None:
        self._run = attempt.run
        self._is_scheduled = bool(attempt.schedule)
        with _restarting_if_interrupted():
            self._log = FencedLog(run_logs.journal_tag(attempt.run), attempt)
            records = [decode(zlib.decompress(data), Step) for data in self._log.records()]
            self._stop_executors(records)
        steps = {step.number: step for step in records if step.number}
        self._replay = Replay(steps.values())
        self._numbers = itertools.count(max(steps, default=0) + 1)
        self._position = 0
        self._markers = set(itertools.filterfalse(run_logs.is_record, self._log.earlier))
        self._unawaited_jobs: set[str] = set()
        self._thread = _ThreadState()
        self._lock = threading.Condition()
        self._replayed_at = time.monotonic()

    def read(self, action: str, describe: Callable[[], Parts], perform: Callable[[], T]) -> T:
        if self._thread.step is not None:
            return perform()
        step = self._find_step(action, describe(), is_change=False)
        return self._complete(step, lambda: self._wait_out_outages(perform))

    def change_tag(
        self, action: str, tag: str, describe: Callable[[], Parts], perform: Callable[[str], T]
    ) -> T:
        if self._thread.step is not None:
            return perform("")
        step = self._find_step(action, describe(), is_change=True)
        session = hashlib.sha256(self._run.encode()).hexdigest()[:32]

        def announce_and_perform() -> T:
            self._check_retry_is_safe(step, tag)
            self._write(step)
            return self._wait_out_outages(lambda: perform(f"{session}/{step.number}"))

        return self._complete(step, announce_and_perform)

    def submit_job(
        self,
        name: str,
        describe: Callable[[], Parts],
        perform: Callable[[], object],
        resubmit: Callable[[bytes], object],
    ) -> str:
        action = f"submit the job {name.partition('@')[0]}"
        step = self._find_step(action, describe(), is_change=True)

        def submit_once() -> str:
            if step.pack and self._finish_submission(step.pack, resubmit):
                return _job_name(step.pack)
            perform()
            return name

        job = self._complete(step, submit_once)
        self._unawaited_jobs.add(job)
        return job

    def send_pack(self, pack: bytes, send: Callable[[], T]) -> T:
        name = _job_name(pack)
        appends.announce_job(jobpack.parse(pack, python=None).spec)
        step = self._thread.step
        if step is not None:
            self._write(replace(step, pack=pack), run_logs.JOB + name)
        else:
            # An Executor's job is not replayed, so it is recorded as step 0 with only its name.
            request = Request(name, (), is_change=False, position=OTHER_THREAD)
            self._write(Step(0, request, "", 0.0), run_logs.JOB + name)
        return self._wait_out_outages(send)

    def add_marker(self, marker: str) -> None:
        if self._is_scheduled and marker not in self._markers:
            with _restarting_if_interrupted():
                self._log.append_marker(marker)
            self._markers.add(marker)

    def note_ended(self, job: str, *, is_visible: bool = True) -> None:
        if self._thread.step is None:
            self._unawaited_jobs.discard(job)
            if is_visible:
                _last_ended_job.set(job)

    def check_complete(self) -> None:
        """Fail the run if the program exited normally but left work undone.

        The program may have skipped a change that an earlier attempt made. A scheduled run also
        waits for the jobs that the program did not wait for, and fails if any of them fails.
        """
        if skipped := self._replay.next_change:
            _fail_diverged(f"It has ended at a point where it used to {skipped.action}.")
        # A schedule must not count an interval as done while a job is still working on it.
        for name in sorted(self._unawaited_jobs) if self._is_scheduled else ():
            with suppress(NotFound):  # The job is on another cluster.
                outages = Outages(name, is_known=True)
                *_, job = follow(self._log.cluster, outages, each_change=False)
                if job.outcome is Outcome.FAILED:
                    _fail(f"job {name} has failed, and the program did not notice: {job.reason}")

    def _find_step(self, action: str, parts: Parts, *, is_change: bool) -> Step:
        """Return the recorded step that matches a request, or else a new step."""
        position = OTHER_THREAD
        after_job = _last_ended_job.get()
        if _has_fixed_order():
            position = self._position
            if is_change:
                self._position += 1
        lines = tuple(line for _, line in _find_program_frames())
        request = Request(action, tuple(sorted(parts.items())), is_change, position, lines)
        with self._lock:
            if step := self._replay.take(request, after_job):
                self._replayed_at = time.monotonic()
                self._lock.notify_all()
                return step
            self._wait_for_other_threads(request)
            self._replay.finish()
            number = next(self._numbers)
        if number > STEPS_MAX:
            _fail(f"a run can record at most {STEPS_MAX:,} steps. Split it into several runs.")
        return Step(number, request, after_job, _now())

    def _wait_for_other_threads(self, request: Request) -> None:
        """Wait until other threads have replayed all the changes recorded in the journal.

        The run fails if those changes are not going to be replayed.
        """
        began = time.monotonic()
        has_reported = False
        while self._replay.next_change is not None:
            is_out_of_order = _has_fixed_order() and self._replay.has_change_at(request.position)
            is_overdue = time.monotonic() > max(began, self._replayed_at) + THREADS_WAIT_S
            if is_out_of_order or is_overdue or threading.active_count() == 1:
                _fail_diverged(self._replay.describe_difference(request))
            if not has_reported and time.monotonic() > began + THREADS_NOTICE_S:
                has_reported = True
                expected = self._replay.next_change.action
                os.write(2, f"peerdisco: waiting for a thread to {expected} again\n".encode())
            self._lock.wait(THREADS_POLL_S)

    def _complete(self, step: Step, perform: Callable[[], T]) -> T:
        """Return a step's recorded result, or call `perform` and record the result.

        A PeerdiscoError is recorded in the same way, and then raised.
        """
        result: Any = None
        error: PeerdiscoError | None = None
        if step.outcome is not None:
            # Whoever can write the journal can also run any code as a job.
            result, error = pickle.loads(step.outcome)  # noqa: S301
        else:
            self._thread.step = step
            try:
                result = perform()
            except PeerdiscoError as raised:
                error = raised
            finally:
                self._thread.step = None
            self._write(replace(step, outcome=pickle.dumps((result, error)), pack=b""))
        if error is not None:
            raise error
        return cast("T", result)

    def _finish_submission(self, pack: bytes, resubmit: Callable[[bytes], object]) -> bool:
        """Resubmit a job whose submission was interrupted.

        Returns False if it is certain that the job never ran.
        """
        try:
            resubmit(pack)
        except (Refused, BadJob):
            # The cluster also refuses the pack of an existing job, if its secret is gone by now.
            try:
                job = self._wait_out_outages(lambda: self._log.cluster.job(_job_name(pack)))
            except NotFound:
                return False
            return bool(job.stages)  # An abandoned submission has no stages.
        return True

    def _check_retry_is_safe(self, step: Step, tag: str) -> None:
        """Fail the run if retrying an interrupted tag change could apply the change twice.

        A tag recognizes retries of its recent changes only.
        """
        if _now() - step.started_at < RETRY_IS_SAFE_S:
            return
        try:
            events = self._wait_out_outages(lambda: self._log.cluster.tag_history(tag)).events
            is_safe = sum(event.at >= step.started_at for event in events) < TAG_HISTORY_MIN
        except Refused as error:
            is_safe = isinstance(error, NotFound)
        if not is_safe:
            _fail(
                f"the run was interrupted while it tried to {step.request.action}, and it is too "
                "late to tell whether that change was applied. Check the tag before you run the "
                "program again."
            )

    def _stop_executors(self, records: list[Step]) -> None:
        """Kill the Executor jobs that earlier attempts of this run have left behind.

        Nothing is going to read their results.
        """
        for record in records:
            if not record.number:
                with suppress(PeerdiscoError):  # An idle Executor's job also ends by itself.
                    self._log.cluster.kill(record.request.action)

    def _wait_out_outages(self, request: Callable[[], T]) -> T:
        outages = Outages(self._run, is_known=True, is_silent=True)
        with _restarting_if_interrupted():
            return outages.retry(request, time.monotonic() + OUTAGE_S_MAX)

    def _write(self, step: Step, *markers: str) -> None:
        with _restarting_if_interrupted():
            self._log.append(zlib.compress(encode(step), 1), *markers)


def _job_name(pack: bytes) -> str:
    return jobpack.parse(pack, python=None).spec.name


def _find_program_frames() -> list[tuple[FrameType, int]]:
    """Return the frames of the call stack that belong to the program's files, outermost first."""
    attempt = current_attempt()
    folder = attempt.folder if attempt else ""
    stack = reversed(list(traceback.walk_stack(inspect.currentframe())))
    return [(frame, line) for frame, line in stack if frame.f_code.co_filename.startswith(folder)]


def _has_fixed_order() -> bool:
    """Return True if the caller runs in the main thread and outside an asyncio event loop.

    Only then do the program's steps occur in a repeatable order.
    """
    if "asyncio" in sys.modules:
        with suppress(RuntimeError):
            sys.modules["asyncio"].get_running_loop()
            return False
    return threading.current_thread() is threading.main_thread()


def _now() -> float:
    return time.time_ns() / 1e9


@contextmanager
def _restarting_if_interrupted() -> Iterator[None]:
    """Kill this process if the `with` block loses access to the cluster or the journal.

    The run then restarts as it would after a node failure. No exception is raised, because the
    program must not handle this error.
    """
    try:
        yield
    except (Interrupted, NoCluster, Unavailable) as error:
        os.write(2, f"peerdisco: {error}\n".encode())
        os.kill(os.getpid(), signal.SIGKILL)


def _fail_diverged(difference: str) -> NoReturn:
    _fail(f"the restarted program differs from its earlier attempt. {difference}\n{ADVICE}")


def _fail(reason: str) -> NoReturn:
    """Print the call stack and `reason`, and exit the process immediately with status 1.

    Raising an exception would let the program's handlers make further changes.
    """
    frames = traceback.StackSummary.extract(_find_program_frames())
    os.write(2, f"{''.join(traceback.format_list(frames))}peerdisco: {reason}\n".encode())
    os._exit(1)
