"""The run that this process belongs to, if any, and the hooks through which it records steps.

Outside a run, the hooks only perform the step. `main.py` installs the journal of a run.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import ClassVar, TypeVar

import msgspec

from peerdisco.errors import PeerdiscoError
from peerdisco.spec import run_logs

T = TypeVar("T")

RUN_VARIABLE = "PEERDISCO_RUN"
INTERVAL_FILE = ".peerdisco-interval"
"""A child process cannot write the journal, so it creates this file when it uses the interval."""

Parts = Mapping[str, str]
"""The named parts of a request. A restarted program must make a request with equal parts."""


class Attempt(msgspec.Struct, frozen=True):
    """Describes one attempt to run a program on the cluster.

    The description is stored in the environment variable that `RUN_VARIABLE` names.

    Attributes:
        cluster: The ID of the run's cluster.
        pack: The path of the run's job pack.
        folder: The temporary directory that contains the program.
        secrets: The names of the environment variables that contain secrets.
        time, since, timezone, schedule: See `RunInfo`.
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


def current_attempt() -> Attempt | None:
    """Return the attempt that this process belongs to, or None outside a run."""
    encoded = os.environ.get(RUN_VARIABLE)
    return msgspec.json.decode(encoded, type=Attempt) if encoded else None


def current_run() -> str:
    """Return the name of the run that this process belongs to, or an empty string."""
    attempt = current_attempt()
    return attempt.run if attempt else ""


class Steps:
    """Executes a program's cluster operations (steps) without recording them for replay.

    The subclass `Journal` overrides each method to record the steps.

    The `action` of a step is a phrase for error messages, such as "read the tag orders". The
    function `describe` is called only in a run, because it may have to hash large values.
    """

    current: ClassVar[Steps]

    def read(self, action: str, describe: Callable[[], Parts], perform: Callable[[], T]) -> T:
        """Execute a read-only operation by calling `perform`, and return the result.

        This is meant for reads whose result may differ when they are repeated.
        """
        del action, describe
        return perform()

    def change_tag(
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
        resubmit: Callable[[bytes], object],
    ) -> str:
        """Submit a job by calling `perform`, and return the job's name.

        The program must use the returned name, which may differ from `name` in a restarted run.
        """
        del describe, resubmit
        _refuse_in_child_process("submit a job")
        perform()
        return name

    def send_pack(self, pack: bytes, send: Callable[[], T]) -> T:
        """Send a job pack to the cluster."""
        del pack
        return send()

    def add_marker(self, marker: str) -> None:
        """Durably add one of the markers in `run_logs.py` to the journal, unless it is there."""
        attempt = current_attempt()
        if attempt is not None and attempt.schedule and marker == run_logs.INTERVAL_USED:
            Path(attempt.folder, INTERVAL_FILE).touch()

    def note_ended(self, job: str, *, is_visible: bool = True) -> None:
        """Record that a job has ended.

        `is_visible` is False if the end may have been seen only by a progress display.
        """


Steps.current = Steps()


def read_recorded(action: str, subject: object, perform: Callable[[], T]) -> T:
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
