"""How much of the machine this process may use: cores and memory, also in a container.

A container's limits are those of its control group and of all above it (Linux, versions 1 and 2).
The affinity mask shows none of them but pinned cores.
"""

from __future__ import annotations

import contextlib
import math
import os
from collections.abc import Iterator
from functools import lru_cache
from pathlib import Path

MACHINE = Path("/")
GROUPS = "sys/fs/cgroup"


def allowed_cores(machine: Path = MACHINE) -> int:
    """Cores that this process may keep busy, rounded up."""
    cores = float(_cores())
    for controller, *names in (
        ("", "cpu.max"),
        ("cpu", "cpu.cfs_quota_us", "cpu.cfs_period_us"),
    ):
        for quota, period in _limits(machine, controller, *names):
            if quota > 0:  # cgroup v1 writes -1 for no limit
                cores = min(cores, quota / period)
    return math.ceil(cores)


def allowed_memory(machine: Path = MACHINE) -> int:
    """Bytes of memory that this process may take, together with its children."""
    memory = float(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"))
    for controller, name in (
        ("", "memory.max"),
        ("", "memory.high"),
        ("memory", "memory.limit_in_bytes"),
    ):
        for (limit,) in _limits(machine, controller, name):
            memory = min(memory, limit)
    return int(memory)


def _cores() -> int:
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def _limits(machine: Path, controller: str, *names: str) -> Iterator[list[float]]:
    """The numbers in these files of each control group that this process is in."""
    for group in control_groups(machine, controller):
        with contextlib.suppress(OSError, ValueError):
            words = [word for name in names for word in (group / name).read_text().split()]
            yield [math.inf if word == "max" else float(word) for word in words]


def control_groups(machine: Path, controller: str) -> Iterator[Path]:
    """Yield this process's cgroup directory and its parents; an empty `controller` means v2.

    A container may see only its own part of the tree, mounted at the top. The path that the kernel
    reports does not exist then.
    """
    with contextlib.suppress(OSError, ValueError):
        for line in (machine / "proc/self/cgroup").read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            if controller in controllers.split(","):
                yield from _lineage(machine, controller, path)


@lru_cache(maxsize=16)
def _lineage(machine: Path, controller: str, path: str) -> tuple[Path, ...]:
    """A group and its parents; cached, since a busy node asks several times a second."""
    top = machine / GROUPS / controller
    own = top / path.lstrip("/")
    return tuple(group for group in (own, *own.parents) if group.is_relative_to(top))
