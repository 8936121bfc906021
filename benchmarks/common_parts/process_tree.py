"""The resource usage of a process and its descendants, as Linux reports it."""

from __future__ import annotations

import os
from collections import defaultdict
from pathlib import Path

CLOCK_TICKS = os.sysconf("SC_CLK_TCK")


def tree_cpu_s(root: int) -> float:
    """CPU seconds so far of a process and its descendants, including those that have ended."""
    ticks = _ticks_by_process()
    return sum(ticks[process][1] for process in _tree(root, ticks)) / CLOCK_TICKS


def descendants(root: int) -> list[int]:
    """The descendants of a process."""
    return _tree(root, _ticks_by_process())[1:]


def peak_mb(process: int) -> float:
    """The peak resident memory of a process, in MB; 0 if it has exited."""
    try:
        status = Path(f"/proc/{process}/status").read_text()
    except OSError:
        return 0.0
    peaks = [line.split()[1] for line in status.splitlines() if line.startswith("VmHWM:")]
    return int(peaks[0]) * 1024 / 1e6 if peaks else 0.0


def _ticks_by_process() -> dict[int, tuple[int, int]]:
    """The parent of each process, and the ticks that it and its ended children have used."""
    found = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                fields = (entry / "stat").read_text().rpartition(")")[2].split()
            except OSError:  # it has ended meanwhile; its parent has its time
                continue
            found[int(entry.name)] = int(fields[1]), sum(map(int, fields[11:15]))
    return found


def _tree(root: int, processes: dict[int, tuple[int, int]]) -> list[int]:
    children: dict[int, list[int]] = defaultdict(list)
    for process, (parent, _) in processes.items():
        children[parent].append(process)
    tree = [root]
    for process in tree:
        tree += children[process]
    return [process for process in tree if process in processes]
