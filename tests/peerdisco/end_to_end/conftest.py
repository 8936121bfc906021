"""Real daemons: a cluster of three that all tests share, and nodes of single tests."""

import json
import os
import subprocess
import time
from contextlib import suppress
from tempfile import TemporaryFile

import pytest

from peerdisco.client import Cluster
from peerdisco.client.target import parse_target
from peerdisco.client.transport.session import Session
from peerdisco.demo.nodes import DaemonProcess, daemons
from tests.peerdisco.end_to_end import forks

WAIT_S = 60.0
NORMAL_PRIORITY = ("--set", "execution.niceness=0")
"""In a container, other test processes would starve tasks that run at the default niceness."""


class CommandLine:
    """Runs `peerdisco` in a process."""

    def __call__(self, *arguments, peer="", code=0, stdin=""):
        """Run a command to its end and check its exit code."""
        environment = {k: v for k, v in os.environ.items() if not k.startswith("PEERDISCO")}
        environment |= {"PEERDISCO": peer} if peer else {}
        with TemporaryFile() as stdout, TemporaryFile() as stderr:
            process = forks.start(arguments, environment, stdout, stderr)
            try:
                with suppress(BrokenPipeError), process.stdin as pipe:
                    pipe.write(stdin if isinstance(stdin, bytes) else stdin.encode())
                status = process.wait(WAIT_S)
            finally:
                process.kill()
                process.wait()
            stdout.seek(0)
            stderr.seek(0)
            out, err = stdout.read().decode("latin-1"), stderr.read().decode()
        assert code is None or status == code, f"exit code {status}: {err}"
        return subprocess.CompletedProcess(process.args, status, out, err)

    def json(self, *arguments, peer):
        """The JSON output of a command."""
        return json.loads(self(*arguments, "--json", peer=peer).stdout)


class ForkedDaemon(DaemonProcess):
    """A daemon that starts without importing; see `forks.py`."""

    priority_options = NORMAL_PRIORITY

    def _launch(self, arguments, environment, log):
        return forks.start([*self.priority_options, *arguments], environment, log, log)


def forked_daemons(root, count, options=()):
    """A cluster of a test's own, stopped at the end of the block."""
    return daemons(root, count, options, ForkedDaemon)


class Nodes:
    """Starts nodes for a single test."""

    def __init__(self, root):
        self.root = self._logs = root
        self._started: list[DaemonProcess] = []

    def __call__(self, name, *options, join=None, wait=True, fork=True):
        """Start a node; with `wait`, until it is ready; without `fork`, in a new interpreter."""
        node = (ForkedDaemon if fork else DaemonProcess)(self.root, name, options)
        self._started.append(node)
        if self.root != self._logs and not node.log.is_symlink():
            # A test has moved the nodes to a disk that it fills, where a log would lose its end.
            node.log.symlink_to(self._logs / node.log.name)
        node.start(join)
        if wait:
            node.wait_ready()
        return node

    def stop(self):
        """Stop all."""
        for node in self._started:
            node.stop()


def client(node):
    """A client of that node, with connections of its own."""
    return Cluster(Session(parse_target(node.http)))


def wait_until(condition, what, timeout_s=WAIT_S):
    """Wait until a condition holds in other processes."""
    deadline = time.monotonic() + timeout_s
    while True:
        asked = time.monotonic()
        if condition():
            return
        now = time.monotonic()
        assert now < deadline, f"not within {timeout_s:.0f} s: {what}"
        time.sleep(min(0.05 + 3 * (now - asked), 0.5))  # some conditions run a command


@pytest.fixture(scope="package")
def three(tmp_path_factory):
    """A cluster of three nodes, which tests must not damage. Each has its own interpreter."""
    with daemons(tmp_path_factory.mktemp("three"), 3, ("--slots", "2", *NORMAL_PRIORITY)) as nodes:
        yield nodes


@pytest.fixture
def cluster(three):
    """A client of the three nodes."""
    connected = client(three[0])
    yield connected
    connected.session.close()


@pytest.fixture
def nodes(tmp_path):
    """Nodes of the test's own, stopped at its end."""
    started = Nodes(tmp_path)
    yield started
    started.stop()


@pytest.fixture(scope="session")
def peerdisco():
    """The command line."""
    return CommandLine()


@pytest.fixture
def connect_to():
    """Makes clients."""
    made: list[Cluster] = []

    def connect(node):
        made.append(client(node))
        return made[-1]

    yield connect
    for connected in made:
        connected.session.close()


@pytest.fixture(scope="session")
def until():
    """Waits until a condition holds in other processes."""
    return wait_until
