"""Runs the command lines of `peerdisco map`, each as one item of a job.

Job packs name `Shell`, and results `Outcome`, so both must stay importable from here.
"""

import math
import os
import selectors
import signal
import subprocess
import sys
import time
from collections.abc import Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import ClassVar, TypedDict

from peerdisco.functions.task import Task
from peerdisco.spec.reports.masking import Mask
from peerdisco.worker.process.command_checks import SIGNALLED, CommandChecks
from peerdisco.worker.process.counter_lines import count_lines
from peerdisco.worker.process.environment import given_variables
from peerdisco.worker.process.subprocesses import (
    READ_BYTES,
    environment,
    make_runnable,
    start_shell,
)
from peerdisco_common.units import format_size

OWN_GROUP = sys.platform == "linux"
"""Whether a command gets its own process group. Outside Linux it would outlive a killed task."""
WAIT_S_MAX = 3600.0
"""The longest single wait for output, since the system refuses an infinite timeout."""


class Outcome(TypedDict):
    """How a command ended.

    Attributes:
        exit_code: None if it was stopped, as `error` says.
    """

    command: bytes
    exit_code: int | None
    stdout: bytes
    stderr: bytes
    error: str
    node: str
    seconds: float


@dataclass(frozen=True, slots=True)
class Shell:
    """The callable that `peerdisco map` applies to each item, to run it as a shell command.

    Attributes:
        directory: Where the commands run; None for the task's own directory.
        variables: Changes to the commands' environment; None removes a variable.
        inherits: Whether commands get the node's whole environment, as on an embedded node.
        output_bytes_max: The most output of one command, for both streams together.
        timeout_s: The limit for one command. A limit for the task would rerun its whole batch.
    """

    directory: str | None
    variables: Mapping[str, str | None]
    inherits: bool
    output_bytes_max: int
    timeout_s: float = math.inf

    expects_scratch: ClassVar = True
    """The user has asked for a temporary directory, so files left there cause no warning."""

    uncompared_arguments: ClassVar = 1
    """A resumed map ignores the command, which may have been fixed, and compares its arguments."""

    @property
    def peerdisco_code(self) -> object:
        """The value that takes the place of this callable's code when results are memoized.

        A memoized outcome depends on this value, and on its command line.
        """
        return "sh", self.directory

    @staticmethod
    def is_failed_outcome(outcome: Outcome) -> bool:
        """Return True if the command has failed, so that a resumed map should run it again."""
        return outcome["exit_code"] != 0

    def __call__(self, command: bytes, _arguments: bytes = b"") -> Outcome:
        """Run a command. Raises NotADirectoryError if this node cannot enter the directory."""
        line = os.fsdecode(command)
        began = time.monotonic()
        if self.directory is None:
            make_runnable(line)
        elif not os.access(f"{self.directory}/", os.X_OK):
            raise NotADirectoryError(f"node {Task.host} cannot enter {self.directory}")
        stdout = bytearray()
        stderr = bytearray()
        with closing(CommandChecks(line, ok_exit=[0], keeps_status=True)) as checks:
            with start_shell(
                checks.script,
                self._environment(line),
                stderr=subprocess.PIPE,
                directory=self.directory,
                own_group=OWN_GROUP,
            ) as process:
                try:
                    error = self._wait(process, stdout, stderr)
                finally:
                    _stop(process)
            count_lines(bytes(stderr))
            status = None if error else process.returncode or _check_pipes(checks, stderr)
        return Outcome(
            command=command,
            exit_code=SIGNALLED - status if status and status < 0 else status,
            # What a successful command has printed is its result, which must stay as it is.
            stdout=bytes(stdout) if status == 0 else Mask.current.apply(bytes(stdout)),
            stderr=Mask.current.apply(bytes(stderr)),
            error=error,
            node=Task.host,
            seconds=round(time.monotonic() - began, 3),
        )

    def _environment(self, line: str) -> dict[str, str]:
        base = os.environ if self.inherits else environment(line)
        variables = {**base, **self.variables, **given_variables}
        return {name: value for name, value in variables.items() if value is not None}

    def _wait(self, process: subprocess.Popen[bytes], stdout: bytearray, stderr: bytearray) -> str:
        """Collect a command's output until it ends. Return the reason to stop it early, or ""."""
        assert process.stdin
        assert process.stdout
        assert process.stderr
        process.stdin.close()
        deadline = time.monotonic() + self.timeout_s
        too_long = f"it ran for more than {self.timeout_s:g} s and was stopped: raise --timeout"
        with selectors.DefaultSelector() as pipes:
            pipes.register(process.stdout, selectors.EVENT_READ, stdout)
            pipes.register(process.stderr, selectors.EVENT_READ, stderr)
            while pipes.get_map():
                if (left_s := deadline - time.monotonic()) <= 0:
                    return too_long
                for key, _ in pipes.select(min(left_s, WAIT_S_MAX)):
                    if data := os.read(key.fd, READ_BYTES):
                        key.data.extend(data)
                    else:
                        pipes.unregister(key.fileobj)
                if len(stdout) + len(stderr) > self.output_bytes_max:
                    del stdout[:], stderr[:]
                    return (
                        f"it wrote more than {format_size(self.output_bytes_max)} and was stopped: "
                        "redirect its output to a file, or raise --max-output"
                    )
        try:
            process.wait(None if deadline == math.inf else deadline - time.monotonic())
        except subprocess.TimeoutExpired:
            return too_long
        return ""


def _check_pipes(checks: CommandChecks, stderr: bytearray) -> int:
    """Return the status of the first failed command of a pipe, or 0. Explain it in `stderr`."""
    checks.note_stderr(bytes(stderr))
    for writer, status in checks.find_failed_writers():
        stderr += os.fsencode(
            f"peerdisco: `{writer}` has exited with status {status} in its pipe. If that is no "
            "failure, write it as `(COMMAND || true)`\n"
        )
        return status
    return 0


def _stop(process: subprocess.Popen[bytes]) -> None:
    """Kill a command with the programs that it has started, unless it has ended by itself."""
    if process.returncode is None:
        with suppress(ProcessLookupError, PermissionError):  # the command may have run `sudo`
            (os.killpg if OWN_GROUP else os.kill)(process.pid, signal.SIGKILL)
