"""Faults for the processes below real daemons: who is hit, and that nothing of theirs stays."""

import os
import random
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

from peerdisco.client.errors import NotFound, Unavailable
from peerdisco.messages import JobSpec
from peerdisco_sim.real import workload
from peerdisco_sim.real.abilities import Abilities
from peerdisco_sim.real.cluster import RealCluster
from peerdisco_sim.real.daemons import RUN_VARIABLE, Daemon
from peerdisco_sim.real.descendants import Descendant, descendants, end_marked, find_marked, send
from peerdisco_sim.real.draw import WORKER_WEIGHTS, draw_schedule
from peerdisco_sim.real.inflict import RealInjector
from peerdisco_sim.real.targets import NotNow, RealTargetResolver
from peerdisco_sim.real.workload import Clients
from peerdisco_sim.run.schedule import Fault

pytestmark = [
    pytest.mark.ci,
    pytest.mark.skipif(sys.platform != "linux", reason="this machine has no /proc"),
]

TREE = "sh -c 'sleep 61 & sleep 62' & wait"
"""A process that starts one, which starts two."""


def eventually(holds):
    for _ in range(1000):
        if holds():
            return
        time.sleep(0.005)
    raise AssertionError("not within 5 s")


@pytest.fixture
def tree(tmp_path):
    """What stands for a daemon with its workers."""
    environment = os.environ | {RUN_VARIABLE: str(tmp_path)}
    process = subprocess.Popen(["/bin/sh", "-c", TREE], env=environment, start_new_session=True)
    try:
        eventually(lambda: len(descendants(process.pid)) == 3)
        yield process
    finally:
        with suppress(ProcessLookupError):  # the test has ended them all
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def test_processes_are_found_at_their_depth(tree):
    found = descendants(tree.pid)
    assert [one.depth for one in found] == [1, 2, 2]
    assert [one.parent for one in found] == [tree.pid, found[0].pid, found[0].pid]
    assert descendants(found[1].pid) == []


def test_reused_pid_is_not_signalled(
    tree,
):
    one = descendants(tree.pid)[1]
    send(Descendant(one.pid, one.parent + 1, one.depth), signal.SIGKILL)
    send(Descendant(1 << 22, one.parent, one.depth), signal.SIGKILL)
    assert len(descendants(tree.pid)) == 3
    send(one, signal.SIGKILL)
    eventually(lambda: one not in descendants(tree.pid))


@pytest.mark.quick
def test_orphaned_descendants_of_a_daemon_are_found(tree, tmp_path):
    cluster = RealCluster(tmp_path, None, Abilities("--loopback", "--loopback"))
    assert len(cluster.processes()) == 4
    assert cluster.processes("PDSIM_TASK=1") == {}
    middle = descendants(tree.pid)[0]
    send(middle, signal.SIGKILL)
    tree.kill()
    tree.wait()
    eventually(lambda: sorted(cluster.processes().values()) == ["sleep 61", "sleep 62"])
    assert find_marked(f"{RUN_VARIABLE}={tmp_path}/other") == {}
    end_marked(f"{RUN_VARIABLE}={tmp_path}")
    eventually(lambda: not cluster.processes())


def injector_of(tree, root, may_end=True):
    abilities = Abilities("--loopback", "--loopback")
    cluster = RealCluster(root, None, abilities)
    cluster.daemons = {"n1": Daemon("n1", root, None, None)}
    cluster.daemons["n1"]._process = tree
    draws = random.Random(1)
    targets = RealTargetResolver(cluster, str, draws)
    return RealInjector(cluster, abilities, targets, lambda *_: None, draws, lambda: may_end)


def test_worker_faults_hit_every_depth_but_never_the_daemon(tree, tmp_path, monkeypatch):
    hit: list[tuple[int, signal.Signals]] = []
    monkeypatch.setattr(
        "peerdisco_sim.real.inflict.send", lambda one, number: hit.append((one.depth, number))
    )
    injector = injector_of(tree, tmp_path)
    for _ in range(60):
        injector.inflict(Fault(1.0, "worker_kill", "n1"))
    assert {depth for depth, _ in hit} == {1, 2}
    assert {number for _, number in hit} == {signal.SIGKILL}
    assert injector.depths.total() == 60
    assert min(injector.depths.values()) > 15


def test_hung_worker_is_resumed_by_the_recovery_phase(tree, tmp_path, monkeypatch):
    injector = injector_of(tree, tmp_path)
    monkeypatch.setattr(Daemon, "restart", lambda _: None)

    def stopped():
        states = [Path(f"/proc/{one.pid}/stat").read_text() for one in descendants(tree.pid)]
        return sum(state.rpartition(")")[2].split()[0] == "T" for state in states)

    injector.inflict(Fault(1.0, "worker_hang", "n1"))
    eventually(lambda: stopped() == 1)
    injector.heal()
    eventually(lambda: stopped() == 0)


@pytest.mark.quick
def test_worker_kills_per_job_stay_below_the_attempt_limit(tree, tmp_path):
    [attempts_max] = [JobSpec("j", "", (), (), 0, "").attempts_max]
    assert attempts_max - 1 == workload.PROCESSES_LOST_MAX
    clients = Clients(RealCluster, 1, lambda *_: None)
    clients._running = {"older": 1, "newer": 0}
    assert [clients.may_lose_process() for _ in range(4)] == [True, True, False, False]
    with pytest.raises(NotNow, match="as many processes as a single task may"):
        injector_of(tree, tmp_path, may_end=False).inflict(Fault(1.0, "worker_kill", "n1"))
    assert len(descendants(tree.pid)) == 3


@pytest.mark.quick
@pytest.mark.parametrize(
    ("error", "rules"),
    [(NotFound(404, "no such blob"), ["result not there"]), (Unavailable("no replica"), [])],
)
def test_results_of_a_ready_job_may_be_out_of_reach_but_not_missing(error, rules):
    failed, errors = [], [error]

    def read():
        if errors:
            raise errors.pop()
        return Counter(word=1)

    clients = Clients(RealCluster, 1, lambda rule, _: failed.append(rule))
    clients._judge_results("j", read, Counter(word=1))
    assert rules == failed


def test_generated_schedules_kill_workers_frequently():
    for seed in range(1, 20):
        faults = draw_schedule(seed, 5, 60.0).faults
        assert list(faults) == sorted(faults, key=lambda fault: fault.at)
        assert sum(fault.kind in WORKER_WEIGHTS for fault in faults) >= 15
