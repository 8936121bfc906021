"""A run that is interrupted before, during and after each change ends like an undisturbed run."""

import os
import shutil
import signal
import subprocess
import sys
from io import BytesIO
from pathlib import Path

import pytest

import peerdisco
from tests.peerdisco.end_to_end.conftest import forked_daemons, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

PROGRAMS = Path(__file__).with_name("programs")
KMEANS = Path(__file__).parents[4] / "examples/kmeans.py"
REFILLED = "[('be', 4), ('not', 2), ('or', 2), ('to', 4)]\n3998000\n1\n"
NODE_FAULTS = os.environ.get("CRASH_POINTS", "01-2-announced,02-3-applied")
"""The points at which a whole node fails. `CRASH_POINTS=all` takes several minutes."""


@pytest.fixture(scope="module")
def daemons(tmp_path_factory):
    options = ["--slots", "1"]
    for setting in ("user_pause_s", "user_pause_max_s"):
        options += ["--set", f"coordination.scheduler.{setting}=0.01"]
    with forked_daemons(tmp_path_factory.mktemp("daemons"), 3, options) as started:
        yield {node.name: node for node in started}


@pytest.fixture
def cluster(daemons):
    return peerdisco.connect(",".join(node.http for node in daemons.values()))


def start_crashing(cluster, program, argument, folder, files=(), **env):
    env["CRASH_FOLDER"] = str(folder)
    return peerdisco.run_program(
        program, [argument], peer=cluster, files=files, env=env, retries=99
    )


def test_a_program_using_tags_jobs_and_maps_survives_a_crash_at_every_step(
    cluster, finish, tmp_path
):
    peerdisco.DDFS(cluster).push("words", [BytesIO(b"stale")])
    run = finish(start_crashing(cluster, PROGRAMS / "refill.py", "words", tmp_path))
    assert (run.status, run.stdout) == (0, REFILLED), run.stderr
    assert (run.attempts, len(run.jobs)) == (1 + 3 * 4, 2)


@pytest.mark.parametrize("table", ["tag://orders", "file://{}/orders/"])
def test_table_writes_apply_once_despite_a_crash_at_every_step(cluster, finish, tmp_path, table):
    pytest.importorskip("duckdb")
    moment = "" if NODE_FAULTS == "all" else "applied"
    table = table.format(tmp_path)
    run = finish(
        start_crashing(cluster, PROGRAMS / "load.py", table, tmp_path, CRASH_MOMENT=moment)
    )
    assert (run.status, run.stdout) == (0, "[1, 2, 4, 5, 6, 7, 8, 9, 300]\n"), run.stderr
    assert run.attempts == 1 + len(run.jobs) * (1 if moment else 3)


def fail_nodes(run, daemons, folder, *, pauses):
    """Kill or pause the run's node at each point, and bring the node back after the restart."""

    def waiting_points():
        return sorted(point for point in folder.glob("??-?-*") if point.read_text())

    def fail_node(point):
        attempts = run.details().attempts
        node = daemons[run.status().attempts[0].node]
        os.kill(node.pid, signal.SIGSTOP if pauses else signal.SIGKILL)
        try:
            wait_until(lambda: run.details().attempts > attempts, "the restart")
            # The program of a paused node is still alive, and continues through the other nodes.
            point.write_text("")
        finally:
            if pauses:
                os.kill(node.pid, signal.SIGCONT)
            else:
                node.kill()
                node.start()
        for daemon in daemons.values():
            daemon.wait_ready(members=3)

    while not run.done():
        wait_until(lambda: waiting_points() or run.done(), "the next point")
        for point in waiting_points():
            if NODE_FAULTS == "all" or point.name in NODE_FAULTS:
                fail_node(point)
            point.write_text("")


def test_a_paused_node_does_not_repeat_changes_when_it_wakes(cluster, daemons, finish, tmp_path):
    peerdisco.DDFS(cluster).push("paused", [BytesIO(b"stale")])
    started = start_crashing(cluster, PROGRAMS / "refill.py", "paused", tmp_path, CRASH_WAITS="1")
    fail_nodes(started, daemons, tmp_path, pauses=True)
    run = finish(started)
    assert (run.status, run.stdout, len(run.jobs)) == (0, REFILLED, 2), run.stderr
    assert run.attempts >= 3
    assert cluster.tag("paused").entries == 1


def test_the_kmeans_example_continues_on_other_nodes(cluster, daemons, finish, tmp_path):
    environment = {**os.environ, "PEERDISCO": daemons["node-1"].http}
    expected = subprocess.check_output([sys.executable, KMEANS], env=environment, text=True)
    shutil.copy(PROGRAMS / "crash_points.py", tmp_path)
    program = tmp_path / "watched.py"
    program.write_text("import crash_points\nexec(open('kmeans.py').read())")
    example = shutil.copy(KMEANS, tmp_path)
    started = start_crashing(cluster, program, "", tmp_path, [example], CRASH_WAITS="1")
    fail_nodes(started, daemons, tmp_path, pauses=False)
    run = finish(started)
    assert (run.status, run.stdout, len(run.jobs)) == (0, expected, 3), run.stderr
    assert run.attempts >= 3
