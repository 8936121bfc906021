"""Checks a worker in any language against the protocol, without a cluster.

Each case is a task as a node would assign it, with its acceptable outcomes. For a worker that
breaks the protocol, the result says which frame was wrong and what a node would do about it.
"""

import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import chdir
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from peerdisco.foreign.frames import WorkerFrame
from peerdisco.foreign.packs import build_disco
from peerdisco.foreign.protocol import (
    Conversation,
    ForeignInput,
    ForeignOutput,
    WorkerError,
    WorkerFatal,
    WorkerInputs,
)
from peerdisco.worker.foreign.input_server import file_url, serving
from peerdisco.worker.foreign.outputs import OutputLocations
from peerdisco.worker.foreign.program import ForeignWorker
from peerdisco.worker.foreign.task import common_task_fields
from peerdisco.worker.process.subprocesses import basic_environment

TEXT = b"the cat and the dog\n"
HOST = "localhost"
SHOWN_CHARACTERS = 300


@dataclass(frozen=True, slots=True)
class Case:
    """A task that a worker is tested with, and its acceptable outcomes.

    Attributes:
        name: The behaviour that is expected.
        inputs: For each input, whether its http and its file replica can be read.
        may_finish: Whether DONE is right.
        may_fail: Whether ERROR or FATAL is right.
        later: Whether the inputs come one by one while the worker runs.
    """

    name: str
    inputs: tuple[tuple[bool, ...], ...]
    may_finish: bool = True
    may_fail: bool = False
    later: bool = False


CASES = (
    Case("reads its inputs, writes outputs and finishes", ((True, True), (True, True))),
    Case("finishes when it has no inputs", ()),
    Case(
        "takes another replica, or fails, when one cannot be read", ((False, True),), may_fail=True
    ),
    Case("fails when no replica can be read", ((False, False),), may_finish=False, may_fail=True),
)
CONCURRENT = Case("waits for inputs that come later", ((True, True), (True, True)), later=True)


@dataclass(frozen=True, slots=True)
class CaseResult:
    """The outcome of a case: `problem` is empty for a worker that passed."""

    case: Case
    problem: str
    transcript: tuple[str, ...]


def check(
    command: str,
    cases: Sequence[Case],
    task: dict[str, object],
    text: bytes,
    timeout_s: float,
    files: Mapping[str, bytes] = {},
) -> Iterator[CaseResult]:
    """Run a worker through some protocol test cases, and yield their results.

    `command` is the shell command that starts the worker.

    `task` is the response to TASK, and `files` are put into the worker's directory.
    """
    stage = [task["stage"], task.get("grouping", "split"), False]
    jobdict = {"prefix": "check", "owner": "", "worker": command, "scheduler": {}}
    jobfile = build_disco({**jobdict, "pipeline": [stage], "inputs": []}, files, {})
    for case in cases:
        with tempfile.TemporaryDirectory(prefix="peerdisco-check-") as directory:
            trial = _CaseRun(case, Path(directory).resolve(), {**files, "jobfile": jobfile})
            problem = trial.run(command, task, text, timeout_s)
        yield CaseResult(case, problem, tuple(trial.transcript))


class _CaseRun:
    def __init__(self, case: Case, data: Path, files: Mapping[str, bytes]) -> None:
        self._case = case
        self._files = files
        self._data = data
        self._home = data / HOST / "00/check@0:0:0"
        self.transcript: list[str] = []

    def run(self, command: str, task: dict[str, object], text: bytes, timeout_s: float) -> str:
        """Run the worker, and return the problem that was found, or an empty string."""
        self._home.mkdir(parents=True)
        for name, content in self._files.items():
            (self._home / name).write_bytes(content)
            (self._home / name).chmod(0o755)
        served = self._data / "inputs"
        served.mkdir()
        (served / "text").write_bytes(text)
        with serving(served) as server, chdir(self._home):
            places = (server.address, f"{file_url(served)}/")
            given = [
                ForeignInput(
                    0,
                    tuple(
                        place + ("text" if good else "missing")
                        for place, good in zip(places, replicas, strict=True)
                    ),
                )
                for replicas in self._case.inputs
            ]
            inputs = WorkerInputs([] if self._case.later else given, complete=not self._case.later)
            master = f"127.0.0.1:{server.port}"
            outputs = list[ForeignOutput]()
            facts = {**common_task_fields(self._data, self._home, master), **task}
            conversation = _Recorded(facts, inputs, lambda _: None, outputs.append)
            self.transcript = conversation.transcript
            worker = ForeignWorker(command, basic_environment(), own_group=True)
            end = time.monotonic() + timeout_s
            try:
                for _ in worker.converse(conversation):
                    if conversation.is_waiting:
                        inputs.known += given[len(inputs.known) :][:1]
                        inputs.complete = len(inputs.known) == len(given)
                        worker.send(conversation.release())
                    if time.monotonic() > end:
                        return f"it has not finished after {timeout_s:.0f} seconds"
                locations = OutputLocations(self._data, self._home, HOST, master, server.address)
                _check_outputs(outputs, locations)
            except WorkerError as error:
                return self._failed(str(error), "the node would try the task again")
            except WorkerFatal as error:
                return self._failed(str(error), "the job would end")
            finally:
                worker.end()
        if not conversation.pid:
            return "it did not introduce itself: WORKER must come first"
        return "" if self._case.may_finish else "it said DONE, but could not read its input"

    def _failed(self, reason: str, consequence: str) -> str:
        is_reported = bool(self.transcript) and self.transcript[-1].startswith(
            ("> ERROR", "> FATAL")
        )
        return "" if is_reported and self._case.may_fail else f"{reason} ({consequence})"


def _check_outputs(outputs: Sequence[ForeignOutput], places: OutputLocations) -> None:
    """Raise WorkerError if a node could not read an output file. URLs are not fetched."""
    for output in outputs:
        try:
            if isinstance(places.find(output.location), Path):
                places.open(output.location).close()
        except (ValueError, OSError) as error:
            raise output.invalid(error) from None


class _Recorded(Conversation):
    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.transcript: list[str] = []

    def respond(self, frame: WorkerFrame) -> bytes:

        text = frame.payload.decode(errors="backslashreplace")
        self._write("> ", f"{frame.name} {len(frame.payload)} {text}")
        response = super().respond(frame)
        self._write("< ", response.decode().rstrip("\n"))
        return response

    def _write(self, mark: str, text: str) -> None:
        if text:
            self.transcript.append(mark + text[:SHOWN_CHARACTERS])
