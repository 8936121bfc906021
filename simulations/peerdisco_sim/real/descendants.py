"""Finds and signals a daemon's descendants, using the parent IDs in Linux's /proc.

No other process ever receives a signal, because processes are never selected by name or by a
process ID that may have been reused. It does not matter how a daemon arranges its workers: its
children have depth 1, and so on down to the processes that tasks start.
"""

import contextlib
import os
import signal
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from peerdisco.host.descriptors import closing_descriptor
from peerdisco_common.grouping import group_by

_PROCESSES = Path("/proc")


@dataclass(frozen=True, slots=True)
class Descendant:
    """A live descendant of some process.

    `depth` is the number of generations between the two.
    """

    pid: int
    parent: int
    depth: int


def descendants(root: int) -> list[Descendant]:
    """List all descendants of a process, nearest first. Returns [] on systems without /proc."""
    children = group_by(_list_pids(), _parent_of)
    collected: list[Descendant] = []
    above = [root]
    while above:
        depth = collected[-1].depth + 1 if collected else 1
        level = [
            Descendant(pid, parent, depth) for parent in above for pid in children.get(parent, ())
        ]
        collected += level
        above = [process.pid for process in level]
    return collected


def send(process: Descendant, number: signal.Signals) -> None:
    """Send a signal to a descendant, unless it has exited or now has a different parent."""
    with contextlib.suppress(ProcessLookupError), _hold_process(process.pid) as deliver:
        if _parent_of(process.pid) == process.parent:
            deliver(number)


def runs(process: Descendant, module: str) -> bool:
    """Return True if the descendant's command line names the given Python module."""
    with contextlib.suppress(OSError):
        return module.encode() in (_PROCESSES / str(process.pid) / "cmdline").read_bytes().split(
            b"\0"
        )
    return False


def find_marked(*marks: str) -> dict[int, str]:
    """Find the processes whose environment contains all entries in `marks`.

    Returns their command lines, by process ID.

    A mark is a `NAME=value` entry in the process's initial environment.
    """
    wanted = {mark.encode() for mark in marks}
    commands = {}
    for pid in _list_pids():
        with contextlib.suppress(OSError):  # the process has ended, or belongs to another user
            entry = _PROCESSES / str(pid)
            if wanted <= set((entry / "environ").read_bytes().split(b"\0")):
                words = (entry / "cmdline").read_bytes().rstrip(b"\0").split(b"\0")
                commands[pid] = b" ".join(words).decode(errors="replace")
    return commands


def end_marked(*marks: str) -> None:
    """Kill all processes whose initial environment contains all of these `NAME=value` entries."""
    for pid in find_marked(*marks):
        with contextlib.suppress(ProcessLookupError), _hold_process(pid) as deliver:
            # Recheck, since the pid may have been reused before it was held.
            if pid in find_marked(*marks):
                deliver(signal.SIGKILL)


@contextlib.contextmanager
def _hold_process(pid: int) -> Iterator[Callable[[int], None]]:
    """Yield a function that sends signals to the process that currently has this PID.

    A later process that reuses the PID is not signalled, provided that Python supports
    `os.pidfd_open`.
    """
    # Conda's builds lack this function, and then the caller's check is the only guard.
    if not hasattr(os, "pidfd_open"):
        yield partial(os.kill, pid)
        return
    with closing_descriptor(os.pidfd_open(pid)) as handle:
        yield partial(signal.pidfd_send_signal, handle)


def _list_pids() -> list[int]:
    if not _PROCESSES.is_dir():
        return []
    return sorted(int(entry.name) for entry in _PROCESSES.iterdir() if entry.name.isdecimal())


def _parent_of(pid: int) -> int | None:
    """Return the ID of a process's parent, or None if the process has exited."""
    try:
        text = (_PROCESSES / str(pid) / "stat").read_text(errors="replace")
    except OSError:
        return None
    # The command name before the state may contain anything, even brackets and spaces.
    state, parent = text.rpartition(")")[2].split()[:2]
    return None if state in "ZX" else int(parent)
