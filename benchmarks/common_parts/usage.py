"""Samples a system's CPU, memory and disk usage during a workload, from another process."""

import shutil
from collections import Counter
from pathlib import Path

from common_parts.process_tree import is_mover, main_thread_cpu_s, own_cpu_s, peak_mb, reset_peak

ROLES = ("client", "daemon", "worker")
"""The roles of processes, by their depth in the process tree.

The system's own process is the client. Its children and their data transfer processes (movers) are
daemons, and all other descendants are workers.
"""


class Usage:
    """Tracks CPU time and memory by process role, and the space used on the disk of `folder`.

    The kernel records each process's peak memory, so sampling misses only what a process adds
    between its last sample and its exit. Disk usage includes anything else that writes to the same
    disk.

    Attributes:
        peak_mb: The peak resident memory of the largest process of each role.
        disk_mb: The largest growth of the disk usage since the start.
    """

    def __init__(self, root: int, folder: Path) -> None:
        self._root = root
        self._folder = folder
        self._free_before = shutil.disk_usage(folder).free
        self._before = {process: used for process, _, used in own_cpu_s(root)}
        self._loops_before = {
            process: main_thread_cpu_s(process)
            for process, depth, _ in own_cpu_s(root)
            if depth == 1
        }
        self._used: dict[int, tuple[str, float]] = {}
        self.peak_mb = dict.fromkeys(ROLES, 0.0)
        self.disk_mb = 0.0
        for process in self._before:
            reset_peak(process)

    def sample(self) -> None:
        """Record the current usage of all processes and of the disk."""
        for process, depth, used in own_cpu_s(self._root):
            role = "daemon" if is_mover(process) else ROLES[min(depth, len(ROLES) - 1)]
            self._used[process] = role, used - self._before.get(process, 0.0)
            self.peak_mb[role] = max(self.peak_mb[role], peak_mb(process))
        taken = self._free_before - shutil.disk_usage(self._folder).free
        self.disk_mb = max(self.disk_mb, taken / 1e6)

    def loop_cpu_s(self) -> list[float]:
        """Return the CPU seconds that each daemon's event loop has used since the start."""
        return [
            main_thread_cpu_s(process) - before for process, before in self._loops_before.items()
        ]

    def cpu_s(self) -> Counter[str]:
        """Return the CPU seconds by role, including processes that exited without being reaped."""
        total: Counter[str] = Counter()
        for role, used in self._used.values():
            total[role] += used
        return total
