"""Real daemons: a cluster of three that all tests share, and nodes of single tests."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time

import pytest

from peerdisco.client import Cluster
from peerdisco.client.target import parse_target
from peerdisco.client.transport.session import Session
from peerdisco.demo.nodes import DaemonProcess, daemons

WAIT_S = 60.0


class CommandLine:
    """Runs `peerdisco` in a process."""

    def __call__(self, *arguments, peer="", code=0, stdin=""):
        """Run a command to its end and check its exit code."""
        environment = {k: v for k, v in os.environ.items() if not k.startswith("PEERDISCO")}
        done = subprocess.run(
            [sys.executable, "-m", "peerdisco", *arguments],
            capture_output=True,
            input=stdin if isinstance(stdin, bytes) else stdin.encode(),
            env={**environment, **({"PEERDISCO": peer} if peer else {})},
            timeout=60,
            check=False,
        )
        out, err = done.stdout.decode("latin-1"), done.stderr.decode()
        assert code is None or done.returncode == code, f"exit code {done.returncode}: {err}"
        return subprocess.CompletedProcess(done.args, done.returncode, out, err)

    def json(self, *arguments, peer):
        """The JSON output of a command."""
        return json.loads(self(*arguments, "--json", peer=peer).stdout)


class Nodes:
    """Starts nodes for a single test."""

    def __init__(self, root):
        self.root = root
        self._started: list[DaemonProcess] = []

    def __call__(self, name, *options, join=None, wait=True):
        """Start a node; with `wait`, until it is ready."""
        node = DaemonProcess(self.root, name, options)
        self._started.append(node)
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
    while not condition():
        assert time.monotonic() < deadline, f"not within {timeout_s:.0f} s: {what}"
        time.sleep(0.05)


@pytest.fixture(scope="package")
def three(tmp_path_factory):
    """A cluster of three nodes, which tests must not damage."""
    with daemons(tmp_path_factory.mktemp("three"), 3, ("--slots", "2")) as nodes:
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
