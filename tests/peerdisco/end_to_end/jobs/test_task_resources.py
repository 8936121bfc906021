"""What tasks with `cpus`, `gpus` and `memory` find in their processes, and what nodes show.

The GPUs are only declared.
"""

import math
import os
import subprocess
import sys
import time
from pathlib import Path
from urllib.request import urlopen

import pytest

from peerdisco import Command, Executor, Job, Stage, result_iterator
from peerdisco import map as map_items
from peerdisco.client.errors import BadJob, StillRunning
from tests.peerdisco.end_to_end.conftest import Nodes, client

WAIT_S = 60
CUDA = "CUDA_VISIBLE_DEVICES"
OPTIONS = ("--slots", "4", "--memory", "8G", "--labels", "ssd,gpu=a100")


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    started = Nodes(tmp_path_factory.mktemp("resources"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(CUDA, "5,GPU-ab12")
        for name in [name for name in os.environ if name.endswith("_THREADS")]:
            patch.delenv(name)
        running = started("ada", *OPTIONS)
    yield running
    started.stop()


@pytest.fixture
def start(node):
    cluster = client(node)

    def start(tasks=1, **options):
        return Job("asks", cluster).run(input=[f"raw://{n}" for n in range(tasks)], **options)

    yield start
    cluster.session.close()


def values(job):
    return [value for _, value in result_iterator(job.wait(show=False, timeout=WAIT_S))]


def test_numeric_libraries_have_as_many_threads_as_the_task_has_cpus(start):
    """Also in later processes of a job, and when an earlier job has left a library template."""
    numpy, pyarrow, polars, threadpoolctl = map(
        pytest.importorskip, ("numpy", "pyarrow", "polars", "threadpoolctl")
    )

    def threads(line, params):
        numpy.ones((200, 200)) @ numpy.ones((200, 200))
        time.sleep(0.06)  # too long for its process to be used again
        pools = {one["num_threads"] for one in threadpoolctl.threadpool_info()}
        yield line, (max(pools), pyarrow.cpu_count(), polars.thread_pool_size())

    def shared(line, params):
        yield line, (pyarrow.cpu_count(), polars.thread_pool_size())

    assert [(1, 1)] == values(start(map=shared))
    assert [(3, 3)] == values(start(map=shared, cpus=3))
    job = start(2, map=threads, cpus=3)
    blas = min(3, len(os.sched_getaffinity(0)))  # OpenBLAS takes no more than there are
    assert [(blas, 3, 3)] * 2 == values(job)
    assert "slower" not in str(job.events())
    assert [(1, 1)] == values(start(map=shared))


def look(interface, state, label, records):
    import resource

    for key, seen in records:
        limit, _ = resource.getrlimit(resource.RLIMIT_DATA)
        found = (os.environ["OMP_NUM_THREADS"], os.environ[CUDA], 0 < limit <= 1 << 30)
        interface.output(0).add(key, [*seen, found])


def begin(interface, state, label, records):
    look(interface, state, label, ((line, []) for line in records))


@pytest.mark.skipif(sys.platform != "linux", reason="this machine has no limits of memory")
def test_short_tasks_of_different_stages_do_not_inherit_each_others_resources(start):
    pipeline = [
        ("split", Stage("limited", process=begin)),
        ("split", Stage("free", process=look, memory=math.inf)),
        ("split", Stage("wide", process=look, cpus=4, gpus=2)),
        ("split", Stage("plain", process=look)),
    ]
    both = "5,GPU-ab12"
    expected = [("1", both, True), ("1", both, False), ("4", both, True), ("1", both, True)]
    assert [expected] * 3 == values(start(3, pipeline=pipeline, memory="512M"))


def test_tasks_see_only_their_devices_and_nodes_show_them_as_taken(
    start, node, peerdisco, until, tmp_path
):
    def hold(line, gate):
        while not Path(gate).exists():
            time.sleep(0.02)
        yield line, os.environ[CUDA]

    def both_run():
        """Figures are two seconds old at most, so the slots may be those of an earlier job."""
        [member] = cluster.members()
        return (4, (0.75, 0.75)) == (member.slots_busy, member.gpus_taken)

    gate = tmp_path / "gate"
    job = start(2, map=hold, params=str(gate), cpus=2, gpus=0.75, memory="1G", labels="gpu")
    cluster = client(node)
    try:
        until(both_run, "both tasks run")
        [shown] = peerdisco.json("nodes", peer=node.http)
        cells = peerdisco("nodes", peer=node.http).stdout.rstrip("\n").split("\t")
        with urlopen(f"http://{node.http}/", timeout=WAIT_S) as response:
            page = response.read().decode()
    finally:
        gate.touch()
        cluster.session.close()
    assert ["5", "GPU-ab12"] == sorted(values(job))
    assert ["4/4", "2/8G", "1.5/2", "ssd,gpu=a100"] == [cells[2], *cells[7:]]
    assert all(f">{text}<" in page for text in ("2.1 GB of 8.6 GB", "1.5/2", "ssd, gpu=a100"))
    assert (8 << 30, 2 << 30) == (shown["memory_bytes"], shown["memory_taken_bytes"])
    assert (2, [0.75, 0.75]) == (shown["gpus"], shown["gpus_taken"])


@pytest.mark.ci
def test_commands_get_what_was_asked_for_and_nothing_else(start):
    command = Command(f"echo $OMP_NUM_THREADS/${CUDA}")

    def lines(**options):
        return list(result_iterator(start(map=command, **options).wait(show=False)))

    assert ["2/5,GPU-ab12\n"] == lines(cpus=2, gpus=2)
    assert ["/\n"] == lines()


@pytest.mark.ci
def test_a_job_that_the_node_does_not_fit_is_refused(start):
    lack = "stage 'map' needs gpus=3.* the closest is ada, with 4 slots, 2 GPUs and the labels"
    with pytest.raises(BadJob, match=lack):
        start(map=lambda line, params: [], gpus=3)


def test_a_map_is_placed_and_refused_like_any_job(node):
    def device(_item):
        time.sleep(0.05)
        return os.environ[CUDA]

    cluster = client(node)
    try:
        found = map_items(device, range(20), peer=cluster, show=False, gpus=1)
        assert {"5", "GPU-ab12"} == set(found)
        with pytest.raises(BadJob, match="needs cpus=5"):
            map_items(device, range(20), peer=cluster, cpus=5)
    finally:
        cluster.session.close()


@pytest.mark.ci
@pytest.mark.parametrize(
    ("options", "count"),
    [({"gpus": 1}, 2), ({"gpus": 2}, 1), ({"memory": "3G"}, 2), ({"memory": "9G"}, 1), ({}, 4)],
)
def test_an_executor_counts_the_calls_that_fit(node, connect_to, options, count):
    with Executor(peer=connect_to(node), **options) as executor:
        assert count == executor._max_workers


def test_a_task_may_wait_for_jobs_whose_memory_does_not_fit_beside_its_own(start, node):
    def inner(line, params):
        yield line, 1

    def outer(line, peer):
        job = Job("inner", peer).run(input=["raw://a"], map=inner, memory="6G")
        yield from result_iterator(job.wait(show=False))
        yield line, sum(map_items(abs, [-2], peer=peer, show=False, memory="6G"))

    assert [1, 2] == sorted(values(start(map=outer, params=node.http, memory="6G")))


def test_a_waiting_client_is_told_that_the_fitting_node_is_paused(start, node, until, capsys):
    def is_told():
        with pytest.raises(StillRunning):
            job.wait(show=False, timeout=0)
        return "the job waits: each task of stage 'map' needs gpus=1" in capsys.readouterr().err

    cluster = client(node)
    cluster.pause_node("ada")
    try:
        job = start(map=lambda line, params: [(line, 1)], gpus=1)
        until(is_told, "the warning is shown")
    finally:
        cluster.resume_node("ada")
        cluster.session.close()
    assert [1] == values(job)


def test_an_executor_is_told_that_the_fitting_node_is_paused(node, until, capsys):
    cluster = client(node)
    cluster.pause_node("ada")
    with Executor(peer=node.http, gpus=1) as executor:
        try:
            future = executor.submit(abs, -1)
            until(lambda: "the job waits: " in capsys.readouterr().err, "the warning is shown")
        finally:
            cluster.resume_node("ada")
            cluster.session.close()
        assert 1 == future.result()


def test_the_embedded_node_reads_gpus_and_labels_from_the_environment():
    program = f"""
import os, peerdisco
def look(line, params):
    yield line, os.environ["{CUDA}"]
job = peerdisco.Job().run(input=["raw://a"], map=look, gpus=3, labels="ssd")
print(*peerdisco.result_iterator(job.wait(show=False)))
"""
    environment = {name: value for name, value in os.environ.items() if name != CUDA}
    environment.pop("PEERDISCO", None)
    environment |= {"PEERDISCO_CONFIG": "", "PEERDISCO_GPUS": "3", "PEERDISCO_LABELS": "ssd"}
    done = subprocess.run(
        [sys.executable, "-c", program],
        env=environment,
        capture_output=True,
        timeout=WAIT_S,
        check=False,
    )
    assert b"('a', '0,1,2')\n" == done.stdout, done.stderr


def test_a_slow_task_gets_backups_unless_they_are_off(cluster, tmp_path):
    def work(line, folder):
        if line.startswith("slow"):
            with (Path(folder) / line).open("a") as starts:
                starts.write("x")
            time.sleep(4)
        return []

    def run(slow, **options):
        inputs = ["raw://fast", f"raw://{slow}"]
        return Job("backups", cluster).run(input=inputs, map=work, params=str(tmp_path), **options)

    with Executor(peer=cluster) as executor:
        jobs = [run("slow-default"), run("slow-off", backups=False)]
        mapped = map_items(work, ["fast", "slow-map"], [tmp_path] * 2, peer=cluster, show=False)
        list(executor.map(work, ["fast", "slow-executor"], [tmp_path] * 2))
    assert [[], [], [[], []]] == [*map(values, jobs), list(mapped)]
    starts = {one.name: len(one.read_text()) for one in tmp_path.glob("slow-*")}
    assert starts.pop("slow-default") > 1
    assert {"slow-off": 1, "slow-map": 1, "slow-executor": 1} == starts


@pytest.mark.ci("share")
@pytest.mark.parametrize(
    ("gpus", "env", "expected"),
    [
        (0.25, {}, ["PCI_BUS_ID", "false", "true"]),
        (1, {}, ["PCI_BUS_ID", None, None]),
        (
            0.25,
            {
                "CUDA_DEVICE_ORDER": "FASTEST_FIRST",
                "XLA_CLIENT_MEM_FRACTION": ".2",
                "TF_FORCE_GPU_ALLOW_GROWTH": "false",
            },
            ["FASTEST_FIRST", None, "false"],
        ),
    ],
    ids=["share", "whole", "chosen"],
)
def test_gpu_libraries_have_defaults_that_the_user_may_override(start, gpus, env, expected):
    def look(line, params):
        names = "CUDA_DEVICE_ORDER", "XLA_PYTHON_CLIENT_PREALLOCATE", "TF_FORCE_GPU_ALLOW_GROWTH"
        yield line, list(map(os.environ.get, names))

    assert [expected] == values(start(map=look, gpus=gpus, env=env))
