"""How much memory is left, read from files as the kernel shows them."""

import os
import subprocess
import sys

import pytest

from peerdisco.host.hardware.free_memory import memory_levels, memory_of_tree
from peerdisco.machine import MemoryLevel
from tests.peerdisco.host.control_groups import MIB, machine

MEMINFO = "MemTotal:  8 kB\nMemFree:  1 kB\nMemAvailable:  5 kB\nSwapFree:  2 kB\n"
V2 = {
    "pod/memory.max": "1000",
    "pod/memory.current": "990",
    "pod/memory.stat": "anon 500\nfile 450\nshmem 50\nactive_file 100\ninactive_file 300\n"
    "slab_reclaimable 20",
    "pod/app/memory.max": "max",
}
V1 = {
    "memory/memory.limit_in_bytes": "9223372036854771712",
    "memory/a/memory.limit_in_bytes": "1000",
    "memory/a/memory.usage_in_bytes": "990",
    "memory/a/memory.stat": "active_file 1\ntotal_active_file 100\ntotal_inactive_file 300",
}
OWN_LIMIT = {"pod/app/memory.current": "100", "pod/app/memory.stat": ""}
MEMSW = {
    "memory/a/memory.memsw.limit_in_bytes": "1500",
    "memory/a/memory.memsw.usage_in_bytes": "1190",
}
CASES = {
    "no limit": ("0::/\n", {"memory.max": "max"}, []),
    "the group above": ("0::/pod/app\n", V2, [(1000, 430, 2048)]),
    "both groups": (
        "0::/pod/app\n",
        V2 | OWN_LIMIT | {"pod/app/memory.max": "800", "pod/app/memory.swap.max": "0"},
        [(800, 700, 0), (1000, 430, 0)],
    ),
    "some swap": (
        "0::/pod/app\n",
        V2 | {"pod/memory.swap.max": "300", "pod/memory.swap.current": "100"},
        [(1000, 430, 200)],
    ),
    "stalled beyond its limit": (
        "0::/pod/app\n",
        OWN_LIMIT | {"pod/app/memory.high": "800"},
        [(800, 700, 2048)],
    ),
    "version 1": ("4:memory:/a/b\n0::/\n", V1, [(1000, 410, 2048)]),
    "version 1 with some swap": ("4:memory:/a\n", V1 | MEMSW, [(1000, 410, 300)]),
    "version 1 that never swaps": (
        "4:memory:/a\n",
        V1 | {"memory/a/memory.swappiness": "0"},
        [(1000, 410, 0)],
    ),
}


@pytest.mark.quick
@pytest.mark.parametrize(("groups", "files", "levels"), CASES.values(), ids=CASES)
def test_each_cgroup_limit_is_reported_with_page_cache_counted_as_free(
    tmp_path, groups, files, levels
):
    (machine(tmp_path, groups, files) / "proc/meminfo").write_text(MEMINFO)
    assert [MemoryLevel(*one) for one in ((8192, 5120, 2048), *levels)] == memory_levels(tmp_path)


@pytest.mark.quick
def test_without_swappiness_only_the_machine_has_swap(tmp_path):
    (machine(tmp_path, "0::/pod/app\n", V2) / "proc/meminfo").write_text(MEMINFO)
    (tmp_path / "proc/sys/vm").mkdir(parents=True)
    (tmp_path / "proc/sys/vm/swappiness").write_text("0\n")
    assert [2048, 0] == [one.swap_bytes for one in memory_levels(tmp_path)]


@pytest.mark.quick
def test_zfs_cache_counts_as_free_and_systems_without_meminfo_report_nothing(tmp_path):
    assert [] == memory_levels(tmp_path)
    (tmp_path / "proc/spl/kstat/zfs").mkdir(parents=True)
    (tmp_path / "proc/spl/kstat/zfs/arcstats").write_text("name type data\nc_min 4 80\nsize 4 960")
    (tmp_path / "proc/meminfo").write_text(MEMINFO)
    assert [MemoryLevel(8192, 6000, 2048)] == memory_levels(tmp_path)


WRITTEN = "file.write(b'x' * size); file.flush()"
FORKED = "[os.fork() or os._exit(len(os.read(pipe[0], os.close(pipe[1]) or 1))) for _ in range(4)]"
HOLDERS = {
    "memory": "held = b'x' * size",
    "forks": f"held = b'x' * size; pipe = os.pipe(); {FORKED}",
    "tmpfs": f"file = tempfile.TemporaryFile(dir='/dev/shm'); {WRITTEN}",
    # Some builds of Python lack os.memfd_create.
    "memfd": "import ctypes; file = open(ctypes.CDLL(None).memfd_create(b'x', 0), 'wb'); "
    f"{WRITTEN}",
    "mapped and open": f"file = tempfile.TemporaryFile(dir='/dev/shm'); {WRITTEN}; "
    "held = mmap.mmap(file.fileno(), size); held.find(b'y')",
}


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
@pytest.mark.parametrize("holding", HOLDERS.values(), ids=HOLDERS)
def test_memory_shared_within_a_process_tree_counts_once(holding):
    program = f"import mmap, os, tempfile; size = {30 * MIB}; {holding}; print(flush=True); input()"
    command = ["sh", "-c", '"$0" -c "$1"; true', sys.executable, program]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as shell:
        shell.stdout.readline()
        held = memory_of_tree(shell.pid)
        shell.communicate(os.linesep.encode())
    assert 30 * MIB < held < 60 * MIB
    assert 0 == memory_of_tree(shell.pid)
