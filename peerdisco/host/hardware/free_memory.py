"""How much memory is left, and how much a task has (Linux).

What the kernel can take back, such as the page cache, counts as free. The files are read in the
event loop, since no disk is involved and a thread might come too late.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from peerdisco.host.hardware.allowance import MACHINE, control_groups
from peerdisco.machine import MemoryLevel

RECLAIMABLE = ("active_file", "inactive_file", "slab_reclaimable")
RECLAIMABLE_V1 = ("total_active_file", "total_inactive_file")
HELD = ("RssAnon", "RssShmem", "VmSwap")
PROCESSES_MAX = 1000
"""How many processes of one task are measured."""


def memory_levels(machine: Path = MACHINE) -> list[MemoryLevel]:
    """The level of the machine, and of each control group of this process that has a limit."""
    levels: list[MemoryLevel] = []
    with suppress(OSError, ValueError, KeyError):  # another system, or a group was just removed
        has = _table(machine / "proc/meminfo")
        total, swap = has["MemTotal"] << 10, has["SwapFree"] << 10
        levels.append(MemoryLevel(total, (has["MemAvailable"] << 10) + _zfs_cache(machine), swap))
        levels += _of_version_2(list(control_groups(machine, "")), total, swap)
        levels += _of_version_1(list(control_groups(machine, "memory")), total, swap)
    return levels


def _of_version_2(groups: list[Path], total: int, swap: float) -> Iterator[MemoryLevel]:
    for group in groups if swap else ():
        swap = min(swap, _limit(group / "memory.swap.max") - _use(group / "memory.swap.current"))
    for group in groups:
        # Beyond `memory.high` the kernel only slows tasks down, as if it had endless swap.
        for name, beyond in (("memory.max", max(0, swap)), ("memory.high", math.inf)):
            if (limit := _limit(group / name)) < total:
                stat = _table(group / "memory.stat")
                used = _use(group / "memory.current") - sum(stat.get(one, 0) for one in RECLAIMABLE)
                yield MemoryLevel(int(limit), int(limit) - used, beyond)


def _of_version_1(groups: list[Path], total: int, swap: int) -> Iterator[MemoryLevel]:
    for group in groups:
        if (limit := _limit(group / "memory.limit_in_bytes")) < total:
            stat = _table(group / "memory.stat")
            # The kernel's own memory is not itemised here, and is mostly its cache of file names.
            cache = _use(group / "memory.kmem.usage_in_bytes")
            cache += sum(stat.get(one, 0) for one in RECLAIMABLE_V1)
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
    """The bytes that a process and its descendants hold, without mapped files; 0 if unknown."""
    pids, held = [pid], 0
    for one in pids:
        with suppress(OSError, ValueError):  # it has ended
            status = _table(Path(f"/proc/{one}/status"))
            held += sum(status.get(name, 0) for name in HELD) << 10
            for thread in Path(f"/proc/{one}/task").iterdir():
                children = (thread / "children").read_text().split()
                pids += map(int, children[: PROCESSES_MAX - len(pids)])
    return held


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
