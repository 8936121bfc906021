"""Starts the measured daemon and the other nodes (`crowd.py`), and measures the daemon's costs."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil
from pages_parts.crowd import QUICK_SHARE, SETTINGS
from pages_parts.data import MEASURED, Size, examples, is_archived

from peerdisco import Job, connect
from peerdisco.demo.nodes import HOST, DaemonProcess, _environment

BENCHMARKS = Path(__file__).parent.parent
PATIENCE_S = 240.0
POLL_S = 1.0


@dataclass(slots=True)
class Cost:
    """The time that the measured daemon used during an interval, in all of its threads.

    Attributes:
        blocked_ms: The longest callback or garbage collection, which `blocked_by` names.
        turn_ms: The longest turn of the event loop: all callbacks that were due together.
    """

    seconds: float = 0.0
    cpu_s: float = 0.0
    blocked_ms: float = 0.0
    blocked_by: str = ""
    turn_ms: float = 0.0

    @property
    def cpu_pct(self) -> float:
        """The CPU usage as a percentage of one core."""
        return 100 * self.cpu_s / self.seconds


class Cluster:
    """The measured daemon and the other nodes, whose data directories are in one folder."""

    def __init__(self, folder: Path, size: Size) -> None:
        self._folder = folder
        self._size = size
        self._blocking_log = folder / "holds"
        self._may_end = folder / "may-end"
        self._crowd: subprocess.Popen[str] | None = None
        self.node = DaemonProcess(folder, MEASURED)
        self.routes: list[str] = []

    def start(self) -> None:
        """Start all nodes, and wait until the measured one knows them."""
        self.start_daemon()
        self.node.wait_ready()
        result = examples(self._folder)["result"]
        arguments = self._folder, self.node.peer_port, self._size.tasks, result
        self._crowd = subprocess.Popen(
            [sys.executable, "-m", "pages_parts.crowd", *map(str, arguments)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=BENCHMARKS,
        )
        self.routes = json.loads(self._crowd.stdout.readline())
        self._wait_until(self._knows_all, "the nodes did not find each other")

    def start_daemon(self) -> None:
        """Start the measured node."""
        node = self.node
        command = [
            sys.executable, "-m", "pages_parts.probe", str(self._blocking_log),
            "--data", str(node.root), "--name", node.name, "--slots", "1",
            "--listen", f"{HOST}:{node.peer_port}", "--http", node.http,
            *(f"--set={name}={value}" for name, value in SETTINGS.items()),
        ]  # fmt: skip
        with node.log.open("ab") as log:
            node.process = subprocess.Popen(
                command, stdout=log, stderr=log, env=_environment(), cwd=BENCHMARKS
            )

    def close(self) -> None:
        """End all nodes."""
        self.node.stop()
        if self._crowd is not None:
            self._crowd.kill()
            self._crowd.communicate()

    def begin_job(self) -> str:
        """Submit the large job to the measured node, and return its name once it is mostly done.

        Its last task waits for `end_job`, both on the other nodes and in a second attempt on this
        node.
        """
        last = self._size.tasks - 1
        may_end = self._may_end

        def wait(line: str, params: Any) -> Iterator[tuple[str, int]]:
            time.sleep(1)
            while int(line) == last and not may_end.exists():
                time.sleep(POLL_S)
            yield line, 1

        inputs = [f"raw://{number}" for number in range(self._size.tasks)]
        name = Job("large", connect(self.node.http)).run(input=inputs, map=wait).name

        def is_mostly_done() -> bool:
            stages = self.job(name)["stages"]
            return bool(stages) and stages[0]["done"] >= int(QUICK_SHARE * len(inputs)) - 1

        self._wait_until(is_mostly_done, "the job makes no progress")
        return name

    def end_job(self, name: str) -> None:
        """Let the waiting tasks end, and wait until the job is archived."""
        self._may_end.touch()
        print(file=self._crowd.stdin, flush=True)
        self._wait_until(lambda: is_archived(self.node, name), "the job does not finish")

    def begin_count(self) -> None:
        """Make the node count the sizes of all tags again, unless a count is already running."""
        if self._get("usage/tree?wait_s=0")["tags_read"] is None:
            self._get("usage/tree?wait_s=0&refresh=1")

    def finish_count(self) -> None:
        """Wait until the node has finished counting the sizes of all tags."""
        self._wait_until(
            lambda: self._get("usage/tree?wait_s=0")["tags_read"] is None,
            "the count of tags does not finish",
        )

    def finish_search(self) -> None:
        """Repeat a job search until the node has read all jobs."""
        self._wait_until(
            lambda: not self._get("jobs?owner=nobody&wait_s=10")["unsearched"],
            "the search for jobs does not finish",
        )

    def job(self, name: str) -> dict[str, Any]:
        """Return the status of a job, as decoded JSON."""
        return self._get(f"jobs/{name}")

    @contextmanager
    def measure_cost(self) -> Iterator[Cost]:
        """Yield a `Cost`, which is filled with the daemon's costs when the block ends."""
        cost = Cost()
        began = time.monotonic()
        cpu_s = self._read_cpu_s()
        with self._blocking_log.open() as file:
            file.seek(0, os.SEEK_END)
            yield cost
            cost.seconds = time.monotonic() - began
            cost.cpu_s = self._read_cpu_s() - cpu_s
            time.sleep(0.01)  # the last callback is logged only after it has sent its response
            entries = [json.loads(line) for line in file if line.startswith("[") and "\n" in line]
        holds = [(ms, what) for kind, ms, what in entries if kind == "hold"]
        cost.blocked_ms, cost.blocked_by = max(holds, default=(0.0, ""))
        cost.turn_ms = max((ms for _, ms, _ in entries), default=0.0)

    def _read_cpu_s(self) -> float:
        if sys.platform == "linux":  # the process's own clock is not rounded to ticks
            # This is how Linux encodes the ID of another process's CPU clock.
            return time.clock_gettime(~self.node.pid << 3 | 2)
        return sum(psutil.Process(self.node.pid).cpu_times()[:2])

    def _knows_all(self) -> bool:
        members = self._get("members")["members"]
        ready = sum(member["state"] == "alive" and member["slots"] > 0 for member in members)
        return ready == self._size.nodes

    def _get(self, path: str) -> Any:
        return self.node.ask("GET", f"/api/v1/{path}")

    def _wait_until(self, condition: Callable[[], bool], error_message: str) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while time.monotonic() < deadline and self._crowd.poll() is None:
            try:
                if condition():
                    return
            except OSError:
                self.node.is_ready()  # raises if it has exited
            time.sleep(POLL_S)
        raise SystemExit(f"{error_message}:\n{self.node.tail()}")
