"""Controls one real daemon, which can be started, killed, paused and powered off.

The host is a network namespace with its own address, or this machine's loopback; the data
directory is on a file system that can lose power, or an ordinary one.
"""

import asyncio
import contextlib
import itertools
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
import time
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path

import msgspec

from peerdisco.client.transport.connection import NETWORK_ERRORS, Connection
from peerdisco.host.free_ports import free_ports
from peerdisco.host.machine import host_machine
from peerdisco.node.joining.identity import save_secret
from peerdisco.node.startup.daemon import STOP_CUT_SHORT
from peerdisco.node.startup.startup import claim_directory
from peerdisco.security.secrets import ClusterSecret
from peerdisco.security.tokens import DEFAULT_HTTP_PORT, DEFAULT_PEER_PORT
from peerdisco_common.addresses import Address, format_address
from peerdisco_sim.real.descendants import Descendant, descendants
from peerdisco_sim.real.namespaces import Host
from peerdisco_sim.real.power import PowerDisk

SLOTS = 2
STOP_S_MAX = 8.0
REQUEST_TIMEOUT_S = 1.0
TAIL_LINES = 12
TRACEBACK_CHARACTERS_MAX = 300
LOOPBACK = "127.0.0.1"
RUN_VARIABLE = "PDSIM_PLAY"
"""The environment variable that marks a run's processes. Its value is the run's directory."""

_MARGIN = re.compile(r"^ +[+|] ", re.MULTILINE)
"""Matches the margin that Python prints before each line of an exception group's traceback."""
_TRACEBACK = re.compile(r"(Exception Group )?Traceback \(most recent call last\):")


@dataclass(frozen=True, slots=True)
class Launch:
    """The arguments of Python that start a daemon, and the environment that replaces our own."""

    arguments: tuple[str, ...] = ("-m", "peerdisco")
    environment: dict[str, str] | None = None


