"""Finds and kills processes that tasks of an earlier run have left running (Linux).

The parent of all task processes adopts and kills orphans. If it is killed itself they survive, but
still have the mark in their environment that it got from the node. The node kills them when it
notices that, and before it starts a new parent.
"""

from __future__ import annotations

import contextlib
import os
import signal
from pathlib import Path

from peerdisco.worker.process.handover import OWNER_VARIABLE

SCANS_MAX = 10
"""Maximum number of scans, since a process may start another one just before it is killed."""


def mark_of(root: Path) -> dict[str, str]:
    """The environment variable that marks a node's task processes and their descendants.

    It identifies the node's data directory, whatever path leads to it.
    """
    status = root.stat()
    return {OWNER_VARIABLE: f"{status.st_dev}:{status.st_ino}"}


def kill_leftovers(mark: dict[str, str]) -> None:
    """Kill all processes with that mark. Call it only while no parent of tasks is running."""
    [wanted] = [f"{name}={value}".encode() for name, value in mark.items()]
    for _ in range(SCANS_MAX):
        found = False
        for entry in Path("/proc").glob("[0-9]*"):
            # It may have ended meanwhile, or belong to another user.
            with contextlib.suppress(OSError):
                if wanted in (entry / "environ").read_bytes().split(b"\0"):
                    os.kill(int(entry.name), signal.SIGKILL)
                    found = True
        if not found:
            break
