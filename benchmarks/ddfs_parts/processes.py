"""Reads the CPU time and the memory growth of processes from Linux's `/proc`."""

import os
from collections.abc import Sequence
from itertools import chain
from pathlib import Path

from common_parts.process_tree import is_mover, own_cpu_s, peak_mb, reset_peak

CLOCK_TICKS = os.sysconf("SC_CLK_TCK")


def cpu_s(pids: Sequence[int]) -> float:
    """Return the total CPU seconds that the processes have used, excluding their children."""
    total = 0
    for pid in pids:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        total += int(fields[11]) + int(fields[12])
    return total / CLOCK_TICKS


class Growth:
    """Tracks the memory growth of processes, each together with its data transfer processes."""

    def __init__(self, pids: Sequence[int]) -> None:
        families = {pid: _with_movers(pid) for pid in pids}
        for process in chain(*families.values()):
            reset_peak(process)
        self._before = {pid: sum(map(peak_mb, family)) for pid, family in families.items()}

    def largest_mb(self) -> float:
        """Return the largest memory growth of any tracked process, in MB.

        The peaks of a process and of its data transfer processes are added up.
        """
        return max(
            sum(map(peak_mb, _with_movers(pid))) - before for pid, before in self._before.items()
        )


def _with_movers(pid: int) -> list[int]:
    children = [process for process, depth, _ in own_cpu_s(pid) if depth == 1]
    return [pid, *filter(is_mover, children)]
