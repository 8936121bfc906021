"""Measures how much memory is free, and how much a task uses. This works only on Linux.

Memory that the kernel can reclaim, such as the page cache, counts as free. These functions are
called in the event loop: their files involve no disk, and a thread might report too late.
"""

import math
import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from peerdisco.host.hardware.allowance import MACHINE, control_groups
from peerdisco.machine import MemoryLevel

RECLAIMABLE = ("active_file", "inactive_file", "slab_reclaimable")
RECLAIMABLE_V1 = ("total_active_file", "total_inactive_file")
PROCESSES_MAX = 1000
"""The maximum number of processes that are measured for one task."""
DESCRIPTORS_MAX = 1000
"""The maximum number of open files that are measured for one task."""
ALONE_KIB_MIN = 1 << 20
"""A single-process task of at least this size is charged for its shared pages in full. It shares
little, and the kernel would have to visit every page to compute the exact share."""


def memory_levels(machine: Path = MACHINE) -> list[MemoryLevel]:
    """Return the total and free memory of the machine, and of each cgroup that limits this process.

    The list is empty on systems other than Linux.
    """
    levels: list[MemoryLevel] = []
    with suppress(OSError, ValueError, KeyError):  # not Linux, or a cgroup was just removed
        meminfo = _read_table(machine / "proc/meminfo")
        total = meminfo["MemTotal"] << 10
        swap = meminfo["SwapFree"] << 10
        free = (meminfo["MemAvailable"] << 10) + _reclaimable_zfs_cache(machine)
        levels.append(MemoryLevel(total_bytes=total, free_bytes=free, swap_bytes=swap))
        # With a swappiness of 0 the machine still swaps if it must, but a full cgroup does not.
        can_swap = _read_limit(machine / "proc/sys/vm/swappiness") > 0
        group_swap = swap if can_swap else 0
        levels += _cgroup_v2_levels(list(control_groups(machine, "")), total, group_swap)
        levels += _cgroup_v1_levels(list(control_groups(machine, "memory")), total, swap)
    return levels


def _cgroup_v2_levels(groups: list[Path], total: int, swap: float) -> Iterator[MemoryLevel]:
    if swap:
        for group in groups:
            swap_limit = _read_limit(group / "memory.swap.max")
            swap = min(swap, swap_limit - _read_usage(group / "memory.swap.current"))
    for group in groups:
        # Above `memory.high` the kernel kills nothing, but stalls the group, including the node.
        for name in ("memory.max", "memory.high"):
            limit = _read_limit(group / name)
            if limit < total:
                stats = _read_table(group / "memory.stat")
                cache = sum(stats.get(key, 0) for key in RECLAIMABLE)
                used = _read_usage(group / "memory.current") - cache
                yield MemoryLevel(
                    total_bytes=int(limit), free_bytes=int(limit) - used, swap_bytes=max(0, swap)
                )


def _cgroup_v1_levels(groups: list[Path], total: int, swap: int) -> Iterator[MemoryLevel]:
    for group in groups:
        limit = _read_limit(group / "memory.limit_in_bytes")
        if limit >= total:
            continue
        stats = _read_table(group / "memory.stat")
        # cgroup v1 does not itemize kernel memory, which is mostly the cache of file names.
        cache = _read_usage(group / "memory.kmem.usage_in_bytes")
        cache += sum(stats.get(key, 0) for key in RECLAIMABLE_V1)
        free = int(limit) - _read_usage(group / "memory.usage_in_bytes") + cache
        # The `memsw` files count memory and swap together.
        free_with_swap = _read_limit(group / "memory.memsw.limit_in_bytes") + cache
        free_with_swap -= _read_usage(group / "memory.memsw.usage_in_bytes")
        can_swap = _read_limit(group / "memory.swappiness") > 0
        free_swap = max(0, min(swap, free_with_swap - free)) if can_swap else 0
        yield MemoryLevel(total_bytes=int(limit), free_bytes=free, swap_bytes=free_swap)


def _reclaimable_zfs_cache(machine: Path) -> int:
    """Return the bytes that ZFS could release, which the kernel does not count as available."""
    with suppress(OSError, ValueError, KeyError):
        stats = _read_table(machine / "proc/spl/kstat/zfs/arcstats", column=2)
        return max(0, stats["size"] - stats["c_min"])
    return 0


