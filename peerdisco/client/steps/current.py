"""The run that this process belongs to, if any, and the hooks through which it records steps.

Outside a run, the hooks only perform the step. `../runs/main.py` installs the journal of a run.
"""

import hashlib
import os
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from contextvars import ContextVar
from pathlib import Path
from typing import Any, ClassVar, Protocol

import msgspec

from peerdisco.errors import PeerdiscoError
from peerdisco.spec.reports import run_logs
from peerdisco_common.contexts import assigned
from peerdisco_common.rest.jobs import JobView
from peerdisco_common.rest.tasks import TaskList

RUN_VARIABLE = "PEERDISCO_RUN"
INTERVAL_FILE = ".peerdisco-interval"
"""Exists in a run's folder once any process of the run has called `run_interval`."""

type Parts = Mapping[str, str]
"""The named parts of a request. A restarted program must make a request with equal parts."""


class Attempt(msgspec.Struct, frozen=True):
    """Describes one attempt to run a program on the cluster.

    The description is stored in the environment variable that `RUN_VARIABLE` names.

    Attributes:
        cluster: The ID of the run's cluster.
        pack: The path of the run's job pack.
        folder: The temporary directory that contains the program.
        secrets: The names of the environment variables that contain secrets.
        time, since, timezone, schedule, allow_shrink: See `RunInfo`.
        secret_names: The names under which the cluster stores the `secrets`.
        stop_file: The file that exists once the program has been asked to stop.
        is_check: Whether the program is being replayed for `--check-restart`.
    """

    run: str
    number: int
    cluster: str
    owner: str
    pack: str
    folder: str
    secrets: tuple[str, ...]
    time: float
    since: float
    timezone: str
    schedule: str = ""
    secret_names: tuple[str, ...] = ()
    stop_file: str = ""
    is_check: bool = False
    allow_shrink: bool = False


def current_attempt() -> Attempt | None:
    """Return the attempt that this process belongs to, or None outside a run."""
    encoded = os.environ.get(RUN_VARIABLE)
    return msgspec.json.decode(encoded, type=Attempt) if encoded else None


def current_run() -> str:
    """Return the name of the run that this process belongs to, or an empty string."""
    attempt = current_attempt()
    return attempt.run if attempt else ""


def is_scheduled() -> bool:
    """Return True if this process belongs to a run that a schedule has started."""
    attempt = current_attempt()
    return attempt is not None and bool(attempt.schedule)


def has_interval() -> bool:
    """Return True if this process belongs to a run that covers a specific time interval."""
    attempt = current_attempt()
    return attempt is not None and bool(attempt.schedule or attempt.since)


def note_interval_use() -> None:
    """Note that the program has asked for its interval."""
    attempt = current_attempt()
    if attempt is not None and has_interval():
        Path(attempt.folder, INTERVAL_FILE).touch()  # A child process cannot write the journal.
        Steps.current.add_marker(run_logs.INTERVAL_USED)


def uses_interval() -> bool:
    """Return True if this process belongs to a run that has an interval, and has asked for it."""
    attempt = current_attempt()
    if attempt is None or not has_interval():
        return False

    def check() -> bool:
        collect_child_markers()
        is_in_journal = Steps.current.has_marker(run_logs.INTERVAL_USED)
        return is_in_journal or Path(attempt.folder, INTERVAL_FILE).exists()

    # The answer is recorded, because a restarted run also has the markers of its later steps.
    return read_recorded("check whether the interval was used", (), check)


def collect_child_markers() -> None:
    """Record in the run's journal whether a child process has asked for the interval."""
    attempt = current_attempt()
    if attempt is not None and Path(attempt.folder, INTERVAL_FILE).exists():
        Steps.current.add_marker(run_logs.INTERVAL_USED)


_is_peeking = ContextVar("is_peeking", default=False)


def peeking() -> AbstractContextManager[None]:
    """Mark the requests for job statuses and tags in a `with` block as internal.

    The user's program does not see their results, so it has not learned how a job has ended, or
    what a tag contains.
    """
    return assigned(_is_peeking, True)


def is_peeking() -> bool:
    """Return True within a `peeking` block."""
    return _is_peeking.get()


class JobCluster(Protocol):
    """The methods of `Cluster` with which a run submits and follows a job."""

    def submit(self, pack: bytes) -> str: ...

    def job(self, name: str, *, since: int = 0, wait_s: float = 0.0) -> JobView: ...

    def tasks(self, name: str, stage: int, *, first: int, limit: int) -> TaskList: ...


