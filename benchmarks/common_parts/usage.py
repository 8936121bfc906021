"""What a system uses during one work, sampled from outside so that this costs it nothing."""

from __future__ import annotations

import shutil
from collections import Counter
from pathlib import Path

from common_parts.process_tree import is_mover, main_thread_cpu_s, own_cpu_s, peak_mb, reset_peak

ROLES = ("client", "daemon", "worker")
"""Of the system's own process, of its children with their movers, and of all other descendants."""


class Usage:
    """CPU time and memory by role, and the space taken on the disk that `folder` is on.

    The kernel keeps the peak of each process, so all that is missed is what a process adds between
    its last sample and its end. Whatever else writes to the disk counts too.

    Attributes:
        peak_mb: The resident memory of the largest process of each role.
        disk_mb: The most that was in use beyond that at the beginning.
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
        """Look at all processes and at the disk."""
        for process, depth, used in own_cpu_s(self._root):
            role = "daemon" if is_mover(process) else ROLES[min(depth, len(ROLES) - 1)]
            self._used[process] = role, used - self._before.get(process, 0.0)
            self.peak_mb[role] = max(self.peak_mb[role], peak_mb(process))
        taken = self._free_before - shutil.disk_usage(self._folder).free
        self.disk_mb = max(self.disk_mb, taken / 1e6)

    def loop_cpu_s(self) -> float:
        """CPU seconds so far of the daemons' event loops."""
        return sum(main_thread_cpu_s(one) - before for one, before in self._loops_before.items())

    def cpu_s(self) -> Counter[str]:
        """CPU seconds so far by role, also of processes that ended without being waited for."""
        total: Counter[str] = Counter()
        for role, used in self._used.values():
            total[role] += used
        return total
