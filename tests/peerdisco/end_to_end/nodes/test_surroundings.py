"""Nodes and commands with closed streams, without a terminal, and behind a proxy."""

import fcntl
import os
import signal
import subprocess
import sys
import termios
import time
from collections.abc import Callable

import pytest

from peerdisco import Job, result_iterator
from peerdisco.client import Cluster
from peerdisco.demo.nodes import DaemonProcess, join_token_of

pytestmark = pytest.mark.slow

Connect = Callable[[DaemonProcess], Cluster]
WAIT_S = 60
ALL = "<&- >&- 2>&-"


PROGRAM = """
from peerdisco import Job, result_iterator

def map(line, params):
    yield line, 1

if __name__ == "__main__":
    job = Job().run(input=["raw://one"], map=map)
    print(list(result_iterator(job.wait(show=True))))
"""


def environment(**more):
    return {**{k: v for k, v in os.environ.items() if not k.startswith("PEERDISCO")}, **more}


def by_shell(shell, words, **more):
    """Run Python with these arguments in a shell command, such as `nohup {} >&-`."""
    script = "exec " + shell.format('"$@"')
    return subprocess.run(
        ["sh", "-c", script, "sh", sys.executable, *words],
        env=environment(**more),
        capture_output=True,
        check=False,
    )


class Started(DaemonProcess):
    """A node started by a shell."""

    def start_by(self, shell, terminal=None):
        """See `by_shell`; with a terminal, the node is what the shell in it runs."""
        words = [
            sys.executable, "-m", "peerdisco", "--data", str(self.root), "--name", self.name,
            "--listen", f"127.0.0.1:{self.peer_port}", "--http", self.http, "--slots", "1",
        ]  # fmt: skip

        def take_terminal():
            signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup
            if terminal is not None:
                fcntl.ioctl(terminal, termios.TIOCSCTTY, 0)

        self.process = subprocess.Popen(
            ["sh", "-c", "exec " + shell.format('"$@"'), "sh", *words],
            stdin=terminal,
            stdout=terminal,
            stderr=terminal,
            env=environment(),
            start_new_session=True,
            preexec_fn=take_terminal,
        )
        if terminal is not None:
            os.close(terminal)


@pytest.fixture
def node(tmp_path):
    node = Started(tmp_path, "node")
    yield node
    node.stop()


def lines(line, params):
    yield line, 1


@pytest.mark.parametrize("closed", ["2>&-", ALL])
def test_a_node_runs_with_closed_streams(node, connect_to, closed):
    node.start_by("{} " + closed)
    node.wait_ready()
    if sys.platform == "linux":
        for number in range(3):
            behind = os.readlink(f"/proc/{node.pid}/fd/{number}")
            assert "socket" not in behind, "what a library tells descriptor 2 would go there"
            assert str(node.root) not in behind
    job = Job("lines", connect_to(node)).run(input=["raw://one"], map=lines)
    assert [("one", 1)] == list(result_iterator(job.wait(timeout=30)))
    assert 0 == node.stop()


def test_commands_and_programs_work_with_closed_streams(three, tmp_path):
    program = tmp_path / "program.py"
    program.write_text(PROGRAM)
    for closed, words in (
        (">&-", ["-m", "peerdisco", "version"]),
        ("2>&-", ["-m", "peerdisco", "status"]),
        (ALL, ["-m", "peerdisco", "ddfs", "push", "surroundings", str(program)]),
        ("<&-", ["-m", "peerdisco", "ddfs", "cat", "surroundings"]),
        (">&-", ["-m", "peerdisco", "ddfs", "cat", "surroundings"]),
        ("2>&-", [str(program)]),
        (ALL, [str(program)]),
    ):
        done = by_shell("{} " + closed, words, PEERDISCO=three[0].http)
        assert 0 == done.returncode, (words, done.stderr)
        assert bool(done.stdout) is (" >&-" not in f" {closed}"), words


def test_a_closed_input_is_not_an_empty_one(three, tmp_path):
    join = ["--data", str(tmp_path / "node"), "--join", "-"]
    for words in (["ddfs", "push", "surroundings:none", "-"], join):
        done = by_shell("{} <&-", ["-m", "peerdisco", *words], PEERDISCO=three[0].http)
        assert done.returncode
        assert b"standard input is closed" in done.stderr


def test_a_closed_terminal_stops_its_node_cleanly(node):
    """The signal comes from the shell and from the system."""
    terminal, inside = os.openpty()
    node.start_by("{}", inside)
    node.wait_ready()
    os.close(terminal)
    assert node.process is not None
    assert 0 == node.process.wait(WAIT_S)
    assert [] == list(node.root.glob("metadata/*-wal")), "the stores were not closed"


@pytest.mark.parametrize("signals", ["TERM HUP", "HUP TERM", "HUP HUP"])
def test_a_hang_up_does_not_interrupt_a_stop(node, signals):
    node.start_by("{}")
    node.wait_ready()
    for name in signals.split():
        os.kill(node.pid, signal.Signals[f"SIG{name}"])
    assert node.process is not None
    assert 0 == node.process.wait(WAIT_S)
    assert [] == list(node.root.glob("metadata/*-wal")), "the stores were not closed"


def test_under_nohup_a_node_survives_its_terminal(node):
    node.start_by("nohup {}")
    node.wait_ready()
    os.kill(node.pid, signal.SIGHUP)
    time.sleep(1)
    assert node.is_ready()
    assert 0 == node.stop()


def test_requests_between_nodes_and_clients_bypass_proxies(nodes, monkeypatch, tmp_path):
    """The proxy is unreachable. Inputs from the web use it, see `test_proxies.py`."""
    for name in ("http_proxy", "https_proxy", "all_proxy"):
        monkeypatch.setenv(name, "http://127.0.0.1:1")
    monkeypatch.delenv("no_proxy", raising=False)
    monkeypatch.delenv("NO_PROXY", raising=False)
    first = nodes("first")
    nodes("second", join=join_token_of(first)).wait_ready(members=2)
    program = tmp_path / "program.py"
    program.write_text(PROGRAM)
    done = by_shell("{}", [str(program)], PEERDISCO=first.http)
    assert b"[('one', 1)]\n" == done.stdout, done.stderr
