"""Reads the kernel's count of out-of-memory (OOM) kills.

A process that the OOM killer ends looks like any other process that received SIGKILL. If the count
rose during its lifetime, the node assumes that it ran out of memory.
"""

from pathlib import Path

COUNTER_FILES = {"": "memory.events", "memory": "memory.oom_control"}
"""The file with a cgroup's count, by controller. cgroup v2 has the empty controller name."""


class OomKills:
    """Counts out-of-memory kills in this process's cgroup, or else on the whole machine."""

    def __init__(self, proc: Path = Path("/proc"), groups: Path = Path("/sys/fs/cgroup")) -> None:
        self._file = next(
            (file for file in _list_counter_files(proc, groups) if _read_count(file) is not None),
            proc / "vmstat",
        )

    def count(self) -> int:
        """Return the number of out-of-memory kills so far, or 0 if the system does not say."""
        return _read_count(self._file) or 0


def _list_counter_files(proc: Path, groups: Path) -> list[Path]:
    """List the kernel files that may contain the number of out-of-memory kills.

    They include the root cgroup's files, because a container may see its own cgroup there.
    """
    files = []
    for line in _read_lines(proc / "self/cgroup"):
        _, controllers, path = line.split(":", 2)
        if controllers in COUNTER_FILES:
            root = groups / controllers
            name = COUNTER_FILES[controllers]
            files += [root / path.lstrip("/") / name, root / name]
    return files


def _read_count(file: Path) -> int | None:
    for line in _read_lines(file):
        name, _, value = line.partition(" ")
        if name == "oom_kill":
            return int(value)
    return None


def _read_lines(file: Path) -> list[str]:
    try:
        return file.read_text().splitlines()
    except OSError:
        return []