class _ProcessMemory(NamedTuple):
    """The memory that one process uses, with shared pages divided among their processes.

    It covers anonymous memory, including swap, and mapped tmpfs files.
    """

    anonymous_kib: int = 0
    mapped_kib: int = 0


def memory_of_tree(pid: int) -> int:
    """Return the bytes of memory that a process and its descendants use, or 0 if that is unknown.

    Pages that forked processes share count once. Files count only if they live in memory, as in a
    tmpfs.
    """
    pids = _list_tree(pid)
    usages = [_measure_process(member, is_alone=len(pids) == 1) for member in pids]
    anonymous_bytes = sum(usage.anonymous_kib for usage in usages) << 10
    mapped_bytes = sum(usage.mapped_kib for usage in usages) << 10
    # A file may be both mapped and open, so a sum would count it twice.
    return anonymous_bytes + max(mapped_bytes, _measure_tmpfs_files(pids))


def _list_tree(root_pid: int) -> list[int]:
    """Return the IDs of a process and its descendants, up to `PROCESSES_MAX` of them."""
    pids = [root_pid]
    for pid in pids:  # the list grows during the loop, which makes this a breadth-first search
        with suppress(OSError, ValueError):  # the process has exited
            for thread in Path(f"/proc/{pid}/task").iterdir():
                children = (thread / "children").read_text().split()
                pids += map(int, children[: PROCESSES_MAX - len(pids)])
    return pids


def _measure_process(pid: int, *, is_alone: bool) -> _ProcessMemory:
    """Return a process's proportional set size, or fall back to its resident set size."""
    resident = _ProcessMemory()
    # The process may have exited or belong to another user. Linux before 5.3 lacks the Pss fields.
    with suppress(OSError, KeyError):
        status = _read_table(Path(f"/proc/{pid}/status"))
        resident = _ProcessMemory(
            anonymous_kib=status.get("RssAnon", 0) + status.get("VmSwap", 0),
            mapped_kib=status.get("RssShmem", 0),
        )
        if not is_alone or resident.anonymous_kib < ALONE_KIB_MIN:
            rollup = _read_table(Path(f"/proc/{pid}/smaps_rollup"))
            return _ProcessMemory(
                anonymous_kib=rollup["Pss_Anon"] + rollup["SwapPss"], mapped_kib=rollup["Pss_Shmem"]
            )
    return resident


def _measure_tmpfs_files(pids: list[int]) -> int:
    """Return the total bytes of the in-memory files that these processes have open for writing."""
    tmpfs_mounts: list[int] = []
    with suppress(OSError):
        lines = Path("/proc/self/mountinfo").read_text(errors="replace").splitlines()
        tmpfs_mounts += (int(line.split()[0]) for line in lines if " - tmpfs " in line)
    sizes = {}
    for folder, number in islice(_list_descriptors(pids), DESCRIPTORS_MAX):
        with suppress(OSError):  # the file was closed meanwhile
            link = f"{folder}/fd/{number}"
            if not os.lstat(link).st_mode & stat.S_IWUSR:
                continue
            # Check the mount before calling `stat`, which may hang on a network file system.
            mount = _read_table(Path(f"{folder}/fdinfo/{number}")).get("mnt_id")
            if mount in tmpfs_mounts or os.readlink(link).startswith("/memfd:"):
                file = os.stat(link)
                sizes[file.st_dev, file.st_ino] = file.st_blocks * 512
    return sum(sizes.values())


def _list_descriptors(pids: list[int]) -> Iterator[tuple[str, str]]:
    """Yield (folder in /proc, descriptor number) for each file that these processes have open."""
    for pid in pids:
        folder = f"/proc/{pid}"
        with suppress(OSError):
            yield from ((folder, number) for number in os.listdir(f"{folder}/fd"))


def _read_table(path: Path, column: int = 1) -> dict[str, int]:
    """Parse a file with lines like `MemTotal: 1024 kB` into a dictionary of numbers by name."""
    rows = (line.split() for line in path.read_text(errors="replace").splitlines())
    numeric = (row for row in rows if len(row) > column and row[column].isdecimal())
    return {row[0].removesuffix(":"): int(row[column]) for row in numeric}


def _read_limit(path: Path) -> float:
    with suppress(OSError, ValueError):  # the controller is missing, or the file says "max"
        return int(path.read_text())
    return math.inf


def _read_usage(path: Path) -> int:
    with suppress(OSError, ValueError):
        return int(path.read_text())
    return 0