class Daemon:
    """The daemon process of one node in a real cluster.

    Args:
        name: The node's name in schedules, such as "n1".
        host: The node's network namespace; None for loopback.
        disk: The file system for its data; None for an ordinary directory.
        options: Further options of its command line, which override the usual ones.
    """

    def __init__(
        self,
        name: str,
        root: Path,
        host: Host | None,
        disk: PowerDisk | None,
        options: tuple[str, ...] = (),
        launch: Launch | None = None,
    ) -> None:
        self._launch = launch or Launch()
        self._options = options
        self.name = name
        self.host = host
        self.disk = disk
        self.data = disk.directory if disk is not None else root / name
        self.log = root / f"{name}.log"
        self.is_paused = False
        self.is_powered = True
        self.has_failed_disk = False
        self.born = time.monotonic()
        peer, http = (
            (DEFAULT_PEER_PORT, DEFAULT_HTTP_PORT) if host is not None else free_ports(LOOPBACK, 2)
        )
        ip = host.address if host is not None else LOOPBACK
        self.peer_address: Address = (ip, peer)
        self.http_address: Address = (ip, http)
        self._environment = (self._launch.environment or _environment()) | {RUN_VARIABLE: str(root)}
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def is_running(self) -> bool:
        """Whether the daemon's process exists, even if it is paused."""
        return self._process is not None and self._process.poll() is None

    @property
    def pid(self) -> int | None:
        """The ID of the daemon's process, or None if it is not running."""
        return self._process.pid if self._process is not None and self.is_running else None

    def prepare(self, secret: ClusterSecret) -> None:
        """Store the cluster's secret in the data directory."""

        async def save() -> None:
            with host_machine(self.data) as machine:
                await save_secret(machine.disk, secret)

        with claim_directory(self.data):
            asyncio.run(save())

    def start(self, token: str | None = None) -> None:
        """Start the daemon's process.

        With a join token, it joins the cluster that the token names.
        """
        assert not self.is_running, f"{self.name} runs already"
        self.is_paused = False
        command = [
            *(self.host.enter() if self.host is not None else ()),
            sys.executable, *self._launch.arguments,
            "--data", str(self.data), "--name", self.name, "--slots", str(SLOTS),
            "--listen", format_address(self.peer_address),
            "--http", format_address(self.http_address),
            "--set", "movers.bytes_min=1K",  # so that the small data of a run meets movers
            *(("--join", "-") if token else ()),
            *self._options,
        ]  # fmt: skip
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(  # noqa: S603 - our own command
                command,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                env=self._environment,
                start_new_session=True,  # Ctrl-C is for the run, which then ends its daemons
            )
        assert self._process.stdin is not None
        with contextlib.suppress(BrokenPipeError), self._process.stdin as stdin:
            stdin.write(f"{token or ''}\n".encode())

    def kill(self) -> None:
        """Send SIGKILL, and wait for the process. Idempotent."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def pause(self) -> None:
        self._signal(signal.SIGSTOP)
        self.is_paused = True

    def resume(self) -> None:
        """Continue a paused daemon. Idempotent."""
        if not self.is_paused:
            return
        self.is_paused = False
        self._signal(signal.SIGCONT)

    def cut_power(self) -> None:
        """Simulate a power cut: unplug the network, kill the process, then shut down the disk.

        The network goes first, so that peers see silence instead of connection resets.
        """
        assert self.disk is not None
        if not self.is_powered:
            return
        self.is_powered = False
        if self.host is not None:
            self.host.unplug()
        if self._process is not None:
            self._process.kill()
        self.disk.cut()
        if self._process is not None:
            self._process.wait()
        if self.host is not None:
            self.host.kill_all()
        self.disk.unmount()

    def fail_disk(self) -> None:
        """Make the disk refuse all further writes and syncs, and discard its unsynced data."""
        assert self.disk is not None
        self.disk.cut()
        self.has_failed_disk = True

    def restart(self) -> None:
        """Restore power if necessary, and start the process unless it is running."""
        self.resume()
        if self.has_failed_disk:
            self.cut_power()
        if not self.is_powered:
            assert self.disk is not None
            self.disk.mount()
            self.is_powered = True
            self.has_failed_disk = False
            if self.host is not None:
                self.host.plug()
        if not self.is_running:
            self.start()

    def stop(self) -> bool:
        """Stop the daemon gracefully; return whether it exited in time and with status 0."""
        if self._process is None or not self.is_running:
            return True
        self.resume()
        self._signal(signal.SIGTERM)
        try:
            status = self._process.wait(STOP_S_MAX)
            return status == 0 and STOP_CUT_SHORT.encode() not in self.log.read_bytes()[-1000:]
        except subprocess.TimeoutExpired:
            self.kill()
            return False

    def close(self) -> None:
        """Kill the daemon and remove its data. Idempotent."""
        self.kill()
        if self.host is not None:
            self.host.kill_all()
        if self.disk is not None:
            self.disk.close()
        else:
            shutil.rmtree(self.data, ignore_errors=True)

    def ask[T](
        self, path: str, response_type: type[T], context: ssl.SSLContext | None, token: str
    ) -> T:
        """Send one GET request to this node and decode the response. Raises OSError on failure."""
        headers = {"Authorization": f"Bearer {token}"} if token else {}
        connection = Connection(self.http_address, context)
        try:
            response = connection.exchange("GET", path, b"", headers, REQUEST_TIMEOUT_S)
            body = response.read()
            if response.status != HTTPStatus.OK:
                raise ConnectionError(f"{self.name} responds with {response.status}")
            return msgspec.json.decode(body, type=response_type)
        except (*NETWORK_ERRORS, msgspec.MsgspecError) as error:
            raise ConnectionError(f"{self.name}: {error}") from error
        finally:
            connection.close()

    def descendants(self) -> list[Descendant]:
        return (
            descendants(self._process.pid) if self._process is not None and self.is_running else []
        )

    def quiet_s(self) -> float:
        """Return the seconds since the daemon's last log line.

        A daemon logs just before it exits, so this also tells when it exited.
        """
        return time.time() - self.log.stat().st_mtime

    def tail(self) -> str:
        with contextlib.suppress(OSError):
            return "\n".join(self.log.read_text(errors="replace").splitlines()[-TAIL_LINES:])
        return ""

    def tracebacks(self) -> list[str]:
        """List the unhandled exceptions in the log, each with the place where it was raised."""
        try:
            text = self.log.read_text(errors="replace")
        except OSError:
            return []
        lines = _MARGIN.sub("", text).splitlines()
        exceptions = []
        for index, line in enumerate(lines):
            if not _TRACEBACK.match(line):
                continue
            rest = list(itertools.takewhile(_is_traceback_body, lines[index + 1 :]))
            places = [part.strip() for part in rest if part.startswith("  File")]
            ours = [place for place in places if "peerdisco" in place]
            error = lines[index + 1 + len(rest) : index + 2 + len(rest)]
            exceptions.append(
                " | ".join([*error, *(ours or places)[-1:]])[:TRACEBACK_CHARACTERS_MAX]
            )
        return exceptions

    def _signal(self, number: signal.Signals) -> None:
        assert self._process is not None
        self._process.send_signal(number)


def _environment() -> dict[str, str]:
    """Return our environment without peerdisco's settings, for starting a daemon."""
    return {key: value for key, value in os.environ.items() if not key.startswith("PEERDISCO")}


def _is_traceback_body(line: str) -> bool:
    """Return True if a line belongs to a traceback's body, and is not its final error line."""
    return not line or line[0] == " "
