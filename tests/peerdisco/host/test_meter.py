"""CPU and memory of real processes."""

import asyncio
import subprocess
import sys
import time

import psutil
import pytest

from peerdisco.host.hardware import meter
from peerdisco.host.hardware.meter import HostMeter, ProcessTree

BURN = """
import os, sys, time
if os.fork():
    sys.stdin.readline()
    if sys.argv[1] == "waits":
        os.wait()
    os._exit(0)
held = b"x" * (64 << 20)
while time.process_time() < 0.3:
    pass
print(flush=True)
if sys.argv[1] == "leaves":
    sys.stdin.readline()
"""


@pytest.fixture
def tree(monkeypatch):
    """A tree that cannot see the daemons of other tests, whose use of memory and CPU varies."""
    list_pids = psutil.pids
    earlier = {child.pid for child in psutil.Process().children()}
    monkeypatch.setattr(psutil, "pids", lambda: [pid for pid in list_pids() if pid not in earlier])
    return ProcessTree()


def burner(how):
    """A child whose own child has used 0.3 s."""
    command = [sys.executable, "-c", BURN, how]
    child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert child.stdout is not None
    child.stdout.readline()
    return child


def test_a_process_that_came_and_went_between_two_measurements_is_counted(tree):
    before, _ = tree.measure()
    burner("waits").communicate()
    assert tree.measure()[0] >= before + 0.25


def test_cpu_time_keeps_growing_after_a_process_has_escaped(tree):
    before, bytes_before = tree.measure()
    child = burner("leaves")
    running, bytes_running = tree.measure()
    escaping = psutil.Process(child.pid).children()
    child.communicate()
    # Until init has reaped it, it is counted; its loss would then hide the next burner's gain.
    psutil.wait_procs(escaping, timeout=10)
    ended, _ = tree.measure()
    burner("waits").communicate()
    assert bytes_running >= bytes_before + (60 << 20)
    assert before + 0.25 <= running <= ended <= tree.measure()[0] - 0.25


async def test_a_blocked_loop_shows_as_lag(monkeypatch):
    monkeypatch.setattr(meter, "LAG_INTERVAL_S", 0.01)
    measuring = HostMeter()
    watching = asyncio.create_task(measuring.run())
    await asyncio.sleep(0)
    time.sleep(0.2)  # noqa: ASYNC251 - the block
    await asyncio.sleep(0.02)
    usage = await measuring.measure()
    watching.cancel()
    assert usage.loop_lag_s >= 0.15
    assert usage.cpus >= 1
    assert 0 < usage.node_memory_bytes < usage.memory_bytes
