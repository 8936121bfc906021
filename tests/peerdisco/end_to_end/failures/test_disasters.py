"""Disasters on three real nodes, which end by following what the commands print."""

import re
import shlex
import shutil
import subprocess
import time
from io import BytesIO

import pytest

from peerdisco import DDFS, Job, result_iterator
from peerdisco.demo.nodes import join_token_of
from peerdisco.host.free_ports import free_ports
from tests.peerdisco.end_to_end.conftest import forked_daemons, wait_until

pytestmark = pytest.mark.slow

TASKS = 6


def wait_for_gate(line, gate):
    while line != "0" and not gate.exists():
        time.sleep(0.1)
    yield line, 1


@pytest.fixture
def machines(tmp_path, connect_to):
    with forked_daemons(tmp_path, 3, ("--slots", "2")) as nodes:
        cluster = connect_to(nodes[0])
        DDFS(cluster).push("orders", [(BytesIO(b"monday"), "monday")])
        wait_until_safe(cluster)
        yield nodes


def wait_until_safe(cluster):
    wait_until(lambda: cluster.status().verdict.can_lose, "the cluster can lose a node", 60.0)


def read_orders(cluster):
    return sorted(file.read() for file in DDFS(cluster).pull("orders"))


def start_refused(node, code=78):
    """Start a node that must refuse to run, and return its last words."""
    node.start()
    assert node.process.wait(30) == code
    return node.tail()


def follow_advice(advice, node, helper, peerdisco):
    subprocess.run(shlex.split(re.search(r"mv .*", advice)[0]), check=True)
    peerdisco(*shlex.split(re.search(r"recover \w.*", advice)[0]), peer=helper.http, stdin="y\n")
    node.start(join_token_of(helper))


@pytest.mark.ci("snapshot")
@pytest.mark.parametrize("damage", ["snapshot", "deleted", "main file deleted", "corrupt"])
def test_a_node_that_has_lost_writes_rejoins_as_a_new_node(machines, damage, peerdisco, connect_to):
    first, victim, absent = machines
    cluster = connect_to(first)
    victim.kill()
    snapshot = shutil.copytree(victim.root / "metadata", victim.root.with_name("snapshot"))
    victim.start()
    victim.wait_ready()
    absent.kill()
    DDFS(cluster).push("orders", [(BytesIO(b"tuesday"), "tuesday")])
    metadata = victim.root / "metadata"
    if damage == "corrupt":
        victim.stop()
        data = (metadata / "log.sqlite").read_bytes()
        (metadata / "log.sqlite").write_bytes(data[:4096].ljust(len(data), b"x"))
    elif damage == "main file deleted":
        victim.kill()
        (metadata / "log.sqlite").unlink()
    else:
        victim.kill()
        shutil.rmtree(metadata)
        if damage == "snapshot":
            snapshot.rename(metadata)
    absent.start()
    absent.wait_ready()

    code = 78 if damage in ("snapshot", "deleted") else 1
    start_refused(victim, code)  # A service manager may restart the node, which must refuse again.
    follow_advice(start_refused(victim, code), victim, first, peerdisco)
    wait_until_safe(cluster)
    peerdisco("status", "--check", peer=first.http)
    first.kill()
    assert read_orders(connect_to(absent)) == [b"monday", b"tuesday"]


@pytest.mark.ci
def test_one_command_continues_a_job_and_repeats_no_forgotten_run(
    machines, tmp_path, peerdisco, connect_to
):
    survivor, *lost = machines
    cluster = connect_to(survivor)
    gate = tmp_path / "go"
    runs = tmp_path / "runs"
    (program := tmp_path / "load.py").write_text(f"open({str(runs)!r}, 'a').write('run ')")
    inputs = [f"raw://{number}" for number in range(TASKS)]
    job = Job("kept", cluster).run(input=inputs, map=wait_for_gate, params=gate, max_cores=1)
    wait_until(lambda: job.status().stages[0].done >= 1, "the first map is done")
    cluster.schedules.add("load", program, when="orders")
    cluster.schedules.trigger("load", wait=True)
    done_before = runs.read_text()
    # The survivor knows that a run is due, but misses the run itself.
    DDFS(cluster).push("orders", [(BytesIO(b"tuesday"), "tuesday")], durability="all")
    survivor.kill()
    wait_until(lambda: runs.read_text() != done_before, "the schedule has run", 60.0)
    for node in lost:
        node.kill()
    done_before = runs.read_text()
    survivor.start()
    survivor.wait_ready()

    status = peerdisco("status", peer=survivor.http).stdout
    command = shlex.split(re.search(r"`peerdisco (recover .*?)`", status)[1])
    declined = peerdisco(*command, peer=survivor.http, stdin="n\n", code=1).stderr
    assert f"may repeat work, even appends: {job.name}" in declined
    assert "All schedules will be paused" in declined
    assert job.name in peerdisco.json(*command, "--yes", peer=survivor.http)["continued_jobs"]
    # A node refreshes the condition of its Raft groups only every few seconds.
    wait_until(
        lambda: peerdisco("status", "--check", peer=survivor.http, code=None).returncode == 0,
        "the status reports no problem",
    )
    assert "majority" not in peerdisco("status", peer=survivor.http).stdout
    gate.touch()
    assert sorted(result_iterator(job.wait(timeout=60))) == [(str(n), 1) for n in range(TASKS)]

    for node in lost:
        follow_advice(start_refused(node), node, survivor, peerdisco)
    wait_until_safe(cluster)
    assert read_orders(cluster) == [b"monday", b"tuesday"]
    assert "peerdisco recover" in cluster.schedules.show("load").paused
    assert runs.read_text() == done_before


def test_an_operator_can_accept_an_outdated_directory(machines, peerdisco, connect_to):
    node = machines[1]
    accept = ("recover", "--accept-outdated", str(node.root))
    assert "in use" in peerdisco(*accept, "--yes", code=78).stderr
    node.stop()
    snapshot = shutil.copytree(node.root, node.root.with_name("snapshot"))
    node.start()
    node.wait_ready()
    node.stop()
    shutil.rmtree(node.root)
    snapshot.rename(node.root)
    assert " ".join(accept) in start_refused(node)
    peerdisco(*accept, stdin="n\n", code=1)
    start_refused(node)
    peerdisco(*accept, stdin="y\n")
    node.start()
    node.wait_ready(members=3)
    assert read_orders(connect_to(node)) == [b"monday"]


def test_status_first_names_the_harmless_cure_for_new_addresses(machines, peerdisco, connect_to):
    first, *others = machines
    for node, port in zip(machines, free_ports("127.0.0.1", 3), strict=True):
        node.kill()
        node.peer_port = port
    first.start()
    first.wait_ready()
    status = peerdisco("status", peer=first.http).stdout
    assert status.index("peerdisco token join") < status.index("peerdisco recover")
    for node in others:
        node.start(join_token_of(first))
    wait_until_safe(connect_to(first))
    assert not connect_to(first).status().facts.former_address
