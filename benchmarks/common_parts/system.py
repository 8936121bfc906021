"""Starts and controls the child process of one benchmarked system, which runs `session.py`.

Every wait has a timeout. A process that fails is killed together with its descendants, and the next
workload starts a new process.
"""

import json
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from common_parts import peers
from common_parts.process_tree import descendants

START_S_MAX = 300.0
WORK_S_MAX = 300.0
END_S_MAX = 30.0
WATCH_S = 0.1
FAILED_STARTS_MAX = 3
"""A system is abandoned after this many consecutive failures to start."""


class SystemFailed(Exception):
    """A system cannot run a workload; the message contains its output."""


class System:
    """A benchmarked system, which runs in a child process that starts when it is first needed.

    The module `<package>.systems.<name>` defines its workloads. Modules in `paths` take precedence
    over installed modules.
    """

    def __init__(
        self,
        package: str,
        name: str,
        folder: Path,
        work_s_max: float = WORK_S_MAX,
        paths: Sequence[Path] = (),
    ) -> None:
        self.name = name
        self._module = f"{package}.systems.{name}"
        self._folder = folder
        self._environment = peers.build_environment(paths=paths)
        self._work_s_max = work_s_max
        self._process: subprocess.Popen[str] | None = None
        self._works: list[str] = []
        # This folder collects the files that a killed process leaves. Ray's sockets need a short
        # path.
        self._scratch = TemporaryDirectory(
            dir="/tmp" if name.startswith("ray") else None, ignore_cleanup_errors=True
        )
        self._failed_starts = 0

    def works(self) -> list[str]:
        """Start the system if necessary, and return the names of its workloads.

        Raises SystemFailed if the system does not start.
        """
        while self._process is None:
            if self._failed_starts == FAILED_STARTS_MAX:
                raise SystemFailed(f"{self.name}: failed to start {FAILED_STARTS_MAX} times")
            try:
                self._start()
            except SystemFailed as error:
                self._failed_starts += 1
                print(f"cannot start {error}", flush=True)
        return self._works

    def pid(self) -> int:
        """Start the system if necessary, and return its PID. Raises SystemFailed on failure."""
        self.works()
        assert self._process is not None
        return self._process.pid

    def do(self, work: str, watch: Callable[[], None] | None = None) -> dict[str, Any]:
        """Run a workload on this system, and return its cost and a summary of its result.

        Raises SystemFailed if the system cannot run the workload.

        `watch` is called periodically during the run. If it raises SystemFailed, the system is
        stopped.
        """
        self.works()
        return self._ask(work, self._work_s_max, watch)

    def close(self) -> None:
        """Stop the system, and remove its temporary files."""
        self._end(END_S_MAX)
        self._scratch.cleanup()

    def _start(self) -> None:
        program = peers.python(self.name) if self.name in peers.PACKAGES else sys.executable
        self._process = subprocess.Popen(
            [program, "-m", "common_parts.session", self._module, str(self._folder)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env=os.environ | self._environment | {"TMPDIR": self._scratch.name},
        )
        self._works = self._ask("", START_S_MAX)["works"]
        self._failed_starts = 0

    def _ask(
        self, work: str, limit_s: float, watch: Callable[[], None] | None = None
    ) -> dict[str, Any]:
        """Send a workload's name to the process, and wait up to `limit_s` for the response."""
        process = self._process
        assert process is not None
        assert process.stdin is not None
        assert process.stdout is not None
        with suppress(BrokenPipeError):
            os.write(process.stdin.fileno(), f"{work}\n".encode())
        deadline = time.monotonic() + limit_s
        try:
            while not select.select([process.stdout], [], [], WATCH_S)[0]:
                if time.monotonic() > deadline:
                    raise SystemFailed(f"{self.name}: no answer within {limit_s:g} s")  # noqa: TRY301
                if watch is not None:
                    watch()
        except SystemFailed:
            self._end(0)
            raise
        answer: dict[str, Any] = json.loads(process.stdout.readline() or "{}")
        if "error" in answer or not answer:
            self._end(END_S_MAX)
            raise SystemFailed(f"{self.name}: {answer.get('error', 'its process has exited')}")
        return answer

    def _end(self, timeout_s: float) -> None:
        """Ask the process to exit, and kill it and its descendants if it exceeds the timeout."""
        process = self._process
        self._process = None
        if process is None:
            return
        assert process.stdin is not None
        with process:
            process.stdin.close()
            try:
                process.wait(timeout_s)
            except subprocess.TimeoutExpired:
                for pid in (process.pid, *descendants(process.pid)):
                    with suppress(ProcessLookupError):
                        os.kill(pid, signal.SIGKILL)
