"""Runs real daemons as processes on loopback, for the demo, the benchmarks and the tests."""

import contextlib
import http.client
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from http import HTTPStatus
from pathlib import Path
from typing import IO, Any

from peerdisco.client.transport.connection import Connection
from peerdisco.errors import PeerdiscoError, TimedOut
from peerdisco.host.configuration import VARIABLE as CONFIGURATION
from peerdisco.host.free_ports import free_ports

HOST = "127.0.0.1"
START_TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 8.0
POLL_S = 0.05
RESPONSE_TIMEOUT_S = 5.0


class DaemonProcess:
    """One daemon, with a data directory of its own."""

    def __init__(self, root: Path, name: str, options: Sequence[str] = ()) -> None:
        self.root = root / name
        self.name = name
        self._options = tuple(options)
        self.peer_port, self.http_port = free_ports(HOST, 2)
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def http(self) -> str:
        """The address of the daemon's client port, usable as the value of PEERDISCO."""
        return f"{HOST}:{self.http_port}"

    @property
    def pid(self) -> int:
        assert self.process is not None
        return self.process.pid

    @property
    def log(self) -> Path:
        return self.root.with_suffix(".log")

    def start(self, join: str | None = None) -> None:
        """Start the process; `wait_ready` waits until it can be used."""
        self.root.mkdir(parents=True, exist_ok=True)
        arguments = [
            "--data", str(self.root), "--name", self.name,
            "--listen", f"{HOST}:{self.peer_port}", "--http", self.http,
            *self._options,
            *(("--join", "-") if join else ()),
        ]  # fmt: skip
        with self.log.open("ab") as log:
            self.process = self._launch(arguments, _environment(), log)
        assert self.process.stdin is not None
        with contextlib.suppress(BrokenPipeError), self.process.stdin as stdin:
            stdin.write(((join or "") + "\n").encode())

    def _launch(
        self, arguments: Sequence[str], environment: dict[str, str], log: IO[bytes]
    ) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-m", "peerdisco", *arguments]
        return subprocess.Popen(  # noqa: S603 - our own command
            command, stdin=subprocess.PIPE, stdout=log, stderr=log, env=environment
        )

    def is_ready(self, members: int = 1) -> bool:
        """Return True if the node sees at least `members` live storage nodes.

        Raises PeerdiscoError if the daemon has exited.
        """
        if self.process is not None and self.process.poll() is not None:
            raise PeerdiscoError(f"{self.name} exited during startup:\n{self.tail()}")
        with contextlib.suppress(OSError, ValueError):
            known = self.ask("GET", "/api/v1/members")["members"]
            seen = [member for member in known if member["state"] == "alive" and member["storage"]]
            return len(seen) >= members
        return False

    def wait_ready(self, members: int = 1, timeout_s: float = START_TIMEOUT_S) -> None:
        """Wait for `is_ready`. Raises PeerdiscoError if the daemon exits, or TimedOut."""
        _wait_for_all([self], lambda node: node.is_ready(members), timeout_s)

    def kill(self) -> None:
        """Kill the daemon with SIGKILL, and wait until it has exited."""
        assert self.process is not None
        self.process.kill()
        self.process.wait()

    def stop(self) -> int | None:
        """Stop the process gracefully, or kill it after a timeout; returns its exit status."""
        if self.process is None or self.process.poll() is not None:
            return None if self.process is None else self.process.returncode
        self.process.send_signal(signal.SIGTERM)
        try:
            return self.process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.kill()
            return None

    def tail(self) -> str:
        """Return the last lines of the daemon's log."""
        with contextlib.suppress(OSError):
            return "\n".join(self.log.read_text(errors="replace").splitlines()[-15:])
        return ""

    def ask(self, method: str, path: str) -> Any:
        """Send a REST request and return its JSON response. Raises OSError on failure."""
        connection = Connection((HOST, self.http_port), None)
        try:
            response = connection.exchange(
                method, path, b"", {"X-Peerdisco": "1"}, RESPONSE_TIMEOUT_S
            )
            if response.status != HTTPStatus.OK:
                raise OSError(f"{self.name} responded with status {response.status}")
            return json.load(response)
        except http.client.HTTPException as error:
            raise OSError(f"{self.name} did not respond: {error!r}") from error
        finally:
            connection.close()


@contextlib.contextmanager
def daemons(
    root: Path, count: int, options: Sequence[str] = (), kind: type[DaemonProcess] = DaemonProcess
) -> Iterator[list[DaemonProcess]]:
    """Run a cluster of `count` daemons, joined by token, for the length of a `with` block."""
    nodes = [kind(root, f"node-{number + 1}", options) for number in range(count)]
    try:
        nodes[0].start()
        nodes[0].wait_ready()
        for node in nodes[1:]:
            node.start(join_token_of(nodes[0]))
        _wait_for_all(nodes, lambda node: node.is_ready(count), START_TIMEOUT_S)
        # Until the layout has moved, only the first node has the tags and jobs: it must survive.
        _wait_for_all(nodes, _layout_is_settled, START_TIMEOUT_S)
        yield nodes
    finally:
        for node in nodes:
            node.stop()


def _layout_is_settled(node: DaemonProcess) -> bool:
    try:
        return not node.ask("GET", "/api/v1/layout")["moving"]
    except OSError:
        return False


def _wait_for_all(
    nodes: Sequence[DaemonProcess], is_ready: Callable[[DaemonProcess], bool], timeout_s: float
) -> None:
    deadline = time.monotonic() + timeout_s
    waiting = list(nodes)
    while waiting := [node for node in waiting if not is_ready(node)]:
        if time.monotonic() > deadline:
            tails = "\n".join(f"{node.name}:\n{node.tail()}" for node in nodes)
            raise TimedOut(f"{waiting[0].name} was not ready within {timeout_s:.0f} s\n{tails}")
        time.sleep(POLL_S)  # noqa: TID251 - a client's thread


def join_token_of(node: DaemonProcess) -> str:
    """Ask a node for a new join token."""
    return str(node.ask("POST", "/api/v1/join-command")["command"]).rsplit(" ", 1)[-1]


def _environment() -> dict[str, str]:
    """Return our environment without peerdisco's settings, for starting a daemon.

    Only the choice of optional libraries is passed on.
    """
    kept = {
        key: value
        for key, value in os.environ.items()
        if not key.startswith("PEERDISCO") or key in ("PEERDISCO_UDP", "PEERDISCO_NATIVE")
    }
    return kept | {CONFIGURATION: ""}
