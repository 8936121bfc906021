"""Runs the command lines of `peerdisco map`, each as one item of a job.

Job packs name `Shell`, and results `Outcome`, so both must stay importable from here.
"""

from __future__ import annotations

import os
import selectors
import subprocess
import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TypedDict

from peerdisco.functions.task import Task
from peerdisco.sizes import format_size
from peerdisco.worker.process.subprocesses import (
    READ_BYTES,
    environment,
    given_variables,
    make_runnable,
    start_shell,
)

SIGNALLED = 128
"""Shells add this to the number of the signal that has ended a command."""


class Outcome(TypedDict):
    """How a command ended.

    Attributes:
        exit_code: None if it was stopped, as `error` says; then it has no output.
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
    """The function of a map over command lines.

    Attributes:
        directory: Where they run; None for the task's own directory.
        variables: Changes of their environment; None removes a variable.
        inherits: Whether they get the node's whole environment, as on an embedded node.
        output_bytes_max: Of one command, for both streams together.
    """

    directory: str | None
    variables: Mapping[str, str | None]
    inherits: bool
    output_bytes_max: int

    def __call__(self, command: bytes) -> Outcome:
        """Run a command. Raises NotADirectoryError if this node cannot enter the directory."""
        line, began = os.fsdecode(command), time.monotonic()
        if self.directory is None:
            make_runnable(line)
        elif not os.access(f"{self.directory}/", os.X_OK):
            raise NotADirectoryError(f"node {Task.host} cannot enter {self.directory}")
        with start_shell(
            line, self._environment(), stderr=subprocess.PIPE, directory=self.directory
        ) as process:
            try:
                output = self._output(process)
                status = process.wait() if output else None
            finally:
                process.kill()
        stdout, stderr = output or (b"", b"")
        too_much = (
            f"it wrote more than {format_size(self.output_bytes_max)} and was stopped: redirect "
            "its output to a file, or raise --max-output"
        )
        return Outcome(
            command=command,
            exit_code=SIGNALLED - status if status and status < 0 else status,
            stdout=stdout,
            stderr=stderr,
            error="" if output else too_much,
            node=Task.host,
            seconds=round(time.monotonic() - began, 3),
        )

    def _environment(self) -> dict[str, str]:
        base = os.environ if self.inherits else environment()
        found = {**base, **self.variables, **given_variables}
        return {name: value for name, value in found.items() if value is not None}

    def _output(self, process: subprocess.Popen[bytes]) -> tuple[bytes, bytes] | None:
        """All that it writes to its two streams; None as soon as that is too much."""
        assert process.stdin
        assert process.stdout
        assert process.stderr
        process.stdin.close()
        stdout, stderr = bytearray(), bytearray()
        with selectors.DefaultSelector() as pipes:
            pipes.register(process.stdout, selectors.EVENT_READ, stdout)
            pipes.register(process.stderr, selectors.EVENT_READ, stderr)
            while pipes.get_map():
                for key, _ in pipes.select():
                    if data := os.read(key.fd, READ_BYTES):
                        key.data.extend(data)
                    else:
                        pipes.unregister(key.fileobj)
                if len(stdout) + len(stderr) > self.output_bytes_max:
                    return None
        return bytes(stdout), bytes(stderr)
