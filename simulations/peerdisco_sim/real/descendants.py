"""The descendants of a daemon, found through the parent ids in /proc (Linux).

No other process is ever sent a signal: none is found by its name, nor by a pid that may have been
reused. How a daemon arranges its workers does not matter: depth 1 is what it started itself, and so
on down to what a task started.
"""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

_PROCESSES = Path("/proc")


@dataclass(frozen=True, slots=True)
class Descendant:
    """A live process, `depth` generations below another."""

    pid: int
    parent: int
    depth: int


def descendants(root: int) -> list[Descendant]:
    """All descendants of a process, nearest first; empty on systems without /proc."""
    children: dict[int, list[int]] = {}
    for pid in _numbers():
        parent = _parent_of(pid)
        if parent is not None:
            children.setdefault(parent, []).append(pid)
    found: list[Descendant] = []
    above = [root]
    while above:
        depth = found[-1].depth + 1 if found else 1
        level = [
            Descendant(pid, parent, depth) for parent in above for pid in children.get(parent, ())
        ]
        found += level
        above = [one.pid for one in level]
    return found


def send(one: Descendant, number: signal.Signals) -> None:
    """Send a signal, unless the process has ended or has lost its parent."""
    with contextlib.suppress(ProcessLookupError), _held(one.pid) as deliver:
        if _parent_of(one.pid) == one.parent:
            deliver(number)


def runs(one: Descendant, module: str) -> bool:
    """Whether a descendant was started as this Python module."""
    with contextlib.suppress(OSError):
        return module.encode() in (_PROCESSES / str(one.pid) / "cmdline").read_bytes().split(b"\0")
    return False


def marked(*marks: str) -> dict[int, str]:
    """The command lines of the processes whose initial environment has all these `NAME=value`."""
    wanted = {mark.encode() for mark in marks}
    found = {}
    for pid in _numbers():
        with contextlib.suppress(OSError):  # the process has ended, or belongs to another user
            entry = _PROCESSES / str(pid)
            if wanted <= set((entry / "environ").read_bytes().split(b"\0")):
                words = (entry / "cmdline").read_bytes().rstrip(b"\0").split(b"\0")
                found[pid] = b" ".join(words).decode(errors="replace")
    return found


def end_marked(*marks: str) -> None:
    """Kill all that `marked` finds."""
    for pid in marked(*marks):
        with contextlib.suppress(ProcessLookupError), _held(pid) as deliver:
            # Recheck, since the pid may have been reused before it was held.
            if pid in marked(*marks):
                deliver(signal.SIGKILL)


@contextlib.contextmanager
def _held(pid: int) -> Iterator[Callable[[int], None]]:
    """Yield a function that signals the process that has this pid now, never a later one."""
    if not hasattr(
        os, "pidfd_open"
    ):  # as in conda's builds: then the caller's check is the only guard
        yield partial(os.kill, pid)
        return
    handle = os.pidfd_open(pid)
    try:
        yield partial(signal.pidfd_send_signal, handle)
    finally:
        os.close(handle)


def _numbers() -> list[int]:
    if not _PROCESSES.is_dir():
        return []
    return sorted(int(entry.name) for entry in _PROCESSES.iterdir() if entry.name.isdecimal())


def _parent_of(pid: int) -> int | None:
    """The pid of a process's parent; None if the process has exited."""
    try:
        text = (_PROCESSES / str(pid) / "stat").read_text(errors="replace")
    except OSError:
        return None
    # The command name before the state may contain anything, even brackets and spaces.
    state, parent = text.rpartition(")")[2].split()[:2]
    return None if state in "ZX" else int(parent)
