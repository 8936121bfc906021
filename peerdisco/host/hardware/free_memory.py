"""How much memory is left, and how much a task has (Linux).

What the kernel can take back, such as the page cache, counts as free. The files are read in the
event loop, since no disk is involved and a thread might come too late.
"""

from __future__ import annotations

import math
import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path

from peerdisco.host.hardware.allowance import MACHINE, control_groups
from peerdisco.machine import MemoryLevel

RECLAIMABLE = ("active_file", "inactive_file", "slab_reclaimable")
RECLAIMABLE_V1 = ("total_active_file", "total_inactive_file")
PROCESSES_MAX = 1000
DESCRIPTORS_MAX = 1000
"""How many processes of one task are measured, and how many of their open files."""
ALONE_KIB_MIN = 1 << 20
"""Above this, a task of one process counts whole: it shares little, and the kernel would visit
each of its pages to say how little."""


def memory_levels(machine: Path = MACHINE) -> list[MemoryLevel]:
    """The level of the machine, and of each control group of this process that has a limit."""
    levels: list[MemoryLevel] = []
    with suppress(OSError, ValueError, KeyError):  # another system, or a group was just removed
        has = _table(machine / "proc/meminfo")
        total, swap = has["MemTotal"] << 10, has["SwapFree"] << 10
        levels.append(MemoryLevel(total, (has["MemAvailable"] << 10) + _zfs_cache(machine), swap))
        # Without swappiness the machine still swaps in need, but a group at its limit does not.
        may_swap = _limit(machine / "proc/sys/vm/swappiness") > 0
        levels += _of_version_2(list(control_groups(machine, "")), total, swap * may_swap)
        levels += _of_version_1(list(control_groups(machine, "memory")), total, swap)
    return levels


def _of_version_2(groups: list[Path], total: int, swap: float) -> Iterator[MemoryLevel]:
    for group in groups if swap else ():
        swap = min(swap, _limit(group / "memory.swap.max") - _use(group / "memory.swap.current"))
    for group in groups:
        # Beyond `memory.high` the kernel kills nothing, but stalls the whole group, the node too.
        for name in ("memory.max", "memory.high"):
            if (limit := _limit(group / name)) < total:
                stats = _table(group / "memory.stat")
                cache = sum(stats.get(one, 0) for one in RECLAIMABLE)
                used = _use(group / "memory.current") - cache
                yield MemoryLevel(int(limit), int(limit) - used, max(0, swap))


def _of_version_1(groups: list[Path], total: int, swap: int) -> Iterator[MemoryLevel]:
    for group in groups:
        if (limit := _limit(group / "memory.limit_in_bytes")) < total:
            stats = _table(group / "memory.stat")
            # The kernel's own memory is not itemised here, and is mostly its cache of file names.
            cache = _use(group / "memory.kmem.usage_in_bytes")
            cache += sum(stats.get(one, 0) for one in RECLAIMABLE_V1)
            free = int(limit) - _use(group / "memory.usage_in_bytes") + cache
            with_swap = _limit(group / "memory.memsw.limit_in_bytes") + cache
            with_swap -= _use(group / "memory.memsw.usage_in_bytes")
            may_swap = _limit(group / "memory.swappiness") > 0
            yield MemoryLevel(int(limit), free, max(0, min(swap, with_swap - free)) * may_swap)


def _zfs_cache(machine: Path) -> int:
    """What ZFS would give back; the kernel does not count that as available."""
    with suppress(OSError, ValueError, KeyError):
        stats = _table(machine / "proc/spl/kstat/zfs/arcstats", column=2)
        return max(0, stats["size"] - stats["c_min"])
    return 0


def memory_of_tree(pid: int) -> int:
    """The bytes that a process and its descendants hold; 0 if unknown.

    Pages that forks share count once. Files count only if they are in memory, as in a tmpfs.
    """
    pids = [pid]
    for one in pids:
        with suppress(OSError, ValueError):  # it has ended
            for thread in Path(f"/proc/{one}/task").iterdir():
                children = (thread / "children").read_text().split()
                pids += map(int, children[: PROCESSES_MAX - len(pids)])
    held = [_held_kib(one, is_alone=len(pids) == 1) for one in pids]
    own, mapped = sum(one[0] for one in held) << 10, sum(one[1] for one in held) << 10
    return own + max(mapped, _written_to_memory(pids))  # a file may be both mapped and open


def _held_kib(pid: int, *, is_alone: bool) -> tuple[int, int]:
    """A process's share of anonymous memory and swap, and of mapped files that are in memory."""
    whole = 0, 0
    with suppress(OSError, KeyError):  # it has ended or is another user's, or Linux is before 5.3
        has = _table(Path(f"/proc/{pid}/status"))
        whole = has.get("RssAnon", 0) + has.get("VmSwap", 0), has.get("RssShmem", 0)
        if not is_alone or whole[0] < ALONE_KIB_MIN:
            has = _table(Path(f"/proc/{pid}/smaps_rollup"))
            return has["Pss_Anon"] + has["SwapPss"], has["Pss_Shmem"]
    return whole


def _written_to_memory(pids: list[int]) -> int:
    """The bytes of the files in a tmpfs that these processes have open for writing."""
    mounts: list[int] = []
    with suppress(OSError):
        lines = Path("/proc/self/mountinfo").read_text(errors="replace").splitlines()
        mounts += (int(line.split()[0]) for line in lines if " - tmpfs " in line)
    sizes = {}
    for folder, number in islice(_descriptors(pids), DESCRIPTORS_MAX):
        with suppress(OSError):  # it was closed
            link = f"{folder}/fd/{number}"
            if not os.lstat(link).st_mode & stat.S_IWUSR:
                continue
            # Only then ask the file itself, since a network's file system may hang.
            mount = _table(Path(f"{folder}/fdinfo/{number}")).get("mnt_id")
            if mount in mounts or os.readlink(link).startswith("/memfd:"):
                file = os.stat(link)
                sizes[file.st_dev, file.st_ino] = file.st_blocks * 512
    return sum(sizes.values())


def _descriptors(pids: list[int]) -> Iterator[tuple[str, str]]:
    for folder in (f"/proc/{pid}" for pid in pids):
        with suppress(OSError):
            yield from ((folder, number) for number in os.listdir(f"{folder}/fd"))


def _table(path: Path, column: int = 1) -> dict[str, int]:
    """The numbers in a file whose lines begin with a name."""
    rows = (line.split() for line in path.read_text(errors="replace").splitlines())
    numeric = (row for row in rows if len(row) > column and row[column].isdecimal())
    return {row[0].removesuffix(":"): int(row[column]) for row in numeric}


def _limit(path: Path) -> float:
    with suppress(OSError, ValueError):  # no such controller, or "max"
        return int(path.read_text())
    return math.inf


def _use(path: Path) -> int:
    with suppress(OSError, ValueError):
        return int(path.read_text())
    return 0
