"""Starting, joining, restarting and stopping nodes."""

import contextlib
import http.client
import os
import signal
import socket
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from peerdisco import DDFS, Job
from peerdisco.client import Cluster
from peerdisco.demo.nodes import DaemonProcess, join_token_of
from peerdisco.security.tokens import parse_token

Connect = Callable[[DaemonProcess], Cluster]
Until = Callable[..., None]
WAIT_S = 60


def computes(line, params):
    while True:
        pass
    yield 0, 0


def computes_in_c(line, params):
    yield 0, sum(range(1 << 60))


def children(pid):
    """The living child processes of a process."""
    found = []
    for entry in Path("/proc").iterdir():
        with contextlib.suppress(OSError, ValueError, IndexError):
            stat = (entry / "stat").read_text().rpartition(")")[2].split()
            if int(stat[1]) == pid and stat[0] != "Z":
                found.append(int(entry.name))
    return found


def is_running(pid):
    """Whether a process is alive and not a zombie."""
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    return False


needs_proc = pytest.mark.skipif(
    not Path("/proc/self/stat").exists(), reason="needs /proc to find processes"
)


def test_nodes_join_by_token_and_status_says_which_losses_they_survive(
    nodes, peerdisco, connect_to, until, tmp_path
):
    """By `--join TOKEN` and `--join-file`; a restarted node finds the others again."""
    first = nodes("first")
    assert (
        "cannot survive the loss of one: add 2 nodes" in peerdisco("status", peer=first.http).stdout
    )

    command = peerdisco("token", "join", peer=first.http).stdout.strip()
    token = command.removeprefix("peerdisco --join ")
    assert token.startswith("pd1.")
    assert f"@127.0.0.1:{first.peer_port}" in token
    second = nodes("second", "--join", token, fork=False)
    second.wait_ready(members=2)
    if sys.platform == "linux":
        arguments = Path(f"/proc/{second.pid}/cmdline").read_text()  # as every user may
        assert parse_token(token, "pd1").grant not in arguments
    assert "add 1 node to be safe" in peerdisco("status", peer=second.http).stdout

    # Names are as good as addresses, in a token and to advertise.
    kept = tmp_path / "join"
    kept.write_text(command.replace("127.0.0.1", "localhost") + "\n")
    third = nodes("third", "--advertise", "localhost", "--join-file", str(kept))
    for node in (first, second, third):
        node.wait_ready(members=3)
        status = partial(peerdisco, "status", peer=node.http)
        until(lambda status=status: "can lose 1 of them" in status().stdout, "copies are made")
        rows = peerdisco.json("nodes", peer=node.http)
        assert ["first", "second", "third"] == sorted(row["name"] for row in rows)
        assert {"alive"} == {row["state"] for row in rows}
        assert [node.name] == [row["name"] for row in rows if row["me"]]

    DDFS(connect_to(third)).tag("kept", ["raw://it"])
    before = connect_to(third).status().facts.node
    assert third.stop() == 0
    third.start()
    third.wait_ready(members=3)
    assert before == connect_to(third).status().facts.node
    assert [["raw://it"]] == DDFS(connect_to(third)).urls("kept")
    # An expired or used token in a unit file does not keep a member from its own cluster.
    assert second.stop() == 0
    second.start()
    second.wait_ready(members=3)


@pytest.mark.slow
def test_a_member_starts_with_its_old_join_file_after_the_secret_has_changed(nodes, tmp_path):
    """Also before the node that the token names."""
    first = nodes("first")
    (tmp_path / "join").write_text(join_token_of(first))
    second = nodes("second", "--join-file", str(tmp_path / "join"))
    second.wait_ready(members=2)
    for node in (first, second):
        node.stop()
        (node.root / "identity/cluster.secret").write_text("5a" * 32 + "\n")
    second.start()
    second.wait_ready()
    first.start()
    second.wait_ready(members=2)


def test_a_node_responds_to_the_name_of_its_machine_and_to_no_other(nodes):
    node = nodes("alone")

    def status(host):
        with contextlib.closing(http.client.HTTPConnection(node.http)) as connection:
            connection.request("GET", "/disco/version", headers={"Host": host})
            return connection.getresponse().status

    assert (200, 403) == (status(socket.gethostname()), status("elsewhere.example"))


def test_a_restarted_node_has_its_identity_data_and_finished_jobs(nodes, connect_to):
    node = nodes("alone")
    cluster = connect_to(node)
    before = cluster.status().facts
    job = Job("short", cluster).run(input=["raw://x"], map=lambda line, params: [(line, 1)])
    results = list(job.wait(timeout=30))
    DDFS(cluster).tag("kept", ["raw://it"])
    node.kill()
    node.start()
    node.wait_ready()
    cluster = connect_to(node)
    assert (before.cluster, before.node) == (
        cluster.status().facts.cluster,
        cluster.status().facts.node,
    )
    assert [["raw://it"]] == DDFS(cluster).urls("kept")
    assert "ready" == cluster.job(job.name).state.value
    assert results == list(Job(job.name, cluster).wait(timeout=30))


@needs_proc
@pytest.mark.parametrize("work", [computes, computes_in_c])
def test_workers_do_not_survive_their_node(nodes, connect_to, until, work):
    """Not even if the user's code computes without a pause or holds the interpreter lock."""
    node = nodes("killed", "--slots", "1")
    job = Job("busy", connect_to(node)).run(input=["raw://x"], map=work)
    until(lambda: job.status().stages[0].running, "the map runs")
    workers = children(node.pid)
    assert workers
    node.kill()
    until(lambda: not any(map(is_running, workers)), "the workers end")


@needs_proc
def test_sigterm_stops_a_node_even_while_a_job_runs(nodes, connect_to, until):
    node = nodes("stopped", "--slots", "1")
    job = Job("busy", connect_to(node)).run(input=["raw://x"], map=computes)
    until(lambda: job.status().stages[0].running, "the map runs")
    workers = children(node.pid)
    assert node.process is not None
    with socket.create_connection(("127.0.0.1", node.http_port)) as waiting:
        question = f"GET /api/v1/jobs/{job.name}?since=99999&wait_s=30 HTTP/1.1"
        waiting.sendall(f"{question}\r\nHost: {node.http}\r\n\r\n".encode())
        os.kill(node.pid, signal.SIGTERM)
        assert node.process.wait(WAIT_S) == 0
    until(lambda: not any(map(is_running, workers)), "the workers end")
    assert "Traceback" not in node.log.read_text()


def test_a_second_signal_stops_a_node_at_once(nodes):
    node = nodes("impatient")
    assert node.process is not None
    os.kill(node.pid, signal.SIGTERM)
    os.kill(node.pid, signal.SIGINT)
    assert 0 == node.process.wait(WAIT_S), "service managers would report a failure"
    assert (node.root / "metadata" / "log.sqlite-wal").exists(), "it took its time to tidy up"


@pytest.mark.slow
def test_a_node_that_restarts_alone_finds_its_cluster_later(nodes, until):
    first = nodes("first")
    second = nodes("second", join=join_token_of(first))
    for node in (first, second):
        node.kill()
    second.start()
    # It knocks at a door behind which nobody is yet.
    told = "runs in a cluster of 2 nodes, 1 of which has not responded yet"
    until(lambda: told in second.log.read_text(), "it says who is missing")
    first.start()
    for node in (first, second):
        node.wait_ready(members=2)