class Work:
    """The hooks that track the outcomes of a program's jobs and calls.

    This base class does nothing. A scheduled run uses the subclass `UnawaitedWork`.
    """

    is_watched = False

    def add_job(self, job: str, cluster: JobCluster) -> None:
        """Note that the program has submitted a job."""

    def note_status(self, job: JobView) -> None:
        """Note that the status of an ended job has been read."""

    def note_skipped(self, job: str, records: int, files: Collection[str]) -> None:
        """Note what the results of a job lack. This overrides an earlier note about that job."""

    def excuse_job(self, job: str) -> None:
        """Note that the program has cancelled a job, or has received its error."""

    def excuse_items(self, job: str, index: int | None = None) -> None:
        """Note that the program has handled the failure of a map's item number `index`.

        If `index` is None, this applies to every item of the map.
        """

    def add_failed_call(self, key: object, function: str, error: BaseException) -> None:
        """Note that a call of an Executor has failed."""

    def excuse_call(self, key: object) -> None:
        """Note that the program has received the error of a call."""

    def find_failure(self) -> str:
        """Wait for the remaining jobs, and describe a failure that the program has not handled.

        Returns "" if there is no such failure.
        """
        return ""


class Steps:
    """Executes a program's cluster operations (steps) without recording them for replay.

    The subclass `Journal` overrides each method to record the steps.

    The `action` of a step is a phrase for error messages, such as "read the tag orders". The
    function `describe` is called only in a run, because it may have to hash large values.
    """

    current: ClassVar[Steps]
    work = Work()

    @property
    def is_in_step(self) -> bool:
        """Whether this thread is in the middle of a recorded cluster operation (a step).

        The requests that a step makes are not recorded separately.
        """
        return False

    def read[T](self, action: str, describe: Callable[[], Parts], perform: Callable[[], T]) -> T:
        """Execute a read-only operation by calling `perform`, and return the result.

        This is meant for reads whose result may differ when they are repeated.
        """
        del action, describe
        return perform()

    def change_tag[T](
        self, action: str, tag: str, describe: Callable[[], Parts], perform: Callable[[str], T]
    ) -> T:
        """Change a tag by calling `perform`, and return the result.

        `perform` receives an operation ID, or "" if it should generate the ID itself.
        """
        del tag, describe
        _refuse_in_child_process(action)
        return perform("")

    def submit_job(
        self,
        name: str,
        describe: Callable[[], Parts],
        perform: Callable[[], object],
        cluster: JobCluster,
    ) -> str:
        """Submit a job by calling `perform`, and return the job's name.

        The program must use the returned name, which may differ from `name` in a restarted run.
        """
        del describe, cluster
        _refuse_in_child_process("submit a job")
        perform()
        return name

    def submit_unnamed_job(
        self, describe: Callable[[], Parts], perform: Callable[[], str], cluster: JobCluster
    ) -> str:
        """Submit a job whose name the cluster chooses by calling `perform`, and return the name."""
        del describe, cluster
        _refuse_in_child_process("submit a job")
        return perform()

    def call_once[T](
        self, function: Callable[..., T], arguments: Sequence[Any], keywords: Mapping[str, Any]
    ) -> T:
        """Call a function for `peerdisco.once`."""
        _refuse_in_child_process("use peerdisco.once")
        return function(*arguments, **keywords)

    def refuse_in_once(self, action: str) -> None:
        """Raise PeerdiscoError if the caller runs in a function that was passed to `once`."""

    def send_pack[T](self, pack: bytes, send: Callable[[], T]) -> T:
        """Send a job pack to the cluster."""
        del pack
        return send()

    def add_marker(self, marker: str) -> None:
        """Durably add a marker to the run's journal, unless the journal already contains it.

        `run_logs.py` defines the markers.
        """

    def has_marker(self, marker: str) -> bool:
        """Return True if the journal of a scheduled run contains a marker."""
        del marker
        return False

    def note_reads(self, tables: Iterable[str]) -> None:
        """Remember tables that a scheduled run has read; see `rewrites.py`."""

    def list_reads(self) -> Sequence[str]:
        """Return the tables that were passed to `note_reads`."""
        return ()

    def note_saved(self, target: str) -> None:
        """Note that the program has saved records to a file outside the cluster."""

    def note_ended(self, job: str, *, is_visible: bool = True) -> None:
        """Record that a job has ended.

        `is_visible` is False if the end may have been seen only by a progress display.
        """


Steps.current = Steps()


def read_recorded[T](action: str, subject: object, perform: Callable[[], T]) -> T:
    """Call `perform` and record the result, so that a restarted run receives the same result.

    The `repr` of `subject` identifies the read. Outside a run, nothing is recorded.
    """

    def describe() -> Parts:
        return {"hash of the names": hashlib.sha256(ascii(subject).encode()).hexdigest()[:32]}

    return Steps.current.read(action, describe, perform)


def _refuse_in_child_process(action: str) -> None:
    if run := current_run():
        raise PeerdiscoError(
            f"a child process of the run {run} cannot {action}, because a restart of the run would "
            "repeat that step. Use the program's own process or a thread. If repeating the step "
            f"is harmless, remove {RUN_VARIABLE} from the child's environment"
        )
