"""The resource usage of a process and its descendants, as Linux reports it."""

import os
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

CLOCK_TICKS = os.sysconf("SC_CLK_TCK")


class _Process(NamedTuple):
    parent: int
    own_ticks: int
    ended_children_ticks: int


def tree_cpu_s(root: int) -> float:
    """Return the CPU seconds used by a process and its descendants, including those that exited."""
    processes = _read_processes()
    tree = [processes[process] for process in _find_depths(root, processes)]
    return sum(entry.own_ticks + entry.ended_children_ticks for entry in tree) / CLOCK_TICKS


def own_cpu_s(root: int) -> list[tuple[int, int, float]]:
    """Return the CPU time of each live process in a process tree.

    Each item contains the PID, the depth below `root`, and the CPU seconds without those of
    children.
    """
    processes = _read_processes()
    return [
        (process, depth, processes[process].own_ticks / CLOCK_TICKS)
        for process, depth in _find_depths(root, processes).items()
    ]


def descendants(root: int) -> list[int]:
    """Return the PIDs of all descendants of a process."""
    return list(_find_depths(root, _read_processes()))[1:]


def main_thread_cpu_s(process: int) -> float:
    """Return the CPU seconds used by the main thread of a process, or 0 if it has exited."""
    with suppress(OSError):
        fields = Path(f"/proc/{process}/task/{process}/stat").read_text().rpartition(")")[2].split()
        return sum(map(int, fields[11:13])) / CLOCK_TICKS
    return 0.0


def is_mover(process: int) -> bool:
    """Return True if a process is a daemon's helper for copying and hashing files (a mover)."""
    with suppress(OSError):
        return b"peerdisco.host.movers" in Path(f"/proc/{process}/cmdline").read_bytes()
    return False


def peak_mb(process: int) -> float:
    """Return the peak resident memory of a process in MB, or 0 if it has exited."""
    try:
        status = Path(f"/proc/{process}/status").read_text()
    except OSError:
        return 0.0
    peaks = [line.split()[1] for line in status.splitlines() if line.startswith("VmHWM:")]
    return int(peaks[0]) * 1024 / 1e6 if peaks else 0.0


def reset_peak(process: int) -> None:
    """Reset the recorded peak memory of a process to its current resident memory."""
    with suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # it has ended
        Path(f"/proc/{process}/clear_refs").write_text("5")


def _read_processes() -> dict[int, _Process]:
    processes = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                fields = (entry / "stat").read_text().rpartition(")")[2].split()
            except OSError:  # the process has exited, and its parent now accounts for its time
                continue
            # Counted from after the command name, these are utime and stime, and cutime and cstime.
            own = sum(map(int, fields[11:13]))
            children = sum(map(int, fields[13:15]))
            processes[int(entry.name)] = _Process(int(fields[1]), own, children)
    return processes


def _find_depths(root: int, processes: dict[int, _Process]) -> dict[int, int]:
    """Map the PIDs of a process and its descendants to their depth below that process."""
    children: dict[int, list[int]] = defaultdict(list)
    for process, entry in processes.items():
        children[entry.parent].append(process)
    tree = [(root, 0)]
    for process, depth in tree:
        tree += [(child, depth + 1) for child in children[process]]
    return {process: depth for process, depth in tree if process in processes}
