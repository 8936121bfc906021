"""Tasks that need more memory than their node has."""

import os
import re
import subprocess
import sys
import time

import pytest

import peerdisco
from peerdisco import Job
from peerdisco.client import JobError
from peerdisco.demo.nodes import DaemonProcess
from tests.peerdisco.host.control_groups import MIB, machine

pytestmark = pytest.mark.ci

IN_CONTAINER = """
import functools, pathlib, runpy, sys
from peerdisco.host import machine
machine.memory_levels = functools.partial(machine.memory_levels, pathlib.Path(sys.argv.pop(1)))
runpy.run_module("peerdisco", run_name="__main__")
"""


def map(line, params):  # noqa: A001 - Disco's name
    if line == "large":
        raise MemoryError
    yield line, 1


def test_the_job_fails_after_three_nodes_and_says_what_to_do(cluster):
    job = Job("greedy", cluster).run(input=["raw://small", "raw://large"], map=map)
    with pytest.raises(JobError) as caught:
        job.wait(timeout=60)
    said = re.search(r"map:1 ran out of memory 3 times, on (.*?)\. ", str(caught.value))
    assert said is not None, str(caught.value)
    assert ["node-1", "node-2", "node-3"] == sorted(said[1].split(", "))
    assert "--slots" in str(caught.value)
    assert caught.value.error is not None
    assert ("map", 1) == (caught.value.error.stage, caught.value.error.task)


class ContainedDaemon(DaemonProcess):
    """A daemon that reads its control group from the folder `kernel` beside its data."""

    def _launch(self, arguments, environment, log):
        command = [sys.executable, "-c", IN_CONTAINER, self.root.with_name("kernel"), *arguments]
        pipes = {"stdin": subprocess.PIPE, "stdout": log, "stderr": log}
        return subprocess.Popen(command, env=environment, **pipes)


def take_memory(item, group):
    """Item 1 holds 70 MiB, and says once that its group is full."""
    if item == 1:
        held = b"x" * (70 * MIB)
        if not (group / "was_full").exists():
            (group / "was_full").touch()
            # The kernel's figure falls when the process ends. So does one that is read through it.
            with open(group / "full", "w") as full:
                print(99 * MIB, file=full, flush=True)
                (group / "memory.current").symlink_to(f"/proc/{os.getpid()}/fd/{full.fileno()}")
                time.sleep(60)
                return "not ended"
        assert held
    return item


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has control groups")
def test_a_node_ends_the_call_that_fills_its_container_and_runs_it_again(tmp_path, connect_to):
    files = {"memory.max": str(100 * MIB), "memory.stat": ""}
    kernel = machine(tmp_path / "kernel", "0::/\n", files)
    (kernel / "proc/meminfo").write_text("MemTotal: 9000000\nMemAvailable: 8000000\nSwapFree: 0\n")
    group = kernel / "sys/fs/cgroup"
    node = ContainedDaemon(tmp_path, "small", ("--slots", "2", "--memory", "100M"))
    node.start()
    try:
        node.wait_ready()
        cluster = connect_to(node)
        values = peerdisco.map(take_memory, range(4), [group] * 4, peer=cluster, retries=0)
        assert [0, 1, 2, 3] == list(values)
        (job,) = cluster.all_jobs()
        events = "\n".join(one.text for one in cluster.events(job.name))
    finally:
        node.stop()
    peak = re.search(r"small ran out of memory and ended the task, which had (\d+) MB of", events)
    reserved = re.search(r"now reserves (\d+) MB", events)
    assert peak, events
    assert reserved, events
    assert int(peak[1]) >= 70
    assert int(reserved[1]) == pytest.approx(2 * int(peak[1]), abs=1)
