"""The resource usage of a process and its descendants, as Linux reports it."""

from __future__ import annotations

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
    """CPU seconds so far of a process and its descendants, including those that have ended."""
    every = _processes()
    tree = [every[process] for process in _tree(root, every)]
    return sum(one.own_ticks + one.ended_children_ticks for one in tree) / CLOCK_TICKS


def own_cpu_s(root: int) -> list[tuple[int, int, float]]:
    """A process and its living descendants, each with its depth and its own CPU seconds so far."""
    every = _processes()
    return [
        (process, depth, every[process].own_ticks / CLOCK_TICKS)
        for process, depth in _tree(root, every).items()
    ]


def descendants(root: int) -> list[int]:
    """The descendants of a process."""
    return list(_tree(root, _processes()))[1:]


def main_thread_cpu_s(process: int) -> float:
    """CPU seconds so far of the first thread of a process; 0 if it has exited."""
    with suppress(OSError):
        fields = Path(f"/proc/{process}/task/{process}/stat").read_text().rpartition(")")[2].split()
        return sum(map(int, fields[11:13])) / CLOCK_TICKS
    return 0.0


def is_mover(process: int) -> bool:
    """Whether a process copies and hashes files for a daemon."""
    with suppress(OSError):
        return b"peerdisco.host.movers" in Path(f"/proc/{process}/cmdline").read_bytes()
    return False


def peak_mb(process: int) -> float:
    """The peak resident memory of a process, in MB; 0 if it has exited."""
    try:
        status = Path(f"/proc/{process}/status").read_text()
    except OSError:
        return 0.0
    peaks = [line.split()[1] for line in status.splitlines() if line.startswith("VmHWM:")]
    return int(peaks[0]) * 1024 / 1e6 if peaks else 0.0


def reset_peak(process: int) -> None:
    """Let the peak memory of a process begin again at what it has now."""
    with suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # it has ended
        Path(f"/proc/{process}/clear_refs").write_text("5")


def _processes() -> dict[int, _Process]:
    found = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                fields = (entry / "stat").read_text().rpartition(")")[2].split()
            except OSError:  # it has ended meanwhile; its parent has its time
                continue
            own, children = sum(map(int, fields[11:13])), sum(map(int, fields[13:15]))
            found[int(entry.name)] = _Process(int(fields[1]), own, children)
    return found


def _tree(root: int, processes: dict[int, _Process]) -> dict[int, int]:
    """A process and its descendants, each with its depth."""
    children: dict[int, list[int]] = defaultdict(list)
    for process, one in processes.items():
        children[one.parent].append(process)
    tree = [(root, 0)]
    for process, depth in tree:
        tree += [(child, depth + 1) for child in children[process]]
    return {process: depth for process, depth in tree if process in processes}
