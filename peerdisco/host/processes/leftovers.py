"""Finds and kills the processes that tasks have left behind. This works only on Linux.

The parent of all task processes normally kills orphans. If the parent itself is killed, they
survive. However, they have inherited a *marker*, which is an environment variable that identifies
their node. The node kills all processes with its marker when it notices that the parent has died,
and again before it starts a new parent.
"""

import contextlib
import os
import signal
from pathlib import Path

from peerdisco.worker.process.handover import OWNER_VARIABLE

SCANS_MAX = 10
"""The scan is repeated, because a process may start another process just before it is killed."""


def process_marker(root: Path, part: str | None = None) -> dict[str, str]:
    """Return an environment variable by which a node's task processes can be found later.

    Their descendants inherit the variable, and so can be found too.

    Args:
        root: The node's data directory. It is identified by its inode, whatever path leads to it.
        part: A suffix that distinguishes some of the processes, such as those of one Python
            environment.
    """
    status = root.stat()
    node = f"{status.st_dev}:{status.st_ino}"
    return {OWNER_VARIABLE: node if part is None else f"{node}/{part}"}


def kill_leftovers(marker: dict[str, str], *, is_prefix: bool = False) -> None:
    """Kill all leftover task processes, which have the environment variable `marker`.

    Call this only while the process that forks the workers is not running. With `is_prefix`, this
    also kills the processes whose variable merely starts with `marker`.
    """
    [(name, value)] = marker.items()
    # /proc/PID/environ ends each variable with a NUL byte.
    pattern = f"\0{name}={value}".encode()
    if not is_prefix:
        pattern += b"\0"
    for _ in range(SCANS_MAX):
        has_killed = False
        for entry in Path("/proc").glob("[0-9]*"):
            # The process may have ended meanwhile, or belong to another user.
            with contextlib.suppress(OSError):
                if pattern in b"\0" + (entry / "environ").read_bytes():
                    os.kill(int(entry.name), signal.SIGKILL)
                    has_killed = True
        if not has_killed:
            break
