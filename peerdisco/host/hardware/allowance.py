"""Finds how many cores and how much memory this process may use, including inside a container.

On Linux, a container's limits are those of its control group (cgroup) and of all parent groups.
Both cgroup v1 and v2 are supported. The CPU affinity mask is not enough, because it shows pinned
cores but no quotas. Tests pass a folder as `machine`, in place of the file system's root.
"""

import contextlib
import math
import os
from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path

MACHINE = Path("/")
GROUPS = "sys/fs/cgroup"


def allowed_cores(machine: Path = MACHINE) -> int:
    """Return the number of cores that this process may keep busy, rounded up."""
    cores = float(_cores())
    for controller, *names in (
        ("", "cpu.max"),
        ("cpu", "cpu.cfs_quota_us", "cpu.cfs_period_us"),
    ):
        for quota, period in _read_limits(machine, controller, *names):
            if quota > 0:  # cgroup v1 writes -1 for no limit
                cores = min(cores, quota / period)
    return math.ceil(cores)


def allowed_memory(machine: Path = MACHINE) -> int:
    """Return the number of bytes of memory that this process and its children may use."""
    memory = float(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"))
    for controller, name in (
        ("", "memory.max"),
        ("", "memory.high"),
        ("memory", "memory.limit_in_bytes"),
    ):
        for (limit,) in _read_limits(machine, controller, name):
            memory = min(memory, limit)
    return int(memory)


def _cores() -> int:
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def _read_limits(machine: Path, controller: str, *names: str) -> Iterator[list[float]]:
    """Read the limit files `names` of this process's cgroup and of each parent cgroup.

    Yields one list of numbers for each cgroup that has those files.
    """
    for group in control_groups(machine, controller):
        with contextlib.suppress(OSError, ValueError):
            words = [word for name in names for word in (group / name).read_text().split()]
            yield [math.inf if word == "max" else float(word) for word in words]


def control_groups(machine: Path, controller: str) -> Iterator[Path]:
    """Yield this process's cgroup directory and its parents. An empty `controller` means v2.

    Some of the directories may not exist. A container may have only its own part of the tree,
    mounted at the root, while the kernel reports the full path.
    """
    with contextlib.suppress(OSError, ValueError):
        for line in (machine / "proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            if controller in controllers.split(","):
                yield from _list_ancestors(machine, controller, path)


@lru_cache(maxsize=16)
def _list_ancestors(machine: Path, controller: str, path: str) -> tuple[Path, ...]:
    """Return the directories of a cgroup and of all its parents. The result is cached."""
    root = machine / GROUPS / controller
    leaf = root / path.lstrip("/")
    return tuple(group for group in (leaf, *leaf.parents) if group.is_relative_to(root))
