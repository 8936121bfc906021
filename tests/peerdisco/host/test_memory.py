"""Buffers of streams are reused and not cleared anew by the kernel; garbage still goes."""

import asyncio
import gc
import platform
import subprocess
import sys
import weakref

import pytest

from peerdisco.host import memory

PROGRAM = """
import resource, sys
from peerdisco.host.memory import keep_freed_memory

if sys.argv[1] == "keep" and not keep_freed_memory():
    sys.exit(3)
parts = [bytes(1 << 20) for _ in range(6)]
del parts
before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
for _ in range(200):
    parts = [bytes(1 << 18) for _ in range(12)]
    del parts
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""
NOT_GLIBC = 3


def faults(habit):
    """Page faults of a process that takes and frees 600 MiB, three at a time."""
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, habit], capture_output=True, text=True, check=False
    )
    if done.returncode == NOT_GLIBC:
        pytest.skip("another C library")
    assert not done.stderr
    return int(done.stdout)


def test_freed_memory_is_reused_without_page_faults():
    kept = faults("keep")
    assert kept < 3000
    assert kept < faults("as it comes")


CYCLES = """
import weakref
from peerdisco.host.memory import reduce_gc

class Thing:
    pass

reduce_gc()
living = weakref.WeakSet()
most = 0
for _ in range(100_000):
    thing = Thing()
    thing.itself = thing
    living.add(thing)
    most = max(most, len(living))
print(most)
"""


def test_reference_cycles_are_still_collected_after_reduce_gc():
    done = subprocess.run(
        [sys.executable, "-c", CYCLES], capture_output=True, text=True, check=True
    )
    assert int(done.stdout) < 50_000


@pytest.mark.ci
async def test_old_cycles_are_freed_once_the_heap_has_grown(monkeypatch):
    class Cycle:
        pass

    monkeypatch.setattr(memory, "CYCLES_S", 0.01)
    memory.keep_collecting_cycles()
    cycle, freed = Cycle(), asyncio.Event()
    cycle.parts = [cycle, *(object() for _ in range(10 * memory.GROWN_BLOCKS_MIN))]
    weakref.finalize(cycle, freed.set)
    gc.collect()  # it is old now
    del cycle
    await asyncio.wait_for(freed.wait(), 60)


GAPS = """
import asyncio, re
from peerdisco.host import memory

def resident():
    return int(re.search(r"RssAnon:\\s*(\\d+)", open("/proc/self/status").read())[1]) >> 10

async def main():
    memory.RELEASE_S = 0.01
    memory.keep_releasing_memory()
    parts = [b"x" * 100_000 for _ in range(1000)]
    del parts[:-1]  # the last one keeps the end of the heap
    before = resident()
    await asyncio.sleep(0.02)
    print(before - resident())

asyncio.run(main())
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="another C library")
def test_gaps_in_the_heap_go_back_to_the_kernel():
    assert int(subprocess.check_output([sys.executable, "-c", GAPS])) > 80
