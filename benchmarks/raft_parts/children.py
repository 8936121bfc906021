"""Child processes that take requests and send responses as lines of JSON."""

import json
import os
import select
import signal
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

ANSWER_TIMEOUT_S = 120.0
STOP_TIMEOUT_S = 5.0

type Answer = dict[str, Any]


class Child:
    """One node of a cluster under test, in its own process."""

    def __init__(
        self,
        command: Sequence[str | Path],
        settings: Answer,
        log: Path,
        environment: dict[str, str],
    ) -> None:
        with log.open("ab") as errors:
            self._process = subprocess.Popen(
                [*command, json.dumps(settings)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                env=os.environ | environment,
            )
        self._log = log
        self._unread = b""
        self.pid = self._process.pid

    def ask(self, do: str, **arguments: Any) -> Answer:
        self.tell(do, **arguments)
        return self.answer()

    def tell(self, do: str, **arguments: Any) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps({"do": do, **arguments}).encode() + b"\n")
        self._process.stdin.flush()

    def answer(self, timeout_s: float = ANSWER_TIMEOUT_S) -> Answer:
        response = self.poll(timeout_s)
        if response is None:
            raise SystemExit(f"process {self.pid} does not respond:\n{self._read_log_tail()}")
        return response

    def poll(self, timeout_s: float) -> Answer | None:
        """Return the next response, or None if none arrives within the timeout."""
        line = self._read_line(time.monotonic() + timeout_s)
        if line is None:
            return None
        response: Answer = json.loads(line)
        if "error" in response:
            raise SystemExit(f"process {self.pid}: {response['error']}\n{self._read_log_tail()}")
        return response

    def kill(self) -> float:
        """Kill the process with SIGKILL, and return the monotonic time of the kill."""
        at = time.monotonic()
        self._process.send_signal(signal.SIGKILL)
        self._process.wait()
        return at

    def stop(self) -> None:
        if self._process.stdin is not None:
            self._process.stdin.close()
        try:
            self._process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.kill()
        if self._process.stdout is not None:
            self._process.stdout.close()

    def _read_line(self, deadline: float) -> bytes | None:
        assert self._process.stdout is not None
        descriptor = self._process.stdout.fileno()
        while b"\n" not in self._unread:
            left = deadline - time.monotonic()
            if left <= 0 or not select.select([descriptor], [], [], left)[0]:
                return None
            piece = os.read(descriptor, 1 << 16)
            if not piece:
                raise SystemExit(f"process {self.pid} has exited:\n{self._read_log_tail()}")
            self._unread += piece
        line, self._unread = self._unread.split(b"\n", 1)
        return line

    def _read_log_tail(self) -> str:
        return self._log.read_text(errors="replace")[-2000:]


def ask_all(children: list[Child], do: str, **arguments: Any) -> list[Answer]:
    """Send the same request to all children at once, and return their responses."""
    for child in children:
        child.tell(do, **arguments)
    return [child.answer() for child in children]
