"""Counts the processes that the system has killed because memory ran out."""

from __future__ import annotations

from pathlib import Path

COUNTERS = ("memory.events", "memory.oom_control")
"""The files with a control group's counter, in version 2 and in version 1."""


class OomKills:
    """Counts such kills in this process's control group, or else on the whole machine.

    Args:
        proc: The mount point of procfs.
        groups: The mount point of control groups.
    """

    def __init__(self, proc: Path = Path("/proc"), groups: Path = Path("/sys/fs/cgroup")) -> None:
        self._file = next(
            (file for file in _group_files(proc, groups) if _count(file) is not None),
            proc / "vmstat",
        )

    def count(self) -> int:
        """The number of kills so far; 0 where the system does not report it."""
        return _count(self._file) or 0


def _group_files(proc: Path, groups: Path) -> list[Path]:
    """Where the counter may be: below the group's own path, or at the root in a container."""
    found = []
    for line in _text(proc / "self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers in ("", "memory"):
            root = groups / controllers
            name = COUNTERS[controllers == "memory"]
            found += [root / path.lstrip("/") / name, root / name]
    return found


def _count(file: Path) -> int | None:
    for line in _text(file).splitlines():
        name, _, value = line.partition(" ")
        if name == "oom_kill":
            return int(value)
    return None


def _text(file: Path) -> str:
    try:
        return file.read_text()
    except OSError:
        return ""
